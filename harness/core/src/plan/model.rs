//! The plan and its steps. Step times count from steady state.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    incident::Incident,
    sections::{Expect, Scope, Settle, SteadyState, Validity},
};
use crate::base::{HumanDuration, RngStreams};

/// A fully resolved scenario. The types of its systems, loads and faults are defined by the crates that run them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan<System, Load, Fault> {
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's path as given. Empty if it did not come from a file.
    pub path: String,
    /// The profile applied to the scenario, if any.
    pub profile: Option<String>,
    /// The value of `--system`, if any.
    pub on_system: Option<String>,
    /// The value that a sweep gave to each path, such as `load[0].rate`.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub settings: std::collections::BTreeMap<String, String>,
    /// The command that reproduces the run, if it has no scenario file.
    pub command: Option<String>,
    /// The scenario's description.
    pub description: String,
    /// The random seed.
    pub seed: u64,
    /// Number of runs, with consecutive seeds. Each run has its own plan.
    pub repeat: u32,
    /// The backend's name.
    pub backend: String,
    /// Whether the backend runs in virtual time.
    pub simulated: bool,
    /// The systems under test, in start order.
    pub systems: Vec<System>,
    /// The workloads.
    pub loads: Vec<Load>,
    /// The steady-state conditions.
    pub steady_state: SteadyState,
    /// The fault schedule.
    pub steps: Vec<Step<Fault>>,
    /// The recovery conditions.
    pub settle: Settle,
    /// How long to wait for pending deliveries after the workload stops.
    pub drain_timeout: HumanDuration,
    /// The pause between two status polls of a node, if the scenario sets it.
    pub status_interval: Option<HumanDuration>,
    /// The checks and budgets.
    pub expect: Expect,
    /// Load-generator thresholds beyond which the run is inconclusive.
    pub validity: Validity,
    /// What the scenario models and omits.
    pub scope: Option<Scope>,
    /// The real incident that the scenario reproduces.
    pub incident: Option<Incident>,
}

/// One scheduled fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step<Fault> {
    /// The fault's ID: the 1-based step number and the fault kind, such as `2-kill`, or `2-kill-3` for a repetition.
    pub id: String,
    /// When the step starts.
    pub at: Start,
    /// The fault. Its targets are resolved at injection time.
    pub fault: Fault,
    /// When the fault is healed. If `None`, it ends by itself or lasts until all steps have ended.
    pub heal_after_ms: Option<u64>,
    /// The fault's planned duration: its `heal_after`, otherwise its intrinsic duration, otherwise 0.
    pub duration_ms: u64,
    /// The system's name.
    pub system: String,
}

/// When a step begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Start {
    /// At a fixed time.
    At {
        /// Time since steady state was reached.
        ms: u64,
    },
    /// When an event occurs after the previous step.
    When {
        /// The event.
        event: WhenEvent,
        /// Timeout for the event.
        timeout_ms: u64,
        /// The pause between the event and the step.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        delay_ms: Option<u64>,
        /// Whether the timeout counts as the event.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        start_on_timeout: bool,
    },
}

/// The events that a step can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WhenEvent {
    /// A shard of any system has a leader in a later term than when the previous step began.
    LeaderElected,
    /// The steady-state conditions hold again.
    Steady,
    /// The previous step's fault has taken effect, or its migration has ended.
    Injected,
    /// All earlier faults have ended. A node that was killed is then ready again, but may not have caught up.
    Healed,
    /// All earlier faults have ended, the steady-state conditions hold, and every replica has caught up.
    Recovered,
}

impl<System, Load, Fault> Plan<System, Load, Fault> {
    /// Returns the run's random number streams.
    #[must_use]
    pub const fn streams(&self) -> RngStreams {
        RngStreams::new(self.seed)
    }

    /// Returns the latest time at which all steps have ended, counted from steady state.
    #[must_use]
    pub fn steps_end_ms(&self) -> u64 {
        let mut now = 0_u64;
        let mut end = 0_u64;
        for step in &self.steps {
            now = match step.at {
                Start::At { ms } => now.max(ms),
                Start::When {
                    timeout_ms, delay_ms, ..
                } => now.saturating_add(timeout_ms).saturating_add(delay_ms.unwrap_or(0)),
            };
            end = end.max(now.saturating_add(step.duration_ms));
        }
        end
    }

    /// Returns the same plan with its systems, loads and faults converted.
    ///
    /// # Errors
    /// Returns the first error of a conversion.
    pub fn try_map<S, L, F, E>(
        &self,
        system: impl Fn(&System) -> Result<S, E>,
        load: impl Fn(&Load) -> Result<L, E>,
        fault: impl Fn(&Fault) -> Result<F, E>,
    ) -> Result<Plan<S, L, F>, E> {
        let step = |step: &Step<Fault>| {
            Ok(Step {
                id: step.id.clone(),
                at: step.at,
                fault: fault(&step.fault)?,
                heal_after_ms: step.heal_after_ms,
                duration_ms: step.duration_ms,
                system: step.system.clone(),
            })
        };
        Ok(Plan {
            scenario: self.scenario.clone(),
            path: self.path.clone(),
            profile: self.profile.clone(),
            on_system: self.on_system.clone(),
            settings: self.settings.clone(),
            command: self.command.clone(),
            description: self.description.clone(),
            seed: self.seed,
            repeat: self.repeat,
            backend: self.backend.clone(),
            simulated: self.simulated,
            systems: self.systems.iter().map(system).collect::<Result<_, E>>()?,
            loads: self.loads.iter().map(load).collect::<Result<_, E>>()?,
            steady_state: self.steady_state.clone(),
            steps: self.steps.iter().map(step).collect::<Result<_, E>>()?,
            settle: self.settle,
            drain_timeout: self.drain_timeout,
            status_interval: self.status_interval,
            expect: self.expect.clone(),
            validity: self.validity.clone(),
            scope: self.scope.clone(),
            incident: self.incident.clone(),
        })
    }
}
