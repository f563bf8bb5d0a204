//! A uniform view of what devices experience. Messages and notifications share one sequence per device.

use std::iter::from_fn;

use super::{SessionChange, SystemView};
use crate::base::Nanos;

/// One entry of a device's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The number of the device's connection.
    pub connection: u32,
    /// The server's incarnation of the stream.
    pub incarnation: u64,
    /// Position in the stream.
    pub sequence: u64,
    /// Whether the device discarded it as a retransmission.
    pub repeated_on_wire: bool,
    /// The item id, or `None` for a notification or an unreadable message.
    pub item: Option<u64>,
}

/// An event on a device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DeviceEvent<'a> {
    /// A message or notification arrived.
    Entry(Entry),
    /// The session changed.
    Session(&'a SessionChange),
}

impl SystemView {
    /// Returns the events of all devices in time order, each with its account and device. At equal times, session changes
    /// come first, and entries follow in the order of their sequence numbers.
    pub fn device_events(&self) -> impl Iterator<Item = (Nanos, (u64, u32), DeviceEvent<'_>)> {
        let (mut sessions, mut messages, mut notifications) =
            (&self.sessions[..], &self.delivered[..], &self.notifications[..]);
        from_fn(move || {
            let message = messages.first().map(|it| (it.at, it.sequence));
            let notification = notifications.first().map(|it| (it.at, it.sequence));
            let is_message = message.is_some_and(|message| notification.is_none_or(|other| message <= other));
            let entry = if is_message { message } else { notification };
            if sessions
                .first()
                .is_some_and(|it| entry.is_none_or(|(at, _)| it.at <= at))
            {
                let it = sessions.split_off_first()?;
                Some((it.at, (it.user, it.device), DeviceEvent::Session(&it.change)))
            } else if is_message {
                let it = messages.split_off_first()?;
                let entry = Entry {
                    connection: it.connection,
                    incarnation: it.incarnation,
                    sequence: it.sequence,
                    repeated_on_wire: it.repeated_on_wire,
                    item: it.item,
                };
                Some((it.at, (it.user, it.device), DeviceEvent::Entry(entry)))
            } else {
                let it = notifications.split_off_first()?;
                let entry = Entry {
                    connection: it.connection,
                    incarnation: it.incarnation,
                    sequence: it.sequence,
                    repeated_on_wire: it.repeated_on_wire,
                    item: None,
                };
                Some((it.at, (it.user, it.device), DeviceEvent::Entry(entry)))
            }
        })
    }
}
