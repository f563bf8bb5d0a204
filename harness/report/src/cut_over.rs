//! Measures how long a shard's clients went unserved during a cut-over.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Attempt, Outcome},
};

/// An interval without a successful operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    pub(crate) duration: Duration,
    /// Error bound: the operation spacing at both ends, plus the latency and generator lag of the operation that ended
    /// the gap.
    pub(crate) bound: Duration,
    /// Whether the gap was still open when the load ended.
    pub(crate) open: bool,
}

/// A group of requests, such as those to one shard, indexed so that a query costs time only for its own window.
pub(crate) struct Traffic<'a> {
    /// Sorted by `intended`.
    pub(crate) requests: Vec<Attempt<'a>>,
    successes: Vec<Success>,
    spacing: Duration,
    load_end: Nanos,
}

impl<'a> Traffic<'a> {
    pub(crate) fn new(mut requests: Vec<Attempt<'a>>, load_end: Nanos) -> Self {
        requests.sort_by_key(|op| (op.intended, op.done));
        Self {
            successes: successes(&requests, load_end),
            spacing: spacing(&requests),
            requests,
            load_end,
        }
    }

    /// Returns the requests scheduled from `from` until before `to`.
    pub(crate) fn between(&self, (from, to): (Nanos, Nanos)) -> &[Attempt<'a>] {
        let before = |at| self.requests.partition_point(|op| op.intended < at);
        &self.requests[before(from)..before(to.max(from))]
    }

    fn gaps(&self, (from, to): (Nanos, Nanos)) -> impl Iterator<Item = Gap> {
        let first = self.successes.partition_point(|it| it.at <= from).saturating_sub(1);
        let pairs = self.successes[first..].windows(2);
        pairs.take_while(move |pair| pair[0].at < to).map(|pair| Gap {
            duration: pair[1].at.since(pair[0].at),
            bound: 2 * self.spacing + pair[1].latency.min(self.spacing) + pair[1].lag,
            open: pair[1].at == self.load_end,
        })
    }
}

/// Returns the longest gap of any group that overlaps a cut-over window in which the group had requests, or `None` if
/// there were no such requests. Groups are measured separately, so that a healthy one cannot hide another's gap.
pub(crate) fn longest_gap(groups: &[&Traffic<'_>], windows: &[(Nanos, Nanos)]) -> Option<Gap> {
    let gaps = groups.iter().flat_map(|group| {
        let busy = windows.iter().filter(|window| !group.between(**window).is_empty());
        busy.flat_map(|window| group.gaps(*window))
    });
    gaps.max_by_key(|gap| gap.duration)
}

/// Returns the operations on conversations that changed shard during the interval, as seen by comparing the last
/// operation before it with the first one after it.
pub(crate) fn on_moved_conversations<'a>(groups: &[&Traffic<'a>], (from, to): (Nanos, Nanos)) -> Vec<Attempt<'a>> {
    type ShardAt<'w> = Option<(Nanos, &'w str)>;
    let mut shards: BTreeMap<&str, (ShardAt<'_>, ShardAt<'_>)> = BTreeMap::new();
    let requests = groups.iter().flat_map(|group| group.requests.iter().copied());
    for op in requests.clone() {
        let Some(log) = op.subject.log() else { continue };
        let (before, after) = shards.entry(log).or_default();
        let (at, shard_at) = (op.intended, Some((op.intended, op.labels.shard.as_str())));
        if at < from && before.is_none_or(|(known, _)| known <= at) {
            *before = shard_at;
        }
        if at >= to && after.is_none_or(|(known, _)| at < known) {
            *after = shard_at;
        }
    }
    let moved = |log: &str| match shards.get(log) {
        Some((Some((_, before)), Some((_, after)))) => before != after,
        _ => false,
    };
    requests.filter(|op| op.subject.log().is_some_and(moved)).collect()
}

/// A successful operation, or a boundary of the observed period.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Success {
    at: Nanos,
    latency: Duration,
    lag: Duration,
}

/// Returns the successes in time order, bounded by the first scheduled operation and the end of the load.
fn successes(ops: &[Attempt<'_>], load_end: Nanos) -> Vec<Success> {
    let edge = |at| Success {
        at,
        latency: Duration::ZERO,
        lag: Duration::ZERO,
    };
    let ok = ops.iter().filter(|op| op.outcome == Outcome::Ok);
    let mut successes: Vec<Success> = ok
        .map(|op| Success {
            at: op.done,
            latency: op.done.since(op.intended),
            // For a retry, the delay is backoff rather than generator lag.
            lag: match op.attempt {
                1 => op.sent.since(op.intended),
                _ => Duration::ZERO,
            },
        })
        .collect();
    successes.extend(ops.iter().map(|op| op.intended).min().map(edge));
    successes.sort_unstable();
    if successes.last().is_some_and(|last| last.at < load_end) {
        successes.push(edge(load_end));
    }
    successes
}

/// Returns the median interval between operations, which must be sorted by `intended`.
fn spacing(ops: &[Attempt<'_>]) -> Duration {
    let mut distances: Vec<Duration> = ops
        .windows(2)
        .map(|pair| pair[1].intended.since(pair[0].intended))
        .collect();
    distances.sort_unstable();
    distances.get(distances.len() / 2).copied().unwrap_or_default()
}
