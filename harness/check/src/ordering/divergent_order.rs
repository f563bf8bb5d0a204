//! Checks that all observers see a conversation in the same order (total order broadcast: Hadzilacos and Toueg, 1994).
//!
//! Each device is compared with the complete read or, without one, with the device that received the most messages.

use std::cmp::Reverse;

use firedrill_core::history::{History, SystemView};

use crate::{
    CheckAccumulator, Checker, describe,
    item_table::ItemSequence,
    ordering::order::{self, Observer, Order},
};

pub(crate) struct DivergentOrder;

impl Checker for DivergentOrder {
    fn name(&self) -> &'static str {
        "divergent-order"
    }

    fn description(&self) -> &'static str {
        "all observers see a conversation in the same order"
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
    }
}

fn compare(
    system: &SystemView,
    device: &Order<'_, ()>,
    (reference, indexes): (Observer, &ItemSequence<'_>),
    tally: &mut CheckAccumulator,
) {
    let mut furthest: Option<(usize, u64)> = None;
    for seen in &device.items {
        let Some(index) = indexes.index_of(seen.item) else {
            continue;
        };
        tally.add_assertions(1);
        if let Some((_, before)) = furthest.filter(|(max_index, _)| index < *max_index) {
            tally.violated(seen.at, || {
                format!(
                    "{} received {} before {} at {}, but {reference} has them in the opposite order",
                    device.observer,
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
