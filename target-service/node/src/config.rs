//! A node's configuration file. Only the node id, addresses, data directory and shard count are required.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use chat_state::{
    chat::{Settings, validate::GROUP_MEMBERS_MAX},
    injected_bug::InjectedBugs,
};
use serde::{Deserialize, Serialize};

use crate::{
    admission::{Capacity, LoginRamp, Protections},
    config_error::{ConfigError, require},
    protocol::Versions,
    serving::session_key,
};

/// Timeouts and intervals, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timing {
    /// Length of a Raft tick.
    pub tick_ms: u64,
    /// Interval between a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// Minimum election timeout. A leader without a majority also steps down after this time.
    pub election_ms_min: u64,
    /// Maximum election timeout.
    pub election_ms_max: u64,
    /// How long a device with an open stream counts as online after its last activity.
    pub presence_ms: u64,
    /// Minimum time between two rounds of the event loop (group commit). Work that arrives meanwhile shares log syncs
    /// and packets. At most one tick.
    pub batch_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            tick_ms: 10,
            heartbeat_ms: 50,
            election_ms_min: 300,
            election_ms_max: 600,
            presence_ms: 10_000,
            batch_ms: 0,
        }
    }
}

/// Time after which an unacknowledged outbox batch or snapshot chunk is resent.
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(150);

/// Maximum time that a graceful stop waits for leader transfers.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of open device streams on a node.
pub(crate) const STREAMS_MAX: usize = 20_000;

/// Maximum bytes of entries in flight to one follower of one shard. Raft merges them into one message, and the per-peer
/// queue, which all shards share, holds twice this amount.
pub const CATCH_UP_BYTES_MAX: u64 = 2 << 20;

/// Maximum size in bytes of a snapshot sent to a protocol version 1 peer. It travels in one message, which must fit in
/// a frame and in memory on both sides. A larger shard cannot send a snapshot until the follower is upgraded.
pub const WHOLE_STATE_BYTES_MAX: usize = 127 << 20;

/// Limits on queues, batches and rates. A call that exceeds a limit is rejected immediately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bounds {
    /// Pending proposals per shard.
    pub proposals_per_shard: usize,
    /// Unacknowledged bytes in flight per outbox. Data stored per recipient counts once for each. A single larger item
    /// is sent alone.
    pub outbox_bytes: usize,
    /// Members per group, at most 200. Must be the same on every node.
    pub group_members: u64,
    /// Logins per second on this node. 0 means unlimited.
    pub logins_per_second: u32,
    /// Burst size of the login limit.
    pub login_burst: u32,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            proposals_per_shard: 2048,
            outbox_bytes: 1 << 20,
            group_members: GROUP_MEMBERS_MAX,
            logins_per_second: 0,
            login_burst: 100,
        }
    }
}

/// Phone number verification at sign-up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Verification {
    /// Whether sign-up requires a verification code. Must be the same on every node.
    pub required: bool,
    /// Simulated delay of sending a code, in milliseconds.
    pub delay_ms: u64,
}

/// Log retention, checkpoints and snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    /// Applied entries between durable checkpoints of a shard. The log before a checkpoint can be discarded.
    pub checkpoint_every: u64,
    /// Entries kept before the checkpoint, so that a slightly lagging follower needs no snapshot.
    pub keep_behind: u64,
    /// Size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// Bytes of applied entries that trigger a checkpoint, regardless of the entry count.
    pub checkpoint_bytes: u64,
    /// Maximum bytes of a shard's entries kept before the checkpoint, regardless of the entry count.
    pub keep_bytes: u64,
    /// Maximum bytes of a shard's entries kept for a follower that is receiving a snapshot. A follower that needs more
    /// gets another snapshot.
    pub hold_bytes: u64,
    /// Size of a snapshot chunk, in bytes.
    pub chunk_bytes: usize,
    /// Rate at which this node sends snapshots, in bytes per second. 0 means unlimited.
    pub snapshot_bytes_per_second: u64,
    /// Bytes of stored state whose page checksums are verified at startup. This bounds the startup time. State that
    /// does not fit is verified record by record when it is read.
    pub verify_bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            checkpoint_every: 5000,
            keep_behind: 2000,
            segment_bytes: 16 << 20,
            checkpoint_bytes: 32 << 20,
            keep_bytes: 16 << 20,
            hold_bytes: 256 << 20,
            chunk_bytes: 256 << 10,
            snapshot_bytes_per_second: 32 << 20,
            verify_bytes: 64 << 20,
        }
    }
}

