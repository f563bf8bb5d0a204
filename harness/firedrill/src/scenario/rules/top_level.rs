//! Validates a whole scenario, and looks up its systems and fault IDs.

use garde::{Path, Report, Validate};
use serde_json::Value;

use super::{expected, findings::Findings, incident, loads, profiles, steps, systems};
use crate::scenario::{
    model::{Scenario, VERSION},
    step::Step,
    system::SystemEntry,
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
        let mut findings = Findings { report };
        findings.check(self.version == VERSION, "version", || {
            format!(
                "format version {} is not supported; write version {VERSION}",
                self.version
            )
        });
        findings.check(!self.description.trim().is_empty(), "description", || {
            "`description` is empty; describe the scenario in one sentence".to_owned()
        });
        findings.check((1..=REPEAT_MAX).contains(&self.repeat), "repeat", || {
            format!("`repeat: {}` is out of range; use 1 to {REPEAT_MAX}", self.repeat)
        });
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
            findings.check((25..=1000).contains(&interval.as_millis()), "status_interval", || {
                format!("`status_interval: {interval}` is out of range; use 25ms to 1s")
            });
        }
        if let Some(stall) = self.validity.driver_stall {
            let mut systems = self.system.iter().chain(self.systems.iter().flat_map(|it| it.values()));
            findings.check(systems.any(|it| it.driver.is_some()), "validity.driver_stall", || {
                "no system has a `driver`; remove `driver_stall`".to_owned()
            });
            findings.check(
                (1..=10_000).contains(&stall.as_millis()),
                "validity.driver_stall",
                || format!("`driver_stall: {stall}` is out of range; use 1ms to 10s"),
            );
        }
        let shed = self.validity.shed_percent;
        findings.check((0.0..=100.0).contains(&shed), "validity.shed_percent", || {
            format!("`{shed}` is not a percentage; use 0 to 100")
        });
    }
}

impl Scenario {
    /// Returns the systems by name. A single system is called `main`.
    #[must_use]
    pub fn systems(&self) -> Vec<(&str, &SystemEntry)> {
        let single = self.system.iter().map(|system| ("main", system));
        let several = self
            .systems
            .iter()
            .flatten()
            .map(|(name, system)| (name.as_str(), system));
        single.chain(several).collect()
    }

    /// Returns the system called `name`, or the only system if `name` is `None`.
    #[must_use]
    pub fn system_named(&self, name: Option<&str>) -> Option<(&str, &SystemEntry)> {
        let systems = self.systems();
        match name {
            Some(name) => systems.into_iter().find(|(known, _)| *known == name),
            None if systems.len() == 1 => systems.first().copied(),
            None => None,
        }
    }

    /// Returns the fault IDs in step order. An ID is the step number, starting at 1, and the fault kind, such as
    /// `2-kill`. A repeated step has one for each repetition, such as `2-kill-3`.
    #[must_use]
    pub fn fault_ids(&self) -> Vec<String> {
        self.faults().map(|(id, ..)| id).collect()
    }

    /// Returns each fault's ID, its step, and the number of earlier repetitions of that step.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (String, &Step, u32)> {
        (1..).zip(&self.steps).flat_map(|(number, step): (u32, _)| {
            let id = format!("{number}-{}", step.fault.kind());
            // Validation also calls this, before `times` is known to be in range.
            (0..step.times.unwrap_or(1).min(steps::FAULTS_MAX)).map(move |earlier| match step.times {
                Some(_) => (format!("{id}-{}", earlier + 1), step, earlier),
                None => (id.clone(), step, earlier),
            })
        })
    }
}
