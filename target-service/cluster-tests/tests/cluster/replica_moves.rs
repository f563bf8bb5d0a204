//! Tests of replica moves under writes and node crashes.

use super::*;

/// Places each shard on three of the four nodes. Shard 0 is on nodes 1, 2 and 3.
pub(super) fn spread(config: &mut NodeConfig) {
    config.everywhere_up_to = 0;
}

/// Like [`spread`], with a log so short that new replicas need a snapshot.
pub(super) fn compacting(config: &mut NodeConfig) {
    spread(config);
    config.retention.checkpoint_every = 10;
    config.retention.keep_behind = 2;
}

async fn request_move(cluster: &Cluster, from: u64, to: u64) -> Answer<u64> {
    let request = MoveReplicaRequest { shard: 0, from, to };
    cluster.start_operation(Operation::MoveReplica(request), 0).await
}

pub(super) async fn begin(cluster: &Cluster, from: u64, to: u64) -> u64 {
    request_move(cluster, from, to).await.unwrap()
}

/// Returns an operation's phase on the node with the newest map.
async fn phase(cluster: &Cluster, operation: u64) -> OperationPhase {
    let found = cluster.moves().await.find(|it| it.id == operation);
    found.unwrap_or_default().phase()
}

pub(super) async fn ended(cluster: &Cluster, operation: u64) -> OperationPhase {
    cluster
        .until("end of the operation", async || {
            let phase = phase(cluster, operation).await;
            matches!(phase, OperationPhase::Done | OperationPhase::Aborted).then_some(phase)
        })
        .await
}

/// Moves a replica of shard 0, and waits until the source node has the new map.
pub(super) async fn moved(cluster: &Cluster, from: u64, to: u64) {
    let operation = begin(cluster, from, to).await;
    assert_eq!(ended(cluster, operation).await, OperationPhase::Done);
    cluster
        .until("new map on the source node", async || {
            let status = cluster.status(from).await.ok()?;
            (status.map_epoch == 3).then_some(())
        })
        .await;
}

