//! The matrix of placement operations, phases and faults. Each cell interrupts one operation in one of its phases.
//!
//! The workload runs throughout. After the fault heals, the operation must complete or abort. All checks of a random
//! schedule also apply.

use std::time::Duration;

use chat_node::{Call, ClientApi as _};
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AddNodes, DrainNodes, DrainZone, Migration, MigrationGoal, MoveLeader, MoveReplicaRequest,
    MoveShards, OperationPhase, Place, PlacementMap, PlacementOperation, Rebalance, RemoveNodes, ReturnZone,
    SplitShard, SpreadLeaders, migration_goal::Goal, start_operation_request::Operation,
};
use rand_chacha::ChaCha8Rng;
use tokio::{task::spawn_local, time::timeout};

use crate::{
    client::World,
    cluster::Cluster,
    matrix_cell::{Cell, CellResult, INITIAL_MEMBERS, InterruptKind, NODES, OperationKind, zone},
    operation_control::{
        ACCEPT_TIMEOUT, END_TIMEOUT, PHASE_TIMEOUT, POLL_INTERVAL, ended, interrupt, map, start, until_ended,
    },
    rolling_restart,
};

/// How long the workload runs before the operation starts.
const WARM_UP: Duration = Duration::from_millis(700);

/// Returns the request for `kind`, or `None` if the operation is driven from outside the cluster.
fn operation(kind: OperationKind, map: &PlacementMap) -> Option<Operation> {
    let zone = || "c".to_owned();
    let goal = match kind {
        OperationKind::MoveReplica | OperationKind::Abort => {
            let members = &map.shards[0].members;
            let to = (1..=INITIAL_MEMBERS)
                .find(|node| !members.contains(node))
                .unwrap_or(INITIAL_MEMBERS);
            return Some(Operation::MoveReplica(MoveReplicaRequest {
                shard: 0,
                from: members[0],
                to,
                dry_run: false,
            }));
        }
        OperationKind::SplitShard | OperationKind::AbortSplit => {
            return Some(Operation::SplitShard(SplitShard {
                shard: 0,
                to: 1,
                ..SplitShard::default()
            }));
        }
        OperationKind::MoveShards => Goal::MoveShards(MoveShards {
            shards: vec![0],
            from: None,
            to: Some(Place {
                nodes: vec![4, 5, 6],
                zone: String::new(),
            }),
        }),
        OperationKind::DrainNodes => Goal::DrainNodes(DrainNodes {
            nodes: vec![3],
            any_zone: false,
        }),
        OperationKind::DrainZone => Goal::DrainZone(DrainZone {
            zone: zone(),
            any_zone: false,
        }),
        OperationKind::ReturnZone => Goal::ReturnZone(ReturnZone {
            zone: zone(),
            stages: 2,
            pause_ms: 200,
        }),
        OperationKind::AddNodes => Goal::AddNodes(AddNodes { nodes: vec![6] }),
        OperationKind::RemoveNodes => Goal::RemoveNodes(RemoveNodes {
            nodes: vec![6],
            any_zone: false,
        }),
        OperationKind::Rebalance => Goal::Rebalance(Rebalance {}),
        OperationKind::Roll | OperationKind::Upgrade | OperationKind::Rollback => return None,
        OperationKind::SpreadLeaders => Goal::SpreadLeaders(SpreadLeaders {}),
        OperationKind::MoveLeader => {
            let to = map.shards[0].members[2];
            Goal::MoveLeader(MoveLeader { shard: 0, to })
        }
    };
    Some(Operation::Migration(MigrationGoal { goal: Some(goal) }))
}

/// Returns the setup operations that give `kind` some work to do.
fn setup_operations(kind: OperationKind, map: &PlacementMap) -> Vec<Operation> {
    let goal = |goal| Operation::Migration(MigrationGoal { goal: Some(goal) });
    match kind {
        OperationKind::ReturnZone => operation(OperationKind::DrainZone, map).into_iter().collect(),
        OperationKind::RemoveNodes => operation(OperationKind::AddNodes, map).into_iter().collect(),
        OperationKind::MoveLeader => vec![goal(Goal::MoveLeader(MoveLeader {
            shard: 0,
            to: map.shards[0].members[0],
        }))],
        // Unbalance the cluster: one node holds every shard and its neighbour none.
        OperationKind::Rebalance => operation(OperationKind::MoveReplica, map).into_iter().collect(),
        // Concentrate all leaderships in one zone.
        OperationKind::SpreadLeaders => (0..map.shards.len())
            .filter_map(|shard| {
                let to = map.shards[shard]
                    .members
                    .iter()
                    .copied()
                    .find(|node| zone(*node) == "c")?;
                let shard = u32::try_from(shard).ok()?;
                Some(goal(Goal::MoveLeader(MoveLeader { shard, to })))
            })
            .collect(),
        _ => Vec::new(),
    }
}

