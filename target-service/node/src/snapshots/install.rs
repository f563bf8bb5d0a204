//! Validates received snapshots before Raft sees them, and installs those that it accepts.

use std::sync::Arc;

use firedrill_proto::chat::v1::RaftMessage;

use super::{
    DISK_ERROR_BACKOFF,
    incoming::{Sink as _, SnapshotRejection},
    staging::PartialSnapshot,
};
use crate::{
    error::NodeError,
    replication::{peer_state::Peers, replicas::Replicas, shard::Shard},
    snapshots::state::SnapshotTransfers,
};

impl Shard {
    /// Installs the staged snapshot at (`index`, `term`), which Raft has accepted.
    pub(crate) fn replace_state(&mut self, index: u64, term: u64) -> Result<(), NodeError> {
        let staged = self.staged_snapshot.take().filter(|it| it.as_of == (index, term));
        // Raft only learns of snapshots that are staged.
        let staged = staged.ok_or(NodeError::NoState { shard: self.id, index })?;
        self.cancel_state_readers();
        Ok(staged.install(&mut self.machine)?)
    }
}

impl SnapshotTransfers {
    /// Returns whether a message may be passed to Raft. A snapshot in it must be staged and valid first, because
    /// installing it cannot be undone. Only version 1 peers send the state inline, and it is staged here.
    pub(crate) fn stage_inline(
        &mut self,
        from: u64,
        id: u32,
        message: &mut RaftMessage,
        replicas: &mut Replicas,
        peers: &mut Peers,
    ) -> bool {
        let Some((snapshot, shard)) = message.snapshot.as_mut().zip(replicas.shards.get_mut(&id)) else {
            return true;
        };
        let (data, as_of) = (std::mem::take(&mut snapshot.data), (snapshot.index, snapshot.term));
        if message.term < shard.replica.term() || as_of.0 <= shard.machine.applied().0 {
            // Raft ignores it regardless of its content.
            return true;
        }
        if let Some(staged) = &shard.staged_snapshot {
            // The staging file is in use. The sender of a different snapshot will retry.
            return staged.as_of == as_of;
        }
        if self.incoming.is_backing_off(id, self.clock.now()) {
            return false;
        }
        self.incoming.forget(id);
        let begun = PartialSnapshot::begin(Arc::clone(&replicas.disk), id, data.len() as u64)
            .map_err(SnapshotRejection::Failed);
        let staged = begun.and_then(|mut partial| {
            partial.take(&data)?;
            partial.finish(as_of, &shard.machine)
        });
        match staged {
            Ok(staged) => {
                shard.staged_snapshot = Some(staged);
                true
            }
            Err(rejection) => {
                self.on_rejected(from, id, rejection, peers);
                false
            }
        }
    }

    /// Handles a rejected chunk or snapshot. The current state stays in use, and the sender must start over.
    pub(crate) fn on_rejected(&mut self, from: u64, shard: u32, rejection: SnapshotRejection, peers: &mut Peers) {
        match rejection {
            SnapshotRejection::Malformed(malformed) => peers.on_malformed(from, &malformed),
            SnapshotRejection::Failed(error) => {
                tracing::error!(shard, from, %error, again_after = ?DISK_ERROR_BACKOFF, "discarding a snapshot that cannot be stored");
                self.incoming.back_off(shard, self.clock.now() + DISK_ERROR_BACKOFF);
            }
        }
    }
}
