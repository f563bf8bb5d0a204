//! Generates run.json, the machine-readable result. `run.schema.json` is derived from these types.

use std::collections::BTreeMap;

use firedrill_analysis::{
    checks::{DataLoss, Verdict},
    metrics::{FaultDistribution, LoadSummary, admin::OperationMetrics, recovery::Row},
    verdict::{BudgetResult, Cause, RunAnalysis},
    window::NodeResult,
};
use firedrill_core::base::{Exit, Nanos};
use serde::{Deserialize, Serialize};

use crate::{
    errors::{self, CommonError},
    extension, nodes,
    pod_restarts::{self, RestartBreakdown},
    render_error::RenderError,
};

/// Version of the run.json format.
pub const SCHEMA: &str = "firedrill.run/v2";

/// Renders run.json.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    Ok((document(analysis).to_json()? + "\n").into_bytes())
}

/// The part of run.json that batches and comparisons read.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RunResult {
    /// The scenario's name.
    pub scenario: String,
    /// The backend's name.
    pub backend: String,
    /// The verdict.
    pub verdict: Verdict,
    /// The run's exit code.
    pub exit_code: u8,
    /// The recovery table.
    pub recovery: Vec<Row>,
    /// The acknowledged and the lost writes. Null if data loss was not checked.
    pub data_loss: Option<DataLoss>,
    /// The same counts for each system. Empty if there is only one system, or if data loss was not checked.
    #[serde(default)]
    pub data_loss_by_system: BTreeMap<String, DataLoss>,
    /// Versions of the harness and its platform.
    pub versions: BTreeMap<String, String>,
}

impl RunResult {
    /// Extracts the result of an analysis.
    #[must_use]
    pub fn of(analysis: &RunAnalysis) -> Self {
        let (history, header) = (&analysis.history, &analysis.history.header);
        let data_loss = crate::headline::data_loss(analysis).ok();
        let systems = history
            .systems
            .values()
            .filter(|_| data_loss.is_some() && history.systems.len() > 1);
        Self {
            scenario: header.plan.scenario.clone(),
            backend: header.plan.backend.clone(),
            verdict: analysis.verdict(),
            exit_code: analysis.exit().code(),
            recovery: analysis.rows().cloned().collect(),
            data_loss,
            data_loss_by_system: systems.map(|it| (it.name.clone(), DataLoss::of(history, it))).collect(),
            versions: header.versions.clone(),
        }
    }

    /// Returns how the run ended, unless the harness failed, was interrupted or could not heal, or the exit code
    /// contradicts the verdict.
    #[must_use]
    pub fn completed(&self) -> Option<Exit> {
        let is_complete =
            |exit: &Exit| matches!(exit, Exit::Pass | Exit::Inconclusive | Exit::Budget | Exit::Violation);
        let agrees = |exit: &Exit| (*exit == Exit::Pass) == (self.verdict == Verdict::Pass);
        Exit::from_code(self.exit_code).filter(is_complete).filter(agrees)
    }
}

/// The contents of run.json.
#[derive(Debug, Serialize, schemars::JsonSchema)]
#[schemars(title = SCHEMA)]
pub struct RunDocument<'a> {
    /// The format's name and version.
    schema: &'static str,
    #[serde(flatten)]
    result: RunResult,
    description: &'a str,
    seed: u64,
    started: &'a str,
    run_id: &'a str,
    /// The id of the run's trace, as 32 hexadecimal digits.
    trace_id: String,
    duration_ms: f64,
    /// All exit codes that apply, in order of precedence.
    exit_codes: Vec<u8>,
    /// Why the run did not pass, in order of precedence.
    reasons: Vec<String>,
    /// The kind of each of `reasons`.
    causes: Vec<Cause>,
    /// Whether `reasons` names the host, so that a quieter one may give another verdict.
    blames_host: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consequences: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<&'a str>,
    faults: Vec<FaultDocument<'a>>,
    /// Distributions over faults of the same kind.
    repeated: &'a [FaultDistribution],
    /// Admin operations: their phases and their impact on clients and replicas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    operations: Vec<OperationMetrics>,
    /// Where the time of each pod's restart went.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pod_restarts: Vec<RestartBreakdown<'a>>,
    /// The metrics that extensions report.
    #[serde(flatten)]
    sections: BTreeMap<&'static str, serde_json::Value>,
    checks: Vec<CheckDocument<'a>>,
    budgets: &'a [BudgetResult],
    load: LoadSummary,
    /// Results for each node of an external system.
    nodes: Vec<NodeResult<'a>>,
    /// The most common errors, the most frequent first.
    errors: Vec<CommonError<'a>>,
    reproduce: String,
}

