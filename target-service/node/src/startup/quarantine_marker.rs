//! The marker file that keeps a damaged replica out of service.

use chat_state::{
    chat::ChatError,
    env::{Disk, DiskResult, read_all, replace},
    storage::StorageError,
};
use firedrill_proto::chat::v1::QuarantinedReplica;
use serde::{Deserialize, Serialize};

use crate::{
    error::NodeError,
    startup::data_dir::{STATE_DIR, state_file},
};

/// Description of the damage, stored in the marker file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quarantined {
    pub(crate) shard: u32,
    /// Path relative to the data directory.
    pub(crate) file: String,
    /// A byte offset or record key. Empty if the database does not report one.
    #[serde(default)]
    pub(crate) at: String,
    pub(crate) what: String,
}

fn marker_file(shard: u32) -> String {
    format!("{}.quarantined", state_file(shard))
}

/// Removes the marker of a shard that this node no longer holds, so that a later replica starts clean.
pub(crate) fn remove_marker(disk: &dyn Disk, shard: u32) -> DiskResult<()> {
    let name = marker_file(shard);
    if disk.exists(&name)? {
        disk.remove(&name)?;
        disk.sync_dir(STATE_DIR)?;
    }
    Ok(())
}

impl Quarantined {
    /// Extracts the replica damage from `error`. Returns `None` if the error affects the whole node.
    pub(crate) fn of(shard: u32, error: &NodeError) -> Option<Self> {
        let own = state_file(shard);
        let (at, what) = match error {
            NodeError::Storage(StorageError::Damaged { file, what }) if *file == own => (String::new(), what.clone()),
            NodeError::Storage(StorageError::Corrupt { file, offset, what }) if *file == own => {
                (format!("byte {offset}"), what.clone())
            }
            NodeError::Chat { shard: of, source } if *of == shard && source.is_corruption() => match source {
                ChatError::Corrupt { key, reason } => (format!("record {key}"), reason.clone()),
                other => (String::new(), other.to_string()),
            },
            _ => return None,
        };
        let file = own;
        Some(Self { shard, file, at, what })
    }

    /// Reads the marker left by an earlier run.
    pub(crate) fn read(disk: &dyn Disk, shard: u32) -> DiskResult<Option<Self>> {
        let name = marker_file(shard);
        if !disk.exists(&name)? {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&read_all(&*disk.open(&name)?)?).into_owned();
        // An unreadable marker still quarantines the replica.
        let unreadable = |error: toml::de::Error| Self {
            shard,
            file: state_file(shard),
            at: String::new(),
            what: format!("{name} exists but cannot be read: {error}"),
        };
        Ok(Some(toml::from_str(&text).unwrap_or_else(unreadable)))
    }

    /// Writes the marker and logs the damage.
    pub(crate) fn write(&self, disk: &dyn Disk) -> DiskResult<()> {
        let text = toml::to_string(self).unwrap_or_default();
        replace(disk, &marker_file(self.shard), text.as_bytes())?;
        tracing::error!(
            shard = self.shard,
            file = self.file,
            at = self.at,
            what = self.what,
            "replica quarantined: keep its file for a post-mortem and move the replica to another node"
        );
        Ok(())
    }

    pub(crate) fn status(&self) -> QuarantinedReplica {
        QuarantinedReplica {
            shard: self.shard,
            file: self.file.clone(),
            at: self.at.clone(),
            what: self.what.clone(),
        }
    }
}
