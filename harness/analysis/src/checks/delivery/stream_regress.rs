//! Checks that a device's stream never goes back or changes the message at a sequence number (monotonic reads: Terry et
//! al., 1994). Each incarnation is a separate stream. A new connection may start with duplicates, which the device
//! discards, but nothing may repeat within one connection.

use std::collections::{BTreeMap, VecDeque};

use firedrill_core::base::Nanos;

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, delivery::PerDevice, describe},
    window::{Device, DeviceEvent, Entry, History, SystemView},
};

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

    fn monitor(&self) -> Option<Monitor> {
        let mut streams = PerDevice::<Stream>::default();
        Some(Monitor::new(move |input, _, _, tally| {
            if let Some((at, device, DeviceEvent::Entry(entry))) = input.on_device() {
                streams.of(device).check(at, device, entry, tally);
            }
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
    }
}

/// How many entries of a stream are remembered. A correct resume repeats far fewer.
const REMEMBERED: usize = 1024;

#[derive(Default)]
struct Stream {
    incarnations: BTreeMap<u64, Incarnation>,
    /// The connection, incarnation and sequence of the last entry received.
    previous: Option<(u32, u64, u64)>,
}

#[derive(Default)]
struct Incarnation {
    highest: u64,
    /// The sequence and item of the latest entries, sorted.
    recent: VecDeque<(u64, Option<u64>)>,
    /// The highest sequence that no longer fits there.
    forgotten: Option<u64>,
}

impl Stream {
    fn check(&mut self, at: Nanos, device: &Device, shown: Entry, tally: &mut CheckAccumulator) {
        let (name, time, sequence) = (
            || describe::device(device.user, device.device),
            || describe::timestamp(at),
            shown.sequence,
        );
        tally.add_assertions(1);
        let Incarnation {
            highest,
            recent,
            forgotten,
        } = self.incarnations.entry(shown.incarnation).or_default();
        let last = *highest;
        *highest = last.max(sequence);
        let previous = self.previous.replace((shown.connection, shown.incarnation, sequence));
        let previous = previous.filter(|it| (it.0, it.1) == (shown.connection, shown.incarnation));
        if let Some((.., before)) = previous.filter(|it| sequence <= it.2) {
            tally.violated(at, || {
                format!(
                    "{} was sent sequence {sequence} at {} after {before} on the same connection",
                    name(),
                    time()
                )
            });
        } else if !shown.repeated_on_wire && sequence <= last {
            tally.violated(at, || {
                format!("{} accepted sequence {sequence} at {} after {last}", name(), time())
            });
        }
        let place = match sequence > last {
            true => Err(recent.len()),
            false => recent.binary_search_by_key(&sequence, |it| it.0),
        };
        match place {
            Ok(place) if recent[place].1 != shown.item => tally.violated(at, || {
                let content = |item: Option<u64>| {
                    item.map_or_else(|| "no readable message".to_owned(), |i| format!("message {i}"))
                };
                let (was, is) = (content(recent[place].1), content(shown.item));
                format!("sequence {sequence} of {} was {was} and is {is} at {}", name(), time())
            }),
            Ok(_) => {}
            Err(_) if Some(sequence) <= *forgotten => tally.inconclusive(|| {
                format!(
                    "{} got sequence {sequence} again at {}, too far behind {last} to compare",
                    name(),
                    time()
                )
            }),
            Err(place) => recent.insert(place, (sequence, shown.item)),
        }
        if recent.len() >= REMEMBERED {
            *forgotten = recent.pop_front().map(|it| it.0);
        }
    }
}
