//! The deliveries that a history expects: one per item and recipient device.

use super::{CommitStatus, Item, SystemView};
use crate::base::{Nanos, sort_nearly_sorted};

const NEVER: Nanos = Nanos(u64::MAX);

/// The expected delivery of one message to one device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Delivery<'a> {
    /// The message.
    pub item: &'a Item,
    /// The recipient.
    pub user: u64,
    /// The recipient's device.
    pub device: u32,
    /// The device's session in the generator.
    pub session: u64,
    /// When it was first delivered to the device.
    pub delivered: Option<Nanos>,
}

impl Delivery<'_> {
    /// Returns whether the message was committed, so that it must be delivered.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.item.commit_status == CommitStatus::Committed
    }
}

/// The stored form of all deliveries.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    rows: Vec<Row>,
    /// The user, device and session of each recipient, sorted.
    devices: Vec<(u64, u32, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    /// Indexes into the items and the devices.
    item: u32,
    device: u32,
    delivered: Nanos,
}

impl SystemView {
    /// Returns the expected deliveries, sorted by their scheduled send time, then by item, user and device.
    pub fn deliveries(&self) -> impl Iterator<Item = Delivery<'_>> + Clone {
        self.expected.rows.iter().map(|row| {
            let (user, device, session) = self.expected.devices[row.device as usize];
            Delivery {
                item: self.items.at(row.item),
                user,
                device,
                session,
                delivered: (row.delivered != NEVER).then_some(row.delivered),
            }
        })
    }

    pub(super) fn index_deliveries(&mut self) {
        let devices = self
            .devices
            .iter()
            .map(|((user, device), it)| (*user, *device, it.session));
        let devices: Vec<_> = devices.collect();
        let registered: Vec<_> = self.devices.values().map(|it| it.registered).collect();
        let mut order: Vec<u32> = (0..).take(self.items.values().len()).collect();
        sort_nearly_sorted(&mut order, |index| self.items.at(*index).intended);
        let (mut rows, mut rows_of_item) = (Vec::new(), vec![0..0; order.len()]);
        for index in order {
            let (item, first_row) = (self.items.at(index), rows.len());
            for user in item.recipients.iter() {
                let first = devices.partition_point(|it| it.0 < *user);
                let own = (first..devices.len()).take_while(|device| devices[*device].0 == *user);
                // A device that registered after the send may or may not be a recipient.
                let due = own.filter(|device| registered[*device].is_some_and(|at| at <= item.sent));
                rows.extend(due.map(|device| Row {
                    item: index,
                    device: super::index::narrow(device),
                    delivered: NEVER,
                }));
            }
            rows[first_row..].sort_by_key(|row| row.device);
            rows_of_item[index as usize] = first_row..rows.len();
        }
        for arrival in self.delivered.iter().filter(|it| !it.repeated_on_wire) {
            let Some(index) = arrival.item.and_then(|item| self.items.index_of(item)) else {
                continue;
            };
            let own = &mut rows[rows_of_item[index as usize].clone()];
            let key = |row: &Row| (devices[row.device as usize].0, devices[row.device as usize].1);
            let first = own.partition_point(|row| key(row) < (arrival.user, arrival.device));
            for row in own[first..]
                .iter_mut()
                .take_while(|row| key(row) == (arrival.user, arrival.device))
            {
                row.delivered = row.delivered.min(arrival.at);
            }
        }
        rows.shrink_to_fit();
        self.expected = Deliveries { rows, devices };
    }
}
