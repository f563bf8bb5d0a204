//! Results for each node of an external system, from the load's attempts and from health checks.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use super::{FaultWindow, History, Phase, SystemView};
use crate::base::{Nanos, sort_nearly_sorted};

/// Fewer failures than this do not show that a node is broken.
const FAILURES_MIN: usize = 3;
/// The share of requests, or of time, in which a recovered node may fail beyond its baseline.
const TOLERANCE: f64 = 0.05;
/// Above this error rate in the baseline, consecutive failures can be chance.
const CLEAN_RATE_MAX: f64 = 0.01;

/// A node's state when the load ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// It served after the last heal.
    Serving,
    /// It failed after the last heal, although it served before the first fault, or joined nodes that did.
    Broken,
    /// It was the only serving node and another took over, as when a primary is demoted.
    Replaced,
    /// It served neither before the first fault nor at the end.
    NotServing,
    /// It served before the first fault and got too few requests after the last heal.
    Unverified,
    /// A step removed it.
    Removed,
    /// The run ended early, or with a fault still active.
    NotChecked,
}

/// A number of requests, and how many of them did not succeed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct RequestCounts {
    /// Requests sent.
    pub sent: usize,
    /// Requests that failed or have an unknown outcome.
    pub errors: usize,
}

/// What one node did during a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct NodeResult<'a> {
    /// The system.
    pub system: &'a str,
    /// The node.
    pub node: &'a str,
    /// Its state when the load ended.
    pub state: NodeState,
    /// Attempts of the load, including retries and probes.
    pub attempts: RequestCounts,
    /// Health checks.
    pub health_checks: RequestCounts,
    /// Requests of both kinds that decide `state`: those after the last heal, in the last `settle.stable_for` of the load.
    pub at_end: RequestCounts,
    /// The error of the last request that did not succeed.
    pub last_error: Option<&'a str>,
    /// The first fault that began while the node was still failing, at least `settle.stable_for` after the previous heal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub still_down_at: Option<String>,
}

struct Request<'a> {
    sent: Nanos,
    done: Nanos,
    error: Option<&'a str>,
    health_check: bool,
}

impl RequestCounts {
    fn of<'a>(requests: impl IntoIterator<Item = &'a Request<'a>>) -> Self {
        requests.into_iter().fold(Self::default(), |counts, request| Self {
            sent: counts.sent + 1,
            errors: counts.errors + usize::from(request.error.is_some()),
        })
    }

    const fn any_ok(self) -> bool {
        self.errors < self.sent
    }

    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
    fn error_rate(self) -> f64 {
        self.errors as f64 / self.sent.max(1) as f64
    }

    /// Returns whether the errors exceed the baseline's rate by three standard deviations plus the tolerance.
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
    fn worse_than(self, baseline: Self) -> bool {
        let (rate, sent) = (baseline.error_rate(), self.sent as f64);
        let allowed = sent * (rate + TOLERANCE) + 3.0 * (sent * rate * (1.0 - rate)).sqrt();
        self.errors >= FAILURES_MIN && (!self.any_ok() || self.errors as f64 > allowed)
    }
}

