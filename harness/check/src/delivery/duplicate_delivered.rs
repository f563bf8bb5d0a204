//! Checks that no message is delivered twice to one device. Retransmissions that the device discards do not count.

use firedrill_core::{
    base::LookupMap,
    history::{History, SystemView},
};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct DuplicateDelivered;

impl Checker for DuplicateDelivered {
    fn name(&self) -> &'static str {
        "duplicate-delivered"
    }

    fn description(&self) -> &'static str {
        "a message is delivered to each device at most once"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
        for device in system.devices.values() {
            let mut first = LookupMap::default();
            for shown in system.delivered_to(device) {
                let Some(item) = shown.item else { continue };
                tally.add_assertions(1);
                if let Some((at, sequence)) = first.insert(item, (shown.at, shown.sequence)) {
                    tally.violated(shown.at, || {
                        let device = describe::device(shown.user, shown.device);
                        let message = describe::message_by_id(system, item);
                        format!(
                            "{message} was delivered to {device} at {} (sequence {sequence}) and again at {} \
                         (sequence {})",
                            describe::timestamp(at),
                            describe::timestamp(shown.at),
                            shown.sequence
                        )
                    });
                }
            }
        }
    }
}