/// Runs a cell until its operation ends or times out.
pub(crate) async fn run_cell(cell: Cell, world: &World, cluster: &Cluster, rng: &mut ChaCha8Rng) -> CellResult {
    let clock = &world.clock;
    clock.sleep(WARM_UP).await;
    world.mark_all_read.set(false);
    let not_started = CellResult {
        hit: false,
        ended: None,
    };
    for operation in setup_operations(cell.kind, &map(world)) {
        let Ok(id) = timeout(ACCEPT_TIMEOUT, start(world, operation)).await else {
            return not_started;
        };
        // If the setup was aborted, the operation under test would be refused forever.
        let prepared = timeout(END_TIMEOUT, until_ended(world, id)).await;
        if prepared != Ok(OperationPhase::Done) {
            return not_started;
        }
    }
    let Some(requested) = operation(cell.kind, &map(world)) else {
        return rolling_restart::run_cell(cell, world, cluster, rng).await;
    };
    // Ids are sequential and there is no other requester, so the id is known even if the controller is killed before
    // the response.
    let id = map(world).last_operation + 1;
    let controller = spawn_local(control(world.clone(), requested.clone(), cell.kind));
    let ends = timeout(PHASE_TIMEOUT, until_phase(world, id, cell.at)).await;
    let hit = ends.is_ok();
    let (source, target) = ends.unwrap_or((1, 2));
    world.trace.event(format_args!(
        "{cell}: source {source}, target {target}, reached phase: {hit}"
    ));
    interrupt(cell, (source, target), &controller, (world, cluster), rng).await;
    if cell.hit == InterruptKind::KillController {
        take_over(world, cell.kind, requested, id).await;
    }
    let ended = timeout(END_TIMEOUT, until_ended(world, id)).await.ok();
    CellResult { hit, ended }
}

/// Requests the operation, and aborts it if the cell tests an abort.
async fn control(world: World, requested: Operation, kind: OperationKind) {
    let id = start(&world, requested).await;
    let abort_in = match kind {
        OperationKind::Abort => OperationPhase::CatchUp,
        OperationKind::AbortSplit => OperationPhase::Copy,
        _ => return,
    };
    until_phase(&world, id, abort_in).await;
    abort(&world, id).await;
}

/// Acts as a replacement controller that repeats the request. While operation `id` runs, this must return `id`.
/// Afterwards, the request may be refused or start a new operation, which is also awaited.
async fn take_over(world: &World, kind: OperationKind, requested: Operation, id: u64) {
    if matches!(kind, OperationKind::Abort | OperationKind::AbortSplit) {
        return abort(world, id).await;
    }
    let retried_id = tokio::select! {
        biased;
        retried_id = start(world, requested) => retried_id,
        _ = until_ended(world, id) => return,
    };
    if retried_id != id && ended(&map(world), id).is_none() {
        let what =
            format!("operation {id} is still running, but repeating the request returned operation {retried_id}");
        world.violation("requests are idempotent", what);
    }
    let _ = timeout(END_TIMEOUT, until_ended(world, retried_id)).await;
}

async fn abort(world: &World, operation: u64) {
    for node in 1..=NODES {
        let Some(handle) = world.net.handle(node) else { continue };
        let call = Call::with_timeout(Duration::from_millis(500));
        // Only the placement leader accepts this.
        let _ = handle.abort_operation(AbortOperationRequest { operation }, call).await;
    }
}

fn migration(map: &PlacementMap, id: u64) -> Option<&Migration> {
    map.migrations.iter().find(|it| it.id == id)
}

/// Waits until the operation or one of its moves is in `phase`. Returns the source and target nodes.
async fn until_phase(world: &World, id: u64, phase: OperationPhase) -> (u64, u64) {
    loop {
        let map = map(world);
        let mut operations = map.operations.iter();
        let ends = |it: &PlacementOperation| (it.from, it.to);
        let own = operations.find(|it| (it.id == id || it.migration == id) && it.phase() == phase);
        if let Some(found) = own {
            return ends(found);
        }
        let split = map.hand_overs.iter().find(|it| it.id == id && it.phase() == phase);
        if let Some(it) = split {
            let leader = |shard| world.net.raft_safety(|ledger| ledger.leader(shard)).unwrap_or(1);
            let (source, target) = (leader(it.from_shard), leader(it.to_shard));
            return (
                source,
                if target == source {
                    source % INITIAL_MEMBERS + 1
                } else {
                    target
                },
            );
        }
        let found = migration(&map, id).filter(|it| it.phase() == phase);
        match (found, phase) {
            (Some(it), OperationPhase::MoveLeaders) => {
                if let Some(transfer) = it.wishes.first() {
                    let leader = world.net.raft_safety(|ledger| ledger.leader(transfer.shard));
                    return (leader.unwrap_or(1), transfer.to);
                }
            }
            (Some(it), _) => {
                let source = it.nodes.first().copied().unwrap_or(1);
                return (source, source % INITIAL_MEMBERS + 1);
            }
            (None, _) => {}
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
}