#[derive(Debug, Serialize, schemars::JsonSchema)]
struct FaultDocument<'a> {
    id: &'a str,
    kind: &'a str,
    system: &'a str,
    targets: &'a [String],
    shards: &'a [String],
    outcome: &'static str,
    /// Time of the oldest observation used to resolve the targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    resolved_ms: Option<f64>,
    requested_ms: Option<f64>,
    effective_ms: Option<f64>,
    heal_requested_ms: Option<f64>,
    healed_ms: Option<f64>,
    evidence: &'a str,
    /// For a burst of a flap, the id of the parent fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    burst_of: Option<&'a str>,
    /// For a flap, the number of bursts.
    #[serde(skip_serializing_if = "is_zero")]
    bursts: usize,
}

#[derive(Debug, Serialize, schemars::JsonSchema)]
struct CheckDocument<'a> {
    name: &'static str,
    verdict: Verdict,
    assertions: u64,
    violations: u64,
    counterexample: Option<&'a str>,
    reason: Option<&'a str>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde's skip_serializing_if passes a reference"
)]
const fn is_zero(count: &usize) -> bool {
    *count == 0
}

fn ms(at: Option<Nanos>) -> Option<f64> {
    at.map(|at| (at.as_millis_f64() * 1000.0).round() / 1000.0)
}

/// Builds run.json from an analysis.
#[must_use]
pub fn document(analysis: &RunAnalysis) -> RunDocument<'_> {
    let plan = analysis.history.plan();
    RunDocument {
        schema: SCHEMA,
        result: RunResult::of(analysis),
        description: &plan.description,
        seed: plan.seed,
        started: &analysis.history.header.started,
        run_id: &analysis.history.header.run_id,
        trace_id: format!("{:032x}", analysis.history.trace_ids.trace),
        duration_ms: ms(Some(analysis.history.ended)).unwrap_or_default(),
        exit_codes: analysis.exits().iter().map(|e| e.code()).collect(),
        reasons: analysis.reason_texts(),
        causes: analysis.reasons.iter().map(|it| it.cause).collect(),
        blames_host: analysis.blames_host(),
        consequences: analysis.consequences.iter().map(|it| it.text.as_str()).collect(),
        warnings: analysis.warnings().collect(),
        faults: analysis
            .history
            .faults
            .iter()
            .map(|fault| FaultDocument {
                id: &fault.id,
                kind: &fault.kind,
                system: &fault.system,
                targets: &fault.targets,
                shards: &fault.shards,
                outcome: fault.outcome.as_str(),
                resolved_ms: ms(fault.resolved),
                requested_ms: ms(fault.requested),
                effective_ms: ms(fault.effective),
                heal_requested_ms: ms(fault.heal_requested),
                healed_ms: ms(fault.healed),
                evidence: &fault.evidence,
                burst_of: fault.parent.as_deref(),
                bursts: fault.bursts,
            })
            .collect(),
        repeated: &analysis.repeated,
        operations: analysis.operations.clone(),
        pod_restarts: pod_restarts::breakdowns(analysis),
        sections: extension::sections(&analysis.history)
            .map(|it| (it.key, it.json))
            .collect(),
        checks: analysis
            .findings
            .iter()
            .map(|finding| CheckDocument {
                name: finding.name,
                verdict: finding.verdict,
                assertions: finding.assertions,
                violations: finding.violated,
                counterexample: finding.counterexample.as_deref(),
                reason: finding.reason.as_deref(),
            })
            .collect(),
        budgets: &analysis.budgets,
        load: analysis.load,
        nodes: nodes::results(&analysis.history),
        errors: errors::most_common(&analysis.history),
        reproduce: analysis.reproduce(),
    }
}

impl RunDocument<'_> {
    /// Returns the document as indented JSON.
    ///
    /// # Errors
    /// Fails if a value cannot be serialized.
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string_pretty(self)
    }
}
