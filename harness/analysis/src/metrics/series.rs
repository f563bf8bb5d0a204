//! Time series of a run in fixed-width buckets, used by the charts and series.csv.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, millis},
    history::{Class, Outcome},
};

use crate::{
    checks::{DeliveryIndex, lost_writes},
    metrics::{
        Quantiles,
        latency_log::{self, Latencies},
        losses::{Losses, Lost},
        recovery::sessions_series,
    },
    window::{Delivery, History, LogicalOp, SystemView},
};

/// Maximum number of buckets. This bounds the chart's resolution and the file size.
const BUCKETS_MAX: u64 = 600;
/// Minimum bucket width.
const BUCKET_MIN: Duration = Duration::from_millis(100);
/// Later operations are counted in the last interval of the latency log.
const SECONDS_MAX: u64 = 100_000;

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
    pub losses: Vec<Losses>,
}

/// The time series and the latency log of a run, which share one pass over its operations and deliveries.
#[derive(Clone, Debug)]
pub struct OverTime {
    /// By system.
    pub series: BTreeMap<String, Series>,
    /// The contents of latency.hlog, or why it could not be written.
    pub latency_log: Result<Vec<u8>, String>,
}

impl OverTime {
    pub(crate) fn of(history: &History) -> Self {
        let start = |system| {
            let builder = SeriesBuilder::new(history, system);
            (builder, system.operations().peekable(), system.deliveries().peekable())
        };
        let mut systems: Vec<_> = history.systems.values().map(start).collect();
        let second_of = |at: Nanos| at.since(Nanos(0)).as_secs().min(SECONDS_MAX);
        let mut next_second = |latencies: &mut Latencies| {
            let next = systems.iter_mut().flat_map(|(_, operations, deliveries)| {
                [
                    operations.peek().map(|it| it.intended),
                    deliveries.peek().map(|it| it.item.intended),
                ]
            });
            let second = second_of(next.flatten().min()?);
            for (builder, operations, deliveries) in &mut systems {
                while let Some(it) = operations.next_if(|it| second_of(it.intended) <= second) {
                    builder.add_operation(&it);
                    if it.outcome == Outcome::Ok {
                        latencies.record(it.class, it.latency());
                    }
                }
                while let Some(it) = deliveries.next_if(|it| second_of(it.item.intended) <= second) {
                    builder.add_delivery(&it);
                    if let Some(shown) = it.delivered {
                        latencies.record(Class::Deliver, shown.since(it.item.intended));
                    }
                }
            }
            Some(second)
        };
        let latency_log = latency_log::write(&mut next_second).map_err(|error| error.to_string());
        // After an error in the log, the series still need the rest.
        while next_second(&mut Latencies::default()).is_some() {}
        let series = systems
            .into_iter()
            .map(|(it, ..)| (it.system.name.clone(), it.finish()));
        Self {
            series: series.collect(),
            latency_log,
        }
    }
}

/// Builds the time series of `system`.
#[must_use]
pub fn series(history: &History, system: &SystemView) -> Series {
    let mut builder = SeriesBuilder::new(history, system);
    system.operations().for_each(|it| builder.add_operation(&it));
    system.deliveries().for_each(|it| builder.add_delivery(&it));
    builder.finish()
}

/// The buckets of one class, which are filled in order.
struct ClassBuckets {
    list: Vec<Bucket>,
    current: usize,
    /// Those of the current bucket.
    latencies: Quantiles,
}

impl ClassBuckets {
    fn finish_bucket(&mut self) {
        let (bucket, mut latencies) = (&mut self.list[self.current], std::mem::take(&mut self.latencies));
        let mut percentile = |percent| latencies.percentile(percent).map(|(_, high)| millis(high));
        (bucket.p50_ms, bucket.p99_ms) = (percentile(50), percentile(99));
    }
}

/// Builds a [`Series`] from operations and deliveries, each in the order of their scheduled times.
struct SeriesBuilder<'a> {
    system: &'a SystemView,
    index: DeliveryIndex<'a>,
    width: Duration,
    classes: BTreeMap<Class, ClassBuckets>,
    /// How the number of pending deliveries changes in each bucket.
    pending: Vec<i64>,
    lost_operations: BTreeSet<u64>,
    lost_deliveries: Vec<Lost<'a>>,
}

impl<'a> SeriesBuilder<'a> {
    fn new(history: &'a History, system: &'a SystemView) -> Self {
        let width = width(history);
        Self {
            system,
            index: DeliveryIndex::of(history, system),
            width,
            classes: BTreeMap::new(),
            pending: vec![0; bucket_of(history.ended, width) + 1],
            lost_operations: lost_writes(system).map(|item| item.operation).collect(),
            lost_deliveries: Vec::new(),
        }
    }

