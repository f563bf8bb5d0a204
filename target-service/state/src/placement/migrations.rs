//! Migrations in the placement state machine: how they start, advance through phases and finish.

use firedrill_proto::chat::v1::{
    AdvanceMigration, BeginLeaderTransfer, BeginMigration, EndLeaderTransfer, LeaderTransfer, Migration, MigrationGoal,
    NodeState, OperationPhase, PhaseStart, PlacementMap, PlacementNode, PlacementOperation, SetNodeZones,
    migration_goal::Goal,
};

use super::{
    goals::{goal, goal_name, migration_is_active, moves_max, stages},
    is_active,
    machine::{Machine, Reply},
    nodes::{Layout, entry, in_zone, is_used, nodes_of_place, state},
    roll_out,
};

/// Maximum finished migrations kept in the map.
const ENDED_MAX: usize = 16;

/// The number of moves that may fail before the migration is aborted.
pub const FAILURES_MAX: u32 = 3;

/// Returns whether a goal moves replicas (`true`), leaders (`false`) or neither (a rollout). One migration of each kind
/// may run at a time.
const fn moves_replicas(goal: &Goal) -> Option<bool> {
    match goal {
        Goal::RollOut(_) => None,
        Goal::SpreadLeaders(_) | Goal::MoveLeader(_) => Some(false),
        _ => Some(true),
    }
}

/// Returns a migration's running moves.
pub fn children(map: &PlacementMap, migration: u64) -> impl Iterator<Item = &PlacementOperation> {
    let operations = map.operations.iter();
    operations.filter(move |it| it.migration == migration && is_active(it))
}

/// Returns the leader that a running migration has requested for a shard.
#[must_use]
pub fn requested_leader(map: &PlacementMap, shard: u32) -> Option<u64> {
    let leader_transfers = map
        .migrations
        .iter()
        .filter(|it| migration_is_active(it))
        .flat_map(|it| &it.leader_transfers);
    leader_transfers
        .filter(|transfer| transfer.shard == shard)
        .map(|transfer| transfer.to)
        .next()
}

const fn first_phase(goal: &Goal) -> OperationPhase {
    match goal {
        Goal::DrainNodes(_) | Goal::DrainZone(_) | Goal::RemoveNodes(_) => OperationPhase::HandOver,
        Goal::MoveShards(_) | Goal::ReturnZone(_) | Goal::AddNodes(_) | Goal::Rebalance(_) => {
            OperationPhase::MoveReplicas
        }
        Goal::SpreadLeaders(_) | Goal::MoveLeader(_) => OperationPhase::MoveLeaders,
        Goal::RollOut(_) => OperationPhase::RestartNodes,
    }
}

const fn next_phase(goal: &Goal, phase: OperationPhase) -> Option<OperationPhase> {
    match (phase, goal) {
        (OperationPhase::HandOver, _) => Some(OperationPhase::MoveReplicas),
        (OperationPhase::MoveReplicas, Goal::ReturnZone(_) | Goal::AddNodes(_)) => Some(OperationPhase::MoveLeaders),
        (OperationPhase::RestartNodes, _) => Some(OperationPhase::Settle),
        (OperationPhase::MoveReplicas | OperationPhase::MoveLeaders | OperationPhase::Settle, _) => {
            Some(OperationPhase::Done)
        }
        (OperationPhase::Aborting, _) => Some(OperationPhase::Aborted),
        _ => None,
    }
}

/// Why a goal does not apply to the nodes that it names.
#[derive(Debug, thiserror::Error)]
enum NodesError {
    #[error("zone {0:?} has no known node that is not already drained")]
    NothingToDrain(String),
    #[error("zone {0:?} has no known drained node")]
    NothingDrained(String),
    #[error("the migration names no node")]
    Empty,
    #[error("node {0} was removed: its id cannot be reused")]
    Removed(u64),
    #[error("node {node} is {}", .state.as_str_name().to_ascii_lowercase())]
    WrongState { node: u64, state: NodeState },
}

