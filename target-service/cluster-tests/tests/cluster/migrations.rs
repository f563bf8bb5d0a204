//! Tests of migrations (several moves towards one goal) under writes and node crashes.

use std::assert_matches;

use firedrill_proto::chat::v1::migration_goal::Goal;

use super::{replica_moves::spread, *};

/// Places each shard on three nodes, and assigns the nodes to zones a, b and c in rotation.
fn zoned(config: &mut NodeConfig) {
    config.everywhere_up_to = 0;
    let zones = ["a", "b", "c"];
    config.zone = zones[usize::try_from((config.node - 1) % 3).unwrap()].to_owned();
}

/// Like [`zoned`], with nodes 1 to 3 as initial members and the others as spares.
fn with_spares(config: &mut NodeConfig) {
    zoned(config);
    config.initial_members = vec![1, 2, 3];
    config.bootstrap = config.node <= 3;
}

async fn request_migration(cluster: &Cluster, goal: Goal, throttle: Throttle) -> Answer<StartOperationResponse> {
    let request = StartOperationRequest {
        operation: Some(Operation::Migration(MigrationGoal { goal: Some(goal) })),
        throttle: Some(throttle),
    };
    let retry = |refusal: &Refusal| matches!(refusal.reason, Reason::NotLeader | Reason::Overloaded);
    cluster.decision(retry, request).await
}

async fn start(cluster: &Cluster, goal: Goal) -> u64 {
    start_throttled(cluster, goal, 0).await
}

async fn start_throttled(cluster: &Cluster, goal: Goal, moves_max: u32) -> u64 {
    let throttle = Throttle {
        moves_max,
        ..Throttle::default()
    };
    let started = request_migration(cluster, goal, throttle).await;
    started.unwrap().operation
}

async fn rejected(cluster: &Cluster, goal: Goal) -> Refusal {
    let answer = request_migration(cluster, goal, Throttle::default()).await;
    answer.unwrap_err()
}

async fn migration(cluster: &Cluster, id: u64) -> Option<Migration> {
    let migrations = cluster.placement().await.migrations.into_iter();
    migrations.filter_map(|it| it.migration).find(|it| it.id == id)
}

async fn ended(cluster: &Cluster, id: u64) -> Migration {
    cluster
        .until("end of the migration", async || {
            let found = migration(cluster, id).await?;
            matches!(found.phase(), OperationPhase::Done | OperationPhase::Aborted).then_some(found)
        })
        .await
}

async fn done(cluster: &Cluster, id: u64) -> Migration {
    let ended = ended(cluster, id).await;
    assert_eq!(ended.phase(), OperationPhase::Done, "{}", ended.reason);
    ended
}

async fn state(cluster: &Cluster, node: u64) -> NodeState {
    let nodes = cluster.placement().await.nodes;
    nodes
        .iter()
        .find(|it| it.node == node)
        .map_or(NodeState::Spare, |it| it.state())
}

/// Returns the shards that a node holds and how many it leads.
async fn held_and_led(cluster: &Cluster, node: u64) -> (BTreeSet<u32>, usize) {
    let status = cluster.status(node).await.unwrap();
    let led = status.shards.iter().filter(|shard| shard.leader == node).count();
    (status.shards.iter().map(|shard| shard.shard).collect(), led)
}

fn drain_zone(zone: &str) -> Goal {
    let zone = zone.to_owned();
    Goal::DrainZone(DrainZone { zone, any_zone: false })
}

fn place(nodes: &[u64]) -> Option<NodeSelector> {
    let (nodes, zone) = (nodes.to_vec(), String::new());
    Some(NodeSelector { nodes, zone })
}

fn drain(nodes: &[u64]) -> Goal {
    Goal::DrainNodes(DrainNodes {
        nodes: nodes.to_vec(),
        any_zone: false,
    })
}

/// Returns one pair of users per shard, with a conversation on that shard.
async fn pair_per_shard(cluster: &Cluster, shards: u32) -> Vec<(TestUser, TestUser)> {
    let mut seen = BTreeSet::new();
    cluster.pairs(|id| seen.insert(ids::owner(id, shards))).await
}

