//! The error type of a restore.

use chat_state::{
    backup::{ManifestError, cut::NoCut},
    chat::ChatError,
    env::DiskError,
};

use crate::{error::NodeError, startup::identity::IdentityError};

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A disk failed.
    #[error("the disk failed to {0}")]
    Disk(#[from] DiskError),
    /// A share's manifest cannot be used.
    #[error("share {share} of the backup: {source}")]
    Manifest {
        /// Position of the share in the input, starting at 1.
        share: usize,
        /// The cause.
        source: ManifestError,
    },
    /// A backup file is missing or corrupt.
    #[error("{file} of node {node} is damaged: {what}")]
    Damaged {
        /// The node that wrote it.
        node: u64,
        /// The file name.
        file: String,
        /// Description of the damage.
        what: String,
    },
    /// The shares do not match each other or this cluster.
    #[error("{0}")]
    Incompatible(String),
    /// The shares were taken at different times.
    #[error("the backup is torn: {0}; take it again on all nodes at the same time")]
    Torn(#[from] NoCut),
    /// The data directory is not empty.
    #[error("the data directory contains {0}: a backup can only be restored into an empty directory")]
    NotEmpty(String),
    /// The identity file cannot be written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The node's storage failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A state machine failed.
    #[error("shard {shard}: {source}")]
    Chat {
        /// The shard.
        shard: u32,
        /// The cause.
        source: ChatError,
    },
}
