//! Devices, the messages that arrived on them, and the deliveries that a history expects: one per item and recipient
//! device.

use std::ops::Range;

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{CONSUMER, Delivered},
};
use smallvec::SmallVec;

use super::{
    CommitStatus, History, Item, Name, SystemView,
    operations::{OperationRow, until_steady_end},
    table::{Table, narrow},
};

/// One device.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Device {
    /// Its place in [`SystemView::devices`].
    pub index: usize,
    /// Its account.
    pub user: u64,
    /// Its number within the account.
    pub device: u32,
    /// Its session in the generator. The members of a consumer group are one device, which has the session of the first.
    pub session: u64,
    /// Whether it has opened a stream.
    pub(super) has_connected: bool,
    /// When the service certainly knew the device: its first acknowledged log-in or open stream.
    pub registered: Option<Nanos>,
    /// The time and [`Arrival::ordinal`] of its latest message.
    latest: (Nanos, u32),
    /// Whether that message was new to the device.
    pub(crate) is_latest_new: bool,
}

impl Device {
    /// Returns whether it must get an item that is addressed to its account. A device that registered after the send
    /// may or may not be a recipient.
    #[must_use]
    pub fn expects(&self, item: &Item<'_>) -> bool {
        self.registered.is_some_and(|at| at <= item.sent)
    }
}

/// What one device accepted of one log.
#[derive(Clone, Debug, PartialEq)]
pub struct Stream {
    /// The [`Device::index`].
    pub device: usize,
    /// The log.
    pub log: Name,
    /// The highest position.
    pub furthest: u64,
    /// The number of distinct items.
    pub items: u64,
}

/// The arrival of a readable message on a device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Arrival<'a> {
    /// The item id found in the body.
    pub item: u64,
    /// The device.
    pub device: &'a Device,
    /// When it arrived.
    pub at: Nanos,
    /// How many messages arrived on the device before it at that very time.
    pub ordinal: u32,
    /// The log that the service named.
    pub log: &'a Name,
    /// The position that the service named.
    pub position: u64,
    /// Whether the device discarded it as a retransmission.
    pub repeated_on_wire: bool,
    /// Whether the device accepted the item for the first time in this log.
    pub is_first: bool,
}

/// All arrivals of one item.
#[derive(Clone, Debug, Default)]
pub struct ArrivedItem<'a> {
    /// At least one arrival, in no particular order.
    pub arrivals: Vec<Arrival<'a>>,
    /// The log that the run wrote the item to. `None` if the run never wrote an item with this id.
    pub written_to: Option<&'a Name>,
}

/// The expected delivery of one message to one device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Delivery<'a> {
    /// The message.
    pub item: Item<'a>,
    /// The recipient.
    pub user: u64,
    /// The recipient's device.
    pub device: u32,
    /// The device's session in the generator.
    pub session: u64,
    /// When it was first delivered to the device.
    pub delivered: Option<Nanos>,
    /// See [`SystemView::is_promised`].
    is_promised: bool,
}

impl Delivery<'_> {
    /// Returns whether the message was committed, and has been or must be delivered.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.item.commit_status == CommitStatus::Committed && (self.is_promised || self.delivered.is_some())
    }
}

/// The time, position and log of a write. Those of its arrivals are stored as differences, which are small.
type Base = [u64; 3];

const REPEATED: u64 = 1;
const FIRST: u64 = 2;

/// The arrivals of one system.
#[derive(Clone, Debug, Default)]
pub(super) struct Arrivals {
    /// The item, the device, a count of that pair's arrivals, the three differences, the ordinal and flags.
    pub(super) rows: Table<8>,
    /// The devices of each account, sorted: the number and the index.
    accounts: LookupMap<u64, SmallVec<(u32, u32), 2>>,
    /// The index of each stream, by device and log.
    streams: LookupMap<(usize, u32), usize>,
}

/// What an arrival adds to the earlier ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Added {
    pub(super) device: usize,
    pub(super) log: u32,
    /// The index of its stream, if it is the item's first there.
    pub(super) first_in: Option<usize>,
    /// When the device last accepted the item before.
    pub(super) earlier: Option<Nanos>,
}

impl SystemView {
    /// Returns the device, after adding it if it is new.
    pub(super) fn add_device(&mut self, user: u64, device: u32, session: u64) -> &mut Device {
        let own = self.arrivals.accounts.entry(user).or_default();
        let place = own.binary_search_by_key(&device, |it| it.0).unwrap_or_else(|place| {
            let index = self.devices.len();
            own.insert(place, (device, narrow(index)));
            self.devices.push(Device {
                index,
                user,
                device,
                ..Device::default()
            });
            place
        });
        let known = &mut self.devices[own[place].1 as usize];
        if !known.has_connected {
            known.session = session;
        }
        known
    }

