//! The placement group's state machine: deterministic, small and entirely in memory.

use bytes::Bytes;
use firedrill_proto::chat::v1::{
    AdvanceOperation, BeginMove, ClusterMove, FormerMember, HandoffOperation, Migration, NodeState, OperationPhase,
    PhaseStart, PlacementCommand, PlacementMap, PlacementNode, PlacementOperation, PlacementSnapshot, ShardPlacement,
    placement_command::Command,
};
use prost::Message as _;

use super::{
    nodes,
    step::{active, is_active},
};

/// Maximum concurrent operations.
pub const OPERATIONS_MAX: usize = 16;

/// Maximum finished operations kept in the map.
const ENDED_MAX: usize = 32;

/// Size of a snapshot's trailing checksum.
const CHECKSUM: usize = 4;
/// The shortest freeze limit, in milliseconds.
const FREEZE_MS_MIN: u64 = 100;

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The affected replica move.
    Operation(Box<PlacementOperation>),
    /// The affected migration.
    Migration(Box<Migration>),
    /// The affected slot handoff.
    Slots(Box<HandoffOperation>),
    /// The affected cluster move.
    Cluster(Box<ClusterMove>),
    /// The request is invalid; retrying will not help.
    Invalid(String),
    /// The request cannot run now; retry later.
    Busy(String),
    /// No effect, for example because the operation had already left that phase.
    Nothing,
}

/// An invalid placement snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("placement snapshot of {bytes} bytes: {what}")]
pub struct SnapshotError {
    /// The snapshot's size.
    pub bytes: usize,
    /// What is wrong.
    pub what: String,
}

/// Builds the initial map from the configuration. Initial members are placeable; all other nodes are spares.
#[must_use]
pub fn initial_map(epoch: u64, initial_members: &[u64], members: impl IntoIterator<Item = Vec<u64>>) -> PlacementMap {
    let node = |node: &u64| PlacementNode {
        node: *node,
        zone: String::new(),
        state: NodeState::Placeable.into(),
    };
    let placed = |members: Vec<u64>| ShardPlacement {
        initial_members: members.clone(),
        members,
        since_epoch: epoch,
        former: Vec::new(),
    };
    PlacementMap {
        epoch,
        shards: members.into_iter().map(placed).collect(),
        nodes: initial_members.iter().map(node).collect(),
        ..PlacementMap::default()
    }
}

/// The state machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    map: PlacementMap,
    applied: (u64, u64),
}

impl Machine {
    /// Creates a machine from the initial map.
    #[must_use]
    pub const fn new(map: PlacementMap) -> Self {
        Self { map, applied: (0, 0) }
    }

    /// Returns the map.
    #[must_use]
    pub const fn map(&self) -> &PlacementMap {
        &self.map
    }

    pub(super) const fn map_mut(&mut self) -> &mut PlacementMap {
        &mut self.map
    }

    /// Returns the applied index and its term.
    #[must_use]
    pub const fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// Applies the next entry, at (`index`, `term`). `None` is an entry without a command.
    pub fn apply(&mut self, index: u64, term: u64, command: Option<PlacementCommand>) -> Reply {
        self.applied = (index, term);
        let Some(command) = command else {
            return Reply::Nothing;
        };
        self.map.time_ms = self.map.time_ms.max(command.time_ms);
        if let Some(rejection) = command.command.as_ref().and_then(|it| self.blocked_by_cluster_move(it)) {
            return rejection;
        }
        match command.command {
            Some(Command::Begin(begin)) => self.begin(&begin, index),
            Some(Command::Advance(advance)) => self.advance(&advance, index),
            Some(Command::Abort(abort)) => self.abort(abort.operation, abort.reason, index),
            Some(Command::BeginMigration(begin)) => self.begin_migration(begin, index),
            Some(Command::AdvanceMigration(advance)) => self.advance_migration(&advance, index),
            Some(Command::BeginTransfer(transfer)) => self.transfer(&transfer, index),
            Some(Command::EndTransfer(report)) => self.complete_leader_request(&report, index),
            Some(Command::SetZones(note)) => self.record_zones(&note, index),
            Some(Command::BeginHandoff(begin)) => self.begin_handoff(&begin, index),
            Some(Command::AdvanceHandoff(advance)) => self.advance_handoff(&advance, index),
            Some(Command::HandoffAborted(abandoned)) => {
                self.record_source_abort(abandoned.operation, abandoned.reason, index)
            }
            Some(Command::RecoverHandoffs(learn)) => self.recover_handoffs(&learn, index),
            Some(Command::BeginCluster(request)) => self.begin_cluster(request, index),
            Some(Command::AdvanceCluster(advance)) => self.advance_cluster(advance, index),
            Some(Command::Restarted(report)) => self.mark_restarted(&report, index),
            None => Reply::Nothing,
        }
    }

