//! This node's replica of the placement Raft group: its state machine and, on the leader, the reports from other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chat_state::{
    consensus::{Replica, ReplicaError, changes_members},
    env::Clock,
    placement::{self, Machine, Reply},
};
use firedrill_proto::chat::v1::{
    AbortMove, AbortOperationRequest, AbortOperationResponse, AdvanceOperation, ClusterReport, LogEntry, MoveReport,
    OperationPhase, PlacementCommand, PlacementReport, SlotReport, placement_command::Command,
};
use prost::Message as _;

use crate::{
    admin::cluster_monitor::{ClusterMonitor, WARM_UP},
    config::NodeConfig,
    replication::failover::Failover,
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        api::ReplyTo,
        routes::{PLACEMENT, placement_nodes},
    },
};

/// Maximum pending proposals in the placement group.
const PENDING_MAX: usize = 64;

/// The party waiting for the outcome of a command.
#[derive(Debug)]
pub(crate) enum PlacementWaiter {
    Start(ReplyTo),
    Abort(ReplyTo),
    /// The leader itself, advancing an operation or migration.
    Advance(u64),
}

impl PlacementWaiter {
    fn refuse(self, refusal: Refusal) {
        if let Self::Start(to) | Self::Abort(to) = self {
            to.refuse(refusal);
        }
    }
}

/// The local replica of the placement group.
#[derive(Debug)]
pub(crate) struct PlacementReplica {
    node: u64,
    pub(crate) clock: Clock,
    /// All configured nodes.
    pub(crate) peers: BTreeSet<u64>,
    pub(crate) members: Vec<u64>,
    pub(crate) replica: Replica,
    pub(crate) machine: Machine,
    pub(crate) failover: Failover,
    /// Index of the last checkpoint.
    pub(crate) checkpointed: u64,
    /// The term in which this replica leads, as of the last [`PlacementReplica::observe`].
    pub(crate) leader_term: Option<u64>,
    ticket: u64,
    pending: BTreeMap<u64, (u64, PlacementWaiter)>,
    /// The map version that each node last reported.
    known_versions: BTreeMap<u64, u64>,
    /// The latest report on each active operation.
    progress: BTreeMap<u64, MoveReport>,
    /// The index and digest that each operation's new replica reported.
    copies: BTreeMap<u64, (u64, u64)>,
    /// Which nodes are up and which shards they lead.
    pub(crate) monitor: ClusterMonitor,
    /// Each shard leader's latest slot handoff report, with its term.
    pub(crate) slot_reports_by_shard: BTreeMap<u32, (u64, SlotReport)>,
    /// Each node's latest report on the cluster move.
    pub(crate) cluster_reports: BTreeMap<u64, ClusterReport>,
    /// Timer of the cluster move: whether it is frozen, when this leader first saw that, and the time elapsed before
    /// then.
    pub(crate) cluster_move_timer: Option<(bool, Duration, Duration)>,
}

impl PlacementReplica {
    pub(crate) fn new(config: &NodeConfig, replica: Replica, machine: Machine, clock: Clock) -> Self {
        Self {
            node: config.node,
            clock,
            peers: config.peers.keys().copied().collect(),
            members: placement_nodes(config),
            checkpointed: machine.applied().0,
            replica,
            machine,
            failover: Failover::default(),
            leader_term: None,
            ticket: 0,
            pending: BTreeMap::new(),
            known_versions: BTreeMap::new(),
            progress: BTreeMap::new(),
            copies: BTreeMap::new(),
            monitor: ClusterMonitor::default(),
            slot_reports_by_shard: BTreeMap::new(),
            cluster_reports: BTreeMap::new(),
            cluster_move_timer: None,
        }
    }

    pub(crate) fn refusal(&self, reason: Reason, message: impl Into<String>) -> Refusal {
        Refusal {
            leader: Some(self.replica.leader()).filter(|leader| *leader != 0 && *leader != self.node),
            term: self.replica.term(),
            epoch: self.machine.map().epoch,
            ..Refusal::new(reason, message)
        }
    }

    pub(crate) fn refused(&self, reply: Reply) -> Refusal {
        match reply {
            Reply::Invalid(message) => self.refusal(Reason::Invalid, message),
            Reply::Busy(message) => self
                .refusal(Reason::Overloaded, message)
                .with_retry_after(Duration::from_secs(1)),
            Reply::Operation(_) | Reply::Migration(_) | Reply::Slots(_) | Reply::Cluster(_) | Reply::Nothing => {
                self.refusal(Reason::Maybe, "the outcome is unknown")
            }
        }
    }

