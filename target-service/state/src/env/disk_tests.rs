//! Tests shared by the real, simulated and volatile disks, and tests of the simulated disk's faults.

use std::io;

use proptest::prelude::*;

use super::{Disk, RealDisk, SimDisk, Streams, VolatileDisk, disk::read_all};

fn on_all(body: impl Fn(&dyn Disk)) {
    let dir = tempfile::tempdir().unwrap();
    body(&RealDisk::open(dir.path()).unwrap());
    body(&SimDisk::new());
    body(&VolatileDisk::open(std::sync::Arc::new(SimDisk::new())).unwrap());
}

#[test]
fn reads_return_written_bytes() {
    on_all(|disk| {
        disk.create_dir("a/b").unwrap();
        let file = disk.create("a/b/x").unwrap();
        file.append(b"hello").unwrap();
        file.append(b" world").unwrap();
        file.write_at(0, b"J").unwrap();
        file.write_at(13, b"!").unwrap();
        file.sync().unwrap();
        assert_eq!(read_all(&*file).unwrap(), b"Jello world\0\0!");
        file.truncate(5).unwrap();
        assert_eq!(read_all(&*disk.open("a/b/x").unwrap()).unwrap(), b"Jello");
        file.truncate(6).unwrap();
        assert_eq!(read_all(&*file).unwrap(), b"Jello\0");
        let error = file.read_at(4, &mut [0; 9]).unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::UnexpectedEof);
        assert!(error.to_string().contains("a/b/x"), "{error}");
    });
}

#[test]
fn names_are_listed_renamed_and_removed() {
    on_all(|disk| {
        disk.create_dir("d").unwrap();
        for name in ["d/2", "d/1", "top"] {
            disk.create(name).unwrap().append(name.as_bytes()).unwrap();
        }
        assert_eq!(disk.list("d").unwrap(), ["1", "2"]);
        disk.rename("d/1", "d/2").unwrap();
        assert_eq!(disk.list("d").unwrap(), ["2"]);
        assert_eq!(read_all(&*disk.open("d/2").unwrap()).unwrap(), b"d/1");
        disk.remove("d/2").unwrap();
        disk.sync_dir("d").unwrap();
        assert!(!disk.exists("d/2").unwrap() && disk.exists("top").unwrap());
        for error in [
            disk.open("d/2").unwrap_err(),
            disk.remove("d/2").unwrap_err(),
            disk.rename("d/2", "x").unwrap_err(),
            disk.create("none/x").unwrap_err(),
            disk.list("none").unwrap_err(),
        ] {
            assert_eq!(error.source.kind(), io::ErrorKind::NotFound, "{error}");
        }
        disk.create("top").unwrap();
        assert!(disk.open("top").unwrap().is_empty().unwrap(), "create truncates");
    });
}

#[test]
fn locked_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let held = RealDisk::open(dir.path()).unwrap();
    let error = RealDisk::open(dir.path()).unwrap_err().to_string();
    assert!(error.contains("its own directory"), "{error}");
    drop(held);
    RealDisk::open(dir.path()).unwrap();
}

#[test]
fn unsynced_name_can_be_lost() {
    let mut rng = Streams::new(1).stream("power");
    let mut seen = [false, false];
    for _ in 0..32 {
        let disk = SimDisk::new();
        let file = disk.create("x").unwrap();
        file.append(b"kept").unwrap();
        file.sync().unwrap();
        disk.power_loss(&mut rng);
        seen[usize::from(disk.exists("x").unwrap())] = true;

        let disk = SimDisk::new();
        disk.create("y").unwrap();
        disk.sync_dir("").unwrap();
        disk.rename("y", "z").unwrap();
        disk.sync_dir("").unwrap();
        disk.power_loss(&mut rng);
        assert_eq!(disk.list("").unwrap(), ["z"]);
    }
    assert_eq!(seen, [true, true], "both outcomes occur");
}

#[test]
fn crash_invalidates_handles_but_keeps_page_cache() {
    let disk = SimDisk::new();
    let attached = disk.attach();
    let file = attached.create("x").unwrap();
    file.append(b"cached").unwrap();
    disk.crash();
    assert_eq!(
        file.append(b"late").unwrap_err().source.kind(),
        io::ErrorKind::BrokenPipe
    );
    assert!(attached.open("x").is_err());
    assert_eq!(read_all(&*disk.attach().open("x").unwrap()).unwrap(), b"cached");
}

#[test]
fn failed_sync_loses_pending_writes() {
    let disk = SimDisk::new();
    let file = disk.create("x").unwrap();
    disk.sync_dir("").unwrap();
    file.append(b"a").unwrap();
    disk.fail_next_sync("x");
    assert!(file.sync().is_err());
    file.sync().unwrap();
    assert_eq!(read_all(&*file).unwrap(), b"a");
    disk.power_loss(&mut Streams::new(2).stream("power"));
    assert!(
        disk.open("x").unwrap().is_empty().unwrap(),
        "the later sync succeeded without persisting the data"
    );
}

#[test]
fn failed_write_has_no_effect() {
    let disk = SimDisk::new();
    let (file, other) = (disk.create("x").unwrap(), disk.create("y").unwrap());
    disk.fail_next_write("x");
    other.append(b"b").unwrap();
    assert!(file.append(b"a").is_err());
    file.append(b"c").unwrap();
    assert_eq!(read_all(&*file).unwrap(), b"c");
    disk.fail_next_write("x");
    disk.disarm();
    file.append(b"d").unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Synced data survives a power loss, and every later byte is zero or was written there.
    #[test]
    fn power_loss_keeps_synced_data(synced in 0usize..3000, unsynced in 0usize..3000, seed: u64) {
        let disk = SimDisk::new();
        let file = disk.create("x").unwrap();
        disk.sync_dir("").unwrap();
        file.append(&vec![1; synced]).unwrap();
        file.sync().unwrap();
        for chunk in vec![2; unsynced].chunks(700) {
            file.append(chunk).unwrap();
        }
        disk.power_loss(&mut Streams::new(seed).stream("power"));
        let left = read_all(&*disk.open("x").unwrap()).unwrap();
        prop_assert!(left.len() >= synced && left.len() <= synced + unsynced);
        prop_assert!(left[..synced].iter().all(|b| *b == 1));
        prop_assert!(left[synced..].iter().all(|b| *b == 2 || *b == 0));
    }
}

#[test]
fn scheduled_power_cut_fires_at_given_call() {
    let disk = SimDisk::new();
    let machine = disk.attach();
    let file = machine.create("log").unwrap();
    machine.sync_dir("").unwrap();
    file.append(b"synced").unwrap();
    file.sync().unwrap();
    disk.cut_power_after(1, Streams::new(1).stream("cut"));
    file.append(b" and not").unwrap();
    let error = file.sync().unwrap_err();
    assert!(error.to_string().contains("the machine went down"), "{error}");
    assert!(machine.open("log").is_err(), "it stays down");
    let left = read_all(&*disk.attach().open("log").unwrap()).unwrap();
    assert!(left.starts_with(b"synced") && left.len() <= 14, "{left:?}");
    disk.cut_power_after(0, Streams::new(1).stream("cut"));
    disk.disarm();
    assert!(disk.attach().open("log").is_ok());
}
