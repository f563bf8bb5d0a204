//! Tests of online backups and of clusters restored from them.

use std::assert_matches;

use chat_state::{
    backup,
    env::{Clock, read_all},
};
use firedrill_proto::chat::v1::BackupAction::{BackupAbort, BackupFinish, BackupStart};

use super::*;
use chat_node::{restore, router::Router};

const SHARDS: u32 = 2;

pub(super) async fn start_backup(cluster: &Cluster, node: u64, id: &str) -> Answer<BackupStatus> {
    attempt(cluster, node, (BackupStart, 1), id, false).await
}

/// Starts a backup that follows the log until it is told to finish.
async fn hold_backup(cluster: &Cluster, node: u64, id: &str) -> BackupStatus {
    attempt(cluster, node, (BackupStart, 1), id, true).await.unwrap()
}

/// Asks `node` to finish backup "one" once shard 0 has reached `index`.
async fn finish_at(cluster: &Cluster, node: u64, index: u64) {
    let request = BackupRequest {
        action: BackupFinish.into(),
        id: "one".to_owned(),
        hold: true,
        at_least: vec![BackupPoint { shard: 0, index }],
        attempt: 1,
        bytes_per_second: 0,
    };
    cluster.handle(node).ask(request).await.unwrap();
}

async fn attempt(
    cluster: &Cluster,
    node: u64,
    (action, attempt): (BackupAction, u64),
    id: &str,
    hold: bool,
) -> Answer<BackupStatus> {
    let request = BackupRequest {
        action: action.into(),
        id: id.to_owned(),
        hold,
        at_least: Vec::new(),
        attempt,
        bytes_per_second: 0,
    };
    let answer = cluster.handle(node).ask(request).await?;
    Ok(answer.status.unwrap_or_default())
}

async fn status(cluster: &Cluster, node: u64) -> Option<BackupStatus> {
    let status = cluster.status(node).await;
    status.ok()?.backup
}

async fn wait_for_phase(cluster: &Cluster, node: u64, phase: BackupPhase) -> BackupStatus {
    cluster
        .until("expected backup phase", async || {
            let status = status(cluster, node).await?;
            assert!(
                phase == BackupPhase::Failed || status.phase() != BackupPhase::Failed,
                "{status:?}"
            );
            (status.phase() == phase).then_some(status)
        })
        .await
}

/// Takes a backup on `node` and waits until it has finished.
async fn take_backup(cluster: &Cluster, node: u64, id: &str) {
    start_backup(cluster, node, id).await.unwrap();
    wait_for_phase(cluster, node, BackupPhase::Finished).await;
}

pub(super) async fn finished(cluster: &Cluster, node: u64) {
    wait_for_phase(cluster, node, BackupPhase::Finished).await;
}

/// Copies a node's share of a backup to a new disk.
pub(super) fn share(cluster: &Cluster, node: u64, id: &str) -> SimDisk {
    let (from, to) = (&cluster.backups[&node], SimDisk::new());
    for name in from.list(id).unwrap() {
        let bytes = read_all(&*from.open(&format!("{id}/{name}")).unwrap()).unwrap();
        to.create(&name).unwrap().append(&bytes).unwrap();
    }
    to
}

fn attached(shares: &[&SimDisk]) -> Vec<Arc<dyn Disk>> {
    shares.iter().map(|disk| Arc::new(disk.attach()) as _).collect()
}

pub(super) async fn restored(
    config: &NodeConfig,
    shares: &[&SimDisk],
    disk: &SimDisk,
) -> Result<RestoreSummary, RestoreError> {
    let (from, clock) = (attached(shares), Clock::system());
    restore(&from, config, Arc::new(disk.attach()), &clock, 0, &Default::default()).await
}

