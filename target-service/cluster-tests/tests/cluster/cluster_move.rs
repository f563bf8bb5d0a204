//! Tests of moving a whole cluster to a successor.

use super::{
    backup::{finished, restored, share, start_backup},
    *,
};
use chat_node::router::Router;

const SHARDS: u32 = 2;
/// The nodes of the successor cluster.
const NEW: [u64; 3] = [4, 5, 6];

fn with_key(config: &mut NodeConfig) {
    config.session_key = "00112233445566778899aabbccddeeff".to_owned();
}

async fn begin(cluster: &Cluster, name: &str, bytes_per_second: u64) -> Answer<u64> {
    let nodes = NEW.map(|node| NodeAddress {
        node,
        address: format!("new-{node}:7001"),
    });
    let to = MoveCluster {
        cluster: name.to_owned(),
        nodes: nodes.to_vec(),
        freeze_ms_max: 0,
    };
    cluster
        .start_operation(Operation::MoveCluster(to), bytes_per_second)
        .await
}

async fn old_cluster() -> Cluster {
    let cluster = Cluster::start(3, SHARDS, with_key);
    cluster.upgraded().await;
    cluster
}

async fn wait_for_phase(cluster: &Cluster, phases: &[OperationPhase]) -> ClusterMove {
    cluster
        .until("expected phase of the move", async || {
            let it = cluster.placement().await.cluster_move?;
            phases.contains(&it.phase()).then_some(it)
        })
        .await
}

/// Tries a send once on each node. Returns the leader's refusal if none accepts it.
async fn try_send(cluster: &Cluster, from: &TestUser, to: &TestUser, client_id: u64) -> Answer<SendResponse> {
    let mut last = Refusal::new(Reason::NotLeader, "no node accepted the send");
    for node in cluster.nodes() {
        match cluster.send_at(node, from, to, client_id).await {
            Ok(answer) => return Ok(answer),
            Err(refusal) if refusal.reason == Reason::NotLeader => {}
            Err(refusal) => last = refusal,
        }
    }
    Err(last)
}

/// Starts the successor cluster from the copies that the move's writers made.
async fn successor(old: &Cluster, it: &ClusterMove) -> Cluster {
    let copy = format!("move-{}", it.id);
    let shares = it.writers.iter().map(|writer| share(old, *writer, &copy));
    restore_successor(shares.collect()).await
}

async fn restore_successor(shares: Vec<SimDisk>) -> Cluster {
    let shares: Vec<&SimDisk> = shares.iter().collect();
    let (mut configs, mut disks) = (BTreeMap::new(), BTreeMap::new());
    for node in NEW {
        let mut config = config(node, 6, SHARDS);
        with_key(&mut config);
        config.peers.retain(|node, _| NEW.contains(node));
        config.bootstrap = false;
        // The copy cannot be restored under any other cluster name, including the old one.
        let wrong_cluster = restored(&config, &shares, &SimDisk::new()).await.unwrap_err();
        assert!(
            wrong_cluster.to_string().contains("was permanently moved to \"new\""),
            "{wrong_cluster}"
        );
        config.cluster = "new".to_owned();
        let disk = SimDisk::new();
        restored(&config, &shares, &disk).await.unwrap();
        configs.insert(node, config);
        disks.insert(node, disk);
    }
    let mut cluster = Cluster::of(configs, disks);
    cluster.epoch = 0;
    NEW.into_iter().for_each(|node| cluster.start_node(node));
    cluster
}

/// Asserts that every node of the old cluster redirects callers and serves no data.
async fn assert_redirects(cluster: &Cluster, a: &TestUser, b: &TestUser) {
    for node in cluster.nodes() {
        let node = cluster.handle(node);
        let (read, sent) = (node.refusal(a.read(b)).await, node.refusal(a.message(b, 9999)).await);
        for refused in [read, sent, node.refusal(a.subscribe(1, 0)).await] {
            assert_eq!(refused.reason, Reason::StaleRoute, "{refused}");
        }
        let routes = node.ask(RoutesRequest {}).await.unwrap();
        assert_eq!(routes.successor.iter().map(|it| it.node).collect::<Vec<_>>(), NEW);
        assert!(routes.routes.iter().all(|route| route.nodes == NEW));
    }
}

