//! An in-process write cache, so that unsynced data is lost when the process dies.
//!
//! The kernel keeps what a killed process wrote, so a kill normally does not test syncing. With this cache every
//! process death acts like a power loss: bytes reach the underlying disk when their file is synced, and a name when its
//! directory is. Directories are created immediately.
//!
//! As with a journal, name changes persist in order: syncing a directory also persists earlier changes in other
//! directories.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::disk::{Disk, DiskError, DiskFile, DiskResult, parent};

/// The directory that holds files whose names are not durable yet. Files found there on open are orphans.
const UNLINKED_DIR: &str = ".nameless";
const PAGE: usize = 4096;
const PAGE_BYTES: u64 = 4096;
/// Maximum cached pages per file. Beyond this they are written back, as a kernel does under memory pressure.
const PAGES_MAX: usize = 64 << 10;

/// A disk whose unsynced writes are lost with the process.
#[derive(Clone, Debug)]
pub struct VolatileDisk {
    backing: Arc<dyn Disk>,
    names: Arc<Mutex<Names>>,
}

#[derive(Debug, Default)]
struct Names {
    /// Name changes that are not durable yet, oldest first.
    pending: Vec<Change>,
    /// Files that have been opened, by current name.
    open: BTreeMap<String, Arc<Inode>>,
    created: u64,
}

#[derive(Clone, Debug)]
enum Change {
    /// A new file, stored on the underlying disk as `temp`.
    Create {
        name: String,
        temp: String,
    },
    Rename {
        from: String,
        to: String,
    },
    Remove {
        name: String,
    },
}

impl Change {
    fn touches(&self, dir: &str) -> bool {
        match self {
            Self::Create { name, .. } | Self::Remove { name } => parent(name) == dir,
            Self::Rename { from, to } => parent(from) == dir || parent(to) == dir,
        }
    }
}

impl VolatileDisk {
    /// Opens a cache on top of `backing` and removes orphans left by an earlier process.
    ///
    /// # Errors
    /// Fails if the underlying disk fails.
    pub fn open(backing: Arc<dyn Disk>) -> DiskResult<Self> {
        backing.create_dir(UNLINKED_DIR)?;
        for orphan in backing.list(UNLINKED_DIR)? {
            backing.remove(&format!("{UNLINKED_DIR}/{orphan}"))?;
        }
        Ok(Self {
            backing,
            names: Arc::default(),
        })
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        lock(&self.names)
    }

    /// Returns the inode of the file currently called `name`.
    fn inode(&self, names: &mut Names, name: &str) -> DiskResult<Arc<Inode>> {
        if !self.exists_in(names, name)? {
            return Err(not_found("open", name));
        }
        if let Some(inode) = names.open.get(name) {
            return Ok(Arc::clone(inode));
        }
        let file = self.backing.open(&names.backing_name(name))?;
        let inode = Arc::new(Inode::new(file)?);
        names.open.insert(name.to_owned(), Arc::clone(&inode));
        Ok(inode)
    }

    fn exists_in(&self, names: &Names, name: &str) -> DiskResult<bool> {
        match names.pending_existence(name) {
            Some(exists) => Ok(exists),
            None => self.backing.exists(name),
        }
    }

    fn handle(name: &str, inode: Arc<Inode>) -> Box<dyn DiskFile> {
        Box::new(VolatileFile {
            name: name.to_owned(),
            inode,
        })
    }
}

impl Names {
    /// Returns whether `name` exists according to the pending changes, or `None` if they do not affect it.
    fn pending_existence(&self, name: &str) -> Option<bool> {
        self.pending.iter().rev().find_map(|change| match change {
            Change::Create { name: created, .. } if created == name => Some(true),
            Change::Rename { to, .. } if to == name => Some(true),
            Change::Rename { from, .. } if from == name => Some(false),
            Change::Remove { name: gone } if gone == name => Some(false),
            _ => None,
        })
    }

    /// Returns the underlying disk's name for the file currently called `name`.
    fn backing_name(&self, name: &str) -> String {
        let mut at = name.to_owned();
        for change in self.pending.iter().rev() {
            match change {
                Change::Create { name, temp } if *name == at => return temp.clone(),
                Change::Rename { from, to } if *to == at => at.clone_from(from),
                _ => {}
            }
        }
        at
    }
}

impl Disk for VolatileDisk {
    fn available(&self) -> Option<u64> {
        self.backing.available()
    }

