//! The disk abstraction: files under one root, written and synced explicitly.
//!
//! Nothing is durable until it is synced: a file's bytes by [`DiskFile::sync`], its name by [`Disk::sync_dir`] on its
//! directory. The simulated disk ([`super::SimDisk`]) enforces both rules.

use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// A failed disk operation.
#[derive(Debug, thiserror::Error)]
#[error("{op} {file}: {source}{}", remedy(.source))]
pub struct DiskError {
    /// The operation, as a verb.
    pub op: &'static str,
    /// The file or directory, relative to the disk's root.
    pub file: String,
    /// The cause.
    #[source]
    pub source: io::Error,
}

impl DiskError {
    pub(crate) fn new(op: &'static str, file: &str, source: io::Error) -> Self {
        Self {
            op,
            file: file.to_owned(),
            source,
        }
    }

    /// Converts to an [`io::Error`] whose message includes the file.
    #[must_use]
    pub fn into_io(self) -> io::Error {
        io::Error::new(self.source.kind(), self.to_string())
    }
}

/// Returns advice for the operator, if the cause suggests any.
fn remedy(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ": free up space on that disk, or enlarge it",
        _ => "",
    }
}

/// The result of a disk operation.
pub type DiskResult<T> = Result<T, DiskError>;

/// A directory tree. Names are relative to its root, with `/` between their parts; the root itself is `""`.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Creates an empty file, or truncates an existing one.
    fn create(&self, name: &str) -> DiskResult<Box<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> DiskResult<Box<dyn DiskFile>>;
    /// Returns whether the file exists.
    fn exists(&self, name: &str) -> DiskResult<bool>;
    /// Renames a file, replacing any file called `to`. Durable once both directories are synced.
    fn rename(&self, from: &str, to: &str) -> DiskResult<()>;
    /// Removes a file. Durable after a sync of its directory.
    fn remove(&self, name: &str) -> DiskResult<()>;
    /// Returns the sorted base names of the files directly in `dir`.
    fn list(&self, dir: &str) -> DiskResult<Vec<String>>;
    /// Creates a directory and its parents, unless it exists.
    fn create_dir(&self, dir: &str) -> DiskResult<()>;
    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &str) -> DiskResult<()>;
    /// Returns the free space in bytes, if it is known.
    fn available(&self) -> Option<u64> {
        None
    }
}

/// An open file. Offsets and lengths are bytes.
pub trait DiskFile: Send + Sync + fmt::Debug + 'static {
    /// Writes `bytes` at the end.
    fn append(&self, bytes: &[u8]) -> DiskResult<()>;
    /// Writes `bytes` at `offset`. A gap after the old end reads as zeros.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> DiskResult<()>;
    /// Fills `buf` from `offset`, or fails.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> DiskResult<()>;
    /// Returns the length.
    fn len(&self) -> DiskResult<u64>;
    /// Returns whether the file is empty.
    fn is_empty(&self) -> DiskResult<bool> {
        Ok(self.len()? == 0)
    }
    /// Sets the length, truncating or extending with zeros.
    fn truncate(&self, len: u64) -> DiskResult<()>;
    /// Makes the file's bytes and length durable.
    fn sync(&self) -> DiskResult<()>;
}

