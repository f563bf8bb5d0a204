//! End-to-end tests of the FUSE disk: what a real program loses and keeps in a power loss.
//!
//! The programs run as separate processes, because a process that waits for its own FUSE server can deadlock.

use std::{
    fs::{self, File, OpenOptions},
    io::{Read as _, Write as _},
    num::NonZero,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use firedrill::backend::{
    NodeSignal, NodeSpec,
    disk::{self, DiskSpec, MountedDisk},
};
use nix::{
    fcntl::{FallocateFlags, Flock, FlockArg, OFlag, fallocate},
    sys::mman::{MapFlags, MsFlags, ProtFlags, mmap, mmap_anonymous, msync},
};

use super::{
    rig::Rig,
    roles::{ROLE, print_line},
};
use crate::runner::drill_name;

const PAGE: usize = 4096;

/// Writes through every kind of I/O, syncing only some of it, then waits to be killed.
pub(super) fn write_files(disk: &Path) {
    let make = |name: &str| File::create_new(disk.join(name)).unwrap();
    // Synced with fsync, then overwritten.
    let file = make("fsync");
    file.write_all_at(b"synced", 0).unwrap();
    file.sync_all().unwrap();
    file.write_all_at(b"LOST", 0).unwrap();
    assert_eq!(
        fs::read(disk.join("fsync")).unwrap(),
        b"LOSTed",
        "unsynced writes are visible to readers"
    );
    // Synced with fdatasync, in a directory that is never synced.
    fs::create_dir(disk.join("folder")).unwrap();
    let file = make("folder/fdatasync");
    file.write_all_at(b"synced", 0).unwrap();
    file.sync_data().unwrap();
    // Synced through the open flags.
    for (name, flag) in [("o_sync", OFlag::O_SYNC), ("o_dsync", OFlag::O_DSYNC)] {
        let mut options = OpenOptions::new();
        options.write(true).create(true).custom_flags(flag.bits());
        options.open(disk.join(name)).unwrap().write_all(b"synced").unwrap();
    }
    // Not synced: O_DIRECT only bypasses the page cache.
    drop(make("o_direct"));
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(OFlag::O_DIRECT.bits());
    let direct = options.open(disk.join("o_direct")).unwrap();
    let pages = Pages::anonymous();
    direct.write_all_at(pages.bytes(), 0).unwrap();
    // Written through a mapping. Only the first page is synced with msync.
    let mapped = make("mmap");
    mapped.set_len(2 * PAGE as u64).unwrap();
    mapped.sync_all().unwrap();
    let mut pages = Pages::of(&mapped);
    pages.bytes_mut()[..6].copy_from_slice(b"synced");
    pages.sync();
    pages.bytes_mut()[PAGE..PAGE + 4].copy_from_slice(b"lost");
    // Like etcd's log and database: preallocated, locked, mapped and written.
    let log = make("log");
    fallocate(&log, FallocateFlags::empty(), 0, 1 << 20).unwrap();
    let log = Flock::lock(log, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, errno)| errno)
        .unwrap();
    log.write_all_at(b"entry", 0).unwrap();
    log.sync_data().unwrap();
    let other = File::open(disk.join("log")).unwrap();
    assert!(
        Flock::lock(other, FlockArg::LockExclusiveNonblock).is_err(),
        "the lock holds"
    );
    let read_only = Pages::of(&log);
    log.write_all_at(b"again", 8).unwrap();
    assert_eq!(
        &read_only.bytes()[..13],
        b"entry\0\0\0again",
        "writes are visible through a mapping"
    );
    // Only the name is synced, through its directory.
    fs::create_dir(disk.join("synced")).unwrap();
    fs::write(disk.join("synced/name"), "lost").unwrap();
    File::open(disk.join("synced")).unwrap().sync_all().unwrap();
    // A replacing rename is durable only after a directory sync, which does not happen here.
    let old = make("replaced");
    old.write_all_at(b"old", 0).unwrap();
    old.sync_all().unwrap();
    let new = make("replacement");
    new.write_all_at(b"new", 0).unwrap();
    new.sync_all().unwrap();
    fs::rename(disk.join("replacement"), disk.join("replaced")).unwrap();
    assert_eq!(fs::read(disk.join("replaced")).unwrap(), b"new");
    fs::write(disk.join("lost"), "lost").unwrap();
    fs::remove_file(disk.join("fsync")).unwrap();
    ready_until_killed()
}

/// Checks that unsynced data is still present, as it must be after a kill.
pub(super) fn verify_after_kill(disk: &Path) {
    assert_eq!(fs::read(disk.join("lost")).unwrap(), b"lost");
    assert_eq!(fs::read(disk.join("synced/name")).unwrap(), b"lost");
    assert_eq!(fs::read(disk.join("replaced")).unwrap(), b"new");
    assert_eq!(fs::read(disk.join("mmap")).unwrap()[PAGE..PAGE + 4], *b"lost");
    assert!(!disk.join("fsync").exists());
    ready_until_killed()
}

