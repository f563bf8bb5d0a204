//! Results for each node of an external system, from the load's attempts and from health checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{
        BrokenPath, Class, FailedTraffic, FaultWindow, PathKind, Phase, ReplicaRead, TrafficChecked, TrafficFailure,
    },
};
use serde::{Deserialize, Serialize};

use super::{
    History, SystemView,
    node_requests::{FAILURES_MIN, Node, Progress, Request},
};

/// The share of requests, or of time, in which a recovered node may fail beyond its baseline.
const TOLERANCE: f64 = 0.05;
/// Above this error rate in the baseline, consecutive failures can be chance.
const CLEAN_RATE_MAX: f64 = 0.01;
/// A node that refuses more than this share of a class in the baseline takes only some of its keys, or none.
const SELECTIVE_ABOVE: f64 = 0.2;

/// A node's state when the load ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// It served after the last heal.
    Serving,
    /// It failed after the last heal, although it served before the first fault, or joined nodes that did.
    Broken,
    /// It passed its health checks after the last heal, but it refuses some of the load's traffic, or that traffic no
    /// longer passes between it and another node, or is no longer stored.
    Degraded,
    /// It was the only node that took the load and another took over, as when a primary is demoted.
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RequestCounts {
    /// Requests sent.
    pub sent: usize,
    /// Requests that failed or have an unknown outcome.
    pub errors: usize,
}

/// What one node did during a run.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct NodeResult {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// Its state when the load ended.
    pub state: NodeState,
    /// Attempts of the load, including retries and probes.
    pub attempts: RequestCounts,
    /// Health checks.
    pub health_checks: RequestCounts,
    /// Requests of both kinds that decide `state`: those after the last heal, in the last `settle.stable_for` of the load.
    pub at_end: RequestCounts,
    /// The error of the last request that did not succeed.
    pub last_error: Option<String>,
    /// The first fault that began while the node was still failing, at least `settle.stable_for` after the previous heal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub still_down_at: Option<String>,
}

