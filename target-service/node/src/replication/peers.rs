//! Dispatches peer messages to replicas, outboxes and fast failover.

use chat_state::{chat::validate::OUTBOX_BYTES_MAX, consensus::Malformed, placement};
use firedrill_proto::chat::v1::{
    OutboxAck, OutboxBatch, PeerMessage, RaftMessage, RaftMessageKind, ShutdownNotice, TraceTag, peer_message::Message,
};
use prost::Message as _;

use crate::{
    admin::placement_replica::PlacementReplica,
    error::NodeError,
    replication::failover::RaftView,
    serving::{inbox::PeerEvent, routes::PLACEMENT},
    state::Node,
};

/// Checks that the placement snapshot in a message, if any, can be restored. Raft accepts a snapshot without reading
/// it, and installing it cannot be undone.
fn check_restorable(placement: &PlacementReplica, message: &RaftMessage) -> Result<(), Malformed> {
    let Some(snapshot) = &message.snapshot else {
        return Ok(());
    };
    let shards = placement.machine.map().shards.len();
    let restored = placement::Machine::from_snapshot(&snapshot.data, shards).map_err(|error| error.to_string());
    let announced = (snapshot.index, snapshot.term);
    match restored.map(|machine| machine.applied()) {
        Ok(applied) if applied == announced => Ok(()),
        Ok(applied) => Err(format!("its state is at {applied:?}, but {announced:?} was announced")),
        Err(error) => Err(error),
    }
    .map_err(|value| Malformed {
        what: "placement snapshot",
        value,
    })
}

impl Node {
    pub(crate) fn on_peer_event(&mut self, message: PeerEvent) -> Result<(), NodeError> {
        match message {
            PeerEvent::Messages {
                from,
                messages,
                budget: permit,
            } if self.config.others().any(|peer| peer == from) => {
                // The batch has left the queue.
                drop(permit);
                for message in messages {
                    let result = self.on_peer_message(from, message);
                    self.quarantine_on_damage(result)?;
                }
            }
            PeerEvent::Messages { from, .. } => {
                self.malformed(
                    from,
                    &Malformed {
                        what: "sender",
                        value: format!("node {from} is not in this cluster"),
                    },
                );
            }
            PeerEvent::Reset { peer } => {
                tracing::info!(peer, "peer gone");
                self.peers_stopping.remove(&peer);
                self.peers.forget(peer);
                let now = self.clock.now();
                let who = (self.config.node, peer, 0);
                for (_, replica, failover) in self.replicas_mut() {
                    let (voters, view) = (replica.voters(), RaftView::of(replica));
                    failover.arm(who, &voters, view, now);
                    replica.unreachable(peer);
                }
            }
        }
        Ok(())
    }

    /// Handles a message from a peer or from this node itself.
    pub(crate) fn on_peer_message(&mut self, from: u64, message: PeerMessage) -> Result<(), NodeError> {
        match message.message {
            Some(Message::Raft(raft)) => {
                if let Some(shard) = self.shards.get_mut(&message.shard) {
                    shard.traces.received(&message.traces, &raft.entries);
                }
                return self.on_raft_message(from, message.shard, raft);
            }
            Some(Message::Outbox(batch)) => return self.on_outbox_batch(from, message.shard, batch, &message.traces),
            Some(Message::OutboxAck(ack)) => return self.on_outbox_ack(from, message.shard, ack),
            Some(Message::Hello(hello)) => self.hello(from, &hello),
            Some(Message::SnapshotChunk(chunk)) if self.config.versions.protocol >= 2 => {
                return self.on_snapshot_chunk(from, message.shard, chunk);
            }
            Some(Message::SnapshotAck(ack)) => return self.on_snapshot_ack(from, message.shard, &ack),
            Some(Message::ShutdownNotice(shutdown_notice)) if shutdown_notice.stopping => self.on_peer_stopping(from),
            Some(Message::ShutdownNotice(shutdown_notice)) => {
                self.shutdown_notice(from, message.shard, shutdown_notice)
            }
            Some(Message::Map(map)) => return self.on_map(from, map),
            Some(Message::Report(report)) => self.on_placement_report(from, report),
            Some(Message::SnapshotChunk(_)) | None => self.malformed(
                from,
                &Malformed {
                    what: "message",
                    value: "unknown to this protocol version".to_owned(),
                },
            ),
        }
        Ok(())
    }

