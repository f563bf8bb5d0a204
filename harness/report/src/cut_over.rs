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

/// Returns the longest gap of any shard that overlaps a cut-over window in which the shard had requests, or `None` if
/// there were no such requests. Shards are measured separately, so that a healthy one cannot hide another's gap.
pub(crate) fn longest_gap(requests: &[&Attempt], windows: &[(Nanos, Nanos)], load_end: Nanos) -> Option<Gap> {
    let mut by_shard: BTreeMap<&str, Vec<&Attempt>> = BTreeMap::new();
    for op in requests {
        by_shard.entry(&op.needs).or_default().push(op);
    }
    let gaps = by_shard.values().filter_map(|ops| gap_among(ops, windows, load_end));
    gaps.max_by_key(|gap| gap.duration)
}

/// Like [`longest_gap`], but treats all of `ops` as one group.
pub(crate) fn gap_among(ops: &[&Attempt], windows: &[(Nanos, Nanos)], load_end: Nanos) -> Option<Gap> {
    let successes = successes(ops, load_end);
    let spacing = spacing(ops);
    let has_traffic = |(from, to): &&(Nanos, Nanos)| ops.iter().any(|op| op.intended >= *from && op.intended < *to);
    let gaps = windows.iter().filter(has_traffic).flat_map(|(from, to)| {
        let overlapping = successes
            .windows(2)
            .filter(|pair| pair[1].at > *from && pair[0].at < *to);
        overlapping.map(|pair| Gap {
            duration: pair[1].at.since(pair[0].at),
            bound: 2 * spacing + pair[1].latency.min(spacing) + pair[1].lag,
            open: pair[1].at == load_end,
        })
    });
    gaps.max_by_key(|gap| gap.duration)
}

/// Returns the operations on conversations that changed shard during the interval, as seen by comparing the last
/// operation before it with the first one after it.
pub(crate) fn on_moved_conversations<'a>(requests: &[&'a Attempt], (from, to): (Nanos, Nanos)) -> Vec<&'a Attempt> {
    type ShardAt<'w> = Option<(Nanos, &'w str)>;
    let mut shards: BTreeMap<&str, (ShardAt<'_>, ShardAt<'_>)> = BTreeMap::new();
    for op in requests {
        let Some(log) = op.subject.log() else { continue };
        let (before, after) = shards.entry(log).or_default();
        let (at, shard_at) = (op.intended, Some((op.intended, op.needs.as_str())));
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
    let requests = requests.iter().copied();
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
fn successes(ops: &[&Attempt], load_end: Nanos) -> Vec<Success> {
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

/// Returns the median interval between consecutively scheduled operations.
fn spacing(ops: &[&Attempt]) -> Duration {
    let mut intended: Vec<Nanos> = ops.iter().map(|op| op.intended).collect();
    intended.sort_unstable();
    let mut distances: Vec<Duration> = intended.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    distances.sort_unstable();
    distances.get(distances.len() / 2).copied().unwrap_or_default()
}
