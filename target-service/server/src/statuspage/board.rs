//! Tracks the latest observation of each component and derives the overall status.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_proto::chat::v1::{GetStatusResponse, ServiceHealth};

use crate::client::CallError;

/// Thresholds of a board.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BoardOptions {
    /// Injected bug: reports an all-clear as soon as every process answers.
    pub processes_only: bool,
    /// How long an observation stays valid.
    pub fresh_for: Duration,
    /// Largest backlog that still counts as healthy, to allow for messages in flight.
    pub backlog_threshold: u64,
    /// How long the service must be healthy before an all-clear.
    pub hold: Duration,
}

/// Healthy time after which the session baseline may drop, by at most 1 %. Normal churn is slow, whereas a steady loss
/// of sessions is an outage.
const BASELINE_DECAY_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of reasons listed; the rest are counted.
const REASONS_MAX: usize = 16;

/// The latest observation of each component, with its time.
type Observations<T> = BTreeMap<String, Option<(Duration, Result<T, CallError>)>>;

/// The latest observations of all components of the service.
#[derive(Clone, Debug)]
pub struct StatusBoard {
    options: BoardOptions,
    /// Each node's backlog, for the shards that it leads.
    nodes: Observations<u64>,
    /// Each gateway's session count.
    gateways: Observations<u64>,
    /// The result of each shard's probe through the user path.
    probes: Observations<()>,
    /// The session baseline, or `None` if it is unknown.
    baseline_sessions: Option<u64>,
    /// When the baseline was last updated in the current healthy period.
    lowered_at: Option<Duration>,
    healthy_since: Option<Duration>,
}

impl StatusBoard {
    /// Creates a board for the given nodes, gateways and shards. Only these count towards an all-clear.
    #[must_use]
    pub fn new(
        nodes: BTreeSet<String>,
        gateways: BTreeSet<String>,
        shards: BTreeSet<String>,
        options: BoardOptions,
    ) -> Self {
        fn unobserved<T>(names: BTreeSet<String>) -> Observations<T> {
            names.into_iter().map(|name| (name, None)).collect()
        }
        Self {
            options,
            nodes: unobserved(nodes),
            gateways: unobserved(gateways),
            probes: unobserved(shards),
            baseline_sessions: Some(0),
            lowered_at: None,
            healthy_since: None,
        }
    }

    /// Returns the session baseline. While it is `None`, there is no all-clear.
    #[must_use]
    pub const fn baseline_sessions(&self) -> Option<u64> {
        self.baseline_sessions
    }

    /// Restores the [`StatusBoard::baseline_sessions`] of an earlier incarnation. A new board starts at 0.
    pub const fn restore_baseline(&mut self, baseline_sessions: Option<u64>) {
        self.baseline_sessions = baseline_sessions;
    }

    /// Records a node's backlog, or the error from polling it.
    pub fn record_node(&mut self, name: &str, backlog: Result<u64, CallError>, now: Duration) {
        record(&mut self.nodes, name, backlog, now);
    }

    /// Records a gateway's session count, or the error from polling it.
    pub fn record_gateway(&mut self, name: &str, sessions: Result<u64, CallError>, now: Duration) {
        record(&mut self.gateways, name, sessions, now);
    }

    /// Records the result of probing a shard through the user path.
    pub fn record_probe(&mut self, shard: &str, served: Result<(), CallError>, now: Duration) {
        record(&mut self.probes, shard, served, now);
    }

    fn fresh(&self, at: Duration, now: Duration) -> bool {
        now.saturating_sub(at) <= self.options.fresh_for
    }

    /// Returns the sum over all components, or `None` unless each has reported recently.
    fn total(&self, observed: &Observations<u64>, now: Duration) -> Option<u64> {
        observed.values().try_fold(0_u64, |sum, observed| match observed {
            Some((at, Ok(count))) if self.fresh(*at, now) => Some(sum.saturating_add(*count)),
            _ => None,
        })
    }

    /// Collects the failures and the missing observations for one kind of component.
    fn collect_problems<T>(
        &self,
        kind: &str,
        observed: &Observations<T>,
        now: Duration,
        failures: &mut Vec<String>,
        unknown: &mut Vec<String>,
    ) {
        for (name, observed) in observed {
            match observed {
                None => unknown.push(format!("{kind} {name} has never been polled")),
                Some((at, _)) if !self.fresh(*at, now) => {
                    let ago = now.saturating_sub(*at).as_millis();
                    unknown.push(format!("{kind} {name} was last polled {ago} ms ago"));
                }
                Some((_, Ok(_))) => {}
                Some((_, Err(why))) => failures.push(format!("{kind} {name}: {why}")),
            }
        }
    }

