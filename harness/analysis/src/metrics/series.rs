//! Time series of a run in fixed-width buckets, used by the charts and series.csv.
//!
//! Buckets begin 100 ms wide, and their width doubles whenever there are more than 600. For example, a run of 90 s ends with
//! buckets of 200 ms, and a run of an hour with buckets of 6.4 s.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Nanos, millis},
    history::{Class, Outcome},
};

use crate::{
    checks::{self, DeliveryIndex},
    metrics::{
        Quantiles,
        latency_log::{Latencies, LatencyLog},
        losses::{Losses, Lost},
        recovery::sessions_series,
    },
    window::{Delivery, History, LogicalOp, SystemView},
};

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
    /// none. With more than 256 operations, it may be up to 2 % too high.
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

/// A bucket of one class while the run goes on.
#[derive(Clone, Default)]
struct OpenBucket {
    counts: Bucket,
    latencies: Quantiles<6>,
    /// How the number of pending deliveries changes in it.
    pending: i64,
}

impl OpenBucket {
    fn merged(buckets: &[Self]) -> Self {
        let mut sum = Self::default();
        for other in buckets {
            sum.counts.offered += other.counts.offered;
            sum.counts.done_ok += other.counts.done_ok;
            sum.counts.failed += other.counts.failed;
            sum.counts.unknown += other.counts.unknown;
            sum.counts.shed += other.counts.shed;
            sum.latencies.merge(&other.latencies);
            sum.pending += other.pending;
        }
        sum
    }

    fn finish(mut self) -> Bucket {
        let [p50_ms, p99_ms] = [50, 99].map(|percent| self.latencies.percentile(percent).map(|(_, high)| millis(high)));
        Bucket {
            p50_ms,
            p99_ms,
            ..self.counts
        }
    }
}

/// The operations of one class while the run goes on.
struct ClassBuckets {
    class: Class,
    list: Vec<OpenBucket>,
    latencies: Latencies,
}

/// Builds a [`Series`] from the finished operations and deliveries of one system.
pub(super) struct SeriesBuilder {
    /// The width of a bucket in nanoseconds.
    width: u64,
    classes: Vec<ClassBuckets>,
}

impl Default for SeriesBuilder {
    fn default() -> Self {
        Self {
            width: Nanos::from_duration(BUCKET_MIN).0,
            classes: Vec::new(),
        }
    }
}

