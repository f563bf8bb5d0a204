//! The order in which each observer saw a log, for the ordering checkers.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{LookupMap, LookupSet, Nanos},
    history::{ID_SET, Name, ReadBack, SystemView},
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
pub(crate) fn on_devices<'a>(system: &'a SystemView) -> Vec<Order<'a>> {
    // One pass in time order reads memory sequentially, unlike a pass for each device.
    let mut arrivals: LookupMap<(&Name, u64, u32), Vec<_>> = LookupMap::default();
    for shown in system.delivered.iter().filter(|it| !it.repeated_on_wire) {
        if let Some(item) = shown.item {
            let own = arrivals.entry((&shown.log, shown.user, shown.device)).or_default();
            own.push((shown.at, shown.sequence, item));
        }
    }
    let mut seen = LookupSet::default();
    let order = |((log, user, device), mut arrivals): ((&'a Name, _, _), Vec<(Nanos, u64, u64)>)| {
        arrivals.sort_by_key(|(at, sequence, _)| (*at, *sequence));
        seen.clear();
        let items = arrivals.iter().filter(|(.., item)| seen.insert(*item));
        Order {
            log,
            observer: describe::device(user, device),
            items: items.map(|(at, _, item)| (*item, *at)).collect(),
        }
    };
    BTreeMap::from_iter(arrivals).into_iter().map(order).collect()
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
