//! Analyzes a history and determines the run's verdict. `run` and `check` share this code, so they always agree.

mod budget;
mod cross_check;
pub mod failed_fast;
mod host;
mod reported_recovery;
pub mod validity;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    path::Path,
};

use firedrill_core::{
    base::{Exit, Nanos},
    history::{Event, FILE_NAME, FaultOutcome, HarnessKind, Header, HistoryError, Reader},
};

use crate::metrics::Measurement;

pub use self::{
    budget::{BudgetResult, BudgetVerdict},
    reported_recovery::RecoveryReported,
};
use crate::{
    checks::{self as check, Checks, DataLoss, Finding, Verdict, Violated},
    metrics::{
        admin::{OperationMetrics, operations},
        load::{LoadSummary, load_summary},
        recovery::{self, Row, SystemRecovery},
        repeated::{FaultDistribution, repeated},
        series::{OverTime, Series},
    },
    verdict::{
        budget::evaluate_budgets,
        failed_fast::has_failed_fast,
        host::{Overload, excuse_lag},
        validity::{
            driver_failure, excessive_lag, setup_problems, timed_out, timing_problems, unexplained_outage,
            why_metrics_invalid,
        },
    },
    window::{History, HistoryBuilder, SystemView},
};

/// The host counts as saturated when fewer processors than this were idle on average.
const SATURATED_BELOW: f64 = 0.1;

/// How many consequences of an overloaded host are listed as reasons. The rest are counted.
const CONSEQUENCES_LISTED: usize = 2;

const DRIVER_FAILED: &str = "the driver failed";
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
    /// Reasons why the run did not pass. Empty if it passed.
    pub reasons: Vec<String>,
    /// Further reasons, which an overloaded host may have caused and which `reasons` only counts.
    pub consequences: Vec<String>,
    /// Whether `reasons` names the host: it was overloaded or saturated, or it made the generator lag.
    pub blames_host: bool,
    /// Overload and lag that did not decide the verdict.
    host_warnings: Vec<String>,
    /// All exit codes that apply, in order of precedence.
    pub exits: Vec<Exit>,
    /// The time series and the latency log.
    pub over_time: OverTime,
    /// The metrics of each admin operation, in start order.
    pub operations: Vec<OperationMetrics>,
    data_loss: DataLoss,
}

impl RunAnalysis {
    /// Returns the time series of one of the history's systems.
    pub fn series(&self, system: &SystemView) -> &Series {
        &self.over_time.series[&system.name]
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
        Exit::worst(self.exits.iter().copied())
    }

