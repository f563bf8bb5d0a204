//! The placement leader's reconciliation loop for migrations: it compares the map with each goal and proposes the next
//! step. Its only local state is node reports and timers, which a new leader rebuilds.

use std::time::Duration;

use chat_state::placement::{self, Layout, NextMove, Obstacle, PlannedMoves, Reply};
use firedrill_proto::chat::v1::{
    AbortMove, AdvanceMigration, BeginMigration, BeginMove, Migration, MigrationGoal, OperationPhase, PlacementCommand,
    PlacementNode, SetNodeZones, StartOperationRequest, StartOperationResponse, Throttle, migration_goal::Goal,
    placement_command::Command, start_operation_request::Operation,
};

use crate::{
    admin::placement_replica::{PlacementReplica, PlacementWaiter, Start},
    serving::{
        answer::{Answer, Reason},
        api::ReplyTo,
    },
};

/// Maximum time that nodes get to transfer their leaderships before their replicas are moved anyway.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a migration may be blocked before it is aborted.
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Minimum throttle, in bytes per second. Below it, a snapshot would take impractically long.
const THROTTLE_MIN: u64 = 1024;

/// Returns the nodes that a goal names.
fn named_nodes(goal: &Goal) -> Vec<u64> {
    match goal {
        Goal::MoveShards(it) => {
            let places = it.to.iter().chain(&it.from);
            places.flat_map(|place| place.nodes.clone()).collect()
        }
        Goal::DrainNodes(it) => it.nodes.clone(),
        Goal::AddNodes(it) => it.nodes.clone(),
        Goal::RemoveNodes(it) => it.nodes.clone(),
        Goal::MoveLeader(it) => vec![it.to],
        Goal::RollOut(it) => it.stages.iter().flat_map(|stage| stage.nodes.clone()).collect(),
        _ => Vec::new(),
    }
}

impl PlacementReplica {
    /// Starts an operation.
    pub(crate) fn start(&mut self, request: StartOperationRequest, now: Duration, to: ReplyTo) {
        let throttle = request.throttle.unwrap_or_default();
        let begun = match request.operation {
            _ if (1..THROTTLE_MIN).contains(&throttle.bytes_per_second) => {
                let requested = throttle.bytes_per_second;
                let message = format!(
                    "a throttle of {requested} bytes per second is too low: use at least {THROTTLE_MIN}, or 0 for no \
                 limit"
                );
                Err(self.refusal(Reason::Invalid, message))
            }
            Some(Operation::MoveReplica(requested)) => {
                let begin = BeginMove {
                    shard: requested.shard,
                    from: requested.from,
                    to: requested.to,
                    migration: 0,
                    bytes_per_second: throttle.bytes_per_second,
                };
                self.start_move(&begin)
            }
            Some(Operation::SplitShard(requested)) => self.start_slots(&requested, throttle),
            Some(Operation::MoveCluster(requested)) => self.start_cluster(requested, throttle, now),
            Some(Operation::Migration(goal)) => self.start_migration(goal, throttle, now),
            None => Err(self.refusal(Reason::Invalid, "the request names no operation")),
        };
        match begun {
            Ok(Start::Propose(command)) => self.propose(command, PlacementWaiter::Start(to)),
            Ok(Start::Running(operation)) => to.send(Ok(StartOperationResponse { operation })),
            Err(refusal) => to.refuse(refusal),
        }
    }

    fn start_move(&self, begin: &BeginMove) -> Answer<Start> {
        self.admit()?;
        let active = self.machine.check(begin).map_err(|reply| self.refused(reply))?;
        Ok(active.map_or(Start::Propose(Command::Begin(*begin)), |it| Start::Running(it.id)))
    }

