//! Finds validity problems: reasons why a run is inconclusive. They concern the run itself and are never a verdict on
//! the system.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Nanos, millis},
    history::{
        Class, ErrorCode, FaultOutcome, FaultWindow, HarnessKind, NodeUnreachable, Observed, Phase, ProcessChange,
        Unreachable,
    },
};

use crate::{
    metrics::{
        Measurement,
        load::{LoadSummary, LoadTally},
        recovery::SystemRecovery,
    },
    verdict::cross_check::{self, Answers},
    window::{History, SystemView},
};

/// An outage that no fault explains is a validity problem if it lasts at least this long.
const UNEXPLAINED_MIN: Duration = Duration::from_millis(250);
/// Outages are attributed to a fault for this many `stable_for` periods after the fault, or after an outage that it explains.
const AFTERMATH_HOLDS: u32 = 5;
/// The targets of this many of the latest faults may still be recovering.
const RECOVERING_MAX: usize = 4;

/// Describes each way in which the run differs from its plan, whatever the speed of the host.
pub(super) fn setup_problems(history: &History, answers: &Answers, torn: Option<&str>) -> Vec<String> {
    let mut problems = Vec::from_iter(torn.map(|torn| format!("the history is truncated: {torn}")));
    for event in &history.harness {
        if matches!(
            event.kind,
            HarnessKind::NotTriggered | HarnessKind::MissingRecords | HarnessKind::HookFailed
        ) {
            problems.push(event.text.clone());
        }
    }
    for (name, system) in &history.systems {
        check_external_freeze(history, name, &mut problems);
        check_external_resume(history, name, &mut problems);
        problems.extend(answers.impossible(history, system));
        problems.extend(cross_check::missed_power_losses(history, system, answers));
    }
    // The load is open loop, so a slow host does not reduce it.
    check_traffic(history, &mut problems);
    problems
}

/// Describes each validity problem that a slow host can cause too.
pub(crate) fn timing_problems(
    history: &History,
    recovery: &BTreeMap<String, SystemRecovery>,
    load: &LoadTally,
) -> Vec<String> {
    let mut problems: Vec<String> = Vec::new();
    check_shedding(history, load, &mut problems);
    check_harness(history, &mut problems);
    for (system, recovered) in recovery {
        check_unexplained_outages(history, system, recovered, &mut problems);
        check_recovered(history, system, recovered, &mut problems);
    }
    problems
}

/// Returns why the run's metrics are unreliable, if they are: a driver failed, a start or stop timed out,
/// steady state was never reached, or the generator shed load. Exceeded budgets then become inconclusive; violated
/// checks stand.
pub(crate) fn why_metrics_invalid(history: &History, load: &LoadTally) -> Option<String> {
    let mut problems = Vec::from_iter(driver_failure(history));
    problems.extend(harm_by_harness(history));
    if history.has_event(HarnessKind::NotSteady) {
        problems.push("the steady state was never reached".to_owned());
    }
    check_shedding(history, load, &mut problems);
    // Metrics count these as failures, so that they cannot hide an outage. But they are not the system's.
    let shed = |code| load.shed_by_error.get(&Some(code)).copied().unwrap_or(0);
    if let count @ 1.. = shed(ErrorCode::BehindSchedule) + shed(ErrorCode::NoSocket) {
        problems.push(format!(
            "the generator shed {count} operations for lack of time or sockets"
        ));
    }
    problems.into_iter().next()
}

/// Returns the first line of the first event after which a node may be down because of the harness: a start or stop that timed
/// out, or a distorted fault.
pub(crate) fn harm_by_harness(history: &History) -> Option<String> {
    let mut events = history.harness.iter();
    let event = events.find(|it| matches!(it.kind, HarnessKind::TimedOut | HarnessKind::Distorted))?;
    event.text.lines().next().map(str::to_owned)
}

/// Returns what a driver did wrong, without its output. Its earlier answers cannot be trusted either.
pub fn driver_failure(history: &History) -> Option<String> {
    let event = history.harness.iter().find(|it| it.kind == HarnessKind::DriverFailed)?;
    event.text.lines().next().map(str::to_owned)
}

/// Describes the first outage that no fault explains. Its unknown cause may also be responsible for later failures.
pub(crate) fn unexplained_outage(history: &History, recovery: &BTreeMap<String, SystemRecovery>) -> Option<String> {
    let mut problems = Vec::new();
    for (system, recovered) in recovery {
        check_unexplained_outages(history, system, recovered, &mut problems);
    }
    problems.into_iter().next()
}

