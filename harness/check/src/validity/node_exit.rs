//! Checks that no process of the system exited unless the run stopped it, removed it or applied a fault that allows it.

use firedrill_core::history::{History, ProcessChange, ProcessEvent, SystemView};

use crate::{CheckAccumulator, Checker, Policy, describe};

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

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no process was started");
        let tear_down = history.tear_down();
        for process in &system.processes {
            match &process.change {
                ProcessChange::Started => tally.add_assertions(1),
                ProcessChange::Stopped { .. } | ProcessChange::Continued => {}
                ProcessChange::Ended { how, asked_for } => {
                    let expected = || fault_allows_exit(history, process) || was_removed(history, process);
                    if !asked_for && process.at < tear_down && !expected() {
                        tally.violated(process.at, || {
                            format!(
                                "{} (pid {}) exited unexpectedly at {}: {how}",
                                process.node,
                                process.pid,
                                describe::timestamp(process.at)
                            )
                        });
                    }
                }
            }
        }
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
            Event,
            fixture::script,
            synthetic::{Effect, OutageSpec, Script},
        },
    };

    use super::*;
    use crate::Verdict;

    /// Returns the verdict if `node` exits at `ms`, with a fault on n1 from 6 s to 8 s.
    fn verdict(may_exit: bool, node: &str, ms: u64) -> Verdict {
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
        crate::evaluate(&History::new(script.header(), events), &[&NodeExit])[0].verdict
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
