//! Iterates over every observation of a message: deliveries, reads by the harness and reads by clients.

use firedrill_core::{base::Nanos, history::SystemView};

use crate::describe;

/// One observation of a message body.
pub struct Sighting<'a> {
    /// When it was observed.
    pub at: Nanos,
    /// The item id found in the body, or `None` if the body was unreadable.
    pub item: Option<u64>,
    /// Hash of the body.
    pub hash: u64,
    /// The author reported by the system.
    pub author: u64,
    /// The log.
    pub log: &'a str,
    /// Position in the log.
    pub position: u64,
    /// The observing user, for deliveries and client reads.
    pub user: Option<u64>,
    device: u32,
    client_read: bool,
}

impl Sighting<'_> {
    /// Describes where and when the message was observed.
    pub fn describe(&self) -> String {
        let (log, position, at) = (self.log, self.position, describe::timestamp(self.at));
        match self.user {
            Some(user) => format!(
                "{} {} at {at} ({log}/{position})",
                if self.client_read { "read on" } else { "delivered to" },
                describe::device(user, self.device)
            ),
            None => format!("read at {at} ({log}/{position})"),
        }
    }
}

/// Returns every observation of a message in `system`.
pub fn all(system: &SystemView) -> impl Iterator<Item = Sighting<'_>> {
    let delivered = system.delivered.iter().map(|s| Sighting {
        at: s.at,
        item: s.item,
        hash: s.hash,
        author: s.author,
        log: &s.log,
        position: s.position,
        user: Some(s.user),
        device: s.device,
        client_read: false,
    });
    let read = system.read_chunks().flat_map(|(r, chunk)| {
        chunk.iter().map(|i| Sighting {
            at: r.ended,
            item: i.item,
            hash: i.hash,
            author: i.author,
            log: &r.log,
            position: i.position,
            user: None,
            device: 0,
            client_read: false,
        })
    });
    let client_reads = system.custom.iter().filter_map(|e| Some((e.client_read()?, e.at())));
    let by_clients = client_reads.flat_map(|(read, at)| {
        read.items.iter().map(move |i| Sighting {
            at,
            item: i.item,
            hash: i.hash,
            author: i.author,
            log: read.log,
            position: i.position,
            user: Some(read.user),
            device: read.device,
            client_read: true,
        })
    });
    delivered.chain(read).chain(by_clients)
}
