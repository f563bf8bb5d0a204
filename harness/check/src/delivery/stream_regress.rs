//! Checks that a device's stream never goes back or changes the message at a sequence number (monotonic reads: Terry et
//! al., 1994). Each incarnation is a separate stream. A new connection may start with duplicates, which the device
//! discards, but nothing may repeat within one connection.

use std::collections::BTreeMap;

use firedrill_core::{
    base::LookupMap,
    history::{History, SystemView},
};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct StreamRegress;

impl Checker for StreamRegress {
    fn name(&self) -> &'static str {
        "stream-regress"
    }

    fn description(&self) -> &'static str {
        "a device's stream never goes back or changes an earlier entry"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
        for ((user, device), known) in &system.devices {
            let mut last: BTreeMap<u64, u64> = BTreeMap::new();
            let mut items: LookupMap<(u64, u64), Option<u64>> = LookupMap::default();
            items.reserve(known.timeline.len());
            // The connection, incarnation and sequence of the last entry received.
            let mut previous: Option<(u32, u64, u64)> = None;
            for (at, event) in &known.timeline {
                let Some(shown) = system.entry(*event) else { continue };
                tally.add_assertions(1);
                let last = last.entry(shown.incarnation).or_default();
                let before = previous
                    .filter(|(connection, incarnation, _)| {
                        (*connection, *incarnation) == (shown.connection, shown.incarnation)
                    })
                    .map(|(_, _, sequence)| sequence);
                previous = Some((shown.connection, shown.incarnation, shown.sequence));
                if let Some(before) = before.filter(|before| shown.sequence <= *before) {
                    tally.violated(*at, || {
                        format!(
                            "{} was sent sequence {} at {} after {before} on the same connection",
                            describe::device(*user, *device),
                            shown.sequence,
                            describe::timestamp(*at)
                        )
                    });
                } else if !shown.repeated_on_wire && shown.sequence <= *last {
                    tally.violated(*at, || {
                        format!(
                            "{} accepted sequence {} at {} after {last}",
                            describe::device(*user, *device),
                            shown.sequence,
                            describe::timestamp(*at)
                        )
                    });
                }
                *last = (*last).max(shown.sequence);
                let before = *items.entry((shown.incarnation, shown.sequence)).or_insert(shown.item);
                if before != shown.item {
                    tally.violated(*at, || {
                        let name = |item: Option<u64>| {
                            item.map_or_else(|| "no readable message".to_owned(), |i| format!("message {i}"))
                        };
                        format!(
                            "sequence {} of {} was {} and is {} at {}",
                            shown.sequence,
                            describe::device(*user, *device),
                            name(before),
                            name(shown.item),
                            describe::timestamp(*at)
                        )
                    });
                }
            }
        }
    }
}
