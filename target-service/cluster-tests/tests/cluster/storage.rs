//! Tests that disk usage and restart time are bounded, and that damaged data is never served.

use chat_state::env::read_all;

use super::*;

fn bytes_in(disk: &SimDisk, dir: &str) -> u64 {
    let files = disk.list(dir).unwrap().into_iter();
    let len = |name: String| disk.open(&format!("{dir}/{name}")).unwrap().len().unwrap();
    files.map(len).sum()
}

/// A repeated send goes through the log but adds nothing to the state, so any growth is a leak.
#[tokio::test(start_paused = true)]
async fn disk_usage_is_bounded_with_a_dead_follower() {
    const SEGMENT: u64 = 4 << 10;
    // A new database is small, and grows in steps until it reuses its pages.
    const WARM_UP: u32 = 20;
    let mut cluster = Cluster::start(3, 3, |config| {
        config.retention.checkpoint_every = 40;
        config.retention.keep_behind = 20;
        config.retention.segment_bytes = SEGMENT;
    });
    let (a, b) = cluster.two_users().await;
    let shard = ids::owner(ids::conversation_id(a.user, b.user), 3);
    let dead = 1 + cluster.leader(shard).await % 3;
    cluster.crash(dead, true);
    let mut state = BTreeMap::new();
    for round in 0..300 {
        cluster.send_all(&a, &b, 1..=50).await;
        for node in cluster.nodes() {
            let (disk, held) = (&cluster.disks[&node], cluster.shard(node, shard).await.unwrap());
            assert!(held.log_bytes < 20_000, "node {node}, round {round}: {held:?}");
            let log = bytes_in(disk, "log");
            // Up to 16 segments, each of which may overshoot its size by one loop iteration's writes.
            assert!(log < 32 * SEGMENT, "node {node}, round {round}: {log} bytes of log");
            let bytes = bytes_in(disk, "state");
            let early = *state.entry(node).or_insert(bytes);
            if round == WARM_UP {
                state.insert(node, bytes);
            }
            assert!(
                round <= WARM_UP || bytes <= early,
                "node {node}, round {round}: {early} to {bytes} bytes"
            );
        }
    }
    cluster.start_node(dead);
    for shard in 0..3 {
        cluster.converge(shard).await;
    }
}

#[derive(Default)]
struct Applied(Mutex<Vec<u64>>);

impl Observer for Applied {
    fn applied(&self, _: u32, index: u64, _: u64, _: &[u8]) {
        self.0.lock().unwrap().push(index);
    }
}

#[tokio::test(start_paused = true)]
async fn restart_replays_only_entries_after_checkpoint() {
    let mut cluster = Cluster::start(3, 1, |config| config.retention.checkpoint_every = 50);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=330).await;
    let node = 1 + cluster.leader(0).await % 3;
    let before = cluster.shard(node, 0).await.unwrap();
    assert!(
        before.applied > 330 && before.applied < before.checkpoint + 50,
        "{before:?}"
    );
    cluster.crash(node, true);
    let applied = Arc::new(Applied::default());
    cluster.observer = Some(applied.clone());
    cluster.start_node(node);
    cluster.converge(0).await;
    let indexes = applied.0.lock().unwrap().clone();
    let (first, count) = (*indexes.iter().min().unwrap(), indexes.len() as u64);
    assert_eq!(first, before.checkpoint + 1, "replay starts after the last checkpoint");
    let after = cluster.shard(node, 0).await.unwrap();
    assert_eq!(count, after.applied - before.checkpoint, "each entry is applied once");
    assert!(count < 60, "{count} entries were applied");
}

/// A few large entries must trigger a checkpoint by size, before the entry count does.
#[tokio::test(start_paused = true)]
async fn few_large_entries_are_checkpointed_and_released_too() {
    let cluster = Cluster::start(1, 1, |config| {
        config.retention.checkpoint_bytes = 50_000;
        config.retention.keep_bytes = 20_000;
    });
    let (a, b) = cluster.two_users().await;
    for id in 1..=60 {
        let mut request = a.message(&b, id);
        request.body = vec![b'x'; 4000].into();
        cluster.rpc(request).await;
        let held = cluster.shard(1, 0).await.unwrap();
        assert!(held.log_bytes < 85_000, "{held:?}");
    }
    let held = cluster.shard(1, 0).await.unwrap();
    assert!(held.checkpoint > 0 && held.first_index > 40, "{held:?}");
}

