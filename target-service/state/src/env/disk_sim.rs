//! A simulated in-memory disk that loses unsynced data on power loss.
//!
//! A file's unsynced writes may reach the medium in any order and partially, in 512-byte sectors. Name changes persist
//! in order, and the latest unsynced ones may be lost. As on Linux, a failed sync leaves the bytes readable but not
//! durable, even after a later successful sync.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::disk::{Disk, DiskError, DiskFile, DiskResult, parent};

const SECTOR: usize = 512;

/// The disk of a simulated machine. Clones share the same disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// The boot that this handle belongs to; a handle with `None` survives crashes.
    boot: Option<u64>,
}

#[derive(Default)]
struct State {
    boot: u64,
    files: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
    name_changes: Vec<NameChange>,
    dirs: BTreeSet<String>,
    failing_syncs: Vec<String>,
    failing_writes: Vec<String>,
    /// The number of calls until a scheduled power loss, and the RNG that decides which unsynced data survives.
    power_cut: Option<(u64, ChaCha8Rng)>,
}

type Inode = Arc<Mutex<Content>>;

#[derive(Default)]
struct Content {
    live: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
}

/// An unsynced change to a file's bytes.
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Length(usize),
}

/// An unsynced change to file names.
enum NameChange {
    Link { name: String, inode: Inode },
    Unlink { name: String },
    Rename { from: String, to: String },
}

impl Change {
    fn apply(&self, data: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => write_into(data, *offset, bytes),
            Self::Length(len) => data.resize(*len, 0),
        }
    }
}

impl NameChange {
    fn dirs(&self) -> (&str, &str) {
        match self {
            Self::Link { name, .. } | Self::Unlink { name } => (parent(name), parent(name)),
            Self::Rename { from, to } => (parent(from), parent(to)),
        }
    }

    fn apply(self, names: &mut BTreeMap<String, Inode>) {
        match self {
            Self::Link { name, inode } => {
                names.insert(name, inode);
            }
            Self::Unlink { name } => {
                names.remove(&name);
            }
            Self::Rename { from, to } => {
                if let Some(inode) = names.remove(&from) {
                    names.insert(to, inode);
                }
            }
        }
    }
}

fn write_into(data: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if data.len() < end {
        data.resize(end, 0);
    }
    data[offset..end].copy_from_slice(bytes);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A test that panicked elsewhere must not hide its message behind a poisoned lock.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimDisk")
            .field("boot", &self.boot)
            .finish_non_exhaustive()
    }
}

impl SimDisk {
    /// Creates an empty disk. This handle survives crashes and is meant for the test.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a handle that is valid until the next [`crash`](Self::crash) or [`power_loss`](Self::power_loss).
    #[must_use]
    pub fn attach(&self) -> Self {
        Self {
            state: Arc::clone(&self.state),
            boot: Some(lock(&self.state).boot),
        }
    }

    /// Simulates a process crash: handles become invalid, but written data stays in the page cache.
    pub fn crash(&self) {
        lock(&self.state).boot += 1;
    }

    /// Simulates a power loss: handles become invalid, and `rng` decides which unsynced data is kept, torn or lost.
    pub fn power_loss(&self, rng: &mut ChaCha8Rng) {
        lock(&self.state).lose_power(rng);
    }

    /// Schedules a [`power_loss`](Self::power_loss) after `calls` more disk calls. The next call and all later ones
    /// fail.
    pub fn cut_power_after(&self, calls: u64, rng: ChaCha8Rng) {
        lock(&self.state).power_cut = Some((calls, rng));
    }

    /// Fails the next sync of a file whose name starts with `prefix`.
    pub fn fail_next_sync(&self, prefix: &str) {
        lock(&self.state).failing_syncs.push(prefix.to_owned());
    }

    /// Fails the next write to a file whose name starts with `prefix`. Nothing is written.
    pub fn fail_next_write(&self, prefix: &str) {
        lock(&self.state).failing_writes.push(prefix.to_owned());
    }

    /// Cancels pending faults from [`fail_next_sync`](Self::fail_next_sync), [`fail_next_write`](Self::fail_next_write)
    /// and [`cut_power_after`](Self::cut_power_after).
    pub fn disarm(&self) {
        let mut state = lock(&self.state);
        state.failing_syncs.clear();
        state.failing_writes.clear();
        state.power_cut = None;
    }

    /// Simulates bit rot by flipping bits of the byte at `offset`, both on the medium and in the cache.
    ///
    /// # Errors
    /// Fails if the file or byte does not exist, or `mask` is 0.
    pub fn flip(&self, name: &str, offset: u64, mask: u8) -> DiskResult<()> {
        let state = lock(&self.state);
        let invalid = |what: &str| {
            let source = io::Error::new(io::ErrorKind::InvalidInput, what.to_owned());
            DiskError::new("flip a bit of", name, source)
        };
        let inode = state.files.get(name).ok_or_else(|| invalid("no such file"))?;
        let mut content = lock(inode);
        let at = usize::try_from(offset).map_err(|_| invalid("offset out of range"))?;
        if mask == 0 || at >= content.live.len() {
            return Err(invalid("nothing to flip there"));
        }
        content.live[at] ^= mask;
        if let Some(byte) = content.durable.get_mut(at) {
            *byte ^= mask;
        }
        Ok(())
    }

