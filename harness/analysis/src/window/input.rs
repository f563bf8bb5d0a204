//! What a [`HistoryBuilder`](super::HistoryBuilder) passes on to checkers.

use firedrill_core::{
    base::Nanos,
    history::{HarnessKind, Notification, Observed, Operation, ProcessEvent, SessionChange},
};

use super::{Delivery, Device, Item, LogicalOp, Name};

/// One step of a system's history. What devices experience comes in time order, and so do the samples and the process
/// events. At equal times, session changes come first, and entries follow in the order of their sequence numbers.
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// An attempt ended. These come at once, in the order recorded.
    Attempt {
        /// The attempt.
        event: &'a Operation,
        /// What is now known about its item, if it writes one.
        write: Option<&'a Item<'a>>,
        /// The number and the end of the operation's previous attempt.
        previous: Option<(u32, Nanos)>,
    },
    /// These operations are finished. Each operation comes once, in the order of the scheduled times, and several seconds
    /// after it was scheduled. The history's phases, faults and [`changes`](super::History::changes) are certain up to the end
    /// of its last attempt, except that a fault that has not been healed yet looks as if it needed no heal.
    Operations(&'a [LogicalOp<'a>]),
    /// These deliveries have arrived or never will. Each comes once, in the order of the scheduled times, and after the
    /// operation that sent its message.
    Deliveries(&'a [Delivery<'a>]),
    /// A message was delivered or read. This waits for the last attempt of its write.
    Seen(&'a SeenItem<'a>),
    /// An entry of a final read. Those of one log are in order. These come last, and each has been an [`Input::Seen`] before.
    Stored(&'a SeenItem<'a>),
    /// A notification arrived.
    Notification(&'a Device, &'a Notification),
    /// A session changed at this time.
    Session(Nanos, &'a Device, &'a SessionChange),
    /// A node's status was sampled.
    Observed(&'a Observed),
    /// A process changed state.
    Process(&'a ProcessEvent),
    /// The harness noted something. This is ordered with what devices experience.
    Harness(HarnessKind),
    /// The history is finished.
    End,
}

/// One observation of a message body.
#[derive(Clone, Copy, Debug)]
pub struct SeenItem<'a> {
    /// When it was observed. For a read, this is when it ended.
    pub at: Nanos,
    /// The item id found in the body, or `None` if the body was unreadable.
    pub item: Option<u64>,
    /// The item, if the run wrote it.
    pub write: Option<Item<'a>>,
    /// Hash of the body. Zero for [`Input::Stored`].
    pub hash: u64,
    /// The author reported by the system.
    pub author: u64,
    /// The log.
    pub log: &'a Name,
    /// Position in the log.
    pub position: u64,
    /// Who observed it.
    pub source: Source<'a>,
    /// If this is the item's first place in the order in which a device or a final read saw the log: a number that
    /// identifies that observer and log.
    pub order: Option<usize>,
}

/// How a message was observed.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// It was delivered.
    Delivery {
        /// The device.
        device: &'a Device,
        /// Its place in the device's stream.
        entry: Entry,
        /// When the device last accepted the item before.
        earlier: Option<Nanos>,
    },
    /// The harness read it.
    Read {
        /// When the read began.
        began: Nanos,
        /// Whether the read covers the whole log.
        is_full: bool,
        /// Whether an earlier entry of the read has the same item.
        is_repeat: bool,
    },
    /// This account and device read it.
    ClientRead(u64, u32),
}

/// One entry of a device's stream. Messages and notifications share one sequence.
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

impl SeenItem<'_> {
    /// Returns the observing account and device, for a delivery or a client's read.
    #[must_use]
    pub const fn observer(&self) -> Option<(u64, u32)> {
        match self.source {
            Source::Delivery { device, .. } => Some((device.user, device.device)),
            Source::ClientRead(user, device) => Some((user, device)),
            Source::Read { .. } => None,
        }
    }
}

impl<'a> Input<'a> {
    /// Returns the time, the device and the event, if this happened on a device's stream.
    #[inline]
    #[must_use]
    pub const fn on_device(&self) -> Option<(Nanos, &'a Device, DeviceEvent<'a>)> {
        match *self {
            Self::Seen(&SeenItem {
                at,
                source: Source::Delivery { device, entry, .. },
                ..
            }) => Some((at, device, DeviceEvent::Entry(entry))),
            Self::Notification(device, it) => {
                let entry = Entry {
                    connection: it.connection,
                    incarnation: it.incarnation,
                    sequence: it.sequence,
                    repeated_on_wire: it.repeated_on_wire,
                    item: None,
                };
                Some((it.at, device, DeviceEvent::Entry(entry)))
            }
            Self::Session(at, device, change) => Some((at, device, DeviceEvent::Session(change))),
            _ => None,
        }
    }
}
