//! Checks that all observers see a conversation in the same order (total order broadcast: Hadzilacos and Toueg, 1994).
//!
//! Each device is compared with the complete read or, without one, with the device that received the most messages. Reads
//! during the load are compared with the complete read.

use std::{cmp::Reverse, collections::BTreeMap};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::ID_SET,
};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, Review, describe},
    window::{Arrival, History, Input, Name, StoredRead, Stream, SystemView},
};

pub(crate) struct DivergentOrder;

impl Checker for DivergentOrder {
    fn name(&self) -> &'static str {
        "divergent-order"
    }

    fn description(&self) -> &'static str {
        "all observers see a conversation in the same order"
    }

    fn policy(&self) -> Policy {
        Requirement::Order.into()
    }

    /// Compares the devices with the final reads.
    fn monitor(&self) -> Option<Monitor> {
        // Per read and device, the latest arrival among the items so far.
        let mut latest: LookupMap<(usize, usize), (Nanos, u32, u64)> = LookupMap::default();
        Some(Monitor::new(move |input, _, system, tally| {
            let Input::Stored(found) = input else { return };
            let (Some(order), Some(item)) = (found.order.filter(|_| !system.streams.is_empty()), found.item) else {
                return;
            };
            let arrivals = found
                .write
                .as_ref()
                .map_or_else(|| system.arrivals_of_id(item), |it| system.arrivals_of(it));
            for it in arrivals.iter().filter(|it| it.is_first && it.log == found.log) {
                compare(
                    system,
                    it,
                    latest.entry((order, it.device.index)).or_default(),
                    &|| describe::observer(found),
                    tally,
                );
            }
        }))
    }

    /// Compares the reads during the load with the final reads.
    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no log was seen by two observers");
        let mut others: BTreeMap<&str, Vec<&StoredRead>> = BTreeMap::new();
        for read in system.other_reads().filter(|it| it.log != ID_SET) {
            others.entry(&read.log).or_default().push(read);
        }
        for (log, last) in system.final_reads() {
            if let Some(others) = others.get(log) {
                compare_reads(system, others, last, tally);
            }
        }
    }

    /// Compares the devices with each other, for the logs that have no final read.
    fn review<'a>(&self, _: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let finals = system.final_reads();
        let mut logs: BTreeMap<&Name, Vec<&Stream>> = BTreeMap::new();
        for stream in system.streams.iter().filter(|it| it.items > 0) {
            logs.entry(&stream.log).or_default().push(stream);
        }
        // For each log without a final read: the reference device, and when it received each item.
        let mut references = BTreeMap::new();
        for (log, streams) in logs {
            if streams.len() > 1 && !finals.contains_key(log.as_str()) {
                let devices = streams.iter().map(|it| (it.items, &system.devices[it.device]));
                let longest = devices.min_by_key(|(items, it)| (Reverse(*items), it.user, it.device));
                references.extend(longest.map(|(_, device)| (log, (device, Vec::new()))));
            }
        }
        if references.is_empty() {
            return None;
        }
        Some(Review::of_arrivals(
            references,
            |references, item, _| {
                for it in item.arrivals.iter().filter(|it| it.is_first) {
                    if let Some((_, order)) = references.get_mut(it.log).filter(|own| own.0.index == it.device.index) {
                        order.push((it.at, it.ordinal, it.item));
                    }
                }
            },
            move |references, tally| {
                for (log, (device, mut order)) in references {
                    order.sort_unstable();
                    let (mut latest, reference) =
                        (LookupMap::default(), || describe::device(device.user, device.device));
                    let arrivals = order.into_iter().flat_map(|it| system.arrivals_of_id(it.2));
                    for it in arrivals.filter(|it| it.is_first && it.log == log && it.device.index != device.index) {
                        compare(
                            system,
                            &it,
                            latest.entry(it.device.index).or_default(),
                            &reference,
                            tally,
                        );
                    }
                }
            },
        ))
    }
}

/// Takes the arrival of the next item of the reference order on one device, and the time, ordinal and item of the
/// `previous` one. They are out of order if the earlier item arrived later.
#[inline]
fn compare(
    system: &SystemView,
    next: &Arrival<'_>,
    previous: &mut (Nanos, u32, u64),
    reference: &dyn Fn() -> String,
    tally: &mut CheckAccumulator,
) {
    tally.add_assertions(1);
    let (at, ordinal, item) = std::mem::replace(previous, (next.at, next.ordinal, next.item));
    if (at, ordinal) > (next.at, next.ordinal) {
        let observer = || describe::device(next.device.user, next.device.device);
        tally.violated(at, || {
            reversed(system, &observer(), [next.item, item], at, &reference())
        });
    }
}

/// Compares reads with the final one. It leaves out the items that are not at their final position, which
/// `duplicate-stored` reports.
fn compare_reads(system: &SystemView, reads: &[&StoredRead], last: &StoredRead, tally: &mut CheckAccumulator) {
    let indexes: LookupMap<u64, usize> = last.ids().zip(0..).collect();
    for read in reads {
        let mut furthest: Option<(usize, u64)> = None;
        let in_place = read
            .items()
            .filter_map(|it| system.item(it.item?).filter(|item| item.position == Some(it.position)));
        for (index, item) in in_place.filter_map(|it| Some((*indexes.get(&it.item)?, it.item))) {
            tally.add_assertions(1);
            if let Some((_, before)) = furthest.filter(|(max_index, _)| index < *max_index) {
                tally.violated(read.ended, || {
                    reversed(
                        system,
                        &describe::read(read.began),
                        [before, item],
                        read.ended,
                        &describe::read(last.began),
                    )
                });
            } else {
                furthest = Some((index, item));
            }
        }
    }
}

fn reversed(system: &SystemView, observer: &str, items: [u64; 2], at: Nanos, reference: &str) -> String {
    let ([first, second], at) = (
        items.map(|it| describe::message_by_id(system, it)),
        describe::timestamp(at),
    );
    format!("{observer} received {first} before {second} at {at}, but {reference} has them in the opposite order")
}
