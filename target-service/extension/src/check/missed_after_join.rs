//! Checks that a new group member receives the first message after joining. The group's log orders joins and messages,
//! so this applies however short the gap between them.

use std::collections::BTreeMap;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, DeliveryIndex, DeliveryStatus, Review, describe, register_checker},
    window::{CommitStatus, Delivery, History, SystemView},
};

use super::membership_leak::{group_logs, membership_spans};
use crate::history::{Membership, memberships};

pub(crate) struct MissedAfterJoin;

register_checker!(MissedAfterJoin);

impl Checker for MissedAfterJoin {
    fn name(&self) -> &'static str {
        "missed-after-join"
    }

    fn description(&self) -> &'static str {
        "a new group member receives the first message after joining"
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was sent to a group after a user joined it");
    }

    fn review<'a>(&self, history: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        if group_logs(system).is_empty() {
            return None;
        }
        Some(Review::of_operations(
            GroupMessages::new(),
            |groups, finished, _| {
                if let Some(item) = finished
                    .write
                    .as_ref()
                    .filter(|it| it.group && it.commit_status == CommitStatus::Committed)
                {
                    groups
                        .entry(item.log)
                        .or_default()
                        .extend(item.position.map(|position| (position, item.item)));
                }
            },
            |groups, tally| {
                let (memberships, index) = (memberships(system), DeliveryIndex::of(history, system));
                for (log, mut messages) in groups {
                    messages.sort_unstable();
                    if let Some(group) = memberships.get(log) {
                        check_group(system, &index, group, &messages, tally);
                    }
                }
            },
        ))
    }
}

/// The position and the id of each committed message, by the log of its group.
type GroupMessages<'a> = BTreeMap<&'a str, Vec<(u64, u64)>>;

/// Checks the deliveries of the sorted `messages` of one group.
fn check_group(
    system: &SystemView,
    index: &DeliveryIndex<'_>,
    group: &Membership,
    messages: &[(u64, u64)],
    tally: &mut CheckAccumulator,
) {
    for &(position, id) in messages {
        let deliveries = system.item(id).into_iter().flat_map(|item| system.deliveries_of(item));
        for delivery in deliveries.filter(Delivery::is_due) {
            let Some(span) = group.span(delivery.user, position) else {
                continue;
            };
            let first = messages.get(messages.partition_point(|(at, _)| *at <= span.joined));
            if first.is_none_or(|(at, _)| *at != position) {
                continue;
            }
            let item = &delivery.item;
            tally.add_assertions(1);
            let status = index.status(delivery);
            let summary = || {
                format!(
                    "{} at position {position}, the first after user {} joined (group membership: {}), was \
                     never delivered to {}",
                    describe::message(item),
                    delivery.user,
                    membership_spans(group, delivery.user),
                    describe::device(delivery.user, delivery.device)
                )
            };
            if status.is_missing() {
                tally.violated(item.known_committed_at(), || {
                    format!("{}: {}", summary(), status.describe())
                });
            } else if status == DeliveryStatus::Unknown {
                tally.inconclusive(|| format!("{}, but not every node reports an empty backlog", summary()));
            }
        }
    }
}