    fn lock_if_alive(&self, op: &'static str, name: &str) -> DiskResult<MutexGuard<'_, State>> {
        let mut state = lock(&self.state);
        if self.boot == Some(state.boot) {
            state.count_down_power_cut();
        }
        if self.boot.is_some_and(|boot| boot != state.boot) {
            let source = io::Error::new(io::ErrorKind::BrokenPipe, "the machine went down");
            return Err(DiskError::new(op, name, source));
        }
        Ok(state)
    }

    fn handle(&self, boot: u64, name: &str, inode: Inode) -> Box<dyn DiskFile> {
        Box::new(SimFile {
            disk: Self {
                state: Arc::clone(&self.state),
                boot: Some(boot),
            },
            name: name.to_owned(),
            inode,
        })
    }
}

impl State {
    fn lose_power(&mut self, rng: &mut ChaCha8Rng) {
        self.boot += 1;
        let changes = std::mem::take(&mut self.name_changes);
        let kept = rng.random_range(0..=changes.len());
        for change in changes.into_iter().take(kept) {
            change.apply(&mut self.durable);
        }
        self.files = self.durable.clone();
        for inode in self.files.values() {
            lock(inode).lose_unsynced(rng);
        }
    }

    fn count_down_power_cut(&mut self) {
        if let Some((calls @ 1.., _)) = &mut self.power_cut {
            *calls -= 1;
        } else if let Some((_, mut rng)) = self.power_cut.take() {
            self.lose_power(&mut rng);
        }
    }
}

impl Content {
    /// Resolves pending changes at a power loss: each survives, is torn or is lost.
    fn lose_unsynced(&mut self, rng: &mut ChaCha8Rng) {
        let pending = std::mem::take(&mut self.pending);
        // Half of the time, a prefix of the writes reaches the medium in order; otherwise a random subset does.
        let ordered = rng.random_bool(0.5);
        let kept = rng.random_range(0..=pending.len());
        for (i, change) in pending.into_iter().enumerate() {
            if !ordered {
                change.tear(&mut self.durable, rng);
            } else if i < kept {
                change.apply(&mut self.durable);
            } else if i == kept
                && let Change::Write { offset, bytes } = &change
            {
                let torn = rng.random_range(0..=bytes.len());
                write_into(&mut self.durable, *offset, &bytes[..torn]);
            }
        }
        self.live = self.durable.clone();
    }
}

impl Change {
    /// Applies a random subset of this change's sectors.
    fn tear(&self, data: &mut Vec<u8>, rng: &mut ChaCha8Rng) {
        match self {
            Self::Length(len) => {
                if rng.random_bool(0.5) {
                    data.resize(*len, 0);
                }
            }
            Self::Write { offset, bytes } => {
                let mut at = 0;
                while at < bytes.len() {
                    let end = bytes.len().min(at + SECTOR - (offset + at) % SECTOR);
                    if rng.random_bool(0.5) {
                        write_into(data, offset + at, &bytes[at..end]);
                    }
                    at = end;
                }
            }
        }
    }
}

fn missing(op: &'static str, name: &str) -> DiskError {
    DiskError::new(op, name, io::Error::new(io::ErrorKind::NotFound, "no such file"))
}

impl Disk for SimDisk {
    fn create(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        let mut state = self.lock_if_alive("create", name)?;
        if !state.dirs.contains(parent(name)) && !parent(name).is_empty() {
            return Err(missing("create", name));
        }
        let inode = if let Some(inode) = state.files.get(name) {
            let mut content = lock(inode);
            content.live.clear();
            content.pending.push(Change::Length(0));
            Arc::clone(inode)
        } else {
            let inode = Inode::default();
            state.files.insert(name.to_owned(), Arc::clone(&inode));
            state.name_changes.push(NameChange::Link {
                name: name.to_owned(),
                inode: Arc::clone(&inode),
            });
            inode
        };
        Ok(self.handle(state.boot, name, inode))
    }

    fn open(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        let state = self.lock_if_alive("open", name)?;
        let inode = state.files.get(name).ok_or_else(|| missing("open", name))?;
        Ok(self.handle(state.boot, name, Arc::clone(inode)))
    }