/// Sends once in each conversation, following the map as a client would. No send may fail or have an unknown outcome.
async fn send_all(cluster: &Cluster, epoch: &mut u64, pairs: &[(TestUser, TestUser)], id: u64) {
    for (from, to) in pairs {
        assert_eq!(cluster.send_routed(epoch, from, to, id).await, 0, "no slot is moving");
    }
}

#[tokio::test(start_paused = true)]
async fn drain_empties_node_without_failing_sends() {
    let cluster = Cluster::start(6, 4, zoned);
    let pairs = pair_per_shard(&cluster, 4).await;
    let mut epoch = 0;
    send_all(&cluster, &mut epoch, &pairs, 1).await;
    let held = held_and_led(&cluster, 2).await.0.len();
    let id = start(&cluster, drain(&[2])).await;
    assert_eq!(
        start(&cluster, drain(&[2])).await,
        id,
        "repeating the request is idempotent"
    );
    let mut n = 1;
    while migration(&cluster, id)
        .await
        .is_none_or(|it| it.phase() != OperationPhase::Done)
    {
        n += 1;
        send_all(&cluster, &mut epoch, &pairs, n).await;
        cluster.sleep_ms(5).await;
        assert!(n < 2000, "{:?}", migration(&cluster, id).await);
    }
    let ended = done(&cluster, id).await;
    assert_eq!(ended.items_done, held as u64);
    assert_eq!(ended.items_total, ended.items_done);
    let phases: Vec<_> = ended.phases.iter().map(|mark| mark.phase()).collect();
    assert_eq!(
        phases,
        [
            OperationPhase::HandOver,
            OperationPhase::MoveReplicas,
            OperationPhase::Done
        ]
    );
    assert!(ended.phases.is_sorted_by_key(|mark| mark.at_ms));
    assert_eq!(state(&cluster, 2).await, NodeState::Drained);
    cluster
        .until("empty drained node", async || {
            let (held, led) = held_and_led(&cluster, 2).await;
            (held.is_empty() && led == 0).then_some(())
        })
        .await;
    let (nodes, routes) = (cluster.placement().await.nodes, cluster.routes(1).await.routes);
    let zone = |id: &u64| &nodes.iter().find(|it| it.node == *id).unwrap().zone;
    assert!(
        routes
            .iter()
            .all(|it| it.nodes.iter().map(zone).collect::<BTreeSet<_>>().len() >= 2)
    );
    send_all(&cluster, &mut epoch, &pairs, n + 1).await;
    let refused = rejected(&cluster, drain(&[2])).await;
    assert!(refused.message.contains("node 2 is drained"), "{refused}");
}

/// Three initial members and a spare, without zones.
fn without_zones(config: &mut NodeConfig) {
    config.everywhere_up_to = 0;
    config.initial_members = vec![1, 2, 3];
    config.bootstrap = config.node <= 3;
}

#[tokio::test(start_paused = true)]
async fn explicitly_named_spare_gets_a_replica() {
    let cluster = Cluster::start(4, 2, without_zones);
    for shard in 0..2 {
        cluster.leader(shard).await;
    }
    let moved = start(
        &cluster,
        Goal::MoveShards(MoveShards {
            shards: vec![1],
            from: place(&[1]),
            to: place(&[4]),
        }),
    )
    .await;
    assert_eq!(done(&cluster, moved).await.items_done, 1);
    assert_eq!(held_and_led(&cluster, 4).await.0, BTreeSet::from([1]));
    assert_eq!(state(&cluster, 4).await, NodeState::Spare, "the node stays a spare");
}

