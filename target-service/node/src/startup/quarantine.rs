//! Quarantines replicas with damaged state. Such a replica neither serves nor votes, and its file is preserved. The
//! rest of the node keeps running, since each replica has its own file. The log is shared, so a damaged log stops the
//! node instead.
//!
//! A marker next to the file keeps later starts from opening it. To recover, move the replica to another node. The file
//! and the marker are then deleted, and this node can receive the shard again from scratch. Removing the marker
//! manually leads to the same error, or to serving damaged data.

use chat_state::storage::StorageError;
use firedrill_proto::chat::v1::{ShutdownNotice, peer_message::Message};

use crate::{error::NodeError, startup::quarantine_marker::Quarantined, state::Node};

impl Node {
    /// Quarantines a replica if `outcome` is damage confined to it. Returns any other error.
    pub(crate) fn quarantine_on_damage(&mut self, outcome: Result<(), NodeError>) -> Result<(), NodeError> {
        let Err(error) = outcome else { return Ok(()) };
        let NodeError::Chat { shard: id, .. } = error else {
            return Err(error);
        };
        let Some(damage) = Quarantined::of(id, &error) else {
            return Err(error);
        };
        let Some(mut shard) = self.replicas.shards.remove(&id) else {
            return Ok(());
        };
        if shard.replica.is_leader() {
            // Trigger fast failover.
            let others = shard
                .replica
                .voters()
                .into_iter()
                .filter(|node| *node != self.config.node);
            for peer in others {
                let shutdown_notice = ShutdownNotice {
                    term: shard.replica.term(),
                    ..ShutdownNotice::default()
                };
                self.peers.net.send(peer, id, Message::ShutdownNotice(shutdown_notice));
            }
        }
        shard.step_down();
        // Close the database before writing the marker, so that the file does not change afterwards.
        drop(shard);
        self.snapshots.incoming.forget(id);
        self.backups.shard_lost(id, "is damaged");
        damage.write(&*self.replicas.disk).map_err(StorageError::from)?;
        self.replicas.quarantined.insert(id, damage);
        Ok(())
    }
}
