//! Tests of the volatile disk, including a model-based test with random operations and a power loss.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use nix::errno::Errno;
use proptest::prelude::*;

use super::{
    inode::Kind,
    namespace::{Ino, ROOT},
    power::{Disk, PowerLoss},
    volatile::{CreateAttrs, Unsynced, Volatile},
};

const ATTRS: CreateAttrs = CreateAttrs {
    mode: 0o644,
    uid: 0,
    gid: 0,
};

/// Opens a disk on `backing`, as after power is restored.
fn disk(backing: &Path, honour_fsync: bool) -> Volatile {
    let mut disk = Volatile::empty(backing.to_owned(), honour_fsync, || SystemTime::UNIX_EPOCH);
    disk.scan().unwrap();
    disk
}

fn read_all(disk: &mut Volatile, ino: Ino) -> Vec<u8> {
    disk.read(ino, 0, 1 << 20).unwrap()
}

fn name(number: u8) -> OsString {
    format!("f{number}").into()
}

#[derive(Clone, Debug)]
enum Op {
    Make(u8),
    Write(u8, u64, usize, u8),
    Truncate(u8, u64),
    Extend(u8, u64),
    Zero(u8, u64, u64),
    Rename(u8, u8),
    Link(u8, u8),
    Unlink(u8),
    Sync(u8),
    SyncDir,
}

fn op() -> impl Strategy<Value = Op> {
    let file = || 0u8..5;
    let at = || 0u64..300;
    prop_oneof![
        4 => file().prop_map(Op::Make),
        8 => (file(), at(), 1usize..120, any::<u8>()).prop_map(|(f, at, len, byte)| Op::Write(f, at, len, byte)),
        2 => (file(), at()).prop_map(|(f, len)| Op::Truncate(f, len)),
        1 => (file(), at()).prop_map(|(f, len)| Op::Extend(f, len)),
        2 => (file(), at(), at()).prop_map(|(f, a, b)| Op::Zero(f, a.min(b), a.max(b))),
        2 => (file(), file()).prop_map(|(a, b)| Op::Rename(a, b)),
        1 => (file(), file()).prop_map(|(a, b)| Op::Link(a, b)),
        1 => file().prop_map(Op::Unlink),
        4 => file().prop_map(Op::Sync),
        1 => Just(Op::SyncDir),
    ]
}

/// Reference model: a single directory that keeps its entire history.
#[derive(Default)]
struct Model {
    names: BTreeMap<u8, usize>,
    /// Each file's current data, and its data at the last fsync.
    files: Vec<(Vec<u8>, Vec<u8>)>,
    /// For each directory change, the resulting names and the files affected.
    changes: Vec<(BTreeMap<u8, usize>, BTreeSet<usize>)>,
    /// How many of the changes are durable.
    durable: usize,
}

impl Model {
    fn changed(&mut self, files: impl IntoIterator<Item = usize>) {
        self.changes.push((self.names.clone(), files.into_iter().collect()));
    }