    fn exists(&self, name: &str) -> DiskResult<bool> {
        Ok(self.lock_if_alive("look for", name)?.files.contains_key(name))
    }

    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        let mut state = self.lock_if_alive("rename", from)?;
        let inode = state.files.remove(from).ok_or_else(|| missing("rename", from))?;
        state.files.insert(to.to_owned(), inode);
        state.name_changes.push(NameChange::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
        });
        Ok(())
    }

    fn remove(&self, name: &str) -> DiskResult<()> {
        let mut state = self.lock_if_alive("remove", name)?;
        state.files.remove(name).ok_or_else(|| missing("remove", name))?;
        state.name_changes.push(NameChange::Unlink { name: name.to_owned() });
        Ok(())
    }

    fn list(&self, dir: &str) -> DiskResult<Vec<String>> {
        let state = self.lock_if_alive("list", dir)?;
        if !dir.is_empty() && !state.dirs.contains(dir) {
            return Err(missing("list", dir));
        }
        let names = state.files.keys().filter(|name| parent(name) == dir);
        Ok(names
            .map(|name| name.rsplit('/').next().unwrap_or(name).to_owned())
            .collect())
    }

    fn create_dir(&self, dir: &str) -> DiskResult<()> {
        let mut state = self.lock_if_alive("create directory", dir)?;
        // Directories are created only at node setup, so the model makes them durable immediately.
        let mut dir = dir;
        while !dir.is_empty() {
            state.dirs.insert(dir.to_owned());
            dir = parent(dir);
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> DiskResult<()> {
        let mut state = self.lock_if_alive("sync directory", dir)?;
        // Name changes persist in order, so this also persists earlier changes in other directories.
        let last = state.name_changes.iter().rposition(|change| {
            let (a, b) = change.dirs();
            a == dir || b == dir
        });
        if let Some(last) = last {
            let settled: Vec<_> = state.name_changes.drain(..=last).collect();
            for change in settled {
                change.apply(&mut state.durable);
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    name: String,
    inode: Inode,
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content")
            .field("live_bytes", &self.live.len())
            .field("pending", &self.pending.len())
            .finish_non_exhaustive()
    }
}

impl SimFile {
    /// Writes at `offset`, or appends, subject to injected faults.
    fn write(&self, op: &'static str, offset: Option<u64>, bytes: &[u8]) -> DiskResult<()> {
        let mut state = self.disk.lock_if_alive(op, &self.name)?;
        if take_fault(&mut state.failing_writes, &self.name) {
            let source = io::Error::other("the device refused a write");
            return Err(DiskError::new(op, &self.name, source));
        }
        let mut content = lock(&self.inode);
        let offset = match offset {
            Some(offset) => usize::try_from(offset)
                .map_err(|_| DiskError::new(op, &self.name, io::ErrorKind::InvalidInput.into()))?,
            None => content.live.len(),
        };
        write_into(&mut content.live, offset, bytes);
        content.pending.push(Change::Write {
            offset,
            bytes: bytes.to_vec(),
        });
        Ok(())
    }
}

impl DiskFile for SimFile {
    fn append(&self, bytes: &[u8]) -> DiskResult<()> {
        self.write("append to", None, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> DiskResult<()> {
        self.write("write", Some(offset), bytes)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> DiskResult<()> {
        let _alive = self.disk.lock_if_alive("read", &self.name)?;
        let content = lock(&self.inode);
        let range = usize::try_from(offset)
            .ok()
            .and_then(|start| Some(start..start.checked_add(buf.len())?))
            .and_then(|range| content.live.get(range));
        let Some(bytes) = range else {
            let source = io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!(
                    "{} bytes at {offset}, but the length is {}",
                    buf.len(),
                    content.live.len()
                ),
            );
            return Err(DiskError::new("read", &self.name, source));
        };
        buf.copy_from_slice(bytes);
        Ok(())
    }

    fn len(&self) -> DiskResult<u64> {
        let _alive = self.disk.lock_if_alive("stat", &self.name)?;
        Ok(lock(&self.inode).live.len() as u64)
    }

    fn truncate(&self, len: u64) -> DiskResult<()> {
        let _alive = self.disk.lock_if_alive("truncate", &self.name)?;
        let mut content = lock(&self.inode);
        let len = usize::try_from(len)
            .map_err(|_| DiskError::new("truncate", &self.name, io::ErrorKind::InvalidInput.into()))?;
        content.live.resize(len, 0);
        content.pending.push(Change::Length(len));
        Ok(())
    }

    fn sync(&self) -> DiskResult<()> {
        let mut state = self.disk.lock_if_alive("sync", &self.name)?;
        let mut content = lock(&self.inode);
        let pending = std::mem::take(&mut content.pending);
        if take_fault(&mut state.failing_syncs, &self.name) {
            let source = io::Error::other("the device reported a write error");
            return Err(DiskError::new("sync", &self.name, source));
        }
        for change in &pending {
            change.apply(&mut content.durable);
        }
        Ok(())
    }
}

/// Removes the first of `prefixes` that matches the file `name`, and returns whether there was one.
fn take_fault(prefixes: &mut Vec<String>, name: &str) -> bool {
    let found = prefixes.iter().position(|prefix| name.starts_with(prefix.as_str()));
    found.map(|at| prefixes.remove(at)).is_some()
}