    /// Checks that a command can be proposed.
    pub(crate) fn admit(&self) -> Answer<()> {
        if self.leader_term.is_none() || self.replica.is_transferring() {
            let message = "this node does not lead the placement group";
            return Err(self.refusal(Reason::NotLeader, message));
        }
        if self.pending.len() >= PENDING_MAX {
            let message = format!("{PENDING_MAX} placement commands are already pending");
            return Err(self.refusal(Reason::Overloaded, message).with_retry_after(RETRY_BUSY));
        }
        Ok(())
    }

    /// Like [`Self::admit`], for an operation that depends on which nodes are up.
    pub(crate) fn admit_warmed_up(&self, now: Duration) -> Answer<()> {
        self.admit()?;
        if !self.monitor.is_warmed_up(now) {
            let message = "this node just became the placement leader and does not yet know which nodes are up";
            return Err(self.refusal(Reason::Overloaded, message).with_retry_after(WARM_UP));
        }
        Ok(())
    }

    /// Proposes to abort `operation` on the leader's own initiative.
    pub(crate) fn give_up(&mut self, operation: u64, reason: String) {
        let abort = Command::Abort(AbortMove { operation, reason });
        self.propose(abort, PlacementWaiter::Advance(operation));
    }

    pub(crate) fn propose(&mut self, command: Command, waiter: PlacementWaiter) {
        self.ticket += 1;
        let command = PlacementCommand {
            proposer: self.node,
            ticket: self.ticket,
            time_ms: self.clock.wall_ms(),
            command: Some(command),
        };
        match self.replica.propose(command.encode_to_vec().into()) {
            Some(index) => drop(self.pending.insert(index, (self.ticket, waiter))),
            None => waiter.refuse(
                self.refusal(Reason::NotLeader, "leadership is changing")
                    .with_retry_after(RETRY_BUSY),
            ),
        }
    }

    /// Aborts an operation.
    pub(crate) fn abort(&mut self, request: AbortOperationRequest, to: ReplyTo) {
        match self.admit() {
            Ok(()) => {
                let abort = AbortMove {
                    operation: request.operation,
                    reason: "aborted by an operator".to_owned(),
                };
                self.propose(Command::Abort(abort), PlacementWaiter::Abort(to));
            }
            Err(refusal) => to.refuse(refusal),
        }
    }

    /// Handles a node's report. Returns whether the node needs the current map or the report must be forwarded to the
    /// leader.
    pub(crate) fn on_report(&mut self, report: &PlacementReport) -> ReportAction {
        let now = self.clock.now();
        if self.leader_term.is_none() {
            let leader = self.replica.leader();
            return match report.version < self.machine.map().version {
                true => ReportAction::SendMap,
                false if leader != 0 && leader != self.node => ReportAction::Forward(leader),
                false => ReportAction::Nothing,
            };
        }
        let known_versions = self.known_versions.entry(report.node).or_default();
        *known_versions = report.version.max(*known_versions);
        self.monitor.on_report(self.machine.map(), report, now);
        self.on_copy_reports(report);
        for moved in &report.moves {
            self.on_move_report(moved);
        }
        self.on_slot_reports(report);
        self.on_cluster_report(report);
        match report.version < self.machine.map().version {
            true => ReportAction::SendMap,
            false => ReportAction::Nothing,
        }
    }

    /// Records the digests of replicas moving to the reporting node, and rechecks the move if the shard leader has
    /// already reported.
    fn on_copy_reports(&mut self, report: &PlacementReport) {
        for copy in &report.copies {
            let mut operations = self.machine.map().operations.iter();
            if !operations.any(|it| it.id == copy.operation && it.to == report.node && placement::is_active(it)) {
                continue;
            }
            let reported = (copy.index, copy.digest);
            if self.copies.insert(copy.operation, reported) != Some(reported)
                && let Some(leader_report) = self.progress.get(&copy.operation).cloned()
            {
                self.on_move_report(&leader_report);
            }
        }
    }

    fn on_move_report(&mut self, report: &MoveReport) {
        let mut operations = self.machine.map().operations.iter();
        let Some(operation) = operations.find(|it| it.id == report.operation) else {
            return;
        };
        if !placement::is_active(operation) {
            return;
        }
        let before = self.progress.get(&operation.id).map_or(0, |before| before.term);
        if report.term < before {
            return;
        }
        let (id, from) = (operation.id, operation.phase);
        let catching_up = operation.phase() == OperationPhase::CatchUp;
        let compares = catching_up && report.compared != 0;
        let copy = self
            .copies
            .get(&id)
            .filter(|(index, _)| compares && *index == report.compared);
        let reached = placement::phase_complete(operation, report) && (copy.is_some() || !compares);
        let (compared, digest_target) = copy.copied().unwrap_or_default();
        let digest_source = if compared == 0 { 0 } else { report.digest };
        if digest_source != digest_target {
            tracing::error!(
                operation = id,
                shard = operation.shard,
                to = operation.to,
                compared,
                "the new replica's state differs from the shard leader's"
            );
        }
        self.progress.insert(id, report.clone());
        if self.is_busy(id) || self.admit().is_err() {
            return;
        }
        if reached {
            let advance = AdvanceOperation {
                operation: id,
                from,
                term: report.term,
                bytes: report.bytes,
                compared,
                digest_source,
                digest_target,
            };
            self.propose(Command::Advance(advance), PlacementWaiter::Advance(id));
        } else if catching_up && !report.failed.is_empty() {
            self.give_up(id, report.failed.clone());
        }
    }