    fn apply(&mut self, op: &Op) -> Result<(), Errno> {
        let file = |names: &BTreeMap<u8, usize>, name: &u8| names.get(name).copied().ok_or(Errno::ENOENT);
        match op {
            Op::Make(name) => {
                if self.names.contains_key(name) {
                    return Err(Errno::EEXIST);
                }
                self.files.push(Default::default());
                let file = self.files.len() - 1;
                self.names.insert(*name, file);
                self.changed([file]);
            }
            Op::Write(name, at, len, byte) => {
                let bytes = &mut self.files[file(&self.names, name)?].0;
                let at = usize::try_from(*at).unwrap();
                bytes.resize(bytes.len().max(at + len), 0);
                bytes[at..at + len].fill(*byte);
            }
            Op::Truncate(name, len) => {
                let len = usize::try_from(*len).unwrap();
                self.files[file(&self.names, name)?].0.resize(len, 0);
            }
            Op::Extend(name, len) => {
                let bytes = &mut self.files[file(&self.names, name)?].0;
                let len = usize::try_from(*len).unwrap().max(bytes.len());
                bytes.resize(len, 0);
            }
            Op::Zero(name, from, to) => {
                let bytes = &mut self.files[file(&self.names, name)?].0;
                let to = usize::try_from(*to).unwrap().min(bytes.len());
                let from = usize::try_from(*from).unwrap().min(to);
                bytes[from..to].fill(0);
            }
            Op::Rename(from, to) => {
                let moved = file(&self.names, from)?;
                let over = self.names.get(to).copied();
                if over != Some(moved) {
                    self.names.remove(from);
                    self.names.insert(*to, moved);
                    self.changed([moved].into_iter().chain(over));
                }
            }
            Op::Link(from, to) => {
                let linked = file(&self.names, from)?;
                if self.names.contains_key(to) {
                    return Err(Errno::EEXIST);
                }
                self.names.insert(*to, linked);
                self.changed([linked]);
            }
            Op::Unlink(name) => {
                let gone = file(&self.names, name)?;
                self.names.remove(name);
                self.changed([gone]);
            }
            Op::Sync(name) => {
                let synced = file(&self.names, name)?;
                let last = self.changes.iter().rposition(|(_, files)| files.contains(&synced));
                self.durable = self.durable.max(last.map_or(0, |last| last + 1));
                let (now, durable) = &mut self.files[synced];
                durable.clone_from(now);
            }
            Op::SyncDir => self.durable = self.changes.len(),
        }
        Ok(())
    }

    /// Returns the files that survive a power loss.
    fn surviving(&self) -> BTreeMap<OsString, Vec<u8>> {
        let Some(last) = self.durable.checked_sub(1) else {
            return BTreeMap::new();
        };
        let names = &self.changes[last].0;
        names
            .iter()
            .map(|(number, file)| (name(*number), self.files[*file].1.clone()))
            .collect()
    }

    fn now(&self) -> BTreeMap<OsString, Vec<u8>> {
        self.names
            .iter()
            .map(|(number, file)| (name(*number), self.files[*file].0.clone()))
            .collect()
    }
}

fn apply(disk: &mut Volatile, op: &Op) -> Result<(), Errno> {
    let find = |disk: &Volatile, number: &u8| disk.find(ROOT, &name(*number));
    match op {
        Op::Make(file) => disk.make_file(ROOT, &name(*file), ATTRS).map(|_| ()),
        Op::Write(file, at, len, byte) => {
            let ino = find(disk, file)?;
            disk.write(ino, *at, &vec![*byte; *len])
        }
        Op::Truncate(file, len) => {
            let ino = find(disk, file)?;
            let len = Some(*len);
            disk.set(
                ino,
                super::volatile::SetAttrs {
                    len,
                    ..Default::default()
                },
            )
        }
        Op::Extend(file, len) => {
            let ino = find(disk, file)?;
            disk.extend(ino, *len)
        }
        Op::Zero(file, from, to) => {
            let ino = find(disk, file)?;
            disk.zero(ino, *from, *to)
        }
        Op::Rename(from, to) => disk.rename((ROOT, &name(*from)), (ROOT, &name(*to)), false),
        Op::Link(from, to) => {
            let ino = find(disk, from)?;
            disk.link(ino, ROOT, &name(*to))
        }
        Op::Unlink(file) => disk.unlink(ROOT, &name(*file)),
        Op::Sync(file) => {
            let ino = find(disk, file)?;
            disk.sync(ino).map(|_| ())
        }
        Op::SyncDir => disk.sync(ROOT).map(|_| ()),
    }
}

