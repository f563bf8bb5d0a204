//! Persists the disk's state to the backing directory.
//!
//! An fsync of a file persists its data, length, attributes and names, with the directory changes that they depend on.
//! An fsync of a directory persists the changes to its entries. POSIX and fsync(2) guarantee less: no name is durable
//! without an fsync of its directory. This disk implements the strictly ordered metadata consistency of XFS, which ext4
//! and btrfs provide at least for new files: J. Mohan, *Documenting the crash-recovery guarantees of Linux file
//! systems*, after D. Chinner, linux-fsdevel, March 2019 (spinics.net/lists/linux-fsdevel/msg140896.html). A weaker
//! model would report losses that no file system in use has.
//!
//! A name persisted only by its directory's fsync refers to the file as of the file's own last fsync. A file renamed
//! over another before its data was synced therefore comes back truncated, as on a file system that does not flush on
//! rename.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown, symlink},
    path::PathBuf,
    sync::Arc,
};

use nix::{errno::Errno, fcntl, unistd};

use super::{
    content::Content,
    damage::UnsyncedWrite,
    errno::ToErrno as _,
    inode::{Attr, Inode, Kind},
    namespace::{self, Change, Dentry, Ino, ROOT},
    volatile::{DIRTY_BYTES_MAX, Volatile},
};

/// Maximum number of files and directories on a disk at mount time.
const NODES_MAX: usize = 1_000_000;

type FsResult<T> = Result<T, Errno>;

