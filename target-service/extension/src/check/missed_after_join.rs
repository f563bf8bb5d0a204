//! Checks that a new group member receives the first message after joining. The group's log orders joins and messages,
//! so this applies however short the gap between them.

use std::collections::BTreeMap;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, DeliveryIndex, DeliveryStatus, describe, register_checker},
    window::{CommitStatus, History, SystemView},
};

use super::membership_leak::{group_logs, membership_spans};
use crate::history::memberships;

pub(crate) struct MissedAfterJoin;

register_checker!(MissedAfterJoin);

impl Checker for MissedAfterJoin {
    fn name(&self) -> &'static str {
        "missed-after-join"
    }

    fn description(&self) -> &'static str {
        "a new group member receives the first message after joining"
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was sent to a group after a user joined it");
        let mut message_positions: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        if group_logs(system).is_empty() {
            return;
        }
        for item in system
            .items()
            .filter(|item| item.group && item.commit_status == CommitStatus::Committed)
        {
            message_positions.entry(item.log).or_default().extend(item.position);
        }
        for positions in message_positions.values_mut() {
            positions.sort_unstable();
        }
        if message_positions.is_empty() {
            return;
        }
        let memberships = memberships(system);
        let index = DeliveryIndex::of(history, system);
        for delivery in system.deliveries().filter(|it| it.is_due()) {
            let item = &delivery.item;
            let Some(group) = item.group.then(|| memberships.get(item.log.as_str())).flatten() else {
                continue;
            };
            let Some(position) = item.position else { continue };
            let Some(span) = group.span(delivery.user, position) else {
                continue;
            };
            let positions = message_positions.get(item.log.as_str()).map_or(&[][..], Vec::as_slice);
            let first = positions.partition_point(|at| *at <= span.joined);
            if positions.get(first) != Some(&position) {
                continue;
            }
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
