//! Checks the assumptions that other checkers rely on, like the assumptions check in etcd's robustness tests. A
//! violation is a harness problem, so it makes the run inconclusive but never fails it.
//!
//! - The system starts empty. Existing data would otherwise look like phantom writes.
//! - The attempts of an operation do not overlap. The generator could otherwise cause duplicates itself.
//! - A device has one stream at a time. Its cursor would otherwise be meaningless.
//!
//! Sends of one session may overlap: sender order is checked only if one was acknowledged before the other began.

use std::time::Duration;

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{Operation, Phase, SessionChange},
};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, describe},
    window::{History, Input, SystemView},
};

/// A timer may fire this much early.
const EARLY_MAX: Duration = Duration::from_millis(1);

pub(crate) struct Assumptions;

impl Checker for Assumptions {
    fn name(&self) -> &'static str {
        "assumptions"
    }

    fn description(&self) -> &'static str {
        "the run is valid: the system started empty, item ids are unique, attempts and streams do not overlap, \
         timestamps are ordered and the history is complete"
    }

    fn policy(&self) -> Policy {
        Policy {
            mandatory: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(Monitor::with_attempts(|input, _, _, tally| {
            if let Input::Attempt { event, previous, .. } = input {
                check_times(event, *previous, tally);
            }
        }))
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.add_assertions(1);
        if let Some(item) = system.item_conflict {
            tally.inconclusive(|| format!("two operations use the item id {item}"));
        }
        if let Some(item) = system.late_write {
            tally.inconclusive(|| {
                format!("message {item} was observed long before its write was recorded, so not every check covers it")
            });
        }
        let phases = history.phases.all();
        if let Some(pair) = phases.windows(2).find(|pair| pair[1].0 <= pair[0].0) {
            tally.inconclusive(|| format!("phase {:?} follows phase {:?}", pair[1].0, pair[0].0));
        }
        if history.phases.start(Phase::TearDown).is_none() {
            tally.inconclusive(|| "the history is truncated before the end of the run".to_owned());
        }
        empty_at_start(system, tally);
        one_stream_at_a_time(system, tally);
    }
}

/// Checks that no log entry predates the run.
fn empty_at_start(system: &SystemView, tally: &mut CheckAccumulator) {
    // An incremental read does not cover the start of the log.
    for read in system.reads.iter().filter(|read| read.is_full()) {
        let is_written = |item: Option<u64>| item.is_some_and(|it| system.is_stored(it) || system.item(it).is_some());
        let mut foreign = read.kept_items().filter(|it| !is_written(it.item)).peekable();
        if foreign.peek().is_none() {
            continue;
        }
        let first = read
            .items()
            .filter(|it| is_written(it.item))
            .map(|it| it.position)
            .min();
        if let Some(older) = foreign.find(|it| first.is_none_or(|first| it.position < first)) {
            tally.inconclusive(|| {
                format!(
                    "the system was not empty, or invented data: position {} of {} holds an item that this run \
                     did not write, ahead of all that it did write",
                    older.position, read.log
                )
            });
        }
    }
}

/// Checks that an attempt's times are in order, and that it follows the `previous` attempt's number and end.
fn check_times(attempt: &Operation, previous: Option<(u32, Nanos)>, tally: &mut CheckAccumulator) {
    if attempt.done < attempt.sent || attempt.sent.plus(EARLY_MAX) < attempt.intended {
        tally.inconclusive(|| {
            let [intended, sent, done] = [attempt.intended, attempt.sent, attempt.done].map(describe::timestamp);
            format!(
                "operation {} has timestamps out of order: scheduled {intended}, sent {sent}, done {done}",
                attempt.id
            )
        });
    }
    if let Some((number, done)) = previous.filter(|(number, done)| attempt.sent < *done || attempt.attempt <= *number) {
        tally.inconclusive(|| {
            format!(
                "overlapping attempts: attempt {} of operation {} was sent at {}, but attempt {number} ended at {}",
                attempt.attempt,
                attempt.id,
                describe::timestamp(attempt.sent),
                describe::timestamp(done)
            )
        });
    }
}

/// Checks that a device opens a stream only after losing the previous one.
fn one_stream_at_a_time(system: &SystemView, tally: &mut CheckAccumulator) {
    let mut open: LookupMap<(u64, u32, u64), u32> = LookupMap::default();
    for event in &system.sessions {
        // The sessions of a consumer group share a device.
        let device = (event.user, event.device, event.session);
        match event.change {
            SessionChange::Connected { connection, .. } => {
                if let Some(before) = open.insert(device, connection) {
                    tally.inconclusive(|| {
                        format!(
                            "{} opened stream {connection} at {} while stream {before} was still open",
                            describe::device(event.user, event.device),
                            describe::timestamp(event.at)
                        )
                    });
                    return;
                }
            }
            SessionChange::Lost { .. } | SessionChange::Fenced => {
                open.remove(&device);
            }
            _ => {}
        }
    }
}
