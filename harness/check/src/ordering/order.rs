//! The order in which each observer saw a log, for the ordering checkers.

use std::{collections::BTreeMap, fmt};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{ID_SET, Name, SystemView},
};

use crate::{describe, item_table::ItemSequence};

/// The order in which one observer first saw the items of one log.
pub(crate) struct Order<'a, T> {
    pub(crate) log: &'a str,
    pub(crate) observer: Observer,
    pub(crate) items: Vec<Seen<T>>,
}

/// One item in an [`Order`].
pub(crate) struct Seen<T> {
    pub(crate) item: u64,
    /// For a read, this is when it ended.
    pub(crate) at: Nanos,
    /// What the checker needs to know about the item. It is copied here so that each order can be checked on its own.
    pub(crate) details: T,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observer {
    /// An account and its device.
    Device(u64, u32),
    /// A read, which began at this time.
    Read(Nanos),
}

impl fmt::Display for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Device(user, device) => f.write_str(&describe::device(user, device)),
            Self::Read(began) => write!(f, "the read at {}", describe::timestamp(began)),
        }
    }
}

/// Returns the delivery order of each log on each device, sorted by log and device.
pub(crate) fn on_devices<'a, T>(system: &'a SystemView, details: impl Fn(u64) -> T) -> Vec<Order<'a, T>> {
    let mut arrivals: LookupMap<(&Name, u64, u32), Vec<_>> = LookupMap::default();
    for shown in system.delivered.iter().filter(|it| !it.repeated_on_wire) {
        if let Some(item) = shown.item {
            let (at, details) = (shown.at, details(item));
            let own = arrivals.entry((&shown.log, shown.user, shown.device)).or_default();
            own.push(Seen { item, at, details });
        }
    }
    let order = |((log, user, device), items): ((&'a Name, _, _), _)| Order {
        log,
        observer: Observer::Device(user, device),
        items,
    };
    without_repeats(system, BTreeMap::from_iter(arrivals).into_iter().map(order))
}

/// Returns the order of each final read of an ordered log, sorted by log.
pub(crate) fn in_reads<T>(system: &SystemView, details: impl Fn(u64) -> T) -> Vec<Order<'_, T>> {
    let mut orders = BTreeMap::new();
    for (read, chunk) in system.final_read_chunks().filter(|(read, _)| read.log != ID_SET) {
        let order = orders.entry(&read.log).or_insert_with(|| Order {
            log: &read.log,
            observer: Observer::Read(read.began),
            items: Vec::with_capacity(read.items.len()),
        });
        let seen = |item| Seen {
            item,
            at: read.ended,
            details: details(item),
        };
        order.items.extend(chunk.iter().filter_map(|it| it.item).map(seen));
    }
    without_repeats(system, orders.into_values())
}

fn without_repeats<'a, T>(system: &SystemView, orders: impl Iterator<Item = Order<'a, T>>) -> Vec<Order<'a, T>> {
    let mut seen = ItemSequence::new(&system.items);
    let first_sightings = |mut order: Order<'a, T>| {
        seen.clear();
        order.items.retain(|it| seen.insert(it.item));
        order
    };
    orders.map(first_sightings).collect()
}
