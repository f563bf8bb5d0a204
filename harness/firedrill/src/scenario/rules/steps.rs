//! Validates the `steps` section.

use firedrill_fault::Flap;

use super::{findings::Findings, systems::named_system};
use crate::scenario::{model::Scenario, step::Step};

/// Maximum steps per scenario.
const STEPS_MAX: usize = 100;

pub(super) fn steps(scenario: &Scenario, findings: &mut Findings<'_>) {
    findings.check(scenario.steps.len() <= STEPS_MAX, "steps", || {
        format!("{} steps are too many; use at most {STEPS_MAX}", scenario.steps.len())
    });
    let mut before = None;
    for (i, step) in scenario.steps.iter().enumerate() {
        let path = format!("steps[{i}]");
        one_step(scenario, step, &path, findings);
        if let (Some(at), Some(before)) = (step.at, before) {
            findings.check(at >= before, &format!("{path}.at"), || {
                format!("`at: {at}` is earlier than the preceding step at {before}; list steps in chronological order")
            });
        }
        before = step.at.or(before);
    }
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
    let info = step.fault.info();
    if let Some(heal_after) = step.heal_after {
        let path = format!("{path}.heal_after");
        // A flap's duration is determined by its bursts.
        let self_ending = !info.heals || step.fault.is::<Flap>();
        findings.check(!self_ending, &path, || {
            format!("`{}` ends by itself; remove `heal_after`", info.name)
        });
        findings.check(!heal_after.get().is_zero(), &path, || {
            "`heal_after: 0s` would heal the fault immediately; use a longer duration".to_owned()
        });
    }
    let system = named_system(scenario, step.system.as_deref(), &format!("{path}.system"), findings);
    if let Some(system) = system
        && let Err(error) = step.fault.check(&system.topology())
    {
        findings.add(&format!("{path}.{}", info.name), error.to_string());
    }
}