/// Starts a new cluster restored from `shares` onto empty disks.
async fn restore_cluster(old: &Cluster, shares: &[&SimDisk]) -> Cluster {
    let mut configs = old.configs.clone();
    configs.values_mut().for_each(|config| config.bootstrap = false);
    let mut disks = BTreeMap::new();
    let mut first: Option<RestoreSummary> = None;
    for (node, config) in &configs {
        let disk = SimDisk::new();
        // A leftover from an earlier incarnation, which the restore must remove.
        disk.create("peers").unwrap().append(b"2 = 99\n").unwrap();
        let it = restored(config, shares, &disk).await.unwrap();
        let ends = first.get_or_insert_with(|| it.clone()).ends.clone();
        assert_eq!(it.ends, ends, "all nodes restore the same cut");
        assert!(!disk.exists("peers").unwrap());
        disks.insert(*node, disk);
    }
    let mut cluster = Cluster::of(configs, disks);
    // Act as clients without a shard map.
    cluster.epoch = 0;
    for node in cluster.configs.keys().copied().collect::<Vec<_>>() {
        cluster.start_node(node);
    }
    cluster
}

async fn positions(cluster: &Cluster, a: &TestUser, b: &TestUser) -> Vec<u64> {
    let history = cluster.history(ids::conversation_id(a.user, b.user)).await;
    history.messages.iter().map(|it| it.position).collect()
}

#[tokio::test(start_paused = true)]
async fn restore_keeps_writes_acked_before_backup() {
    // Throttle the backup so that many writes happen during the copy.
    let cluster = Cluster::start(3, SHARDS, |config| config.backup_bytes_per_second = 20_000);
    let (a, b) = cluster.two_users().await;
    for id in 1..=30 {
        cluster.send(&a, &b, id).await;
        cluster.send(&b, &a, id).await;
    }
    let old_position = cluster.deliveries(&b, 1, 0).await.1;
    start_backup(&cluster, 1, "one").await.unwrap();
    let mut more = 60;
    while status(&cluster, 1)
        .await
        .is_some_and(|it| it.phase() != BackupPhase::Finished)
    {
        assert!(more < 5000, "the backup never finished");
        more += 1;
        cluster.send(&a, &b, more).await;
        cluster.sleep_ms(50).await;
    }
    assert!(more > 70, "only {more} messages were sent during the backup");
    let finished = wait_for_phase(&cluster, 1, BackupPhase::Finished).await;
    assert_eq!((finished.shards_done, finished.shards), (SHARDS, SHARDS));
    let behind = cluster.send(&a, &b, 9000).await.position;

    let share = share(&cluster, 1, "one");
    let new = restore_cluster(&cluster, &[&share]).await;
    let stored = positions(&new, &a, &b).await;
    let last = stored.len() as u64;
    assert_sequence(1..=last, stored);
    assert!((60..behind).contains(&last), "{last} of {behind}");
    // Every message in the backup is delivered exactly once.
    let (a2, b2) = new.two_users().await;
    assert_eq!((a2.user, b2.user), (a.user, b.user));
    let all = new.until("delivery of all pending messages", async || {
        let (delivered, _) = new.deliveries(&b2, 1, 0).await;
        (delivered.len() as u64 == last).then_some(delivered)
    });
    assert_sequence(1..=last, all.await.iter().map(|it| it.position));
    // New messages reuse the positions that were lost.
    let next = new.send(&a2, &b2, 10_000).await;
    assert_eq!(next.position, last + 1);
    let delivered = new.until("delivery of the new message", async || {
        let (delivered, position) = new.deliveries(&b2, 1, last).await;
        (!delivered.is_empty()).then_some((delivered, position))
    });
    let (delivered, position) = delivered.await;
    assert_eq!(delivered[0].position, last + 1);
    // A cursor from the old cluster is rejected.
    assert_ne!(position.incarnation, old_position.incarnation);
    let resume = SubscribeRequest {
        incarnation: old_position.incarnation,
        ..b2.subscribe(1, 30)
    };
    let refused = new
        .decision(|it| it.reason == Reason::NotLeader, resume)
        .await
        .unwrap_err();
    assert_eq!(refused.reason, Reason::Resync);
    for shard in 0..SHARDS {
        new.converge(shard).await;
    }
    // A new login ends the old session, which the backup contains.
    let opened = new.rpc(login(a.user, 1, 0, 77)).await;
    assert_ne!(opened.session, a.sessions[&1]);
    let before = SubscribeRequest {
        epoch: 0,
        ..a.subscribe(1, 0)
    };
    let account = new.leader(ids::owner(a.user, SHARDS)).await;
    let refused = new.handle(account).refusal(before).await;
    assert_eq!(refused.reason, Reason::SessionEnded);
}

