//! Checks that no message is delivered twice to one device. Retransmissions that the device discards do not count.

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, describe},
    window::{History, Input, Source, SystemView},
};

pub(crate) struct DuplicateDelivered;

impl Checker for DuplicateDelivered {
    fn name(&self) -> &'static str {
        "duplicate-delivered"
    }

    fn description(&self) -> &'static str {
        "a message is delivered to each device at most once"
    }

    fn policy(&self) -> Policy {
        Requirement::NoDuplicates.into()
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(Monitor::new(|input, _, system, tally| {
            let Input::Seen(seen_item) = input else { return };
            let Source::Delivery { device, entry, earlier } = seen_item.source else {
                return;
            };
            let Some(item) = entry.item.filter(|_| !entry.repeated_on_wire) else {
                return;
            };
            tally.add_assertions(1);
            if let Some(earlier) = earlier {
                tally.violated_by(system, item, seen_item.at, || {
                    format!(
                        "{} was delivered to {} at {} and again at {} (sequence {})",
                        describe::message_by_id(system, item),
                        describe::device(device.user, device.device),
                        describe::timestamp(earlier.min(seen_item.at)),
                        describe::timestamp(earlier.max(seen_item.at)),
                        entry.sequence
                    )
                });
            }
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
    }
}