    /// Returns the reply that a command would get, without applying it.
    #[must_use]
    pub fn dry_run(&self, command: &Command) -> Reply {
        let (index, term) = self.applied;
        let command = PlacementCommand {
            command: Some(command.clone()),
            ..PlacementCommand::default()
        };
        self.clone().apply(index + 1, term, Some(command))
    }

    /// Checks that a replica move can start. Returns the existing operation if the same move is in progress.
    ///
    /// # Errors
    /// Returns the rejection.
    pub fn check(&self, begin: &BeginMove) -> Result<Option<&PlacementOperation>, Reply> {
        let BeginMove { shard, from, to, .. } = *begin;
        let Some(placed) = self.map.shards.get(shard as usize) else {
            return Err(Reply::Invalid(format!("there is no shard {shard}")));
        };
        if let Some(running) = active(&self.map, shard) {
            if (running.from, running.to) == (from, to) && running.phase() != OperationPhase::Aborting {
                return Ok(Some(running));
            }
            let message = format!(
                "operation {} is moving shard {shard} from node {} to {}",
                running.id, running.from, running.to
            );
            return Err(Reply::Busy(message));
        }
        if !placed.members.contains(&from) || placed.members.contains(&to) || to == 0 {
            let members = &placed.members;
            let message = format!("shard {shard} is held by {members:?}: cannot move it from node {from} to {to}");
            return Err(Reply::Invalid(message));
        }
        if nodes::was_sole_initial_member(&self.map, shard, to) {
            let message = format!(
                "node {to} was the only initial member of shard {shard} and cannot rejoin it: choose another node"
            );
            return Err(Reply::Invalid(message));
        }
        if nodes::is_leaving(&self.map, to) {
            let state_name = nodes::state(&self.map, to).as_str_name().to_ascii_lowercase();
            return Err(Reply::Invalid(format!(
                "node {to} is {state_name}: it cannot receive replicas"
            )));
        }
        if begin.migration != 0 && !self.wants_move(begin.migration) {
            return Err(Reply::Nothing);
        }
        if self.map.operations.iter().filter(|it| is_active(it)).count() >= OPERATIONS_MAX {
            return Err(Reply::Busy(format!(
                "{OPERATIONS_MAX} operations are already in progress"
            )));
        }
        Ok(None)
    }

    fn begin(&mut self, begin: &BeginMove, index: u64) -> Reply {
        match self.check(begin) {
            Ok(Some(running)) => return Reply::Operation(Box::new(running.clone())),
            Err(reply) => return reply,
            Ok(None) => {}
        }
        self.map.last_operation += 1;
        let mut operation = PlacementOperation {
            id: self.map.last_operation,
            shard: begin.shard,
            from: begin.from,
            to: begin.to,
            start_version: index,
            migration: begin.migration,
            bytes_per_second: begin.bytes_per_second,
            ..PlacementOperation::default()
        };
        operation.phase = enter(&mut operation.phases, OperationPhase::AddLearner, 0, self.map.time_ms);
        self.map.operations.push(operation.clone());
        self.map.version = index;
        self.prune_finished();
        Reply::Operation(Box::new(operation))
    }

    fn prune_finished(&mut self) {
        let ended = self.map.operations.iter().filter(|it| !is_active(it)).count();
        let mut surplus = ended.saturating_sub(ENDED_MAX);
        self.map.operations.retain(|it| {
            let remove = surplus > 0 && !is_active(it);
            surplus -= usize::from(remove);
            !remove
        });
    }

    fn advance(&mut self, advance: &AdvanceOperation, index: u64) -> Reply {
        let mut operations = self.map.operations.iter_mut();
        let Some(operation) = operations.find(|it| it.id == advance.operation && it.phase == advance.from) else {
            return Reply::Nothing;
        };
        if advance.compared != 0 {
            operation.compared = advance.compared;
            operation.digest_source = advance.digest_source;
            operation.digest_target = advance.digest_target;
        }
        let next = match operation.phase() {
            OperationPhase::AddLearner => OperationPhase::CatchUp,
            OperationPhase::CatchUp if advance.digest_source != advance.digest_target => {
                operation.start_version = index;
                operation.reason = format!(
                    "the state of node {} differs from the shard leader's: at entry {} their digests are \
                     {:#018x} and {:#018x}",
                    operation.to, advance.compared, advance.digest_target, advance.digest_source
                );
                OperationPhase::Aborting
            }
            OperationPhase::CatchUp => OperationPhase::EnterJoint,
            OperationPhase::EnterJoint => OperationPhase::LeaveJoint,
            OperationPhase::LeaveJoint => OperationPhase::Done,
            OperationPhase::Aborting => OperationPhase::Aborted,
            // Already finished, or a phase that only migrations use.
            _ => return Reply::Nothing,
        };
        operation.phase = enter(&mut operation.phases, next, advance.bytes, self.map.time_ms);
        let operation = operation.clone();
        self.map.version = index;
        if !is_active(&operation) {
            self.child_ended(&operation);
        }
        let Some(placed) = self.map.shards.get_mut(operation.shard as usize) else {
            return Reply::Nothing;
        };
        let mut gone = None;
        match next {
            // Add the node before it can lead, so that clients know it by then.
            OperationPhase::EnterJoint => {
                self.map.epoch += 1;
                placed.members.push(operation.to);
                placed.members.sort_unstable();
            }
            OperationPhase::Done => {
                self.map.epoch += 1;
                placed.since_epoch = self.map.epoch;
                placed.members.retain(|node| *node != operation.from);
                placed.former.retain(|former| former.node != operation.to);
                gone = Some(operation.from);
            }
            OperationPhase::Aborted => gone = Some(operation.to),
            _ => {}
        }
        if let Some(node) = gone {
            placed.former.retain(|former| former.node != node);
            placed.former.push(FormerMember {
                node,
                term: advance.term,
            });
        }
        self.prune_finished();
        Reply::Operation(Box::new(operation))
    }