#[tokio::test(start_paused = true)]
async fn each_restore_starts_a_new_generation() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let a = cluster.new_user("15550001").await;
    take_backup(&cluster, 2, "one").await;
    let share = share(&cluster, 2, "one");
    // This account is lost with the cluster, but devices may remember its id.
    let lost = cluster.new_user("15550002").await.user;
    let mut seen = vec![cluster.deliveries(&a, 1, 0).await.1.incarnation];
    for seed in [7, 99] {
        // A different wall-clock time would also work.
        cluster.configs.values_mut().for_each(|config| config.seed = seed);
        let new = restore_cluster(&cluster, &[&share]).await;
        let a = new.new_user("15550001").await;
        seen.push(new.deliveries(&a, 1, 0).await.1.incarnation);
        let after = new.new_user("15550002").await.user;
        assert_ne!(after, lost, "the id of a lost account is not reused");
    }
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), 3, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn router_treats_restored_map_as_newer() {
    let cluster = Cluster::start(4, 1, |config| config.everywhere_up_to = 0);
    cluster.leader(0).await;
    take_backup(&cluster, 1, "one").await;
    // Move replicas after the backup. Each move adds two epochs.
    for (from, to) in [(3, 4), (4, 3), (3, 4)] {
        let id = replica_moves::begin(&cluster, from, to).await;
        assert_eq!(replica_moves::ended(&cluster, id).await, OperationPhase::Done);
    }
    cluster.sleep_ms(1000).await;
    let router = Router::new();
    router.install(&cluster.routes(1).await).unwrap();
    let before = router.target(0).unwrap();
    assert!(before.epoch >= 7, "{before:?}");

    let new = restore_cluster(&cluster, &[&share(&cluster, 1, "one")]).await;
    let node = new.leader(0).await;
    let request = SignUpRequest {
        phone: "15550001".to_owned(),
        epoch: before.epoch,
        code: String::new(),
    };
    let refused = new.handle(node).refusal(request.clone()).await;
    assert_eq!(refused.reason, Reason::StaleRoute);
    router.failed(before, Some(&refused));
    assert!(router.needs_map(), "the router learns that its map is stale");
    router.install(&new.routes(node).await).unwrap();
    let epoch = router.target(0).unwrap().epoch;
    assert!(epoch > before.epoch + (1 << 31), "{epoch}");
    // An even newer map must come from another cluster restored from the same backup.
    let newer = SignUpRequest {
        epoch: epoch + 2,
        ..request.clone()
    };
    let refused = new.handle(node).refusal(newer).await;
    assert!(
        refused.reason == Reason::StaleRoute && refused.message.contains("restore with an `epoch` above"),
        "{refused}"
    );
    let request = SignUpRequest { epoch, ..request };
    new.rpc(request).await;
}

#[tokio::test(start_paused = true)]
async fn shares_with_different_shards_combine() {
    let cluster = Cluster::start(4, 4, replica_moves::spread);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    for node in [1, 2] {
        hold_backup(&cluster, node, "both").await;
        cluster.send(&b, &a, node).await;
    }
    for node in [1, 2] {
        wait_for_phase(&cluster, node, BackupPhase::Following).await;
    }
    cluster.send(&b, &a, 3).await;
    for node in [1, 2] {
        attempt(&cluster, node, (BackupFinish, 1), "both", true).await.unwrap();
        wait_for_phase(&cluster, node, BackupPhase::Finished).await;
    }
    let shares = [share(&cluster, 1, "both"), share(&cluster, 2, "both")];
    let alone = restored(&cluster.configs[&1], &[&shares[0]], &SimDisk::new())
        .await
        .unwrap_err();
    assert!(alone.to_string().contains("no share has shards"), "{alone}");
    let new = restore_cluster(&cluster, &[&shares[0], &shares[1]]).await;
    let stored = positions(&new, &a, &b).await;
    assert_sequence(1..=stored.len() as u64, stored.clone());
    assert!(stored.len() >= 20, "{stored:?}");
    let (a, b) = new.two_users().await;
    let next = new.send(&a, &b, 1000).await.position;
    let delivered = new.until("everything", async || {
        let (delivered, _) = new.deliveries(&b, 1, 0).await;
        (delivered.last()?.position == next).then_some(delivered)
    });
    assert_sequence(1..=next, delivered.await.iter().map(|it| it.position));
}