#[tokio::test(start_paused = true)]
async fn added_nodes_get_replicas_and_removal_is_permanent() {
    let mut cluster = Cluster::start(5, 4, with_spares);
    let pairs = pair_per_shard(&cluster, 4).await;
    let mut epoch = 0;
    send_all(&cluster, &mut epoch, &pairs, 1).await;
    assert_eq!(state(&cluster, 4).await, NodeState::Spare);
    cluster.crash(5, true);
    cluster.sleep_ms(4000).await;
    let add = |nodes: &[u64]| Goal::AddNodes(AddNodes { nodes: nodes.to_vec() });
    let refused = rejected(&cluster, add(&[4, 5])).await;
    assert!(
        refused.message.contains("node 5 has not reported recently"),
        "{refused}"
    );
    cluster.start_node(5);
    cluster.sleep_ms(1000).await;
    let id = start(&cluster, add(&[4, 5])).await;
    done(&cluster, id).await;
    let mut held = Vec::new();
    for node in 1..=5 {
        held.push(held_and_led(&cluster, node).await.0.len());
    }
    // Node 3 is alone in its zone, and each shard has a replica in every zone.
    assert_eq!(held, [2, 2, 4, 2, 2]);
    let remove = |node| {
        Goal::RemoveNodes(RemoveNodes {
            nodes: vec![node],
            any_zone: false,
        })
    };
    let refused = rejected(&cluster, remove(1)).await;
    assert!(
        refused.message.contains("is a member of the placement group"),
        "{refused}"
    );
    let id = start(&cluster, remove(5)).await;
    done(&cluster, id).await;
    assert_eq!(state(&cluster, 5).await, NodeState::Removed);
    let refused = rejected(&cluster, add(&[5])).await;
    assert!(refused.message.contains("cannot be reused"), "{refused}");
    send_all(&cluster, &mut epoch, &pairs, 2).await;
}

/// Returns what a migration is waiting for, according to the placement leader.
async fn blocked_on(cluster: &Cluster, id: u64) -> Option<String> {
    for node in cluster.nodes() {
        let status = cluster.status(node).await.ok()?;
        let mut migrations = status.placement.unwrap().migrations.into_iter();
        let is_it = |it: &MigrationStatus| it.migration.as_ref().is_some_and(|it| it.id == id);
        match migrations.find(is_it) {
            Some(it) if !it.blocked_on.is_empty() => return Some(it.blocked_on),
            _ => {}
        }
    }
    None
}

#[tokio::test(start_paused = true)]
async fn add_nodes_aborts_if_the_spare_stays_down() {
    let mut cluster = Cluster::start(4, 2, with_spares);
    for shard in 0..2 {
        cluster.leader(shard).await;
    }
    cluster.sleep_ms(1000).await;
    let add = Goal::AddNodes(AddNodes { nodes: vec![4] });
    let id = start(&cluster, add.clone()).await;
    let first = cluster
        .until("first move", async || {
            cluster.moves().await.find(|it| it.migration == id).map(|it| it.id)
        })
        .await;
    cluster.crash(4, true);
    // By now the node counts as down, but the move to it is still being attempted.
    cluster.sleep_ms(4000).await;
    cluster.rpc(AbortOperationRequest { operation: first }).await;
    let why = cluster
        .until("reason to wait", async || blocked_on(&cluster, id).await)
        .await;
    assert!(why.contains("node 4 should receive shard"), "{why}");
    cluster.sleep_ms(61_000).await;
    let aborted = ended(&cluster, id).await;
    assert_eq!((aborted.phase(), aborted.items_done), (OperationPhase::Aborted, 0));
    assert!(aborted.reason.contains("node 4"), "{}", aborted.reason);
    assert_eq!(state(&cluster, 4).await, NodeState::Spare);
    cluster.start_node(4);
    cluster.sleep_ms(1000).await;
    let id = start(&cluster, add).await;
    // One replica move, and possibly a leader transfer.
    let items = done(&cluster, id).await.items_done;
    assert!((1..=2).contains(&items), "{items}");
    assert_eq!(state(&cluster, 4).await, NodeState::Placeable);
}

