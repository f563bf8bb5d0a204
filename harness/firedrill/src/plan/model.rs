//! The plan's data types. Fields ending in `_ms` are in milliseconds. Step times count from steady state.
//!
//! The plan is stored in the header of a history, so its serialized keys are those of history format version 1.

use firedrill_backend::Capability;
use firedrill_core::base::{Expr, RngStreams};
use firedrill_fault::{FaultSpec, Flap, UntilRepaired};
use firedrill_system::SystemSpec;
use firedrill_workload::LoadSpec;
use serde::{Deserialize, Serialize};

use crate::scenario::{CheckSelection, Provenance, WhenEvent};

/// The plan format version that this build reads and writes.
pub const SCHEMA: &str = "firedrill.plan/v1";

/// A fully resolved scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Always [`SCHEMA`].
    pub schema: String,
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's path as given. Empty if it did not come from a file.
    pub path: String,
    /// The profile applied to the scenario, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The value of `--system`, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_system: Option<String>,
    /// The scenario's description.
    #[serde(rename = "about")]
    pub description: String,
    /// The random seed.
    pub seed: u64,
    /// The backend's name.
    pub backend: String,
    /// The systems under test; at least one.
    pub systems: Vec<SystemSpec>,
    /// The workloads; at least one.
    pub loads: Vec<LoadSpec>,
    /// The steady-state conditions.
    pub steady: SteadyPlan,
    /// The fault schedule.
    pub steps: Vec<StepPlan>,
    /// The recovery conditions.
    pub settle: SettlePlan,
    /// How long to wait for pending deliveries after the workload stops.
    #[serde(rename = "drain_within_ms")]
    pub drain_timeout_ms: u64,
    /// The pause between two status polls of a node, if the scenario sets it.
    #[serde(default, rename = "observe_ms", skip_serializing_if = "Option::is_none")]
    pub status_interval_ms: Option<u64>,
    /// The checks and budgets.
    pub expect: ExpectPlan,
    /// Load-generator thresholds beyond which the run is inconclusive.
    #[serde(rename = "limits")]
    pub validity: ValidityPlan,
    /// Number of runs, with consecutive seeds. Each run has its own plan.
    pub repeat: u32,
    /// What the scenario models and omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "claims")]
    pub scope: Option<ScopePlan>,
    /// The real incident that the scenario reproduces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "documented")]
    pub incident: Option<IncidentPlan>,
    /// The incident's ratios, each preserved or waived.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ratios: Vec<RatioPlan>,
    /// The sources of the scenario's numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub provenance: Vec<ProvenancePlan>,
    /// The command that reproduces the run, if it has no scenario file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// The steady-state conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SteadyPlan {
    /// How long the conditions must hold continuously.
    pub for_ms: u64,
    /// Timeout for reaching steady state.
    #[serde(rename = "within_ms")]
    pub timeout_ms: u64,
    /// The conditions; at least one.
    pub require: Vec<Expr>,
}

/// One scheduled fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepPlan {
    /// The fault's ID: the 1-based step number and the fault kind, such as `2-kill`, or `2-kill-3` for a repetition.
    pub id: String,
    /// When the step starts.
    pub at: Start,
    /// The fault. Its targets are resolved at injection time.
    pub fault: FaultSpec,
    /// The fault's duration. If `None`, it lasts until all steps have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal_after_ms: Option<u64>,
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
        #[serde(rename = "within_ms")]
        timeout_ms: u64,
    },
}

/// The recovery conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettlePlan {
    /// How long metrics must stay at the baseline.
    #[serde(rename = "hold_ms")]
    pub stable_for_ms: u64,
    /// Timeout for recovery after the last heal.
    #[serde(rename = "within_ms")]
    pub timeout_ms: u64,
}

/// The checks and budgets of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpectPlan {
    /// Budgets on recovery metrics.
    pub recovery: Vec<Expr>,
    /// Budgets on service levels over the whole run.
    pub slo: Vec<Expr>,
    /// Budgets on the cost of admin operations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<Expr>,
    /// The checks to evaluate: `all`, or a list of names.
    #[serde(rename = "promises")]
    pub checks: CheckSelection,
    /// Percentage of their operations, 0 to 100, that clients not targeted by any fault may lose beyond their baseline.
    /// Defaults to 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bystander_loss_percent: Option<u32>,
    /// Nodes that may refuse the load at the end of the run, such as a demoted primary. `node-recovery` ignores them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standby_nodes: Vec<String>,
    /// The exit code that a negative scenario must produce. The analysis ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<u8>,
    /// The checks that a negative scenario must violate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "breaks")]
    pub violates: Vec<String>,
}