    pub(crate) fn on_raft_message(&mut self, from: u64, shard: u32, mut message: RaftMessage) -> Result<(), NodeError> {
        if self.is_stopping() && message.kind() == RaftMessageKind::TimeoutNow {
            // The sender does not know yet that this node is stopping.
            return Ok(());
        }
        if let Some(placement) = self.placement.as_mut().filter(|_| shard == PLACEMENT) {
            let stepped = check_restorable(placement, &message).and_then(|()| placement.replica.step(from, message));
            if let Err(malformed) = stepped {
                self.malformed(from, &malformed);
            }
            return Ok(());
        }
        if !self.stage_inline_snapshot(from, shard, &mut message) {
            return Ok(());
        }
        let stepped = match self.shards.get_mut(&shard) {
            Some(shard) => shard.replica.step(from, message),
            None if self.quarantined.contains_key(&shard) => return Ok(()),
            None => Err(Malformed {
                what: "shard",
                value: format!("{shard} is not held here"),
            }),
        };
        if let Err(malformed) = stepped {
            self.malformed(from, &malformed);
        }
        Ok(())
    }

    fn on_outbox_batch(
        &mut self,
        from: u64,
        shard: u32,
        batch: OutboxBatch,
        tags: &[TraceTag],
    ) -> Result<(), NodeError> {
        let bytes = batch.encoded_len();
        if bytes > OUTBOX_BYTES_MAX {
            let value = format!("{bytes}, at most {OUTBOX_BYTES_MAX}");
            let what = "bytes of outbox items in one batch";
            self.malformed(from, &Malformed { what, value });
            return Ok(());
        }
        let Some(held) = self.shards.get_mut(&shard).filter(|shard| shard.leader_term.is_some()) else {
            // This node is not the leader yet. The sender retries, also on other nodes.
            return Ok(());
        };
        if held.pending.len() >= 2 * self.config.bounds.proposals_per_shard {
            return Ok(());
        }
        let make = |command| Self::command(&mut self.stamper, self.config.node, &self.clock, command);
        let result = held.receive_outbox_batch(from, batch, tags, make, &mut self.net, self.clock.now());
        result.map_err(|source| NodeError::Chat { shard, source })
    }

    fn on_outbox_ack(&mut self, from: u64, shard: u32, ack: OutboxAck) -> Result<(), NodeError> {
        let now = self.clock.now();
        let leaders = self.leaders();
        let Some(held) = self.shards.get_mut(&shard).filter(|shard| shard.leader_term.is_some()) else {
            return Ok(());
        };
        let last = held.machine.outbox_last(ack.to_shard);
        let last = last.map_err(|source| NodeError::Chat { shard, source })?;
        if ack.from_shard != shard || ack.to_shard >= self.routes.shards() || ack.through > last {
            // Trusting any of it could trim items that were never delivered.
            let value = format!("{ack:?}, the outbox ends at {last}");
            let what = "outbox acknowledgement";
            self.malformed(from, &Malformed { what, value });
            return Ok(());
        }
        held.outbox.acknowledged(ack, now);
        let locations = Self::locations(&self.routes, leaders);
        let pumped = held
            .outbox
            .pump(ack.to_shard, &held.machine, &locations, &mut self.net, now);
        pumped.map_err(|source| NodeError::Chat { shard, source })
    }

    fn shutdown_notice(&mut self, from: u64, shard: u32, shutdown_notice: ShutdownNotice) {
        let now = self.clock.now();
        let who = (self.config.node, from, shutdown_notice.successor);
        let held = self.replicas_mut().find(|(id, ..)| *id == shard);
        if let Some((_, replica, failover)) = held.filter(|(_, replica, _)| replica.term() == shutdown_notice.term) {
            failover.arm(who, &replica.voters(), RaftView::of(replica), now);
        }
    }

    /// Counts a malformed message and logs it with exponential backoff.
    pub(crate) fn malformed(&mut self, from: u64, malformed: &Malformed) {
        self.malformed += 1;
        if self.malformed.is_power_of_two() {
            tracing::warn!(from, total = self.malformed, "ignored a malformed message: {malformed}");
        }
    }
}
