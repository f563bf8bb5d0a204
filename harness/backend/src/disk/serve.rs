//! FUSE request handlers for a disk.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc::SyncSender,
    },
    time::{Duration, SystemTime},
};

use firedrill_core::base::lock;
use fuser::{
    FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, KernelConfig,
    LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use nix::{errno::Errno, fcntl::OFlag, sys::statvfs::statvfs};

use super::{
    errno::ToErrno as _,
    faults::{DiskCall, DiskFaults, WAITING_MAX},
    inode::Kind,
    namespace::Ino,
    power::Disk,
    syncfs::WHOLE_DISK,
    volatile::{CreateAttrs, SetAttrs, Volatile},
};

/// How long the kernel may cache entries and attributes. It can be long, because all changes go through the kernel.
const TTL: Duration = Duration::from_secs(3600);
/// Maximum size of one write request.
const WRITE_MAX: u32 = 1 << 20;
/// The handle of a directory that was opened with [`WHOLE_DISK`].
const WHOLE_DISK_HANDLE: FileHandle = FileHandle(0);
/// Block size used for a file's block count.
const BLOCK: u32 = 512;

/// The FUSE server of one disk.
pub(super) struct Server {
    disk: Arc<Disk>,
    faults: Arc<DiskFaults>,
    /// Snapshots of the directories being read, by handle.
    listings: Mutex<BTreeMap<u64, Vec<Entry>>>,
    handles: AtomicU64,
    /// Signalled when the file system is destroyed.
    end: SyncSender<()>,
}

type Entry = (Ino, FileType, OsString);
type FsResult<T> = Result<T, Errno>;

pub(super) use fuser::BackgroundSession;

/// Requests served concurrently, so that a slow fsync does not block reads.
const THREADS: usize = 4;

/// Mounts `disk` at `at` and serves it on background threads. `end` is signalled when they stop.
pub(super) fn spawn(
    disk: Arc<Disk>,
    faults: Arc<DiskFaults>,
    at: &std::path::Path,
    source: String,
    end: SyncSender<()>,
) -> std::io::Result<BackgroundSession> {
    use fuser::MountOption;
    let mut config = fuser::Config::default();
    config.mount_options = vec![
        MountOption::FSName(source),
        MountOption::Subtype("firedrill".to_owned()),
        MountOption::DefaultPermissions,
        MountOption::NoDev,
        MountOption::NoSuid,
    ];
    config.n_threads = Some(THREADS);
    // A node's command may switch to another user.
    if nix::unistd::geteuid().is_root() {
        config.acl = fuser::SessionACL::All;
    }
    let server = Server::new(disk, faults, end);
    fuser::Session::new(server, at, &config)?.spawn()
}

impl Server {
    pub(super) const fn new(disk: Arc<Disk>, faults: Arc<DiskFaults>, end: SyncSender<()>) -> Self {
        Self {
            disk,
            faults,
            listings: Mutex::new(BTreeMap::new()),
            handles: AtomicU64::new(1),
            end,
        }
    }

    /// Delays `call` as the active faults require, then calls `serve` with the disk or with an injected error.
    fn admit(&self, call: DiskCall, serve: impl FnOnce(FsResult<&Disk>) + Send + 'static) {
        let disk = Arc::clone(&self.disk);
        self.faults.admit(call, move |admitted| {
            // A fault's error goes through the disk, so that no process sees it during a power loss.
            serve(admitted.or_else(|errno| disk.with(|_| Err(errno))).map(|()| &*disk));
        });
    }

    /// Syncs one inode, or else the whole disk.
    fn sync_inode(&self, ino: Option<Ino>, data_only: bool, reply: ReplyEmpty) {
        let disk = Arc::clone(&self.disk);
        self.faults.admit(DiskCall::Fsync, move |admitted| {
            let operation = |disk: &mut Volatile| match (admitted, ino) {
                (Ok(()), Some(ino)) => disk.sync(ino),
                (Ok(()), None) if disk.honour_fsync => disk.flush_all().map(|()| None),
                (Ok(()), None) => Ok(None),
                (Err(errno), _) => {
                    let failed = ino.map_or_else(|| disk.changed(), |ino| vec![ino]);
                    failed
                        .into_iter()
                        .try_for_each(|ino| disk.fail_sync(ino))
                        .and(Err(errno))
                }
            };
            reply_empty(reply, sync(&disk, operation, data_only));
        });
    }

    /// Like [`Self::entry`], for an operation that needs space for a new inode.
    fn new_entry(&self, reply: ReplyEntry, operation: impl FnOnce(&mut Volatile) -> FsResult<Ino>) {
        self.entry(reply, |disk| self.faults.allocate().and_then(|()| operation(disk)));
    }

    /// Runs `operation` and replies with the resulting inode, incrementing its lookup count.
    fn entry(&self, reply: ReplyEntry, operation: impl FnOnce(&mut Volatile) -> FsResult<Ino>) {
        let found = self.disk.with(|disk| {
            let ino = operation(disk)?;
            disk.node_mut(ino)?.lookups += 1;
            attr(disk, ino)
        });
        match found {
            Ok(attr) => reply.entry(&TTL, &attr, Generation(0)),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn list(&self, dir: Ino) -> FsResult<Vec<Entry>> {
        self.disk.with(|disk| {
            let names = disk.list(dir)?;
            names
                .into_iter()
                .map(|(ino, name)| Ok((ino, kind(&disk.node(ino)?.kind), name)))
                .collect()
        })
    }
}

/// Runs `operation`, then syncs the backing file that it returns. The sync is slow, so it happens outside the disk's
/// lock.
fn sync(
    disk: &Disk,
    operation: impl FnOnce(&mut Volatile) -> FsResult<Option<Arc<File>>>,
    data_only: bool,
) -> FsResult<()> {
    match disk.with(operation)? {
        Some(backing) if data_only => backing.sync_data().errno(),
        Some(backing) => backing.sync_all().errno(),
        None => Ok(()),
    }
}

/// Fails if the disk is full and `from..to` reaches beyond the file's end or into a hole.
fn check_space(faults: &DiskFaults, disk: &Volatile, ino: INodeNo, (from, to): (u64, u64)) -> FsResult<()> {
    let node = disk.node(ino.0)?;
    let in_hole = matches!(&node.kind, Kind::File(content) if content.holes.overlapping(from, to).is_some());
    if to > node.len() || in_hole {
        faults.allocate()?;
    }
    Ok(())
}

fn code(errno: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(errno as i32)
}

fn reply_empty(reply: ReplyEmpty, result: FsResult<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(code(errno)),
    }
}

const fn kind(kind: &Kind) -> FileType {
    match kind {
        Kind::Dir { .. } => FileType::Directory,
        Kind::File(_) => FileType::RegularFile,
        Kind::Symlink(_) => FileType::Symlink,
    }
}

fn attr(disk: &Volatile, ino: Ino) -> FsResult<FileAttr> {
    let node = disk.node(ino)?;
    Ok(FileAttr {
        ino: INodeNo(ino),
        size: node.len(),
        blocks: node.len().div_ceil(u64::from(BLOCK)),
        atime: node.attr.atime,
        mtime: node.attr.mtime,
        ctime: node.attr.ctime,
        crtime: node.attr.ctime,
        kind: kind(&node.kind),
        perm: u16::try_from(node.attr.mode & 0o7777).unwrap_or(0),
        nlink: node.links,
        uid: node.attr.uid,
        gid: node.attr.gid,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    })
}

fn create_attrs(owner: Owner, mode: Mode, umask: Mode) -> CreateAttrs {
    CreateAttrs {
        mode: mode.difference(umask).bits().into(),
        uid: owner.uid,
        gid: owner.gid,
    }
}

fn time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => super::volatile::wall_clock(),
    }
}

