//! Checks that former and future group members receive nothing, and cannot read the group, while they are not members.
//! Membership comes from the group's log, which orders joins and leaves with the messages.

use std::collections::BTreeSet;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Review, describe, register_checker},
    window::{History, Item, SystemView},
};

use crate::history::{Answer, Membership, Memberships, Notice, QueryResult, memberships};

pub(crate) struct MembershipLeak;

register_checker!(MembershipLeak);

impl Checker for MembershipLeak {
    fn name(&self) -> &'static str {
        "membership-leak"
    }

    fn description(&self) -> &'static str {
        "a user receives nothing from a group before joining or after leaving it"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user received anything from a group with a complete final read");
        let memberships = memberships(system);

        check_notifications(system, &memberships, tally);
        check_queries(system, &memberships, tally);
    }

    fn review<'a>(&self, _: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        if group_logs(system).is_empty() {
            return None;
        }
        Some(Review::of_operations(
            memberships(system),
            |memberships, finished, tally| {
                if let Some(item) = finished.write.as_ref().filter(|it| it.group) {
                    check_message(system, memberships, item, tally);
                }
            },
            |_, _| {},
        ))
    }
}

fn check_message(system: &SystemView, memberships: &Memberships, item: &Item<'_>, tally: &mut CheckAccumulator) {
    for shown in system.arrivals_of(item) {
        let Some(group) = memberships.get(item.log.as_str()) else {
            tally.inconclusive(|| {
                format!(
                    "the membership of {} is unknown: it has no complete final read",
                    item.log
                )
            });
            continue;
        };
        // `cross-user-leak` covers users who were never members.
        if !group.was_member(shown.device.user) {
            continue;
        }
        tally.add_assertions(1);
        // Prefer the log's position, because the stream's may itself be wrong.
        let position = item.position.unwrap_or(shown.position);
        if group.span(shown.device.user, position).is_none() {
            tally.violated(shown.at, || {
                format!(
                    "{} at position {position} was delivered to {} at {} (group membership of user {}: {})",
                    describe::message(item),
                    describe::device(shown.device.user, shown.device.device),
                    describe::timestamp(shown.at),
                    shown.device.user,
                    membership_spans(group, shown.device.user)
                )
            });
        }
    }
}

/// Checks that a membership change is sent only to members and to the users it affects.
fn check_notifications(system: &SystemView, memberships: &Memberships, tally: &mut CheckAccumulator) {
    for notification in &system.notifications {
        let Some(Notice::Change { log, change }) = notification.notice.get() else {
            continue;
        };
        let Some(group) = memberships.get(log).filter(|group| group.was_member(notification.user)) else {
            continue;
        };
        tally.add_assertions(1);
        if group.span(notification.user, change.position).is_none() && !change.users.contains(&notification.user) {
            tally.violated(notification.at, || {
                format!(
                    "{} was notified at {} that user {} {} ({log}, position {}; group membership of user {}: {})",
                    describe::device(notification.user, notification.device),
                    describe::timestamp(notification.at),
                    change.actor,
                    change.kind.describe(),
                    change.position,
                    notification.user,
                    membership_spans(group, notification.user)
                )
            });
        }
    }
}

/// Checks that each reader was a member at the last position that its query result reports.
fn check_queries(system: &SystemView, memberships: &Memberships, tally: &mut CheckAccumulator) {
    for query in system.events::<QueryResult>() {
        let Answer::Log { log, last_position, .. } = &query.answer else {
            continue;
        };
        let Some(group) = memberships.get(log) else { continue };
        tally.add_assertions(1);
        if group.readable_span(query.user, *last_position).is_none() {
            tally.violated(query.ended, || {
                format!(
                    "user {} read {log} at {}, when it ended at position {last_position} (group membership: {})",
                    query.user,
                    describe::timestamp(query.ended),
                    membership_spans(group, query.user)
                )
            });
        }
    }
}

/// Describes the positions at which `user` was a member of the group.
pub(crate) fn membership_spans(group: &Membership, user: u64) -> String {
    let membership_spans: Vec<String> = group
        .spans(user)
        .iter()
        .map(|span| match span.left {
            Some(left) => format!("from {} to {left}", span.joined),
            None => format!("from {} on", span.joined),
        })
        .collect();
    if membership_spans.is_empty() {
        "never".to_owned()
    } else {
        membership_spans.join(" and ")
    }
}

/// Returns the logs of all groups to which a message was sent.
pub(crate) fn group_logs(system: &SystemView) -> BTreeSet<&str> {
    let in_groups = system.conversations().filter(|(.., is_group)| *is_group);
    in_groups.map(|(log, ..)| log.as_str()).collect()
}
