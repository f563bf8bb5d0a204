//! Checks that every planned fault was confirmed to take effect. Surviving a fault that had no effect proves nothing.

use firedrill_core::history::FaultOutcome;

use crate::{
    checks::{CheckAccumulator, Checker, Policy},
    window::{History, SystemView},
};

pub(crate) struct Coverage;

impl Checker for Coverage {
    fn name(&self) -> &'static str {
        "coverage"
    }

    fn description(&self) -> &'static str {
        "every planned fault was confirmed to take effect"
    }

    fn policy(&self) -> Policy {
        Policy {
            mandatory: true,
            ..Policy::default()
        }
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no fault was planned");
        for fault in history.faults_of(&system.name) {
            tally.add_assertions(1);
            if fault.outcome != FaultOutcome::Installed {
                tally.inconclusive(|| format!("fault {} was {}: {}", fault.id, fault.outcome.as_str(), fault.evidence));
            }
        }
        // A step that never started has no known system, so report it under the first one.
        let first = history.systems.keys().next() == Some(&system.name);
        for step in history.plan().steps.iter().map(|step| &step.id).filter(|_| first) {
            if !history
                .faults
                .iter()
                .any(|f| f.id == *step || f.parent.as_deref() == Some(step))
            {
                tally.add_assertions(1);
                tally.inconclusive(|| format!("step {step} never began"));
            }
        }
    }
}