    fn start_migration(&self, requested: MigrationGoal, throttle: Throttle, now: Duration) -> Answer<Start> {
        self.admit_warmed_up(now)?;
        let invalid = |message: String| Err(self.refusal(Reason::Invalid, message));
        let nodes = match self.machine.check_migration(&requested) {
            Ok(Ok(active)) => {
                return Ok(Start::Running(active.id));
            }
            Ok(Err(nodes)) => nodes,
            Err(reply) => return Err(self.refused(reply)),
        };
        let Some(goal) = &requested.goal else {
            return invalid("the migration names no goal".to_owned());
        };
        if let Some(unknown) = named_nodes(goal).iter().find(|node| !self.peers.contains(node)) {
            return invalid(format!("node {unknown} is not in this cluster"));
        }
        if let Goal::RollOut(it) = goal {
            return self.start_roll_out(it, now);
        }
        if let (Goal::RemoveNodes(_), Some(member)) = (goal, nodes.iter().find(|node| self.members.contains(node))) {
            let members = &self.members;
            return invalid(format!(
                "node {member} is a member of the placement group, which would lose one of its {} votes: nodes \
                 {members:?} cannot be removed",
                members.len()
            ));
        }
        if let (Goal::AddNodes(_), Some(silent)) = (goal, nodes.iter().find(|node| !self.monitor.is_up(**node, now))) {
            return invalid(format!("node {silent} has not reported recently: start it first"));
        }
        let moves = self
            .plan(&requested, goal, &nodes, now)
            .map_err(|obstacle| self.refusal(Reason::Invalid, obstacle.to_string()))?;
        if moves.replicas == 0 && matches!(goal, Goal::MoveShards(_)) {
            return invalid("the shards are already in place: there is nothing to move".to_owned());
        }
        let first = match goal {
            Goal::SpreadLeaders(_) | Goal::MoveLeader(_) => moves.leaders,
            _ => moves.replicas,
        };
        Ok(Start::Propose(Command::BeginMigration(BeginMigration {
            goal: Some(requested),
            throttle: Some(throttle),
            items_total: first as u64,
            restarts: Vec::new(),
        })))
    }

    fn plan(
        &self,
        requested: &MigrationGoal,
        goal: &Goal,
        nodes: &[u64],
        now: Duration,
    ) -> Result<PlannedMoves, Obstacle> {
        let mut trial = self.machine.clone();
        let begin = BeginMigration {
            goal: Some(requested.clone()),
            ..BeginMigration::default()
        };
        let command = PlacementCommand {
            command: Some(Command::BeginMigration(begin)),
            ..Default::default()
        };
        let (index, term) = trial.applied();
        trial.apply(index + 1, term, Some(command));
        let is_up = |node: u64| self.monitor.is_up(node, now);
        placement::plan_migration(trial.map(), goal, nodes, &self.monitor.leaders(now), &is_up)
    }

    /// Proposes the next command of each migration. At most one command per migration is pending.
    pub(crate) fn drive(&mut self, now: Duration) {
        if self.admit().is_err() || !self.monitor.is_warmed_up(now) {
            return;
        }
        let zones = std::mem::take(&mut self.monitor.zones);
        if !zones.is_empty() {
            let node = |(node, zone)| PlacementNode { node, zone, state: 0 };
            let nodes = zones.into_iter().map(node).collect();
            self.propose(Command::SetZones(SetNodeZones { nodes }), PlacementWaiter::Advance(0));
        }
        self.monitor.prune(self.machine.map());
        self.drive_cluster(now);
        let migrations = self.machine.map().migrations.iter();
        let active: Vec<Migration> = migrations
            .filter(|it| placement::migration_is_active(it))
            .cloned()
            .collect();
        for migration in active {
            // A migration with active moves is not stuck, and its pause between stages has not begun.
            if placement::children(self.machine.map(), migration.id).next().is_some() {
                self.monitor.progressed_at.insert(migration.id, now);
            }
            if self.is_busy(migration.id) || self.admit().is_err() {
                continue;
            }
            let idle = self.monitor.time_in_phase(&migration, now);
            let next_command = self.next_command(&migration, idle, now);
            match next_command.and_then(|command| self.precheck(command)) {
                Ok(Some(command)) => {
                    self.monitor.waits.remove(&migration.id);
                    self.monitor.progressed_at.insert(migration.id, now);
                    self.propose(command, PlacementWaiter::Advance(migration.id));
                }
                Ok(None) => {}
                Err(obstacle) => {
                    let since = *self.monitor.progressed_at.entry(migration.id).or_insert(now);
                    let reason = obstacle.to_string();
                    if now.saturating_sub(since) >= STUCK_TIMEOUT {
                        self.give_up(migration.id, format!("no progress for {STUCK_TIMEOUT:?}: {reason}"));
                    }
                    self.monitor.waits.insert(migration.id, reason);
                }
            }
        }
    }

    /// Checks a command against the current state. A command that would be rejected becomes an obstacle, so that it is
    /// not proposed repeatedly.
    fn precheck(&self, command: Option<Command>) -> Result<Option<Command>, Obstacle> {
        let Some(command) = command else { return Ok(None) };
        match self.machine.dry_run(&command) {
            Reply::Operation(_) | Reply::Migration(_) | Reply::Slots(_) | Reply::Cluster(_) => Ok(Some(command)),
            Reply::Busy(why) | Reply::Invalid(why) => Err(Obstacle(why)),
            Reply::Nothing => Err(Obstacle(
                "the next step is not possible in the current state".to_owned(),
            )),
        }
    }