#[tokio::test(start_paused = true)]
async fn abort_starts_no_more_moves_and_source_serves() {
    let cluster = Cluster::start(6, 4, zoned);
    let pairs = pair_per_shard(&cluster, 4).await;
    let mut epoch = 0;
    send_all(&cluster, &mut epoch, &pairs, 1).await;
    let id = start(&cluster, drain(&[1])).await;
    cluster
        .until("first move", async || {
            let found = migration(&cluster, id).await?;
            (found.phase() == OperationPhase::MoveReplicas).then_some(())
        })
        .await;
    let answer = cluster.rpc(AbortOperationRequest { operation: id }).await;
    assert_matches!(answer.phase(), OperationPhase::Aborting | OperationPhase::Aborted);
    let ended = ended(&cluster, id).await;
    assert_eq!(ended.phase(), OperationPhase::Aborted);
    assert!(ended.items_done < ended.items_total, "{ended:?}");
    assert_eq!(state(&cluster, 1).await, NodeState::Placeable);
    assert!(cluster.moves().await.all(|it| !chat_state::placement::is_active(&it)));
    send_all(&cluster, &mut epoch, &pairs, 2).await;
}

#[tokio::test(start_paused = true)]
async fn impossible_migration_is_refused_with_reason() {
    let cluster = Cluster::start(4, 2, zoned);
    cluster.leader(0).await;
    cluster.leader(1).await;
    cluster.sleep_ms(2000).await;
    let refused = async |cluster: &Cluster, goal| {
        let refusal = rejected(cluster, goal).await;
        assert_eq!(refusal.reason, Reason::Invalid, "{refusal}");
        refusal.message
    };
    let message = refused(&cluster, drain(&[1, 2])).await;
    assert!(message.contains("has no target for its replica"), "{message}");
    assert!(refused(&cluster, drain(&[9])).await.contains("is not in this cluster"));
    assert!(refused(&cluster, drain(&[])).await.contains("names no node"));
    let zone = drain_zone("x");
    assert!(refused(&cluster, zone).await.contains("zone \"x\" has no known node"));
    let away = Goal::MoveLeader(MoveLeader { shard: 0, to: 4 });
    assert!(refused(&cluster, away).await.contains("not by node 4"));
    let id = start(&cluster, Goal::Rebalance(Rebalance {})).await;
    assert_eq!(done(&cluster, id).await.items_total, 0, "already balanced");
    // Two of shard 1's three replicas are down, so it cannot move.
    let mut cluster = Cluster::start(6, 2, zoned);
    cluster.leader(1).await;
    cluster.crash(3, true);
    cluster.crash(4, true);
    cluster.sleep_ms(4000).await;
    let message = refused(&cluster, drain(&[4])).await;
    assert!(message.contains("shard 1 would lose its quorum"), "{message}");
}

/// Drops messages to `nodes` while still delivering messages from them.
fn block_inbound(cluster: &Cluster, nodes: &[u64]) {
    let mut cut = cluster.network.cut.lock().unwrap();
    for from in cluster.nodes() {
        cut.extend(nodes.iter().filter(|to| **to != from).map(|to| (from, *to)));
    }
}

#[tokio::test(start_paused = true)]
async fn stage_pause_starts_after_last_move() {
    let cluster = Cluster::start(6, 4, zoned);
    cluster.leader(0).await;
    cluster.sleep_ms(2000).await;

    let out = drain_zone("b");
    let id = start_throttled(&cluster, out, 3).await;
    done(&cluster, id).await;
    let pause = Duration::from_secs(2);
    let back = Goal::ReturnZone(ReturnZone {
        zone: "b".to_owned(),
        stages: 2,
        pause_ms: 2000,
    });
    // The targets can send but not receive, so the first stage's last moves outlast the pause.
    block_inbound(&cluster, &[2, 5]);
    cluster.sleep_ms(4000).await;
    let id = start_throttled(&cluster, back, 3).await;
    let active_moves = async || {
        cluster
            .moves()
            .await
            .filter(|it| it.migration == id && chat_state::placement::is_active(it))
            .count()
    };
    cluster.wait("active moves", async || active_moves().await >= 2).await;
    cluster.clock.sleep(pause + Duration::from_millis(500)).await;
    cluster.heal();
    cluster
        .wait("end of the moves", async || active_moves().await == 0)
        .await;
    let paused = cluster.clock.now();
    cluster
        .until("second stage", async || {
            let found = migration(&cluster, id).await?;
            (found.stage == 2).then_some(())
        })
        .await;
    let paused = cluster.clock.now() - paused;
    assert!(paused + Duration::from_millis(100) >= pause, "paused for {paused:?}");
    done(&cluster, id).await;
}

