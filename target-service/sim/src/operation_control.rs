//! Starts, interrupts and awaits the placement operation of a matrix cell.

use std::{rc::Rc, time::Duration};

use chat_node::{Call, ClientApi as _, PLACEMENT};
use chat_state::placement;
use firedrill_proto::chat::v1::{
    OperationPhase, PlacementMap, StartOperationRequest, Throttle, start_operation_request::Operation,
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinHandle;

use crate::{
    client::World,
    cluster::Cluster,
    matrix_cell::{Cell, InterruptKind, NODES},
    nemesis::{Action, Victim},
};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Timeouts for an operation to be accepted, to reach the phase, and to end.
pub(crate) const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const PHASE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const END_TIMEOUT: Duration = Duration::from_secs(120);

/// Injects the cell's fault and returns after healing it. `controller` is the task that requested or drives the
/// operation.
pub(crate) async fn interrupt(
    cell: Cell,
    (source, target): (u64, u64),
    controller: &JoinHandle<()>,
    (world, cluster): (&World, &Cluster),
    rng: &mut ChaCha8Rng,
) {
    let mut kill = |node| match rng.random_bool(0.5) {
        true => Action::PowerLoss(Victim::Node(node)),
        false => Action::Crash(Victim::Node(node)),
    };
    match cell.hit {
        InterruptKind::KillSource => cluster.act(&kill(source)),
        InterruptKind::KillTarget => cluster.act(&kill(target)),
        InterruptKind::KillPlacementLeader => {
            let leader = world.net.raft_safety(|ledger| ledger.leader(PLACEMENT)).unwrap_or(1);
            cluster.act(&kill(leader));
        }
        InterruptKind::KillController => controller.abort(),
        InterruptKind::Partition => {
            cluster.act(&Action::CutOneWay(source, target));
            cluster.act(&Action::CutOneWay(target, source));
        }
    }
    let fault_duration = Duration::from_millis(rng.random_range(50..2500));
    world.clock.sleep(fault_duration).await;
    cluster.act(&Action::Heal);
    cluster.act(&Action::Restart);
}

pub(crate) fn map(world: &World) -> Rc<PlacementMap> {
    Rc::new(world.net.owners(|owners| owners.map().clone()))
}

/// Sends the request to each node in turn until the placement leader accepts it. Returns the operation id.
pub(crate) async fn start(world: &World, operation: Operation) -> u64 {
    let request = StartOperationRequest {
        operation: Some(operation),
        throttle: Some(Throttle {
            bytes_per_second: 200_000,
            moves_max: 2,
        }),
        dry_run: false,
    };
    loop {
        for node in 1..=NODES {
            let Some(handle) = world.net.handle(node) else { continue };
            let call = Call::with_timeout(Duration::from_millis(500));
            match handle.start_operation(request.clone(), call).await {
                Ok(accepted) => return accepted.operation,
                Err(refusal) => world.trace.event(format_args!("node {node} refused: {refusal}")),
            }
        }
        world.clock.sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) async fn until_ended(world: &World, id: u64) -> OperationPhase {
    loop {
        if let Some(phase) = ended(&map(world), id) {
            return phase;
        }
        world.clock.sleep(POLL_INTERVAL * 20).await;
    }
}

/// Returns the final phase of an operation, or `None` if it has not ended.
pub(crate) fn ended(map: &PlacementMap, id: u64) -> Option<OperationPhase> {
    let moves = map.operations.iter().filter(|it| !placement::is_active(it));
    let splits = map.hand_overs.iter().filter(|it| !placement::handoff_is_active(it));
    let migrations = map.migrations.iter().filter(|it| !placement::migration_is_active(it));
    let mut all = moves
        .map(|it| (it.id, it.phase()))
        .chain(splits.map(|it| (it.id, it.phase())))
        .chain(migrations.map(|it| (it.id, it.phase())));
    all.find(|(it, _)| *it == id).map(|(_, phase)| phase)
}
