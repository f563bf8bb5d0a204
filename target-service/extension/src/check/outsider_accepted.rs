//! Checks that a group has at most 200 members and accepts messages only from members. The group's log orders joins,
//! leaves and messages, so it shows both.

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::history::Outcome;

use super::membership_leak::membership_spans;
use crate::history::{ChatSubject, memberships};

/// Maximum number of members in a group.
pub(crate) const MEMBERS_MAX: u64 = 200;

pub(crate) struct OutsiderAccepted;

register_checker!(OutsiderAccepted);

impl Checker for OutsiderAccepted {
    fn name(&self) -> &'static str {
        "outsider-accepted"
    }

    fn description(&self) -> &'static str {
        "a group has at most 200 members and accepts messages only from them"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no group has a complete final read or an acknowledged membership change");
        let memberships = memberships(system);
        for (log, read) in system.final_reads() {
            let Some(group) = memberships.get(log) else { continue };
            for found in read.items() {
                tally.add_assertions(1);
                if group.span(found.author, found.position).is_some() {
                    continue;
                }
                let item = found.item.and_then(|item| system.item(item));
                let at = item.map_or(read.ended, |item| item.known_committed_at());
                tally.violated(at, || {
                    let message = found
                        .item
                        .map_or_else(|| "a message".to_owned(), |item| describe::message_by_id(system, item));
                    format!(
                        "{message} from user {} is at position {} of {log} (sender's group membership: {})",
                        found.author,
                        found.position,
                        membership_spans(group, found.author)
                    )
                });
            }
            for (position, members) in group.counts() {
                tally.add_assertions(1);
                if members > MEMBERS_MAX {
                    tally.violated(read.ended, || {
                        format!("{log} has {members} members after position {position}; the limit is {MEMBERS_MAX}")
                    });
                }
            }
        }
        for attempt in system.attempts_with_subject().filter(|it| it.outcome == Outcome::Ok) {
            let Some(ChatSubject::Change {
                log,
                actor,
                members: Some(members),
                ..
            }) = attempt.subject.get()
            else {
                continue;
            };
            tally.add_assertions(1);
            if *members > MEMBERS_MAX {
                tally.violated(attempt.done, || {
                    format!(
                        "a response to user {actor} at {} reported {members} members in {log}; the limit is \
                         {MEMBERS_MAX}",
                        describe::timestamp(attempt.done)
                    )
                });
            }
        }
    }
}
