//! Decides when state is checkpointed and how much log is retained.
//!
//! A shard's entries are kept if they are not yet checkpointed, if a slightly lagging follower may need them, or if
//! they follow a snapshot that is being sent. Each case has a byte limit, so a dead or slow follower cannot pin the
//! log: it receives a snapshot instead. Followers apply the same rules to their own logs.

use crate::{
    error::NodeError, replication::replicas::Replicas, serving::routes::PLACEMENT, snapshots::state::SnapshotTransfers,
    startup::recover,
};

/// Number of log segments above which an idle shard is forced to release old ones.
const SEGMENTS_MAX: usize = 8;

impl Replicas {
    /// Returns whether a shard is due for a checkpoint.
    pub(crate) fn checkpoint_is_due(&self, id: u32) -> bool {
        let retention = &self.config.retention;
        self.shards.get(&id).is_some_and(|shard| {
            let (index, _) = shard.machine.applied();
            index >= shard.checkpointed + retention.checkpoint_every
                || shard.applied_bytes >= retention.checkpoint_bytes
        })
    }

    /// Checkpoints a shard and releases its log up to the checkpoint, keeping at most `keep` earlier entries.
    pub(crate) fn checkpoint(&mut self, id: u32, keep: u64, snapshots: &SnapshotTransfers) -> Result<(), NodeError> {
        if let Some(placement) = self.placement.as_mut().filter(|_| id == PLACEMENT) {
            recover::save_placement_state(&*self.disk, &placement.machine)?;
            placement.checkpointed = placement.machine.applied().0;
            self.log.release(id, placement.checkpointed.saturating_sub(keep))?;
            return Ok(());
        }
        let Some(shard) = self.shards.get_mut(&id) else {
            return Ok(());
        };
        shard.checkpointed = shard
            .machine
            .checkpoint()
            .map_err(|source| NodeError::Chat { shard: id, source })?;
        shard.applied_bytes = 0;
        let (checkpointed, retention) = (shard.checkpointed, &self.config.retention);
        let log = self.log.shard(id);
        let mut through = checkpointed
            .saturating_sub(keep)
            .max(log.release_index_for(retention.keep_bytes));
        let needed = snapshots
            .outgoing
            .least_index(id)
            .into_iter()
            .chain(shard.written_index());
        if let Some(sent) = needed.min()
            && log.release_index_for(retention.hold_bytes) <= sent
        {
            through = through.min(sent);
        }
        self.log.release(id, through.min(checkpointed))?;
        Ok(())
    }

    /// Makes one shard release the oldest log segment. It handles one shard at a time because each costs several syncs.
    /// Outside periodic maintenance, it acts only if the log is far over its limit.
    pub(crate) fn compact_log(&mut self, periodic: bool, snapshots: &SnapshotTransfers) -> Result<(), NodeError> {
        let segments_max = if periodic { SEGMENTS_MAX } else { 2 * SEGMENTS_MAX };
        let Some(id) = self.log.pinning_shards(segments_max).first().copied() else {
            return Ok(());
        };
        if self.quarantined.contains_key(&id) {
            // A quarantined replica will never apply these entries.
            let last = self.log.shard(id).last_index();
            tracing::warn!(shard = id, through = last, "releasing the log of a quarantined replica");
            return Ok(self.log.release(id, last)?);
        }
        self.checkpoint(id, 0, snapshots)?;
        if self.log.pinning_shards(segments_max).first() == Some(&id) {
            // Some entries are not applied yet, because they still lack a majority.
            self.log.carry_forward(id)?;
        }
        Ok(())
    }
}