impl SeriesBuilder {
    pub(super) fn add_operations(&mut self, history: &History, operations: &[LogicalOp<'_>]) {
        self.make_room(history);
        for it in operations {
            self.record(history, it.class, it.intended, (it.done, it.outcome));
        }
    }

    pub(super) fn add_deliveries(&mut self, history: &History, deliveries: &[Delivery<'_>]) {
        self.make_room(history);
        for it in deliveries {
            let class = self.record(history, Class::Deliver, it.item.intended, outcome_of(it));
            if let Some(acked) = it
                .item
                .acked
                .filter(|acked| it.delivered.is_none_or(|shown| shown > *acked))
            {
                self.bucket(history, class, acked).pending += 1;
                if let Some(shown) = it.delivered {
                    self.bucket(history, class, shown).pending -= 1;
                }
            }
        }
    }

    fn make_room(&mut self, history: &History) {
        while self.width < Nanos::from_duration(width(history)).0 {
            self.width = self.width.saturating_mul(2);
            for class in &mut self.classes {
                class.list = class.list.chunks(2).map(OpenBucket::merged).collect();
            }
        }
    }

    #[inline]
    fn bucket(&mut self, history: &History, class: usize, at: Nanos) -> &mut OpenBucket {
        let (index, list) = (
            usize::try_from(at.min(history.ended).0 / self.width).unwrap_or(0),
            &mut self.classes[class].list,
        );
        if list.len() <= index {
            list.resize_with(index + 1, OpenBucket::default);
        }
        &mut list[index]
    }

    /// Counts an operation, and returns the index of its class.
    fn record(&mut self, history: &History, class: Class, intended: Nanos, (done, outcome): (Nanos, Outcome)) -> usize {
        let class = self
            .classes
            .iter()
            .position(|it| it.class.is(class))
            .unwrap_or_else(|| {
                self.classes.push(ClassBuckets {
                    class,
                    list: Vec::new(),
                    latencies: Latencies::default(),
                });
                self.classes.len() - 1
            });
        let bucket = self.bucket(history, class, intended);
        bucket.counts.offered += 1;
        match outcome {
            Outcome::Ok => {
                bucket.latencies.add(done.since(intended));
                self.bucket(history, class, done).counts.done_ok += 1;
                self.classes[class]
                    .latencies
                    .add(intended.min(history.ended), done.since(intended));
            }
            Outcome::Failed => bucket.counts.failed += 1,
            Outcome::Unknown => bucket.counts.unknown += 1,
            Outcome::Shed => bucket.counts.shed += 1,
        }
        class
    }

    /// Returns the series of a system of a finished history, and adds its latencies to `log`.
    pub(super) fn finish(mut self, history: &History, system: &SystemView, log: &mut LatencyLog) -> Series {
        let width = width(history);
        self.make_room(history);
        let length = bucket_of(history.ended, width) + 1;
        let (mut classes, mut pending) = (BTreeMap::new(), vec![0; length]);
        for ClassBuckets {
            class,
            mut list,
            latencies,
        } in self.classes
        {
            list.resize_with(length, OpenBucket::default);
            pending
                .iter_mut()
                .zip(&list)
                .for_each(|(sum, bucket)| *sum += bucket.pending);
            classes.insert(class, Vec::from_iter(list.into_iter().map(OpenBucket::finish)));
            log.add(class, latencies, history.ended);
        }
        let pending = pending.into_iter().scan(0, |pending, change| {
            *pending += change;
            Some(u64::try_from(*pending).unwrap_or(0))
        });
        let sessions = sessions_series(system, &|_| true).into_iter();
        let mut series = Series {
            width,
            classes,
            sessions: at_ends(sessions.map(|(at, n)| (at, n as u64)), width, length),
            pending: pending.collect(),
            losses: Vec::new(),
        };
        series.add_losses(history, system);
        series
    }
}

impl Series {
    /// Adds the writes and deliveries that the end of the run has proven lost.
    fn add_losses(&mut self, history: &History, system: &SystemView) {
        let index = DeliveryIndex::of(history, system);
        let deliveries = system.missing_deliveries().filter(|it| index.status(*it).is_missing());
        let (mut lost_writes, mut lost_deliveries) = (Vec::new(), Vec::new());
        for item in checks::lost_writes(system) {
            self.count_as_lost(item.class, item.intended, item.outcome);
            lost_writes.push(Lost::of(item));
        }
        for delivery in deliveries {
            self.count_as_lost(Class::Deliver, delivery.item.intended, outcome_of(&delivery).1);
            lost_deliveries.push(Lost::of(delivery.item));
        }
        if lost_writes.is_empty() && lost_deliveries.is_empty() {
            return;
        }
        let writes = system.second_pass().filter_map(|it| it.write);
        let acknowledged = writes.clone().filter(|item| item.acked.is_some());
        let due = writes
            .flat_map(|item| system.deliveries_of(item))
            .filter(Delivery::is_due)
            .map(|it| it.item);
        self.losses.extend(Losses::of("writes", lost_writes, acknowledged));
        self.losses.extend(Losses::of("deliveries", lost_deliveries, due));
    }

    fn count_as_lost(&mut self, class: Class, intended: Nanos, counted_as: Outcome) {
        let index = bucket_of(intended, self.width);
        if let Some(bucket) = self.classes.get_mut(&class).and_then(|list| list.get_mut(index)) {
            bucket.lost += 1;
            bucket.unknown = bucket.unknown.saturating_sub(u64::from(counted_as == Outcome::Unknown));
        }
    }
}

fn outcome_of(delivery: &Delivery<'_>) -> (Nanos, Outcome) {
    use crate::window::CommitStatus;
    match (delivery.delivered, delivery.item.commit_status) {
        (Some(shown), _) => (shown, Outcome::Ok),
        _ if delivery.item.outcome == Outcome::Shed => (delivery.item.finished, Outcome::Shed),
        (None, CommitStatus::Failed) => (delivery.item.finished, Outcome::Failed),
        (None, CommitStatus::Indeterminate | CommitStatus::Committed) => (delivery.item.finished, Outcome::Unknown),
    }
}

/// Returns the smallest of 100, 200, 400, 800 ms, ... that needs at most [`BUCKETS_MAX`] buckets.
pub fn width(history: &History) -> Duration {
    let narrowest = Nanos::from_duration(BUCKET_MIN).0;
    Duration::from_nanos(narrowest * history.ended.0.div_ceil(narrowest * BUCKETS_MAX).next_power_of_two())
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