/// The configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// This node's id. Must not be 0, and must never be reused, not even after the node loses its disk.
    pub node: u64,
    /// The cluster name. Nodes reject peers and data directories of other clusters.
    #[serde(default)]
    pub cluster: String,
    /// The node's zone label.
    #[serde(default)]
    pub zone: String,
    /// Every node of the cluster, including this one, with the address at which this node reaches it.
    pub peers: BTreeMap<u64, SocketAddr>,
    /// The cluster's initial members. Must never change. Defaults to all of `peers`. A node added later is listed only
    /// in `peers`, and holds nothing until replicas are moved to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initial_members: Vec<u64>,
    /// Whether an initial member with an empty data directory may bootstrap a new cluster. This cannot be set in the
    /// file, where it would still apply after a disk loss. Request it for a single start with `--bootstrap` or
    /// `bootstrap_permit`.
    #[serde(skip)]
    pub bootstrap: bool,
    /// A file whose presence permits bootstrapping. It is removed once the data directory is initialized. Intended for
    /// supervisors that always start a node with the same command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap_permit: Option<PathBuf>,
    /// Directory for backups, with one subdirectory per node. Backups are disabled without it. Use a different disk
    /// than `data_dir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_dir: Option<PathBuf>,
    /// Rate at which a backup is written and a restore reads, in bytes per second. 0 means unlimited.
    #[serde(default = "default_backup_rate")]
    pub backup_bytes_per_second: u64,
    /// Listen address for clients.
    pub client_listen: SocketAddr,
    /// Listen address for peers.
    pub peer_listen: SocketAddr,
    /// Directory for all durable data.
    pub data_dir: PathBuf,
    /// Number of shards in the cluster.
    pub shards: u32,
    /// Replicas per shard in a cluster of more than `everywhere_up_to` nodes.
    #[serde(default = "default_replication_factor")]
    pub replication_factor: u32,
    /// A cluster of at most this many nodes starts with every shard on every node.
    #[serde(default = "default_everywhere_up_to")]
    pub everywhere_up_to: usize,
    /// Initial epoch of the shard map.
    #[serde(default = "default_epoch")]
    pub epoch: u64,
    /// Random seed. Nodes of one cluster may share it.
    #[serde(default)]
    pub seed: u64,
    /// Key that makes session ids unguessable: 32 hexadecimal digits, the same on every node. If empty, it is derived
    /// from the cluster name. Changing it forces all devices to log in again.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub session_key: String,
    /// Injected bugs, joined by `+`.
    #[serde(default, skip_serializing_if = "InjectedBugs::is_empty")]
    pub inject_bug: InjectedBugs,
    /// Keeps unsynced writes in process memory, so that a crash loses them as a power loss would.
    #[serde(default)]
    pub volatile_write_cache: bool,
    /// Percentage of this node's peer messages to drop, duplicate or reorder, for testing.
    #[serde(default)]
    pub message_fault_percent: u32,
    /// Timeouts and intervals.
    #[serde(default)]
    pub timing: Timing,
    /// Queue, batch and rate limits.
    #[serde(default)]
    pub bounds: Bounds,
    /// Log and checkpoints.
    #[serde(default)]
    pub retention: Retention,
    /// Limits on a shard's state. They must be the same on every node and never change, or replicas diverge.
    #[serde(default)]
    pub state: Settings,
    /// Phone number verification.
    #[serde(default)]
    pub verification: Verification,
    /// Processing capacity.
    #[serde(default)]
    pub capacity: Capacity,
    /// Ramp of the login limit after startup.
    #[serde(default)]
    pub login_ramp: LoginRamp,
    /// Overload protections.
    #[serde(default)]
    pub protections: Protections,
    /// Protocol version settings.
    #[serde(default)]
    pub versions: Versions,
}

const fn default_replication_factor() -> u32 {
    3
}

const fn default_everywhere_up_to() -> usize {
    5
}

const fn default_backup_rate() -> u64 {
    8 << 20
}

const fn default_epoch() -> u64 {
    1
}

impl NodeConfig {
    /// Creates a configuration from the required keys, with the defaults of the file format for all others.
    #[must_use]
    pub fn new(
        node: u64,
        peers: BTreeMap<u64, SocketAddr>,
        [client_listen, peer_listen]: [SocketAddr; 2],
        data_dir: PathBuf,
        shards: u32,
    ) -> Self {
        Self {
            node,
            cluster: String::new(),
            zone: String::new(),
            peers,
            initial_members: Vec::new(),
            bootstrap: false,
            bootstrap_permit: None,
            backup_dir: None,
            backup_bytes_per_second: default_backup_rate(),
            client_listen,
            peer_listen,
            data_dir,
            shards,
            replication_factor: default_replication_factor(),
            everywhere_up_to: default_everywhere_up_to(),
            epoch: default_epoch(),
            seed: 0,
            session_key: String::new(),
            inject_bug: InjectedBugs::default(),
            volatile_write_cache: false,
            message_fault_percent: 0,
            timing: Timing::default(),
            bounds: Bounds::default(),
            retention: Retention::default(),
            state: Settings::default(),
            verification: Verification::default(),
            capacity: Capacity::default(),
            login_ramp: LoginRamp::default(),
            protections: Protections::default(),
            versions: Versions::default(),
        }
    }

