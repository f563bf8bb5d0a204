//! Checks that no process of the system exited unless the run stopped it, removed it or applied a fault that allows it.
//! An exit before the steady state is a failed start, which makes the run inconclusive.
//!
//! A system that restarts its nodes may lose one during or after a fault on that system or on one of its dependencies, if the node has
//! stayed up before the load ends. The run then has a warning. Repeated exits after the fault has ended may be a crash loop, and make the run inconclusive.

use firedrill_core::history::{FaultWindow, Phase, ProcessChange, ProcessEvent};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct NodeExit;

impl Checker for NodeExit {
    fn name(&self) -> &'static str {
        "node-exit"
    }

    fn description(&self) -> &'static str {
        "no process exited unexpectedly"
    }

    fn policy(&self) -> Policy {
        Policy {
            mandatory: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut undecided = Vec::new();
        Some(Monitor::new(move |input, history, system, tally| match input {
            Input::Process(process) => match process.change {
                ProcessChange::Started => tally.add_assertions(1),
                ProcessChange::Ended { asked_for: false, .. }
                    if system.restarts || may_be_excused_later(history, process) =>
                {
                    undecided.push((*process).clone())
                }
                ProcessChange::Ended { asked_for: false, .. } => check_exit(history, process, tally),
                _ => {}
            },
            Input::End if system.restarts => check_restarts(history, system, &undecided, tally),
            Input::End => undecided.iter().for_each(|exit| check_exit(history, exit, tally)),
            _ => {}
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no process was started");
    }
}

/// A fault's effect and its heal, and a change of membership, are recorded some time after they happen.
fn may_be_excused_later(history: &History, exit: &ProcessEvent) -> bool {
    let is_open = |fault: &FaultWindow| fault.effects.may_exit && fault.healed.is_none();
    let mut migrations = history.migrations.iter();
    history.faults_of(&exit.system).any(is_open) || migrations.any(|it| it.system == exit.system && it.ended.is_none())
}

fn check_exit(history: &History, exit: &ProcessEvent, tally: &mut CheckAccumulator) {
    let ProcessChange::Ended { how, .. } = &exit.change else {
        return;
    };
    if is_expected(history, exit) {
        return;
    }
    let (node, pid, at) = (&exit.node, exit.pid, describe::timestamp(exit.at));
    let message = format!(
        "{node}{} (pid {pid}) exited unexpectedly at {at}: {how}",
        of_system(history, exit)
    );
    match history.phases.start(Phase::Steady) {
        Some(steady) if steady <= exit.at => tally.violated(exit.at, || message),
        _ => tally.inconclusive(|| format!("{message}; the system was still starting, so see the node's log")),
    }
}

fn of_system(history: &History, exit: &ProcessEvent) -> String {
    match history.plan().systems.len() {
        0 | 1 => String::new(),
        _ => format!(" of {}", exit.system),
    }
}

fn is_expected(history: &History, exit: &ProcessEvent) -> bool {
    exit.at >= history.tear_down() || fault_allows_exit(history, exit) || was_removed(history, exit)
}

/// Returns whether the node has exited before since the latest fault began, and all faults ended more than `stable_for` ago.
fn is_repeated_after_heal(history: &History, system: &SystemView, exits: &[ProcessEvent], exit: &ProcessEvent) -> bool {
    let begun = || {
        history
            .own_and_dependency_faults(system)
            .filter(|it| it.effective.is_some_and(|at| at <= exit.at))
    };
    let Some(latest) = begun().filter_map(|it| it.effective).max() else {
        return false;
    };
    let are_over = begun().all(|it| it.ended().is_some_and(|at| at.plus(history.stable_for()) < exit.at));
    are_over
        && exits
            .iter()
            .any(|it| it.node == exit.node && (latest..exit.at).contains(&it.at))
}

/// Judges the exits of a system that restarts its nodes.
fn check_restarts(history: &History, system: &SystemView, exits: &[ProcessEvent], tally: &mut CheckAccumulator) {
    let first_fault = history
        .own_and_dependency_faults(system)
        .filter_map(|it| it.effective)
        .min();
    let steady = history.phases.start(Phase::Steady);
    let mut restarted = Vec::new();
    for exit in exits.iter().filter(|it| !is_expected(history, it)) {
        let ProcessChange::Ended { how, .. } = &exit.change else {
            continue;
        };
        let has_cause = first_fault.is_some_and(|at| at <= exit.at) || steady.is_some_and(|at| exit.at < at);
        let mut later = system
            .processes
            .iter()
            .filter(|it| it.node == exit.node && it.at > exit.at);
        let is_back = later
            .any(|it| it.change == ProcessChange::Started && it.at.plus(history.stable_for()) <= history.load_end());
        let (node, at) = (&exit.node, describe::timestamp(exit.at));
        let described = format!("{node}{} at {at} ({how})", of_system(history, exit));
        if has_cause && is_back && is_repeated_after_heal(history, system, exits, exit) {
            tally.inconclusive(|| {
                format!("{described} exited again, with no fault active; it may be in a crash loop, or else raise `settle.stable_for`")
            });
        }
        match has_cause && is_back {
            true => restarted.push(described),
            false if has_cause && steady.is_some_and(|at| at <= exit.at) => tally.violated(exit.at, || {
                format!("{described} exited, and did not stay up for `settle.stable_for` before the load ended")
            }),
            false => check_exit(history, exit, tally),
        }
    }
    if !restarted.is_empty() {
        let (count, first) = (restarted.len(), restarted[..restarted.len().min(3)].join(", "));
        tally.warn(|| {
            format!("restarts after a node's own exit: {count}, first {first}; `exits` in run.json lists all")
        });
    }
}

/// Some servers exit when they learn that they are no longer a member.
fn was_removed(history: &History, exit: &ProcessEvent) -> bool {
    history.membership_at(&exit.system, exit.at).get(&*exit.node) == Some(&false)
}

fn fault_allows_exit(history: &History, exit: &ProcessEvent) -> bool {
    history.faults_of(&exit.system).any(|fault| {
        fault.effects.may_exit
            && fault.targets.contains(&exit.node)
            && fault.effective.is_some_and(|from| from <= exit.at)
            && fault.healed.is_none_or(|to| exit.at <= to)
    })
}

#[cfg(test)]
mod tests {
    use firedrill_core::{
        base::Nanos,
        history::{
            Event, Header,
            fixture::script,
            synthetic::{Effect, OutageSpec, Script},
        },
        plan::RecordedSystem,
    };

    use super::*;
    use crate::checks::Verdict;

    /// Returns the verdict if `node` exits at `ms`, with a fault on n1 from 6 s to 8 s.
    fn verdict(may_exit: bool, node: &str, ms: u64) -> Verdict {
        verdict_with_restart(may_exit, node, ms, None)
    }

    /// With `restart_ms`, the system restarts its nodes, and does so for this one after that time.
    fn verdict_with_restart(may_exit: bool, node: &str, ms: u64, restart_ms: Option<u64>) -> Verdict {
        let (header, events) = run(may_exit, node, ms, restart_ms);
        crate::checks::evaluate(header, events, &[&NodeExit])[0].verdict
    }

    fn run(may_exit: bool, node: &str, ms: u64, restart_ms: Option<u64>) -> (Header, Vec<Event>) {
        let script = Script {
            outages: vec![OutageSpec::ms(6000, 8000, Effect::Slow(1.0))],
            ..script()
        };
        let mut events = script.events();
        for event in &mut events {
            if let Event::Fault(fault) = event {
                fault.effects.may_exit = may_exit;
            }
        }
        events.push(Event::Process(ProcessEvent {
            at: Nanos::from_millis(ms),
            system: "main".to_owned(),
            node: node.to_owned(),
            pid: 1,
            change: ProcessChange::Ended {
                how: "exit 1".to_owned(),
                asked_for: false,
            },
        }));
        let mut header = script.header();
        header.plan.systems[0].restarts = restart_ms.is_some();
        events.extend(restart_ms.map(|delay| {
            Event::Process(ProcessEvent {
                at: Nanos::from_millis(ms + delay),
                system: "main".to_owned(),
                node: node.to_owned(),
                pid: 2,
                change: ProcessChange::Started,
            })
        }));
        (header, events)
    }

    #[test]
    fn fault_on_another_system_excuses_an_exit_only_if_that_system_is_a_dependency() {
        for (depends_on, expected) in [(vec!["db".to_owned()], Verdict::Pass), (Vec::new(), Verdict::Fail)] {
            let (mut header, mut events) = run(false, "n2", 7000, Some(1000));
            header.plan.systems[0].depends_on = depends_on;
            header.plan.systems.push(RecordedSystem::new("db", "command"));
            for event in &mut events {
                if let Event::Fault(fault) = event {
                    fault.system = "db".to_owned();
                }
            }
            let findings = crate::checks::evaluate(header, events, &[&NodeExit]);
            assert_eq!(findings[0].verdict, expected);
        }
    }

    #[test]
    fn fault_between_systems_excuses_only_the_exits_of_the_system_that_it_cuts_off() {
        for (owner, cut_off, expected) in [("db", "worker", Verdict::Fail), ("worker", "main", Verdict::Pass)] {
            let (mut header, mut events) = run(false, "n2", 7000, Some(1000));
            header.plan.systems.push(RecordedSystem::new("worker", "command"));
            header
                .plan
                .systems
                .iter_mut()
                .for_each(|it| it.depends_on = vec!["db".to_owned()]);
            header.plan.systems.push(RecordedSystem::new("db", "command"));
            for event in &mut events {
                if let Event::Fault(fault) = event {
                    (fault.system, fault.targets) = (owner.to_owned(), vec![format!("n1.db->n1.{cut_off}/peer")]);
                }
            }
            assert_eq!(
                crate::checks::evaluate(header, events, &[&NodeExit])[0].verdict,
                expected,
                "{cut_off}"
            );
        }
    }

    #[test]
    fn restart_excuses_only_an_exit_after_a_fault_from_which_the_node_comes_back() {
        for (ms, restart_ms, expected) in [
            (7000, 1000, Verdict::Pass),
            (500, 100, Verdict::Pass),
            (5000, 100, Verdict::Fail),
            (7000, 100_000, Verdict::Fail),
        ] {
            assert_eq!(
                verdict_with_restart(false, "n2", ms, Some(restart_ms)),
                expected,
                "{ms} {restart_ms}"
            );
        }
    }

    #[test]
    fn exit_before_the_steady_state_is_no_violation() {
        assert_eq!(verdict(false, "n1", 500), Verdict::Unknown);
    }

    #[test]
    fn only_the_target_of_a_fault_that_allows_it_may_exit() {
        assert_eq!(verdict(true, "n1", 7000), Verdict::Pass);
        assert_eq!(verdict(false, "n1", 7000), Verdict::Fail);
        for (node, ms) in [("n2", 7000), ("n1", 5000), ("n1", 9000)] {
            assert_eq!(verdict(true, node, ms), Verdict::Fail, "{node} {ms}");
        }
    }
}