    fn bucket(&self, at: Nanos) -> usize {
        bucket_of(at, self.width).min(self.pending.len() - 1)
    }

    fn add_operation(&mut self, it: &LogicalOp<'_>) {
        let is_lost = self.lost_operations.contains(&it.id);
        self.record(it.class, it.intended, (it.done, it.outcome), is_lost);
    }

    fn add_delivery(&mut self, it: &Delivery<'a>) {
        let is_lost = it.delivered.is_none() && it.is_due() && self.index.status(*it).is_missing();
        self.lost_deliveries.extend(is_lost.then(|| Lost::of(it.item)));
        self.record(Class::Deliver, it.item.intended, outcome_of(it), is_lost);
        if let Some(acked) = it
            .item
            .acked
            .filter(|acked| it.delivered.is_none_or(|shown| shown > *acked))
        {
            let (from, to) = (self.bucket(acked), it.delivered.map(|shown| self.bucket(shown)));
            self.pending[from] += 1;
            if let Some(to) = to {
                self.pending[to] -= 1;
            }
        }
    }

    fn record(&mut self, class: Class, intended: Nanos, (done, outcome): (Nanos, Outcome), is_lost: bool) {
        let (scheduled, completed) = (self.bucket(intended), self.bucket(done));
        let buckets = self.classes.entry(class).or_insert_with(|| ClassBuckets {
            list: vec![Bucket::default(); self.pending.len()],
            current: scheduled,
            latencies: Quantiles::default(),
        });
        if scheduled != buckets.current {
            buckets.finish_bucket();
            buckets.current = scheduled;
        }
        let bucket = &mut buckets.list[scheduled];
        bucket.offered += 1;
        bucket.lost += u64::from(is_lost);
        match outcome {
            Outcome::Ok => {
                buckets.latencies.add(done.since(intended));
                buckets.list[completed].done_ok += 1;
            }
            _ if is_lost => {}
            Outcome::Failed => bucket.failed += 1,
            Outcome::Unknown => bucket.unknown += 1,
            Outcome::Shed => bucket.shed += 1,
        }
    }

    fn finish(mut self) -> Series {
        let system = self.system;
        let acknowledged = system.items().filter(|item| item.acked.is_some());
        let due = system.deliveries().filter(Delivery::is_due).map(|it| it.item);
        let losses = [
            Losses::of("writes", lost_writes(system).map(Lost::of).collect(), acknowledged),
            Losses::of("deliveries", self.lost_deliveries, due),
        ];
        let sessions = sessions_series(system, &|_| true).into_iter();
        let pending = self.pending.iter().scan(0, |pending, change| {
            *pending += change;
            Some(u64::try_from(*pending).unwrap_or(0))
        });
        self.classes.values_mut().for_each(ClassBuckets::finish_bucket);
        Series {
            losses: losses.into_iter().flatten().collect(),
            width: self.width,
            classes: self.classes.into_iter().map(|(class, it)| (class, it.list)).collect(),
            sessions: at_ends(sessions.map(|(at, n)| (at, n as u64)), self.width, self.pending.len()),
            pending: pending.collect(),
        }
    }
}

fn outcome_of(delivery: &Delivery<'_>) -> (Nanos, Outcome) {
    use crate::window::CommitStatus;
    match (delivery.delivered, delivery.item.commit_status) {
        (Some(shown), _) => (shown, Outcome::Ok),
        _ if delivery.item.shed => (delivery.item.finished, Outcome::Shed),
        (None, CommitStatus::Failed) => (delivery.item.finished, Outcome::Failed),
        (None, CommitStatus::Indeterminate | CommitStatus::Committed) => (delivery.item.finished, Outcome::Unknown),
    }
}

/// Returns the smallest of 100, 200, 500 ms, 1, 2, 5 s, ... that needs at most [`BUCKETS_MAX`] buckets.
pub fn width(history: &History) -> Duration {
    let duration = history.ended.since(Nanos(0));
    (0..9)
        .flat_map(|power| [1, 2, 5].map(|factor| BUCKET_MIN.saturating_mul(factor * 10u32.pow(power))))
        .find(|width| duration.as_nanos() <= width.as_nanos() * u128::from(BUCKETS_MAX))
        .unwrap_or(Duration::MAX)
}

fn bucket_of(at: Nanos, width: Duration) -> usize {
    let bucket = at.0 / Nanos::from_duration(width).0.max(1);
    usize::try_from(bucket.min(BUCKETS_MAX)).unwrap_or(0)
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
