//! Offline verification that a set of directories holds a complete backup.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{
    cut::{self, NoCut, Timeline},
    manifest::{Manifest, ManifestError, ShardBackup, join_path},
    tail::{Reader, TailError},
};
use crate::env::{Disk, DiskError};

/// Size of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// Summary of a verified backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedBackup {
    /// The manifest of each node's share.
    pub shares: Vec<Manifest>,
    /// Number of files whose length and checksum match their manifest.
    pub files: u64,
    /// Total size of those files.
    pub bytes: u64,
    /// The last entry index that a restore reaches, by shard.
    pub ends: BTreeMap<u32, u64>,
}

/// Why a backup fails verification.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The manifest in this directory cannot be used.
    #[error("{0}: {1}")]
    Manifest(String, #[source] ManifestError),
    /// The shares of these two nodes do not belong together.
    #[error("the shares of nodes {0} and {1} belong to different backups")]
    DifferentBackups(u64, u64),
    /// A file of this node does not match its manifest.
    #[error("node {0}: {1}")]
    File(u64, #[source] Box<FileError>),
    /// These shards, of the given total, are in no share.
    #[error("no share contains shards {0:?} (of {1})")]
    MissingShards(Vec<u32>, u32),
    /// The shares were taken at different times.
    #[error(transparent)]
    Torn(#[from] NoCut),
}

/// How a backup file differs from its manifest.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The named file does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// The length differs.
    #[error("{name} has {found} bytes, expected {expected}")]
    Length {
        /// The file.
        name: String,
        /// Its length in bytes.
        found: u64,
        /// The length in the manifest.
        expected: u64,
    },
    /// The checksum of the named file differs.
    #[error("the checksum of {0} does not match")]
    Checksum(String),
    /// The named tail file cannot be read.
    #[error("{0}: {1}")]
    Tail(String, #[source] Box<TailError>),
    /// A tail file covers other entries.
    #[error("{name} spans {first:?} to {last}, which does not match the manifest")]
    Range {
        /// The file.
        name: String,
        /// The index and term at which it begins.
        first: Option<(u64, u64)>,
        /// The index at which it ends.
        last: u64,
    },
}

/// Verifies every file of a backup against its manifest. Each share is a disk and a directory on it.
///
/// # Errors
/// Returns a description of what is missing, corrupt or inconsistent.
pub fn check(shares: &[(&dyn Disk, &str)]) -> Result<VerifiedBackup, CheckError> {
    let mut verified = VerifiedBackup {
        shares: Vec::new(),
        files: 0,
        bytes: 0,
        ends: BTreeMap::new(),
    };
    let mut timelines: BTreeMap<u32, Timeline> = BTreeMap::new();
    for &(disk, dir) in shares {
        let manifest = Manifest::read(disk, dir).map_err(|error| CheckError::Manifest(dir.to_owned(), error))?;
        if let Some(first) = verified.shares.first() {
            let identity = |it: &Manifest| (it.id.clone(), it.attempt, it.cluster.clone(), it.shards);
            if identity(first) != identity(&manifest) {
                return Err(CheckError::DifferentBackups(first.node, manifest.node));
            }
        }
        for part in &manifest.parts {
            let with_node = |error| CheckError::File(manifest.node, Box::new(error));
            let state = (
                ShardBackup::snapshot_file(part.shard),
                part.snapshot_bytes,
                part.snapshot_crc,
            );
            let tail = (ShardBackup::tail_file(part.shard), part.tail_bytes, part.tail_crc);
            for (name, bytes, crc) in [state, tail] {
                verify_file(disk, &join_path(dir, &name), bytes, crc).map_err(with_node)?;
                verified.files += 1;
                verified.bytes += bytes;
            }
            if let Entry::Vacant(vacant) = timelines.entry(part.shard) {
                vacant.insert(
                    timeline(disk, &join_path(dir, &ShardBackup::tail_file(part.shard)), part).map_err(with_node)?,
                );
            }
        }
        verified.shares.push(manifest);
    }
    let shards = verified.shares.first().map_or(0, |manifest| manifest.shards);
    let missing: Vec<u32> = (0..shards).filter(|shard| !timelines.contains_key(shard)).collect();
    if shards == 0 || !missing.is_empty() {
        return Err(CheckError::MissingShards(missing, shards));
    }
    verified.ends = cut::latest(&timelines)?;
    Ok(verified)
}

/// Verifies a file's length and checksum, reading it in chunks.
fn verify_file(disk: &dyn Disk, name: &str, bytes: u64, crc: u32) -> Result<(), FileError> {
    if !disk.exists(name)? {
        return Err(FileError::Missing(name.to_owned()));
    }
    let file = disk.open(name)?;
    let len = file.len()?;
    if len != bytes {
        return Err(FileError::Length {
            name: name.to_owned(),
            found: len,
            expected: bytes,
        });
    }
    let mut buffer = vec![0; READ_BYTES];
    let (mut at, mut found) = (0, 0);
    while at < len {
        let part = usize::try_from(len - at).unwrap_or(READ_BYTES).min(READ_BYTES);
        file.read_at(at, &mut buffer[..part])?;
        found = crc32c::crc32c_append(found, &buffer[..part]);
        at += part as u64;
    }
    if found != crc {
        return Err(FileError::Checksum(name.to_owned()));
    }
    Ok(())
}

/// Reads a shard's possible restore points from its tail and checks the tail's range against the manifest.
fn timeline(disk: &dyn Disk, name: &str, part: &ShardBackup) -> Result<Timeline, FileError> {
    let file = disk.open(name)?;
    let mut timeline = Timeline::default();
    let (mut first, mut last) = (None, 0);
    let mut reader = Reader::new(&*file, part.tail_bytes);
    while let Some(batch) = reader
        .next_batch()
        .map_err(|error| FileError::Tail(name.to_owned(), Box::new(error)))?
    {
        first = first.or(Some((batch.end, batch.term)));
        last = batch.end;
        timeline.push(batch.end, &batch.marks);
    }
    if first != Some((part.index, part.term)) || last != part.last_index {
        return Err(FileError::Range {
            name: name.to_owned(),
            first,
            last,
        });
    }
    Ok(timeline)
}