/// Load-generator thresholds beyond which the run is inconclusive.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ValidityPlan {
    /// Maximum p99 lag of the generator behind its schedule.
    pub lag_p99_ms: u64,
    /// Maximum fraction of operations that the generator may shed, 0 to 1.
    pub shed_ratio: f64,
    /// Minimum number of operations per workload in a phase.
    #[serde(rename = "phase_operations")]
    pub min_operations: u32,
    /// The time to answer a ping at which a driver counts as stalled.
    pub driver_stall_ms: u64,
}

/// What the scenario models and omits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScopePlan {
    /// Aspects of the incident that are covered.
    #[serde(rename = "now")]
    pub covered: Vec<String>,
    /// Aspects of the incident that are not covered yet.
    #[serde(rename = "later")]
    pub not_covered: Vec<String>,
    /// Parts of the original scenario's mechanism that a replay on another system lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_carried_over: Vec<String>,
}

/// The real incident that a scenario reproduces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IncidentPlan {
    /// What failed.
    pub event: String,
    /// The date, as year-month-day.
    pub date: String,
    /// The reported duration.
    pub lasted: String,
    /// The failure mechanism.
    pub mechanism: String,
    /// Confidence in the mechanism.
    #[serde(rename = "is")]
    pub confidence: Provenance,
    /// The time compression factor.
    #[serde(rename = "k")]
    pub time_scale: u32,
    /// Links to the sources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<String>,
    /// The incident's timeline.
    pub timeline: Vec<MilestonePlan>,
}

/// One entry in an incident's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MilestonePlan {
    /// Real time since the start of the outage.
    pub after_ms: u64,
    /// The corresponding time in the run, counted from the first step.
    pub run_ms: u64,
    /// What happened.
    pub what: String,
    /// Confidence in this entry.
    #[serde(rename = "is")]
    pub confidence: Provenance,
    /// The cited source, or empty if none is cited.
    #[serde(rename = "row")]
    pub source: String,
}

/// One ratio of the real incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RatioPlan {
    /// The ratio's name.
    pub ratio: String,
    /// Whether the scenario preserves the ratio rather than waiving it.
    pub kept: bool,
    /// The ratio's value in the scenario, or empty if it has none.
    pub value: String,
    /// How it is derived, or why it is waived.
    pub why: String,
}

/// The source of one number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProvenancePlan {
    /// The path of the value in the scenario file.
    pub of: String,
    /// Confidence in the value.
    #[serde(rename = "is")]
    pub confidence: Provenance,
    /// The cited source, or empty if none is cited.
    #[serde(rename = "row")]
    pub source: String,
    /// How the value is derived.
    pub note: String,
}

/// A plan cannot be serialized as YAML.
#[derive(Debug, thiserror::Error)]
#[error("failed to serialize the plan as YAML: {0}")]
pub struct YamlError(#[source] serde_saphyr::SerializeError);

impl Plan {
    /// Sets the namespace of each `pods` that names none.
    pub fn default_namespace(&mut self, namespace: &str) {
        for system in &mut self.systems {
            if let firedrill_system::SystemKind::Command(command) = &mut system.kind
                && let Some(pods) = &mut command.pods
            {
                pods.namespace.get_or_insert_with(|| namespace.to_owned());
            }
        }
    }

    /// Returns whether the run takes place in virtual time.
    #[must_use]
    pub fn is_virtual(&self) -> bool {
        firedrill_backend::find(&self.backend).is_some_and(firedrill_backend::BackendInfo::is_virtual)
    }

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
                Start::When { timeout_ms, .. } => now.saturating_add(timeout_ms),
            };
            end = end.max(now.saturating_add(step.duration_ms()));
        }
        end
    }

    /// Returns whether a step shifts the clock of a node of `system`.
    pub(crate) fn shifts_clocks(&self, system: &str) -> bool {
        let mut steps = self.steps.iter().filter(|step| step.system == system);
        steps.any(|step| step.fault.needs().contains(&Capability::WallClock))
    }

    /// Serializes the plan as YAML, for display and replay.
    ///
    /// # Errors
    /// Fails if a value cannot be serialized.
    pub fn to_yaml(&self) -> Result<String, YamlError> {
        serde_saphyr::to_string(self).map_err(YamlError)
    }
}

impl StepPlan {
    /// Returns the fault's planned duration: its `heal_after`, otherwise its intrinsic duration, otherwise 0.
    #[must_use]
    pub fn duration_ms(&self) -> u64 {
        let flap = self.fault.get().map(Flap::duration_ms);
        let repair = self.fault.get::<UntilRepaired>().map(|it| it.on_site_after.as_millis());
        self.heal_after_ms.or(flap).or(repair).unwrap_or(0)
    }
}
