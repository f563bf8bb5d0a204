//! Checks that the status page neither reports all clear nor stops answering while the service is unhealthy. Both are
//! common in real outages; the exact rules are specific to firedrill.
//!
//! Actual health is derived from the clients: open sessions, undelivered acknowledged messages, and whether each shard
//! accepted sends. The page has [`DETECTION_GRACE`] to detect a problem, but no grace period for reporting all clear
//! early.

use std::{collections::BTreeMap, time::Duration};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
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

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        let samples: Vec<&StatusPageSample> = system.events().collect();
        if samples.is_empty() {
            tally.if_not_exercised("the system has no status page");
            return;
        }
        tally.if_not_exercised("the service was never unhealthy for longer than the status page's grace period");
        let until = history.phases.start(Phase::Fence).unwrap_or(history.ended);
        let unhealthy = union(
            [
                sessions_missing(system, until),
                undelivered(history, system, until),
                // There are no sends after the load ends.
                unserved(system, until.min(history.load_end())),
            ]
            .concat(),
        );
        for interval in &unhealthy {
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

/// Returns the intervals in which the backlog of acknowledged messages was above its normal level.
fn undelivered(history: &History, system: &SystemView, until: Nanos) -> Vec<UnhealthyInterval> {
    let mut peak = 0;
    if let Some((from, to)) = history.phases.window(Phase::Steady, history.ended) {
        backlog(system, to, |at, count| {
            peak = peak.max(count * i64::from((from..=to).contains(&at)))
        });
    }
    let normal_backlog = NORMAL_BACKLOG_MIN.max(peak.saturating_mul(2));
    let mut intervals = Intervals::new("acknowledged messages were not delivered", until);
    backlog(system, until, |at, count| intervals.set(at, count > normal_backlog));
    intervals.finish()
}

/// Passes on each change of the backlog of the messages scheduled up to `until`: its time and the new level.
fn backlog(system: &SystemView, until: Nanos, mut changed: impl FnMut(Nanos, i64)) {
    let (mut changes, mut count) = (Reorder::<(Nanos, i64)>::default(), 0);
    let mut apply = |(at, change)| {
        count += change;
        changed(at, count);
    };
    for delivery in system.deliveries_in(Nanos(0)..until.plus(Duration::from_nanos(1))) {
        let Some(acked) = delivery.item.acked else { continue };
        changes.push((acked, 1));
        if let Some(shown) = delivery.delivered {
            changes.push((shown.max(acked), -1));
        }
        changes.release(|it| it.0 < delivery.item.intended, &mut apply);
    }
    changes.finish(apply);
}

/// A send: its end, id and shard, whether it was served, and when the attempt that shows that was sent.
type Ended<'a> = (Nanos, u64, &'a str, bool, Nanos);

/// Returns the intervals in which a shard accepted no message, from the first failed send to the next accepted one.
fn unserved<'a>(system: &'a SystemView, until: Nanos) -> Vec<UnhealthyInterval> {
    let mut failing: BTreeMap<&str, Nanos> = BTreeMap::new();
    let mut last_accepted: BTreeMap<&str, Nanos> = BTreeMap::new();
    let mut found = Vec::new();
    let interval = |shard: &str, from: Nanos, to: Nanos| UnhealthyInterval {
        from,
        to: to.max(from),
        reason: format!(
            "no message was accepted by {}",
            if shard.is_empty() { "the service" } else { shard }
        ),
    };
    let mut add = |(_, _, shard, is_served, sent): Ended<'a>| {
        let last = last_accepted.entry(shard).or_default();
        if !is_served {
            // Ignore a failure that was sent before the last accepted message.
            if sent > *last {
                failing.entry(shard).or_insert(sent);
            }
            return;
        }
        *last = sent.max(*last);
        if let Some(from) = failing.remove(shard) {
            found.push(interval(shard, from, sent));
        }
    };
    let mut ended = Reorder::<Ended<'a>>::default();
    for op in system.writes().filter(|op| op.class == Class::Send) {
        let sent = if op.served() { op.decided_sent } else { op.sent };
        ended.push((op.done, op.id, op.shard, op.served(), sent));
        ended.release(|it| it.0 < op.intended, &mut add);
    }
    ended.finish(add);
    found.extend(failing.into_iter().map(|(shard, from)| interval(shard, from, until)));
    found
}
