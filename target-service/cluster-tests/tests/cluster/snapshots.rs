//! Tests of snapshot transfer under message loss, crashes and disk errors.

use firedrill_proto::chat::v1::peer_message::Message;
use prost::Message as _;
use rand::RngExt as _;

use super::*;

const CHUNK: usize = 256;

/// Statistics of the observed snapshot traffic.
#[derive(Default)]
struct TransferStats {
    chunks: usize,
    lost: usize,
    swapped: usize,
    /// Number of chunks at offset 0.
    firsts: usize,
    largest: usize,
    /// Snapshot sizes by digest.
    totals: BTreeMap<u64, u64>,
}

impl TransferStats {
    fn record(&mut self, chunk: &SnapshotChunk, bytes: usize) {
        self.chunks += 1;
        self.firsts += usize::from(chunk.offset == 0);
        self.largest = self.largest.max(bytes);
        self.totals.insert(chunk.digest, chunk.total);
    }
}

/// Returns a filter that records snapshot traffic. Unless `reliable` is set, it drops one in seven chunks and acks, and
/// reorders as many.
fn lossy_filter(stats: Arc<Mutex<TransferStats>>, reliable: bool) -> MessageFilter {
    let mut rng = Streams::new(3).stream("way");
    let mut delayed: BTreeMap<(u64, u64), PeerMessage> = BTreeMap::new();
    Box::new(move |from, to, messages| {
        let mut stats = stats.lock().unwrap();
        let mut arriving = Vec::new();
        for message in messages {
            match &message.message {
                Some(Message::SnapshotChunk(chunk)) => stats.record(chunk, message.encoded_len()),
                Some(Message::SnapshotAck(_)) => {}
                _ => {
                    arriving.push(message);
                    continue;
                }
            }
            match rng.random_range(0..7) {
                0 if !reliable => stats.lost += 1,
                1 if !reliable => {
                    stats.swapped += 1;
                    arriving.extend(delayed.insert((from, to), message));
                }
                _ => {
                    arriving.push(message);
                    arriving.extend(delayed.remove(&(from, to)));
                }
            }
        }
        arriving
    })
}

/// Returns a cluster with an isolated follower that needs a snapshot, two users, and that follower's id.
async fn with_lagging_follower(bytes_per_second: u64, hold_bytes: u64, messages: u64) -> (Cluster, [TestUser; 2], u64) {
    let cluster = Cluster::start(3, 1, |config| {
        config.retention.checkpoint_every = 20;
        config.retention.keep_behind = 5;
        config.retention.chunk_bytes = CHUNK;
        config.retention.snapshot_bytes_per_second = bytes_per_second;
        config.retention.hold_bytes = hold_bytes;
    });
    let users = [cluster.new_user("15550001").await, cluster.new_user("15550002").await];
    let lagging = 1 + cluster.leader(0).await % 3;
    cluster.cut_off(lagging);
    cluster.send_all(&users[0], &users[1], 1..=messages).await;
    (cluster, users, lagging)
}

#[tokio::test(start_paused = true)]
async fn large_snapshot_survives_loss_and_crashes() {
    let (mut cluster, [a, b], lagging) = with_lagging_follower(40_000, 1 << 30, 150).await;
    let stats = Arc::new(Mutex::new(TransferStats::default()));
    *cluster.network.filter.lock().unwrap() = Some(lossy_filter(stats.clone(), false));
    cluster.heal();
    let wait_for_chunks = async |cluster: &Cluster, count| {
        let enough = async || (stats.lock().unwrap().chunks >= count).then_some(());
        cluster.until("snapshot chunks", enough).await;
    };
    wait_for_chunks(&cluster, 20).await;
    assert_eq!(stats.lock().unwrap().firsts, 1, "the transfer is in progress");
    // The partial snapshot is on disk next to the current state, which stays in use.
    let staging_file = "state/shard-0000.redb.new";
    assert!(cluster.disks[&lagging].exists(staging_file).unwrap());
    let before = cluster.shard(lagging, 0).await.unwrap().applied;
    assert!((1..100).contains(&before), "{before} entries are applied");
    cluster.crash(lagging, true);
    cluster.start_node(lagging);
    wait_for_chunks(&cluster, 60).await;
    assert!(stats.lock().unwrap().firsts > 1, "a restarted follower starts over");
    let leader = cluster.leader(0).await;
    cluster.crash(leader, true);
    cluster.start_node(leader);
    cluster.send(&a, &b, 151).await;
    let before = stats.lock().unwrap().chunks;
    cluster.converge(0).await;
    {
        let stats = stats.lock().unwrap();
        assert!(stats.chunks > before, "the next leader sent the snapshot");
        assert!(
            stats.lost > 10 && stats.swapped > 10,
            "{} lost, {} swapped",
            stats.lost,
            stats.swapped
        );
        let largest = stats.totals.values().max().copied().unwrap_or_default();
        assert!(
            largest > 100 * CHUNK as u64,
            "the snapshot spans many chunks: {largest} bytes"
        );
        assert!(
            stats.largest < 2 * CHUNK,
            "no message holds more than one chunk: {} bytes",
            stats.largest
        );
    }
    assert_sequence(1..=151, cluster.client_ids(&a, &b).await);
    assert!(
        cluster.shard(lagging, 0).await.unwrap().first_index > 100,
        "the follower received a snapshot"
    );
    for node in cluster.nodes() {
        assert!(
            !cluster.disks[&node].exists(staging_file).unwrap(),
            "no staging file is left on node {node}"
        );
    }
}