    /// Parses and validates a configuration.
    ///
    /// # Errors
    /// Fails on invalid TOML, an unknown key or an invalid value.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let config: Self = crate::from_toml(text)?;
        config.check()?;
        Ok(config)
    }

    /// Serializes the configuration in the format that [`NodeConfig::parse`] reads.
    ///
    /// # Errors
    /// Fails if a value cannot be represented in TOML (a number above `i64::MAX`).
    pub fn to_toml(&self) -> Result<String, ConfigError> {
        toml::to_string(self).map_err(|error| ConfigError::Syntax(error.to_string()))
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns the first invalid key.
    pub fn check(&self) -> Result<(), ConfigError> {
        let (peers, bounds, retention) = (&self.peers, &self.bounds, &self.retention);
        let (node, shards, replicas) = (self.node, self.shards, self.replication_factor);
        require(node != 0 && !peers.contains_key(&0), "node", 0, "node ids start at 1")?;
        require(peers.contains_key(&node), "node", node, "peers must list this node too")?;
        require(peers.len() <= 64, "peers", peers.len(), "at most 64 nodes")?;
        for id in &self.initial_members {
            let remedy = "peers must list every initial member, including those that were removed";
            require(peers.contains_key(id), "initial_members", id, remedy)?;
        }
        let valid = self.cluster.len() <= 64 && self.cluster.bytes().all(|byte| byte.is_ascii_graphic());
        let remedy = "at most 64 ASCII letters, digits and punctuation marks";
        require(valid, "cluster", format!("{:?}", self.cluster), remedy)?;
        let valid = self.session_key.is_empty() || session_key::is_key(&self.session_key);
        let length = format!("{} characters", self.session_key.len());
        require(valid, "session_key", length, "32 hexadecimal digits, or empty")?;
        require((1..=1024).contains(&shards), "shards", shards, "between 1 and 1024")?;
        let valid = (1..=7).contains(&replicas);
        require(valid, "replication_factor", replicas, "between 1 and 7")?;
        let remedy = "epochs start at 1; 0 is reserved for clients without a map";
        require(self.epoch != 0, "epoch", 0, remedy)?;
        let percent = self.message_fault_percent;
        require(percent <= 100, "message_fault_percent", percent, "at most 100")?;
        self.timing.check()?;
        self.capacity.check()?;
        self.versions.check()?;
        let valid = (1..=GROUP_MEMBERS_MAX).contains(&bounds.group_members);
        require(valid, "bounds.group_members", bounds.group_members, "between 1 and 200")?;
        for (key, value) in [
            ("state.dedup_ms", self.state.dedup_ms),
            ("state.outbox_max", self.state.outbox_max),
            ("state.stream_max", self.state.stream_max),
            ("state.pending_max", self.state.pending_max),
            ("bounds.outbox_bytes", bounds.outbox_bytes as u64),
            ("bounds.proposals_per_shard", bounds.proposals_per_shard as u64),
            ("retention.checkpoint_every", retention.checkpoint_every),
            ("retention.checkpoint_bytes", retention.checkpoint_bytes),
        ] {
            require(value != 0, key, 0, "at least 1")?;
        }
        let (bytes, remedy) = (retention.chunk_bytes, "between 64 and 1048576");
        require((64..=1 << 20).contains(&bytes), "retention.chunk_bytes", bytes, remedy)
    }

    /// Returns the settings that must be the same on every node, by key. Peers compare them when they connect.
    #[must_use]
    pub fn cluster_wide_settings(&self) -> BTreeMap<String, String> {
        let Settings {
            dedup_ms,
            outbox_max,
            stream_max,
            pending_max,
            // Covered by `bounds.group_members`.
            group_max: _,
            code_ms,
            dead_letters_max,
        } = self.state;
        let initial_members: Vec<String> = self.initial_members().iter().map(u64::to_string).collect();
        let numbers = [
            ("shards", u64::from(self.shards)),
            ("bounds.group_members", self.bounds.group_members),
            ("state.dedup_ms", dedup_ms),
            ("state.outbox_max", outbox_max),
            ("state.stream_max", stream_max),
            ("state.pending_max", pending_max),
            ("state.code_ms", code_ms),
            ("state.dead_letters_max", dead_letters_max),
        ];
        let numbers = numbers.map(|(key, value)| (key.to_owned(), value.to_string()));
        let members = ("initial_members".to_owned(), initial_members.join(","));
        // Shard leaders handle sign-ups, so one node that requires no code would bypass verification for the cluster.
        let codes = (
            "verification.required".to_owned(),
            self.verification.required.to_string(),
        );
        let key = (
            "session_key".to_owned(),
            format!("{:016x}", session_key::fingerprint(&self.session_key, &self.cluster)),
        );
        numbers.into_iter().chain([members, codes, key]).collect()
    }

    /// Returns the cluster's initial members, sorted by id.
    #[must_use]
    pub fn initial_members(&self) -> Vec<u64> {
        if self.initial_members.is_empty() {
            return self.peers.keys().copied().collect();
        }
        let initial_members: BTreeSet<u64> = self.initial_members.iter().copied().collect();
        initial_members.into_iter().collect()
    }

    /// Returns the ids of the other nodes.
    pub fn others(&self) -> impl Iterator<Item = u64> {
        self.peers.keys().copied().filter(|id| *id != self.node)
    }
}