#[tokio::test(start_paused = true)]
async fn shares_of_different_attempts_do_not_mix() {
    let cluster = Cluster::start(4, 4, replica_moves::spread);
    cluster.leader(0).await;
    // Node 1 completed the first attempt and node 2 did not, so the backup is retried later.
    attempt(&cluster, 1, (BackupStart, 1), "both", false).await.unwrap();
    wait_for_phase(&cluster, 1, BackupPhase::Finished).await;
    let again = attempt(&cluster, 1, (BackupStart, 2), "both", false).await;
    assert!(again.unwrap_err().message.contains("already exists: choose another id"));
    let ends = attempt(&cluster, 1, (BackupFinish, 2), "both", false).await;
    assert!(ends.unwrap_err().message.contains("has no backup"));
    // Repeating the same attempt is idempotent.
    let same = attempt(&cluster, 1, (BackupStart, 1), "both", false).await;
    assert_eq!(same.unwrap().phase(), BackupPhase::Finished);
    attempt(&cluster, 2, (BackupStart, 2), "both", false).await.unwrap();
    wait_for_phase(&cluster, 2, BackupPhase::Finished).await;
    let shares = [share(&cluster, 1, "both"), share(&cluster, 2, "both")];
    let mixed = restored(&cluster.configs[&1], &[&shares[0], &shares[1]], &SimDisk::new())
        .await
        .unwrap_err();
    assert!(mixed.to_string().contains("different backups"), "{mixed}");
}

#[tokio::test(start_paused = true)]
async fn held_backup_stays_open_while_polled() {
    let cluster = Cluster::start(1, 1, |_| {});
    cluster.leader(0).await;
    let start = async || hold_backup(&cluster, 1, "one").await;
    start().await;
    wait_for_phase(&cluster, 1, BackupPhase::Following).await;
    for _ in 0..3 {
        cluster.sleep_ms(200_000).await;
        assert_eq!(start().await.phase(), BackupPhase::Following);
    }
    // Asked to finish at an index that it never reaches, the backup fails even though it is still polled.
    finish_at(&cluster, 1, u64::MAX).await;
    cluster.sleep_ms(200_000).await;
    assert_eq!(start().await.phase(), BackupPhase::Following);
    cluster.sleep_ms(110_000).await;
    assert_eq!(status(&cluster, 1).await.unwrap().phase(), BackupPhase::Failed);
}

#[tokio::test(start_paused = true)]
async fn finish_waits_for_requested_index() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let leader = cluster.leader(0).await;
    let behind = (1..=3).find(|node| *node != leader).unwrap();
    hold_backup(&cluster, behind, "one").await;
    wait_for_phase(&cluster, behind, BackupPhase::Following).await;
    // Make the node lag behind the index at which the backup must end.
    cluster.cut_off(behind);
    for id in 1..=5 {
        let sent = cluster.handle(leader).ask(a.message(&b, id)).await.unwrap();
        assert_eq!(sent.position, id);
    }
    let index = cluster.shard(leader, 0).await.unwrap().applied;
    finish_at(&cluster, behind, index).await;
    cluster.sleep_ms(1000).await;
    assert_eq!(status(&cluster, behind).await.unwrap().phase(), BackupPhase::Following);
    cluster.heal();
    wait_for_phase(&cluster, behind, BackupPhase::Finished).await;
    let new = restore_cluster(&cluster, &[&share(&cluster, behind, "one")]).await;
    assert_sequence(1..=5, positions(&new, &a, &b).await);
}

