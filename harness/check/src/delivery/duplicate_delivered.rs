//! Checks that no message is delivered twice to one device. Retransmissions that the device discards do not count.

use std::collections::BTreeMap;

use firedrill_core::{
    base::LookupMap,
    history::{Arrival, History, SystemView},
};

use crate::{CheckAccumulator, Checker, Policy, Requirement, describe, item_table::ItemSequence};

pub(crate) struct DuplicateDelivered;

impl Checker for DuplicateDelivered {
    fn name(&self) -> &'static str {
        "duplicate-delivered"
    }

    fn description(&self) -> &'static str {
        "a message is delivered to each device at most once"
    }

    fn policy(&self) -> Policy {
        Requirement::ExactlyOnce.into()
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
        let mut devices: LookupMap<(u64, u32), Vec<(u64, &Arrival)>> = LookupMap::default();
        for shown in system.delivered.iter().filter(|it| !it.repeated_on_wire) {
            let own = devices.entry((shown.user, shown.device)).or_default();
            own.extend(shown.item.map(|item| (item, shown)));
        }
        let mut seen = ItemSequence::new(&system.items);
        for arrivals in BTreeMap::from_iter(devices).into_values() {
            seen.clear();
            // The latest arrival of each item in `seen`.
            let mut latest = Vec::new();
            for (item, shown) in arrivals {
                tally.add_assertions(1);
                let Some(index) = seen.index_of(item) else {
                    seen.insert(item);
                    latest.push(shown);
                    continue;
                };
                let before = std::mem::replace(&mut latest[index], shown);
                tally.violated(shown.at, || {
                    format!(
                        "{} was delivered to {} at {} (sequence {}) and again at {} (sequence {})",
                        describe::message_by_id(system, item),
                        describe::device(shown.user, shown.device),
                        describe::timestamp(before.at),
                        before.sequence,
                        describe::timestamp(shown.at),
                        shown.sequence
                    )
                });
            }
        }
    }
}