/// Returns whether a message is a snapshot chunk at or after `offset`.
fn is_chunk_from(message: &PeerMessage, offset: u64) -> bool {
    match &message.message {
        Some(Message::SnapshotChunk(chunk)) => chunk.offset >= offset,
        _ => false,
    }
}

/// Only the log and the state are critical. A disk error on a snapshot in transit fails just that transfer.
#[tokio::test(start_paused = true)]
async fn snapshot_is_retried_after_disk_error() {
    let (leader_file, follower_file) = ("state/shard-0000.redb.snapshot", "state/shard-0000.redb.new");
    // Whose disk fails, on which file, and at which snapshot offset.
    for (by_leader, file, offset) in [
        (true, leader_file, None),
        (false, follower_file, None),
        (false, follower_file, Some(10 * CHUNK as u64)),
    ] {
        let (cluster, [a, b], lagging) = with_lagging_follower(0, 1 << 30, 100).await;
        let node = if by_leader { cluster.leader(0).await } else { lagging };
        let disk = cluster.disks[&node].clone();
        match offset {
            None => disk.fail_next_write(file),
            Some(offset) => {
                let mut failed = false;
                *cluster.network.filter.lock().unwrap() = Some(Box::new(move |_, _, messages| {
                    if !failed && messages.iter().any(|it| is_chunk_from(it, offset)) {
                        failed = true;
                        disk.fail_next_write(file);
                    }
                    messages
                }));
            }
        }
        let healed = cluster.clock.now();
        cluster.heal();
        cluster.converge(0).await;
        let took = cluster.clock.now() - healed;
        assert!(
            took >= Duration::from_secs(5),
            "the write to {file} should have failed first: {took:?}"
        );
        assert!(cluster.shard(lagging, 0).await.unwrap().first_index > 50);
        cluster.send(&a, &b, 101).await;
        cluster.converge(0).await;
        assert!(cluster.tasks.values().all(|task| !task.is_finished()), "{file}");
    }
}

/// Otherwise a transfer that outlasts the retained log would need another transfer, indefinitely.
#[tokio::test(start_paused = true)]
async fn log_is_held_for_snapshot_up_to_a_limit() {
    for hold_bytes in [1 << 30, 0] {
        let (cluster, [a, b], lagging) = with_lagging_follower(20_000, hold_bytes, 100).await;
        let stats = Arc::new(Mutex::new(TransferStats::default()));
        *cluster.network.filter.lock().unwrap() = Some(lossy_filter(stats.clone(), true));
        cluster.heal();
        for id in 101..=300 {
            cluster.send(&a, &b, id).await;
            cluster.sleep_ms(10).await;
        }
        cluster.converge(0).await;
        let digests: BTreeSet<u64> = stats.lock().unwrap().totals.keys().copied().collect();
        match hold_bytes {
            0 => assert!(digests.len() > 1, "without held log, one snapshot is not enough"),
            _ => assert_eq!(digests.len(), 1, "one snapshot is enough"),
        }
        assert!(cluster.shard(lagging, 0).await.unwrap().applied > 300);
    }
}

#[tokio::test(start_paused = true)]
async fn digest_does_not_block_other_calls() {
    let cluster = Cluster::start(1, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    for id in 1..=30 {
        let mut request = a.message(&b, id);
        request.body = vec![b'x'; 60_000].into();
        cluster.rpc(request).await;
    }
    let handle = cluster.handle(1);
    let started = cluster.clock.now();
    let digest = handle.spawn(DigestRequest { shard: 0 });
    tokio::task::yield_now().await;
    let before = handle.ask(StatusRequest {}).await.unwrap().shards[0].applied;
    assert!(!digest.is_finished(), "the digest takes more than one step");
    assert_eq!(cluster.clock.now(), started);
    cluster.send(&a, &b, 31).await;
    let digest: DigestResponse = digest.await.unwrap().unwrap().decode().unwrap();
    assert!(digest.applied <= before, "the digest reflects the time of the request");
    assert!(cluster.clock.now() - started < Duration::from_secs(1));
}
