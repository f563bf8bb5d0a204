//! Defines [`RunResult`]. `docs/run.schema.json` is derived from it.
//!
//! A result that is read back from run.json lacks the fields that serde skips, and its measurements lack their error bounds.
//! [`Row::column`] restores the bound of a recovery metric.

use std::collections::BTreeMap;

use firedrill_core::base::Exit;
use serde::{Deserialize, Serialize};

use super::{
    dependencies::DependencyRecovery, errors::CommonError, exits::NodeExit, faults::FaultSummary,
    pod_restarts::RestartBreakdown,
};
use crate::{
    checks::{DataLoss, Finding, Verdict},
    metrics::{FaultDistribution, LoadSummary, admin::OperationMetrics, recovery::Row},
    verdict::{
        budget::BudgetResult,
        reason::{Reason, ReasonLists},
    },
};

/// Version of the run.json format.
pub const SCHEMA: &str = "firedrill.run/v2";

/// The result of a run, and the contents of run.json.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(title = SCHEMA)]
pub struct RunResult {
    /// The format's name and version.
    pub schema: String,
    /// The scenario's name.
    pub scenario: String,
    /// The backend's name.
    pub backend: String,
    /// The verdict. `fail` takes precedence over `unknown`, and `unknown` over `pass`.
    pub verdict: Verdict,
    /// The run's exit code.
    pub exit_code: u8,
    /// The recovery table.
    #[serde(rename = "recovery")]
    pub rows: Vec<Row>,
    /// The acknowledged and the lost writes. Null if data loss was not checked.
    pub data_loss: Option<DataLoss>,
    /// The same counts for each system. Empty if there is only one system, or if data loss was not checked.
    #[serde(default)]
    pub data_loss_by_system: BTreeMap<String, DataLoss>,
    /// Versions of the harness and its platform.
    pub versions: BTreeMap<String, String>,
    /// The scenario's description.
    pub description: String,
    /// The seed.
    pub seed: u64,
    /// When the run started, in RFC 3339 format.
    pub started: String,
    /// The run's id.
    pub run_id: String,
    /// The id of the run's trace, as 32 hexadecimal digits.
    pub trace_id: String,
    /// How long the run took.
    pub duration_ms: f64,
    /// All exit codes that apply, in order of precedence.
    pub exit_codes: Vec<u8>,
    /// Why the run did not pass, in order of precedence. Empty if it passed.
    #[serde(
        flatten,
        serialize_with = "ReasonLists::write",
        deserialize_with = "ReasonLists::read"
    )]
    #[schemars(with = "ReasonLists")]
    pub reasons: Vec<Reason>,
    /// Whether `reasons` names the host, so that a quieter one may give another verdict.
    pub blames_host: bool,
    /// Whether the generator lagged, or an overloaded host may have changed a recovery time by 250 ms or more. A run can pass despite that.
    #[serde(default)]
    pub host_was_slow: bool,
    /// Further reasons, which an overloaded host may have caused and which `reasons` only counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<String>,
    /// The limits of the run that a reader should know, whatever the verdict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The faults, including each burst of a flap.
    pub faults: Vec<FaultSummary>,
    /// Why each of the longest outages took as long as it did, in the order of their faults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<super::outages::ExplainedOutage>,
    /// For each check that found a lost or duplicated message, the story of the first one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stories: Vec<super::stories::MessageStory>,
    /// Distributions over faults of the same kind.
    pub repeated: Vec<FaultDistribution>,
    /// Admin operations in start order: their phases and their impact on clients and replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<OperationMetrics>,
    /// Where the time of each pod's restart went.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pod_restarts: Vec<RestartBreakdown>,
    /// For each fault on a dependency, its recovery and what each system that depends on it added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<DependencyRecovery>,
    /// The nodes that exited by themselves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exits: Vec<NodeExit>,
    /// The metrics that extensions report.
    #[serde(flatten)]
    pub sections: BTreeMap<String, serde_json::Value>,
    /// One result per check.
    #[serde(rename = "checks")]
    pub findings: Vec<Finding>,
    /// One result per budget.
    pub budgets: Vec<BudgetResult>,
    /// Totals of the offered load.
    pub load: LoadSummary,
    /// Results for each node of an external system.
    pub nodes: Vec<crate::window::NodeResult>,
    /// The most common errors, the most frequent first.
    pub errors: Vec<CommonError>,
    /// The command that reproduces the run.
    pub reproduce: String,
    /// What became of the acknowledged writes of all systems. Unlike `data_loss`, it is counted even without a check.
    #[serde(skip)]
    pub writes: DataLoss,
    /// The lines that describe `sections` in the terminal summary.
    #[serde(skip)]
    pub section_lines: Vec<String>,
    /// Describes each result of a wait for recovery that the final metrics contradict. Any makes the run inconclusive.
    #[serde(skip)]
    pub contradicted_recoveries: Vec<String>,
}

impl RunResult {
    /// Returns how the run ended.
    #[must_use]
    pub fn exit(&self) -> Exit {
        Exit::from_code(self.exit_code).unwrap_or(Exit::Internal)
    }

    /// Returns all exit codes that apply, in order of precedence.
    #[must_use]
    pub fn exits(&self) -> Vec<Exit> {
        self.exit_codes.iter().copied().filter_map(Exit::from_code).collect()
    }

    /// Returns how the run ended, unless the harness failed, was interrupted or could not heal, or the exit code
    /// contradicts the verdict.
    #[must_use]
    pub fn completed(&self) -> Option<Exit> {
        let exit = self.exit();
        let is_complete = matches!(exit, Exit::Pass | Exit::Inconclusive | Exit::Budget | Exit::Violation);
        let agrees = (exit == Exit::Pass) == (self.verdict == Verdict::Pass);
        (is_complete && agrees).then_some(exit)
    }

    /// Returns the text of each reason.
    #[must_use]
    pub fn reason_texts(&self) -> Vec<String> {
        self.reasons.iter().map(|it| it.text.clone()).collect()
    }

    /// Returns all rows of the recovery table.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter()
    }

    /// Returns the result as indented JSON.
    ///
    /// # Errors
    /// Fails if a value cannot be serialized.
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string_pretty(self)
    }
}
