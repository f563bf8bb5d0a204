//! Tests of migrations (several moves towards one goal) under writes and node crashes.

use std::{collections::BTreeSet, time::Duration};

use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AddNodes, DrainNodes, DrainZone, Migration, MigrationGoal, MigrationStatus, MoveLeader,
    MoveShards, NodeSelector, NodeState, OperationPhase, PlacementStatus, Rebalance, RemoveNodes, ReturnZone,
    RoutesRequest, SendRequest, SpreadLeaders, StartOperationRequest, StartOperationResponse, Throttle,
    migration_goal::Goal, start_operation_request::Operation,
};

use super::cluster::{Cluster, TestUser, default_call, rpc};
use crate::{Answer, ClientApi as _, NodeConfig, NodeHandle, Reason, Refusal};

/// Places each shard on three nodes, and assigns the nodes to zones a, b and c in rotation.
pub(super) fn zoned(config: &mut NodeConfig) {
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

pub(super) async fn request_migration(
    cluster: &Cluster,
    goal: Goal,
    throttle: Throttle,
) -> Answer<StartOperationResponse> {
    let request = StartOperationRequest {
        operation: Some(Operation::Migration(MigrationGoal { goal: Some(goal) })),
        throttle: Some(throttle),
    };
    let ask = async |node: NodeHandle| node.start_operation(request.clone(), default_call()).await;
    let retry = |refusal: &Refusal| matches!(refusal.reason, Reason::NotLeader | Reason::Overloaded);
    cluster.decision(retry, ask).await
}

pub(super) async fn start(cluster: &Cluster, goal: Goal) -> u64 {
    start_throttled(cluster, goal, 0).await
}

pub(super) async fn start_throttled(cluster: &Cluster, goal: Goal, moves_max: u32) -> u64 {
    let throttle = Throttle {
        moves_max,
        ..Throttle::default()
    };
    let started = request_migration(cluster, goal, throttle).await;
    started.unwrap().operation
}

pub(super) async fn rejected(cluster: &Cluster, goal: Goal) -> Refusal {
    let answer = request_migration(cluster, goal, Throttle::default()).await;
    answer.unwrap_err()
}

/// Returns the placement status of the node with the newest map.
pub(super) async fn placement(cluster: &Cluster) -> PlacementStatus {
    let mut newest = PlacementStatus::default();
    for node in cluster.nodes() {
        let Ok(status) = cluster.status(node).await else {
            continue;
        };
        let reported = status.placement.unwrap();
        if reported.version >= newest.version {
            newest = reported;
        }
    }
    newest
}

pub(super) async fn migration(cluster: &Cluster, id: u64) -> Option<Migration> {
    let migrations = placement(cluster).await.migrations.into_iter();
    migrations.filter_map(|it| it.migration).find(|it| it.id == id)
}

pub(super) async fn ended(cluster: &Cluster, id: u64) -> Migration {
    cluster
        .until("end of the migration", async || {
            let found = migration(cluster, id).await?;
            matches!(found.phase(), OperationPhase::Done | OperationPhase::Aborted).then_some(found)
        })
        .await
}

pub(super) async fn done(cluster: &Cluster, id: u64) -> Migration {
    let ended = ended(cluster, id).await;
    assert_eq!(ended.phase(), OperationPhase::Done, "{}", ended.reason);
    ended
}

async fn state(cluster: &Cluster, node: u64) -> NodeState {
    let nodes = placement(cluster).await.nodes;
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

/// Returns the zones of each shard's replicas according to the map.
async fn zones(cluster: &Cluster) -> Vec<BTreeSet<String>> {
    let nodes = placement(cluster).await.nodes;
    let routes = rpc!(cluster, routes, RoutesRequest {}).await;
    let zone = |id: &u64| nodes.iter().find(|it| it.node == *id).unwrap().zone.clone();
    routes
        .routes
        .iter()
        .map(|route| route.nodes.iter().map(zone).collect())
        .collect()
}

pub(super) fn drain_zone(zone: &str) -> Goal {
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
    let mut users = Vec::new();
    for number in 0..8 {
        users.push(cluster.new_user(&format!("1666000{number:04}")).await);
    }
    let mut pairs: Vec<Option<(usize, usize)>> = vec![None; shards as usize];
    for a in 0..users.len() {
        for b in 0..a {
            let home = ids::owner(ids::conversation_id(users[a].user, users[b].user), shards);
            pairs[home as usize].get_or_insert((a, b));
        }
    }
    pairs
        .into_iter()
        .flatten()
        .map(|(a, b)| (users[a].clone(), users[b].clone()))
        .collect()
}

/// Sends once in each conversation, following the map as a client would. No send may fail or have an unknown outcome.
async fn send_all(cluster: &Cluster, epoch: &mut u64, pairs: &[(TestUser, TestUser)], id: u64) {
    let moving = send_while_slots_move(cluster, epoch, pairs, id).await;
    assert_eq!(moving, 0, "no slot is moving");
}

/// Like [`send_all`], while slots may be moving. Returns how often a send was told to retry.
pub(super) async fn send_while_slots_move(
    cluster: &Cluster,
    epoch: &mut u64,
    pairs: &[(TestUser, TestUser)],
    id: u64,
) -> u64 {
    let mut moving = 0;
    for (a, b) in pairs {
        let position = cluster
            .until("accepted send", async || {
                for node in cluster.nodes() {
                    let request = SendRequest {
                        epoch: *epoch,
                        ..a.message(b, id)
                    };
                    match cluster.handle(node).send(request, default_call()).await {
                        Ok(sent) => return Some(sent.position),
                        Err(refusal) if refusal.reason == Reason::StaleRoute => *epoch = refusal.epoch.max(*epoch),
                        Err(refusal) if refusal.reason == Reason::Overloaded => {
                            assert!(
                                refusal.retry_after.is_some() && refusal.message.contains("is moving to shard"),
                                "{refusal}"
                            );
                            moving += 1;
                        }
                        Err(refusal) => assert_eq!(refusal.reason, Reason::NotLeader, "{refusal}"),
                    }
                }
                None
            })
            .await;
        assert_eq!(position, id, "stored once and in order");
    }
    moving
}

/// Sends until migration `id` is done. Client ids continue from 1; returns the last one.
async fn send_until_done(cluster: &Cluster, epoch: &mut u64, pairs: &[(TestUser, TestUser)], id: u64) -> u64 {
    let mut n = 1;
    while migration(cluster, id)
        .await
        .is_none_or(|it| it.phase() != OperationPhase::Done)
    {
        n += 1;
        send_all(cluster, epoch, pairs, n).await;
        cluster.clock.sleep(Duration::from_millis(5)).await;
        assert!(n < 2000, "{:?}", migration(cluster, id).await);
    }
    n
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
    let n = send_until_done(&cluster, &mut epoch, &pairs, id).await;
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
    assert!(zones(&cluster).await.iter().all(|zones| zones.len() >= 2));
    send_all(&cluster, &mut epoch, &pairs, n + 1).await;
    let refused = rejected(&cluster, drain(&[2])).await;
    assert!(refused.message.contains("node 2 is drained"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn zone_is_drained_and_returns_in_stages() {
    let cluster = Cluster::start(6, 4, zoned);
    cluster.leader(0).await;
    let zone = "b".to_owned();
    let out = drain_zone(&zone);

    // Wait until the placement group has learned the zones.
    let known = async || {
        let nodes = placement(&cluster).await.nodes;
        (nodes.iter().filter(|it| it.zone == "b").count() == 2).then_some(())
    };
    cluster.until("zones in the map", known).await;
    let id = start_throttled(&cluster, out, 3).await;
    done(&cluster, id).await;
    assert!(
        zones(&cluster)
            .await
            .iter()
            .all(|zones| !zones.contains("b") && zones.len() == 2)
    );
    let back = Goal::ReturnZone(ReturnZone {
        zone: zone.clone(),
        stages: 2,
        pause_ms: 1500,
    });
    let began = cluster.clock.now();
    let id = start(&cluster, back).await;
    let ended = done(&cluster, id).await;
    assert!(
        cluster.clock.now() - began >= Duration::from_millis(1500),
        "it paused between stages"
    );
    assert_eq!(ended.stage, 2);
    let phases: Vec<_> = ended.phases.iter().map(|mark| (mark.phase(), mark.stage)).collect();
    assert_eq!(phases[0], (OperationPhase::MoveReplicas, 1));
    assert_eq!(phases[1], (OperationPhase::MoveReplicas, 2));
    assert!(
        zones(&cluster).await.iter().all(|zones| zones.len() == 3),
        "each shard is in each zone again"
    );
    let mut led = Vec::new();
    for node in [2, 5] {
        led.push(held_and_led(&cluster, node).await.1);
    }
    assert!(led.iter().sum::<usize>() >= 1, "{led:?}");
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
    cluster.clock.sleep(Duration::from_secs(4)).await;
    let add = |nodes: &[u64]| Goal::AddNodes(AddNodes { nodes: nodes.to_vec() });
    let refused = rejected(&cluster, add(&[4, 5])).await;
    assert!(
        refused.message.contains("node 5 has not reported recently"),
        "{refused}"
    );
    cluster.start_node(5);
    cluster.clock.sleep(Duration::from_secs(1)).await;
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
pub(super) async fn blocked_on(cluster: &Cluster, id: u64) -> Option<String> {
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
    cluster.clock.sleep(Duration::from_secs(1)).await;
    let add = Goal::AddNodes(AddNodes { nodes: vec![4] });
    let id = start(&cluster, add.clone()).await;
    let first = cluster
        .until("first move", async || {
            let operations = placement(&cluster).await.operations.into_iter();
            let mut moves = operations.filter_map(|it| it.operation);
            moves.find(|it| it.migration == id).map(|it| it.id)
        })
        .await;
    cluster.crash(4, true);
    // By now the node counts as down, but the move to it is still being attempted.
    cluster.clock.sleep(Duration::from_secs(4)).await;
    rpc!(cluster, abort_operation, AbortOperationRequest { operation: first }).await;
    let why = cluster
        .until("reason to wait", async || blocked_on(&cluster, id).await)
        .await;
    assert!(why.contains("node 4 should receive shard"), "{why}");
    cluster.clock.sleep(Duration::from_secs(61)).await;
    let aborted = ended(&cluster, id).await;
    assert_eq!((aborted.phase(), aborted.items_done), (OperationPhase::Aborted, 0));
    assert!(aborted.reason.contains("node 4"), "{}", aborted.reason);
    assert_eq!(state(&cluster, 4).await, NodeState::Spare);
    cluster.start_node(4);
    cluster.clock.sleep(Duration::from_secs(1)).await;
    let id = start(&cluster, add).await;
    // One replica move, and possibly a leader transfer.
    let items = done(&cluster, id).await.items_done;
    assert!((1..=2).contains(&items), "{items}");
    assert_eq!(state(&cluster, 4).await, NodeState::Placeable);
}

#[tokio::test(start_paused = true)]
async fn leaders_move_and_spread_without_failing_sends() {
    let cluster = Cluster::start(3, 6, zoned);
    let pairs = pair_per_shard(&cluster, 6).await;
    let mut epoch = 0;
    send_all(&cluster, &mut epoch, &pairs, 1).await;
    // Move all leaders to node 1.
    for shard in 0..6 {
        let id = start(&cluster, Goal::MoveLeader(MoveLeader { shard, to: 1 })).await;
        done(&cluster, id).await;
    }
    assert_eq!(held_and_led(&cluster, 1).await.1, 6);
    let id = start(&cluster, Goal::SpreadLeaders(SpreadLeaders {})).await;
    send_until_done(&cluster, &mut epoch, &pairs, id).await;
    assert_eq!(migration(&cluster, id).await.unwrap().items_done, 4);
    for node in 1..=3 {
        assert_eq!(held_and_led(&cluster, node).await.1, 2, "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn shards_move_with_all_their_replicas() {
    let cluster = Cluster::start(6, 2, |config| config.everywhere_up_to = 0);
    let pairs = pair_per_shard(&cluster, 2).await;
    let mut epoch = 0;
    send_all(&cluster, &mut epoch, &pairs, 1).await;
    let goal = Goal::MoveShards(MoveShards {
        shards: vec![0],
        from: None,
        to: place(&[4, 5, 6]),
    });
    let id = start(&cluster, goal.clone()).await;
    let n = send_until_done(&cluster, &mut epoch, &pairs, id).await;
    assert_eq!(migration(&cluster, id).await.unwrap().items_done, 3);
    let routes = rpc!(cluster, routes, RoutesRequest {}).await;
    assert_eq!(routes.routes[0].nodes, [4, 5, 6]);
    send_all(&cluster, &mut epoch, &pairs, n + 1).await;
    let refused = rejected(&cluster, goal).await;
    assert!(refused.message.contains("nothing to move"), "{refused}");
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
    let answer = rpc!(cluster, abort_operation, AbortOperationRequest { operation: id }).await;
    assert!(matches!(
        answer.phase(),
        OperationPhase::Aborting | OperationPhase::Aborted
    ));
    let ended = ended(&cluster, id).await;
    assert_eq!(ended.phase(), OperationPhase::Aborted);
    assert!(ended.items_done < ended.items_total, "{ended:?}");
    assert_eq!(state(&cluster, 1).await, NodeState::Placeable);
    let quiet = placement(&cluster)
        .await
        .operations
        .into_iter()
        .filter_map(|it| it.operation);
    assert!(quiet.into_iter().all(|it| !chat_state::placement::is_active(&it)));
    send_all(&cluster, &mut epoch, &pairs, 2).await;
}

#[tokio::test(start_paused = true)]
async fn impossible_migration_is_refused_with_reason() {
    let cluster = Cluster::start(4, 2, zoned);
    cluster.leader(0).await;
    cluster.leader(1).await;
    cluster.clock.sleep(Duration::from_secs(2)).await;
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
    cluster.clock.sleep(Duration::from_secs(4)).await;
    let message = refused(&cluster, drain(&[4])).await;
    assert!(message.contains("shard 1 would lose its quorum"), "{message}");
}
