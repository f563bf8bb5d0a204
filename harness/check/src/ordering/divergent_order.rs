//! Checks that all observers see a conversation in the same order (total order broadcast: Hadzilacos and Toueg, 1994).
//!
//! Each device is compared with the complete read or, without one, with the device that received the most messages.

use std::collections::BTreeMap;

use firedrill_core::{
    base::LookupMap,
    history::{History, SystemView},
};

use crate::{
    CheckAccumulator, Checker, describe,
    ordering::order::{self, Order},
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
        let devices = order::on_devices(system);
        let mut references: BTreeMap<&str, Order<'_>> = system
            .final_reads()
            .into_iter()
            .map(|(log, read)| (log, order::of_read(log, read)))
            .collect();
        for device in &devices {
            let read = references
                .get(device.log)
                .is_some_and(|r| r.observer.starts_with("the read"));
            let shorter = references
                .get(device.log)
                .is_none_or(|r| r.items.len() < device.items.len());
            if !read && shorter {
                references.insert(
                    device.log,
                    Order {
                        log: device.log,
                        observer: device.observer.clone(),
                        items: device.items.clone(),
                    },
                );
            }
        }
        let indexes: BTreeMap<&str, LookupMap<u64, usize>> = references
            .iter()
            .map(|(log, order)| {
                (
                    *log,
                    order.items.iter().zip(0..).map(|((item, _), n)| (*item, n)).collect(),
                )
            })
            .collect();
        for device in &devices {
            let Some((indexes, reference)) = indexes.get(device.log).zip(references.get(device.log)) else {
                continue;
            };
            if reference.observer == device.observer {
                continue;
            }
            let mut furthest: Option<(usize, u64)> = None;
            for (item, at) in &device.items {
                let Some(index) = indexes.get(item) else { continue };
                tally.add_assertions(1);
                if let Some((_, before)) = furthest.filter(|(max_index, _)| index < max_index) {
                    tally.violated(*at, || {
                        let (earlier, later) = (
                            describe::message_by_id(system, before),
                            describe::message_by_id(system, *item),
                        );
                        format!(
                            "{} received {earlier} before {later} at {}, but {} has them in the opposite order",
                            device.observer,
                            describe::timestamp(*at),
                            reference.observer
                        )
                    });
                } else {
                    furthest = Some((*index, *item));
                }
            }
        }
    }
}