fn now(disk: &mut Volatile) -> BTreeMap<OsString, Vec<u8>> {
    let entries = disk.entries(ROOT).unwrap().clone();
    entries
        .into_iter()
        .map(|(name, ino)| (name, read_all(disk, ino)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn power_loss_discards_exactly_unsynced_changes(ops in prop::collection::vec(op(), 1..60)) {
        let backing = tempfile::tempdir().unwrap();
        let mut volatile = disk(backing.path(), true);
        let mut model = Model::default();
        for op in &ops {
            prop_assert_eq!(apply(&mut volatile, op), model.apply(op), "{:?}", op);
            prop_assert_eq!(now(&mut volatile), model.now(), "unsynced writes are visible: {:?}", op);
        }
        let unsynced = volatile.unsynced();
        if model.now() != model.surviving() {
            prop_assert_ne!(unsynced, Unsynced::default());
        }
        drop(volatile);
        let mut after = disk(backing.path(), true);
        prop_assert_eq!(now(&mut after), model.surviving());
        prop_assert_eq!(after.unsynced(), Unsynced::default());
    }

    #[test]
    fn ignoring_fsync_loses_all_writes(ops in prop::collection::vec(op(), 1..40)) {
        let backing = tempfile::tempdir().unwrap();
        fs::write(backing.path().join("f9"), "before").unwrap();
        let mut volatile = disk(backing.path(), false);
        let mut model = Model::default();
        for op in &ops {
            prop_assert_eq!(apply(&mut volatile, op), model.apply(op), "{:?}", op);
        }
        drop(volatile);
        let surviving = now(&mut disk(backing.path(), false));
        prop_assert_eq!(surviving, BTreeMap::from([(name(9), b"before".to_vec())]));
    }
}

fn put(disk: &mut Volatile, dir: Ino, name: &str, bytes: &[u8]) -> Ino {
    let ino = disk.make_file(dir, OsStr::new(name), ATTRS).unwrap();
    disk.write(ino, 0, bytes).unwrap();
    ino
}

#[test]
fn fsync_persists_ancestors_but_not_later_siblings() {
    let backing = tempfile::tempdir().unwrap();
    let mut volatile = disk(backing.path(), true);
    let a = volatile.make_dir(ROOT, OsStr::new("a"), ATTRS).unwrap();
    let b = volatile.make_dir(a, OsStr::new("b"), ATTRS).unwrap();
    let file = put(&mut volatile, b, "file", b"kept");
    volatile.make_dir(ROOT, OsStr::new("later"), ATTRS).unwrap();
    put(&mut volatile, b, "later", b"lost");
    volatile.sync(file).unwrap();
    drop(volatile);
    assert_eq!(fs::read(backing.path().join("a/b/file")).unwrap(), b"kept");
    assert!(!backing.path().join("later").exists());
    assert!(!backing.path().join("a/b/later").exists());
}

#[test]
fn rename_before_fsync_leaves_truncated_file() {
    let backing = tempfile::tempdir().unwrap();
    let mut volatile = disk(backing.path(), true);
    let old = put(&mut volatile, ROOT, "state", b"old");
    volatile.sync(old).unwrap();
    put(&mut volatile, ROOT, "state.new", b"new");
    volatile
        .rename((ROOT, OsStr::new("state.new")), (ROOT, OsStr::new("state")), false)
        .unwrap();
    // The rename is not durable yet, so a power loss now would leave the old file intact.
    assert_eq!(fs::read(backing.path().join("state")).unwrap(), b"old");
    volatile.sync(ROOT).unwrap();
    drop(volatile);
    assert_eq!(fs::read(backing.path().join("state")).unwrap(), b"");
}

#[test]
fn unlinked_file_is_readable_until_closed() {
    let backing = tempfile::tempdir().unwrap();
    let mut volatile = disk(backing.path(), true);
    let file = put(&mut volatile, ROOT, "file", b"durable");
    volatile.sync(file).unwrap();
    let node = volatile.node_mut(file).unwrap();
    (node.lookups, node.open) = (1, 1);
    volatile.unlink(ROOT, OsStr::new("file")).unwrap();
    volatile.sync(ROOT).unwrap();
    assert!(!backing.path().join("file").exists());
    assert_eq!(read_all(&mut volatile, file), b"durable");
    volatile.close(file);
    volatile.forget(file, 1);
    assert!(volatile.node(file).is_err() && volatile.dead.is_empty());
}

#[test]
fn directory_rename_moves_contents_and_rejects_cycles() {
    let backing = tempfile::tempdir().unwrap();
    let mut volatile = disk(backing.path(), true);
    let a = volatile.make_dir(ROOT, OsStr::new("a"), ATTRS).unwrap();
    let b = volatile.make_dir(a, OsStr::new("b"), ATTRS).unwrap();
    let file = put(&mut volatile, b, "file", b"1");
    volatile.sync(file).unwrap();
    let into_itself = volatile.rename((ROOT, OsStr::new("a")), (b, OsStr::new("c")), false);
    assert_eq!(into_itself, Err(Errno::EINVAL));
    assert_eq!(volatile.rmdir(ROOT, OsStr::new("a")), Err(Errno::ENOTEMPTY));
    volatile
        .rename((a, OsStr::new("b")), (ROOT, OsStr::new("moved")), true)
        .unwrap();
    volatile.write(file, 0, b"2").unwrap();
    volatile.sync(file).unwrap();
    // The directory has not been synced since the rename, so it is still at its old path.
    assert_eq!(fs::read(backing.path().join("a/b/file")).unwrap(), b"2");
    volatile.sync(ROOT).unwrap();
    assert_eq!(fs::read(backing.path().join("moved/file")).unwrap(), b"2");
    volatile.rmdir(ROOT, OsStr::new("a")).unwrap();
    volatile.sync(ROOT).unwrap();
    assert!(!backing.path().join("a").exists());
}

#[test]
fn symlinks_and_attributes_are_durable() {
    let backing = tempfile::tempdir().unwrap();
    let mut volatile = disk(backing.path(), true);
    let file = put(&mut volatile, ROOT, "file", b"");
    volatile
        .make_symlink(ROOT, OsStr::new("link"), OsStr::new("file"), ATTRS)
        .unwrap();
    let mode = Some(0o750);
    volatile
        .set(
            file,
            super::volatile::SetAttrs {
                mode,
                ..Default::default()
            },
        )
        .unwrap();
    volatile.sync(file).unwrap();
    volatile.sync(ROOT).unwrap();
    drop(volatile);
    let again = disk(backing.path(), true);
    let file = again.node(again.find(ROOT, OsStr::new("file")).unwrap()).unwrap();
    assert_eq!(file.attr.mode, 0o750);
    let link = again.node(again.find(ROOT, OsStr::new("link")).unwrap()).unwrap();
    assert_matches!(&link.kind, Kind::Symlink(target) if target == "file");
}

#[test]
fn power_loss_is_atomic_and_blocks_requests() {
    let backing = tempfile::tempdir().unwrap();
    let disks: Vec<_> = ["a", "b"]
        .map(|name| {
            let dir = backing.path().join(name);
            fs::create_dir(&dir).unwrap();
            Disk::new(disk(&dir, true))
        })
        .into();
    let write = |disk: &Disk| disk.with(|disk| Ok(put(disk, ROOT, "file", b"12345")));
    write(&disks[0]).unwrap();
    let loss = PowerLoss::of(disks.clone());
    let lost = Unsynced {
        bytes: 5,
        files: 1,
        names: 1,
    };
    assert_eq!(loss.lost, [lost, Unsynced::default()]);
    let (answer_tx, answer) = std::sync::mpsc::channel();
    let second_disk = std::sync::Arc::clone(&disks[1]);
    let (started_tx, started) = std::sync::mpsc::channel();
    let writer = std::thread::spawn(move || {
        started_tx.send(()).unwrap();
        answer_tx.send(write(&second_disk)).unwrap();
    });
    // A write that did not block would be answered long before the timeout.
    started.recv().unwrap();
    assert!(answer.recv_timeout(std::time::Duration::from_millis(100)).is_err());
    drop(loss);
    writer.join().unwrap();
    assert_eq!(answer.recv().unwrap(), Err(Errno::EIO));
    assert_eq!(write(&disks[0]), Err(Errno::EIO));
    for name in ["a", "b"] {
        assert_eq!(fs::read_dir(backing.path().join(name)).unwrap().count(), 0);
    }
}

#[test]
fn pages_of_a_failed_fsync_stay_readable_and_persist_only_if_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = disk(dir.path(), true);
    let ino = disk.make_file(ROOT, &name(0), ATTRS).unwrap();
    disk.write(ino, 0, &[1; 100]).unwrap();
    disk.sync(ino).unwrap();
    disk.write(ino, 100, &[1; 4900]).unwrap();
    disk.fail_sync(ino).unwrap();
    disk.write(ino, 5000, &[1]).unwrap();
    disk.sync(ino).unwrap();
    assert_eq!(disk.read(ino, 50, 9000).unwrap(), [1; 4951]);
    assert_eq!(
        fs::read(dir.path().join("f0")).unwrap(),
        [&[1; 100][..], &[0; 3996], &[1; 905]].concat()
    );
}

#[test]
fn power_loss_spares_a_file_that_is_old_enough() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = disk(dir.path(), true);
    disk.writeback = Duration::from_secs(30);
    let [old, young] = [0, 1].map(|it| disk.make_file(ROOT, &name(it), ATTRS).unwrap());
    disk.write(old, 0, b"old").unwrap();
    disk.now = || SystemTime::UNIX_EPOCH + Duration::from_secs(2);
    disk.write(young, 0, b"young").unwrap();
    disk.now = || SystemTime::UNIX_EPOCH + Duration::from_secs(31);
    drop(PowerLoss::of(vec![Disk::new(disk)]));
    assert_eq!(
        ["f0", "f1"].map(|it| fs::read_to_string(dir.path().join(it)).unwrap()),
        ["old", ""]
    );
}