    /// Returns whether a command that advances this operation or migration is pending.
    pub(crate) fn is_busy(&self, id: u64) -> bool {
        let mut waiter = self.pending.values();
        waiter.any(|(_, waiter)| matches!(waiter, PlacementWaiter::Advance(it) if *it == id))
    }

    /// Returns the nodes among `others` that are not known to have the newest map.
    pub(crate) fn nodes_with_stale_map(&self, others: impl Iterator<Item = u64>) -> Vec<u64> {
        let version = self.machine.map().version;
        others
            .filter(|node| {
                self.known_versions
                    .get(node)
                    .is_none_or(|known_versions| *known_versions < version)
            })
            .collect()
    }

    /// Returns the shard leader's latest report on an operation.
    pub(crate) fn progress(&self, operation: u64) -> Option<MoveReport> {
        self.progress
            .get(&operation)
            .filter(|_| self.leader_term.is_some())
            .cloned()
    }

    /// Applies committed entries and replies to their waiters.
    pub(crate) fn apply(&mut self, entries: &[LogEntry]) -> Result<(), ReplicaError> {
        for entry in entries {
            self.replica.apply_membership(entry)?;
            // An empty entry starts a term. An entry that does not decode comes from another version, and is a no-op on
            // every node of this version.
            let command = match entry.data.is_empty() || changes_members(entry) {
                true => None,
                false => PlacementCommand::decode(entry.data.clone()).ok(),
            };
            let ours = command.as_ref().map(|command| (command.proposer, command.ticket));
            let reply = self.machine.apply(entry.index, entry.term, command);
            if let Some((ticket, waiter)) = self.pending.remove(&entry.index) {
                match ours == Some((self.node, ticket)) {
                    true => self.answer(waiter, reply),
                    false => waiter
                        .refuse(self.refusal(Reason::Maybe, "the proposal was overwritten by another leader's entry")),
                }
            }
        }
        let active: Vec<u64> = self
            .machine
            .map()
            .operations
            .iter()
            .filter(|it| placement::is_active(it))
            .map(|it| it.id)
            .collect();
        self.progress.retain(|operation, _| active.contains(operation));
        self.copies.retain(|operation, _| active.contains(operation));
        Ok(())
    }

    fn answer(&self, waiter: PlacementWaiter, reply: Reply) {
        let aborted = |to: ReplyTo, phase| to.send(Ok(AbortOperationResponse { phase }));
        match (waiter, reply) {
            (PlacementWaiter::Start(to), reply) => self.reply_started(to, reply),
            (PlacementWaiter::Abort(to), Reply::Migration(it)) => aborted(to, it.phase),
            (PlacementWaiter::Abort(to), Reply::Cluster(it)) => aborted(to, it.phase),
            (PlacementWaiter::Abort(to), Reply::Slots(it)) => aborted(to, it.phase),
            (PlacementWaiter::Abort(to), Reply::Operation(it)) => aborted(to, it.phase),
            (PlacementWaiter::Advance(_), _) => {}
            (waiter, reply) => waiter.refuse(self.refused(reply)),
        }
    }

    /// Processes a gain or loss of leadership. Returns whether there was one.
    pub(crate) fn observe(&mut self) -> bool {
        let leads = self.replica.is_leader().then(|| self.replica.term());
        if leads == self.leader_term {
            return false;
        }
        self.known_versions.clear();
        self.progress.clear();
        self.copies.clear();
        self.slot_reports_by_shard.clear();
        self.cluster_reports.clear();
        self.cluster_move_timer = None;
        self.monitor = ClusterMonitor::new(self.clock.now());
        let maybe = self.refusal(Reason::Maybe, "leadership was lost before the outcome was known");
        for (_, (_, waiter)) in std::mem::take(&mut self.pending) {
            waiter.refuse(maybe.clone());
        }
        self.leader_term = leads;
        if let Some(term) = leads {
            tracing::info!(shard = PLACEMENT, term, "became placement leader");
        }
        true
    }
}

/// What to do after a node's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportAction {
    /// Nothing.
    Nothing,
    /// Send the newest map to the node.
    SendMap,
    /// Forward the report to this leader.
    Forward(u64),
}

/// What a valid request for an operation leads to.
pub(crate) enum Start {
    /// This command begins the operation.
    Propose(Command),
    /// The same operation is already running under this id.
    Running(u64),
}