    fn create(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        let mut names = self.names();
        if self.exists_in(&names, name)? {
            let inode = self.inode(&mut names, name)?;
            inode.truncate(0)?;
            return Ok(Self::handle(name, inode));
        }
        // Fail now if the directory is missing, not when it is synced.
        self.backing.list(parent(name))?;
        names.created += 1;
        let temp = format!("{UNLINKED_DIR}/{}", names.created);
        let inode = Arc::new(Inode::new(self.backing.create(&temp)?)?);
        names.pending.push(Change::Create {
            name: name.to_owned(),
            temp,
        });
        names.open.insert(name.to_owned(), Arc::clone(&inode));
        Ok(Self::handle(name, inode))
    }

    fn open(&self, name: &str) -> DiskResult<Box<dyn DiskFile>> {
        let inode = self.inode(&mut self.names(), name)?;
        Ok(Self::handle(name, inode))
    }

    fn exists(&self, name: &str) -> DiskResult<bool> {
        self.exists_in(&self.names(), name)
    }

    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        let mut names = self.names();
        let inode = self.inode(&mut names, from)?;
        self.backing.list(parent(to))?;
        if from == to {
            return Ok(());
        }
        names.pending.push(Change::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
        });
        names.open.remove(from);
        names.open.insert(to.to_owned(), inode);
        Ok(())
    }

    fn remove(&self, name: &str) -> DiskResult<()> {
        let mut names = self.names();
        if !self.exists_in(&names, name)? {
            return Err(not_found("remove", name));
        }
        names.pending.push(Change::Remove { name: name.to_owned() });
        names.open.remove(name);
        Ok(())
    }

    fn list(&self, dir: &str) -> DiskResult<Vec<String>> {
        let names = self.names();
        let mut listed: BTreeSet<String> = self.backing.list(dir)?.into_iter().collect();
        let short = |name: &str| {
            let inside = (parent(name) == dir).then(|| name.rsplit('/').next().unwrap_or(name));
            inside.map(str::to_owned)
        };
        for change in &names.pending {
            match change {
                Change::Create { name, .. } => listed.extend(short(name)),
                Change::Rename { from, to } => {
                    if let Some(from) = short(from) {
                        listed.remove(&from);
                    }
                    listed.extend(short(to));
                }
                Change::Remove { name } => {
                    if let Some(name) = short(name) {
                        listed.remove(&name);
                    }
                }
            }
        }
        Ok(listed.into_iter().collect())
    }

    fn create_dir(&self, dir: &str) -> DiskResult<()> {
        self.backing.create_dir(dir)
    }

    fn sync_dir(&self, dir: &str) -> DiskResult<()> {
        let mut names = self.names();
        let last = names.pending.iter().rposition(|change| change.touches(dir));
        let mut touched = BTreeSet::from([dir.to_owned()]);
        for change in names.pending.drain(..last.map_or(0, |last| last + 1)) {
            match change {
                Change::Create { name, temp } => {
                    self.backing.rename(&temp, &name)?;
                    touched.insert(parent(&name).to_owned());
                }
                Change::Rename { from, to } => {
                    self.backing.rename(&from, &to)?;
                    touched.extend([parent(&from).to_owned(), parent(&to).to_owned()]);
                }
                Change::Remove { name } => {
                    self.backing.remove(&name)?;
                    touched.insert(parent(&name).to_owned());
                }
            }
        }
        touched.iter().try_for_each(|dir| self.backing.sync_dir(dir))
    }
}