#[test]
fn damage_hits_the_data_of_a_preallocated_file_and_can_be_repaired() {
    use super::Damage::{BitFlip, TornWrite, Truncate, ZeroTail};
    let (dir, original) = (
        tempfile::tempdir().unwrap(),
        [vec![255; 6000], vec![0; 200_000]].concat(),
    );
    let (path, rng) = (
        dir.path().join("log"),
        &mut firedrill_core::base::RngStreams::new(1).stream("test"),
    );
    fs::write(&path, &original).unwrap();
    std::os::unix::fs::symlink(&path, dir.path().join("link")).unwrap();
    let disk = super::DetachedDisk {
        root: dir.path().to_owned(),
        first_ready: SystemTime::UNIX_EPOCH,
        unsynced: Vec::new(),
    };
    assert!(BitFlip.apply(&disk, Some("link"), rng).is_err());
    assert!(TornWrite.apply(&disk, None, rng).unwrap().is_none(), "all was synced");
    for damage in [BitFlip, Truncate, ZeroTail].repeat(10) {
        let damaged = damage.apply(&disk, None, rng).unwrap().unwrap();
        let bytes = fs::read(&path).unwrap();
        let (bits, is_whole) = (
            bytes.iter().map(|it| it.count_ones()).sum::<u32>(),
            bytes.len() == original.len(),
        );
        let is_expected = match damage {
            BitFlip => is_whole && bits == 47_999,
            Truncate => (1..6000).contains(&bytes.len()),
            ZeroTail | TornWrite => is_whole && [4096, 4608, 5120, 5632].contains(&(bits / 8)),
        };
        assert!(is_expected, "{damaged}");
        damaged.repair(dir.path()).unwrap();
        assert!(fs::read(&path).unwrap() == original);
    }
}