/// Describes the generator's lag if it is beyond its limit. The bounds include it, so by itself it voids nothing.
pub(crate) fn excessive_lag(history: &History, load: &LoadSummary) -> Option<String> {
    let (lag, limit) = (load.lag_p99_ms, millis(history.plan().validity.lag_p99.get()));
    (lag > limit).then(|| {
        format!(
            "the generator lagged by {lag:.1} ms at p99, above the {limit} ms of `validity.lag_p99`, which widens the \
             bounds; use a quieter machine or less load"
        )
    })
}

fn check_shedding(history: &History, load: &LoadTally, problems: &mut Vec<String>) {
    let shed_max = history.plan().validity.shed_percent / 100.0;
    #[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
    let shed = load.counts.shed as f64 / load.counts.offered.max(1) as f64;
    if shed > shed_max {
        problems.push(format!(
            "the generator shed {:.2} % of the operations, the limit is {:.2} %{}",
            shed * 100.0,
            shed_max * 100.0,
            shedding_cause(load).map_or_else(String::new, |cause| format!(": {cause}"))
        ));
    }
}

/// Describes the most frequent reason why operations were shed, with the remedy.
fn shedding_cause(load: &LoadTally) -> Option<String> {
    let peak = load.peak_rate;
    match (*load.shed_by_error.iter().max_by_key(|(_, count)| **count)?.0)? {
        ErrorCode::BehindSchedule => Some(format!(
            "it was the bottleneck, and sent at most {peak} per second; lower the rate, or give it more processor time"
        )),
        ErrorCode::InFlightMax => Some("too many were in flight; raise `in_flight_max`, or lower `timeout`".to_owned()),
        ErrorCode::NoSocket => {
            Some("it ran out of descriptors or local ports; raise `ulimit -Hn`, or lower the rate".to_owned())
        }
        ErrorCode::Deadline | ErrorCode::Status(_) => None,
    }
}

fn check_harness(history: &History, problems: &mut Vec<String>) {
    // Nothing is measured during startup and teardown.
    let measured = history.phases.start(Phase::Steady).unwrap_or_default()..history.tear_down();
    for event in &history.harness {
        let at = event.at.as_millis_f64() / 1e3;
        match event.kind {
            HarnessKind::Stalled if !measured.contains(&event.at) => {}
            HarnessKind::Stalled => problems.push(format!("the harness stalled at {at:.3} s: {}", event.text)),
            HarnessKind::NotSteady => problems.push(format!("the steady state was never reached: {}", event.text)),
            HarnessKind::NotInSync | HarnessKind::NotDrained => problems.push(event.text.clone()),
            _ => {}
        }
    }
    for fault in history
        .faults
        .iter()
        .filter(|f| f.bursts == 0 && f.outcome == FaultOutcome::Installed)
    {
        if fault.heal_requested.is_some() && fault.healed.is_none() && fault.heal_failed.is_none() {
            problems.push(format!("fault {} was never confirmed healed", fault.id));
        }
    }
    if history.phases.start(Phase::Steady).is_none() && !history.has_event(HarnessKind::NotSteady) {
        problems.push("the steady state was never reached: the run ended first".to_owned());
    }
}

fn check_traffic(history: &History, problems: &mut Vec<String>) {
    for load in &history.plan().loads {
        let classes = [load.class, load.measured_class()];
        for phase in [Phase::Steady, Phase::Disturb] {
            let Some((from, to)) = history.phases.window(phase, history.ended) else {
                continue;
            };
            // The effect of a fault that is over in an instant, such as a moved name, shows only afterwards.
            let are_instant = history
                .faults
                .iter()
                .all(|it| it.effective.is_some() && it.healed == it.effective);
            let to = if phase == Phase::Disturb && are_instant {
                history.load_end()
            } else {
                to
            };
            // Without faults, the disturb phase only leads into settling.
            if from == to || (phase == Phase::Disturb && history.faults.is_empty()) {
                continue;
            }
            let systems = history.systems.values().filter(|s| s.name == load.system);
            let needed = history.plan().validity.min_operations;
            let counts = systems.flat_map(|s| s.count_operations(from..to));
            let offered: u64 = counts
                .filter(|((class, _), _)| classes.contains(class))
                .map(|(_, it)| it.all)
                .sum();
            if offered < needed.into() {
                let (name, remedy) = match phase {
                    Phase::Steady => ("steady", "lengthen that phase"),
                    _ => (
                        "disturbed",
                        "hold the fault longer, or wait for the recovery before finishing",
                    ),
                };
                problems.push(format!(
                    "too little traffic: {offered} operations ({}) in the {:.0} ms of the {name} phase, at least \
                     {needed} are needed; raise the rate, or {remedy}",
                    load.class.name(),
                    millis(to.since(from))
                ));
            }
        }
    }
}

