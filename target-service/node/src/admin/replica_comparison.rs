//! Verifies that a new replica has the same state as the shard's leader before it becomes a voter.
//!
//! Once the new replica has caught up, the leader appends an entry that marks the point of comparison. Both replicas
//! compute a digest incrementally from a database snapshot, without blocking requests, and report it to the placement
//! group. The group promotes the replica if the digests match. Otherwise it aborts the move and the source keeps
//! serving.
//!
//! If the new replica never applies the entry, because it was down or received a later snapshot, the leader appends
//! another. Shards on protocol version 1 do not have this entry and move without a comparison.

use chat_state::{chat::ChatError, placement};
use firedrill_proto::chat::v1::{CompareCopyCommand, CopyReport, OperationPhase, PlacementMap, PlacementOperation};

use crate::{
    admin::comparison_state::{Comparison, DigestProgress},
    replication::{
        replicas::Replicas,
        shard::{SNAPSHOT_STEP_BYTES, Shard},
    },
    serving::shard_map::ShardMap,
};

/// First protocol version that has the comparison entry.
const SINCE_VERSION: u32 = 2;

/// Returns whether the new replica is not yet a voter, so that a comparison may still be needed.
fn is_before_promotion(operation: &PlacementOperation) -> bool {
    matches!(operation.phase(), OperationPhase::AddLearner | OperationPhase::CatchUp)
}

impl Shard {
    /// Returns whether new replicas of this shard are compared before promotion.
    pub(crate) fn compares_copies(&self) -> bool {
        self.machine.version() >= SINCE_VERSION
    }

    /// Starts this replica's side of the comparison that the last applied entry requested, if it is the target or the
    /// proposer.
    pub(crate) fn begin_comparison(
        &mut self,
        me: u64,
        request: CompareCopyCommand,
        proposer: u64,
    ) -> Result<(), ChatError> {
        if me == request.to || me == proposer {
            self.comparison = Some(Comparison {
                operation: request.operation,
                index: self.machine.applied().0,
                progress: DigestProgress::Running(Box::new(self.machine.begin_digest()?)),
            });
            self.step_comparison()?;
        }
        Ok(())
    }

    /// Hashes a bounded part of the state. Returns whether this call completed the digest.
    pub(crate) fn step_comparison(&mut self) -> Result<bool, ChatError> {
        let Some(Comparison { progress, .. }) = &mut self.comparison else {
            return Ok(false);
        };
        let DigestProgress::Running(hasher) = progress else {
            return Ok(false);
        };
        let Some(digest) = hasher.step(SNAPSHOT_STEP_BYTES)? else {
            return Ok(false);
        };
        *progress = DigestProgress::Done(digest);
        Ok(true)
    }

    /// Drops an unfinished comparison after the state was replaced. A later entry will request a new one.
    pub(crate) fn cancel_comparison(&mut self) {
        self.comparison
            .take_if(|it| matches!(it.progress, DigestProgress::Running(_)));
    }

    /// Drops a comparison that is no longer needed, which releases its database snapshot.
    pub(crate) fn retire_comparison(&mut self, map: &PlacementMap) {
        let active = placement::active(map, self.id).filter(|it| is_before_promotion(it));
        let id = active.map(|it| it.id);
        self.comparison.take_if(|it| Some(it.operation) != id);
    }

    /// Returns the index and digest of the completed comparison for `operation`.
    pub(crate) fn comparison_result(&self, operation: u64) -> Option<(u64, u64)> {
        self.comparison.as_ref()?.result(operation)
    }
}

impl Replicas {
    /// Returns the completed digests of replicas that are moving to this node.
    pub(crate) fn copy_reports(&self, shard_map: &ShardMap) -> Vec<CopyReport> {
        let reports = self.shards.iter().filter_map(|(id, shard)| {
            let operation = placement::active(&shard_map.map, *id).filter(|it| it.to == self.config.node)?;
            let (index, digest) = shard.comparison_result(operation.id)?;
            Some(CopyReport {
                operation: operation.id,
                index,
                digest,
            })
        });
        reports.collect()
    }
}