impl Filesystem for Server {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // An older kernel may have a lower limit.
        let _ = config.set_max_write(WRITE_MAX);
        // Reads are background requests, of which the kernel would send only 16 at a time.
        let _ = config.set_max_background(WAITING_MAX);
        Ok(())
    }

    fn destroy(&self) {
        // There may be no receiver.
        let _ = self.end.try_send(());
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |disk| disk.find(parent.0, name));
    }

    fn forget(&self, _: &Request, ino: INodeNo, times: u64) {
        // This fails only if the power is off, when lookup counts no longer matter.
        let _ = self.disk.with(|disk| {
            disk.forget(ino.0, times);
            Ok(())
        });
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.disk.with(|disk| attr(disk, ino.0)) {
            Ok(attr) => reply.attr(&TTL, &attr),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let set = SetAttrs {
            mode: changes.mode.map(|mode| mode.bits().into()),
            uid: changes.uid,
            gid: changes.gid,
            len: changes.size,
            atime: changes.atime.map(time),
            mtime: changes.mtime.map(time),
        };
        let result = self.disk.with(|disk| {
            let len = changes.size.unwrap_or(0);
            check_space(&self.faults, disk, ino, (len, len))?;
            disk.set(ino.0, set)?;
            attr(disk, ino.0)
        });
        match result {
            Ok(attr) => reply.attr(&TTL, &attr),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.disk.with(|disk| disk.target(ino.0).map(OsStr::to_owned)) {
            Ok(target) => reply.data(target.as_encoded_bytes()),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::RegularFile {
            // Pipes, sockets and devices are unsupported: they have no durable state and can be created elsewhere.
            reply.error(code(Errno::EPERM));
            return;
        }
        let create_attrs = create_attrs(owner, mode, umask);
        self.new_entry(reply, |disk| disk.make_file(parent.0, name, create_attrs));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let create_attrs = create_attrs(owner, mode, umask);
        self.new_entry(reply, |disk| disk.make_dir(parent.0, name, create_attrs));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.disk.with(|disk| disk.unlink(parent.0, name)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.disk.with(|disk| disk.rmdir(parent.0, name)));
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let create_attrs = create_attrs(owner, Mode::from_bits_retain(0o777), Mode::empty());
        self.new_entry(reply, |disk| {
            disk.make_symlink(parent.0, name, target.as_os_str(), create_attrs)
        });
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        to_parent: INodeNo,
        to_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let keep = flags == RenameFlags::RENAME_NOREPLACE;
        if !keep && !flags.is_empty() {
            reply.error(code(Errno::EINVAL));
            return;
        }
        let (from, to) = ((parent.0, name), (to_parent.0, to_name));
        reply_empty(reply, self.disk.with(|disk| disk.rename(from, to, keep)));
    }

    fn link(&self, _: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |disk| disk.link(ino.0, parent.0, name).map(|()| ino.0));
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        self.faults.opened(flags.0);
        let opened = self.disk.with(|disk| {
            disk.node_mut(ino.0)?.open += 1;
            Ok(())
        });
        match opened {
            // Keep the page cache across opens. This also makes mmap work.
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.faults.opened(flags.0);
        let create_attrs = create_attrs(owner, mode, umask);
        let created = self.disk.with(|disk| {
            self.faults.allocate()?;
            let ino = disk.make_file(parent.0, name, create_attrs)?;
            let node = disk.node_mut(ino)?;
            node.lookups += 1;
            node.open += 1;
            attr(disk, ino)
        });
        match created {
            Ok(attr) => reply.created(&TTL, &attr, Generation(0), FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let faults = Arc::clone(&self.faults);
        self.admit(DiskCall::Read, move |disk| {
            let read = |disk: &mut Volatile| {
                if let Some(modified) = disk.node(ino.0)?.mtime_at_mount {
                    faults.read_durable(modified);
                    faults.read_range(disk.backing(ino.0)?.as_deref(), offset..offset + size as u64);
                }
                disk.read(ino.0, offset, size)
            };
            match disk.and_then(|disk| disk.with(read)) {
                Ok(bytes) => reply.data(&bytes),
                Err(errno) => reply.error(code(errno)),
            }
        });
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // O_SYNC includes this flag.
        let synchronous = flags.0 & OFlag::O_DSYNC.bits() != 0;
        self.faults.wrote(data.len() as u64);
        let (faults, data) = (Arc::clone(&self.faults), data.to_vec());
        self.admit(DiskCall::Write, move |disk| {
            let write = |disk: &mut Volatile| {
                check_space(&faults, disk, ino, (offset, offset.saturating_add(data.len() as u64)))?;
                disk.write(ino.0, offset, &data)?;
                if synchronous { disk.sync(ino.0) } else { Ok(None) }
            };
            match disk.and_then(|disk| sync(disk, write, true)) {
                Ok(()) => reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX)),
                Err(errno) => reply.error(code(errno)),
            }
        });
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let closed = self.disk.with(|disk| {
            disk.close(ino.0);
            Ok(())
        });
        reply_empty(reply, closed);
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, data_only: bool, reply: ReplyEmpty) {
        self.sync_inode(Some(ino.0), data_only, reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, handle: FileHandle, data_only: bool, reply: ReplyEmpty) {
        self.sync_inode((handle != WHOLE_DISK_HANDLE).then_some(ino.0), data_only, reply);
    }

    fn opendir(&self, _: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        if flags.0 & WHOLE_DISK == WHOLE_DISK {
            return reply.opened(WHOLE_DISK_HANDLE, FopenFlags::empty());
        }
        self.faults.opened(flags.0);
        match self.list(ino.0) {
            Ok(entries) => {
                let handle = self.handles.fetch_add(1, Ordering::Relaxed);
                lock(&self.listings).insert(handle, entries);
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn readdir(&self, _: &Request, ino: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        // The directory was rewound, so take a new snapshot.
        if offset == 0 {
            match self.list(ino.0) {
                Ok(entries) => drop(lock(&self.listings).insert(handle.0, entries)),
                Err(errno) => return reply.error(code(errno)),
            }
        }
        let listings = lock(&self.listings);
        let entries = listings.get(&handle.0).map_or(&[][..], Vec::as_slice);
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        for (next, (ino, kind, name)) in (1..).zip(entries).skip(from) {
            if reply.add(INodeNo(*ino), next, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        lock(&self.listings).remove(&handle.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let backing = self.disk.with(|disk| statvfs(&disk.root));
        let full = self.faults.report_full();
        let free = |count| if full { 0 } else { count };
        match backing {
            Ok(stat) => reply.statfs(
                stat.blocks(),
                free(stat.blocks_free()),
                free(stat.blocks_available()),
                stat.files(),
                stat.files_free(),
                u32::try_from(stat.block_size()).unwrap_or(4096),
                u32::try_from(stat.name_max()).unwrap_or(255),
                u32::try_from(stat.fragment_size()).unwrap_or(4096),
            ),
            Err(errno) => reply.error(code(errno)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        flags: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let zeros = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        let keep = FallocateFlags::FALLOC_FL_KEEP_SIZE;
        if !(zeros | keep).contains(flags) {
            reply.error(code(Errno::EOPNOTSUPP));
            return;
        }
        let Some(end) = offset.checked_add(length) else {
            reply.error(code(Errno::EFBIG));
            return;
        };
        let result = self.disk.with(|disk| {
            if !flags.contains(FallocateFlags::FALLOC_FL_PUNCH_HOLE) {
                check_space(&self.faults, disk, ino, (offset, end))?;
                if let Kind::File(content) = &mut disk.node_mut(ino.0)?.kind {
                    content.holes.fill(offset, end);
                }
            }
            if flags.intersects(zeros) {
                disk.zero(ino.0, offset, end)?;
            }
            if flags.contains(keep) {
                return Ok(());
            }
            disk.extend(ino.0, end)
        });
        reply_empty(reply, result);
    }
}
