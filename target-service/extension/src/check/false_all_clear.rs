//! Checks that the status page neither reports all clear nor stops answering while the service is unhealthy. Both are
//! common in real outages; the exact rules are specific to firedrill.
//!
//! Actual health is derived from the clients: open sessions, undelivered acknowledged messages, and whether each shard
//! accepted sends. The page has [`DETECTION_GRACE`] to detect a problem, but no grace period for reporting all clear
//! early.

use std::{collections::BTreeMap, time::Duration};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Review, describe, register_checker},
    window::{Delivery, History, LogicalOp, SystemView},
};
use firedrill_core::{
    base::{Nanos, Reorder},
    history::{Class, Phase, SessionChange},
};

use crate::history::{PageHealth, StatusPageSample};

/// Time allowed for the page to detect a problem: the time for which it trusts a response, plus one polling round.
const DETECTION_GRACE: Duration = Duration::from_secs(4);
/// How long the page must be unresponsive to count as silent. A single response can be lost.
const SILENCE_MIN: Duration = Duration::from_secs(2);
/// Sessions per thousand that must be connected for the service to count as healthy.
const SESSIONS_PER_MILLE: u64 = 990;
/// A backlog of up to this many deliveries is always normal.
const NORMAL_BACKLOG_MIN: i64 = 50;

pub(crate) struct FalseAllClear;

register_checker!(FalseAllClear);

impl Checker for FalseAllClear {
    fn name(&self) -> &'static str {
        "false-all-clear"
    }

    fn description(&self) -> &'static str {
        "the status page responds during an outage, and reports all clear only after sessions have reconnected \
         and the backlog has drained"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised(match system.events::<StatusPageSample>().next() {
            Some(_) => "the service was never unhealthy for longer than the status page's grace period",
            None => "the system has no status page",
        });
    }

    fn review<'a>(&self, history: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let samples = Some(Vec::from_iter(system.events::<StatusPageSample>())).filter(|it| !it.is_empty())?;
        let until = history.phases.start(Phase::Fence).unwrap_or(history.ended);
        Some(Review::of_operations(
            (Backlog::new(history, until), Unserved::default()),
            |(backlog, unserved), finished, _| {
                finished
                    .write
                    .into_iter()
                    .flat_map(|item| system.deliveries_of(item))
                    .for_each(|it| backlog.add(&it));
                unserved.add(&finished.operation);
            },
            move |(backlog, unserved), tally| {
                // There are no sends after the load ends.
                let unserved = unserved.finish(until.min(history.load_end()));
                check_samples(
                    &samples,
                    &union([sessions_missing(system, until), backlog.finish(), unserved].concat()),
                    tally,
                );
            },
        ))
    }
}

/// Checks what the page reported in each interval in which the service was unhealthy.
fn check_samples(samples: &[&StatusPageSample], unhealthy: &[UnhealthyInterval], tally: &mut CheckAccumulator) {
    for interval in unhealthy {
        let due = interval.from.plus(DETECTION_GRACE);
        let asked_by = |at| samples.partition_point(|sample| sample.requested < at);
        let sample = samples[asked_by(due)..].iter().copied();
        let sample = sample.take_while(|sample| sample.requested <= interval.to);
        let sample = sample.filter(|sample| sample.at <= interval.to);
        let mut silent: Option<&StatusPageSample> = None;
        for sample in sample {
            tally.add_assertions(1);
            let Some(report) = &sample.report else {
                let since = *silent.get_or_insert(sample);
                if sample.at.since(since.requested) >= SILENCE_MIN {
                    tally.violated(since.requested, || {
                        format!(
                            "the status page did not respond from {} to {}, while {}",
                            describe::timestamp(since.requested),
                            describe::timestamp(sample.at),
                            interval.describe()
                        )
                    });
                }
                continue;
            };
            silent = None;
            if report.health == PageHealth::AllClear {
                tally.violated(sample.at, || {
                    format!(
                        "the status page reported all clear at {}, while {}",
                        describe::timestamp(sample.at),
                        interval.describe()
                    )
                });
            }
        }
    }
}

