//! In-memory inodes: files, directories and symbolic links.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{File, Metadata},
    os::unix::fs::MetadataExt as _,
    sync::Arc,
    time::{Duration, SystemTime},
};

use super::{
    content::Content,
    namespace::{Dentry, Ino},
};

/// The type of an inode, with its contents.
#[derive(Debug)]
pub(super) enum Kind {
    Dir {
        entries: BTreeMap<OsString, Ino>,
        parent: Ino,
    },
    File(Content),
    Symlink(OsString),
}

/// Attributes that can be set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attr {
    /// Permission bits.
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) atime: SystemTime,
    pub(super) mtime: SystemTime,
    pub(super) ctime: SystemTime,
}

impl Attr {
    pub(super) fn of(meta: &Metadata) -> Self {
        Self {
            mode: meta.mode() & 0o7777,
            uid: meta.uid(),
            gid: meta.gid(),
            atime: since_epoch(meta.atime(), meta.atime_nsec()),
            mtime: since_epoch(meta.mtime(), meta.mtime_nsec()),
            ctime: since_epoch(meta.ctime(), meta.ctime_nsec()),
        }
    }
}

/// Converts a Unix timestamp to a `SystemTime`. Times before 1970 are clamped.
pub(super) fn since_epoch(s: i64, ns: i64) -> SystemTime {
    let (s, ns) = (u64::try_from(s).unwrap_or(0), u32::try_from(ns).unwrap_or(0));
    SystemTime::UNIX_EPOCH + Duration::new(s, ns)
}

/// A file, directory or symbolic link.
#[derive(Debug)]
pub(super) struct Inode {
    pub(super) kind: Kind,
    pub(super) attr: Attr,
    /// Its modification time when the disk was mounted, if it existed then.
    pub(super) mtime_at_mount: Option<SystemTime>,
    /// Whether the attributes differ from those of the backing file.
    pub(super) attr_changed: bool,
    /// The link count. For a directory, this includes itself and its subdirectories.
    pub(super) links: u32,
    /// The kernel's FUSE lookup count.
    pub(super) lookups: u64,
    /// Number of open handles.
    pub(super) open: u64,
    /// Its names in the backing directory.
    pub(super) durable_names: BTreeSet<Dentry>,
    /// The backing file, held while the inode is open or has no durable name.
    pub(super) backing: Option<Arc<File>>,
}

impl Inode {
    pub(super) const fn new(kind: Kind, attr: Attr) -> Self {
        Self {
            links: if matches!(kind, Kind::Dir { .. }) { 2 } else { 1 },
            kind,
            attr,
            mtime_at_mount: None,
            attr_changed: false,
            lookups: 0,
            open: 0,
            durable_names: BTreeSet::new(),
            backing: None,
        }
    }

    pub(super) fn len(&self) -> u64 {
        match &self.kind {
            Kind::Dir { .. } => 0,
            Kind::File(content) => content.len(),
            Kind::Symlink(target) => target.len() as u64,
        }
    }

    /// Returns whether the inode has no links, lookups or open handles.
    pub(super) const fn is_dead(&self) -> bool {
        self.links == 0 && self.lookups == 0 && self.open == 0
    }
}
