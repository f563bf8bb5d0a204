//! Time series of a run in fixed-width buckets, used by the charts and series.csv.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_check::{DeliveryIndex, lost_writes};
use firedrill_core::{
    base::{Nanos, millis, stats::percentile},
    history::{Class, Delivery, History, Outcome, SystemView},
};
use firedrill_recovery::{pending_series, sessions_series};

use crate::losses::Losses;

/// Maximum number of buckets. This bounds the chart's resolution and the file size.
const BUCKETS_MAX: u64 = 600;
/// Minimum bucket width.
const BUCKET_MIN: Duration = Duration::from_millis(100);

/// One bucket of one class.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bucket {
    /// Operations scheduled in this bucket.
    pub offered: u64,
    /// Operations that succeeded in this bucket, whenever they were scheduled.
    pub done_ok: u64,
    /// Operations scheduled in this bucket that definitely failed.
    pub failed: u64,
    /// Operations scheduled in this bucket whose outcome is unknown.
    pub unknown: u64,
    /// Operations scheduled in this bucket that the generator shed.
    pub shed: u64,
    /// Writes or deliveries scheduled in this bucket that are proven lost. Such a write also counts as a success.
    pub lost: u64,
    /// Median latency in milliseconds of the successful operations scheduled in this bucket, or `None` if there were
    /// none.
    pub p50_ms: Option<f64>,
    /// p99 latency of the same operations, in milliseconds.
    pub p99_ms: Option<f64>,
}

/// The time series of one system.
#[derive(Clone, Debug)]
pub struct Series {
    /// Bucket width.
    pub width: Duration,
    /// The buckets of each class.
    pub classes: BTreeMap<Class, Vec<Bucket>>,
    /// Sessions open at each bucket's end.
    pub sessions: Vec<u64>,
    /// Pending deliveries at each bucket's end.
    pub pending: Vec<u64>,
    /// The lost writes and the lost deliveries, where there are any.
    pub(crate) losses: Vec<Losses>,
}

/// Builds the time series of `system`.
#[must_use]
pub fn series(history: &History, system: &SystemView) -> Series {
    let width = width(history);
    let buckets = bucket_of(history.ended, width) + 1;
    let mut classes: BTreeMap<Class, (Vec<Bucket>, Vec<Vec<f64>>)> = BTreeMap::new();
    let mut record = |class, intended: Nanos, done: Nanos, outcome: Outcome, is_lost: bool| {
        let (list, latencies) = classes
            .entry(class)
            .or_insert_with(|| (vec![Bucket::default(); buckets], vec![Vec::new(); buckets]));
        let scheduled = bucket_of(intended, width).min(buckets - 1);
        let bucket = &mut list[scheduled];
        bucket.offered += 1;
        bucket.lost += u64::from(is_lost);
        match outcome {
            Outcome::Ok => {
                latencies[scheduled].push(millis(done.since(intended)));
                list[bucket_of(done, width).min(buckets - 1)].done_ok += 1;
            }
            _ if is_lost => {}
            Outcome::Failed => bucket.failed += 1,
            Outcome::Unknown => bucket.unknown += 1,
            Outcome::Shed => bucket.shed += 1,
        }
    };
    let writes: Vec<_> = lost_writes(system).collect();
    let lost_operations: BTreeSet<u64> = writes.iter().map(|item| item.operation).collect();
    for it in &system.operations {
        record(
            it.class,
            it.intended,
            it.done,
            it.outcome,
            lost_operations.contains(&it.id),
        );
    }
    let (index, mut deliveries) = (DeliveryIndex::of(history, system), Vec::new());
    for delivery in system.deliveries() {
        let (done, outcome) = outcome_of(delivery);
        let is_lost = delivery.is_due() && index.status(delivery).is_missing();
        deliveries.extend(is_lost.then_some(delivery.item));
        record(Class::Deliver, delivery.item.intended, done, outcome, is_lost);
    }
    let acknowledged = system.items.values().filter(|item| item.acked.is_some());
    let due = system.deliveries().filter(Delivery::is_due).map(|it| it.item);
    let losses = [
        Losses::of("writes", writes, acknowledged),
        Losses::of("deliveries", deliveries, due),
    ];
    Series {
        losses: losses.into_iter().flatten().collect(),
        width,
        classes: classes
            .into_iter()
            .map(|(class, (list, latencies))| (class, with_percentiles(list, latencies)))
            .collect(),
        sessions: at_ends(
            sessions_series(system, &|_| true)
                .into_iter()
                .map(|(at, n)| (at, n as u64)),
            width,
            buckets,
        ),
        pending: at_ends(
            pending_series(system, &|_| true)
                .into_iter()
                .map(|(at, n)| (at, u64::try_from(n).unwrap_or(0))),
            width,
            buckets,
        ),
    }
}

fn outcome_of(delivery: Delivery<'_>) -> (Nanos, Outcome) {
    use firedrill_core::history::CommitStatus;
    match (delivery.delivered, delivery.item.commit_status) {
        (Some(shown), _) => (shown, Outcome::Ok),
        _ if delivery.item.shed => (delivery.item.finished, Outcome::Shed),
        (None, CommitStatus::Failed) => (delivery.item.finished, Outcome::Failed),
        (None, CommitStatus::Indeterminate | CommitStatus::Committed) => (delivery.item.finished, Outcome::Unknown),
    }
}

/// Returns the smallest of 100, 200, 500 ms, 1, 2, 5 s, ... that needs at most [`BUCKETS_MAX`] buckets.
pub(crate) fn width(history: &History) -> Duration {
    let duration = history.ended.since(Nanos(0));
    (0..9)
        .flat_map(|power| [1, 2, 5].map(|factor| BUCKET_MIN.saturating_mul(factor * 10u32.pow(power))))
        .find(|width| duration.as_nanos() <= width.as_nanos() * u128::from(BUCKETS_MAX))
        .unwrap_or(Duration::MAX)
}

fn bucket_of(at: Nanos, width: Duration) -> usize {
    let bucket = u128::from(at.0) / width.as_nanos().max(1);
    usize::try_from(bucket.min(u128::from(BUCKETS_MAX))).unwrap_or(0)
}

fn with_percentiles(mut list: Vec<Bucket>, latencies: Vec<Vec<f64>>) -> Vec<Bucket> {
    for (bucket, mut latencies) in list.iter_mut().zip(latencies) {
        latencies.sort_unstable_by(f64::total_cmp);
        (bucket.p50_ms, bucket.p99_ms) = (percentile(&latencies, 50), percentile(&latencies, 99));
    }
    list
}

/// Returns the last value at each bucket's end.
fn at_ends(changes: impl Iterator<Item = (Nanos, u64)>, width: Duration, buckets: usize) -> Vec<u64> {
    let mut ends: Vec<Option<u64>> = vec![None; buckets];
    for (at, value) in changes {
        ends[bucket_of(at, width).min(buckets - 1)] = Some(value);
    }
    let mut last = 0;
    ends.into_iter()
        .map(|end| {
            last = end.unwrap_or(last);
            last
        })
        .collect()
}