#[tokio::test(start_paused = true)]
async fn bad_backup_is_refused_and_leaves_no_identity() {
    let cluster = Cluster::start(1, SHARDS, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    take_backup(&cluster, 1, "one").await;
    let config = cluster.configs[&1].clone();
    let intact = || share(&cluster, 1, "one");
    let refused = async |config: &NodeConfig, from: &SimDisk| {
        let disk = SimDisk::new();
        let refused = restored(config, &[from], &disk).await.unwrap_err().to_string();
        assert!(!disk.exists("identity").unwrap(), "{refused}");
        // The same directory can then be restored from an intact backup.
        restored(&cluster.configs[&1], &[&intact()], &disk).await.unwrap();
        refused
    };
    let damaged = async |file: &str| {
        let from = intact();
        let open = from.open(file).unwrap();
        let mut byte = [0];
        open.read_at(open.len().unwrap() / 2, &mut byte).unwrap();
        open.write_at(open.len().unwrap() / 2, &[byte[0] ^ 4]).unwrap();
        refused(&config, &from).await
    };
    assert!(damaged("manifest.json").await.contains("the checksum does not match"));
    for file in ["shard-0000.snapshot", "shard-0001.tail"] {
        let refused = damaged(file).await;
        assert!(refused.contains(file) && refused.contains("of node 1"), "{refused}");
    }
    let torn = intact();
    let file = torn.open("shard-0001.snapshot").unwrap();
    file.truncate(file.len().unwrap() - 1).unwrap();
    assert!(refused(&config, &torn).await.contains("bytes, "));
    let unfinished = intact();
    unfinished.remove("manifest.json").unwrap();
    assert!(refused(&config, &unfinished).await.contains("did not finish"));
    let mut other = config.clone();
    other.cluster = "staging".to_owned();
    let wrong_cluster = refused(&other, &intact()).await;
    assert!(
        wrong_cluster.contains("of cluster \"\", but the configuration is for \"staging\""),
        "{wrong_cluster}"
    );
    let mut other = config.clone();
    other.shards = 3;
    assert!(
        refused(&other, &intact())
            .await
            .contains("has 2 shards, but the configuration has 3")
    );
    let mut other = config.clone();
    other.state.stream_max = 7;
    assert!(refused(&other, &intact()).await.contains("state.stream_max"));
    let used = restored(&config, &[&intact()], &cluster.disks[&1]).await.unwrap_err();
    assert_matches!(used, RestoreError::NotEmpty(_));
}

#[tokio::test(start_paused = true)]
async fn restore_can_be_retried_after_power_loss() {
    let cluster = Cluster::start(1, SHARDS, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=5).await;
    take_backup(&cluster, 1, "one").await;
    let (config, from) = (cluster.configs[&1].clone(), share(&cluster, 1, "one"));
    let (mut cut, mut intact) = (0, 0);
    for calls in (1..400).step_by(7) {
        let disk = SimDisk::new();
        disk.cut_power_after(calls, Streams::new(calls).stream("cut"));
        let first = restored(&config, &[&from], &disk).await;
        disk.disarm();
        disk.power_loss(&mut Streams::new(calls).stream("power"));
        match first {
            Ok(_) => intact += 1,
            Err(_) => {
                cut += 1;
                match restored(&config, &[&from], &disk).await {
                    Ok(_) | Err(RestoreError::NotEmpty(_)) => {}
                    Err(other) => panic!("power cut after {calls} calls: {other}"),
                }
            }
        }
        assert!(disk.exists("identity").unwrap(), "power cut after {calls} calls");
        if calls % 5 == 1 {
            let mut new = Cluster::of(cluster.configs.clone(), BTreeMap::from([(1, disk)]));
            new.configs.get_mut(&1).unwrap().bootstrap = false;
            new.epoch = 0;
            new.start_node(1);
            assert_sequence(1..=5, positions(&new, &a, &b).await);
            new.crash(1, false);
        }
    }
    assert!(
        cut > 5 && intact > 5,
        "{cut} restores were interrupted, {intact} completed"
    );
}

#[tokio::test(start_paused = true)]
async fn interrupted_backup_can_be_retaken_with_same_id() {
    let mut cluster = Cluster::start(3, SHARDS, |config| config.backup_bytes_per_second = 2000);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    start_backup(&cluster, 1, "one").await.unwrap();
    cluster.sleep_ms(500).await;
    assert_eq!(status(&cluster, 1).await.unwrap().phase(), BackupPhase::Copying);
    cluster.crash(1, true);
    cluster.backups[&1].crash();
    assert!(!cluster.backups[&1].exists("one/manifest.json").unwrap());
    cluster.start_node(1);
    cluster.converge(0).await;
    assert_eq!(status(&cluster, 1).await, None);
    start_backup(&cluster, 1, "one").await.unwrap();
    let busy = start_backup(&cluster, 1, "two").await.unwrap_err();
    assert_eq!(busy.reason, Reason::Overloaded);
    let aborted = attempt(&cluster, 1, (BackupAbort, 1), "one", false).await.unwrap();
    assert_eq!(aborted.phase(), BackupPhase::Failed);
    take_backup(&cluster, 1, "one").await;
    // A finished backup is never overwritten, even after a restart.
    cluster.crash(1, true);
    cluster.start_node(1);
    cluster.converge(1).await;
    let exists = start_backup(&cluster, 1, "one").await.unwrap_err();
    assert!(
        exists.reason == Reason::Invalid && exists.message.contains("already"),
        "{exists}"
    );
    let new = restore_cluster(&cluster, &[&share(&cluster, 1, "one")]).await;
    assert_sequence(1..=20, positions(&new, &a, &b).await);
}

#[tokio::test(start_paused = true)]
async fn backup_disk_error_fails_backup_but_not_node() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.backups[&2].fail_next_sync("one/shard-0000.snapshot");
    start_backup(&cluster, 2, "one").await.unwrap();
    let failed = wait_for_phase(&cluster, 2, BackupPhase::Failed).await;
    assert!(failed.error.contains("shard-0000.snapshot"), "{failed:?}");
    assert_eq!(cluster.send(&a, &b, 1).await.position, 1);
    cluster.converge(0).await;
    let bad = start_backup(&cluster, 2, "../one").await.unwrap_err();
    assert_eq!(bad.reason, Reason::Invalid);
}

