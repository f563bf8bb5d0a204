//! The order in which each observer saw a log, for the ordering checkers.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::Nanos,
    history::{ID_SET, ReadBack, SystemView},
};

use crate::describe;

/// The order in which one observer first saw the items of one log.
pub(crate) struct Order<'a> {
    pub(crate) log: &'a str,
    /// A description of the observer.
    pub(crate) observer: String,
    /// Item ids with the time each was seen. For a read, this is when the read ended.
    pub(crate) items: Vec<(u64, Nanos)>,
}

/// The set of items seen so far, and their first sightings in order.
type Sightings = (BTreeSet<u64>, Vec<(u64, Nanos)>);

/// Returns the delivery order of each log on each device.
pub(crate) fn on_devices(system: &SystemView) -> Vec<Order<'_>> {
    let mut orders: BTreeMap<(&str, u64, u32), Sightings> = BTreeMap::new();
    for ((user, device), known) in &system.devices {
        for shown in system.delivered_to(known) {
            let Some(item) = shown.item else { continue };
            let (seen, items) = orders.entry((&shown.log, *user, *device)).or_default();
            if seen.insert(item) {
                items.push((item, shown.at));
            }
        }
    }
    orders
        .into_iter()
        .map(|((log, user, device), (_, items))| Order {
            log,
            observer: describe::device(user, device),
            items,
        })
        .collect()
}

/// Returns the order of a complete read.
pub(crate) fn of_read<'a>(log: &'a str, read: &ReadBack) -> Order<'a> {
    let mut seen = BTreeSet::new();
    Order {
        log,
        observer: format!("the read at {}", describe::timestamp(read.began)),
        items: read
            .items
            .iter()
            .filter_map(|i| i.item)
            .filter(|item| seen.insert(*item))
            .map(|item| (item, read.ended))
            .collect(),
    }
}

/// Returns the orders of all devices and all final reads of ordered logs.
pub(crate) fn all(system: &SystemView) -> Vec<Order<'_>> {
    let mut orders = on_devices(system);
    let reads = system.final_reads().into_iter().filter(|(log, _)| *log != ID_SET);
    orders.extend(reads.map(|(log, read)| of_read(log, read)));
    orders
}