/// Returns the nodes whose state `goal` changes, or why it cannot change them.
fn affected_nodes(map: &PlacementMap, goal: &Goal) -> Result<Vec<u64>, NodesError> {
    let mut nodes = match goal {
        Goal::DrainNodes(it) => it.nodes.clone(),
        Goal::RemoveNodes(it) => it.nodes.clone(),
        Goal::AddNodes(it) => it.nodes.clone(),
        Goal::DrainZone(it) => in_zone(map, &it.zone)
            .into_iter()
            .filter(|node| state(map, *node) != NodeState::Drained)
            .collect(),
        Goal::ReturnZone(it) => in_zone(map, &it.zone)
            .into_iter()
            .filter(|node| state(map, *node) == NodeState::Drained)
            .collect(),
        Goal::MoveShards(_) | Goal::Rebalance(_) | Goal::SpreadLeaders(_) | Goal::MoveLeader(_) | Goal::RollOut(_) => {
            return Ok(Vec::new());
        }
    };
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.is_empty() {
        return Err(match goal {
            Goal::DrainZone(it) => NodesError::NothingToDrain(it.zone.clone()),
            Goal::ReturnZone(it) => NodesError::NothingDrained(it.zone.clone()),
            _ => NodesError::Empty,
        });
    }
    for &node in &nodes {
        let node_state = state(map, node);
        let fits = match goal {
            Goal::AddNodes(_) => matches!(node_state, NodeState::Spare | NodeState::Drained),
            Goal::RemoveNodes(_) => !matches!(node_state, NodeState::Removed | NodeState::Draining),
            Goal::DrainNodes(_) => matches!(node_state, NodeState::Placeable | NodeState::Spare),
            _ => true,
        };
        if node == 0 || !fits {
            return Err(match node_state {
                NodeState::Removed => NodesError::Removed(node),
                state => NodesError::WrongState { node, state },
            });
        }
    }
    Ok(nodes)
}

impl Machine {
    /// Checks that a migration can start. Returns the running migration with the same goal, or else the nodes whose
    /// state would change.
    ///
    /// # Errors
    /// Returns the rejection.
    pub fn check_migration(&self, request: &MigrationGoal) -> Result<Result<&Migration, Vec<u64>>, Reply> {
        let Some(wanted) = &request.goal else {
            return Err(Reply::Invalid("the migration names no goal".to_owned()));
        };
        let map = self.map();
        let shards = u32::try_from(map.shards.len()).unwrap_or(u32::MAX);
        let named: &[u32] = match wanted {
            Goal::MoveShards(it) => &it.shards,
            Goal::MoveLeader(it) => &[it.shard],
            _ => &[],
        };
        if let Some(unknown) = named.iter().find(|shard| **shard >= shards) {
            return Err(Reply::Invalid(format!("there is no shard {unknown}")));
        }
        let running = map.migrations.iter().filter(|it| migration_is_active(it));
        for it in running {
            if it.goal.as_ref() == Some(request) && it.phase() != OperationPhase::Aborting {
                return Ok(Ok(it));
            }
            let Some(other) = goal(it) else { continue };
            if moves_replicas(other) == moves_replicas(wanted) {
                return Err(Reply::Busy(format!(
                    "operation {} ({}) is in progress",
                    it.id,
                    goal_name(other)
                )));
            }
        }
        match wanted {
            Goal::MoveShards(it) => {
                let to = it
                    .to
                    .as_ref()
                    .map(|place| nodes_of_place(map, place))
                    .unwrap_or_default();
                if to.is_empty() {
                    return Err(Reply::Invalid(
                        "the migration names no target node and no known target zone".to_owned(),
                    ));
                }
                if let Some(gone) = to.iter().find(|node| super::nodes::is_leaving(map, **node)) {
                    let node_state = state(map, *gone).as_str_name().to_ascii_lowercase();
                    return Err(Reply::Invalid(format!(
                        "node {gone} is {node_state}: it cannot receive replicas"
                    )));
                }
            }
            Goal::MoveLeader(it) => {
                let members = &map.shards[it.shard as usize].members;
                if !members.contains(&it.to) {
                    let message = format!("shard {} is held by {members:?}, not by node {}", it.shard, it.to);
                    return Err(Reply::Invalid(message));
                }
            }
            Goal::RollOut(it) => roll_out::check(it).map_err(|error| Reply::Invalid(error.to_string()))?,
            _ => {}
        }
        affected_nodes(map, wanted)
            .map(Err)
            .map_err(|error| Reply::Invalid(error.to_string()))
    }