    /// Returns the overall verdict. `fail` takes precedence over `unknown`, and `unknown` over `pass`.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let has = |exit| self.exits.contains(&exit);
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
        let fail_fast = if has_failed_fast(&self.history) {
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

/// Analyzes the history in a run directory.
///
/// # Errors
/// Fails if the history cannot be read.
pub fn analyze(dir: &Path) -> Result<RunAnalysis, HistoryError> {
    let reader = Reader::open(&dir.join(FILE_NAME))?;
    let mut analyzer = Analyzer::new(reader.header().clone());
    let ControlFlow::Continue(torn) = reader.try_for_each(&mut |event| {
        analyzer.observe(event);
        ControlFlow::<std::convert::Infallible>::Continue(())
    })?;
    Ok(analyzer.finish(torn.as_deref()))
}

/// Analyzes events in any order. `torn` describes where their file was truncated, if it was.
#[must_use]
pub fn analyze_events(header: Header, mut events: Vec<Event>, torn: Option<&str>) -> RunAnalysis {
    events.sort_by_key(Event::at);
    let mut analyzer = Analyzer::new(header);
    events.iter().for_each(|event| analyzer.observe(event));
    analyzer.finish(torn)
}

/// The analysis of a run, fed with its events in the order recorded: while it runs, or from its history file.
pub struct Analyzer {
    builder: HistoryBuilder,
    checks: Checks,
}

impl Analyzer {
    /// Starts the analysis, with the checks that the plan lists and the mandatory ones.
    #[must_use]
    pub fn new(header: Header) -> Self {
        let wanted = &header.plan.expect.checks;
        let checkers = check::all().iter().copied();
        let checkers = checkers.filter(|it| wanted.includes(it.name()) || it.policy().mandatory);
        Self {
            checks: Checks::new(checkers.collect()),
            builder: HistoryBuilder::new(header),
        }
    }

    /// Adds the next event. Checkers see most events half a second later, in the events' own time.
    pub fn observe(&mut self, event: &Event) {
        self.builder.add(event, &mut |history, system, input| {
            self.checks.observe(history, system, input)
        });
    }

    /// Returns the violations since the last call, see [`Checks::take_violations`].
    pub fn take_violations(&mut self) -> Vec<Violated> {
        self.checks.take_violations()
    }

    /// Returns the history so far and its rows over all clients, as the final analysis would compute them if the load had
    /// ended at `until`, or else now. This takes one scan of the operations.
    pub fn recovery_so_far(&mut self, until: Option<Nanos>) -> (&History, Vec<Row>) {
        let history = self.builder.so_far(until);
        (history, recovery::rows_for_all_clients(history))
    }

    /// Completes the checks and metrics, and decides the verdict. `torn` describes where the history's file was
    /// truncated, if it was.
    #[must_use]
    pub fn finish(self, torn: Option<&str>) -> RunAnalysis {
        let Self { builder, mut checks } = self;
        let history = builder.finish(&mut |history, system, input| checks.observe(history, system, input));
        decide(history, checks, torn)
    }
}

fn decide(mut history: History, checks: Checks, torn: Option<&str>) -> RunAnalysis {
    let policies: Vec<_> = checks.checkers().iter().map(|it| it.policy()).collect();
    let ((mut findings, over_time, load), mut recovery) = std::thread::scope(|scope| {
        let rest = scope.spawn(|| (checks.finish(&history), OverTime::of(&history), load_summary(&history)));
        let recover = |system: &SystemView| (system.name.clone(), recovery::analyze_recovery(&history, system));
        let recovery: BTreeMap<_, _> = history.systems.values().map(recover).collect();
        (
            rest.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            recovery,
        )
    });
    let driver_failed = driver_failure(&history).is_some();
    if driver_failed {
        // Its delays and errors cannot be told from the system's, and its earlier answers cannot be trusted.
        recovery.values_mut().for_each(|it| *it = SystemRecovery::default());
        for finding in findings.iter_mut().filter(|it| it.verdict == Verdict::Pass) {
            (finding.verdict, finding.reason) = (Verdict::Unknown, Some(DRIVER_FAILED.to_owned()));
        }
    }
    let overload = Overload::of(&history);
    let severe = overload.as_ref().filter(|it| it.is_severe());
    let too_slow = timed_out(&history).or(severe.map(|_| "the host was overloaded".to_owned()));
    for (finding, policy) in findings
        .iter_mut()
        .zip(policies)
        .filter(|it| it.0.verdict == Verdict::Fail)
    {
        let unexplained = || unexplained_outage(&history, &recovery).filter(|_| policy.attributes_outages);
        let problem = too_slow
            .clone()
            .filter(|_| policy.depends_on_speed)
            .or_else(unexplained);
        if let Some(problem) = driver_failure(&history).or(problem) {
            let counterexample = finding.counterexample.take().unwrap_or_default();
            finding.verdict = Verdict::Unknown;
            finding.reason = Some(format!("{counterexample}; but {problem}"));
        }
    }
    let operations = operations(&history);
    let mut budgets = evaluate_budgets(&history, &recovery, &operations);
    if let Some(why) = why_metrics_invalid(&history, &load) {
        for budget in budgets.iter_mut().filter(|it| it.verdict == BudgetVerdict::Fail) {
            budget.verdict = BudgetVerdict::Unknown;
            budget.why.clone_from(&why);
        }
    }
    excuse_lag(&history, &load, &mut budgets);
    // A moment of overload is named as the cause only if it may have broken a budget.
    let overload = overload.filter(|it| it.excuse(&mut history, &mut budgets) || it.is_sustained());
    if let Some(overload) = &overload {
        overload.widen(&mut history, &mut recovery);
        // A budget shows the same interval as the table.
        for (budget, widened) in budgets
            .iter_mut()
            .zip(evaluate_budgets(&history, &recovery, &operations))
        {
            budget.actual = widened.actual;
        }
    }
    for budget in budgets.iter_mut().filter(|_| driver_failed) {
        (budget.verdict, budget.actual) = (BudgetVerdict::Unknown, Measurement::None);
        DRIVER_FAILED.clone_into(&mut budget.why);
    }
    if has_failed_fast(&history) {
        failed_fast::discard_unfinished(&mut findings, &mut recovery, &mut budgets);
    }
    let repeated = repeated(&history, recovery.values().flat_map(|it| &it.rows));
    let mut analysis = RunAnalysis {
        data_loss: DataLoss::count(&history),
        over_time,
        operations,
        history,
        torn: torn.map(str::to_owned),
        findings,
        recovery,
        repeated,
        budgets,
        load,
        reasons: Vec::new(),
        consequences: Vec::new(),
        blames_host: false,
        host_warnings: Vec::new(),
        exits: Vec::new(),
    };
    conclude(&mut analysis, overload.map(|it| it.cause), torn);
    analysis
}

/// Returns the checkers that the scenario lists, or that the recording program had, and that this program lacks.
fn missing_checkers(history: &History) -> BTreeSet<&str> {
    let registered = check::registered_names();
    let listed = history.plan().expect.checks.listed().iter();
    listed
        .chain(&history.header.registered_checks)
        .map(String::as_str)
        .filter(|name| check::checker_named(name).is_none() && !registered.contains(name))
        .collect()
}

/// Returns the exit code and the reason for a violated check.
pub(crate) fn violation(finding: &Finding) -> (Exit, String) {
    let counterexample = finding.counterexample.as_deref().unwrap_or_default();
    (
        Exit::Violation,
        format!("check {} is violated: {counterexample}", finding.name),
    )
}

/// Describes each system that has lost stored messages, which its guarantee allows but no budget limits.
fn unlimited_storage_loss(history: &History) -> impl Iterator<Item = String> {
    let is_limited = |system: &SystemView| {
        let mut budgets = history.plan().expect.slo.iter();
        budgets.any(|it| it.class == "send" && it.limits_loss_of(&system.name))
    };
    let lossy = history
        .systems
        .values()
        .filter(|it| !it.sessions.is_empty() && it.guarantee.is_some_and(|it| it.allows_loss));
    let lost = lossy
        .filter(move |it| !is_limited(it))
        .map(|it| check::lost_writes(it).count());
    lost.filter(|count| *count > 0).map(|count| {
        format!("{count} acknowledged messages are not stored, and `deliver.lost` does not count those; add a budget such as `send.lost < 100` to `expect.slo`")
    })
}

/// Sets the exit codes and the reasons why the run did not pass, in order of precedence. `overload` describes the
/// host's overload, if there was one.
fn conclude(analysis: &mut RunAnalysis, mut overload: Option<String>, torn: Option<&str>) {
    let mut failures: Vec<(Exit, String)> = Vec::new();
    for fault in analysis.history.faults.iter().filter(|f| f.bursts == 0) {
        if let Some(reason) = &fault.heal_failed {
            failures.push((
                Exit::HealFailed,
                format!("fault {} could not be healed: {reason}", fault.id),
            ));
        }
    }
    for event in &analysis.history.harness {
        match event.kind {
            HarnessKind::Interrupted => failures.push((Exit::Interrupted, format!("interrupted: {}", event.text))),
            HarnessKind::DriverFailed => failures.push((Exit::Inconclusive, event.text.clone())),
            HarnessKind::Dirty => failures.push((Exit::HealFailed, event.text.clone())),
            HarnessKind::Failure => failures.push((Exit::Internal, format!("the harness failed: {}", event.text))),
            _ => {}
        }
    }
    let causes = failures.len();
    let missing = missing_checkers(&analysis.history).into_iter().map(|name| {
        format!("check {name} is not part of this program; analyze the run with the program that recorded it")
    });
    let problems = missing
        .chain(setup_problems(&analysis.history, torn))
        .chain(unlimited_storage_loss(&analysis.history));
    failures.extend(problems.map(|reason| (Exit::Inconclusive, reason)));
    let independent_of_host = failures.len();
    let has_skipped_fault = analysis
        .history
        .faults
        .iter()
        .any(|it| it.outcome == FaultOutcome::Skipped);
    let contradicted = analysis.contradicted_recoveries().into_iter();
    failures.extend(contradicted.map(|reason| (Exit::Inconclusive, reason)));
    let mut lag = excessive_lag(&analysis.history, &analysis.load);
    let has_lagged = lag.is_some();
    let mut problems = timing_problems(&analysis.history, &analysis.recovery, &analysis.load);
    let is_undecided = |it: &BudgetResult| it.verdict == BudgetVerdict::Unknown && it.actual.value().is_some();
    problems.extend(lag.take_if(|_| analysis.budgets.iter().any(is_undecided)));
    failures.extend(problems.into_iter().map(|reason| (Exit::Inconclusive, reason)));
    for finding in &analysis.findings {
        let (name, reason) = (finding.name, finding.reason.as_deref().unwrap_or_default());
        match finding.verdict {
            Verdict::Fail => failures.push(violation(finding)),
            Verdict::Unknown => {
                failures.push((Exit::Inconclusive, format!("check {name} is inconclusive: {reason}")));
            }
            Verdict::NotExercised
                if analysis
                    .history
                    .plan()
                    .expect
                    .checks
                    .listed()
                    .iter()
                    .any(|it| it == name) =>
            {
                failures.push((
                    Exit::Inconclusive,
                    format!("check {name} was requested but not exercised: {reason}"),
                ));
            }
            Verdict::NotExercised | Verdict::Pass => {}
        }
    }
    for budget in &analysis.budgets {
        match budget.verdict {
            BudgetVerdict::Fail => {
                let mut reason = format!("budget {} is exceeded: {}", budget.expr, budget.format_actual());
                if budget.actual.value().is_some() && !budget.why.is_empty() {
                    reason = format!("{reason} ({})", budget.why);
                }
                failures.push((Exit::Budget, reason));
            }
            BudgetVerdict::Unknown => failures.push((
                Exit::Inconclusive,
                format!("budget {} is inconclusive: {}", budget.expr, budget.why),
            )),
            BudgetVerdict::Pass => {}
        }
    }
    let is_stopped = has_failed_fast(&analysis.history);
    let is_overloaded = overload.is_some();
    if driver_failure(&analysis.history).is_some() {
        // The rest are its consequences.
        failures.truncate(causes);
    } else if is_stopped {
        failures.truncate(causes);
        failures.extend(failed_fast::reasons(analysis));
    }
    let rest = failures.split_off(independent_of_host.min(failures.len()));
    let (consequences, rest): (Vec<_>, Vec<_>) = rest
        .into_iter()
        .partition(|(exit, _)| is_overloaded && *exit == Exit::Inconclusive);
    failures.extend(rest);
    // An overload may have stalled the driver.
    let stalled = overload.take_if(|_| driver_failure(&analysis.history).is_some());
    failures.extend(stalled.map(|cause| (Exit::Inconclusive, cause)));
    if let Some(cause) = overload.take_if(|_| !consequences.is_empty()) {
        let mut listed: Vec<String> = consequences.into_iter().map(|(_, reason)| reason).collect();
        if listed.len() > CONSEQUENCES_LISTED + 1 {
            analysis.consequences = listed.split_off(CONSEQUENCES_LISTED);
            let count = analysis.consequences.len();
            listed.push(format!(
                "{count} more likely consequences of the overload are listed in run.json"
            ));
        }
        let is_decided = failures.iter().any(|it| matches!(it.0, Exit::Budget | Exit::Violation));
        // A quieter host cannot help if the run would be inconclusive there too.
        match (has_skipped_fault || independent_of_host > causes, is_decided) {
            (true, _) => listed.push(cause),
            (false, true) => listed.insert(0, cause),
            (false, false) => listed.insert(0, format!("{cause}; repeat the run on a quieter host")),
        }
        failures.extend(listed.into_iter().map(|reason| (Exit::Inconclusive, reason)));
    }
    analysis.blames_host = (is_overloaded && overload.is_none()) || (has_lagged && lag.is_none());
    analysis.host_warnings = overload.into_iter().chain(lag).collect();
    let precedence = |exit: &Exit| Exit::PRECEDENCE.iter().position(|e| e == exit);
    failures.sort_by_key(|(exit, _)| precedence(exit));
    analysis.exits = failures.iter().map(|(exit, _)| *exit).collect();
    analysis.exits.dedup();
    if analysis.exits.is_empty() {
        analysis.exits.push(Exit::Pass);
    }
    analysis.reasons = failures.into_iter().map(|(_, reason)| reason).collect();
    // Only a hint: the run itself has probably used up the processors.
    if let Some(idle) = analysis.load.idle_processors.filter(|idle| *idle < SATURATED_BELOW)
        && !is_overloaded
        && !is_stopped
        && matches!(analysis.exit(), Exit::Budget | Exit::Violation | Exit::Inconclusive)
    {
        analysis.blames_host = true;
        analysis.reasons.push(format!(
            "the host was saturated ({idle:.2} processors idle), so times include waiting for a processor; \
             if other programs were running, repeat the run without them"
        ));
    }
}
