//! Records which node owns a data directory.
//!
//! A node's votes and acknowledged entries live in its data directory. Using the directory under another id would count
//! them twice, and an empty directory under the old id would forget them. The first start therefore records the owner
//! and a unique incarnation number. Later starts reject another node's directory, and peers reject a node that returns
//! with a different incarnation.
//!
//! That does not cover two initial members that lose their directories together: neither remembers the other's
//! incarnation, and two of three would form an empty majority. An initial member therefore initializes an empty
//! directory only if this start explicitly requests bootstrapping. Other nodes need no permission, because they cannot
//! vote until the cluster adds them.

use chat_state::env::{Clock, Disk, DiskError, Streams, read_all, replace};
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::NodeConfig;

/// Name of the identity file in the data directory.
const FILE: &str = "identity";

/// The identity of a data directory. Written once, on the node's first start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The node id.
    pub node: u64,
    /// The cluster name.
    pub cluster: String,
    /// Distinguishes this directory from any other that the node has had. Nonzero and below 2^63.
    pub incarnation: u64,
    /// How the cluster was created: bootstrapped empty, or restored from a particular backup. All initial members share
    /// this value. It is empty for nodes added later and for directories that predate this field.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub origin: String,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The disk failed.
    #[error("the disk failed to {0}")]
    Disk(#[from] DiskError),
    /// The identity file cannot be parsed.
    #[error("cannot read {FILE} in the data directory: {0}; keep the directory for a post-mortem")]
    Unreadable(String),
    /// The directory has data but no identity file.
    #[error("the data directory contains {0} but no {FILE} file: its owner is unknown, so its votes cannot be trusted")]
    Missing(String),
    /// An initial member's directory is empty and bootstrapping was not requested.
    #[error(
        "the data directory is empty, and node {0} is an initial member of cluster {1:?}: for a new cluster, \
         start each initial member once with --bootstrap; if the directory was lost, restore it, or leave node \
         {0} down, add a node under an id that was never used (in `peers`, not in `initial_members`) and move the \
         replicas there"
    )]
    BootstrapRequired(u64, String),
    /// The directory belongs to another node.
    #[error(
        "the data directory belongs to node {0} of cluster {1:?}, but this is node {2} of cluster {3:?}: give \
         each node its own directory"
    )]
    Foreign(u64, String, u64, String),
}