/// Reports a node that was frozen externally. Clients may not notice a frozen follower, but the run no longer follows
/// its plan.
fn check_external_freeze(history: &History, system: &str, problems: &mut Vec<String>) {
    let Some(view) = history.systems.get(system) else {
        return;
    };
    let measured = history.phases.start(Phase::Steady).unwrap_or_default()..history.tear_down();
    let stopped = view.processes.iter().find(|process| {
        matches!(process.change, ProcessChange::Stopped { asked_for: false }) && measured.contains(&process.at)
    });
    if let Some(process) = stopped {
        let later = view.processes.iter().find(|later| {
            later.pid == process.pid && later.at > process.at && matches!(later.change, ProcessChange::Continued)
        });
        let until = later.map_or_else(
            || "and never resumed".to_owned(),
            |later| format!("for {:.0} ms", millis(later.at.since(process.at))),
        );
        problems.push(format!(
            "{} (pid {}) of {system} was frozen externally at {:.3} s {until}; this was not part of the run",
            process.node,
            process.pid,
            process.at.as_millis_f64() / 1e3
        ));
    }
}

/// Reports a freeze that a SIGCONT from elsewhere ended before its heal.
fn check_external_resume(history: &History, system: &str, problems: &mut Vec<String>) {
    let Some(view) = history.systems.get(system) else {
        return;
    };
    let resumes = view.processes.iter().filter(|it| it.change == ProcessChange::Continued);
    let frozen = || {
        view.events::<NodeUnreachable>()
            .filter(|it| it.why == Unreachable::Frozen)
    };
    for freeze in history
        .faults_of(system)
        .filter(|fault| frozen().any(|it| it.fault == fault.id))
    {
        let Some((from, to)) = freeze.effective.zip(freeze.heal_requested) else {
            continue;
        };
        // A graceful stop by another step resumes a frozen node so that it can exit.
        let is_stopped = |node: &String, at: Nanos| {
            let mut others = history.faults_of(system).filter(|it| it.id != freeze.id);
            let mut ends = view.processes.iter().filter(|it| it.node == *node && it.at >= from);
            others.any(|it| {
                it.requested.is_some_and(|requested| requested <= at) && it.healed.is_none_or(|end| end >= at)
            }) && ends.any(|it| {
                matches!(it.change, ProcessChange::Ended { asked_for: true, .. }) && it.at < history.tear_down()
            })
        };
        let mut early = resumes
            .clone()
            .filter(|it| freeze.targets.contains(&it.node) && (from..to).contains(&it.at));
        if let Some(resume) = early.find(|it| !is_stopped(&it.node, it.at)) {
            problems.push(format!(
                "fault {} ended early: something else resumed {} at {:.3} s",
                freeze.id,
                resume.node,
                resume.at.as_millis_f64() / 1e3
            ));
        }
    }
}

/// Returns when the last node came back that was not serving, or not in sync, at the time `healed`. A node that never
/// comes back does not count.
fn nodes_back_at(system: &SystemView, healed: Nanos) -> Nanos {
    let checks = system.health.iter().flat_map(|(node, health)| {
        let periods = health.periods.iter().filter(|it| it.last_sent >= healed);
        periods.map(move |it| (true, node, it.first_done, it.error.is_none()))
    });
    let reports = system.observed[system.observed.partition_point(|it| it.at < healed)..].iter();
    let is_in_sync = |it: &Observed| it.status.is_some() && it.groups().iter().all(|it| it.in_sync != Some(false));
    let reports = reports.map(|it| (false, &it.node, it.at, is_in_sync(it)));
    // For each node and kind of evidence: whether it has been down since the heal.
    let (mut is_down, mut back) = (BTreeMap::new(), healed);
    for (is_check, node, at, is_up) in checks.chain(reports) {
        let was_down = is_down.entry((is_check, node)).or_insert(!is_up);
        if is_up && std::mem::take(was_down) {
            back = back.max(at);
        }
    }
    back
}