#[tokio::test(start_paused = true)]
async fn damaged_database_is_quarantined_and_preserved() {
    let mut cluster = Cluster::start(3, 2, |config| config.retention.checkpoint_every = 10);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    let shard = ids::owner(ids::conversation_id(a.user, b.user), 2);
    let file = format!("state/shard-{shard:04}.redb");
    cluster.crash(1, true);
    let disk = cluster.disks[&1].clone();
    let len = disk.open(&file).unwrap().len().unwrap();
    for offset in (4096..len).step_by(509) {
        disk.flip(&file, offset, 4).unwrap();
    }
    let damaged = read_all(&*disk.open(&file).unwrap()).unwrap();
    for _ in 0..2 {
        cluster.start_node(1);
        let node_status = cluster.status(1).await.unwrap();
        let [found] = &node_status.quarantined[..] else {
            panic!("{node_status:?}")
        };
        assert_eq!((found.shard, &found.file), (shard, &file));
        assert!(
            !node_status.shards.iter().any(|held| held.shard == shard),
            "it is not served"
        );
        let refused = cluster.send_at(1, &a, &b, 1).await.unwrap_err();
        assert!(refused.message.contains(&file), "{refused}");
        cluster.send_all(&a, &b, 31..=40).await;
        cluster.converge(1 - shard).await;
        assert!(
            cluster.status(1).await.unwrap().shards[0].applied > 0,
            "the other shard keeps running"
        );
        cluster.crash(1, true);
        assert!(
            read_all(&*disk.open(&file).unwrap()).unwrap() == damaged,
            "the damaged file is preserved"
        );
    }
    assert_sequence(1..=40, cluster.client_ids(&a, &b).await);
}

/// Corruption that startup does not check for is detected when the record is read, and is not served.
#[tokio::test(start_paused = true)]
async fn corrupt_record_on_leader_is_never_served() {
    let mut cluster = Cluster::start(3, 1, |config| {
        config.retention.checkpoint_every = 10;
        // Less than the size of the state.
        config.retention.verify_bytes = 1 << 10;
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    // Let the outboxes be trimmed, so that only the stored messages are corrupted.
    cluster.sleep_ms(2000).await;
    cluster.handle(1).stop().await;
    cluster.crash(1, true);
    let (disk, file) = (cluster.disks[&1].clone(), "state/shard-0000.redb");
    let bytes = read_all(&*disk.open(file).unwrap()).unwrap();
    let places = (0..bytes.len() - 9).filter(|at| &bytes[*at..*at + 9] == b"message 7");
    for at in places {
        disk.flip(file, at as u64, 1).unwrap();
    }
    cluster.start_node(1);
    let request = TransferLeaderRequest { shard: 0, to: 1 };
    let leads = async || {
        for node in cluster.nodes() {
            let _ = cluster.handle(node).ask(request).await;
        }
        let node_status = cluster.status(1).await.unwrap();
        assert!(node_status.quarantined.is_empty(), "too early: {node_status:?}");
        (cluster.leader(0).await == 1).then_some(())
    };
    cluster.until("leadership of the damaged node", leads).await;
    let started = cluster.clock.now();
    let history = cluster.history(ids::conversation_id(a.user, b.user)).await;
    let bodies = history
        .messages
        .iter()
        .map(|message| String::from_utf8_lossy(&message.body).into_owned());
    assert_eq!(
        bodies.collect::<Vec<_>>(),
        (1..=30).map(|id| format!("message {id}")).collect::<Vec<_>>()
    );
    assert!(
        cluster.clock.now() - started < default_call().timeout.unwrap(),
        "no call waited for a timeout"
    );
    let node_status = cluster.status(1).await.unwrap();
    assert!(
        node_status.quarantined[0].at.starts_with("record ") && node_status.quarantined[0].what.contains("checksum"),
        "{node_status:?}"
    );
    cluster.send_all(&a, &b, 31..=33).await;
}

/// Some damage makes the database panic, so the replica cannot be quarantined until the next start.
#[tokio::test(start_paused = true)]
async fn unverified_damage_is_quarantined_by_next_start() {
    let mut cluster = Cluster::start(3, 1, |config| {
        config.retention.checkpoint_every = 10;
        config.retention.verify_bytes = 0;
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    cluster.crash(1, true);
    let (disk, file) = (cluster.disks[&1].clone(), "state/shard-0000.redb");
    let bytes = read_all(&*disk.open(file).unwrap()).unwrap();
    for (page, bytes) in (0..).step_by(4096).zip(bytes.chunks(4096)) {
        if bytes.windows(8).any(|text| text == b"message ") {
            // Corrupt the page type.
            disk.flip(file, page, 0x80).unwrap();
        }
    }
    cluster.start_node(1);
    cluster.send_all(&a, &b, 31..=40).await;
    cluster.crash(1, true);
    cluster.start_node(1);
    let node_status = cluster.status(1).await.unwrap();
    assert_eq!(node_status.quarantined.len(), 1, "{node_status:?}");
    cluster.send_all(&a, &b, 41..=50).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_log_stops_node_with_offset_and_remedy() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    cluster.crash(1, true);
    let name = format!("log/{}", cluster.disks[&1].list("log").unwrap()[0]);
    cluster.disks[&1].flip(&name, 700, 1).unwrap();
    cluster.start_node(1);
    let what = cluster.exit_error(1).await;
    assert!(
        what.contains(&format!("{name} is corrupt at byte ")) && what.contains("under a new id"),
        "{what}"
    );
}