/// Checks that exactly the synced data is present.
pub(super) fn verify_after_power_loss(disk: &Path) {
    let mut names: Vec<String> = fs::read_dir(disk)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let all = "folder fsync log mmap o_direct o_dsync o_sync replaced replacement synced";
    assert_eq!(names.join(" "), all);
    for name in ["fsync", "folder/fdatasync", "o_sync", "o_dsync"] {
        assert_eq!(fs::read(disk.join(name)).unwrap(), b"synced", "{name}");
    }
    assert_eq!(fs::read(disk.join("o_direct")).unwrap(), b"");
    let mapped = fs::read(disk.join("mmap")).unwrap();
    assert_eq!(mapped.len(), 2 * PAGE);
    assert_eq!(&mapped[..6], b"synced");
    assert!(
        mapped[6..].iter().all(|byte| *byte == 0),
        "the second page was not synced"
    );
    let mut log = vec![0; 16];
    File::open(disk.join("log")).unwrap().read_exact(&mut log).unwrap();
    assert_eq!(log, b"entry\0\0\0\0\0\0\0\0\0\0\0");
    assert_eq!(fs::metadata(disk.join("log")).unwrap().len(), 1 << 20);
    assert_eq!(fs::read(disk.join("replaced")).unwrap(), b"old");
    assert_eq!(fs::read(disk.join("replacement")).unwrap(), b"new");
    assert_eq!(fs::read(disk.join("synced/name")).unwrap(), b"");
    ready_until_killed()
}

/// Two pages of memory.
struct Pages(std::ptr::NonNull<std::ffi::c_void>);

const TWO_PAGES: NonZero<usize> = NonZero::new(2 * PAGE).unwrap();

impl Pages {
    fn of(file: &File) -> Self {
        // SAFETY: the kernel chooses the address, and no other process truncates the file.
        let at = unsafe {
            let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
            mmap(None, TWO_PAGES, access, MapFlags::MAP_SHARED, file, 0)
        };
        Self(at.unwrap())
    }

    fn anonymous() -> Self {
        // SAFETY: the kernel chooses the address.
        let at = unsafe {
            let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
            mmap_anonymous(None, TWO_PAGES, access, MapFlags::MAP_PRIVATE)
        };
        Self(at.unwrap())
    }

    fn bytes(&self) -> &[u8] {
        // SAFETY: both pages stay mapped until the process exits.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().cast(), TWO_PAGES.get()) }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `self` is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr().cast(), TWO_PAGES.get()) }
    }

    fn sync(&self) {
        // SAFETY: the first page is mapped.
        unsafe { msync(self.0, PAGE, MsFlags::MS_SYNC) }.unwrap();
    }
}

fn ready_until_killed() -> ! {
    print_line("ready");
    loop {
        std::thread::park();
    }
}

async fn on_disk(rig: &Rig, role: &str) -> NodeSpec {
    let mut spec = rig.node("n1", role).await;
    let mount = rig.dir.join("disk");
    spec.listens.clear();
    spec.env.insert(ROLE.to_owned(), format!("{role} {}", mount.display()));
    spec.disk = Some(DiskSpec {
        mount,
        backing: rig.dir.join("durable"),
        writeback: Duration::MAX,
        honour_fsync: true,
    });
    spec
}

pub(super) async fn power_loss_drops_only_unsynced_data() {
    let rig = Rig::on("process").await;
    let mounted = || disk::mounted_by(rig.journal.run()).unwrap();
    rig.start(&on_disk(&rig, "keeps").await).await;
    assert_eq!(mounted(), [rig.dir.join("disk")]);

    let killed = rig.signal("n1", NodeSignal::Kill).await;
    assert!(!killed.text.contains("lost"), "{killed:?}");
    assert_eq!(mounted().len(), 1, "the disk outlives its node");
    rig.start(&on_disk(&rig, "finds_all").await).await;

    // Both pages of `o_direct`, one page of the mapping and a few more bytes.
    let lost = rig.signal("n1", NodeSignal::PowerLoss).await.text;
    assert!(lost.contains("its disk lost 1") && lost.contains("unsynced"), "{lost}");
    assert_eq!(mounted().len(), 0, "a power loss unmounts the disk");
    rig.start(&on_disk(&rig, "finds").await).await;
    assert_eq!(mounted().len(), 1);

    assert_eq!(rig.backend.tear_down().await.unwrap().left, [""; 0]);
    assert_eq!(mounted().len(), 0);
}

pub(super) async fn power_loss_counts_mapped_pages_and_no_write_of_the_start() {
    let rig = Rig::on("process").await;
    rig.start(&on_disk(&rig, "keeps").await).await;
    let evidence = rig.signal("n1", NodeSignal::PowerLoss).await;
    assert!(evidence.text.contains(" bytes of dirty mapped pages"), "{evidence:?}");
    let faults = rig.backend.fuse_disks().unwrap().disk_faults("n1").unwrap();
    assert_eq!(faults.writes(), disk::DiskWrites::default());
}

pub(super) async fn failed_mount_leaves_no_node() {
    let rig = Rig::on("process").await;
    fs::write(rig.dir.join("durable"), "in the way").unwrap();
    let error = rig.backend.start(&on_disk(&rig, "keeps").await).await.unwrap_err();
    assert!(error.to_string().contains("mount the disk of node `n1`"), "{error}");
    assert!(rig.backend.running().is_empty());
    assert_eq!(disk::mounted_by(rig.journal.run()).unwrap().len(), 0);
    assert_eq!(rig.journal.on_disk().unwrap().outstanding, []);
}

pub(super) async fn unmount_waits_for_an_open_file() {
    let dir = tempfile::tempdir().unwrap();
    let spec = DiskSpec {
        mount: dir.path().join("mount"),
        backing: dir.path().join("backing"),
        honour_fsync: true,
        writeback: Duration::from_secs(30),
    };
    let mounted = MountedDisk::new(&spec, &drill_name()).unwrap();
    let mut holder = Command::new("sh")
        .args(["-c", "exec 3>mount/file; echo; sleep 0.5; : >closing"])
        .current_dir(&dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    mounted.unmount().unwrap();
    let has_waited = dir.path().join("closing").exists();
    assert!(holder.wait().unwrap().success());
    assert!(has_waited);
}