fn not_found(op: &'static str, name: &str) -> DiskError {
    DiskError::new(op, name, io::Error::from(io::ErrorKind::NotFound))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic stops the node; until then, other threads see a state that was consistent between calls.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One file: its backing file and its dirty pages.
#[derive(Debug)]
struct Inode {
    state: Mutex<Content>,
}

#[derive(Debug)]
struct Content {
    backing: Box<dyn DiskFile>,
    /// The length, as the process sees it.
    len: u64,
    /// The length of the backing file.
    backing_len: u64,
    /// The length of the backing file's valid prefix, which truncation shortens.
    valid: u64,
    pages: BTreeMap<u64, Box<[u8; PAGE]>>,
}

impl Inode {
    fn new(backing: Box<dyn DiskFile>) -> DiskResult<Self> {
        let len = backing.len()?;
        let content = Content {
            backing,
            len,
            backing_len: len,
            valid: len,
            pages: BTreeMap::new(),
        };
        Ok(Self {
            state: Mutex::new(content),
        })
    }

    fn truncate(&self, len: u64) -> DiskResult<()> {
        lock(&self.state).truncate(len)
    }
}

impl Content {
    /// Returns a page from the cache, or from the backing file padded with zeros.
    fn load(&self, number: u64) -> DiskResult<Box<[u8; PAGE]>> {
        if let Some(page) = self.pages.get(&number) {
            return Ok(page.clone());
        }
        let mut page = Box::new([0; PAGE]);
        let start = number * PAGE_BYTES;
        let available = usize::try_from(self.valid.saturating_sub(start))
            .unwrap_or(PAGE)
            .min(PAGE);
        if available > 0 {
            self.backing.read_at(start, &mut page[..available])?;
        }
        Ok(page)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> DiskResult<()> {
        let mut at = offset;
        let mut rest = bytes;
        while !rest.is_empty() {
            let (number, inside) = split(at);
            let take = rest.len().min(PAGE - inside);
            if !self.pages.contains_key(&number) {
                let page = self.load(number)?;
                self.pages.insert(number, page);
            }
            if let Entry::Occupied(mut page) = self.pages.entry(number) {
                page.get_mut()[inside..inside + take].copy_from_slice(&rest[..take]);
            }
            rest = &rest[take..];
            at += take as u64;
        }
        self.len = self.len.max(offset + bytes.len() as u64);
        if self.pages.len() > PAGES_MAX {
            self.write_back()?;
        }
        Ok(())
    }

    fn read(&self, offset: u64, buf: &mut [u8]) -> DiskResult<()> {
        let mut filled = 0;
        while filled < buf.len() {
            let (number, inside) = split(offset + filled as u64);
            let take = (buf.len() - filled).min(PAGE - inside);
            let page = self.load(number)?;
            buf[filled..filled + take].copy_from_slice(&page[inside..inside + take]);
            filled += take;
        }
        Ok(())
    }

    fn truncate(&mut self, len: u64) -> DiskResult<()> {
        if len < self.len {
            let (number, inside) = split(len);
            self.pages.split_off(&(number + u64::from(inside > 0)));
            if let Some(page) = self.pages.get_mut(&number) {
                page[inside..].fill(0);
            }
            self.valid = self.valid.min(len);
        }
        self.len = len;
        Ok(())
    }

    /// Writes the dirty pages to the backing file without syncing it.
    fn write_back(&mut self) -> DiskResult<()> {
        if self.backing_len > self.valid {
            self.backing.truncate(self.valid)?;
            self.backing_len = self.valid;
        }
        for (number, page) in &self.pages {
            let start = number * PAGE_BYTES;
            let available = usize::try_from(self.len.saturating_sub(start))
                .unwrap_or(PAGE)
                .min(PAGE);
            self.backing.write_at(start, &page[..available])?;
            self.backing_len = self.backing_len.max(start + available as u64);
        }
        if self.backing_len != self.len {
            self.backing.truncate(self.len)?;
        }
        (self.backing_len, self.valid) = (self.len, self.len);
        self.pages.clear();
        Ok(())
    }
}

/// Returns the page number of `offset` and the offset within that page.
fn split(offset: u64) -> (u64, usize) {
    let inside = usize::try_from(offset % PAGE_BYTES).unwrap_or(0);
    (offset / PAGE_BYTES, inside)
}

#[derive(Debug)]
struct VolatileFile {
    name: String,
    inode: Arc<Inode>,
}

impl VolatileFile {
    fn content(&self) -> MutexGuard<'_, Content> {
        lock(&self.inode.state)
    }

    /// Replaces the backing file's name in an error with this file's name.
    fn with_name<T>(&self, outcome: DiskResult<T>) -> DiskResult<T> {
        outcome.map_err(|error| DiskError {
            file: self.name.clone(),
            ..error
        })
    }
}

impl DiskFile for VolatileFile {
    fn append(&self, bytes: &[u8]) -> DiskResult<()> {
        let mut content = self.content();
        let end = content.len;
        self.with_name(content.write(end, bytes))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> DiskResult<()> {
        self.with_name(self.content().write(offset, bytes))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> DiskResult<()> {
        let content = self.content();
        if offset + buf.len() as u64 > content.len {
            let source = io::Error::from(io::ErrorKind::UnexpectedEof);
            return Err(DiskError::new("read", &self.name, source));
        }
        self.with_name(content.read(offset, buf))
    }

    fn len(&self) -> DiskResult<u64> {
        Ok(self.content().len)
    }

    fn truncate(&self, len: u64) -> DiskResult<()> {
        self.with_name(self.content().truncate(len))
    }

    fn sync(&self) -> DiskResult<()> {
        let mut content = self.content();
        let outcome = content.write_back().and_then(|()| content.backing.sync());
        self.with_name(outcome)
    }
}
