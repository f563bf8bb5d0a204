//! Checks that a message also reaches its sender's other devices, so that all devices of an account show the same
//! history.

use crate::{
    checks::{
        CheckAccumulator, Checker, Policy, Requirement, describe,
        durability::delivery_status::{DeliveryIndex, DeliveryStatus},
    },
    window::{History, SystemView},
};

pub(crate) struct OwnDeviceStaleness;

impl Checker for OwnDeviceStaleness {
    fn name(&self) -> &'static str {
        "own-device-staleness"
    }

    fn description(&self) -> &'static str {
        "a message is delivered to its sender's other devices"
    }

    fn policy(&self) -> Policy {
        Requirement::NoLoss.into()
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no sender has a second device");
        let index = DeliveryIndex::of(history, system);
        tally.add_assertions(system.totals.due_to_sender);
        for delivery in system.missing_deliveries().filter(|it| it.is_to_sender()) {
            let item = &delivery.item;
            let status = index.status(delivery);
            let summary = || {
                format!(
                    "{} was never delivered to {}, which belongs to the sender",
                    describe::message(item),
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
