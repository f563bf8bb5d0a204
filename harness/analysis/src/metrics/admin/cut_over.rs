//! Measures how long a shard's clients went unserved during a cut-over.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{base::Nanos, history::Outcome};

use crate::{metrics::Quantiles, window::Attempt};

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

/// A group of requests, such as those to one shard. Only what falls in given intervals is kept, and can be queried.
pub(crate) struct Traffic<'a> {
    /// Sorted by `intended`.
    requests: Vec<Attempt<'a>>,
    /// In time order, bounded by the first scheduled operation and the end of the load.
    successes: Vec<Success>,
    /// The median interval between operations.
    spacing: Duration,
    load_end: Nanos,
}

/// Builds a [`Traffic`].
#[derive(Default)]
pub(crate) struct TrafficBuilder<'a> {
    requests: Vec<Attempt<'a>>,
    successes: Vec<Success>,
    /// The first and last success in each stretch between the intervals, by the number of edges before it.
    outside: BTreeMap<usize, [Success; 2]>,
    spacings: Quantiles,
    span: Option<(Nanos, Nanos)>,
}

impl<'a> TrafficBuilder<'a> {
    /// Takes the next request in the order of `intended`. `edges` is the result of [`edges`].
    pub(crate) fn add(&mut self, op: Attempt<'a>, edges: &[Nanos]) {
        let edges_before = |at| edges.partition_point(|edge| *edge <= at);
        if let Some((_, previous)) = self.span {
            self.spacings.add(op.intended.since(previous));
        }
        self.span = Some((self.span.map_or(op.intended, |it| it.0), op.intended));
        if edges_before(op.intended) % 2 == 1 {
            self.requests.push(op);
        }
        if op.outcome != Outcome::Ok {
            return;
        }
        let success = Success {
            at: op.done,
            latency: op.done.since(op.intended),
            // For a retry, the delay is backoff rather than generator lag.
            lag: match op.attempt {
                1 => op.sent.since(op.intended),
                _ => Duration::ZERO,
            },
        };
        match edges_before(op.done) {
            inside if inside % 2 == 1 => self.successes.push(success),
            stretch => {
                let [first, last] = self.outside.entry(stretch).or_insert([success; 2]);
                (*first, *last) = (success.min(*first), success.max(*last));
            }
        }
    }

    pub(crate) fn finish(mut self, load_end: Nanos) -> Traffic<'a> {
        let limit = |at| Success {
            at,
            latency: Duration::ZERO,
            lag: Duration::ZERO,
        };
        let mut successes = self.successes;
        successes.extend(self.outside.into_values().flatten());
        successes.extend(self.span.map(|(first, _)| limit(first)));
        successes.sort_unstable();
        if successes.last().is_some_and(|last| last.at < load_end) {
            successes.push(limit(load_end));
        }
        let median = self.spacings.at_rank(self.spacings.count() / 2);
        Traffic {
            requests: self.requests,
            successes,
            spacing: median.map_or(Duration::ZERO, |(_, high)| high),
            load_end,
        }
    }
}

/// Returns the starts and ends of the union of half-open intervals, in order.
pub(crate) fn edges(mut intervals: Vec<(Nanos, Nanos)>) -> Vec<Nanos> {
    intervals.sort_unstable();
    let mut edges: Vec<Nanos> = Vec::new();
    for (from, to) in intervals {
        match edges.last_mut() {
            Some(end) if from <= *end => *end = to.max(*end),
            _ => edges.extend([from, to.max(from)]),
        }
    }
    edges
}

impl<'a> Traffic<'a> {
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
pub(crate) fn on_moved_conversations<'a>(
    requests: impl Iterator<Item = Attempt<'a>> + Clone,
    (from, to): (Nanos, Nanos),
) -> impl Iterator<Item = Attempt<'a>> {
    type ShardAt<'w> = Option<(Nanos, &'w str)>;
    let mut shards: BTreeMap<&str, (ShardAt<'_>, ShardAt<'_>)> = BTreeMap::new();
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
    let moved = move |log: &str| match shards.get(log) {
        Some((Some((_, before)), Some((_, after)))) => before != after,
        _ => false,
    };
    requests.filter(move |op| op.subject.log().is_some_and(&moved))
}

/// A successful operation, or a boundary of the observed period.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Success {
    at: Nanos,
    latency: Duration,
    lag: Duration,
}
