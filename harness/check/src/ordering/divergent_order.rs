//! Checks that all observers see a conversation in the same order (total order broadcast: Hadzilacos and Toueg, 1994).
//!
//! Each device is compared with the complete read or, without one, with the device that received the most messages. Reads
//! during the load are compared with the complete read.

use std::{cmp::Reverse, collections::BTreeMap};

use firedrill_core::history::{History, ID_SET, ReadBack, SystemView};

use crate::{
    CheckAccumulator, Checker, Policy, Requirement, describe,
    item_table::ItemSequence,
    ordering::order::{self, Observer, Order, Seen},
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

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no log was seen by two observers");
        let (reads, mut indexes) = (system.final_reads(), ItemSequence::new(&system.items));
        for devices in order::on_devices(system, |_| ()).chunk_by(|a, b| a.log == b.log) {
            let reference = if let Some(read) = reads.get(devices[0].log) {
                indexes.reset(read.items.iter().filter_map(|it| it.item));
                Observer::Read(read.began)
            } else {
                let longest = devices.iter().min_by_key(|it| Reverse(it.items.len()));
                let longest = longest.unwrap_or(&devices[0]);
                indexes.reset(longest.items.iter().map(|it| it.item));
                longest.observer
            };
            for device in devices.iter().filter(|it| it.observer != reference) {
                compare(system, device, (reference, &indexes), tally);
            }
        }
        let mut others: BTreeMap<&str, Vec<&ReadBack>> = BTreeMap::new();
        for read in system.other_reads().filter(|it| it.log != ID_SET) {
            others.entry(&read.log).or_default().push(read);
        }
        for (log, others) in others {
            let Some(last) = reads.get(log) else { continue };
            indexes.reset(last.items.iter().filter_map(|it| it.item));
            for read in others {
                compare(
                    system,
                    &order_of(system, read),
                    (Observer::Read(last.began), &indexes),
                    tally,
                );
            }
        }
    }
}

/// Leaves out the items that are not at their final position, which `duplicate-stored` reports.
fn order_of<'a>(system: &SystemView, read: &'a ReadBack) -> Order<'a, ()> {
    let in_place = read.items.iter().filter_map(|found| {
        let item = system.items.get(&found.item?)?;
        (item.position == Some(found.position)).then_some(Seen {
            item: item.item,
            at: read.ended,
            details: (),
        })
    });
    Order {
        log: &read.log,
        observer: Observer::Read(read.began),
        items: in_place.collect(),
    }
}

fn compare(
    system: &SystemView,
    order: &Order<'_, ()>,
    (reference, indexes): (Observer, &ItemSequence<'_>),
    tally: &mut CheckAccumulator,
) {
    let mut furthest: Option<(usize, u64)> = None;
    for seen in &order.items {
        let Some(index) = indexes.index_of(seen.item) else {
            continue;
        };
        tally.add_assertions(1);
        if let Some((_, before)) = furthest.filter(|(max_index, _)| index < *max_index) {
            tally.violated(seen.at, || {
                format!(
                    "{} received {} before {} at {}, but {reference} has them in the opposite order",
                    order.observer,
                    describe::message_by_id(system, before),
                    describe::message_by_id(system, seen.item),
                    describe::timestamp(seen.at)
                )
            });
        } else {
            furthest = Some((index, seen.item));
        }
    }
}
