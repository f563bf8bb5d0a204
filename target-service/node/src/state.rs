//! The state that a node's event loop owns.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chat_state::env::Clock;

use crate::{
    admin::backup_state::Backups,
    config::NodeConfig,
    features::clocks::PeerClocks,
    injected_bugs::NodeBugs,
    replication::{peer_state::Peers, replicas::Replicas},
    serving::{ingress_state::Ingress, proposer::Proposer, shard_map::ShardMap},
    snapshots::state::SnapshotTransfers,
    telemetry::metrics::Instruments,
};

/// The components of a node. Each owns its state, and its methods name the other components that they use. The node's
/// own methods are the steps of the event loop that involve most of them.
pub(crate) struct Node {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) clock: Clock,
    /// Wall-clock start time, which identifies this run of the process.
    pub(crate) started_ms: u64,
    pub(crate) ingress: Ingress,
    pub(crate) shard_map: ShardMap,
    pub(crate) proposer: Proposer,
    pub(crate) replicas: Replicas,
    pub(crate) peers: Peers,
    pub(crate) clocks: PeerClocks,
    pub(crate) snapshots: SnapshotTransfers,
    pub(crate) backups: Backups,
    pub(crate) instruments: Instruments,
    pub(crate) bugs: NodeBugs,
    pub(crate) next_tick: Duration,
    pub(crate) ticks: u64,
    pub(crate) stopping: Option<Stopping>,
}

pub(crate) struct Stopping {
    pub(crate) until: Duration,
    /// The transfer targets already tried for each shard.
    pub(crate) tried: BTreeMap<u32, BTreeSet<u64>>,
}