/// Returns the time covered by runs of consecutive failures. A failing node gets only health checks, so its share of
/// failed requests understates its downtime.
fn time_down(requests: &[Request<'_>]) -> Duration {
    requests
        .split(|it| it.error.is_none())
        .filter(|run| run.len() >= FAILURES_MIN)
        .map(|run| run[run.len() - 1].sent.since(run[0].sent))
        .sum()
}

/// Returns the first fault before which the node's last requests failed, although no fault had been active for `stable_for`.
fn still_down_at(history: &History, system: &SystemView, requests: &[Request<'_>]) -> Option<String> {
    let faults = || history.faults_of(&system.name).filter(|it| it.effective.is_some());
    let found = faults().find_map(|fault| {
        let start = fault.requested?;
        let earlier = faults().filter(|other| other.requested.is_some_and(|at| at < start));
        let heals: Vec<Nanos> = earlier.map(FaultWindow::ended).collect::<Option<_>>()?;
        let heal = heals
            .into_iter()
            .max()
            .filter(|at| at.plus(history.stable_for()) <= start)?;
        // Requests in flight when the fault begins may fail because of it.
        let sent_before = |at| requests.partition_point(|it| it.sent < at);
        let before = requests[sent_before(heal)..sent_before(start)].iter().rev();
        let before = before.filter(|it| it.done < start);
        (before.take_while(|it| it.error.is_some()).count() >= FAILURES_MIN).then_some(fault)
    });
    found.map(|fault| fault.id.clone())
}

/// The instants that bound the baseline and the final window.
struct Windows {
    steady: Nanos,
    first_fault: Nanos,
    last_heal: Nanos,
    load_end: Nanos,
}

impl Windows {
    /// Returns `None` if the run ended early or a fault outlasted the load.
    fn of(history: &History, system: &SystemView) -> Option<Self> {
        let start = |phase| history.phases.start(phase);
        let (steady, disturb, load_end) = (start(Phase::Steady)?, start(Phase::Disturb)?, start(Phase::Drain)?);
        let faults = || {
            history
                .faults_of(&system.name)
                .filter(|fault| fault.effective.is_some())
        };
        let heals: Vec<Nanos> = faults().map(FaultWindow::ended).collect::<Option<_>>()?;
        let last_heal = heals.into_iter().max().unwrap_or(disturb);
        (last_heal < load_end).then(|| Self {
            steady,
            first_fault: faults().filter_map(|fault| fault.requested).min().unwrap_or(disturb),
            last_heal,
            load_end,
        })
    }

    /// Returns the counts of the baseline, and the requests of the final window. `requests` is sorted by send time.
    fn select<'a>(&self, history: &History, requests: &'a [Request<'a>]) -> (RequestCounts, &'a [Request<'a>]) {
        let baseline = requests
            .iter()
            .filter(|it| (self.steady..self.first_fault).contains(&it.sent));
        // Failures before a node's first success are its start-up, not its normal error rate.
        let baseline = baseline.skip_while(|it| it.error.is_some());
        let healed = &requests[requests.partition_point(|it| it.sent < self.last_heal)..];
        let from = healed.partition_point(|it| it.sent.plus(history.stable_for()) < self.load_end);
        // At a low rate the window reaches further back.
        let from = from.min(healed.len().saturating_sub(FAILURES_MIN));
        (RequestCounts::of(baseline), &healed[from..])
    }
}

/// Returns one result for each node, sorted by name; empty if the system's client does not record nodes.
#[must_use]
pub fn node_results<'a>(history: &History, system: &'a SystemView) -> Vec<NodeResult<'a>> {
    let windows = Windows::of(history, system);
    let mut results = Vec::new();
    let mut served_before = Vec::new();
    for (node, mut requests) in requests_by_node(system) {
        sort_nearly_sorted(&mut requests, |it| it.sent);
        let selected = windows.as_ref().map(|windows| windows.select(history, &requests));
        let (baseline, last) = selected.unwrap_or_default();
        let at_end = RequestCounts::of(last);
        let down = baseline.error_rate() <= CLEAN_RATE_MAX && time_down(last) > history.stable_for().mul_f64(TOLERANCE);
        let state = match (baseline.any_ok(), at_end.worse_than(baseline) || down) {
            _ if selected.is_none() => NodeState::NotChecked,
            (_, false) if at_end.any_ok() => NodeState::Serving,
            (false, _) => NodeState::NotServing,
            (true, true) => NodeState::Broken,
            (true, false) => NodeState::Unverified,
        };
        if baseline.any_ok() {
            served_before.push(results.len());
        }
        results.push(NodeResult {
            system: &system.name,
            node,
            state,
            attempts: RequestCounts::of(requests.iter().filter(|it| !it.health_check)),
            health_checks: RequestCounts::of(requests.iter().filter(|it| it.health_check)),
            at_end,
            last_error: requests.iter().rev().find_map(|it| it.error),
            still_down_at: still_down_at(history, system, &requests).filter(|_| baseline.any_ok()),
        });
    }
    if let [primary] = served_before[..] {
        // A primary may be a standby between two faults. If no node serves, the recovery metrics show it.
        results[primary].still_down_at = None;
        if results[primary].state != NodeState::Serving && results.iter().any(|it| it.state == NodeState::Serving) {
            results[primary].state = NodeState::Replaced;
        }
    }
    let joined = history.membership_at(&system.name, history.ended);
    for result in &mut results {
        let fails = result.at_end.worse_than(RequestCounts::default());
        result.state = match (joined.get(result.node), result.state) {
            (Some(false), _) => NodeState::Removed,
            // Where only one node serves at a time, a new one is a standby.
            (Some(true), NodeState::NotServing) if fails && served_before.len() > 1 => NodeState::Broken,
            (_, state) => state,
        };
    }
    results
}

impl History {
    /// Returns the nodes of `system` that joined (`true`) or left (`false`) up to `at`. The latest change counts.
    #[must_use]
    pub fn membership_at(&self, system: &str, at: Nanos) -> BTreeMap<&str, bool> {
        let operations = self.migrations.iter().filter(|it| it.system == system);
        let mut changes: Vec<_> = operations
            .flat_map(|it| &it.membership)
            .filter(|it| it.0 <= at)
            .collect();
        changes.sort_by_key(|it| it.0);
        changes
            .into_iter()
            .map(|(_, node, member)| (&**node, *member))
            .collect()
    }
}

fn requests_by_node(system: &SystemView) -> BTreeMap<&str, Vec<Request<'_>>> {
    let attempts = system.attempts();
    let attempts = attempts.filter_map(|it| {
        Some((
            it.labels.node.as_deref()?,
            it.sent,
            it.done,
            it.labels.error.as_deref(),
            false,
        ))
    });
    let checks = system.health_checks.iter();
    let checks = checks.map(|it| (it.node.as_str(), it.sent, it.done, it.error.as_deref(), true));
    let mut nodes: BTreeMap<&str, Vec<Request<'_>>> = BTreeMap::new();
    for (node, sent, done, error, health_check) in attempts.chain(checks) {
        nodes.entry(node).or_default().push(Request {
            sent,
            done,
            error,
            health_check,
        });
    }
    if !nodes.is_empty() {
        for process in &system.processes {
            nodes.entry(&process.node).or_default();
        }
    }
    nodes
}