/// An interval in which the service was unhealthy.
#[derive(Clone, Debug)]
struct UnhealthyInterval {
    from: Nanos,
    to: Nanos,
    reason: String,
}

impl UnhealthyInterval {
    fn describe(&self) -> String {
        format!(
            "the service was unhealthy from {} to {}: {}",
            describe::timestamp(self.from),
            describe::timestamp(self.to),
            self.reason
        )
    }
}

/// Merges overlapping and adjacent intervals.
fn union(mut intervals: Vec<UnhealthyInterval>) -> Vec<UnhealthyInterval> {
    intervals.sort_by_key(|it| (it.from, it.to));
    let mut union: Vec<UnhealthyInterval> = Vec::new();
    for next in intervals {
        match union.last_mut() {
            Some(last) if next.from <= last.to => {
                last.to = last.to.max(next.to);
                if !last.reason.contains(&next.reason) {
                    last.reason = format!("{}, {}", last.reason, next.reason);
                }
            }
            _ => union.push(next),
        }
    }
    union
}

/// Collects the intervals in which a condition held, up to some time.
struct Intervals {
    reason: &'static str,
    until: Nanos,
    since: Option<Nanos>,
    found: Vec<UnhealthyInterval>,
}

impl Intervals {
    const fn new(reason: &'static str, until: Nanos) -> Self {
        Self {
            reason,
            until,
            since: None,
            found: Vec::new(),
        }
    }

    /// Notes whether the condition holds from `at` on. Times must not decrease.
    fn set(&mut self, at: Nanos, holds: bool) {
        let to = at.min(self.until);
        if holds {
            self.since.get_or_insert(at);
        } else if let Some(from) = self.since.take().filter(|from| *from < to) {
            let reason = self.reason.to_owned();
            self.found.push(UnhealthyInterval { from, to, reason });
        }
    }

    fn finish(mut self) -> Vec<UnhealthyInterval> {
        self.set(self.until, false);
        self.found
    }
}

/// Returns the intervals in which too many sessions were disconnected, relative to the peak so far.
fn sessions_missing(system: &SystemView, until: Nanos) -> Vec<UnhealthyInterval> {
    let mut connected: BTreeMap<u64, bool> = BTreeMap::new();
    let mut changes = Vec::new();
    for event in &system.sessions {
        let now = match event.change {
            SessionChange::Connected { .. } => true,
            SessionChange::Lost { .. } | SessionChange::Fenced => false,
            _ => continue,
        };
        if connected.insert(event.session, now).unwrap_or(false) != now {
            changes.push((event.at, if now { 1 } else { -1 }));
        }
    }
    changes.sort_unstable();
    let (mut count, mut max_connected) = (0_u64, 0);
    let mut intervals = Intervals::new("sessions had not reconnected", until);
    for (at, change) in changes {
        count = count.saturating_add_signed(change);
        max_connected = max_connected.max(count);
        intervals.set(at, count * 1000 < max_connected * SESSIONS_PER_MILLE);
    }
    intervals.finish()
}

/// Finds the intervals in which the backlog of acknowledged messages was above its normal level: twice its peak in the steady
/// phase.
struct Backlog {
    /// The changes of the level that have yet to be sorted, each with its time.
    changes: Reorder<(Nanos, i64)>,
    level: Level,
}

/// The number of undelivered messages, as it changes over time.
struct Level {
    count: i64,
    steady: Option<(Nanos, Nanos)>,
    /// The highest count in the steady phase so far.
    steady_peak: i64,
    /// Each time and count that waits until the peak of the steady phase is known.
    unjudged: Vec<(Nanos, i64)>,
    too_high: Intervals,
}

