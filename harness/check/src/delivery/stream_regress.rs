//! Checks that a device's stream never goes back or changes the message at a sequence number (monotonic reads: Terry et
//! al., 1994). Each incarnation is a separate stream. A new connection may start with duplicates, which the device
//! discards, but nothing may repeat within one connection.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{LookupMap, LookupSet},
    history::{DeviceEvent, History, SystemView},
};

use crate::{CheckAccumulator, Checker, Policy, Requirement, describe};

pub(crate) struct StreamRegress;

impl Checker for StreamRegress {
    fn name(&self) -> &'static str {
        "stream-regress"
    }

    fn description(&self) -> &'static str {
        "a device's stream never goes back or changes an earlier entry"
    }

    fn policy(&self) -> Policy {
        Requirement::Cursors.into()
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
        let repeated = check_sequences(system, tally);
        if !repeated.is_empty() {
            check_contents(system, &repeated, tally);
        }
    }
}

/// An account, its device, an incarnation and a sequence number.
type Slot = (u64, u32, u64, u64);

#[derive(Default)]
struct Stream {
    /// The highest sequence of each incarnation.
    highest: BTreeMap<u64, u64>,
    /// The connection, incarnation and sequence of the last entry received.
    previous: Option<(u32, u64, u64)>,
}

/// Checks that sequence numbers increase. Returns the slots that a device may have received more than once.
fn check_sequences(system: &SystemView, tally: &mut CheckAccumulator) -> LookupSet<Slot> {
    let mut streams: LookupMap<(u64, u32), Stream> = LookupMap::default();
    let mut repeated = LookupSet::default();
    for (at, (user, device), event) in system.device_events() {
        let DeviceEvent::Entry(shown) = event else { continue };
        tally.add_assertions(1);
        let stream = streams.entry((user, device)).or_default();
        let last = stream.highest.entry(shown.incarnation).or_default();
        let previous = stream
            .previous
            .replace((shown.connection, shown.incarnation, shown.sequence));
        let previous = previous.filter(|it| (it.0, it.1) == (shown.connection, shown.incarnation));
        if let Some((.., before)) = previous.filter(|it| shown.sequence <= it.2) {
            tally.violated(at, || {
                format!(
                    "{} was sent sequence {} at {} after {before} on the same connection",
                    describe::device(user, device),
                    shown.sequence,
                    describe::timestamp(at)
                )
            });
        } else if !shown.repeated_on_wire && shown.sequence <= *last {
            tally.violated(at, || {
                format!(
                    "{} accepted sequence {} at {} after {last}",
                    describe::device(user, device),
                    shown.sequence,
                    describe::timestamp(at)
                )
            });
        }
        if shown.sequence <= *last {
            repeated.insert((user, device, shown.incarnation, shown.sequence));
        }
        *last = shown.sequence.max(*last);
    }
    repeated
}

/// Checks that each of the `repeated` slots always holds the same item.
fn check_contents(system: &SystemView, repeated: &LookupSet<Slot>, tally: &mut CheckAccumulator) {
    let mut items: LookupMap<Slot, Option<u64>> = LookupMap::default();
    for (at, (user, device), event) in system.device_events() {
        let DeviceEvent::Entry(shown) = event else { continue };
        let slot = (user, device, shown.incarnation, shown.sequence);
        if !repeated.contains(&slot) {
            continue;
        }
        let before = *items.entry(slot).or_insert(shown.item);
        if before != shown.item {
            tally.violated(at, || {
                let name = |item: Option<u64>| {
                    item.map_or_else(|| "no readable message".to_owned(), |i| format!("message {i}"))
                };
                format!(
                    "sequence {} of {} was {} and is {} at {}",
                    shown.sequence,
                    describe::device(user, device),
                    name(before),
                    name(shown.item),
                    describe::timestamp(at)
                )
            });
        }
    }
}
