//! Validates a whole scenario, and looks up its systems and fault IDs.

use firedrill_core::base::HumanDuration;
use garde::{Path, Report, Validate};
use serde_json::Value;

use super::{expected, incident, loads, profiles, steps, systems};
use crate::scenario::{
    findings::Findings,
    model::{Scenario, VERSION},
};

/// Maximum runs of one scenario.
const REPEAT_MAX: u32 = 1000;

/// Additional input for the validation rules.
#[derive(Debug, Default)]
pub struct Context {
    /// The file as an untyped value.
    pub value: Value,
    /// What drives the run.
    pub driver: Driver,
}

/// What drives a run, which decides what its scenario must contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Driver {
    /// The scenario's own loads and steps.
    #[default]
    Steps,
    /// A test's closures send the load. Any system takes `put` and `request` loads, and needs no `client`.
    Closures,
    /// A remote caller injects the faults. There are no steps, and without a load no `client` is needed.
    Caller,
}

impl Validate for Scenario {
    type Context = Context;

    fn validate_into(&self, context: &Context, _: &mut dyn FnMut() -> Path, report: &mut Report) {
        let (mut findings, ms) = (Findings { report }, HumanDuration::from_millis);
        findings.check(self.version == VERSION, "version", || {
            format!(
                "format version {} is not supported; write version {VERSION}",
                self.version
            )
        });
        findings.check(!self.description.trim().is_empty(), "description", || {
            "`description` is empty; describe the scenario in one sentence".to_owned()
        });
        findings.check_range("repeat", self.repeat, 1..=REPEAT_MAX);
        incident::validate(self.incident.as_ref(), &mut findings);
        let is_cluster = context.driver == Driver::Caller;
        let is_unloaded = is_cluster && self.load.is_empty();
        let own_client = is_unloaded || context.driver == Driver::Closures;
        systems::systems(self, own_client, &mut findings);
        if !is_unloaded {
            loads::loads(self, own_client, &mut findings);
        }
        findings.check(!is_cluster || self.steps.is_empty(), "steps", || {
            "a cluster has no `steps`; remove them and call Inject, or run the scenario with StartRun".to_owned()
        });
        findings.check(!is_cluster || self.repeat == 1, "repeat", || {
            "a cluster cannot `repeat`; remove it and start a cluster for each repetition".to_owned()
        });
        expected::steady(self, &mut findings);
        steps::steps(self, &mut findings);
        expected::expectations(self, is_cluster, &mut findings);
        profiles::profiles(self, &context.value, &mut findings);
        if let percent @ 101.. = self.expect.bystander_loss_percent {
            findings.add(
                "expect.bystander_loss_percent",
                format!("`{percent}` is not a percentage; use 0 to 100"),
            );
        }
        if let Some(interval) = self.status_interval {
            findings.check_range("status_interval", interval, ms(25)..=ms(1000));
        }
        if let Some(stall) = self.validity.driver_stall {
            let mut systems = self.systems().into_iter();
            findings.check(systems.any(|(_, it)| it.has_driver()), "validity.driver_stall", || {
                "no system has a `driver`; remove `driver_stall`".to_owned()
            });
            findings.check_range("validity.driver_stall", stall, ms(1)..=ms(10_000));
        }
        let shed = self.validity.shed_percent;
        findings.check((0.0..=100.0).contains(&shed), "validity.shed_percent", || {
            format!("`{shed}` is not a percentage; use 0 to 100")
        });
    }
}