    pub(super) fn register_consumer(&mut self) {
        if self.guarantee.is_some() && self.operations.is_consumed {
            self.add_device(CONSUMER, 0, CONSUMER).registered = Some(Nanos(0));
        }
    }

    /// Returns the devices of an account, sorted by number.
    #[inline]
    pub fn devices_of(&self, user: u64) -> impl Iterator<Item = &Device> + Clone {
        let own = self.arrivals.accounts.get(&user).map_or(&[][..], |it| it);
        own.iter().map(|(_, index)| &self.devices[*index as usize])
    }

    /// Returns what a device accepted of a log of this system, if anything.
    #[must_use]
    pub fn stream(&self, user: u64, device: u32, log: &Name) -> Option<&Stream> {
        let device = self.devices_of(user).find(|it| it.device == device)?;
        Some(&self.streams[*self.arrivals.streams.get(&(device.index, log.id()))?])
    }

    fn base(&self, write: Option<&OperationRow>) -> Base {
        write.map_or([0; 3], |row| {
            let log = self.operations.routes[row.route as usize].log;
            [row.done.0, row.answered.unwrap_or(0), log.unwrap_or(0).into()]
        })
    }

    pub(super) fn add_arrival(&mut self, event: &Delivered) -> Added {
        let log = self.names.intern(&event.log).id();
        let device = self.add_device(event.user, event.device, event.session);
        let ordinal = if device.latest.0 == event.at {
            device.latest.1.saturating_add(1)
        } else {
            0
        };
        device.latest = (event.at, ordinal);
        let mut added = Added {
            device: device.index,
            log,
            first_in: None,
            earlier: None,
        };
        self.last_arrival = self.last_arrival.max(event.at);
        let mut is_first = !event.repeated_on_wire;
        if let Some(item) = event.item {
            let base = self.base(self.operations.write(item).as_ref());
            let (device, mut count) = (added.device as u64, 0);
            let [at, position, log] = [event.at.0, event.position, log.into()];
            let [at, position, log] = [
                at.wrapping_sub(base[0]),
                position.wrapping_sub(base[1]),
                log.wrapping_sub(base[2]),
            ];
            for row in self.arrivals.rows.latest_first(item, device) {
                count = count.max(row[2] + 1);
                if row[7] & REPEATED == 0 {
                    added.earlier.get_or_insert(Nanos(row[3].wrapping_add(base[0])));
                    is_first &= row[5] != log;
                    if !is_first {
                        break;
                    }
                }
            }
            let flags = (u64::from(event.repeated_on_wire) * REPEATED) | (u64::from(is_first) * FIRST);
            self.arrivals
                .rows
                .put([item, device, count, at, position, log, ordinal.into(), flags]);
        }
        self.devices[added.device].is_latest_new = is_first;
        if !event.repeated_on_wire {
            let index = *self.arrivals.streams.entry((added.device, log)).or_insert_with(|| {
                let log = self.names.at(log).clone();
                self.streams.push(Stream {
                    device: added.device,
                    log,
                    furthest: 0,
                    items: 0,
                });
                self.streams.len() - 1
            });
            added.first_in = event.item.and(is_first.then_some(index));
            let stream = &mut self.streams[index];
            stream.furthest = stream.furthest.max(event.position);
            stream.items += u64::from(added.first_in.is_some());
        }
        added
    }

    /// Keeps the arrivals of an item as they are while its write changes from `before` to `after`.
    pub(super) fn rebase_arrivals(&mut self, item: u64, before: Option<&OperationRow>, after: &OperationRow) {
        let mut rows = SmallVec::<_, 4>::new();
        self.arrivals.rows.for_id(item, |row| rows.push(row));
        for mut row in rows {
            let changes = self.base(before).into_iter().zip(self.base(Some(after)));
            for (value, (old, new)) in row[3..].iter_mut().zip(changes) {
                *value = value.wrapping_add(old).wrapping_sub(new);
            }
            self.arrivals.rows.put(row);
        }
    }

