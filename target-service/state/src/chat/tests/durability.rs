//! Tests of crashes between checkpoints, snapshots and corrupt input.

use std::{assert_matches, sync::Arc};

use super::{
    model::Driver,
    support::{Shard, memory, send},
};
use crate::{
    chat::{ChatError, Committed, Machine},
    env::{SimDisk, Streams},
    storage::StateDb,
};

/// A log of a few hundred commands of every kind.
fn long_log() -> Vec<Committed> {
    Driver::run(1, 600).shard.log
}

fn database(disk: &SimDisk) -> redb::Database {
    StateDb::open(Arc::new(disk.attach()), "state").unwrap().into_database()
}

fn applied_in_one(log: &[Committed]) -> Machine {
    let mut machine = Machine::open(memory(), 0, 1).unwrap();
    machine.apply(log).unwrap();
    machine
}

#[test]
fn power_loss_recovers_from_checkpoint_and_log() {
    let log = long_log();
    let want = applied_in_one(&log).digest().unwrap();
    for (checkpoint, lost_at) in [(0, 10), (1, log.len()), (57, 200), (200, 201), (300, 300)] {
        let disk = SimDisk::new();
        let mut machine = Machine::open(database(&disk), 0, 1).unwrap();
        for entry in &log[..checkpoint] {
            machine.apply(std::slice::from_ref(entry)).unwrap();
        }
        assert_eq!(machine.checkpoint().unwrap(), checkpoint as u64);
        for batch in log[checkpoint..lost_at].chunks(7) {
            machine.apply(batch).unwrap();
        }
        disk.power_loss(&mut Streams::new(1).stream("power"));
        drop(machine);
        let mut machine = Machine::open(database(&disk), 0, 1).unwrap();
        assert_eq!(machine.applied().0, checkpoint as u64, "nothing unsynced survives");
        machine.apply(&log[checkpoint..]).unwrap();
        assert_eq!(machine.digest().unwrap(), want);
    }
}

#[test]
fn installed_snapshot_is_complete_and_durable() {
    let log = long_log();
    let (past, future) = log.split_at(250);
    let mut machine = applied_in_one(past);
    let snapshot = machine.snapshot().unwrap();

    let disk = SimDisk::new();
    let mut other = applied_in_one(&past[..100]);
    other.install_into(database(&disk), (250, 1), &snapshot).unwrap();
    assert_eq!(other.digest().unwrap(), machine.digest().unwrap());
    assert_eq!(other.snapshot().unwrap(), snapshot);
    assert_eq!(other.counts(), machine.counts());

    disk.power_loss(&mut Streams::new(1).stream("power"));
    drop(other);
    let mut other = Machine::open(database(&disk), 0, 1).unwrap();
    assert_eq!(other.applied(), (250, 1));
    assert_eq!(other.apply(future).unwrap(), machine.apply(future).unwrap());
    assert_eq!(other.digest().unwrap(), machine.digest().unwrap());
}

/// Calls `step` until it returns a result, which must take many steps, and applies an entry of `log` between steps.
fn interleaved<T>(machine: &mut Machine, log: &[Committed], mut step: impl FnMut() -> Option<T>) -> T {
    let mut steps = 0;
    loop {
        if let Some(result) = step() {
            assert!(steps > 20, "{steps} steps");
            return result;
        }
        if let Some(entry) = log.get(steps) {
            machine.apply(std::slice::from_ref(entry)).unwrap();
        }
        steps += 1;
    }
}

#[test]
fn incremental_digest_reflects_state_at_start() {
    let log = long_log();
    let (past, future) = log.split_at(250);
    let mut machine = applied_in_one(past);
    let want = machine.digest().unwrap();
    let mut builder = machine.begin_digest().unwrap();
    let digest = interleaved(&mut machine, future, || builder.step(300).unwrap());
    assert_eq!(builder.as_of(), (250, 1));
    assert!(digest == want && machine.digest().unwrap() != want);
}

#[test]
fn incremental_snapshot_reflects_state_at_start() {
    let log = long_log();
    let (past, future) = log.split_at(250);
    let mut machine = applied_in_one(past);
    let want = machine.snapshot().unwrap();
    let mut builder = machine.begin_snapshot().unwrap();
    let snapshot = interleaved(&mut machine, future, || builder.step(300).unwrap());
    assert_eq!(builder.as_of(), (250, 1));
    assert!(snapshot == want && machine.snapshot().unwrap() != want);
}

#[test]
fn corrupt_or_mismatched_snapshot_changes_nothing() {
    let log = long_log();
    let snapshot = applied_in_one(&log[..60]).snapshot().unwrap();
    let mut machine = applied_in_one(&log[..10]);
    let before = machine.digest().unwrap();
    // A sample is enough; the tests in `staging.rs` cover every byte.
    for at in (0..snapshot.len()).step_by(211) {
        let mut damaged = snapshot.to_vec();
        damaged[at] ^= 1;
        assert!(machine.install(60, 1, &damaged).is_err(), "byte {at}");
    }
    for len in (0..snapshot.len()).step_by(211) {
        assert!(machine.install(60, 1, &snapshot[..len]).is_err(), "cut at {len}");
    }
    assert!(machine.install(61, 1, &snapshot).is_err(), "another index");
    assert!(machine.install(60, 2, &snapshot).is_err(), "another term");
    let elsewhere = Machine::open(memory(), 0, 2).unwrap().snapshot().unwrap();
    assert_matches!(machine.install(0, 0, &elsewhere), Err(ChatError::Mismatch { .. }));
    let older = applied_in_one(&log[..5]).snapshot().unwrap();
    assert_matches!(machine.install(5, 1, &older), Err(ChatError::Snapshot { .. }));
    assert_eq!(machine.digest().unwrap(), before);
    machine.install(60, 1, &snapshot).unwrap();
    assert_ne!(machine.digest().unwrap(), before);
}

#[test]
fn database_of_another_shard_is_rejected() {
    let disk = SimDisk::new();
    drop(Machine::open(database(&disk), 1, 4).unwrap());
    for (shard, shards) in [(0, 4), (1, 5)] {
        let error = Machine::open(database(&disk), shard, shards).unwrap_err();
        assert_matches!(error, ChatError::Mismatch { .. });
    }
    assert_eq!(Machine::open(database(&disk), 1, 4).unwrap().shard(), 1);
}

#[test]
fn digest_detects_one_byte_difference() {
    let digest = |body: &str| {
        let mut shard = Shard::alone();
        let [ann, bob] = shard.clients();
        shard.run(send(ann, bob.0, 1, body));
        shard.machine.digest().unwrap()
    };
    assert_eq!(digest("a"), digest("a"));
    assert_ne!(digest("a"), digest("b"));
    let mut one = Shard::alone();
    let before = one.machine.digest().unwrap();
    one.machine.apply(&[Committed::empty(1, 1)]).unwrap();
    assert_ne!(
        one.machine.digest().unwrap(),
        before,
        "the digest includes the applied index"
    );
}
