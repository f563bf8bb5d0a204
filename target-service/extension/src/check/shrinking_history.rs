//! Checks monotonic reads: a session keeps seeing what it saw before, across reconnects, log-ins, failovers and
//! migrations (Terry et al., Session Guarantees for Weakly Consistent Replicated Data, 1994). A conversation list
//! marked as not current may be stale.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Review, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::{base::Nanos, history::ReadItem};

use super::{marks::RunningMax, membership_leak::group_logs};
use crate::history::{Answer, Memberships, QueryResult, Thread, memberships};

pub(crate) struct ShrinkingHistory;

register_checker!(ShrinkingHistory);

/// The generator's session id, the user and the device.
type Session = (u64, u64, u32);

/// Per log, the positions that a session saw and when.
type SeenPositions<'a> = BTreeMap<&'a str, Vec<(Nanos, u64)>>;

impl Checker for ShrinkingHistory {
    fn name(&self) -> &'static str {
        "shrinking-history"
    }

    fn description(&self) -> &'static str {
        "a session keeps seeing everything that it saw before"
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no session queried anything that it had seen before");
    }

    fn review<'a>(&self, _: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let mut sessions: BTreeMap<Session, (Vec<&QueryResult>, SeenPositions<'_>)> = BTreeMap::new();
        // The stored marks are the harness's own query.
        for it in system
            .events::<QueryResult>()
            .filter(|it| !matches!(it.answer, Answer::StoredMarks { .. }))
        {
            sessions.entry((it.session, it.user, it.device)).or_default().0.push(it);
        }
        if sessions.is_empty() {
            return None;
        }
        Some(Review::of_arrivals(
            sessions,
            |sessions, item, _| {
                for it in item.arrivals.iter().filter(|it| !it.repeated_on_wire) {
                    if let Some((_, seen)) = sessions.get_mut(&(it.device.session, it.device.user, it.device.device)) {
                        seen.entry(it.log).or_default().push((it.at, it.position));
                    }
                }
            },
            |sessions, tally| {
                let (groups, memberships) = (group_logs(system), memberships(system));
                for (answers, mut seen) in sessions.into_values() {
                    check_lists(&mut seen, &answers, tally);
                    check_pages(&memberships, &groups, &answers, tally);
                }
            },
        ))
    }
}

/// Checks that each current conversation list covers all that the session received or listed before.
fn check_lists<'a>(seen: &mut SeenPositions<'a>, answers: &[&'a QueryResult], tally: &mut CheckAccumulator) {
    for told in answers {
        for thread in threads(told).into_iter().flatten() {
            seen.entry(&thread.log)
                .or_default()
                .push((told.ended, thread.last_position));
        }
    }
    let seen: BTreeMap<&str, RunningMax> = seen
        .iter_mut()
        .map(|(log, values)| (*log, RunningMax::of(std::mem::take(values))))
        .collect();
    for told in answers {
        // A paginated list may omit conversations.
        let Some(threads) = threads(told).filter(|_| matches!(told.answer, Answer::Threads { more: false, .. })) else {
            continue;
        };
        let listed: BTreeMap<&str, u64> = threads.iter().map(|it| (it.log.as_str(), it.last_position)).collect();
        for (log, seen) in &seen {
            let Some(before) = seen.before(told.began) else {
                continue;
            };
            tally.add_assertions(1);
            let now = listed.get(log).copied().unwrap_or(0);
            if now < before {
                tally.violated(told.ended, || {
                    format!(
                        "the conversation list of {} at {} has {log} ending at position {now}, but the device \
                         had already seen position {before}",
                        describe::device(told.user, told.device),
                        describe::timestamp(told.ended)
                    )
                });
            }
        }
    }
}

/// Returns the conversations if the result is a current conversation list.
fn threads(told: &QueryResult) -> Option<&[Thread]> {
    match &told.answer {
        Answer::Threads {
            current: true, threads, ..
        } => Some(threads),
        _ => None,
    }
}

/// Checks consecutive reads of each conversation.
fn check_pages(
    memberships: &Memberships,
    groups: &BTreeSet<&str>,
    answers: &[&QueryResult],
    tally: &mut CheckAccumulator,
) {
    let mut last: BTreeMap<&str, &QueryResult> = BTreeMap::new();
    for told in answers {
        let Answer::Log {
            log,
            last_position,
            items,
            ..
        } = &told.answer
        else {
            continue;
        };
        let Some(before) = last.get(log.as_str()).copied() else {
            last.insert(log, told);
            continue;
        };
        // Concurrent reads may be served in either order.
        if before.ended >= told.began {
            continue;
        }
        last.insert(log, told);
        let Answer::Log {
            last_position: ended_at,
            items: earlier,
            ..
        } = &before.answer
        else {
            continue;
        };
        // A user who rejoins sees only newer messages. Without a complete final read, the membership is unknown.
        let same_membership = match memberships.get(log) {
            Some(group) => group.readable_span(told.user, *ended_at) == group.readable_span(told.user, *last_position),
            None => !groups.contains(log.as_str()),
        };
        if !same_membership {
            continue;
        }
        tally.add_assertions(1);
        let gone = missing(earlier, items);
        if *last_position < *ended_at || gone.is_some() {
            tally.violated(told.ended, || {
                let what = gone.map_or_else(
                    || format!("it ended at {last_position} instead of {ended_at}"),
                    |item| format!("the message at position {} was gone", item.position),
                );
                format!(
                    "{} read {log} at {} and again at {}, and {what}",
                    describe::device(told.user, told.device),
                    describe::timestamp(before.ended),
                    describe::timestamp(told.ended)
                )
            });
        }
    }
}

/// Returns an item that the earlier page has and the later one lacks. Both are first pages, so they start at the same
/// position.
fn missing<'a>(earlier: &'a [ReadItem], later: &[ReadItem]) -> Option<&'a ReadItem> {
    let positions: BTreeSet<u64> = later.iter().map(|item| item.position).collect();
    earlier.iter().find(|item| !positions.contains(&item.position))
}