    pub(super) fn begin_migration(&mut self, begin: BeginMigration, index: u64) -> Reply {
        let request = begin.goal.unwrap_or_default();
        let nodes = match self.check_migration(&request) {
            Ok(Ok(running)) => return Reply::Migration(Box::new(running.clone())),
            Ok(Err(nodes)) => nodes,
            Err(reply) => return reply,
        };
        let Some(wanted) = &request.goal else {
            return Reply::Nothing;
        };
        let new_state = match wanted {
            Goal::DrainNodes(_) | Goal::DrainZone(_) | Goal::RemoveNodes(_) => NodeState::Draining,
            _ => NodeState::Placeable,
        };
        let phase = first_phase(wanted);
        let map = self.map_mut();
        let mut before = Vec::new();
        for node in &nodes {
            let it = entry(map, *node);
            before.push(it.clone());
            it.state = new_state.into();
        }
        map.last_operation += 1;
        let mut migration = Migration {
            id: map.last_operation,
            goal: Some(request),
            throttle: begin.throttle,
            items_total: begin.items_total,
            nodes,
            before,
            restarts: begin.restarts,
            stage: 1,
            ..Migration::default()
        };
        enter(&mut migration, phase, index, map.time_ms);
        map.migrations.push(migration.clone());
        map.version = index;
        self.prune_migrations();
        Reply::Migration(Box::new(migration))
    }

    fn prune_migrations(&mut self) {
        let map = self.map_mut();
        let ended = map.migrations.iter().filter(|it| !migration_is_active(it)).count();
        let mut surplus = ended.saturating_sub(ENDED_MAX);
        map.migrations.retain(|it| {
            let remove = surplus > 0 && !migration_is_active(it);
            surplus -= usize::from(remove);
            !remove
        });
    }

    pub(super) fn running(&mut self, id: u64) -> Option<&mut Migration> {
        self.map_mut()
            .migrations
            .iter_mut()
            .find(|it| it.id == id && migration_is_active(it))
    }

    pub(super) fn advance_migration(&mut self, advance: &AdvanceMigration, index: u64) -> Reply {
        let (id, from, stage) = (advance.migration, advance.from(), advance.stage);
        let time_ms = self.map().time_ms;
        let busy = children(self.map(), id).next().is_some();
        let layout = Layout::of(self.map());
        let Some(migration) = self.running(id).filter(|it| (it.phase(), it.stage) == (from, stage)) else {
            return Reply::Nothing;
        };
        let Some(wanted) = goal(migration).cloned() else {
            return Reply::Nothing;
        };
        if busy || (from == OperationPhase::MoveLeaders && !migration.leader_transfers.is_empty()) {
            return Reply::Nothing;
        }
        if from == OperationPhase::RestartNodes && roll_out::next(migration).is_some() {
            return Reply::Nothing;
        }
        let again = match from {
            OperationPhase::MoveReplicas => Some(from),
            OperationPhase::Settle => Some(OperationPhase::RestartNodes),
            _ => None,
        };
        if let Some(again) = again.filter(|_| stage < stages(migration)) {
            migration.stage += 1;
            enter(migration, again, index, time_ms);
            let migration = migration.clone();
            self.map_mut().version = index;
            return Reply::Migration(Box::new(migration));
        }
        let Some(next) = next_phase(&wanted, from) else {
            return Reply::Nothing;
        };
        let drained = matches!(wanted, Goal::DrainNodes(_) | Goal::DrainZone(_) | Goal::RemoveNodes(_));
        if next == OperationPhase::Done && drained && migration.nodes.iter().any(|node| layout.holds_any(*node)) {
            return Reply::Nothing;
        }
        migration.items_total += advance.items_added;
        enter(migration, next, index, time_ms);
        let migration = migration.clone();
        let map = self.map_mut();
        map.version = index;
        for &node in &migration.nodes {
            let new_state = match (next, &wanted) {
                (OperationPhase::Done, Goal::RemoveNodes(_)) => NodeState::Removed,
                (OperationPhase::Done, Goal::DrainNodes(_) | Goal::DrainZone(_)) => NodeState::Drained,
                (OperationPhase::Aborted, _) => state_after_abort(map, &migration.before, node),
                _ => continue,
            };
            entry(map, node).state = new_state.into();
        }
        self.prune_migrations();
        Reply::Migration(Box::new(migration))
    }

