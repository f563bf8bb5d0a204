//! Checks that each acknowledged membership change is in the log at its reported position. A no-op change reports the
//! log's last position instead, so the membership at that position must match the request.

use std::collections::BTreeSet;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::history::Outcome;

use crate::history::{ChangeKind, ChatSubject, group_changes, memberships};

pub(crate) struct LostMembershipChange;

register_checker!(LostMembershipChange);

impl Checker for LostMembershipChange {
    fn name(&self) -> &'static str {
        "lost-membership-change"
    }

    fn description(&self) -> &'static str {
        "every acknowledged membership change is in the final read"
    }

    fn part_of(&self) -> Option<&'static str> {
        Some("lost-acked")
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        let memberships = memberships(system);
        let reads = system.final_reads();
        let mut stored: BTreeSet<(&str, u64, u64, u64)> = BTreeSet::new();
        for (log, read) in &reads {
            stored.extend(group_changes(read).map(|it| (*log, it.position, it.actor, it.client_id)));
        }
        for attempt in system.attempts_with_subject().filter(|it| it.outcome == Outcome::Ok) {
            let Some(ChatSubject::Change {
                log,
                change,
                actor,
                users,
                client_id,
                position: Some(position),
                ..
            }) = attempt.subject.get()
            else {
                continue;
            };
            let Some(group) = memberships.get(log).filter(|_| reads.contains_key(log.as_str())) else {
                tally.inconclusive(|| format!("{log} has membership changes but no complete final read"));
                continue;
            };
            tally.add_assertions(1);
            let recorded = stored.contains(&(log.as_str(), *position, *actor, *client_id));
            let actor_if_affected = (!matches!(change, ChangeKind::Add | ChangeKind::Remove)).then_some(actor);
            let mut affected = users.iter().chain(actor_if_affected);
            let already_applied = |user: &u64| group.readable_span(*user, *position).is_some() == change.adds_members();
            if !recorded && !affected.all(already_applied) {
                tally.violated(attempt.done, || {
                    format!(
                        "lost membership change: user {actor} {} ({log}), acknowledged {} at position {position}, \
                     is not in the complete read",
                        change.describe(),
                        describe::timestamp(attempt.done)
                    )
                });
            }
        }
    }
}