/// Reads a whole file.
pub fn read_all(file: &dyn DiskFile) -> DiskResult<Vec<u8>> {
    let len = file.len()?;
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Replaces a file atomically and durably.
pub fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> DiskResult<()> {
    let temp = format!("{name}.new");
    let file = disk.create(&temp)?;
    file.append(bytes)?;
    file.sync()?;
    disk.rename(&temp, name)?;
    disk.sync_dir(parent(name))
}

/// Returns the directory part of a name; `""` is the root.
pub fn parent(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// A directory on the host's file system, locked by one process at a time.
#[derive(Debug)]
pub struct RealDisk {
    root: PathBuf,
    _lock: File,
}

impl RealDisk {
    /// Opens and locks the directory `root`, creating it if necessary.
    ///
    /// # Errors
    /// Fails if it cannot be created or another process has locked it.
    pub fn open(root: impl AsRef<Path>) -> DiskResult<Self> {
        let root = root.as_ref().to_owned();
        let root_name = root.display().to_string();
        fs::create_dir_all(&root).map_err(|e| DiskError::new("create directory", &root_name, e))?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(root.join("LOCK"))
            .map_err(|e| DiskError::new("open lock of", &root_name, e))?;
        lock.try_lock().map_err(|e| {
            let source = io::Error::other(format!(
                "{e}; another process is using this data directory: stop it, or give this node its own directory"
            ));
            DiskError::new("lock", &root_name, source)
        })?;
        Ok(Self { root, _lock: lock })
    }

    /// Opens an existing directory for reading, with a shared lock.
    ///
    /// # Errors
    /// Fails if it does not exist or cannot be opened.
    pub fn existing(root: impl AsRef<Path>) -> DiskResult<Self> {
        let root = root.as_ref().to_owned();
        let root_name = root.display().to_string();
        let dir = File::open(&root).map_err(|e| DiskError::new("open", &root_name, e))?;
        dir.lock_shared().map_err(|e| DiskError::new("lock", &root_name, e))?;
        Ok(Self { root, _lock: dir })
    }

    /// Returns the root directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    fn file(&self, op: &'static str, name: &str, options: &OpenOptions) -> DiskResult<Box<dyn DiskFile>> {
        let file = options
            .open(self.root.join(name))
            .map_err(|e| DiskError::new(op, name, e))?;
        Ok(Box::new(RealFile {
            name: name.to_owned(),
            file,
        }))
    }
}

impl Disk for RealDisk {
    fn available(&self) -> Option<u64> {
        rustix::fs::statvfs(&self.root)
            .ok()
            .map(|it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    fn create(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        self.file("create", name, &options)
    }

    fn open(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        // Fall back to read-only if the file is not writable.
        self.file("open", name, options.clone().write(true))
            .or_else(|error| match error.source.kind() {
                io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                    self.file("open", name, &options)
                }
                _ => Err(error),
            })
    }

    fn exists(&self, name: &str) -> DiskResult<bool> {
        self.root
            .join(name)
            .try_exists()
            .map_err(|e| DiskError::new("look for", name, e))
    }

    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        fs::rename(self.root.join(from), self.root.join(to)).map_err(|e| DiskError::new("rename", from, e))
    }

    fn remove(&self, name: &str) -> DiskResult<()> {
        fs::remove_file(self.root.join(name)).map_err(|e| DiskError::new("remove", name, e))
    }

    fn list(&self, dir: &str) -> DiskResult<Vec<String>> {
        let wrap = |e| DiskError::new("list", dir, e);
        let mut names = Vec::new();
        for entry in fs::read_dir(self.root.join(dir)).map_err(wrap)? {
            let entry = entry.map_err(wrap)?;
            if entry.file_type().map_err(wrap)?.is_file() {
                let name = entry.file_name().into_string().map_err(|name| {
                    let source = io::Error::new(io::ErrorKind::InvalidData, format!("{name:?} is not UTF-8"));
                    DiskError::new("list", dir, source)
                })?;
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, dir: &str) -> DiskResult<()> {
        fs::create_dir_all(self.root.join(dir)).map_err(|e| DiskError::new("create directory", dir, e))
    }

    fn sync_dir(&self, dir: &str) -> DiskResult<()> {
        File::open(self.root.join(dir))
            .and_then(|d| d.sync_all())
            .map_err(|e| DiskError::new("sync directory", dir, e))
    }
}

#[derive(Debug)]
struct RealFile {
    name: String,
    file: File,
}

impl DiskFile for RealFile {
    fn append(&self, bytes: &[u8]) -> DiskResult<()> {
        let end = self.len()?;
        self.file
            .write_all_at(bytes, end)
            .map_err(|e| DiskError::new("append to", &self.name, e))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> DiskResult<()> {
        self.file
            .write_all_at(bytes, offset)
            .map_err(|e| DiskError::new("write", &self.name, e))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> DiskResult<()> {
        self.file
            .read_exact_at(buf, offset)
            .map_err(|e| DiskError::new("read", &self.name, e))
    }

    fn len(&self) -> DiskResult<u64> {
        let meta = self
            .file
            .metadata()
            .map_err(|e| DiskError::new("stat", &self.name, e))?;
        Ok(meta.len())
    }

    fn truncate(&self, len: u64) -> DiskResult<()> {
        self.file
            .set_len(len)
            .map_err(|e| DiskError::new("truncate", &self.name, e))
    }

    fn sync(&self) -> DiskResult<()> {
        self.file.sync_data().map_err(|e| DiskError::new("sync", &self.name, e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disk_full_errors_include_remedy() {
        for (kind, full) in [
            (io::ErrorKind::StorageFull, true),
            (io::ErrorKind::QuotaExceeded, true),
            (io::ErrorKind::PermissionDenied, false),
        ] {
            let error = DiskError::new("append to", "log/1", kind.into());
            assert!(error.to_string().starts_with("append to log/1: "), "{error}");
            assert_eq!(error.to_string().ends_with("enlarge it"), full, "{error}");
            // A database passes the error on as an `io::Error`.
            assert_eq!(error.into_io().to_string().ends_with("enlarge it"), full, "{kind}");
        }
    }
}
