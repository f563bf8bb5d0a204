//! Buffers the outgoing messages of a loop iteration by peer. Messages to this node itself are looped back.

use std::collections::{BTreeMap, VecDeque};

use chat_state::env::Transport;
use firedrill_proto::chat::v1::{PeerMessage, RaftMessage, RaftMessageKind, TraceTag, peer_message::Message};

use crate::telemetry::entries::EntryTraces;

/// Maximum queued loopback messages. This is generous, since each shard has one batch in flight.
const LOCAL_MAX: usize = 4096;

/// The outgoing side of a node's event loop.
#[derive(Debug)]
pub(crate) struct Net {
    me: u64,
    out: BTreeMap<u64, Vec<PeerMessage>>,
    local: VecDeque<PeerMessage>,
    /// Snapshot messages, which must be split into chunks first.
    snapshots: Vec<(u32, RaftMessage)>,
}

impl Net {
    pub(crate) const fn new(me: u64) -> Self {
        Self {
            me,
            out: BTreeMap::new(),
            local: VecDeque::new(),
            snapshots: Vec::new(),
        }
    }

    pub(crate) const fn me(&self) -> u64 {
        self.me
    }

    /// Queues a message for the next flush. Excess loopback messages are dropped, and their senders retry.
    pub(crate) fn send(&mut self, to: u64, shard: u32, message: Message) {
        self.send_traced(to, shard, message, Vec::new());
    }

    /// Like [`Net::send`], with the traces that the message is part of.
    pub(crate) fn send_traced(&mut self, to: u64, shard: u32, message: Message, traces: Vec<TraceTag>) {
        let message = PeerMessage {
            shard,
            message: Some(message),
            traces,
        };
        if to != self.me {
            self.out.entry(to).or_default().push(message);
        } else if self.local.len() < LOCAL_MAX {
            self.local.push_back(message);
        }
    }

    pub(crate) fn send_raft(&mut self, shard: u32, messages: Vec<RaftMessage>, traces: Option<&EntryTraces>) {
        for message in messages {
            if message.kind() == RaftMessageKind::Snapshot {
                self.snapshots.push((shard, message));
            } else {
                let tags = traces.map(|it| it.tags(&message.entries)).unwrap_or_default();
                self.send_traced(message.to, shard, Message::Raft(message), tags);
            }
        }
    }

    /// Takes the snapshot messages that replicas have queued.
    pub(crate) fn take_snapshots(&mut self) -> Vec<(u32, RaftMessage)> {
        std::mem::take(&mut self.snapshots)
    }

    /// Passes all messages for peers to the transport.
    pub(crate) fn flush(&mut self, transport: &dyn Transport) {
        for (to, messages) in std::mem::take(&mut self.out) {
            transport.send(to, messages);
        }
    }

    /// Takes the queued loopback messages.
    pub(crate) fn take_local(&mut self) -> VecDeque<PeerMessage> {
        std::mem::take(&mut self.local)
    }

    pub(crate) fn has_local(&self) -> bool {
        !self.local.is_empty()
    }
}