/// Reports outages that began before any fault took effect, or long after the last one ended. Outages shortly after a
/// heal are expected, because of reconnect and retry storms, and so are those before its target serves again.
fn check_unexplained_outages(history: &History, system: &str, recovered: &SystemRecovery, problems: &mut Vec<String>) {
    let after = history.stable_for() * AFTERMATH_HOLDS;
    let Some(view) = history.systems.get(system) else {
        return;
    };
    let faults = history.faults_affecting(view);
    let faults = faults.filter(|it| it.bursts == 0 && it.outcome == FaultOutcome::Installed);
    let mut faults = Vec::from_iter(faults.filter_map(|it| Some((it.effective?, it))));
    faults.sort_by_key(|(effective, _)| *effective);
    for (class, outages) in &recovered.outages {
        let mut aftermath = Nanos(0);
        for (index, outage) in outages.iter().enumerate() {
            let latest = outage.from.plus(Duration::from_nanos(outage.from_bound));
            let onset = recovered.onsets.get(class).and_then(|it| *it.get(index)?);
            let end = outage.end(history.load_end());
            // An operation that was still within its latency limit when a fault began belongs to that fault.
            let begun = faults.iter().filter(|(effective, fault)| {
                *effective <= latest || onset.is_some_and(|at| fault.requested.unwrap_or(*effective) <= at)
            });
            let is_recent = |ended: Nanos| outage.from <= ended.plus(after);
            let is_recovering = |fault: &FaultWindow| {
                let target = history.systems.get(&fault.system).zip(fault.ended());
                target.is_some_and(|(target, ended)| is_recent(nodes_back_at(target, ended)))
            };
            let explained = outage.from <= aftermath
                || begun.clone().any(|(_, fault)| fault.ended().is_none_or(is_recent))
                || begun.rev().take(RECOVERING_MAX).any(|(_, fault)| is_recovering(fault));
            if explained {
                aftermath = aftermath.max(end.plus(after));
                continue;
            }
            // Operations in flight when a fault takes effect were scheduled before it, so count only the time up to the
            // fault.
            let next = faults
                .iter()
                .map(|(effective, _)| *effective)
                .find(|effective| *effective > outage.from);
            let lasted = end.min(next.unwrap_or(end)).since(outage.from);
            // Without an onset, only the harness was late. A stall in the steady phase also explains the queue that it leaves.
            let stalled_until = recovered
                .baselines
                .get(class)
                .map_or(Nanos(0), |it| it.doubts.stalled_until);
            let is_stall = onset.is_none() || end <= stalled_until.plus(UNEXPLAINED_MIN);
            if lasted >= UNEXPLAINED_MIN && !is_stall {
                problems.push(format!(
                    "{} left its baseline for {:.0} ms at {:.3} s, and no fault explains it",
                    class.name(),
                    millis(lasted),
                    outage.from.as_millis_f64() / 1e3
                ));
                break;
            }
        }
    }
}

/// Reports classes that did not return to their baseline, or had too little traffic to show that they did.
fn check_recovered(history: &History, system: &str, recovered: &SystemRecovery, problems: &mut Vec<String>) {
    let planned = |class: Class| {
        let mut loads = history.plan().loads.iter().filter(|l| l.system == system);
        loads.any(|l| match l.measured_class() {
            Class::Send => matches!(class, Class::Send | Class::Deliver),
            own => own == class,
        })
    };
    let view = history.systems.get(system);
    let has_faults = view.is_some_and(|it| history.faults_affecting(it).next().is_some());
    for row in recovered.rows.iter().filter(|r| r.is_summary()) {
        if has_faults && planned(row.class) && row.time_to_recover_ms == Measurement::Unresolved {
            problems.push(format!(
                "too few operations ({}) on {system} to determine whether it recovered; raise the rate or \
                 `settle.stable_for`",
                row.class
            ));
        }
        // After a start timeout there is no heal to count from, and the timeout is the reason given.
        let not_after_heal =
            row.time_to_recover_after_heal_ms == Measurement::Never && harm_by_harness(history).is_none();
        if not_after_heal || row.time_to_recover_ms == Measurement::Never {
            problems.push(format!(
                "{} of {system} did not return to its baseline before the run ended",
                row.class
            ));
        }
    }
}