    fn abort(&mut self, id: u64, reason: String, index: u64) -> Reply {
        if self.map.migrations.iter().any(|it| it.id == id) {
            return self.abort_migration(id, reason, index).unwrap_or(Reply::Nothing);
        }
        if self.map.handoffs.iter().any(|it| it.id == id) {
            return self.abort_slots(id, reason, index).unwrap_or(Reply::Nothing);
        }
        if self.map.cluster_move.as_ref().is_some_and(|it| it.id == id) {
            return self.abort_cluster(reason, index).unwrap_or(Reply::Nothing);
        }
        let time_ms = self.map.time_ms;
        let Some(operation) = self.map.operations.iter_mut().find(|it| it.id == id) else {
            return Reply::Invalid(format!("there is no operation {id}, or it ended long ago"));
        };
        match operation.phase() {
            OperationPhase::AddLearner | OperationPhase::CatchUp => {
                let bytes = operation.phases.last().map_or(0, |mark| mark.bytes);
                operation.phase = enter(&mut operation.phases, OperationPhase::Aborting, bytes, time_ms);
                operation.start_version = index;
                operation.reason = reason;
                let operation = operation.clone();
                self.map.version = index;
                Reply::Operation(Box::new(operation))
            }
            OperationPhase::Aborting | OperationPhase::Aborted => Reply::Operation(Box::new(operation.clone())),
            phase => {
                let message = format!(
                    "operation {id} is in phase {} and cannot be aborted: the new replica is already a voter; \
                     wait for it to finish, then move the replica back",
                    phase.as_str_name()
                );
                Reply::Invalid(message)
            }
        }
    }

    /// Returns a snapshot of the state.
    #[must_use]
    pub fn snapshot(&self) -> Bytes {
        let snapshot = PlacementSnapshot {
            index: self.applied.0,
            term: self.applied.1,
            map: Some(self.map.clone()),
        };
        let mut bytes = snapshot.encode_to_vec();
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes.into()
    }

    /// Restores the state from a snapshot.
    ///
    /// # Errors
    /// Fails if it is corrupt or does not have `shards` shards.
    pub fn from_snapshot(data: &[u8], shards: usize) -> Result<Self, SnapshotError> {
        let bad = |what: String| SnapshotError {
            bytes: data.len(),
            what,
        };
        let Some((body, checksum)) = data.split_last_chunk::<CHECKSUM>() else {
            return Err(bad("too short".to_owned()));
        };
        if crc32c::crc32c(body).to_le_bytes() != *checksum {
            return Err(bad("the checksum does not match".to_owned()));
        }
        let snapshot = PlacementSnapshot::decode(body).map_err(|error| bad(error.to_string()))?;
        let map = snapshot.map.unwrap_or_default();
        if map.shards.len() != shards || map.shards.iter().any(|placed| placed.members.is_empty()) {
            return Err(bad(format!("it has {} shards, not {shards}", map.shards.len())));
        }
        Ok(Self {
            map,
            applied: (snapshot.index, snapshot.term),
        })
    }
}

/// Records the start of an operation's next phase, and returns that phase as it is stored.
pub(super) fn enter(phases: &mut Vec<PhaseStart>, phase: OperationPhase, bytes: u64, at_ms: u64) -> i32 {
    let bytes = bytes.max(phases.last().map_or(0, |mark| mark.bytes));
    phases.push(PhaseStart {
        phase: phase.into(),
        at_ms,
        bytes,
        ..PhaseStart::default()
    });
    phase.into()
}

/// Returns the freeze limit that a request asks for with `requested` milliseconds, where 0 is the default.
pub(super) fn freeze_limit(requested: u64, default: u64, max: u64) -> Result<u64, Reply> {
    match requested {
        0 => Ok(default),
        _ if (FREEZE_MS_MIN..=max).contains(&requested) => Ok(requested),
        _ => Err(Reply::Invalid(format!(
            "invalid freeze limit of {requested} ms: expected {FREEZE_MS_MIN} to {max}, or 0 for the default of {default}"
        ))),
    }
}