impl Volatile {
    /// Populates an empty disk from the backing directory.
    pub(super) fn scan(&mut self) -> io::Result<()> {
        let meta = fs::metadata(&self.root)?;
        let entries = BTreeMap::new();
        let root = Kind::Dir { entries, parent: ROOT };
        self.nodes.insert(ROOT, Inode::new(root, Attr::of(&meta)));
        // Hard links share one inode.
        let mut linked: BTreeMap<(u64, u64), Ino> = BTreeMap::new();
        let mut dirs = vec![(ROOT, self.root.clone())];
        while let Some((dir, path)) = dirs.pop() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                let meta = fs::symlink_metadata(entry.path())?;
                let place: Dentry = (dir, entry.file_name());
                if let Some(ino) = linked.get(&(meta.dev(), meta.ino())).copied() {
                    self.add_scanned_entry(ino, place, true);
                    continue;
                }
                let kind = if meta.is_dir() {
                    Kind::Dir {
                        entries: BTreeMap::new(),
                        parent: dir,
                    }
                } else if meta.is_symlink() {
                    Kind::Symlink(fs::read_link(entry.path())?.into_os_string())
                } else if meta.is_file() {
                    Kind::File(Content::of_len(meta.len()))
                } else {
                    let what = format!("{} is not a regular file, directory or symlink", entry.path().display());
                    return Err(io::Error::other(what));
                };
                if self.nodes.len() >= NODES_MAX {
                    let what = format!("more than {NODES_MAX} files in {}", self.root.display());
                    return Err(io::Error::other(what));
                }
                let ino = self.allocate_ino();
                if meta.is_dir() {
                    dirs.push((ino, entry.path()));
                    if let Ok(parent) = self.node_mut(dir) {
                        parent.links += 1;
                    }
                } else {
                    linked.insert((meta.dev(), meta.ino()), ino);
                }
                let mut inode = Inode::new(kind, Attr::of(&meta));
                inode.mtime_at_mount = Some(inode.attr.mtime);
                self.nodes.insert(ino, inode);
                self.add_scanned_entry(ino, place, false);
            }
        }
        Ok(())
    }

    /// Registers a name found in the backing directory.
    fn add_scanned_entry(&mut self, ino: Ino, place: Dentry, extra_link: bool) {
        if let Some(Inode {
            kind: Kind::Dir { entries, .. },
            ..
        }) = self.nodes.get_mut(&place.0)
        {
            entries.insert(place.1.clone(), ino);
        }
        if let Some(node) = self.nodes.get_mut(&ino) {
            node.links += u32::from(extra_link);
            node.durable_names.insert(place);
        }
    }

    /// Handles fsync of a file or directory. Returns the backing file, which the caller syncs so that the call has a
    /// realistic cost. Returns `None` immediately if the disk ignores fsync.
    pub(super) fn sync(&mut self, ino: Ino) -> FsResult<Option<Arc<File>>> {
        if !self.honour_fsync {
            return Ok(None);
        }
        self.due.remove(&ino);
        self.commit(Some(ino))?;
        self.flush(ino)
    }

    /// Handles an fsync that a fault fails.
    pub(super) fn fail_sync(&mut self, ino: Ino) -> FsResult<()> {
        let backing = self.backing(ino)?;
        let Kind::File(content) = &mut self.node_mut(ino)?.kind else {
            return Ok(());
        };
        let (before, result, after) = (
            content.dirty_bytes(),
            content.fail_flush(backing.as_deref()),
            content.dirty_bytes(),
        );
        self.dirty_bytes -= before - after;
        result.errno()
    }

    /// Returns the inodes that differ from their backing files.
    pub(super) fn changed(&self) -> Vec<Ino> {
        let is_changed =
            |it: &Inode| it.attr_changed || matches!(&it.kind, Kind::File(content) if content.is_unsynced());
        self.nodes
            .iter()
            .filter(|(_, it)| it.links > 0 && is_changed(it))
            .map(|it| *it.0)
            .collect()
    }

    /// Like [`Volatile::flush_all`], and returns the end of each file's writes that were not synced before.
    pub(super) fn flush_and_list_unsynced(&mut self) -> FsResult<Vec<UnsyncedWrite>> {
        // The files need their names in the backing directory.
        self.commit(None)?;
        let mut writes = Vec::new();
        for ino in self.changed() {
            let is_file = matches!(self.node(ino)?.kind, Kind::File(_));
            let backing = if is_file { self.backing(ino)? } else { None };
            if let (Kind::File(content), Some(backing)) = (&self.node(ino)?.kind, backing)
                && let Some((offset, old)) = content.last_unsynced(&backing).errno()?
            {
                let inode = backing.metadata().errno()?.ino();
                writes.push(UnsyncedWrite { inode, offset, old });
            }
            self.write_back(ino)?;
        }
        self.flush_all().map(|()| writes)
    }

    /// Persists everything, even if the disk ignores fsync.
    pub(super) fn flush_all(&mut self) -> FsResult<()> {
        self.commit(None)?;
        self.due.clear();
        self.changed().into_iter().try_for_each(|ino| self.write_back(ino))
    }

    /// Writes back what has been dirty for long enough. Doing that before each request and at a power loss has the
    /// effect of a timer.
    pub(super) fn write_back_due(&mut self) {
        let now = (self.now)();
        if self.next_due.is_none_or(|due| due > now) {
            return;
        }
        for (ino, _) in Vec::from_iter(self.due.extract_if(.., |_, due| *due <= now)) {
            // The inode may be gone. After any other error it stays dirty, and its next fsync reports that.
            let _ = self.commit(Some(ino)).and_then(|()| self.write_back(ino));
        }
        self.next_due = self.due.values().min().copied();
    }

    /// Flushes a file that may be closed, and then needs no descriptor.
    fn write_back(&mut self, ino: Ino) -> FsResult<()> {
        self.flush(ino)?;
        let node = self.node_mut(ino)?;
        node.backing
            .take_if(|_| node.open == 0 && !node.durable_names.is_empty());
        Ok(())
    }

    /// Writes a file's data and attributes to the backing file.
    fn flush(&mut self, ino: Ino) -> FsResult<Option<Arc<File>>> {
        let backing = match self.node(ino)?.kind {
            Kind::File(_) => self.backing(ino)?,
            Kind::Dir { .. } if self.node(ino)?.links > 0 => Some(Arc::new(File::open(self.path_of(ino)?).errno()?)),
            _ => None,
        };
        // The file was removed before it became durable, so there is nothing to persist.
        let Some(backing) = backing else { return Ok(None) };
        let node = self.nodes.get_mut(&ino).ok_or(Errno::ESTALE)?;
        if let Kind::File(content) = &mut node.kind {
            let before = content.dirty_bytes();
            let flushed = content.flush(&backing);
            self.dirty_bytes = self.dirty_bytes + content.dirty_bytes() - before;
            flushed.errno()?;
        }
        if node.attr_changed {
            let search = if matches!(node.kind, Kind::Dir { .. }) {
                0o100
            } else {
                0
            };
            backing
                .set_permissions(Permissions::from_mode(backing_mode(node.attr.mode) | search))
                .errno()?;
            set_owner(&backing, &node.attr);
            node.attr_changed = false;
        }
        Ok(Some(backing))
    }

    /// Writes back the largest dirty files until `more` bytes fit in memory. A disk that ignores fsync returns `ENOSPC`
    /// instead.
    pub(super) fn make_room(&mut self, more: u64) -> FsResult<()> {
        while self.dirty_bytes + more > DIRTY_BYTES_MAX {
            if !self.honour_fsync {
                return Err(Errno::ENOSPC);
            }
            let largest = self
                .nodes
                .iter()
                .filter_map(|(ino, node)| match &node.kind {
                    Kind::File(content) if content.dirty_bytes() > 0 => Some((content.dirty_bytes(), *ino)),
                    _ => None,
                })
                .max();
            let Some((bytes, ino)) = largest else { return Ok(()) };
            self.sync(ino)?;
            if self.node(ino)?.links == 0 {
                // An unlinked file cannot survive a power loss, so it stays in memory while it is open.
                return Err(Errno::ENOSPC);
            }
            self.written_back += bytes;
        }
        Ok(())
    }

    /// Persists the directory changes that an fsync of `of` includes, or all of them if `of` is `None`.
    pub(super) fn commit(&mut self, of: Option<Ino>) -> FsResult<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let taken = of.map_or_else(
            || vec![true; self.pending.len()],
            |ino| namespace::persisted_by_fsync(ino, &self.pending),
        );
        let mut failed = None;
        for (change, taken) in std::mem::take(&mut self.pending).into_iter().zip(taken) {
            if taken && failed.is_none() {
                failed = self.apply(&change).err();
                if failed.is_none() {
                    continue;
                }
            }
            self.pending.push(change);
        }
        self.clear_dead();
        failed.map_or(Ok(()), Err)
    }

    /// Drops dead inodes that no pending change refers to.
    pub(super) fn clear_dead(&mut self) {
        if self.dead.is_empty() {
            return;
        }
        let concerned = namespace::affected_inodes(&self.pending);
        for ino in std::mem::take(&mut self.dead) {
            if concerned.contains(&ino) {
                self.dead.insert(ino);
            } else {
                self.nodes.remove(&ino);
            }
        }
    }

    /// Applies a change to the backing directory.
    fn apply(&mut self, change: &Change) -> FsResult<()> {
        match change {
            Change::File { at, ino, mode } => {
                let mut options = OpenOptions::new();
                let file = options
                    .read(true)
                    .write(true)
                    .create_new(true)
                    .mode(backing_mode(*mode))
                    .open(self.path(at)?)
                    .errno()?;
                let node = self.node_mut(*ino)?;
                set_owner(&file, &node.attr);
                // A closed file that can be reopened by name needs no descriptor.
                node.backing = (node.open > 0 || node.links == 0).then(|| Arc::new(file));
                node.durable_names.insert(at.clone());
            }
            Change::Dir { at, ino, mode } => {
                let path = self.path(at)?;
                DirBuilder::new()
                    .mode(backing_mode(*mode) | 0o700)
                    .create(&path)
                    .errno()?;
                let node = self.node_mut(*ino)?;
                set_owner(&File::open(path).errno()?, &node.attr);
                node.durable_names.insert(at.clone());
            }
            Change::Symlink { at, ino, target } => {
                symlink(target, self.path(at)?).errno()?;
                self.node_mut(*ino)?.durable_names.insert(at.clone());
            }
            Change::Link { at, ino } => {
                let from = self.path(self.node(*ino)?.durable_names.first().ok_or(Errno::ENOENT)?)?;
                fs::hard_link(from, self.path(at)?).errno()?;
                self.node_mut(*ino)?.durable_names.insert(at.clone());
            }
            Change::Unlink { at, ino } => {
                self.keep_open(*ino)?;
                fs::remove_file(self.path(at)?).errno()?;
                self.node_mut(*ino)?.durable_names.remove(at);
            }
            Change::Rmdir { at, ino } => {
                fs::remove_dir(self.path(at)?).errno()?;
                self.node_mut(*ino)?.durable_names.remove(at);
            }
            Change::Rename { from, to, ino, over } => {
                if let Some(over) = over {
                    self.keep_open(*over)?;
                }
                fs::rename(self.path(from)?, self.path(to)?).errno()?;
                if let Some(over) = over {
                    self.node_mut(*over)?.durable_names.remove(to);
                }
                let places = &mut self.node_mut(*ino)?.durable_names;
                places.remove(from);
                places.insert(to.clone());
            }
        }
        Ok(())
    }

    /// Opens the backing file before its name is removed, if it can still be read.
    fn keep_open(&mut self, ino: Ino) -> FsResult<()> {
        if !self.node(ino)?.is_dead() {
            self.backing(ino)?;
        }
        Ok(())
    }

    /// Returns the backing file, or `None` if the inode is not durable yet or not a regular file.
    pub(super) fn backing(&mut self, ino: Ino) -> FsResult<Option<Arc<File>>> {
        let node = self.node(ino)?;
        if node.backing.is_some() || !matches!(node.kind, Kind::File(_)) {
            return Ok(node.backing.clone());
        }
        let Some(place) = node.durable_names.first() else {
            return Ok(None);
        };
        let path = self.path(place)?;
        let mut options = OpenOptions::new();
        let no_link = fcntl::OFlag::O_NOFOLLOW.bits();
        let file = options
            .read(true)
            .write(true)
            .custom_flags(no_link)
            .open(path)
            .errno()?;
        let file = Arc::new(file);
        self.node_mut(ino)?.backing = Some(Arc::clone(&file));
        Ok(Some(file))
    }

    /// Returns the backing path of a directory entry.
    fn path(&self, place: &Dentry) -> FsResult<PathBuf> {
        Ok(self.path_of(place.0)?.join(&place.1))
    }

    /// Returns the backing path of a directory.
    fn path_of(&self, dir: Ino) -> FsResult<PathBuf> {
        let mut names = Vec::new();
        let mut at = dir;
        while at != ROOT {
            let place = self.node(at)?.durable_names.first().ok_or(Errno::ENOENT)?;
            names.push(&place.1);
            at = place.0;
        }
        Ok(names.iter().rev().fold(self.root.clone(), |path, name| path.join(name)))
    }
}

/// Returns the mode for a backing file. The harness must be able to reopen it, whatever mode its creator chose.
const fn backing_mode(mode: u32) -> u32 {
    mode & 0o7777 | 0o600
}

/// Sets the owner of a backing file. Only root can do this for another user.
fn set_owner(file: &File, attr: &Attr) {
    if unistd::geteuid().is_root() {
        // No check depends on ownership, so errors are ignored.
        let _ = fchown(file, Some(attr.uid), Some(attr.gid));
    }
}
