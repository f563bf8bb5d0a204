//! The disk as programs see it, including unsynced changes.
//!
//! Persistence is in `durable`. Errors are the errno values of the corresponding system calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use nix::errno::Errno;

use super::{
    content::Content,
    errno::ToErrno as _,
    inode::{Attr, Inode, Kind},
    namespace::{Change, Ino, ROOT},
};

/// Maximum unsynced bytes in memory. Beyond this the largest dirty file is written back, as a kernel does under memory
/// pressure.
pub(super) const DIRTY_BYTES_MAX: u64 = 1 << 30;
/// Maximum pending directory changes. Beyond this they are all persisted.
pub(super) const PENDING_MAX: usize = 100_000;
/// Maximum file length.
const LEN_MAX: u64 = i64::MAX as u64;

/// Mode and owner of a new file.
#[derive(Clone, Copy, Debug)]
pub(super) struct CreateAttrs {
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// Attribute changes. `None` leaves an attribute as it is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SetAttrs {
    pub(super) mode: Option<u32>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    pub(super) len: Option<u64>,
    pub(super) atime: Option<SystemTime>,
    pub(super) mtime: Option<SystemTime>,
}

/// What a power loss would discard now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsynced {
    /// Bytes written but not synced.
    pub bytes: u64,
    /// Files with unsynced data or an unsynced length.
    pub files: u64,
    /// Creations, renames and removals that are not durable.
    pub names: u64,
}

/// A file system that keeps changes in memory until they are synced to a backing directory.
#[derive(Debug)]
pub(super) struct Volatile {
    /// The backing directory.
    pub(super) root: PathBuf,
    /// Whether fsync persists data.
    pub(super) honour_fsync: bool,
    pub(super) nodes: BTreeMap<Ino, Inode>,
    /// Inodes that only pending changes still refer to.
    pub(super) dead: BTreeSet<Ino>,
    pub(super) pending: Vec<Change>,
    /// Unsynced bytes in memory.
    pub(super) dirty_bytes: u64,
    /// Bytes written back because of the memory limit.
    pub(super) written_back: u64,
    /// How long a file or directory stays dirty without an fsync.
    pub(super) writeback: Duration,
    /// When each dirty one is written back, and a time no later than the first of those.
    pub(super) due: BTreeMap<Ino, SystemTime>,
    pub(super) next_due: Option<SystemTime>,
    next: Ino,
    pub(super) now: fn() -> SystemTime,
}

type FsResult<T> = Result<T, Errno>;

impl Volatile {
    /// Creates an empty disk. `scan` populates it from the backing directory.
    pub(super) fn empty(root: PathBuf, honour_fsync: bool, now: fn() -> SystemTime) -> Self {
        Self {
            root,
            honour_fsync,
            nodes: BTreeMap::new(),
            dead: BTreeSet::new(),
            pending: Vec::new(),
            dirty_bytes: 0,
            written_back: 0,
            writeback: Duration::MAX,
            due: BTreeMap::new(),
            next_due: None,
            next: ROOT + 1,
            now,
        }
    }

    pub(super) fn allocate_ino(&mut self) -> Ino {
        let ino = self.next;
        self.next += 1;
        ino
    }

    pub(super) fn node(&self, ino: Ino) -> FsResult<&Inode> {
        self.nodes.get(&ino).ok_or(Errno::ESTALE)
    }

    pub(super) fn node_mut(&mut self, ino: Ino) -> FsResult<&mut Inode> {
        self.nodes.get_mut(&ino).ok_or(Errno::ESTALE)
    }

    pub(super) fn entries(&self, dir: Ino) -> FsResult<&BTreeMap<OsString, Ino>> {
        match &self.node(dir)?.kind {
            Kind::Dir { entries, .. } => Ok(entries),
            _ => Err(Errno::ENOTDIR),
        }
    }

    fn entries_mut(&mut self, dir: Ino) -> FsResult<&mut BTreeMap<OsString, Ino>> {
        let now = self.mark_dirty(dir);
        let node = self.node_mut(dir)?;
        (node.attr.mtime, node.attr.ctime) = (now, now);
        match &mut node.kind {
            Kind::Dir { entries, .. } => Ok(entries),
            _ => Err(Errno::ENOTDIR),
        }
    }

