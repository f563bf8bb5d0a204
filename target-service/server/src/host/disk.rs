//! The disk of a simulated process.
//!
//! Killing such a process runs its destructors, and the storage engine's would write a clean shutdown. So every write
//! fails once the process has ended. Syncs are not passed on: they would only cost real time, because the machine
//! itself does not crash. `VolatileDisk`, on top of this one, is what loses unsynced writes.

use std::{io, sync::Arc};

use chat_state::env::{Disk, DiskError, DiskFile, DiskResult, RealDisk};

use super::Host;

/// Ties `disk` to the current process, if that is simulated.
pub(crate) fn fenced(disk: RealDisk) -> Arc<dyn Disk> {
    match super::current() {
        Some(host) => Arc::new(Fenced { inner: disk, host }),
        None => Arc::new(disk),
    }
}

#[derive(Debug)]
struct Fenced<T> {
    inner: T,
    host: Arc<dyn Host>,
}

impl<T> Fenced<T> {
    fn writable(&self) -> DiskResult<&T> {
        match self.host.has_ended() {
            false => Ok(&self.inner),
            true => Err(DiskError {
                op: "write to",
                file: "the disk".to_owned(),
                source: io::Error::other("the process has ended"),
            }),
        }
    }

    fn file(&self, inner: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        let host = Arc::clone(&self.host);
        Box::new(Fenced { inner, host })
    }
}

impl Disk for Fenced<RealDisk> {
    fn create(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        Ok(self.file(self.writable()?.create(name)?))
    }

    fn open(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        Ok(self.file(self.inner.open(name)?))
    }

    fn exists(&self, name: &str) -> DiskResult<bool> {
        self.inner.exists(name)
    }

    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        self.writable()?.rename(from, to)
    }

    fn remove(&self, name: &str) -> DiskResult<()> {
        self.writable()?.remove(name)
    }

    fn list(&self, dir: &str) -> DiskResult<Vec<String>> {
        self.inner.list(dir)
    }

    fn create_dir(&self, dir: &str) -> DiskResult<()> {
        self.writable()?.create_dir(dir)
    }

    fn sync_dir(&self, _: &str) -> DiskResult<()> {
        self.writable().map(drop)
    }
}

impl DiskFile for Fenced<Box<dyn DiskFile>> {
    fn append(&self, bytes: &[u8]) -> DiskResult<()> {
        self.writable()?.append(bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> DiskResult<()> {
        self.writable()?.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> DiskResult<()> {
        self.inner.read_at(offset, buf)
    }

    fn len(&self) -> DiskResult<u64> {
        self.inner.len()
    }

    fn truncate(&self, len: u64) -> DiskResult<()> {
        self.writable()?.truncate(len)
    }

    fn sync(&self) -> DiskResult<()> {
        self.writable().map(drop)
    }
}
