//! A uniform view of a device's stream, in which messages and notifications share one sequence.

use super::{Device, DeviceEvent, SystemView};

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

impl SystemView {
    /// Returns the stream entry for `event`, or `None` for a session event.
    #[must_use]
    pub fn entry(&self, event: DeviceEvent) -> Option<Entry> {
        match event {
            DeviceEvent::Delivered(index) => {
                let shown = &self.delivered[index as usize];
                Some(Entry {
                    connection: shown.connection,
                    incarnation: shown.incarnation,
                    sequence: shown.sequence,
                    repeated_on_wire: shown.repeated_on_wire,
                    item: shown.item,
                })
            }
            DeviceEvent::Notification(index) => {
                let notification = &self.notifications[index as usize];
                Some(Entry {
                    connection: notification.connection,
                    incarnation: notification.incarnation,
                    sequence: notification.sequence,
                    repeated_on_wire: notification.repeated_on_wire,
                    item: None,
                })
            }
            DeviceEvent::Session(_) => None,
        }
    }

    /// Returns the entries of a device's stream in arrival order.
    pub fn entries<'a>(&'a self, device: &'a Device) -> impl Iterator<Item = Entry> + 'a {
        device.timeline.iter().filter_map(|(_, event)| self.entry(*event))
    }
}
