//! Drives the snapshot transfers of a node from its event loop.

use std::{sync::Arc, time::Duration};

use chat_state::{consensus::Malformed, placement, storage::StorageError};
use firedrill_proto::chat::v1::{SnapshotAck, SnapshotChunk, peer_message::Message};

use super::{incoming::is_snapshot, staging::PartialSnapshot};
use crate::{
    error::NodeError,
    replication::{peer_state::Peers, replicas::Replicas},
    serving::{routes::PLACEMENT, shard_map::ShardMap},
    snapshots::state::SnapshotTransfers,
    state::Node,
};

impl SnapshotTransfers {
    /// Starts the transfers that Raft requested, cancels those that it no longer waits for, and sends the chunks that
    /// are due.
    pub(crate) fn drive(
        &mut self,
        replicas: &mut Replicas,
        shard_map: &ShardMap,
        peers: &mut Peers,
    ) -> Result<(), NodeError> {
        let now = self.clock.now();
        for (shard, mut message) in peers.net.take_snapshots() {
            if let Some(snapshot) = message.snapshot.as_mut().filter(|_| shard != PLACEMENT) {
                let file = replicas.shards.get(&shard).and_then(|shard| shard.kept(snapshot.index));
                // Treat a discarded snapshot like a lost message: Raft will request another.
                let Some(file) = file else { continue };
                if peers.supports_chunks(message.to) {
                    self.outgoing.start(shard, message, file, now);
                    continue;
                }
                let Some(whole) = file.whole().map_err(StorageError::from)? else {
                    let (to, bytes) = (message.to, file.bytes());
                    tracing::error!(shard, to, bytes, "snapshot is too large for a version 1 peer");
                    continue;
                };
                snapshot.data = whole;
                if let Some(held) = replicas.shards.get_mut(&shard) {
                    held.replica.count_snapshot_bytes(message.to, file.bytes() as u64);
                }
            }
            // The placement group's state is small.
            peers.net.send(message.to, shard, Message::Raft(message));
        }
        if self.outgoing.len() == 0 {
            return Ok(());
        }
        let shards = &replicas.shards;
        self.outgoing.retain(|shard, peer| {
            let held = shards.get(&shard);
            held.is_some_and(|shard| shard.replica.waits_for_snapshot(peer))
        });
        let map = &shard_map.map;
        self.outgoing
            .pace(|shard| placement::active(map, shard).map_or(0, |it| it.bytes_per_second));
        // A queued or throttled transfer is not stalled. The transfers ahead of it end eventually, so this is bounded.
        for (shard, peer) in self.outgoing.waiting() {
            if let Some(shard) = replicas.shards.get_mut(&shard) {
                shard.replica.snapshot_progressed(peer);
            }
        }
        let net = &mut peers.net;
        let pumped = self.outgoing.pump(now, |peer, shard, chunk| {
            net.send(peer, shard, Message::SnapshotChunk(chunk))
        });
        Ok(pumped.map_err(StorageError::from)?)
    }

    /// Returns how long an idle incoming snapshot is kept.
    fn idle_timeout(&self) -> Duration {
        Duration::from_millis(8 * self.config.timing.election_ms_max)
    }

    pub(crate) fn sweep(&mut self) {
        let (now, timeout) = (self.clock.now(), self.idle_timeout());
        self.incoming.sweep(now, timeout);
    }

    pub(crate) fn on_ack(
        &mut self,
        from: u64,
        shard: u32,
        ack: &SnapshotAck,
        replicas: &mut Replicas,
        shard_map: &ShardMap,
        peers: &mut Peers,
    ) -> Result<(), NodeError> {
        if let Some(new_bytes) = self.outgoing.acknowledged(from, shard, ack, self.clock.now())
            && let Some(shard) = replicas.shards.get_mut(&shard)
        {
            shard.replica.count_snapshot_bytes(from, new_bytes);
            shard.replica.snapshot_progressed(from);
        }
        self.drive(replicas, shard_map, peers)
    }
}

impl Node {
    pub(crate) fn on_snapshot_chunk(&mut self, from: u64, shard: u32, chunk: SnapshotChunk) -> Result<(), NodeError> {
        let Some(held) = self.replicas.shards.get_mut(&shard).filter(|_| is_snapshot(&chunk)) else {
            let value = format!("for shard {shard}");
            let what = "snapshot chunk";
            self.peers.on_malformed(from, &Malformed { what, value });
            return Ok(());
        };
        let head = chunk.head.clone().unwrap_or_default();
        if head.term < held.replica.term() || held.staged_snapshot.is_some() {
            // Ignore a deposed leader, which learns the new term through its heartbeats. Also ignore chunks while
            // another snapshot awaits installation.
            return Ok(());
        }
        let index = head.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        if index <= held.machine.applied().0 {
            // The replica already has this state. Raft will report its position to the leader.
            self.snapshots.incoming.forget(shard);
            let ack = SnapshotAck {
                index,
                digest: chunk.digest,
                received: chunk.total,
            };
            self.peers.net.send(from, shard, Message::SnapshotAck(ack));
            return self.on_raft_message(from, shard, head);
        }
        let now = self.clock.now();
        if self.snapshots.incoming.is_backing_off(shard, now) {
            return Ok(());
        }
        let begin = |total| PartialSnapshot::begin(Arc::clone(&self.replicas.disk), shard, total);
        let accepted = match self.snapshots.incoming.take(shard, chunk, now, begin) {
            Ok(Some(accepted)) => accepted,
            Ok(None) => return Ok(()),
            Err(rejection) => {
                self.snapshots.on_rejected(from, shard, rejection, &mut self.peers);
                return Ok(());
            }
        };
        self.peers.net.send(from, shard, Message::SnapshotAck(accepted.ack));
        let Some((head, staging)) = accepted.complete else {
            return Ok(());
        };
        let term = head.snapshot.as_ref().map_or(0, |snapshot| snapshot.term);
        match staging.finish((index, term), &held.machine) {
            Ok(staged) => held.staged_snapshot = Some(staged),
            Err(rejection) => {
                self.snapshots.on_rejected(from, shard, rejection, &mut self.peers);
                return Ok(());
            }
        }
        self.on_raft_message(from, shard, head)
    }
}
