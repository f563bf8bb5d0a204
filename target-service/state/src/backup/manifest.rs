//! The backup manifest: what was backed up, with the size and checksum of each file.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::env::{Disk, DiskError, read_all, replace};

/// The manifest's file name. It is written last, so a directory without it is not a backup.
const FILE: &str = "manifest.json";

/// The backup format version. Other versions are rejected.
const FORMAT: u32 = 1;

/// Maximum manifest size.
const BYTES_MAX: u64 = 4 << 20;

/// Describes one node's share of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The backup format version.
    pub format: u32,
    /// The backup id, common to all nodes that take part.
    pub id: String,
    /// The attempt number. Shares of different attempts cannot be combined. Absent in older backups.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u64,
    /// The node that wrote this share.
    pub node: u64,
    /// The cluster name.
    pub cluster: String,
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The shard map's version at the time of the backup.
    pub map_version: u64,
    /// The shard map's epoch at the time of the backup.
    pub epoch: u64,
    /// The settings that must be identical on all nodes.
    pub agreed: BTreeMap<String, String>,
    /// Start time, in milliseconds on the node's wall clock.
    pub began_ms: u64,
    /// End time, on the same clock.
    pub ended_ms: u64,
    /// The shards in this share, in ascending order.
    pub parts: Vec<ShardBackup>,
    /// The cluster that replaces this one. If set, only that cluster can be opened from the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<Successor>,
}

/// Certificate that allows another cluster to replace the backed-up one. It is issued only after the old cluster has
/// stopped permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Successor {
    /// The id of the move operation.
    pub operation: u64,
    /// The new cluster's name.
    pub cluster: String,
    /// The new cluster's initial members, in id order. Clients are redirected to them.
    pub initial_members: Vec<u64>,
    /// The digest of each shard after it stopped.
    pub digests: BTreeMap<u32, u64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The backup of one shard: a snapshot file and a tail file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardBackup {
    /// The shard number.
    pub shard: u32,
    /// The snapshot's last applied index.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Size of the snapshot file.
    pub snapshot_bytes: u64,
    /// CRC-32C of the snapshot file.
    pub snapshot_crc: u32,
    /// The index of the last entry in the tail.
    pub last_index: u64,
    /// Size of the tail file.
    pub tail_bytes: u64,
    /// CRC-32C of the tail file.
    pub tail_crc: u32,
}

impl ShardBackup {
    /// Returns the name of a shard's snapshot file.
    #[must_use]
    pub fn snapshot_file(shard: u32) -> String {
        format!("shard-{shard:04}.snapshot")
    }

    /// Returns the name of a shard's tail file.
    #[must_use]
    pub fn tail_file(shard: u32) -> String {
        format!("shard-{shard:04}.tail")
    }
}

/// Failure to read or write a manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The disk failed.
    #[error("the disk failed to {0}")]
    Disk(#[from] DiskError),
    /// The manifest does not exist.
    #[error("{FILE} is missing: this is not a backup, or the backup did not finish")]
    Missing,
    /// The manifest is corrupt.
    #[error("{FILE} is corrupt: {0}")]
    Corrupt(#[from] ManifestDefect),
}

/// What is wrong with a corrupt manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestDefect {
    /// The file has this many bytes, which exceeds the limit.
    #[error("it has {0} bytes, the limit is {BYTES_MAX}")]
    TooLarge(u64),
    /// The file is not text.
    #[error(transparent)]
    Utf8(std::string::FromUtf8Error),
    /// The last line is missing.
    #[error("its checksum is missing")]
    NoChecksum,
    /// The checksum is wrong.
    #[error("the checksum does not match")]
    Checksum,
    /// The body is not a manifest.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// It has another format version.
    #[error("unsupported format {0}, expected {FORMAT}")]
    Format(u32),
    /// The listed shards repeat, or exceed the number of shards.
    #[error("invalid shard list {0:?} for {1} shards")]
    Shards(BTreeSet<u32>, u32),
    /// This shard's tail ends before its snapshot.
    #[error("shard {0} ends before it begins")]
    Range(u32),
}

/// Joins a directory and a file name. An empty `dir` is the disk's root.
pub(super) fn join_path(dir: &str, name: &str) -> String {
    match dir {
        "" => name.to_owned(),
        dir => format!("{dir}/{name}"),
    }
}

impl Manifest {
    /// The format that this version writes.
    pub const FORMAT: u32 = FORMAT;

    /// Returns whether `dir` contains a manifest.
    pub fn exists(disk: &dyn Disk, dir: &str) -> Result<bool, DiskError> {
        disk.exists(&join_path(dir, FILE))
    }

    /// Writes the manifest to `dir` atomically.
    pub(super) fn write(&self, disk: &dyn Disk, dir: &str) -> Result<(), ManifestError> {
        let text = self.to_text()?;
        Ok(replace(disk, &join_path(dir, FILE), text.as_bytes())?)
    }