impl Identity {
    /// Reads the identity on `disk`, or creates one if the directory was never used.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn open(config: &NodeConfig, disk: &dyn Disk, clock: &Clock) -> Result<Self, IdentityError> {
        match disk.exists(FILE)? {
            true => Self::read(config, disk),
            false => Self::first(config, disk, clock),
        }
    }

    /// Reads the identity and checks that it is this node's.
    pub(crate) fn read(config: &NodeConfig, disk: &dyn Disk) -> Result<Self, IdentityError> {
        let bytes = read_all(&*disk.open(FILE)?)?;
        let text = String::from_utf8(bytes).map_err(|error| IdentityError::Unreadable(error.to_string()))?;
        let found: Self = toml::from_str(&text).map_err(|error| IdentityError::Unreadable(error.to_string()))?;
        if (found.node, &found.cluster) != (config.node, &config.cluster) {
            let (node, cluster) = (config.node, config.cluster.clone());
            return Err(IdentityError::Foreign(found.node, found.cluster, node, cluster));
        }
        Ok(found)
    }

    /// Returns whether the directory has an identity.
    pub(crate) fn exists(disk: &dyn Disk) -> Result<bool, DiskError> {
        disk.exists(FILE)
    }

    /// Removes the identity file.
    pub(crate) fn remove(disk: &dyn Disk) -> Result<(), DiskError> {
        if disk.exists(FILE)? {
            disk.remove(FILE)?;
            disk.sync_dir("")?;
        }
        Ok(())
    }

    fn first(config: &NodeConfig, disk: &dyn Disk, clock: &Clock) -> Result<Self, IdentityError> {
        for dir in crate::startup::data_dir::DIRS {
            disk.create_dir(dir)?;
            if let Some(name) = disk.list(dir)?.first() {
                return Err(IdentityError::Missing(format!("{dir}/{name}")));
            }
        }
        if config.initial_members().contains(&config.node) {
            if !config.bootstrap {
                return Err(IdentityError::BootstrapRequired(config.node, config.cluster.clone()));
            }
        } else {
            tracing::info!(
                node = config.node,
                "not an initial member: this node holds nothing until replicas are moved to it"
            );
        }
        let origin = match config.initial_members().contains(&config.node) {
            true => "founded",
            false => "",
        };
        Self::write(config, disk, clock, origin)
    }

    /// Writes this node's identity. The directory's other content must already be complete.
    pub(crate) fn write(
        config: &NodeConfig,
        disk: &dyn Disk,
        clock: &Clock,
        origin: &str,
    ) -> Result<Self, IdentityError> {
        // Two directories of one node share the seed but differ in creation time.
        let mut rng = Streams::new(config.seed).stream(&format!("identity/{}", config.node));
        let entropy = [clock.wall_ms().to_le_bytes(), rng.random::<u64>().to_le_bytes()].concat();
        let identity = Self {
            node: config.node,
            cluster: config.cluster.clone(),
            incarnation: (xxh3_64(&entropy) >> 1).max(1),
            origin: origin.to_owned(),
        };
        let text = toml::to_string(&identity).map_err(|error| IdentityError::Unreadable(error.to_string()))?;
        replace(disk, FILE, text.as_bytes())?;
        Ok(identity)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chat_state::env::{SimDisk, WallClock};

    use super::*;
    use crate::config::tests::config;

    struct FixedClock(u64);

    impl WallClock for FixedClock {
        fn now_ms(&self) -> u64 {
            self.0
        }
    }

    fn open(config: &NodeConfig, disk: &SimDisk, wall_ms: u64) -> Result<Identity, String> {
        let clock = Clock::new(Arc::new(FixedClock(wall_ms)));
        Identity::open(config, &disk.attach(), &clock).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn identity_survives_power_loss_and_is_unique() {
        let (config, disk) = (config(1, 3, 1), SimDisk::new());
        let first = open(&config, &disk, 1000).unwrap();
        disk.power_loss(&mut Streams::new(1).stream("power"));
        assert_eq!(open(&config, &disk, 2000), Ok(first.clone()));
        let emptied = open(&config, &SimDisk::new(), 2000).unwrap();
        assert_eq!(emptied.node, first.node);
        assert_ne!(emptied.incarnation, first.incarnation);
    }

    #[tokio::test]
    async fn empty_directory_requires_bootstrap() {
        let (mut config, disk) = (config(1, 3, 1), SimDisk::new());
        config.bootstrap = false;
        let refused = open(&config, &disk, 1000).unwrap_err();
        assert!(
            refused.contains("node 1 is an initial member of cluster \"\""),
            "{refused}"
        );
        assert!(!disk.exists("identity").unwrap());
        config.bootstrap = true;
        let bootstrapped = open(&config, &disk, 1000).unwrap();
        config.bootstrap = false;
        assert_eq!(
            open(&config, &disk, 2000),
            Ok(bootstrapped),
            "an initialized directory needs no bootstrap flag"
        );
        config.initial_members = vec![2, 3];
        assert_eq!(open(&config, &SimDisk::new(), 2000).map(|it| it.node), Ok(1));
    }

    #[tokio::test]
    async fn rejects_directory_of_another_node_or_cluster() {
        let disk = SimDisk::new();
        open(&config(1, 3, 1), &disk, 1000).unwrap();
        let refused = open(&config(2, 3, 1), &disk, 1000).unwrap_err();
        assert!(refused.contains("belongs to node 1"), "{refused}");
        let mut other = config(1, 3, 1);
        other.cluster = "other".to_owned();
        let refused = open(&other, &disk, 1000).unwrap_err();
        assert!(refused.contains("node 1 of cluster \"other\""), "{refused}");
    }

    #[tokio::test]
    async fn rejects_directory_with_log_but_no_identity() {
        let disk = SimDisk::new();
        disk.create_dir("log").unwrap();
        disk.create("log/000000000001.wal").unwrap();
        let refused = open(&config(1, 3, 1), &disk, 1000).unwrap_err();
        assert!(refused.contains("log/000000000001.wal"), "{refused}");
        let disk = SimDisk::new();
        disk.create("identity").unwrap().append(b"node = ").unwrap();
        assert!(
            open(&config(1, 3, 1), &disk, 1000)
                .unwrap_err()
                .contains("cannot read identity")
        );
    }
}