impl RequestCounts {
    pub(super) fn add(&mut self, request: &Request) {
        self.sent += 1;
        self.errors += usize::from(request.error.is_some());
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
fn time_down(requests: &[Request]) -> Duration {
    requests
        .split(|it| it.error.is_none())
        .filter(|run| run.len() >= FAILURES_MIN)
        .map(|run| run[run.len() - 1].sent.since(run[0].sent))
        .sum()
}

/// The time before a fault in which no other was active. It lasts at least `stable_for`.
struct Calm<'a> {
    during: Range<Nanos>,
    fault: &'a str,
    /// The fault's position in the history.
    position: usize,
}

impl<'a> Calm<'a> {
    /// Returns them all, in time order.
    fn all(history: &'a History, system: &'a SystemView) -> Vec<Self> {
        let faults = history.faults_affecting(system).filter(|it| it.effective.is_some());
        let faults = faults
            .enumerate()
            .filter_map(|(position, it)| Some((it.requested?, position, it)));
        let mut faults: Vec<_> = faults.collect();
        faults.sort_by_key(|it| it.0);
        let (mut calms, mut last_heal) = (Vec::new(), None);
        for together in faults.chunk_by(|a, b| a.0 == b.0) {
            let (start, position, fault) = together[0];
            let heal = last_heal.filter(|at: &Nanos| at.plus(history.stable_for()) <= start);
            calms.extend(heal.map(|heal| Self {
                during: heal..start,
                fault: &fault.id,
                position,
            }));
            let heals: Option<Vec<Nanos>> = together.iter().map(|it| it.2.ended()).collect();
            let Some(heals) = heals else { break };
            last_heal = heals.into_iter().max().max(last_heal);
        }
        calms
    }
}

/// Returns the first fault before which the node's last requests failed, although no fault had been active for `stable_for`.
fn still_down_at(node: &Node, calms: &[Calm<'_>]) -> Option<String> {
    let down = calms.iter().filter(|calm| {
        let before = node.before(calm.during.end);
        before.and_then(Progress::failing_since) >= Some(calm.during.start)
    });
    down.min_by_key(|it| it.position).map(|it| it.fault.to_owned())
}

/// The instants that bound the baseline and the final window.
struct Windows {
    first_fault: Nanos,
    last_heal: Nanos,
}

impl Windows {
    /// Returns `None` if the run ended early or a fault outlasted the load.
    fn of(history: &History, system: &SystemView) -> Option<Self> {
        let start = |phase| history.phases.start(phase);
        let (_, disturb, load_end) = (start(Phase::Steady)?, start(Phase::Disturb)?, start(Phase::Drain)?);
        let faults = || {
            history
                .faults_affecting(system)
                .filter(|fault| fault.effective.is_some())
        };
        let heals: Vec<Nanos> = faults().map(FaultWindow::ended).collect::<Option<_>>()?;
        let last_heal = heals.into_iter().max().unwrap_or(disturb);
        (last_heal < load_end).then(|| Self {
            first_fault: faults().filter_map(|fault| fault.requested).min().unwrap_or(disturb),
            last_heal,
        })
    }
}

/// Returns one result for each node, sorted by name; empty if the system's client does not record nodes.
#[must_use]
pub fn node_results(history: &History, system: &SystemView) -> Vec<NodeResult> {
    let windows = Windows::of(history, system);
    let mut results = Vec::new();
    // Indexes into `results`.
    let (mut served_before, mut serving_now) = (Vec::new(), Vec::new());
    let calms = Calm::all(history, system);
    let (unused, unloaded) = (Node::default(), Progress::default());
    let mut nodes = BTreeMap::from_iter(system.node_requests.nodes(system));
    if !nodes.is_empty() {
        for process in &system.processes {
            nodes.entry(&process.node).or_insert(&unused);
        }
    }
    for (node, requests) in nodes {
        let undisturbed = windows
            .as_ref()
            .and_then(|it| requests.before(it.first_fault))
            .unwrap_or(&unloaded);
        let (baseline, mut at_end) = (undisturbed.baseline, RequestCounts::default());
        let last_heal = windows.as_ref().map_or(Nanos(u64::MAX), |it| it.last_heal);
        let last = &Vec::from_iter(requests.last.iter().copied().filter(|it| it.sent >= last_heal));
        last.iter().for_each(|it| at_end.add(it));
        let down = baseline.error_rate() <= CLEAN_RATE_MAX && time_down(last) > history.stable_for().mul_f64(TOLERANCE);
        // With sessions, a node may acknowledge many sends and deliver none. Only its health checks show that.
        let down = down
            || (!system.sessions.is_empty() && system.health.get(node).is_some_and(|it| it.keeps_failing(last_heal)));
        let state = match (baseline.any_ok(), at_end.worse_than(baseline) || down) {
            _ if windows.is_none() => NodeState::NotChecked,
            (_, false) if at_end.any_ok() => NodeState::Serving,
            (false, _) => NodeState::NotServing,
            (true, true) => NodeState::Broken,
            (true, false) => NodeState::Unverified,
        };
        // A follower may pass its health checks, and refuse all of the load until it is promoted.
        let was_follower = undisturbed.baseline_attempts.sent > 0 && !undisturbed.baseline_attempts.any_ok();
        let takes_load = last.iter().any(|it| !it.health_check && it.error.is_none());
        if baseline.any_ok() && !was_follower {
            served_before.push(results.len());
        }
        if state == NodeState::Serving && (takes_load || !was_follower) {
            serving_now.push(results.len());
        }
        results.push(NodeResult {
            system: system.name.clone(),
            node: node.to_owned(),
            state,
            attempts: requests.attempts,
            health_checks: requests.health_checks,
            at_end,
            last_error: requests.last_error.map(|id| system.names.at(id).to_string()),
            still_down_at: still_down_at(requests, &calms).filter(|_| baseline.any_ok()),
        });
    }
    if let [primary] = served_before[..] {
        // A primary may be a standby between two faults. If no node serves, the recovery metrics show it.
        results[primary].still_down_at = None;
        if results[primary].state != NodeState::Serving && !serving_now.is_empty() {
            results[primary].state = NodeState::Replaced;
        }
    }
    let joined = history.membership_at(&system.name, history.ended);
    for result in &mut results {
        let fails = result.at_end.worse_than(RequestCounts::default());
        result.state = match (joined.get(result.node.as_str()), result.state) {
            (Some(false), _) => NodeState::Removed,
            // Where only one node serves at a time, a new one is a standby.
            (Some(true), NodeState::NotServing) if fails && served_before.len() > 1 => NodeState::Broken,
            (_, state) => state,
        };
    }
    let paths =
        [PathKind::BetweenNodes, PathKind::IntoStorage, PathKind::AsSent].map(|kind| system.paths_checked(kind));
    let broken = paths.iter().flatten().flat_map(|it| &it.broken);
    let reads = system.events::<ReplicaRead>();
    let incomplete = reads.filter(|read| system.defect_of(read).is_some());
    let ends = broken.flat_map(|it| suspects(history, system, it));
    let refusing = judge_traffic(history, system)
        .broken
        .into_iter()
        .filter_map(|it| it.node.as_deref());
    for node in ends.chain(incomplete.map(|read| read.node.as_str())).chain(refusing) {
        let serving = results.iter_mut().filter(|it| it.state == NodeState::Serving);
        serving
            .filter(|it| it.node == node)
            .for_each(|it| it.state = NodeState::Degraded);
    }
    results
}

/// The failures of the check after a `put`, `register` or `request` load, without those that are normal for the system.
#[derive(Debug, Default)]
pub struct TrafficVerdicts<'a> {
    /// The defects.
    pub broken: Vec<&'a FailedTraffic>,
    /// Refusals that may be normal. Before the first fault, the load sent that class to at most one of the serving nodes,
    /// so it did not show whether only a leader takes it.
    pub unexplained: Vec<&'a FailedTraffic>,
}

/// Decides which failures of the check after a `put`, `register` or `request` load are defects.
///
/// A node may refuse what another node takes, unless several nodes took all of that class before the first fault. For
/// example, a former primary may refuse writes, but a member of etcd may not. A declared standby may refuse what another
/// node takes. No node may acknowledge a write and then mishandle it.
#[must_use]
pub fn judge_traffic<'a>(history: &History, system: &'a SystemView) -> TrafficVerdicts<'a> {
    let mut verdicts = TrafficVerdicts::default();
    let failed = Vec::from_iter(system.events::<TrafficChecked>().flat_map(|it| &it.failed));
    let Some(windows) = Windows::of(history, system).filter(|_| !failed.is_empty()) else {
        return verdicts;
    };
    let mut baselines = BTreeMap::<Class, BTreeMap<&str, RequestCounts>>::new();
    for (node, requests) in system.node_requests.nodes(system) {
        for (class, counts) in requests
            .before(windows.first_fault)
            .into_iter()
            .flat_map(|it| &it.by_class)
        {
            baselines.entry(*class).or_default().insert(node, *counts);
        }
    }
    let were_healthy = healthy_nodes(system, windows.first_fault);
    let is_standby = |node: &str| history.plan().expect.is_standby(&system.name, node);
    let by_primaries = failed.iter().filter(|it| !it.node.as_deref().is_some_and(is_standby));
    let by_primaries = BTreeSet::from_iter(by_primaries.map(|it| (it.class, &it.key)));
    let takes_all = |counts: &RequestCounts| counts.error_rate() <= SELECTIVE_ABOVE;
    for traffic in failed {
        let Some(node) = traffic.node.as_deref() else {
            verdicts.broken.push(traffic);
            continue;
        };
        let baseline = baselines.entry(traffic.class).or_default();
        let takers = baseline.values().filter(|counts| takes_all(counts)).count();
        match traffic.failure {
            TrafficFailure::Mishandled => verdicts.broken.push(traffic),
            // If only standbys serve, one of them has been promoted and must take the traffic.
            TrafficFailure::TakenNowhere
                if is_standby(node) && by_primaries.contains(&(traffic.class, &traffic.key)) => {}
            TrafficFailure::TakenNowhere => verdicts.broken.push(traffic),
            TrafficFailure::TakenElsewhere if is_standby(node) => {}
            TrafficFailure::TakenElsewhere if takers > 1 && baseline.get(node).is_none_or(takes_all) => {
                verdicts.broken.push(traffic);
            }
            TrafficFailure::TakenElsewhere if takers == baseline.len() && were_healthy > 1 => {
                verdicts.unexplained.push(traffic);
            }
            TrafficFailure::TakenElsewhere => {}
        }
    }
    verdicts
}

