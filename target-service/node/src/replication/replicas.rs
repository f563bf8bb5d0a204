//! The replicas that a node holds, and the storage that they share.

use std::{collections::BTreeMap, sync::Arc};

use chat_state::{
    consensus::Replica,
    env::{Clock, Disk},
    injected_bug::{InjectedBug, InjectedBugs},
    storage::log::Log,
};
use firedrill_proto::chat::v1::RaftMessage;

use crate::{
    admin::placement_replica::PlacementReplica,
    config::NodeConfig,
    error::NodeError,
    observer::Observer,
    replication::{
        failover::Failover,
        peer_state::Peers,
        shard::{PendingRead, Shard},
    },
    serving::routes::PLACEMENT,
    startup::quarantine_marker::Quarantined,
};

/// A node's replicas of shards and of the placement group.
pub(crate) struct Replicas {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) clock: Clock,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) log: Log,
    pub(crate) shards: BTreeMap<u32, Shard>,
    /// The placement replica, if this node is a member of the group.
    pub(crate) placement: Option<PlacementReplica>,
    /// Damaged replicas that are out of service.
    pub(crate) quarantined: BTreeMap<u32, Quarantined>,
}

impl Replicas {
    /// Returns all local replicas, including the placement group's, with their failover state.
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = (u32, &mut Replica, &mut Failover)> {
        let shards = self.shards.iter_mut();
        let placement = self.placement.as_mut();
        shards
            .map(|(id, shard)| (*id, &mut shard.replica, &mut shard.failover))
            .chain(placement.map(|placement| (PLACEMENT, &mut placement.replica, &mut placement.failover)))
    }

    /// Returns the local replica of group `id`.
    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut Replica> {
        self.all_mut().find(|(it, ..)| *it == id).map(|(_, replica, _)| replica)
    }

    /// Returns the known leaders of the shards on this node.
    pub(crate) fn leaders(&self) -> BTreeMap<u32, u64> {
        let leaders = self.shards.iter().map(|(id, shard)| (*id, shard.replica.leader()));
        leaders.filter(|(_, leader)| *leader != 0).collect()
    }

    /// Returns a message explaining why this node does not serve an existing shard.
    pub(crate) fn not_held_message(&self, shard: u32) -> String {
        let node = self.config.node;
        match self.quarantined.get(&shard) {
            Some(damage) => format!(
                "shard {shard} is quarantined at node {node}: {} is damaged",
                damage.file
            ),
            None => format!("shard {shard} is not held by node {node}"),
        }
    }

    pub(crate) fn send_raft(&mut self, id: u32, messages: Vec<RaftMessage>, peers: &mut Peers) {
        if let Some(observer) = &self.observer {
            messages.iter().for_each(|message| observer.sends(id, message));
        }
        let traces = self.shards.get(&id).map(|shard| &shard.traces);
        peers.net.send_raft(id, messages, traces);
    }

    /// Tells the observer what the synced log holds for group `id`.
    pub(crate) fn observe_sync(&mut self, id: u32) {
        if let Some(observer) = &self.observer {
            let log = self.log.shard(id);
            observer.synced(id, log.initial_state().0, log.last_index());
        }
    }

    pub(crate) fn sync(&mut self) -> Result<(), NodeError> {
        if never_syncs(self.config.inject_bug) {
            return Ok(());
        }
        Ok(self.log.sync()?)
    }

    pub(crate) fn read(&mut self, shard: u32, wait: PendingRead) {
        if let Some(shard) = self.shards.get_mut(&shard) {
            shard.read(wait);
        }
    }
}

/// Returns whether log syncs are skipped (`ack-before-durable` and `forget-after-power-loss`).
///
/// The loop skips the sync instead of using a disk that ignores it, because the log would detect such a disk and refuse
/// to start. The log then stays in memory, so a process crash has the effect of a power loss.
pub(crate) fn never_syncs(bugs: InjectedBugs) -> bool {
    bugs.has_any(&[InjectedBug::AckBeforeDurable, InjectedBug::ForgetAfterPowerLoss])
}
