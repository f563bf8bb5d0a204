//! Dispatches peer messages to replicas, outboxes and fast failover.

use chat_state::{chat::validate::OUTBOX_BYTES_MAX, consensus::Malformed, placement};
use firedrill_proto::chat::v1::{
    OutboxAck, OutboxBatch, PeerMessage, RaftMessage, RaftMessageKind, ShutdownNotice, TraceTag, peer_message::Message,
};
use prost::Message as _;

use crate::{
    admin::placement_replica::PlacementReplica,
    error::NodeError,
    replication::{failover::RaftView, peer_state::Peers, replicas::Replicas},
    serving::{inbox::PeerEvent, proposer::Proposer, routes::PLACEMENT, shard_map::ShardMap},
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
                self.peers.on_malformed(
                    from,
                    &Malformed {
                        what: "sender",
                        value: format!("node {from} is not in this cluster"),
                    },
                );
            }
            PeerEvent::Reset { peer } => {
                tracing::info!(peer, "peer gone");
                self.peers.stopping.remove(&peer);
                self.peers.versions.forget(peer);
                let now = self.clock.now();
                let who = (self.config.node, peer, 0);
                for (_, replica, failover) in self.replicas.all_mut() {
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
            Some(Message::Raft(mut raft)) => {
                // The log keeps its entries, and each would keep a receive buffer that is full of chunks.
                if self.replicas.shards.values().any(|it| !it.files.is_empty()) {
                    raft.entries.iter_mut().for_each(|it| it.data = it.data.to_vec().into());
                }
                if let Some(shard) = self.replicas.shards.get_mut(&message.shard) {
                    shard.traces.received(&message.traces, &raft.entries);
                }
                return self.on_raft_message(from, message.shard, raft);
            }
            Some(Message::Outbox(batch)) => {
                return self.replicas.on_outbox_batch(
                    from,
                    message.shard,
                    batch,
                    &message.traces,
                    &mut self.peers,
                    &mut self.proposer,
                );
            }
            Some(Message::OutboxAck(ack)) => {
                return self
                    .replicas
                    .on_outbox_ack(from, message.shard, ack, &self.shard_map, &mut self.peers);
            }
            Some(Message::Clock(sample)) => self.clocks.on_sample(from, sample, &mut self.peers.net),
            Some(Message::File(sync)) => {
                if let Some(shard) = self.replicas.shards.get_mut(&message.shard) {
                    shard
                        .files
                        .on_sync(from, &sync, &*self.replicas.disk, &mut self.peers.net);
                    shard.answer_file_writes(&mut self.proposer);
                }
            }
            Some(Message::Hello(hello)) => self.peers.on_hello(from, &hello),
            Some(Message::SnapshotChunk(chunk)) if self.config.versions.protocol >= 2 => {
                return self.on_snapshot_chunk(from, message.shard, chunk);
            }
            Some(Message::SnapshotAck(ack)) => {
                return self.snapshots.on_ack(
                    from,
                    message.shard,
                    &ack,
                    &mut self.replicas,
                    &self.shard_map,
                    &mut self.peers,
                );
            }
            Some(Message::ShutdownNotice(shutdown_notice)) if shutdown_notice.stopping => self.on_peer_stopping(from),
            Some(Message::ShutdownNotice(shutdown_notice)) => {
                self.replicas.on_shutdown_notice(from, message.shard, shutdown_notice)
            }
            Some(Message::Map(map)) => return self.on_map(from, map),
            Some(Message::Report(report)) => self.replicas.on_placement_report(from, report, &mut self.peers),
            Some(Message::SnapshotChunk(_)) | None => self.peers.on_malformed(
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
        if let Some(placement) = self.replicas.placement.as_mut().filter(|_| shard == PLACEMENT) {
            let stepped = check_restorable(placement, &message).and_then(|()| placement.replica.step(from, message));
            if let Err(malformed) = stepped {
                self.peers.on_malformed(from, &malformed);
            }
            return Ok(());
        }
        if !self
            .snapshots
            .stage_inline(from, shard, &mut message, &mut self.replicas, &mut self.peers)
        {
            return Ok(());
        }
        let stepped = match self.replicas.shards.get_mut(&shard) {
            Some(shard) => shard.replica.step(from, message),
            None if self.replicas.quarantined.contains_key(&shard) => return Ok(()),
            None => Err(Malformed {
                what: "shard",
                value: format!("{shard} is not held here"),
            }),
        };
        if let Err(malformed) = stepped {
            self.peers.on_malformed(from, &malformed);
        }
        Ok(())
    }
}

impl Replicas {
    fn on_outbox_batch(
        &mut self,
        from: u64,
        shard: u32,
        batch: OutboxBatch,
        tags: &[TraceTag],
        peers: &mut Peers,
        proposer: &mut Proposer,
    ) -> Result<(), NodeError> {
        let bytes = batch.encoded_len();
        if bytes > OUTBOX_BYTES_MAX {
            let value = format!("{bytes}, at most {OUTBOX_BYTES_MAX}");
            let what = "bytes of outbox items in one batch";
            peers.on_malformed(from, &Malformed { what, value });
            return Ok(());
        }
        let Some(held) = self.shards.get_mut(&shard).filter(|shard| shard.leader_term.is_some()) else {
            // This node is not the leader yet. The sender retries, also on other nodes.
            return Ok(());
        };
        if held.pending.len() >= 2 * self.config.bounds.proposals_per_shard {
            return Ok(());
        }
        let make = |command| proposer.command(command);
        let result = held.receive_outbox_batch(from, batch, tags, make, &mut peers.net, self.clock.now());
        result.map_err(|source| NodeError::Chat { shard, source })
    }

    fn on_outbox_ack(
        &mut self,
        from: u64,
        shard: u32,
        ack: OutboxAck,
        shard_map: &ShardMap,
        peers: &mut Peers,
    ) -> Result<(), NodeError> {
        let now = self.clock.now();
        let leaders = self.leaders();
        let Some(held) = self.shards.get_mut(&shard).filter(|shard| shard.leader_term.is_some()) else {
            return Ok(());
        };
        let last = held.machine.outbox_last(ack.to_shard);
        let last = last.map_err(|source| NodeError::Chat { shard, source })?;
        if ack.from_shard != shard || ack.to_shard >= shard_map.routes.shards() || ack.through > last {
            // Trusting any of it could trim items that were never delivered.
            let value = format!("{ack:?}, the outbox ends at {last}");
            let what = "outbox acknowledgement";
            peers.on_malformed(from, &Malformed { what, value });
            return Ok(());
        }
        held.outbox.acknowledged(ack, now);
        let locations = shard_map.locations(leaders);
        let pumped = held
            .outbox
            .pump(ack.to_shard, &held.machine, &locations, &mut peers.net, now);
        pumped.map_err(|source| NodeError::Chat { shard, source })
    }

    fn on_shutdown_notice(&mut self, from: u64, shard: u32, shutdown_notice: ShutdownNotice) {
        let now = self.clock.now();
        let who = (self.config.node, from, shutdown_notice.successor);
        let held = self.all_mut().find(|(id, ..)| *id == shard);
        if let Some((_, replica, failover)) = held.filter(|(_, replica, _)| replica.term() == shutdown_notice.term) {
            failover.arm(who, &replica.voters(), RaftView::of(replica), now);
        }
    }
}