    /// Evaluates the status at `now`. Call it after every polling round, because the hold period requires every
    /// evaluation to be healthy.
    pub fn evaluate(&mut self, now: Duration) -> GetStatusResponse {
        let (mut failures, mut unknown) = (Vec::new(), Vec::new());
        self.collect_problems("node", &self.nodes, now, &mut failures, &mut unknown);
        self.collect_problems("gateway", &self.gateways, now, &mut failures, &mut unknown);
        self.collect_problems("part", &self.probes, now, &mut failures, &mut unknown);
        let (sessions, backlog) = (self.total(&self.gateways, now), self.total(&self.nodes, now));
        if !self.options.processes_only {
            self.check_totals(sessions, backlog, &mut failures);
            if self.baseline_sessions.is_none() {
                unknown.push("the session baseline is unknown; delete its file and restart the page".to_owned());
            }
        }
        let status = if self.all_probes_fail(now) {
            ServiceHealth::Down
        } else if !failures.is_empty() {
            ServiceHealth::Degraded
        } else if !unknown.is_empty() || self.has_no_components() {
            ServiceHealth::Unknown
        } else {
            ServiceHealth::AllClear
        };
        let status = self.apply_hold(status, now, &mut unknown);
        match (status, sessions) {
            (ServiceHealth::AllClear, Some(connected)) => self.update_baseline(connected, now),
            _ => self.lowered_at = None,
        }
        let times = self.nodes.values().map(at).chain(self.gateways.values().map(at));
        let oldest = times.chain(self.probes.values().map(at)).min();
        failures.append(&mut unknown);
        let more = failures.len().saturating_sub(REASONS_MAX);
        failures.truncate(REASONS_MAX);
        if more > 0 {
            failures.push(format!("and {more} more"));
        }
        GetStatusResponse {
            health: status.into(),
            age_ms: oldest
                .flatten()
                .map(|at| u64::try_from(now.saturating_sub(at).as_millis()).unwrap_or(u64::MAX)),
            sessions,
            baseline_sessions: self.baseline_sessions.unwrap_or(0),
            backlog,
            reasons: failures,
        }
    }

    /// Reports missing sessions and excess backlog, where they are known.
    fn check_totals(&self, sessions: Option<u64>, backlog: Option<u64>, failures: &mut Vec<String>) {
        if let Some(connected) = sessions
            && connected < self.required_sessions()
        {
            let before = self.baseline_sessions.unwrap_or(0);
            failures.push(format!("{connected} of {before} sessions are connected"));
        }
        if let Some(pending) = backlog
            && pending > self.options.backlog_threshold
        {
            let threshold = self.options.backlog_threshold;
            failures.push(format!("{pending} entries are undelivered, more than {threshold}"));
        }
    }

    /// Updates the baseline while the service is healthy.
    fn update_baseline(&mut self, connected: u64, now: Duration) {
        let before = self.baseline_sessions.unwrap_or(0);
        let since = *self.lowered_at.get_or_insert(now);
        if connected < before && now.saturating_sub(since) < BASELINE_DECAY_INTERVAL {
            return;
        }
        self.baseline_sessions = Some(connected.max(before - before / 100));
        self.lowered_at = Some(now);
    }

    /// Returns the number of sessions required for an all-clear: 99 % of the baseline, rounded up.
    fn required_sessions(&self) -> u64 {
        let baseline = self.baseline_sessions.unwrap_or(0);
        baseline - baseline / 100
    }

    /// Returns whether a recent probe failed for every shard.
    fn all_probes_fail(&self, now: Duration) -> bool {
        let fails = |observed: &Option<(Duration, Result<(), CallError>)>| {
            observed
                .as_ref()
                .is_some_and(|(at, served)| self.fresh(*at, now) && served.is_err())
        };
        !self.probes.is_empty() && self.probes.values().all(fails)
    }

    /// Returns whether the board has no nodes or no shards to observe.
    fn has_no_components(&self) -> bool {
        self.probes.is_empty() || self.nodes.is_empty()
    }

    /// Withholds an all-clear until the hold period has passed.
    fn apply_hold(&mut self, status: ServiceHealth, now: Duration, unknown: &mut Vec<String>) -> ServiceHealth {
        if status != ServiceHealth::AllClear {
            self.healthy_since = None;
            return status;
        }
        let since = *self.healthy_since.get_or_insert(now);
        let healthy_for = now.saturating_sub(since);
        if healthy_for >= self.options.hold || self.options.processes_only {
            return ServiceHealth::AllClear;
        }
        let (healthy_for, hold) = (healthy_for.as_millis(), self.options.hold.as_millis());
        unknown.push(format!("healthy for {healthy_for} ms of the required {hold} ms"));
        ServiceHealth::Unknown
    }
}

fn record<T>(observed: &mut Observations<T>, name: &str, result: Result<T, CallError>, now: Duration) {
    // Ignore unknown names, so that the board cannot grow.
    if let Some(observed) = observed.get_mut(name) {
        *observed = Some((now, result));
    }
}

fn at<T>(observed: &Option<(Duration, T)>) -> Option<Duration> {
    observed.as_ref().map(|(at, _)| *at)
}
