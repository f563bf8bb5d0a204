//! What the switch remembers about TCP connections while a rule is set. The number of ports bounds each table.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use etherparse::TcpSlice;
use firedrill_core::base::Nanos;

use super::{addresses::Pair, frame::Frame};
use crate::{ReplyDrop, reply_drop::RequestScanner};

/// The sender of an older SYN has probably given up.
const SYN_AGE_MAX: Duration = Duration::from_secs(4);

/// The connections between two hosts that a limit has admitted, and which of their ends have sent a FIN.
#[derive(Default)]
pub(super) struct Admitted(BTreeMap<[u16; 2], [bool; 2]>);

impl Admitted {
    /// Follows a segment on the path `pair`. Returns false if it would open more than `max` connections, or carries
    /// data of a connection that was not admitted.
    pub(super) fn admits(&mut self, pair: Pair, tcp: &TcpSlice<'_>, max: u32) -> bool {
        let ports = ports(pair, tcp);
        if let Some(closed) = self.0.get_mut(&ports) {
            closed[usize::from(pair.0 < pair.1)] |= tcp.fin();
            if tcp.rst() || *closed == [true; 2] {
                self.0.remove(&ports);
            }
            return true;
        }
        if !tcp.syn() || tcp.ack() {
            return tcp.payload().is_empty();
        }
        let has_room = self.0.len() < max as usize;
        self.0.extend(has_room.then_some((ports, [false; 2])));
        has_room
    }

    /// Frees the slot of a connection that the switch has reset.
    pub(super) fn remove(&mut self, pair: Pair, tcp: &TcpSlice<'_>) {
        self.0.remove(&ports(pair, tcp));
    }
}

/// Returns the ports of a connection, in the same order for both of its directions.
fn ports((from, to): Pair, tcp: &TcpSlice<'_>) -> [u16; 2] {
    let (source, destination) = (tcp.source_port(), tcp.destination_port());
    if from < to {
        [source, destination]
    } else {
        [destination, source]
    }
}

/// The last segment of each connection that a rule dropped.
///
/// TCP doubles its retransmission timeout after each loss, so it can stay silent for as long again after the heal. Between
/// clients and nodes, that would count as the system's recovery time. Delivering these segments at the heal has the
/// effect of a retransmission at that moment.
#[derive(Default)]
pub(super) struct Dropped(BTreeMap<[u16; 2], (Option<Nanos>, Vec<u8>)>);

impl Dropped {
    pub(super) fn keep(&mut self, frame: &Frame<'_>, now: Nanos) {
        let Some(tcp) = frame.tcp() else { return };
        let ports = [tcp.source_port(), tcp.destination_port()];
        let only_acknowledges = tcp.payload().is_empty() && !(tcp.syn() || tcp.fin() || tcp.rst());
        if !(only_acknowledges && self.0.contains_key(&ports)) {
            let expires = tcp.syn().then(|| now.plus(SYN_AGE_MAX));
            self.0.insert(ports, (expires, frame.bytes.to_vec()));
        }
    }

    /// Removes all frames, and returns those that are worth delivering.
    pub(super) fn take(&mut self, now: Nanos) -> impl Iterator<Item = Vec<u8>> + use<> {
        let frames = std::mem::take(&mut self.0).into_values();
        frames.filter_map(move |(expires, bytes)| expires.is_none_or(|at| now < at).then_some(bytes))
    }
}

/// The requests on one path whose replies are to be dropped. Connections are keyed by the ports of a request.
#[derive(Default)]
pub(super) struct Requests {
    scanners: BTreeMap<[u16; 2], RequestScanner>,
    awaiting_reply: BTreeSet<[u16; 2]>,
    selected: u32,
}

impl Requests {
    /// Follows a segment that travels on the path.
    pub(super) fn follow(&mut self, tcp: &TcpSlice<'_>, rule: &ReplyDrop) {
        let ports = [tcp.source_port(), tcp.destination_port()];
        if tcp.syn() || tcp.rst() {
            self.scanners.remove(&ports);
            self.awaiting_reply.remove(&ports);
        } else if !tcp.payload().is_empty()
            && self.selected < rule.limit
            && self.scanners.entry(ports).or_default().selects(rule, tcp.payload())
        {
            self.selected += u32::from(self.awaiting_reply.insert(ports));
        }
    }

    /// Returns whether a segment on the opposite path is the reply to a selected request, and then forgets that request.
    pub(super) fn take_reply(&mut self, tcp: &TcpSlice<'_>) -> bool {
        !tcp.payload().is_empty() && self.awaiting_reply.remove(&[tcp.destination_port(), tcp.source_port()])
    }
}
