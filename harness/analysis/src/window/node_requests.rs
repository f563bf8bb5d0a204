//! Sums up the requests to each node of an external system: the load's attempts and the health checks.
//!
//! For each node it keeps the totals, the last requests, and a copy of its [`Progress`] at the request of each fault. For
//! example, the copy at the first fault is the node's baseline. [`super::nodes`] judges the nodes from that.

use std::collections::VecDeque;

use firedrill_core::{
    base::{LookupMap, Nanos, Reorder},
    history::{Class, Phase},
};

use super::{History, LogicalOp, Name, RequestCounts, Slices, SystemView};

/// Fewer failures than this do not show that a node is broken.
pub(super) const FAILURES_MIN: usize = 3;

/// An attempt or a health check. The order is by send time, with attempts before health checks. Names are given by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    pub(super) sent: Nanos,
    pub(super) health_check: bool,
    pub(super) done: Nanos,
    pub(super) node: u32,
    pub(super) error: Option<u32>,
    /// `None` for a health check.
    pub(super) class: Option<Class>,
}

/// What a node has done from the start of the steady phase until some time.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// The requests since its first success. Earlier failures are its start-up, not its normal error rate.
    pub(super) baseline: RequestCounts,
    /// The same without the health checks.
    pub(super) baseline_attempts: RequestCounts,
    /// The attempts of each class, without those that were in flight when a fault began.
    pub(super) by_class: Vec<(Class, RequestCounts)>,
    /// The send times of the latest failures since the last success, with the same exception. The latest is the last.
    failures: [Option<Nanos>; FAILURES_MIN],
}

impl Progress {
    /// Returns when the first of the last [`FAILURES_MIN`] requests was sent, if they all failed.
    pub(super) fn failing_since(&self) -> Option<Nanos> {
        self.failures[0]
    }

    fn add(&mut self, request: &Request, meets_fault: bool) {
        if self.baseline.sent > 0 || request.error.is_none() {
            self.baseline.add(request);
            if !request.health_check {
                self.baseline_attempts.add(request);
            }
        }
        if meets_fault {
            return;
        }
        self.failures = match (request.error, self.failures) {
            (Some(_), [_, second, third]) => [second, third, Some(request.sent)],
            (None, _) => [None; FAILURES_MIN],
        };
        if let Some(class) = request.class {
            let known = self.by_class.iter().position(|(it, _)| it.is(class));
            let index = known.unwrap_or_else(|| {
                self.by_class.push((class, RequestCounts::default()));
                self.by_class.len() - 1
            });
            self.by_class[index].1.add(request);
        }
    }
}

/// The requests to one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) attempts: RequestCounts,
    pub(super) health_checks: RequestCounts,
    /// The error of the last request that did not succeed.
    pub(super) last_error: Option<u32>,
    /// The requests of the last `settle.stable_for` of the load, and at least the last [`FAILURES_MIN`].
    pub(super) last: VecDeque<Request>,
    progress: Slices<Progress>,
}

impl Node {
    /// Returns the progress when a fault was requested `at`, or when the disturb phase began then.
    pub(super) fn before(&self, at: Nanos) -> Option<&Progress> {
        self.progress.during(Nanos(0)..at).next_back()
    }

    fn add(&mut self, request: Request, timeline: &Timeline) {
        match request.health_check {
            true => self.health_checks.add(&request),
            false => self.attempts.add(&request),
        }
        self.last_error = request.error.or(self.last_error);
        if request.sent >= timeline.steady {
            let next_fault = timeline.faults.partition_point(|at| *at <= request.sent);
            let meets_fault = timeline.faults.get(next_fault).is_some_and(|at| *at <= request.done);
            let progress = self
                .progress
                .at(&timeline.cuts, request.sent, |it| it.cloned().unwrap_or_default());
            progress.add(&request, meets_fault);
        }
        self.last.push_back(request);
        if self.last.len() > FAILURES_MIN && self.last[0].sent < timeline.last_from {
            self.last.pop_front();
        }
    }
}

/// The times that matter to the nodes of one system, as far as they are known.
#[derive(Clone, Debug, Default)]
struct Timeline {
    /// The [`History::revision`] that they are from.
    revision: u64,
    steady: Nanos,
    /// When each fault was requested, in order.
    faults: Vec<Nanos>,
    /// Those times, and the start of the disturb phase.
    cuts: Vec<Nanos>,
    /// The start of the last `settle.stable_for` of the load.
    last_from: Nanos,
}

impl Timeline {
    fn update(&mut self, history: &History, system: &SystemView) {
        if std::mem::replace(&mut self.revision, history.revision) == history.revision {
            return;
        }
        let start = |phase| history.phases.start(phase);
        self.steady = start(Phase::Steady).unwrap_or_default();
        self.last_from = start(Phase::Drain).map_or(Nanos(u64::MAX), |end| end.minus(history.stable_for()));
        self.faults = history.faults_affecting(system).filter_map(|it| it.requested).collect();
        self.faults.sort_unstable();
        self.cuts = self.faults.iter().copied().chain(start(Phase::Disturb)).collect();
        self.cuts.sort_unstable();
    }
}

/// The requests to all nodes of one system.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeRequests {
    /// A retry is sent after later operations were scheduled, so requests wait here to be sorted.
    waiting: Reorder<Request>,
    nodes: LookupMap<u32, Node>,
    timeline: Timeline,
}

impl NodeRequests {
    /// Takes a health check that was sent after the last operation passed to [`NodeRequests::add`] was scheduled.
    pub(super) fn add_health_check(&mut self, request: Request) {
        self.waiting.push(request);
    }

    /// Takes the next finished operations.
    pub(super) fn add(&mut self, history: &History, system: &SystemView, operations: &[LogicalOp<'_>]) {
        let may_have_node = operations.iter().filter(|it| it.node.is_some() || it.attempts > 1);
        for attempt in may_have_node.flat_map(|it| system.attempts_of(it)) {
            if let Some(node) = &attempt.labels.node {
                self.waiting.push(Request {
                    sent: attempt.sent,
                    health_check: false,
                    done: attempt.done,
                    node: node.id(),
                    error: attempt.labels.error.as_ref().map(Name::id),
                    class: Some(attempt.labels.class),
                });
            }
        }
        self.timeline.update(history, system);
        // No attempt is sent before its operation is scheduled.
        let now = operations.last().map_or(Nanos(0), |it| it.intended.min(it.sent));
        let add = |it: Request| self.nodes.entry(it.node).or_default().add(it, &self.timeline);
        self.waiting.release(|it| it.sent < now, add);
    }

    /// Counts the requests that are still waiting.
    pub(super) fn finish(&mut self, history: &History, system: &SystemView) {
        self.timeline.update(history, system);
        let add = |it: Request| self.nodes.entry(it.node).or_default().add(it, &self.timeline);
        std::mem::take(&mut self.waiting).finish(add);
    }

    /// Returns each node that got a request, in no particular order.
    pub(super) fn nodes<'a>(&'a self, system: &'a SystemView) -> impl Iterator<Item = (&'a str, &'a Node)> {
        self.nodes
            .iter()
            .map(|(id, node)| (system.names.at(*id).as_str(), node))
    }
}