    pub(super) fn abort_migration(&mut self, id: u64, reason: String, index: u64) -> Option<Reply> {
        let time_ms = self.map().time_ms;
        let migration = self.map_mut().migrations.iter_mut().find(|it| it.id == id)?;
        match migration.phase() {
            OperationPhase::Done => {
                return Some(Reply::Invalid(format!("operation {id} has already finished")));
            }
            OperationPhase::Aborting | OperationPhase::Aborted => {}
            _ => {
                migration.reason = reason;
                migration.leader_transfers.clear();
                enter(migration, OperationPhase::Aborting, index, time_ms);
            }
        }
        let migration = migration.clone();
        self.map_mut().version = index;
        Some(Reply::Migration(Box::new(migration)))
    }

    /// Returns whether a migration may start another move.
    pub(super) fn wants_move(&self, migration: u64) -> bool {
        let mut migrations = self.map().migrations.iter();
        let found = migrations.find(|it| it.id == migration);
        found.is_some_and(|it| {
            it.phase() == OperationPhase::MoveReplicas
                && children(self.map(), migration).count() < moves_max(it) as usize
        })
    }

    /// Records that one of a migration's moves has finished.
    pub(super) fn child_ended(&mut self, operation: &PlacementOperation) {
        let bytes = operation.phases.last().map_or(0, |mark| mark.bytes);
        let Some(migration) = self.running(operation.migration) else {
            return;
        };
        migration.bytes += bytes;
        if operation.phase() == OperationPhase::Done {
            migration.items_done += 1;
        } else if migration.phase() != OperationPhase::Aborting {
            migration.failures += 1;
        }
    }

    pub(super) fn transfer(&mut self, request: &BeginLeaderTransfer, index: u64) -> Reply {
        let Some(transfer) = request.transfer else {
            return Reply::Nothing;
        };
        let already_requested = requested_leader(self.map(), transfer.shard).is_some();
        let is_member = self.map().shards.get(transfer.shard as usize);
        let is_member = is_member.is_some_and(|placed| placed.members.contains(&transfer.to));
        let Some(migration) = self.running(request.migration) else {
            return Reply::Nothing;
        };
        let below_limit = migration.leader_transfers.len() < moves_max(migration) as usize;
        if already_requested || !is_member || !below_limit || migration.phase() != OperationPhase::MoveLeaders {
            return Reply::Nothing;
        }
        migration.leader_transfers.push(transfer);
        let migration = migration.clone();
        self.map_mut().version = index;
        Reply::Migration(Box::new(migration))
    }

    pub(super) fn complete_leader_request(&mut self, report: &EndLeaderTransfer, index: u64) -> Reply {
        let (transfer, abandoned) = (report.transfer.unwrap_or_default(), report.abandoned);
        let Some(migration) = self.running(report.migration) else {
            return Reply::Nothing;
        };
        let before = migration.leader_transfers.len();
        migration.leader_transfers.retain(|it: &LeaderTransfer| *it != transfer);
        if migration.leader_transfers.len() == before {
            return Reply::Nothing;
        }
        match abandoned {
            true => migration.failures += 1,
            false => migration.items_done += 1,
        }
        let migration = migration.clone();
        self.map_mut().version = index;
        Reply::Migration(Box::new(migration))
    }

    pub(super) fn record_zones(&mut self, noted: &SetNodeZones, index: u64) -> Reply {
        for it in &noted.nodes {
            entry(self.map_mut(), it.node).zone.clone_from(&it.zone);
        }
        self.map_mut().version = index;
        Reply::Nothing
    }
}

/// Returns a node's state after an aborted migration: placeable if it holds replicas, otherwise its previous state.
fn state_after_abort(map: &PlacementMap, before: &[PlacementNode], node: u64) -> NodeState {
    let noted = before.iter().find(|it| it.node == node).map(PlacementNode::state);
    match noted {
        Some(NodeState::Unspecified) => NodeState::Spare,
        Some(noted) if !is_used(map, node) => noted,
        _ => NodeState::Placeable,
    }
}

fn enter(migration: &mut Migration, phase: OperationPhase, index: u64, at_ms: u64) {
    migration.phase = phase.into();
    migration.start_version = index;
    migration.phases.push(PhaseStart {
        phase: phase.into(),
        at_ms,
        bytes: migration.bytes,
        items: migration.items_done,
        stage: migration.stage,
    });
}