impl Timing {
    fn check(&self) -> Result<(), ConfigError> {
        let (tick, heartbeat) = (self.tick_ms, self.heartbeat_ms);
        let (min, max) = (self.election_ms_min, self.election_ms_max);
        require((1..=1000).contains(&tick), "timing.tick_ms", tick, "between 1 and 1000")?;
        require(
            self.batch_ms <= tick,
            "timing.batch_ms",
            self.batch_ms,
            "at most one tick",
        )?;
        require(heartbeat >= tick, "timing.heartbeat_ms", heartbeat, "at least one tick")?;
        let remedy = "at least two heartbeats";
        require(min >= 2 * heartbeat, "timing.election_ms_min", min, remedy)?;
        let remedy = "at least election_ms_min plus two ticks: without a spread, candidates collide forever";
        require(max >= min + 2 * tick, "timing.election_ms_max", max, remedy)
    }

    /// Returns the length of a tick.
    #[must_use]
    pub const fn tick(&self) -> Duration {
        Duration::from_millis(self.tick_ms)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the configuration of node `node` in a new cluster of `nodes` nodes and `shards` shards.
    pub(crate) fn config(node: u64, nodes: u64, shards: u32) -> NodeConfig {
        let at = SocketAddr::from(([127, 0, 0, 1], 1));
        let peers = (1..=nodes).map(|id| (id, at)).collect();
        NodeConfig {
            bootstrap: true,
            ..NodeConfig::new(node, peers, [at, at], "unused".into(), shards)
        }
    }

    const TEXT: &str = r#"
node = 2
zone = "b"
client_listen = "127.0.0.1:7002"
peer_listen = "127.0.0.1:7102"
data_dir = "data/2"
shards = 4
[peers]
1 = "127.0.0.1:7101"
2 = "127.0.0.1:7102"
3 = "127.0.0.1:7103"
"#;

    #[test]
    fn config_gets_defaults_and_round_trips() {
        let config = NodeConfig::parse(TEXT).unwrap();
        assert_eq!(config.others().collect::<Vec<_>>(), [1, 3]);
        assert_eq!(config.timing, Timing::default());
        assert_eq!(NodeConfig::parse(&config.to_toml().unwrap()).unwrap(), config);
    }

    #[test]
    fn invalid_config_reports_key_and_remedy() {
        for (from, to, expected) in [
            ("node = 2", "node = 7", "peers must list this node"),
            ("node = 2", "node = 0", "start at 1"),
            ("zone =", "cluster = \"a b\"\nzone =", "letters, digits"),
            ("shards = 4", "shards = 0", "between 1 and 1024"),
            ("shards = 4", "shards = 4\nshrads = 1", "shrads"),
            ("1 = ", "one = ", "one"),
            (
                "shards = 4",
                "shards = 4\ninitial_members = [1, 9]",
                "initial_members is 9",
            ),
            (
                "shards = 4",
                "shards = 4\nbootstrap = true",
                "unknown field `bootstrap`",
            ),
            ("[peers]", "[timing]\nelection_ms_min = 60\n[peers]", "two heartbeats"),
            ("[peers]", "[timing]\nelection_ms_max = 300\n[peers]", "collide"),
            ("[peers]", "[state]\noutbox_max = 0\n[peers]", "state.outbox_max"),
            ("[peers]", "[protections]\nhope = true\n[peers]", "hope"),
        ] {
            let error = NodeConfig::parse(&TEXT.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }

    #[test]
    fn verification_required_is_cluster_wide() {
        let [without, with] = ["", "[verification]\nrequired = true\n"]
            .map(|codes| NodeConfig::parse(&TEXT.replace("[peers]", &format!("{codes}[peers]"))).unwrap());
        let (without, with) = (without.cluster_wide_settings(), with.cluster_wide_settings());
        let differ: Vec<_> = with
            .iter()
            .filter(|it| !without.iter().any(|other| other == *it))
            .collect();
        assert_eq!(differ, [(&"verification.required".to_owned(), &"true".to_owned())]);
        // The SMS provider's behaviour is a per-node setting.
        assert!(!with.contains_key("verification.delay_ms"));
    }
}