    /// Returns a migration's next command. An error is an obstacle, which aborts the migration if it persists.
    fn next_command(
        &mut self,
        migration: &Migration,
        idle: Duration,
        now: Duration,
    ) -> Result<Option<Command>, Obstacle> {
        let (id, phase) = (migration.id, migration.phase());
        let Some(goal) = placement::goal(migration) else {
            return Ok(None);
        };
        if migration.failures > placement::FAILURES_MAX && phase != OperationPhase::Aborting {
            let aborted = self.machine.map().operations.iter().rev();
            let last = aborted.filter(|it| it.migration == id && !it.reason.is_empty());
            let last = last
                .map(|it| it.reason.as_str())
                .next()
                .unwrap_or("a leader transfer failed");
            return Ok(Some(Command::Abort(AbortMove {
                operation: id,
                reason: format!(
                    "{} of its moves were aborted, most recently: {last}",
                    migration.failures
                ),
            })));
        }
        let advance = |items_added: usize| {
            Ok(Some(Command::AdvanceMigration(AdvanceMigration {
                migration: id,
                from: phase.into(),
                stage: migration.stage,
                items_added: items_added as u64,
            })))
        };
        match phase {
            OperationPhase::HandOver => {
                let mut nodes = migration.nodes.iter();
                let quiet = nodes.all(|node| self.monitor.leads_nothing(*node, migration.start_version, now));
                match quiet || idle >= LEADER_TRANSFER_TIMEOUT {
                    true => advance(0),
                    false => Ok(None),
                }
            }
            OperationPhase::MoveReplicas => {
                let active = placement::children(self.machine.map(), id).count();
                let is_up = |node: u64| self.monitor.is_up(node, now);
                if active >= placement::moves_max(migration) as usize {
                    return Ok(None);
                }
                let stages = u64::from(placement::stages(migration));
                let quota = migration.items_total.div_ceil(stages) * u64::from(migration.stage);
                let last = u64::from(migration.stage) == stages;
                if !last && migration.items_done + active as u64 >= quota {
                    let pause = match goal {
                        Goal::ReturnZone(it) => Duration::from_millis(it.pause_ms),
                        _ => Duration::ZERO,
                    };
                    let progressed_at = self.monitor.progressed_at.get(&id).copied().unwrap_or(now);
                    let pause_over = now.saturating_sub(progressed_at) >= pause;
                    return if active == 0 && pause_over {
                        advance(0)
                    } else {
                        Ok(None)
                    };
                }
                let layout = Layout::of(self.machine.map());
                match placement::next_relocation(self.machine.map(), &layout, goal, &migration.nodes, &is_up)? {
                    NextMove::Move(it) => Ok(Some(Command::Begin(BeginMove {
                        shard: it.shard,
                        from: it.from,
                        to: it.to,
                        migration: id,
                        bytes_per_second: placement::bytes_per_second(migration),
                    }))),
                    NextMove::Wait => Ok(None),
                    NextMove::Nothing if active > 0 => Ok(None),
                    NextMove::Nothing => advance(0),
                }
            }
            OperationPhase::MoveLeaders => self.next_leader_command(migration, goal, now),
            OperationPhase::RestartNodes | OperationPhase::Settle => match goal {
                Goal::RollOut(it) => Ok(self.next_roll_out_command(migration, it, now)),
                _ => Ok(None),
            },
            OperationPhase::Aborting => {
                let mut children = placement::children(self.machine.map(), id);
                let early = |phase| matches!(phase, OperationPhase::AddLearner | OperationPhase::CatchUp);
                match children.find(|it| early(it.phase())) {
                    Some(child) => Ok(Some(Command::Abort(AbortMove {
                        operation: child.id,
                        reason: format!("operation {id} was aborted: {}", migration.reason),
                    }))),
                    None if placement::children(self.machine.map(), id).next().is_some() => Ok(None),
                    None => advance(0),
                }
            }
            _ => Ok(None),
        }
    }

    /// Replies to the caller that started an operation.
    pub(crate) fn reply_started(&self, to: ReplyTo, reply: Reply) {
        let operation = match reply {
            Reply::Operation(it) => it.id,
            Reply::Migration(it) => it.id,
            Reply::Slots(it) => it.id,
            Reply::Cluster(it) => it.id,
            reply => return to.refuse(self.refused(reply)),
        };
        to.send(Ok(StartOperationResponse { operation }));
    }
}