    pub(super) fn find(&self, dir: Ino, name: &OsStr) -> FsResult<Ino> {
        self.entries(dir)?.get(name).copied().ok_or(Errno::ENOENT)
    }

    fn is_dir(&self, ino: Ino) -> FsResult<bool> {
        Ok(matches!(self.node(ino)?.kind, Kind::Dir { .. }))
    }

    /// Checks that `name` can be created in `dir`.
    fn check_creatable(&self, dir: Ino, name: &OsStr) -> FsResult<()> {
        match self.find(dir, name) {
            Ok(_) => Err(Errno::EEXIST),
            // Nothing can be created in a removed directory.
            Err(Errno::ENOENT) if self.node(dir)?.links > 0 => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn make(&mut self, dir: Ino, name: &OsStr, attrs: CreateAttrs, kind: Kind) -> FsResult<Ino> {
        self.check_creatable(dir, name)?;
        let now = (self.now)();
        let attr = Attr {
            mode: attrs.mode & 0o7777,
            uid: attrs.uid,
            gid: attrs.gid,
            atime: now,
            mtime: now,
            ctime: now,
        };
        let ino = self.allocate_ino();
        self.nodes.insert(ino, Inode::new(kind, attr));
        self.entries_mut(dir)?.insert(name.to_owned(), ino);
        Ok(ino)
    }

    /// Creates an empty file.
    pub(super) fn make_file(&mut self, dir: Ino, name: &OsStr, attrs: CreateAttrs) -> FsResult<Ino> {
        let ino = self.make(dir, name, attrs, Kind::File(Content::default()))?;
        self.record_change(Change::File {
            at: (dir, name.to_owned()),
            ino,
            mode: attrs.mode,
        })?;
        Ok(ino)
    }

    /// Creates an empty directory.
    pub(super) fn make_dir(&mut self, dir: Ino, name: &OsStr, attrs: CreateAttrs) -> FsResult<Ino> {
        let kind = Kind::Dir {
            entries: BTreeMap::new(),
            parent: dir,
        };
        let ino = self.make(dir, name, attrs, kind)?;
        self.node_mut(dir)?.links += 1;
        self.record_change(Change::Dir {
            at: (dir, name.to_owned()),
            ino,
            mode: attrs.mode,
        })?;
        Ok(ino)
    }

    /// Creates a symbolic link.
    pub(super) fn make_symlink(&mut self, dir: Ino, name: &OsStr, target: &OsStr, attrs: CreateAttrs) -> FsResult<Ino> {
        let ino = self.make(dir, name, attrs, Kind::Symlink(target.to_owned()))?;
        self.record_change(Change::Symlink {
            at: (dir, name.to_owned()),
            ino,
            target: target.to_owned(),
        })?;
        Ok(ino)
    }

    /// Creates a hard link.
    pub(super) fn link(&mut self, ino: Ino, dir: Ino, name: &OsStr) -> FsResult<()> {
        if self.is_dir(ino)? {
            return Err(Errno::EPERM);
        }
        self.check_creatable(dir, name)?;
        self.entries_mut(dir)?.insert(name.to_owned(), ino);
        self.node_mut(ino)?.links += 1;
        self.record_change(Change::Link {
            at: (dir, name.to_owned()),
            ino,
        })
    }

    /// Unlinks a file.
    pub(super) fn unlink(&mut self, dir: Ino, name: &OsStr) -> FsResult<()> {
        let ino = self.find(dir, name)?;
        if self.is_dir(ino)? {
            return Err(Errno::EISDIR);
        }
        self.entries_mut(dir)?.remove(name);
        self.node_mut(ino)?.links -= 1;
        self.record_change(Change::Unlink {
            at: (dir, name.to_owned()),
            ino,
        })?;
        self.release_if_dead(ino);
        Ok(())
    }

    /// Removes an empty directory.
    pub(super) fn rmdir(&mut self, dir: Ino, name: &OsStr) -> FsResult<()> {
        let ino = self.find(dir, name)?;
        if !self.entries(ino)?.is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        self.entries_mut(dir)?.remove(name);
        self.node_mut(dir)?.links -= 1;
        self.node_mut(ino)?.links = 0;
        self.record_change(Change::Rmdir {
            at: (dir, name.to_owned()),
            ino,
        })?;
        self.release_if_dead(ino);
        Ok(())
    }

    /// Renames an entry. An existing target is replaced unless `no_replace` is set.
    pub(super) fn rename(&mut self, from: (Ino, &OsStr), to: (Ino, &OsStr), no_replace: bool) -> FsResult<()> {
        let ino = self.find(from.0, from.1)?;
        let over = match self.find(to.0, to.1) {
            Ok(_) if no_replace => return Err(Errno::EEXIST),
            Ok(over) => Some(over),
            Err(Errno::ENOENT) if self.node(to.0)?.links > 0 => None,
            Err(error) => return Err(error),
        };
        if over == Some(ino) {
            return Ok(());
        }
        let moves_dir = self.is_dir(ino)?;
        if moves_dir && self.is_within(to.0, ino)? {
            return Err(Errno::EINVAL);
        }
        if let Some(over) = over {
            match (moves_dir, self.is_dir(over)?) {
                (true, false) => return Err(Errno::ENOTDIR),
                (false, true) => return Err(Errno::EISDIR),
                (true, true) if !self.entries(over)?.is_empty() => return Err(Errno::ENOTEMPTY),
                (true, true) => {
                    self.node_mut(to.0)?.links -= 1;
                    self.node_mut(over)?.links = 0;
                }
                (false, false) => self.node_mut(over)?.links -= 1,
            }
        }
        self.entries_mut(from.0)?.remove(from.1);
        self.entries_mut(to.0)?.insert(to.1.to_owned(), ino);
        if moves_dir {
            self.node_mut(from.0)?.links -= 1;
            self.node_mut(to.0)?.links += 1;
            if let Kind::Dir { parent, .. } = &mut self.node_mut(ino)?.kind {
                *parent = to.0;
            }
        }
        self.record_change(Change::Rename {
            from: (from.0, from.1.to_owned()),
            to: (to.0, to.1.to_owned()),
            ino,
            over,
        })?;
        if let Some(over) = over {
            self.release_if_dead(over);
        }
        Ok(())
    }

    /// Returns whether `dir` is `top` or one of its descendants.
    fn is_within(&self, dir: Ino, top: Ino) -> FsResult<bool> {
        let mut at = dir;
        while at != top {
            match &self.node(at)?.kind {
                Kind::Dir { parent, .. } if at != ROOT => at = *parent,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Returns the target of a symbolic link.
    pub(super) fn target(&self, ino: Ino) -> FsResult<&OsStr> {
        match &self.node(ino)?.kind {
            Kind::Symlink(target) => Ok(target),
            _ => Err(Errno::EINVAL),
        }
    }

    /// Lists a directory, including `.` and `..`.
    pub(super) fn list(&self, dir: Ino) -> FsResult<Vec<(Ino, OsString)>> {
        let Kind::Dir { entries, parent } = &self.node(dir)?.kind else {
            return Err(Errno::ENOTDIR);
        };
        let own = [(dir, OsString::from(".")), (*parent, OsString::from(".."))];
        Ok(own
            .into_iter()
            .chain(entries.iter().map(|(name, ino)| (*ino, name.clone())))
            .collect())
    }

    /// Sets attributes, including the length.
    pub(super) fn set(&mut self, ino: Ino, set: SetAttrs) -> FsResult<()> {
        if let Some(len) = set.len {
            if len > LEN_MAX {
                return Err(Errno::EFBIG);
            }
            self.change_content(ino, |content| content.truncate(len))?;
        }
        let now = (self.now)();
        let node = self.node_mut(ino)?;
        let attr = &mut node.attr;
        attr.atime = set.atime.unwrap_or(attr.atime);
        attr.mtime = set.mtime.unwrap_or(attr.mtime);
        attr.mode = set.mode.map_or(attr.mode, |mode| mode & 0o7777);
        attr.uid = set.uid.unwrap_or(attr.uid);
        attr.gid = set.gid.unwrap_or(attr.gid);
        attr.ctime = now;
        node.attr_changed |= set.mode.is_some() || set.uid.is_some() || set.gid.is_some();
        Ok(())
    }

    /// Reads up to `size` bytes at offset `at`.
    pub(super) fn read(&mut self, ino: Ino, at: u64, size: usize) -> FsResult<Vec<u8>> {
        let backing = self.backing(ino)?;
        match &self.node(ino)?.kind {
            Kind::File(content) => content.read(at, size, backing.as_deref()).errno(),
            _ => Err(Errno::EISDIR),
        }
    }

    /// Writes `data` at offset `at`.
    pub(super) fn write(&mut self, ino: Ino, at: u64, data: &[u8]) -> FsResult<()> {
        let end = at.checked_add(data.len() as u64).ok_or(Errno::EFBIG)?;
        if end > LEN_MAX {
            return Err(Errno::EFBIG);
        }
        self.make_room(data.len() as u64)?;
        self.change_content(ino, |content| content.write(at, data))
    }

    /// Grows a file to at least `len` bytes.
    pub(super) fn extend(&mut self, ino: Ino, len: u64) -> FsResult<()> {
        if len > LEN_MAX {
            return Err(Errno::EFBIG);
        }
        self.change_content(ino, |content| content.extend(len))
    }

    /// Zeroes `from..to`, clamped to the file's length.
    pub(super) fn zero(&mut self, ino: Ino, from: u64, to: u64) -> FsResult<()> {
        self.change_content(ino, |content| content.zero(from, to))
    }

    fn change_content(&mut self, ino: Ino, change: impl FnOnce(&mut Content)) -> FsResult<()> {
        let now = self.mark_dirty(ino);
        let node = self.nodes.get_mut(&ino).ok_or(Errno::ESTALE)?;
        let Kind::File(content) = &mut node.kind else {
            return Err(Errno::EISDIR);
        };
        let before = content.dirty_bytes();
        change(content);
        self.dirty_bytes = self.dirty_bytes + content.dirty_bytes() - before;
        (node.attr.mtime, node.attr.ctime) = (now, now);
        Ok(())
    }

    /// Schedules the write-back of `ino`, and returns the time.
    fn mark_dirty(&mut self, ino: Ino) -> SystemTime {
        let now = (self.now)();
        if let Some(due) = now.checked_add(self.writeback) {
            self.due.entry(ino).or_insert(due);
            self.next_due.get_or_insert(due);
        }
        now
    }

    /// Records a pending directory change.
    fn record_change(&mut self, change: Change) -> FsResult<()> {
        self.pending.push(change);
        if self.honour_fsync && self.pending.len() > PENDING_MAX {
            self.commit(None)?;
        }
        Ok(())
    }

    /// Decrements the lookup count by `times`.
    pub(super) fn forget(&mut self, ino: Ino, times: u64) {
        if let Ok(node) = self.node_mut(ino) {
            node.lookups = node.lookups.saturating_sub(times);
        }
        self.release_if_dead(ino);
    }

    /// Closes one handle of a file.
    pub(super) fn close(&mut self, ino: Ino) {
        if let Ok(node) = self.node_mut(ino) {
            node.open = node.open.saturating_sub(1);
            if node.open == 0 && !node.durable_names.is_empty() {
                node.backing = None;
            }
        }
        self.release_if_dead(ino);
    }

    /// Frees an unreferenced inode: its data immediately, and the inode itself once no pending change refers to it.
    fn release_if_dead(&mut self, ino: Ino) {
        let Some(node) = self.nodes.get_mut(&ino).filter(|node| node.is_dead()) else {
            return;
        };
        if let Kind::File(content) = &mut node.kind {
            self.dirty_bytes -= content.dirty_bytes();
            *content = Content::default();
        }
        self.dead.insert(ino);
        if self.pending.is_empty() {
            self.clear_dead();
        }
    }

    /// Returns what a power loss would discard now.
    pub(super) fn unsynced(&self) -> Unsynced {
        let mut unsynced = Unsynced {
            names: self.pending.len() as u64,
            ..Unsynced::default()
        };
        for node in self.nodes.values().filter(|node| node.links > 0) {
            match &node.kind {
                Kind::File(content) if content.is_unsynced() => {
                    unsynced.files += 1;
                    unsynced.bytes += content.dirty_bytes() + content.unwritten_bytes();
                }
                _ => {}
            }
        }
        unsynced
    }
}

/// Returns the wall-clock time for file timestamps. No metric uses it.
pub(super) fn wall_clock() -> SystemTime {
    nix::time::clock_gettime(nix::time::ClockId::CLOCK_REALTIME).map_or(SystemTime::UNIX_EPOCH, |now| {
        super::inode::since_epoch(now.tv_sec(), now.tv_nsec())
    })
}