#[tokio::test(start_paused = true)]
async fn leader_move_aborts_when_target_loses_its_replica() {
    let cluster = Cluster::start(4, 1, spread);
    cluster.leader(0).await;
    cluster.isolate(3, &[1, 2, 4]);
    cluster.sleep_ms(4000).await;
    let id = start(&cluster, Goal::MoveLeader(MoveLeader { shard: 0, to: 3 })).await;
    replica_moves::begin(&cluster, 3, 4).await;
    let ended = ended(&cluster, id).await;
    assert_eq!(ended.phase(), OperationPhase::Aborted);
    assert!(ended.reason.contains("no longer by node 3"), "{}", ended.reason);
    assert!(ended.failures <= 1, "{ended:?}");
}

fn roll_out(stages: &[&[u64]], to: &str) -> Goal {
    let stage = |nodes: &&[u64]| RollOutStage { nodes: nodes.to_vec() };
    Goal::RollOut(RollOut {
        stages: stages.iter().map(stage).collect(),
        to: to.to_owned(),
        settle_ms: 300,
    })
}

#[tokio::test(start_paused = true)]
async fn rollout_counts_restarts_with_the_target_release() {
    let mut cluster = Cluster::start(3, 2, |config| config.versions.protocol = 1);
    cluster.sleep_ms(3000).await;
    let goal = roll_out(&[&[1], &[2, 3]], "2");
    let id = start(&cluster, goal.clone()).await;
    assert_eq!(start(&cluster, goal).await, id, "repeating the request is idempotent");
    // Every node restarts, including the placement leader. Node 1 first comes back with its old release.
    for (node, protocol, restarted) in [(1, 1, 0), (1, 2, 1), (2, 2, 2), (3, 2, 3)] {
        let next = cluster
            .until("restart request", async || {
                blocked_on(&cluster, id)
                    .await
                    .filter(|why| why.contains("is to be restarted"))
            })
            .await;
        assert_eq!(next, format!("node {node} is to be restarted as release 2"));
        cluster.wall_ms.fetch_add(1000, Ordering::Relaxed);
        cluster
            .restart(node, |config| config.versions.protocol = protocol)
            .await;
        cluster.sleep_ms(2000).await;
        let counted = async || migration(&cluster, id).await.filter(|it| it.items_done == restarted);
        cluster.until("expected restart count", counted).await;
    }
    let ended = done(&cluster, id).await;
    let restarts = ended.restarts.iter().map(|it| (it.stage, it.node, it.release.as_str()));
    assert_eq!(restarts.collect::<Vec<_>>(), [(1, 1, "1"), (2, 2, "1"), (2, 3, "1")]);
    let phases = ended.phases.iter().map(|mark| (mark.phase(), mark.stage));
    let phases: Vec<_> = phases.collect();
    let stage = |stage: u32| [(OperationPhase::RestartNodes, stage), (OperationPhase::Settle, stage)];
    assert_eq!(
        phases,
        [&stage(1)[..], &stage(2), &[(OperationPhase::Done, 2)]].concat()
    );
}

#[tokio::test(start_paused = true)]
async fn rollout_is_refused_if_quorum_is_at_risk() {
    let mut cluster = Cluster::start(3, 2, |_| {});
    cluster.leader(0).await;
    cluster.crash(3, true);
    cluster.sleep_ms(4000).await;
    for (node, why) in [
        (1, "without node 1 shard 0 would lose its quorum"),
        (3, "node 3 has not reported recently"),
    ] {
        let goal = roll_out(&[&[node]], "");
        let refused = rejected(&cluster, goal).await;
        assert!(refused.message.contains(why), "{refused}");
    }
}