#[tokio::test(start_paused = true)]
async fn node_serves_without_backup_disk_and_reports_why() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.crash(2, true);
    cluster.backups.remove(&2);
    cluster.start_node(2);
    let node_status = cluster.until("status from the node", async || cluster.status(2).await.ok());
    assert_eq!(
        node_status.await.backup_refused,
        "its backup_dir is unusable: it does not exist"
    );
    let refused = start_backup(&cluster, 2, "one").await.unwrap_err();
    assert!(
        refused.reason == Reason::Invalid && refused.message.contains("it does not exist; fix that"),
        "{refused}"
    );
    cluster.crash(3, true);
    assert_eq!(
        cluster.send(&a, &b, 1).await.position,
        1,
        "node 2 is needed for the majority and still serves"
    );
}

#[tokio::test(start_paused = true)]
async fn backup_check_detects_damage_and_predicts_the_cut() {
    let cluster = Cluster::start(3, SHARDS, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    take_backup(&cluster, 1, "one").await;
    let intact = share(&cluster, 1, "one");
    let checked = backup::check(&[(&intact, "")]).unwrap();
    assert_eq!(checked.files, 2 * u64::from(SHARDS));
    let disk = SimDisk::new();
    let mut config = cluster.configs[&1].clone();
    config.bootstrap = false;
    assert_eq!(restored(&config, &[&intact], &disk).await.unwrap().ends, checked.ends);
    for name in intact.list("").unwrap() {
        let damaged = share(&cluster, 1, "one");
        let file = damaged.open(&name).unwrap();
        let mut byte = [0];
        file.read_at(5, &mut byte).unwrap();
        file.write_at(5, &[byte[0] ^ 1]).unwrap();
        assert!(backup::check(&[(&damaged, "")]).is_err(), "{name} with a flipped bit");
        let cut_off = share(&cluster, 1, "one");
        let file = cut_off.open(&name).unwrap();
        file.truncate(file.len().unwrap() - 1).unwrap();
        assert!(backup::check(&[(&cut_off, "")]).is_err(), "{name} truncated");
        let missing = share(&cluster, 1, "one");
        missing.remove(&name).unwrap();
        assert!(backup::check(&[(&missing, "")]).is_err(), "without {name}");
    }
}
