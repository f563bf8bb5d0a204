//! Matrix cells for rolling restarts. An external controller stops, starts and waits for each node in turn. For an
//! upgrade or rollback, it first installs another protocol version.
//!
//! Progress is kept in a journal that survives the controller. Steps are idempotent, so a replacement controller
//! repeats the journaled step. The placement group tracks the same rollout from node reports and must see it finish.

use std::{cell::Cell as Shared, rc::Rc, time::Duration};

use chat_node::{Call, ClientApi as _};
use chat_state::placement;
use firedrill_proto::chat::v1::{
    MigrationGoal, OperationPhase, RollOut, RollOutStage, StatusRequest, migration_goal::Goal,
    start_operation_request::Operation,
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::{task::spawn_local, time::timeout};

use crate::{
    client::World,
    cluster::Cluster,
    matrix_cell::{Cell, CellResult, INITIAL_MEMBERS, InterruptKind, NODES},
    nemesis::{Action, Victim},
    operation_control::{ACCEPT_TIMEOUT, END_TIMEOUT, PHASE_TIMEOUT, POLL_INTERVAL, interrupt, start, until_ended},
};

/// The current node and its step: `HandOver` (transfer leadership and stop) or `CatchUp`.
type Journal = Rc<Shared<(u64, OperationPhase)>>;

/// How long to wait for a node to stop before repeating the request, which is idempotent.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a rolling restart cell, injecting the fault during the restart of a random initial member.
pub(crate) async fn run_cell(cell: Cell, world: &World, cluster: &Cluster, rng: &mut ChaCha8Rng) -> CellResult {
    let journal = Journal::new(Shared::new((1, OperationPhase::HandOver)));
    let version = cell.kind.versions().map(|(_, after)| after);
    let Ok(id) = timeout(ACCEPT_TIMEOUT, start(world, rollout_operation(version))).await else {
        return CellResult {
            hit: false,
            ended: None,
        };
    };
    let operator = spawn_local(drive_rollout(
        world.clone(),
        cluster.clone(),
        Rc::clone(&journal),
        version,
    ));
    let source = rng.random_range(1..=INITIAL_MEMBERS);
    let reached_phase = until(world, || journal.get() == (source, cell.at));
    let hit = timeout(PHASE_TIMEOUT, reached_phase).await.is_ok();
    interrupt(
        cell,
        (source, source % INITIAL_MEMBERS + 1),
        &operator,
        (world, cluster),
        rng,
    )
    .await;
    if cell.hit == InterruptKind::KillController {
        spawn_local(drive_rollout(
            world.clone(),
            cluster.clone(),
            Rc::clone(&journal),
            version,
        ));
    }
    let finished = async {
        until(world, || journal.get().0 > NODES).await;
        until_ended(world, id).await
    };
    let ended = timeout(END_TIMEOUT, finished).await.ok();
    CellResult { hit, ended }
}

/// Returns the two-stage rollout that the placement group tracks.
fn rollout_operation(version: Option<u32>) -> Operation {
    let stage = |nodes| RollOutStage { nodes };
    let goal = Goal::RollOut(RollOut {
        stages: vec![stage((1..=2).collect()), stage((3..=NODES).collect())],
        to: version.map(|version| version.to_string()).unwrap_or_default(),
        settle_ms: 100,
    });
    Operation::Migration(MigrationGoal { goal: Some(goal) })
}

async fn until(world: &World, condition: impl Fn() -> bool) {
    while !condition() {
        world.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Resumes the rollout from the journal and runs it to the end, installing `version` if given. The caller enforces the
/// timeout.
async fn drive_rollout(world: World, cluster: Cluster, journal: Journal, version: Option<u32>) {
    loop {
        let (node, phase) = journal.get();
        if node > NODES {
            return;
        }
        if phase == OperationPhase::HandOver {
            if let Some(version) = version {
                // Install before stopping, so that any restart uses the new version.
                cluster.install(node, version);
            }
            cluster.act(&Action::Stop(Victim::Node(node)));
            // A heal may restart the node before it is seen to be down. The stop is then repeated.
            let down = until(&world, || cluster.is_down(node));
            if timeout(STOP_TIMEOUT, down).await.is_ok() {
                journal.set((node, OperationPhase::CatchUp));
            }
        } else {
            cluster.start(node);
            catch_up(&world, node, version).await;
            journal.set((node + 1, OperationPhase::HandOver));
        }
    }
}

/// Waits until a node reports `version` and has applied everything that its shards had committed when this was called.
async fn catch_up(world: &World, node: u64, version: Option<u32>) {
    let map = world.net.owners(|owners| owners.map().clone());
    let held = (0..world.shards).filter(|shard| placement::holds(&map, *shard, node));
    let committed: Vec<(u32, u64)> = held
        .map(|shard| (shard, world.net.raft_safety(|ledger| ledger.committed_index(shard))))
        .collect();
    loop {
        world.clock.sleep(Duration::from_millis(10)).await;
        let Some(handle) = world.net.handle(node) else { continue };
        let request = handle.status(StatusRequest {}, Call::with_timeout(Duration::from_millis(200)));
        let Ok(status) = request.await else { continue };
        if version.is_some_and(|version| status.protocol_most != version) {
            continue;
        }
        let has_applied = |(shard, index): &(u32, u64)| {
            let mut shards = status.shards.iter();
            shards.any(|it| it.shard == *shard && it.applied >= *index)
        };
        if committed.iter().all(has_applied) {
            return;
        }
    }
}