/// Waits until, among the running nodes, exactly `holders` hold shard 0 and have the same state.
pub(super) async fn held_by(cluster: &Cluster, holders: &[u64]) {
    cluster
        .until("convergence on the expected holders", async || {
            for node in cluster.nodes() {
                let held = cluster.shard(node, 0).await;
                if held.is_some() != holders.contains(&node) {
                    return None;
                }
            }
            let mut ends = Vec::new();
            for node in holders.iter().filter(|node| cluster.nodes().contains(node)) {
                let request = DigestRequest { shard: 0 };
                let digest = cluster.handle(*node).ask(request).await.ok()?;
                ends.push((digest.applied, digest.digest));
            }
            ends.dedup();
            (ends.len() == 1).then_some(())
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn new_replica_is_promoted_after_digests_match() {
    for change in [spread, compacting] {
        let cluster = Cluster::start(4, 1, change);
        let (a, b) = cluster.two_users().await;
        cluster.send_all(&a, &b, 1..=30).await;
        cluster.upgraded().await;
        for (from, to) in [(4, 1), (1, 2)] {
            assert_eq!(
                request_move(&cluster, from, to).await.unwrap_err().reason,
                Reason::Invalid
            );
        }
        let operation = begin(&cluster, 1, 4).await;
        assert_eq!(
            begin(&cluster, 1, 4).await,
            operation,
            "repeating the request is idempotent"
        );
        assert_eq!(ended(&cluster, operation).await, OperationPhase::Done);
        let it = cluster.moves().await.find(|it| it.id == operation).unwrap();
        assert!(it.compared > 30, "compared after the last send: {it:?}");
        assert_eq!(it.digest_source, it.digest_target);
        assert_ne!(it.digest_source, 0);
        let sent = it.phases.last().map_or(0, |mark| mark.bytes);
        assert!(sent > 1000, "as entries or as a snapshot: {sent} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn stale_route_is_refused_with_new_epoch() {
    let cluster = Cluster::start(4, 1, spread);
    let (a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    moved(&cluster, 3, 4).await;
    held_by(&cluster, &[1, 2, 4]).await;
    let refused = cluster.send_at(3, &a, &b, 2).await.unwrap_err();
    assert_eq!((refused.reason, refused.epoch), (Reason::StaleRoute, 3));
    let routes = cluster.routes(3).await;
    assert_eq!((routes.epoch, &routes.routes[0].nodes[..]), (3, &[1, 2, 4][..]));
    cluster.send_routed(&mut 3, &a, &b, 2).await;
}

#[tokio::test(start_paused = true)]
async fn move_survives_any_crash_in_any_phase() {
    use OperationPhase::{AddLearner, CatchUp, EnterJoint, LeaveJoint};
    for at in [AddLearner, CatchUp, EnterJoint, LeaveJoint] {
        for victim in ["source", "target", "shard leader", "placement leader", "all nodes"] {
            let mut cluster = Cluster::start(4, 1, compacting);
            let (a, b) = cluster.two_users().await;
            let mut epoch = 1;
            for id in 1..=30 {
                cluster.send_routed(&mut epoch, &a, &b, id).await;
            }
            let operation = begin(&cluster, 3, 4).await;
            let end = cluster.clock.now() + Duration::from_secs(5);
            while phase(&cluster, operation).await < at && cluster.clock.now() < end {
                cluster.sleep_ms(1).await;
            }
            let placement = cluster.status(1).await.unwrap();
            let victims = match victim {
                "source" => vec![3],
                "target" => vec![4],
                "shard leader" => vec![cluster.leader(0).await],
                "placement leader" => vec![placement.placement.unwrap().leader.max(1)],
                _ => vec![1, 2, 3, 4],
            };
            for node in &victims {
                cluster.crash(*node, true);
            }
            if victims.len() == 1 {
                cluster.send_routed(&mut epoch, &a, &b, 31).await;
                cluster.sleep_ms(1000).await;
            }
            for node in victims {
                cluster.start_node(node);
            }
            assert_eq!(
                ended(&cluster, operation).await,
                OperationPhase::Done,
                "{victim} at {at:?}"
            );
            held_by(&cluster, &[1, 2, 4]).await;
            let next = if victim == "all nodes" { 31 } else { 32 };
            cluster.send_routed(&mut epoch, &a, &b, next).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn move_to_dead_target_can_be_aborted() {
    let mut cluster = Cluster::start(4, 1, spread);
    let (a, b) = cluster.two_users().await;
    let mut epoch = 1;
    cluster.send_routed(&mut epoch, &a, &b, 1).await;
    cluster.crash(4, true);
    let operation = begin(&cluster, 3, 4).await;
    cluster
        .wait("learner", async || {
            phase(&cluster, operation).await == OperationPhase::CatchUp
        })
        .await;
    assert_eq!(cluster.abort(operation).await, Ok(OperationPhase::Aborting));
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Aborted);
    cluster.send_routed(&mut epoch, &a, &b, 2).await;
    assert_eq!(epoch, 1, "the aborted move did not change client routes");
    cluster.start_node(4);
    held_by(&cluster, &[1, 2, 3]).await;
    // Retry with the target running. It has been a learner before.
    let operation = begin(&cluster, 3, 4).await;
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Done);
    held_by(&cluster, &[1, 2, 4]).await;
}

#[tokio::test(start_paused = true)]
async fn partial_snapshot_is_removed_with_the_replica() {
    let cluster = Cluster::start(4, 1, |config| {
        compacting(config);
        config.retention.chunk_bytes = 256;
        config.retention.snapshot_bytes_per_second = 1000;
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    let arriving = async || {
        let status = cluster.status(4).await.ok()?;
        Some(status.storage?.snapshots_in)
    };
    let operation = begin(&cluster, 3, 4).await;
    let begun = cluster.until("incoming snapshot", async || arriving().await.filter(|it| *it > 0));
    begun.await;
    cluster.rpc(AbortOperationRequest { operation }).await;
    let gone = cluster.until("removal of the replica", async || {
        cluster.shard(4, 0).await.is_none().then_some(())
    });
    gone.await;
    assert_eq!(arriving().await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn replica_returns_in_same_term_while_another_is_down() {
    let mut cluster = Cluster::start(4, 1, spread);
    let (a, b) = cluster.two_users().await;
    let leader = cluster.leader(0).await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    moved(&cluster, others[0], 4).await;
    cluster.crash(others[1], true);
    let back = begin(&cluster, 4, others[0]).await;
    assert_eq!(ended(&cluster, back).await, OperationPhase::Done);
    held_by(&cluster, &[leader, others[0], others[1]]).await;
    cluster.send_routed(&mut 1, &a, &b, 1).await;
}

#[tokio::test(start_paused = true)]
async fn sole_replica_cannot_return_to_initial_member() {
    let cluster = Cluster::start(4, 4, |config| {
        spread(config);
        config.replication_factor = 1;
    });
    cluster.leader(0).await;
    for (from, to) in [(1, 2), (2, 3), (3, 2)] {
        let operation = begin(&cluster, from, to).await;
        assert_eq!(ended(&cluster, operation).await, OperationPhase::Done, "{from} to {to}");
    }
    held_by(&cluster, &[2]).await;
    let refused = request_move(&cluster, 2, 1).await.unwrap_err();
    assert!(refused.message.contains("only initial member of shard 0"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn move_to_dead_target_times_out() {
    let mut cluster = Cluster::start(4, 1, spread);
    cluster.leader(0).await;
    cluster.crash(4, true);
    let operation = begin(&cluster, 3, 4).await;
    cluster.sleep_ms(60_000).await;
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Aborted);
    held_by(&cluster, &[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn wiped_initial_members_form_no_empty_majority() {
    let mut cluster = Cluster::start(4, 1, |config| {
        config.initial_members = vec![1, 2, 3];
        config.bootstrap = config.node < 4;
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    // Restart two of the three nodes in turn with the same configuration and an empty disk.
    for node in [2, 3] {
        cluster.crash(node, true);
        let data_disk = std::mem::take(cluster.disks.get_mut(&node).unwrap());
        cluster.configs.get_mut(&node).unwrap().bootstrap = false;
        cluster.start_node(node);
        let why = cluster.exit_error(node).await;
        assert!(why.contains(&format!("node {node} is an initial member")), "{why}");
        cluster.network.nodes.lock().unwrap().remove(&node);
        if node == 2 {
            // With its data directory back, the node starts normally.
            cluster.disks.insert(node, data_disk);
            cluster.start_node(node);
        }
    }
    let operation = begin(&cluster, 3, 4).await;
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Done);
    held_by(&cluster, &[1, 2, 4]).await;
    let mut epoch = 1;
    cluster.send_routed(&mut epoch, &a, &b, 21).await;
    assert_eq!(epoch, 3, "the old route was stale");
    cluster.epoch = 0;
    assert_sequence(1..=21, cluster.client_ids(&a, &b).await);
}

#[tokio::test(start_paused = true)]
async fn moving_a_damaged_replica_clears_its_quarantine() {
    let mut cluster = Cluster::start(4, 1, spread);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    let file = "state/shard-0000.redb";
    let marker = format!("{file}.quarantined");
    let disk = restart_damaged(&mut cluster, file).await;
    let is_quarantined = async |cluster: &Cluster| {
        let status = cluster.status(3).await.unwrap();
        !status.quarantined.is_empty()
    };
    assert!(is_quarantined(&cluster).await && disk.exists(&marker).unwrap());
    // The newer map must not make the node open the damaged file.
    moved(&cluster, 3, 4).await;
    assert!(!is_quarantined(&cluster).await);
    assert!(!disk.exists(file).unwrap() && !disk.exists(&marker).unwrap());
    let back = begin(&cluster, 4, 3).await;
    assert_eq!(ended(&cluster, back).await, OperationPhase::Done);
    held_by(&cluster, &[1, 2, 3]).await;
    cluster.crash(3, true);
    cluster.start_node(3);
    held_by(&cluster, &[1, 2, 3]).await;
    assert!(!is_quarantined(&cluster).await);
}

#[tokio::test(start_paused = true)]
async fn newer_map_does_not_open_quarantined_replica() {
    let mut cluster = Cluster::start(4, 2, spread);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    // Shard 1 is on nodes 2, 3 and 4, and is damaged on node 3.
    let file = "state/shard-0001.redb";

    let disk = restart_damaged(&mut cluster, file).await;
    moved(&cluster, 3, 4).await;
    let status = cluster.status(3).await.unwrap();
    assert_eq!(status.quarantined.len(), 1, "{status:?}");
    assert!(cluster.shard(3, 1).await.is_none());
    assert!(disk.exists(&format!("{file}.quarantined")).unwrap());
}

#[tokio::test(start_paused = true)]
async fn diverged_replica_is_never_promoted() {
    let cluster = Cluster::start(4, 1, |config| {
        compacting(config);
        config.inject_bug = InjectedBug::ForgetDedup.into();
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    cluster.upgraded().await;
    let operation = begin(&cluster, 1, 4).await;
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Aborted);
    held_by(&cluster, &[1, 2, 3]).await;
}

/// Restarts node 3 with a damaged `file`, and returns its disk.
async fn restart_damaged(cluster: &mut Cluster, file: &str) -> SimDisk {
    cluster.handle(3).stop().await;
    cluster.crash(3, true);
    let disk = cluster.disks[&3].clone();
    for at in (0..disk.open(file).unwrap().len().unwrap()).step_by(512) {
        disk.flip(file, at, 1).unwrap();
    }
    cluster.start_node(3);
    disk
}