    #[inline]
    fn arrival(&self, [item, device, _, at, position, log, ordinal, flags]: [u64; 8], base: Base) -> Arrival<'_> {
        Arrival {
            item,
            device: &self.devices[narrow(device) as usize],
            at: Nanos(at.wrapping_add(base[0])),
            ordinal: narrow(ordinal),
            log: self.names.at(narrow(log.wrapping_add(base[2]))),
            position: position.wrapping_add(base[1]),
            repeated_on_wire: flags & REPEATED != 0,
            is_first: flags & FIRST != 0,
        }
    }

    /// Returns the arrivals of an item, in no particular order.
    #[inline]
    #[must_use]
    pub fn arrivals_of(&self, item: &Item<'_>) -> SmallVec<Arrival<'_>, 4> {
        let base = [item.decided.0, item.answered.unwrap_or(0), item.log.id().into()];
        let mut found = SmallVec::new();
        self.arrivals
            .rows
            .for_id(item.item, |row| found.push(self.arrival(row, base)));
        found
    }

    /// Like [`SystemView::arrivals_of`], for an id that the run may not have written.
    #[must_use]
    pub fn arrivals_of_id(&self, item: u64) -> SmallVec<Arrival<'_>, 4> {
        let (base, mut found) = (self.base(self.operations.write(item).as_ref()), SmallVec::new());
        self.arrivals
            .rows
            .for_id(item, |row| found.push(self.arrival(row, base)));
        found
    }

    /// Passes all arrivals to `each`, those of one item at a time.
    pub(crate) fn for_each_arrived_item<'a>(&'a self, mut each: impl FnMut(&ArrivedItem<'a>)) {
        let (mut item, mut base) = (ArrivedItem::default(), [0; 3]);
        for block in &self.arrivals.rows.blocks {
            block.for_each(|row| {
                if item.arrivals.first().is_some_and(|it| it.item != row[0]) {
                    each(&item);
                    item.arrivals.clear();
                }
                if item.arrivals.is_empty() {
                    let write = self.operations.write(row[0]);
                    base = self.base(write.as_ref());
                    item.written_to = write.map(|_| self.names.at(narrow(base[2])));
                }
                item.arrivals.push(self.arrival(row, base));
            });
        }
        if !item.arrivals.is_empty() {
            each(&item);
        }
    }

    /// Like [`SystemView::baseline_operations`], for the deliveries.
    pub(crate) fn baseline_deliveries(&self, history: &History) -> impl Iterator<Item = Delivery<'_>> {
        self.deliveries_in(until_steady_end(history))
    }

    /// Returns the expected deliveries in a range of scheduled send times, sorted by that time, then by item, user and device.
    pub(super) fn deliveries_in(&self, intended: Range<Nanos>) -> impl Iterator<Item = Delivery<'_>> + Clone {
        // Without devices, this would be a pass over all operations that finds nothing.
        let intended = if self.devices.is_empty() {
            Nanos(0)..Nanos(0)
        } else {
            intended
        };
        self.items_in(intended).flat_map(|item| self.deliveries_of(item))
    }

    /// Returns whether the system must store and deliver a committed item. A driver's sessions are promised only the
    /// acknowledged messages, unless the guarantee includes atomic fan-out.
    #[inline]
    #[must_use]
    pub fn is_promised(&self, item: &Item<'_>) -> bool {
        item.acked.is_some() || self.sessions.is_empty() || self.guarantee.is_none_or(|it| it.atomic_fan_out)
    }

    /// Returns the expected deliveries of one item, sorted by user and device.
    #[inline]
    pub fn deliveries_of<'a>(&'a self, item: Item<'a>) -> impl Iterator<Item = Delivery<'a>> + Clone {
        let mut due = SmallVec::<(&Device, Option<Nanos>), 4>::new();
        for user in item.recipients {
            due.extend(
                self.devices_of(*user)
                    .filter(|it| it.expects(&item))
                    .map(|it| (it, None)),
            );
        }
        let name = |device: &Device| (device.user, device.device);
        if !item.recipients.is_sorted() {
            due.sort_by_key(|it| name(it.0));
        }
        self.arrivals.rows.for_id(item.item, |row| {
            let (device, at) = (
                &self.devices[narrow(row[1]) as usize],
                Nanos(row[3].wrapping_add(item.decided.0)),
            );
            let first = due.partition_point(|it| name(it.0) < name(device));
            let own = due[first..].iter_mut().take_while(|it| it.0.index == device.index);
            for (_, delivered) in own.filter(|_| row[7] & REPEATED == 0) {
                *delivered = Some(delivered.map_or(at, |earlier| earlier.min(at)));
            }
        });
        let is_promised = self.is_promised(&item);
        due.into_iter().map(move |(device, delivered)| Delivery {
            is_promised,
            item,
            user: device.user,
            device: device.device,
            session: device.session,
            delivered,
        })
    }
}
