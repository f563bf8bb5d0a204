//! Checks unread counts against the final read (derived state: Kleppmann, Designing Data-Intensive Applications,
//! chapter 11).
//!
//! The count must equal the number of other users' messages between the read mark and the last position in the list.
//! Once the service is idle, the list must also include every message addressed to the user.

use std::collections::BTreeMap;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Review, describe, register_checker},
    window::{CommitStatus, History, SystemView},
};
use firedrill_core::{base::Nanos, history::HarnessKind};

use super::marks::FinalLog;
use crate::history::{Answer, QueryResult, Thread, UNREAD_MAX};

pub(crate) struct UnreadCount;

register_checker!(UnreadCount);

impl Checker for UnreadCount {
    fn name(&self) -> &'static str {
        "unread-count"
    }

    fn description(&self) -> &'static str {
        "an unread count equals the number of unread messages from other users"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no unread count was reported for a conversation with a complete final read");
        if !system
            .events::<QueryResult>()
            .any(|it| matches!(it.answer, Answer::Threads { .. }))
        {
            return;
        }
        let final_logs = FinalLog::of(system);
        for query in system.events::<QueryResult>() {
            let Answer::Threads { threads, .. } = &query.answer else {
                continue;
            };
            for thread in threads {
                let Some(log) = final_logs.get(thread.log.as_str()) else {
                    tally.inconclusive(|| {
                        format!(
                            "the unread count of {} cannot be verified: it has no complete final read",
                            thread.log
                        )
                    });
                    continue;
                };
                tally.add_assertions(1);
                let others = log.count_from_others(query.user, thread.unread_after(), thread.last_position);
                let expected = others.min(UNREAD_MAX);
                if thread.marks.unread != expected {
                    tally.violated(query.ended, || {
                        format!(
                            "the list of user {} at {} shows {} unread messages in {}, but the read mark is {} \
                             and other users wrote {expected} from there to position {}",
                            query.user,
                            describe::timestamp(query.ended),
                            thread.marks.unread,
                            thread.log,
                            thread.unread_after(),
                            thread.last_position
                        )
                    });
                }
            }
        }
    }

    /// Checks that the lists taken while the service is idle are complete.
    fn review<'a>(&self, history: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let idle_since = system.last_arrival.max(history.load_end());
        let queries = system.events::<QueryResult>().filter(|it| it.began >= idle_since);
        let lists = Vec::from_iter(queries.filter_map(|query| match &query.answer {
            Answer::Threads {
                current: true,
                more: false,
                threads,
            } => Some((query, threads)),
            _ => None,
        }));
        if lists.is_empty() || history.has_event(HarnessKind::NotDrained) {
            return None;
        }
        Some(Review::of_operations(
            LastPositions::new(),
            |last, finished, _| {
                if let Some(item) = finished
                    .write
                    .as_ref()
                    .filter(|it| it.commit_status == CommitStatus::Committed)
                    && let Some(position) = item.position
                {
                    for user in item.recipients {
                        let known = last.entry(*user).or_default().entry(item.log).or_default();
                        *known = (*known).max(position);
                    }
                }
            },
            |last, tally| {
                for (query, threads) in lists {
                    check_list_complete(query.user, query.ended, threads, &last, tally);
                }
            },
        ))
    }
}

/// By user and log, the position of the last committed message addressed to that user.
type LastPositions<'a> = BTreeMap<u64, BTreeMap<&'a str, u64>>;

/// Checks that a list taken while the service is idle includes every message addressed to the user.
fn check_list_complete(
    user: u64,
    at: Nanos,
    threads: &[Thread],
    expected_positions: &LastPositions<'_>,
    tally: &mut CheckAccumulator,
) {
    let listed: BTreeMap<&str, u64> = threads.iter().map(|it| (it.log.as_str(), it.last_position)).collect();
    for (log, position) in expected_positions.get(&user).into_iter().flatten() {
        tally.add_assertions(1);
        let reached = listed.get(log).copied().unwrap_or(0);
        if reached < *position {
            tally.violated(at, || {
                format!(
                    "the list of user {user} at {}, after the drain, has {log} ending at position {reached}, \
                     but there is a message for that user at {position}",
                    describe::timestamp(at)
                )
            });
        }
    }
}