/// Counts the nodes that got a request during the run, without those whose last health check before `at` had failed. A node
/// that has never failed may have had no health check at all.
fn healthy_nodes(system: &SystemView, at: Nanos) -> usize {
    let attempted = system.attempt_counts().filter_map(|(labels, _)| labels.node.as_deref());
    let refusing = system
        .events::<TrafficChecked>()
        .flat_map(|it| &it.failed)
        .filter_map(|it| it.node.as_deref());
    let mut is_healthy = BTreeMap::from_iter(attempted.chain(refusing).map(|node| (node, true)));
    for (node, health) in &system.health {
        is_healthy.extend(
            health
                .periods
                .iter()
                .rfind(|it| it.first_done < at)
                .map(|it| (node.as_str(), it.error.is_none())),
        );
    }
    is_healthy.into_values().filter(|it| *it).count()
}

/// Returns the ends of a broken path that a fault targeted, or both ends if a fault targeted neither.
fn suspects<'a>(history: &History, system: &SystemView, path: &'a BrokenPath) -> Vec<&'a str> {
    let mut ends = Vec::from_iter([&path.from, &path.to].into_iter().flatten().map(String::as_str));
    let is_target = |node: &&str| {
        history
            .faults_of(&system.name)
            .any(|it| it.targets.iter().any(|it| it == node))
    };
    if ends.iter().any(is_target) {
        ends.retain(is_target);
    }
    ends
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
