//! The state that a node's event loop owns.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chat_state::{
    env::{Clock, Disk, Transport},
    storage::log::Log,
};
use firedrill_proto::chat::v1::PlacementMap;
use rand_chacha::ChaCha8Rng;

use crate::{
    admin::{backup_state::Backups, placement_replica::PlacementReplica},
    admission::{AdmissionController, LoginLimit},
    config::NodeConfig,
    observer::Observer,
    protocol::PeerVersions,
    replication::{net::Net, shard::Shard},
    serving::{inbox::QueuedCall, routes::Routes, stamper::ProposalStamper, verification::SmsProviderStub},
    snapshots::{Incoming, Outgoing, PartialSnapshot},
    startup::quarantine_marker::Quarantined,
    telemetry::{
        meters::{Histogram, TokenBucket},
        metrics::Instruments,
        span::TraceContext,
    },
};

/// A node's backup directory cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("its backup_dir is unusable: {0}")]
pub struct BackupDirError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// The state owned by the event loop.
pub(crate) struct Node {
    pub(crate) config: NodeConfig,
    pub(crate) clock: Clock,
    /// Wall-clock start time, which identifies this run of the process.
    pub(crate) started_ms: u64,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) log: Log,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) backup_disk: Result<Option<Arc<dyn Disk>>, BackupDirError>,
    pub(crate) backups: Backups,
    /// Random source for generation numbers.
    pub(crate) generations: ChaCha8Rng,
    pub(crate) routes: Routes,
    /// The placement map from which `routes` is derived.
    pub(crate) map: PlacementMap,
    pub(crate) shards: BTreeMap<u32, Shard>,
    /// The placement replica, if this node is a member of the group.
    pub(crate) placement: Option<PlacementReplica>,
    /// The last node that pushed a map. It leads the placement group or knows the leader.
    pub(crate) placement_hint: u64,
    /// Selects the placement member to report to when no leader is known.
    pub(crate) placement_rotation: usize,
    /// Set when a caller had a newer map.
    pub(crate) map_refresh_needed: std::cell::Cell<bool>,
    /// Damaged replicas that are out of service.
    pub(crate) quarantined: BTreeMap<u32, Quarantined>,
    pub(crate) net: Net,
    /// The protocol versions of the peers.
    pub(crate) peers: PeerVersions,
    pub(crate) outgoing: Outgoing,
    pub(crate) incoming: Incoming<PartialSnapshot>,
    pub(crate) stamper: ProposalStamper,
    /// Queues and sheds client calls.
    pub(crate) admission: AdmissionController<QueuedCall>,
    pub(crate) logins: LoginLimit,
    pub(crate) syncs: TokenBucket,
    pub(crate) sms_provider: SmsProviderStub,
    pub(crate) sync_times: Histogram,
    pub(crate) instruments: Instruments,
    /// The span of the call that is being dispatched, if it is sampled.
    pub(crate) call_trace: Option<TraceContext>,
    pub(crate) refused: u64,
    pub(crate) malformed: u64,
    pub(crate) next_tick: Duration,
    pub(crate) ticks: u64,
    /// Peers that announced a shutdown, and when each announcement expires.
    pub(crate) peers_stopping: BTreeMap<u64, Duration>,
    pub(crate) stopping: Option<Stopping>,
    /// Whether the node started with an existing log.
    pub(crate) restarted: bool,
    /// For the `drag-along` bug: the first stable leader of shard 0, and whether it has changed.
    pub(crate) first_shard_leader: Option<(u64, bool)>,
}

pub(crate) struct Stopping {
    pub(crate) until: Duration,
    /// The transfer targets already tried for each shard.
    pub(crate) tried: BTreeMap<u32, BTreeSet<u64>>,
}
