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
    /// Zeroes the last page of data from a random sector on, as if only the start of a write had reached the disk.
    TornWrite,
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
    /// Damages a random file below `root` that has data, was modified after `since`, and has `part` in its path.
    ///
    /// # Errors
    /// Fails if there is none.
    pub fn apply(self, root: &Path, part: &str, since: SystemTime, rng: &mut ChaCha8Rng) -> io::Result<Damaged> {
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
        files.sort();
        files.shuffle(rng);
        for path in files {
            let file = open(root, &path)?;
            let meta = file.metadata()?;
            let end @ 2.. = data_end(&file, meta.len())? else {
                continue;
            };
            let (offset, end) = match self {
                Self::BitFlip => {
                    let after = data_end(&file, rng.random_range(1..=end))?;
                    let after = if after == 0 { end } else { after };
                    (after - 1, after)
                }
                Self::Truncate => (rng.random_range(end.saturating_sub(TRUNCATED_MAX).max(1)..end), end),
                Self::TornWrite => (rng.random_range((end - 1) / PAGE * PAGE..end) / SECTOR * SECTOR, end),
            };
            let mut original = vec![0; (end - offset) as usize];
            file.read_exact_at(&mut original, offset)?;
            match self {
                Self::BitFlip => file.write_all_at(&[original[0] ^ (1 << rng.random_range(0..8))], offset)?,
                Self::Truncate => file.set_len(offset)?,
                Self::TornWrite => file.write_all_at(&ZEROS[..original.len()], offset)?,
            }
            let witness = offset - u64::from(self == Self::Truncate);
            return Ok(Damaged {
                kind: self,
                path,
                offset,
                original,
                original_len: meta.len(),
                inode: meta.ino(),
                witness,
            });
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
            Damage::TornWrite => write!(f, "{count} zeroed bytes at offset {offset} of {path}"),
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
