//! The result of analyzing a run, from which all reports are rendered.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{base::Exit, history::HarnessKind};

use super::{budget::BudgetResult, reason::Reason};
use crate::{
    checks::{DataLoss, Finding, Verdict},
    metrics::{
        FaultDistribution, LatencyLog, LoadSummary, Series,
        admin::OperationMetrics,
        recovery::{Row, SystemRecovery},
    },
    window::{History, SystemView},
};

const SIMULATED: &str = "this run was simulated: its times exclude CPU, disk and TCP costs";

/// A run's history with its check results, metrics and verdict.
#[derive(Clone, Debug)]
pub struct RunAnalysis {
    /// The analyzed history.
    pub history: History,
    /// Where the history's file was truncated, or `None` if it is complete.
    pub torn: Option<String>,
    /// One result per check.
    pub findings: Vec<Finding>,
    /// Recovery metrics by system.
    pub recovery: BTreeMap<String, SystemRecovery>,
    /// Distributions over faults of the same kind.
    pub repeated: Vec<FaultDistribution>,
    /// One result per budget.
    pub budgets: Vec<BudgetResult>,
    /// Totals of the offered load.
    pub load: LoadSummary,
    /// Why the run did not pass, in order of precedence. Empty if it passed.
    pub reasons: Vec<Reason>,
    /// Further reasons, which an overloaded host may have caused and which `reasons` only counts.
    pub consequences: Vec<Reason>,
    /// Overload and lag that did not decide the verdict.
    pub(super) host_warnings: Vec<String>,
    /// The time series of each system.
    pub(super) series: BTreeMap<String, Series>,
    /// The latencies of each second.
    pub latency_log: LatencyLog,
    /// The metrics of each admin operation, in start order.
    pub operations: Vec<OperationMetrics>,
    pub(super) data_loss: DataLoss,
}

impl RunAnalysis {
    /// Returns the time series of one of the history's systems.
    pub fn series(&self, system: &SystemView) -> &Series {
        &self.series[&system.name]
    }

    /// Returns what became of the acknowledged writes of all systems.
    pub const fn data_loss(&self) -> DataLoss {
        self.data_loss
    }

    /// Returns the limits of the run that a reader should know, whatever the verdict.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        let events = self.history.harness.iter();
        let events = events.filter(|it| {
            matches!(
                it.kind,
                HarnessKind::ProxyFallback | HarnessKind::NotRepeatable | HarnessKind::Unconfirmed
            )
        });
        let texts: BTreeSet<&str> = events.map(|event| event.text.as_str()).collect();
        let allowed = self
            .findings
            .iter()
            .filter(|it| it.verdict == Verdict::NotExercised && it.violated > 0);
        let allowed = allowed.filter_map(|finding| finding.reason.as_deref());
        let simulated = self.history.plan().simulated.then_some(SIMULATED);
        let host = self.host_warnings.iter().map(String::as_str);
        let left_out = self.findings.iter().filter_map(|it| it.warning.as_deref());
        simulated
            .into_iter()
            .chain(host)
            .chain(texts)
            .chain(allowed)
            .chain(left_out)
    }

    /// Returns the run's exit code.
    #[must_use]
    pub fn exit(&self) -> Exit {
        self.exits()[0]
    }

    /// Returns all exit codes that apply, in order of precedence. There is at least one.
    #[must_use]
    pub fn exits(&self) -> Vec<Exit> {
        let mut exits = Vec::from_iter(self.reasons.iter().map(|it| it.cause.exit()));
        exits.dedup();
        exits.retain(|it| *it != Exit::Pass);
        exits.extend(exits.is_empty().then_some(Exit::Pass));
        exits
    }

    /// Returns whether a reason names the host, so that a quieter one may give another verdict.
    #[must_use]
    pub fn blames_host(&self) -> bool {
        self.reasons.iter().any(|it| it.cause.blames_host())
    }

    /// Returns the text of each reason.
    #[must_use]
    pub fn reason_texts(&self) -> Vec<String> {
        self.reasons.iter().map(|it| it.text.clone()).collect()
    }

    /// Describes each result of a wait for recovery that the final metrics contradict. Any makes the run inconclusive.
    #[must_use]
    pub fn contradicted_recoveries(&self) -> Vec<String> {
        super::reported_recovery::contradictions(&self.history, &self.recovery)
    }

    /// Returns the overall verdict. `fail` takes precedence over `unknown`, and `unknown` over `pass`.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let has = |exit| self.exits().contains(&exit);
        if has(Exit::Violation) || has(Exit::Budget) {
            Verdict::Fail
        } else if self.exit() == Exit::Pass {
            Verdict::Pass
        } else {
            Verdict::Unknown
        }
    }

    /// Returns all rows of the recovery table.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.recovery.values().flat_map(|r| &r.rows)
    }

    /// Returns the command that reproduces the run.
    #[must_use]
    pub fn reproduce(&self) -> String {
        let plan = self.history.plan();
        if let Some(command) = &plan.command {
            return command.clone();
        }
        let quote = |word: &str| shlex::try_quote(word).map_or_else(|_| word.to_owned(), String::from);
        let scenario = quote(if plan.path.is_empty() {
            &plan.scenario
        } else {
            &plan.path
        });
        let option = |name, value: &Option<String>| value.as_ref().map(|it| format!(" --{name} {}", quote(it)));
        let profile = option("profile", &plan.profile).unwrap_or_default();
        let system = option("system", &plan.on_system).unwrap_or_default();
        let fail_fast = if self.history.has_event(HarnessKind::FailedFast) {
            " --fail-fast"
        } else {
            ""
        };
        format!(
            "firedrill run {scenario}{profile}{system} --seed {} --backend {}{fail_fast}",
            plan.seed, plan.backend
        )
    }
}