    /// Reads the manifest in `dir`.
    ///
    /// # Errors
    /// [`ManifestError`] if it is missing, corrupt or unreadable.
    pub fn read(disk: &dyn Disk, dir: &str) -> Result<Self, ManifestError> {
        let name = join_path(dir, FILE);
        if !disk.exists(&name)? {
            return Err(ManifestError::Missing);
        }
        let file = disk.open(&name)?;
        let bytes = file.len()?;
        if bytes > BYTES_MAX {
            return Err(ManifestDefect::TooLarge(bytes).into());
        }
        let text = String::from_utf8(read_all(&*file)?).map_err(ManifestDefect::Utf8)?;
        Self::parse(&text).map_err(ManifestError::Corrupt)
    }

    fn to_text(&self) -> Result<String, ManifestDefect> {
        let body = serde_json::to_string_pretty(self)?;
        let checksum = crc32c::crc32c(body.as_bytes());
        Ok(format!("{body}\ncrc32c {checksum:08x}\n"))
    }

    fn parse(text: &str) -> Result<Self, ManifestDefect> {
        let ended = text.strip_suffix('\n').and_then(|text| text.rsplit_once('\n'));
        let (body, last) = ended.ok_or(ManifestDefect::NoChecksum)?;
        if last != format!("crc32c {:08x}", crc32c::crc32c(body.as_bytes())) {
            return Err(ManifestDefect::Checksum);
        }
        let manifest: Self = serde_json::from_str(body)?;
        if manifest.format != FORMAT {
            return Err(ManifestDefect::Format(manifest.format));
        }
        let shards: BTreeSet<u32> = manifest.parts.iter().map(|part| part.shard).collect();
        if shards.len() != manifest.parts.len() || shards.last().is_some_and(|last| *last >= manifest.shards) {
            return Err(ManifestDefect::Shards(shards, manifest.shards));
        }
        match manifest.parts.iter().find(|part| part.last_index < part.index) {
            Some(part) => Err(ManifestDefect::Range(part.shard)),
            None => Ok(manifest),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::env::{SimDisk, Streams};

    fn part(shard: u32) -> impl Strategy<Value = ShardBackup> {
        let numbers = (any::<u64>(), 0u64..1 << 40, any::<u64>(), any::<[u32; 2]>());
        numbers.prop_map(move |(index, term, bytes, crc)| ShardBackup {
            shard,
            index: index / 2,
            term,
            snapshot_bytes: bytes,
            snapshot_crc: crc[0],
            last_index: index,
            tail_bytes: bytes / 3,
            tail_crc: crc[1],
        })
    }

    fn manifest() -> impl Strategy<Value = Manifest> {
        let parts = (1u32..5).prop_flat_map(|shards| (0..shards).map(part).collect::<Vec<_>>());
        let words = ("[a-z0-9-]{1,20}", "[ -~]{0,20}");
        (words, any::<[u64; 5]>(), parts).prop_map(|((id, cluster), numbers, parts)| Manifest {
            format: FORMAT,
            id,
            attempt: numbers[3] % 3,
            node: numbers[0],
            cluster,
            shards: u32::try_from(parts.len()).unwrap(),
            map_version: numbers[1],
            epoch: numbers[2],
            agreed: BTreeMap::from([("shards".to_owned(), parts.len().to_string())]),
            began_ms: numbers[3],
            ended_ms: numbers[4],
            parts,
            successor: (numbers[0] % 2 == 0).then(|| Successor {
                operation: numbers[1],
                cluster: "other".to_owned(),
                initial_members: vec![4, numbers[2]],
                digests: BTreeMap::from([(0, numbers[3])]),
            }),
        })
    }

    proptest! {
        #[test]
        fn manifest_round_trips_and_detects_bit_flips(it in manifest(), flip: proptest::sample::Index, bit in 0u8..7) {
            let disk = SimDisk::new();
            disk.create_dir("b").unwrap();
            it.write(&disk.attach(), "b").unwrap();
            prop_assert_eq!(Manifest::read(&disk.attach(), "b").unwrap(), it.clone());
            let mut bytes = it.to_text().unwrap().into_bytes();
            let at = flip.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let damaged = String::from_utf8(bytes).map_err(ManifestDefect::Utf8);
            prop_assert!(damaged.and_then(|text| Manifest::parse(&text)).is_err());
        }

        #[test]
        fn torn_manifest_is_rejected(it in manifest(), cut: proptest::sample::Index) {
            let text = it.to_text().unwrap();
            let torn = text.get(..cut.index(text.len())).unwrap_or_default();
            prop_assert!(Manifest::parse(torn).is_err());
        }
    }

    #[test]
    fn write_is_atomic_under_power_loss() {
        for calls in 1..12 {
            let disk = SimDisk::new();
            disk.create_dir("b").unwrap();
            disk.sync_dir("").unwrap();
            use proptest::strategy::ValueTree as _;
            let mut runner = proptest::test_runner::TestRunner::deterministic();
            let it = manifest().new_tree(&mut runner).unwrap().current();
            disk.cut_power_after(calls, Streams::new(calls).stream("cut"));
            let wrote = it.write(&disk.attach(), "b");
            disk.disarm();
            disk.power_loss(&mut Streams::new(calls).stream("power"));
            match Manifest::read(&disk.attach(), "b") {
                Ok(found) => assert_eq!(found, it),
                Err(ManifestError::Missing) => assert!(wrote.is_err(), "the write reported success"),
                Err(other) => panic!("{other}"),
            }
        }
    }
}
