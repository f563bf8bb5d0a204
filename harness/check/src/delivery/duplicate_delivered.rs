//! Checks that no message is delivered twice to one device. Retransmissions that the device discards do not count.

use std::collections::BTreeMap;

use firedrill_core::history::{History, SystemView};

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
        let mut first = BTreeMap::new();
        for shown in system.delivered.iter().filter(|s| !s.repeated_on_wire) {
            let Some(item) = shown.item else { continue };
            tally.add_assertions(1);
            if let Some((at, sequence)) = first.insert((item, shown.user, shown.device), (shown.at, shown.sequence)) {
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
