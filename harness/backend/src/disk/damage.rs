//! Damages one file of an unmounted disk.

use std::{
    fmt,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use rand::{RngExt as _, seq::SliceRandom as _};
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::content::PAGE;

/// What a disk writes atomically.
const SECTOR: u64 = 512;
/// The most data that a truncation removes.
const TRUNCATED_MAX: u64 = 1 << 20;
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// A kind of damage. The zeros at the end of a preallocated file do not count as its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Damage {
    /// Inverts one bit of a random byte that is not zero.
    BitFlip,
    /// Ends the file at a random place in the last MiB of its data.
    Truncate,
    /// Zeroes the last page of data from a random sector on, even if that data was synced.
    ZeroTail,
    /// Undoes the end of a write that was not synced, from a random sector on, as if only its start had reached the disk.
    TornWrite,
}

/// The end of the writes to one file that were not synced.
#[derive(Clone, Debug)]
pub struct UnsyncedWrite {
    /// The inode of the backing file.
    pub(super) inode: u64,
    pub(super) offset: u64,
    /// What the disk held there before. Zeros beyond the file's previous end.
    pub(super) old: Vec<u8>,
}

/// The files of a stopped node, whose disk is unmounted.
#[derive(Clone, Debug)]
pub struct DetachedDisk {
    /// The directory that holds them.
    pub root: PathBuf,
    /// When the node first became ready.
    pub first_ready: SystemTime,
    /// The writes that were not synced when the node stopped.
    pub unsynced: Vec<UnsyncedWrite>,
}

impl UnsyncedWrite {
    /// Chooses a sector that the write changed. Returns the offset from which the write is lost, and the old bytes from
    /// there on. `None` if the write changed nothing.
    fn tear(&self, file: &File, rng: &mut ChaCha8Rng) -> io::Result<Option<(u64, Vec<u8>)>> {
        let mut new = vec![0; self.old.len()];
        file.read_exact_at(&mut new, self.offset)?;
        let Some(last) = new.iter().zip(&self.old).rposition(|(new, old)| new != old) else {
            return Ok(None);
        };
        let sector = rng.random_range(self.offset..=self.offset + last as u64) / SECTOR * SECTOR;
        let from = sector.max(self.offset);
        Ok(Some((from, self.old[(from - self.offset) as usize..].to_vec())))
    }
}

/// A damaged file.
#[derive(Clone, Debug)]
pub struct Damaged {
    kind: Damage,
    /// Relative to the disk.
    path: PathBuf,
    offset: u64,
    original: Vec<u8>,
    original_len: u64,
    pub(super) inode: u64,
    /// The offset of a byte whose reader meets the damage.
    pub(super) witness: u64,
}

impl Damage {
    /// Damages a random file of `disk` that has data, and has `part` in its path. Without a `part`, the file is one that was
    /// modified after the node first became ready. Returns `None` for a torn write if no such file had unsynced writes.
    ///
    /// # Errors
    /// Fails if there is no such file.
    pub fn apply(self, disk: &DetachedDisk, part: Option<&str>, rng: &mut ChaCha8Rng) -> io::Result<Option<Damaged>> {
        let since = if part.is_some() {
            SystemTime::UNIX_EPOCH
        } else {
            disk.first_ready
        };
        let (root, part) = (&disk.root, part.unwrap_or_default());
        let (mut directories, mut files) = (vec![PathBuf::new()], Vec::new());
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(root.join(&directory))? {
                let entry = entry?;
                // Symbolic links are not followed.
                let (path, meta) = (directory.join(entry.file_name()), entry.metadata()?);
                if meta.is_dir() {
                    directories.push(path);
                } else if meta.is_file() && meta.modified()? > since && path.to_string_lossy().contains(part) {
                    files.push(path);
                }
            }
        }
        let has_files = !files.is_empty();
        files.sort();
        files.shuffle(rng);
        for path in files {
            let file = open(root, &path)?;
            let meta = file.metadata()?;
            let end @ 2.. = data_end(&file, meta.len())? else {
                continue;
            };
            // The bytes that take the place of those at `offset`. A truncation removes as many.
            let zeros = |offset: u64| (offset, vec![0; (end - offset) as usize]);
            let (offset, replacement) = match self {
                Self::BitFlip => {
                    let after = data_end(&file, rng.random_range(1..=end))?;
                    let (offset, mut byte) = (if after == 0 { end } else { after } - 1, [0]);
                    file.read_exact_at(&mut byte, offset)?;
                    (offset, vec![byte[0] ^ (1 << rng.random_range(0..8))])
                }
                Self::Truncate => zeros(rng.random_range(end.saturating_sub(TRUNCATED_MAX).max(1)..end)),
                Self::ZeroTail => zeros(rng.random_range((end - 1) / PAGE * PAGE..end) / SECTOR * SECTOR),
                Self::TornWrite => {
                    let write = disk.unsynced.iter().find(|it| it.inode == meta.ino());
                    match write.map(|it| it.tear(&file, rng)).transpose()?.flatten() {
                        Some(torn) => torn,
                        None => continue,
                    }
                }
            };
            let mut original = vec![0; replacement.len()];
            file.read_exact_at(&mut original, offset)?;
            match self {
                Self::Truncate => file.set_len(offset)?,
                Self::BitFlip | Self::ZeroTail | Self::TornWrite => file.write_all_at(&replacement, offset)?,
            }
            let witness = offset - u64::from(self == Self::Truncate);
            return Ok(Some(Damaged {
                kind: self,
                path,
                offset,
                original,
                original_len: meta.len(),
                inode: meta.ino(),
                witness,
            }));
        }
        if self == Self::TornWrite && has_files {
            return Ok(None);
        }
        let which = if part.is_empty() {
            "was written since the start".to_owned()
        } else {
            format!("has `{part}` in its path")
        };
        Err(io::Error::other(format!(
            "`{{disk}}` holds no file with data that {which}"
        )))
    }
}

impl Damaged {
    /// Puts the original bytes back.
    ///
    /// # Errors
    /// Fails if the file was removed or replaced.
    pub fn repair(&self, root: &Path) -> io::Result<()> {
        let file = open(root, &self.path)?;
        if file.metadata()?.ino() != self.inode {
            return Err(io::Error::other(format!("{} was replaced", self.path.display())));
        }
        file.set_len(file.metadata()?.len().max(self.original_len))?;
        file.write_all_at(&self.original, self.offset)
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, offset, count) = (self.path.display(), self.offset, self.original.len());
        match self.kind {
            Damage::BitFlip => write!(f, "a flipped bit at offset {offset} of {path}"),
            Damage::Truncate => write!(f, "{count} bytes cut off at offset {offset} of {path}"),
            Damage::ZeroTail => write!(f, "{count} zeroed bytes at offset {offset} of {path}"),
            Damage::TornWrite => write!(f, "{count} unsynced bytes lost at offset {offset} of {path}"),
        }
    }
}

fn open(root: &Path, path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .custom_flags(nix::libc::O_NOFOLLOW)
        .open(root.join(path))
}

/// Returns the offset after the last byte before `end` that is not zero.
fn data_end(file: &File, mut end: u64) -> io::Result<u64> {
    let mut buffer = ZEROS.to_vec();
    while end > 0 {
        let start = end.saturating_sub(ZEROS.len() as u64);
        let chunk = &mut buffer[..(end - start) as usize];
        file.read_exact_at(chunk, start)?;
        if !ZEROS.starts_with(chunk) {
            return Ok(end - chunk.iter().rev().take_while(|byte| **byte == 0).count() as u64);
        }
        end = start;
    }
    Ok(0)
}
