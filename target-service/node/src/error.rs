//! The errors that stop a node.

use chat_state::{chat::ChatError, consensus::ReplicaError, placement, storage::StorageError};

use crate::{config_error::ConfigError, startup::identity::IdentityError};

/// Why a node exited.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used by this node.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log and the configuration name different members.
    #[error(
        "shard {shard} has members {logged:?} in the log, but `peers` and `replication_factor` give \
         {configured:?}: use the configuration that the cluster was started with"
    )]
    Members {
        /// The shard.
        shard: u32,
        /// The members according to the log.
        logged: Vec<u64>,
        /// The members according to the configuration.
        configured: Vec<u64>,
    },
    /// The disk failed or is corrupt. The durable state is unknown, so the process must exit.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A state machine failed.
    #[error("shard {shard}: {source}")]
    Chat {
        /// The shard.
        shard: u32,
        /// The cause.
        source: ChatError,
    },
    /// Raft installed a snapshot whose state has not been received.
    #[error("shard {shard}: cannot install the snapshot at entry {index}: its state was not received")]
    NoState {
        /// The shard.
        shard: u32,
        /// The snapshot's index.
        index: u64,
    },
    /// A snapshot of the placement group cannot be restored.
    #[error("placement: {source}")]
    Placement {
        /// The cause.
        source: placement::SnapshotError,
    },
    /// The shard uses a newer protocol version than this node supports.
    #[error(
        "shard {shard} was upgraded to protocol version {needs}, but this node supports only {speaks}: start \
         it with versions.protocol = {needs}; a downgrade is possible only while versions.finalize is false on \
         all nodes"
    )]
    Version {
        /// The shard.
        shard: u32,
        /// The shard's version.
        needs: u32,
        /// The highest version that this node supports.
        speaks: u32,
    },
    /// Raft failed.
    #[error("shard {shard}: {source}")]
    Replica {
        /// The shard.
        shard: u32,
        /// The cause.
        source: ReplicaError,
    },
    /// The injected bug `unexpected-exit` stopped the node.
    #[error("injected bug: the node exits by itself")]
    InjectedExit,
}