#[test]
fn torn_write_spares_synced_data() {
    let rng = &mut firedrill_core::base::RngStreams::new(1).stream("test");
    // An append within the last synced sector, a long append, and an overwrite.
    for (at, count) in [(700, 50), (700, 9000), (100, 500)].repeat(5) {
        let dir = tempfile::tempdir().unwrap();
        let mut volatile = disk(dir.path(), true);
        let ino = volatile.make_file(ROOT, OsStr::new("log"), ATTRS).unwrap();
        volatile.write(ino, 0, &[1; 700]).unwrap();
        volatile.sync(ino).unwrap();
        volatile.write(ino, at as u64, &vec![2; count]).unwrap();
        let whole = read_all(&mut volatile, ino);
        let detached = super::DetachedDisk {
            root: dir.path().to_owned(),
            first_ready: SystemTime::UNIX_EPOCH,
            unsynced: volatile.flush_and_list_unsynced().unwrap(),
        };
        fs::File::open(dir.path().join("log"))
            .unwrap()
            .set_modified(super::volatile::wall_clock())
            .unwrap();
        let damaged = super::Damage::TornWrite.apply(&detached, None, rng).unwrap().unwrap();
        let torn = fs::read(dir.path().join("log")).unwrap();
        let kept = torn.iter().filter(|byte| **byte == 2).count();
        let mut expected = [vec![1; 700], vec![0; whole.len() - 700]].concat();
        expected[at..at + kept].fill(2);
        assert!(kept < count && torn == expected, "{damaged}");
        assert!(kept == 0 || (at + kept).is_multiple_of(512), "{damaged}");
    }
}
