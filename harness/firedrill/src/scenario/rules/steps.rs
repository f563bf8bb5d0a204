//! Validates the `steps` section.

use std::time::Duration;

use firedrill_backend::Plane;
use firedrill_core::base::{DURATION_MAX, HumanDuration};

use super::{admin::Templates, loads::named_system, selectors::reports};
use crate::scenario::{Findings, Scenario, Step, WhenEvent, model::FAULTS_MAX};

/// Maximum steps per scenario.
const STEPS_MAX: usize = 100;

pub(super) fn steps(scenario: &Scenario, findings: &mut Findings<'_>) {
    if let Some(model) = &scenario.fault_model {
        model.validate("fault_model", findings);
    }
    findings.check(scenario.steps.len() <= STEPS_MAX, "steps", || {
        format!("{} steps are too many; use at most {STEPS_MAX}", scenario.steps.len())
    });
    let faults: u64 = scenario
        .steps
        .iter()
        .map(|step| u64::from(step.times.unwrap_or(1)))
        .sum();
    findings.check(faults <= FAULTS_MAX.into(), "steps", || {
        format!("{faults} faults are too many; lower `times` to get at most {FAULTS_MAX} in all")
    });
    let (mut before, mut last_start) = (None, None);
    for (i, step) in scenario.steps.iter().enumerate() {
        let path = format!("steps[{i}]");
        one_step(scenario, step, &path, findings);
        if let (Some(at), Some(before)) = (step.at, before) {
            findings.check(at >= before, &format!("{path}.at"), || {
                format!("`at: {at}` is earlier than the preceding step at {before}; list steps in chronological order")
            });
        }
        last_start = last_start.max(repetition(step, &path, findings));
        // An event is awaited only after all earlier faults have begun.
        before = step.at.or(before.max(last_start));
    }
}

/// Validates `every`, `times` and `jitter`. Returns the latest start of the last repetition, if the step repeats.
fn repetition(step: &Step, path: &str, findings: &mut Findings<'_>) -> Option<HumanDuration> {
    if (step.every, step.times, step.jitter) == (None, None, None) {
        return None;
    }
    let (Some(at), Some(every), Some(times @ 1..)) = (step.at, step.every, step.times) else {
        findings.add(
            path,
            "a repeated step needs `at`, `every` and `times` of at least 1, such as `at: 1s, every: 5s, times: 10`",
        );
        return None;
    };
    let lasts = match step.fault.duration() {
        Some(duration) => Some(duration),
        None if step.fault.info().heals => step.heal_after.map(HumanDuration::get),
        None => Some(Duration::ZERO),
    };
    let Some(lasts) = lasts else {
        let kind = step.fault.kind();
        findings.add(
            path,
            format!("a repeated `{kind}` must end before the next one; add `heal_after`"),
        );
        return None;
    };
    let jitter = step.jitter.map_or(Duration::ZERO, HumanDuration::get);
    let (path, needed) = (format!("{path}.every"), lasts + jitter);
    findings.check(every.get() > needed, &path, || {
        format!("`every: {every}` is too short; use more than {needed:?}, the fault's duration plus `jitter`")
    });
    let last = at.get() + every.get() * (times - 1) + jitter;
    findings.check(last <= DURATION_MAX, &path, || {
        format!("{times} repetitions every {every} take more than a day; lower `every` or `times`")
    });
    u64::try_from(last.as_millis()).ok().map(HumanDuration::from_millis)
}

fn one_step(scenario: &Scenario, step: &Step, path: &str, findings: &mut Findings<'_>) {
    match (&step.at, &step.when) {
        (Some(_), None) | (None, Some(_)) => {}
        (None, None) => findings.add(
            path,
            "a step needs a time; add `at: 5s`, or `when: { event: ..., timeout: ... }`",
        ),
        (Some(_), Some(_)) => findings.add(&format!("{path}.when"), "`at` and `when` are both given; keep one"),
    }
    if step
        .when
        .as_ref()
        .is_some_and(|when| when.event == WhenEvent::LeaderElected)
    {
        let has_leaders = scenario.systems().iter().any(|(_, system)| reports(system, "failover"));
        findings.check(has_leaders, &format!("{path}.when.event"), || {
            "`leader_elected` never occurs, because no system reports its leader; use `steady`, or `at`".to_owned()
        });
    }
    let info = step.fault.info();
    if let Some(heal_after) = step.heal_after {
        let path = format!("{path}.heal_after");
        findings.check(info.heals, &path, || {
            format!("`{}` ends by itself; remove `heal_after`", info.name)
        });
        findings.check(!heal_after.get().is_zero(), &path, || {
            "`heal_after: 0s` would heal the fault immediately; use a longer duration".to_owned()
        });
    }
    let name = scenario.system_of_step(step);
    let system = named_system(scenario, name, &format!("{path}.system"), findings);
    let Some((name, system)) = system.and(scenario.system_named(name)) else {
        return;
    };
    let topologies = scenario
        .systems()
        .into_iter()
        .map(|(name, it)| (name.to_owned(), it.topology()));
    let (topology, path) = (system.topology(), format!("{path}.{}", info.name));
    let is_single = topology.nodes.len() + topology.gateways.len() == 1 && system.depends_on.is_empty();
    if let Err(error) = step.fault.check_among(name, &topologies.collect()) {
        findings.add(&path, error.to_string());
    } else if step.fault.plane() == Some(Plane::Peer) && is_single && !step.fault.crosses_from(name) {
        findings.add(
            &path,
            "the fault acts on the traffic between nodes, but the system has only one; add nodes, or use a fault \
             with `plane: client`",
        );
    }
    for command in step.fault.commands() {
        Templates::new(scenario, name, system).command(command, &format!("{path}.command"), findings);
    }
}
