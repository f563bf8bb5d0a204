//! Checks that the status page neither reports all clear nor stops answering while the service is unhealthy. Both are
//! common in real outages; the exact rules are specific to firedrill.
//!
//! Actual health is derived from the clients: open sessions, undelivered acknowledged messages, and whether each shard
//! accepted sends. The page has [`DETECTION_GRACE`] to detect a problem, but no grace period for reporting all clear
//! early.

use std::{collections::BTreeMap, time::Duration};

use firedrill_check::{CheckAccumulator, Checker, describe, register_checker};
use firedrill_core::{
    base::Nanos,
    history::{Class, History, Phase, SessionChange, SystemView},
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

/// Returns the intervals in which a running count was out of bounds. `changes` lists the increments with their times,
/// and `out_of_bounds` tests the count.
fn sweep(
    mut changes: Vec<(Nanos, i64)>,
    until: Nanos,
    mut out_of_bounds: impl FnMut(i64) -> bool,
    reason: &str,
) -> Vec<UnhealthyInterval> {
    changes.sort_unstable();
    let (mut count, mut since, mut found) = (0, None, Vec::new());
    let mut interval = |from: Nanos, to: Nanos| {
        if from < to {
            let reason = reason.to_owned();
            found.push(UnhealthyInterval { from, to, reason });
        }
    };
    for (at, change) in changes.into_iter().take_while(|(at, _)| *at <= until) {
        count += change;
        match (out_of_bounds(count), since) {
            (true, None) => since = Some(at),
            (false, Some(from)) => {
                interval(from, at);
                since = None;
            }
            _ => {}
        }
    }
    if let Some(from) = since {
        interval(from, until);
    }
    found
}

/// Returns the intervals in which too many sessions were disconnected, relative to the peak so far.
fn sessions_missing(system: &SystemView, until: Nanos) -> Vec<UnhealthyInterval> {
    let mut connected: BTreeMap<u64, bool> = BTreeMap::new();
    let mut changes = Vec::new();
    for event in &system.sessions {
        let now = match event.change {
            SessionChange::Connected { .. } => true,
            SessionChange::Lost { .. } | SessionChange::Fenced => false,
            SessionChange::Current { .. } | SessionChange::Paused | SessionChange::Resumed => continue,
        };
        if connected.insert(event.session, now).unwrap_or(false) != now {
            changes.push((event.at, if now { 1 } else { -1 }));
        }
    }
    let mut max_connected = 0_i64;
    let missing = |count: i64| {
        max_connected = max_connected.max(count);
        u64::try_from(count).unwrap_or(0) * 1000 < u64::try_from(max_connected).unwrap_or(0) * SESSIONS_PER_MILLE
    };
    sweep(changes, until, missing, "sessions had not reconnected")
}

/// Returns the intervals in which the backlog of acknowledged messages was above its normal level.
fn undelivered(history: &History, system: &SystemView, until: Nanos) -> Vec<UnhealthyInterval> {
    let mut changes = Vec::new();
    for delivery in system.deliveries() {
        let Some(acked) = delivery.item.acked else { continue };
        changes.push((acked, 1));
        if let Some(shown) = delivery.delivered {
            changes.push((shown.max(acked), -1));
        }
    }
    let normal_backlog = match history.phases.window(Phase::Steady, history.ended) {
        Some((from, to)) => peak(&changes, from, to),
        None => 0,
    };
    let normal_backlog = NORMAL_BACKLOG_MIN.max(normal_backlog.saturating_mul(2));
    sweep(
        changes,
        until,
        |count| count > normal_backlog,
        "acknowledged messages were not delivered",
    )
}

/// Returns the maximum of a running count between `from` and `to`.
fn peak(changes: &[(Nanos, i64)], from: Nanos, to: Nanos) -> i64 {
    let mut changes = changes.to_vec();
    changes.sort_unstable();
    let (mut count, mut peak) = (0, 0);
    for (at, change) in changes {
        count += change;
        if at >= from && at <= to {
            peak = peak.max(count);
        }
    }
    peak
}

/// Returns the intervals in which a shard accepted no message, from the first failed send to the next accepted one.
fn unserved(system: &SystemView, until: Nanos) -> Vec<UnhealthyInterval> {
    let mut failing: BTreeMap<&str, Nanos> = BTreeMap::new();
    let mut last_accepted: BTreeMap<&str, Nanos> = BTreeMap::new();
    let mut found = Vec::new();
    let mut operations: Vec<_> = system.operations.iter().filter(|op| op.class == Class::Send).collect();
    operations.sort_by_key(|op| (op.done, op.id));
    let interval = |shard: &str, from: Nanos, to: Nanos| UnhealthyInterval {
        from,
        to: to.max(from),
        reason: format!(
            "no message was accepted by {}",
            if shard.is_empty() { "the service" } else { shard }
        ),
    };
    for op in operations {
        let shard = op.shard.as_str();
        let last = last_accepted.entry(shard).or_default();
        if !op.served() {
            // Ignore a failure that was sent before the last accepted message.
            if op.sent > *last {
                failing.entry(shard).or_insert(op.sent);
            }
            continue;
        }
        *last = op.decided_sent.max(*last);
        if let Some(from) = failing.remove(shard) {
            found.push(interval(shard, from, op.decided_sent));
        }
    }
    found.extend(failing.into_iter().map(|(shard, from)| interval(shard, from, until)));
    found
}