impl Level {
    fn apply(&mut self, (at, change): (Nanos, i64)) {
        self.count += change;
        if self.steady.is_some_and(|(from, to)| (from..=to).contains(&at)) {
            self.steady_peak = self.steady_peak.max(self.count);
        }
        self.unjudged.push((at, self.count));
        if self.steady.is_none_or(|(_, to)| at > to) {
            self.judge();
        }
    }

    fn judge(&mut self) {
        let normal = NORMAL_BACKLOG_MIN.max(2 * self.steady_peak);
        self.unjudged
            .drain(..)
            .for_each(|(at, count)| self.too_high.set(at, count > normal));
    }
}

impl Backlog {
    fn new(history: &History, until: Nanos) -> Self {
        let level = Level {
            count: 0,
            steady: history.phases.window(Phase::Steady, history.ended),
            steady_peak: 0,
            unjudged: Vec::new(),
            too_high: Intervals::new("acknowledged messages were not delivered", until),
        };
        Self {
            changes: Reorder::default(),
            level,
        }
    }

    /// Takes the next delivery, in the order of the scheduled times.
    fn add(&mut self, delivery: &Delivery<'_>) {
        let Some(acked) = delivery.item.acked else { return };
        self.changes.push((acked, 1));
        if let Some(shown) = delivery.delivered {
            self.changes.push((shown.max(acked), -1));
        }
        self.changes
            .release(|it| it.0 < delivery.item.intended, |it| self.level.apply(it));
    }

    fn finish(mut self) -> Vec<UnhealthyInterval> {
        self.changes.finish(|it| self.level.apply(it));
        self.level.judge();
        self.level.too_high.finish()
    }
}

/// The end of a send. The order is by time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ended<'a> {
    done: Nanos,
    id: u64,
    shard: &'a str,
    is_served: bool,
    /// When the attempt that was served was sent, or else the first attempt.
    sent: Nanos,
}

/// Finds the intervals in which a shard accepted no message, from the first failed send to the next accepted one.
#[derive(Default)]
struct Unserved<'a> {
    ended: Reorder<Ended<'a>>,
    shards: Shards<'a>,
}

#[derive(Default)]
struct Shards<'a> {
    failing_since: BTreeMap<&'a str, Nanos>,
    last_accepted: BTreeMap<&'a str, Nanos>,
    found: Vec<UnhealthyInterval>,
}

fn unserved_interval(shard: &str, from: Nanos, to: Nanos) -> UnhealthyInterval {
    UnhealthyInterval {
        from,
        to: to.max(from),
        reason: format!(
            "no message was accepted by {}",
            if shard.is_empty() { "the service" } else { shard }
        ),
    }
}

impl<'a> Shards<'a> {
    fn add(
        &mut self,
        Ended {
            shard, is_served, sent, ..
        }: Ended<'a>,
    ) {
        let last = self.last_accepted.entry(shard).or_default();
        if is_served {
            *last = sent.max(*last);
            self.found.extend(
                self.failing_since
                    .remove(shard)
                    .map(|from| unserved_interval(shard, from, sent)),
            );
        } else if sent > *last {
            // A failure that was sent before the last accepted message does not count.
            self.failing_since.entry(shard).or_insert(sent);
        }
    }
}

impl<'a> Unserved<'a> {
    /// Takes the next operation, in the order of the scheduled times.
    fn add(&mut self, op: &LogicalOp<'a>) {
        if op.class == Class::Send && op.log.is_some() {
            self.ended.push(Ended {
                done: op.done,
                id: op.id,
                shard: op.shard,
                is_served: op.served(),
                sent: if op.served() { op.decided_sent } else { op.sent },
            });
            self.ended.release(|it| it.done < op.intended, |it| self.shards.add(it));
        }
    }

    fn finish(mut self, until: Nanos) -> Vec<UnhealthyInterval> {
        self.ended.finish(|it| self.shards.add(it));
        let open = self
            .shards
            .failing_since
            .into_iter()
            .map(|(shard, from)| unserved_interval(shard, from, until));
        self.shards.found.into_iter().chain(open).collect()
    }
}
