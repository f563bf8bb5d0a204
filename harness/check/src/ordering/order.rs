//! The order in which each observer saw a log, for the ordering checkers.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{LookupSet, Nanos},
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

/// Returns the delivery order of each log on each device, sorted by log and device.
pub(crate) fn on_devices(system: &SystemView) -> Vec<Order<'_>> {
    let (mut orders, mut seen) = (Vec::new(), LookupSet::default());
    for ((user, device), known) in &system.devices {
        let mut by_log: BTreeMap<&str, Vec<(u64, Nanos)>> = BTreeMap::new();
        for shown in system.delivered_to(known) {
            by_log
                .entry(&shown.log)
                .or_default()
                .extend(shown.item.map(|item| (item, shown.at)));
        }
        for (log, mut items) in by_log.into_iter().filter(|(_, items)| !items.is_empty()) {
            seen.clear();
            items.retain(|(item, _)| seen.insert(*item));
            let observer = describe::device(*user, *device);
            orders.push(Order { log, observer, items });
        }
    }
    orders.sort_by_key(|order| order.log);
    orders
}

/// Returns the order of a complete read.
pub(crate) fn of_read<'a>(log: &'a str, read: &ReadBack) -> Order<'a> {
    let mut seen = LookupSet::default();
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