#[tokio::test(start_paused = true)]
async fn successor_gets_all_data_and_old_cluster_redirects() {
    let mut cluster = old_cluster().await;
    let (mut a, mut b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    let (_, seen) = cluster.deliveries(&b, 1, 0).await;
    let router = Router::new();
    let routes = cluster.routes(1).await;
    router.install(&routes).unwrap();
    // Throttle the move so that writes happen during it.
    let id = begin(&cluster, "new", 20_000).await.unwrap();
    assert_eq!(
        begin(&cluster, "new", 0).await,
        Ok(id),
        "repeating the request is idempotent"
    );
    assert_eq!(
        begin(&cluster, "other", 0).await.unwrap_err().reason,
        Reason::Overloaded
    );
    let mut last = 20;
    let gone = loop {
        match try_send(&cluster, &a, &b, last + 1).await {
            Ok(_) => last += 1,
            Err(refusal) if refusal.reason == Reason::StaleRoute => break refusal,
            Err(refusal) => assert!(
                refusal.reason == Reason::NotLeader
                    || (refusal.reason == Reason::Overloaded && refusal.retry_after.is_some()),
                "{refusal}"
            ),
        }
        assert!(last < 5000, "the move never finished");
        cluster.sleep_ms(20).await;
    };
    assert!(last > 25, "only {last} messages were sent during the move");
    let done = wait_for_phase(&cluster, &[OperationPhase::Done]).await;
    assert_redirects(&cluster, &a, &b).await;
    let refused = cluster.abort(id).await.unwrap_err();
    assert!(refused.message.contains("this one will never serve again"), "{refused}");
    for node in 1..=3 {
        cluster.crash(node, true);
        cluster.start_node(node);
    }
    assert_redirects(&cluster, &a, &b).await;

    // A client with the old map is redirected to the successor.
    let before = router.target(0).unwrap();
    router.failed(before, Some(&gone));
    assert!(router.needs_map());
    router.install(&cluster.routes(2).await).unwrap();
    let redirected = router.target(0).unwrap();
    assert!(NEW.contains(&redirected.node), "{redirected:?}");

    let new = successor(&cluster, &done).await;
    (a.epoch, b.epoch) = (redirected.epoch, redirected.epoch);
    // Sessions, client ids and positions carry over, so retrying the last send does not store it twice.
    let again = new.send(&a, &b, last).await;
    assert_eq!((again.position, again.repeated), (last, true));
    assert_eq!(new.send(&a, &b, last + 1).await.position, last + 1);
    let stored = new.history(ids::conversation_id(a.user, b.user)).await;
    assert_sequence(1..=last + 1, stored.messages.iter().map(|it| it.position));
    // Device streams resume from their cursors.
    let pending = new
        .until("delivery of pending messages", async || {
            let (delivered, position) = new.deliveries(&b, 1, 20).await;
            (delivered.len() as u64 == last - 19).then_some((delivered, position))
        })
        .await;
    assert_eq!(pending.1.incarnation, seen.incarnation);
    assert_sequence(21..=last + 1, pending.0.iter().map(|it| it.position));
    for shard in 0..SHARDS {
        new.converge(shard).await;
    }
}

#[tokio::test(start_paused = true)]
async fn backup_taken_after_move_restores_the_successor() {
    let cluster = old_cluster().await;
    let (mut a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    begin(&cluster, "new", 0).await.unwrap();
    wait_for_phase(&cluster, &[OperationPhase::Done]).await;
    start_backup(&cluster, 2, "again").await.unwrap();
    finished(&cluster, 2).await;
    let new = restore_successor(vec![share(&cluster, 2, "again")]).await;
    a.epoch = 0;
    assert_eq!(new.send(&a, &b, 2).await.position, 2);
}

#[tokio::test(start_paused = true)]
async fn operator_backup_is_not_mistaken_for_the_copy() {
    let cluster = old_cluster().await;
    let (mut a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    // Give every node a finished backup with the id of the first move's copy.
    let request = BackupRequest {
        action: BackupAction::BackupStart.into(),
        id: "move-1".to_owned(),
        attempt: cluster.clock.wall_ms(),
        ..BackupRequest::default()
    };
    for node in 1..=3 {
        cluster.handle(node).ask(request.clone()).await.unwrap();
        finished(&cluster, node).await;
    }
    cluster.send(&a, &b, 2).await;
    // If it were mistaken for the copy, the move would complete with a successor that cannot be restored.
    let ended = [OperationPhase::Done, OperationPhase::Aborted];
    assert_eq!(begin(&cluster, "new", 0).await, Ok(1));
    let refused = wait_for_phase(&cluster, &ended).await;
    assert_eq!((refused.id, refused.phase()), (1, OperationPhase::Aborted));
    assert!(refused.reason.contains("choose another id"), "{refused:?}");
    assert_eq!(begin(&cluster, "new", 0).await, Ok(2));
    let done = wait_for_phase(&cluster, &ended).await;
    assert_eq!((done.id, done.phase()), (2, OperationPhase::Done), "{}", done.reason);
    let new = successor(&cluster, &done).await;
    a.epoch = 0;
    assert_eq!(new.send(&a, &b, 3).await.position, 3);
}

#[tokio::test(start_paused = true)]
async fn move_survives_any_node_crash_in_any_phase() {
    for phase in [
        OperationPhase::Copy,
        OperationPhase::Freeze,
        OperationPhase::Drain,
        OperationPhase::Certify,
    ] {
        for victim in 1..=3 {
            let mut cluster = old_cluster().await;
            let (mut a, b) = cluster.two_users().await;
            cluster.send_all(&a, &b, 1..=5).await;
            begin(&cluster, "new", 0).await.unwrap();
            let caught = wait_for_phase(&cluster, &[phase, OperationPhase::Done]).await;
            assert_eq!(caught.phase(), phase, "missed the phase");
            cluster.crash(victim, true);
            // Long enough for the node to count as down and be replaced as a writer.
            cluster.sleep_ms(4000).await;
            cluster.start_node(victim);
            let done = wait_for_phase(&cluster, &[OperationPhase::Done, OperationPhase::Aborted]).await;
            assert_eq!(
                done.phase(),
                OperationPhase::Done,
                "{phase:?} {victim}: {}",
                done.reason
            );
            let new = successor(&cluster, &done).await;
            a.epoch = 0;
            assert_eq!(new.send(&a, &b, 6).await.position, 6, "{phase:?} {victim}");
            assert_redirects(&cluster, &a, &b).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn move_aborts_on_version_1_and_can_be_retried() {
    let cluster = Cluster::start(3, SHARDS, |config| {
        with_key(config);
        config.versions.finalize = false;
    });
    let (a, b) = cluster.two_users().await;
    for id in 1..=2 {
        let operation = begin(&cluster, "new", 0).await.unwrap();
        let aborted = wait_for_phase(&cluster, &[OperationPhase::Aborted]).await;
        assert_eq!(aborted.id, operation);
        assert_eq!(cluster.send(&a, &b, id).await.position, id);
    }
}

#[tokio::test(start_paused = true)]
async fn move_can_be_aborted_before_certification() {
    let cluster = old_cluster().await;
    let (a, b) = cluster.two_users().await;
    let mut sent = 0;
    for phase in [OperationPhase::Copy, OperationPhase::Freeze, OperationPhase::Drain] {
        let id = begin(&cluster, "new", 0).await.unwrap();
        wait_for_phase(&cluster, &[phase]).await;
        cluster.abort(id).await.unwrap();
        let aborted = wait_for_phase(&cluster, &[OperationPhase::Aborted]).await;
        assert_eq!(aborted.id, id);
        sent += 1;
        assert_eq!(cluster.send(&a, &b, sent).await.position, sent, "{phase:?}");
        let shares = &cluster.backups[&aborted.writers[0]];
        assert!(
            chat_state::backup::Manifest::read(&shares.attach(), &format!("move-{id}")).is_err(),
            "an aborted copy cannot be restored"
        );
    }
    for shard in 0..SHARDS {
        cluster.converge(shard).await;
    }
    begin(&cluster, "new", 0).await.unwrap();
    let done = wait_for_phase(&cluster, &[OperationPhase::Done]).await;
    let new = successor(&cluster, &done).await;
    let a = TestUser { epoch: 0, ..a };
    assert_eq!(new.send(&a, &b, sent + 1).await.position, sent + 1);
}
