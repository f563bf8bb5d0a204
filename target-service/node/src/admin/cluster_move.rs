//! A node's part in moving the whole cluster to a successor cluster.
//!
//! A shard leader proposes the freeze or resume that the map requires. A writer copies its shards. Once the successor
//! has taken over, every node redirects callers to it. The placement leader advances the move from the nodes' reports.

use std::time::Duration;

use chat_state::{
    backup::{Manifest, Successor, WriterError},
    injected_bug::InjectedBug,
    placement::{self, ClusterNext},
};
use firedrill_proto::chat::v1::{
    AbortMove, AdvanceCluster, BackupAction, BackupPhase, BackupRequest, ClusterMove, ClusterReport, MoveCluster,
    OperationPhase, PlacementReport, RetireCommand, Route, RoutesResponse, ShardDigest, Throttle,
    cluster_report::Stage, command, placement_command::Command as Decision,
};

use crate::{
    admin::{
        backup_state::Backups,
        placement_replica::{PlacementReplica, PlacementWaiter as Decided, Start},
        restore::epoch_after_restore,
    },
    error::NodeError,
    replication::replicas::Replicas,
    serving::{
        answer::{Answer, Reason, Refusal},
        shard_map::ShardMap,
        waiters::Waiter,
    },
    state::Node,
};

/// Ticks between attempts to start a copy.
const COPY_RETRY_TICKS: u64 = 64;

/// Maximum time for all writers to reach the following phase.
const COPY_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Bytes of state hashed per tick. Late ticks run back to back, and together they must take less time than peers wait
/// for a heartbeat.
const CONTENT_STEP_BYTES: usize = 4 << 20;

/// First protocol version that supports cluster moves.
const CLUSTER_MOVE_VERSION: u32 = 2;

/// Returns the certificate of a move that can no longer be aborted.
pub(crate) fn successor(it: &ClusterMove) -> Successor {
    let mut initial_members: Vec<u64> = it.nodes.iter().map(|it| it.node).collect();
    initial_members.sort_unstable();
    Successor {
        operation: it.id,
        cluster: it.cluster.clone(),
        initial_members,
        digests: it.digests.iter().map(|sum| (sum.shard, sum.digest)).collect(),
    }
}

/// Returns the backup id, and directory name, of a move's copies.
fn copy_id(operation: u64) -> String {
    format!("move-{operation}")
}

/// Returns whether a backup is this move's copy. An operator's backup may have the same id.
fn is_copy(it: &ClusterMove, id: &str, attempt: u64) -> bool {
    id == copy_id(it.id) && attempt == it.id
}

/// Returns how long the move has been frozen at wall-clock time `wall_ms`.
fn frozen_for(it: &ClusterMove, wall_ms: u64) -> Duration {
    let mut marks = it.phases.iter();
    let froze = marks.find(|mark| mark.phase() == OperationPhase::Freeze);
    froze.map_or(Duration::ZERO, |mark| {
        Duration::from_millis(wall_ms.saturating_sub(mark.at_ms))
    })
}

impl ShardMap {
    /// Returns the refusal that redirects a caller to the successor.
    pub(crate) fn redirect_to_successor(&self, it: &ClusterMove, shard: u32) -> Refusal {
        let (name, nodes) = (&it.cluster, it.nodes.iter().map(|it| it.address.as_str()));
        let nodes = nodes.collect::<Vec<_>>().join(", ");
        Refusal {
            shard: Some(shard),
            epoch: epoch_after_restore(self.map.epoch),
            ..Refusal::new(
                Reason::StaleRoute,
                format!("cluster {name:?} has replaced this one: refresh the routes or connect to {nodes}"),
            )
        }
    }

    /// Returns routes that point to the successor's nodes, which know the actual placement.
    pub(crate) fn successor_routes(&self, it: &ClusterMove) -> RoutesResponse {
        let nodes: Vec<u64> = it.nodes.iter().map(|it| it.node).collect();
        let routes = (0..self.routes.shards()).map(|shard| Route {
            shard,
            nodes: nodes.clone(),
            leader: 0,
        });
        RoutesResponse {
            epoch: epoch_after_restore(self.map.epoch),
            shards: self.routes.shards(),
            routes: routes.collect(),
            slots: self.map.slots.clone(),
            successor: it.nodes.clone(),
        }
    }
}

impl Node {
    /// Performs one tick of work for a cluster move.
    pub(crate) fn drive_cluster(&mut self) -> Result<(), NodeError> {
        let Some(it) = self.shard_map.map.cluster_move.clone() else {
            return Ok(());
        };
        let stops = placement::must_retire(&it);
        let stops = match it.phase() {
            OperationPhase::Done if self.config.inject_bug.has(InjectedBug::ServeAfterMove) => Some(false),
            _ => stops,
        };
        let is_writer = it.writers.contains(&self.config.node);
        let (mut changed, mut may_hash) = (false, true);
        for (&id, shard) in &mut self.replicas.shards {
            let (retired, served_on) = (shard.machine.retired(), shard.machine.last_aborted_move());
            // A version 1 log has no `Retire` command, so such a shard never froze.
            let requested = shard.machine.version() >= CLUSTER_MOVE_VERSION
                && served_on < it.id
                && stops.is_some_and(|stops| !stops || retired != it.id);
            let busy = shard.pending.values().any(|it| matches!(it.waiting, Waiter::Retire));
            if requested && !busy && shard.leader_term.is_some() && !shard.replica.is_transferring() {
                let keep_serving = stops == Some(false);
                tracing::info!(
                    shard = id,
                    operation = it.id,
                    keep_serving,
                    "proposing cluster move step"
                );
                let retire = command::Command::Retire(RetireCommand {
                    operation: it.id,
                    keep_serving,
                });
                let retire = self.proposer.command(retire);
                shard.propose(retire, Waiter::Retire);
            }
            shard
                .frozen_hasher
                .take_if(|(operation, _)| *operation != it.id || retired != it.id);
            // Hash the frozen state once on each node that needs the digest. Large states are hashed one at a time, so
            // that the node keeps sending heartbeats.
            let known = shard.frozen_digest.is_some_and(|(operation, _)| operation == it.id);
            if may_hash && retired == it.id && !known && (is_writer || shard.leader_term.is_some()) {
                let failed = |source| NodeError::Chat { shard: id, source };
                let mut hasher = match shard.frozen_hasher.take() {
                    Some((_, hasher)) => hasher,
                    None => Box::new(shard.machine.begin_content_digest().map_err(failed)?),
                };
                match hasher.step(CONTENT_STEP_BYTES).map_err(failed)? {
                    Some(content) => {
                        shard.frozen_digest = Some((it.id, content));
                        changed = true;
                    }
                    None => shard.frozen_hasher = Some((it.id, hasher)),
                }
                may_hash = shard.frozen_hasher.is_none();
            }
        }
        let before = self.backups.copy_stage(&it, &self.replicas);
        self.backups
            .copy_cluster(&it, is_writer, &self.replicas, &self.shard_map, self.ticks);
        if changed || self.backups.copy_stage(&it, &self.replicas) != before {
            self.report();
        }
        Ok(())
    }
}

impl Backups {
    /// Starts, finishes or aborts this node's copy.
    fn copy_cluster(
        &mut self,
        it: &ClusterMove,
        is_writer: bool,
        replicas: &Replicas,
        shard_map: &ShardMap,
        ticks: u64,
    ) {
        let status = self.status();
        let status = status.filter(|status| is_copy(it, &status.id, status.attempt));
        let phase = status.map(|status| status.phase());
        let in_progress = matches!(phase, Some(BackupPhase::Copying | BackupPhase::Following));
        let wanted = is_writer
            && matches!(
                it.phase(),
                OperationPhase::Copy | OperationPhase::Freeze | OperationPhase::Drain | OperationPhase::Certify
            );
        if !wanted {
            // The error must not carry over to the next move.
            self.refused = None;
            if in_progress {
                let why = "the cluster move ended or has other writers";
                self.record_outcome(Err(WriterError::Aborted(why.to_owned())));
            }
            return;
        }
        if let Some(writer) = self.running.as_mut().filter(|_| in_progress) {
            writer.extend_wait(self.clock.now());
        }
        let retry = phase == Some(BackupPhase::Failed) && ticks.is_multiple_of(COPY_RETRY_TICKS);
        if phase.is_none() || retry {
            self.begin_copy(it, copy_id(it.id), replicas, shard_map);
        }
        if it.phase() == OperationPhase::Certify
            && let Some(writer) = self.running.as_mut().filter(|_| in_progress)
        {
            writer.finish([]);
        }
    }

    fn begin_copy(&mut self, it: &ClusterMove, id: String, replicas: &Replicas, shard_map: &ShardMap) {
        // This node may have finished the copy before a restart.
        if let Ok(Some(disk)) = &self.disk
            && let Ok(found) = Manifest::read(&**disk, &id)
            && found.successor == Some(successor(it))
        {
            return self.record_existing(&found);
        }
        let request = BackupRequest {
            action: BackupAction::BackupStart.into(),
            id,
            hold: true,
            at_least: Vec::new(),
            attempt: it.id,
            bytes_per_second: it.bytes_per_second,
        };
        self.refused = match self.begin(&request, replicas, shard_map) {
            // Other refusals are transient and are retried.
            Err(refusal) if refusal.reason == Reason::Invalid => Some(refusal.message),
            _ => None,
        };
    }

    fn copy_stage(&self, it: &ClusterMove, replicas: &Replicas) -> Stage {
        let stopped = |shard: u32| {
            let stopped = replicas.shards.get(&shard).and_then(|shard| shard.frozen_digest);
            stopped.is_some_and(|(operation, _)| operation == it.id)
        };
        let running = self.running.as_ref();
        if let Some(writer) = running.filter(|writer| is_copy(it, writer.id(), writer.attempt())) {
            return match writer.is_caught_up() {
                true if writer.shards().all(stopped) => Stage::Drained,
                _ if writer.phase() == chat_state::backup::Phase::Following => Stage::Following,
                _ => Stage::Unspecified,
            };
        }
        let last = self.status();
        let last = last.filter(|status| is_copy(it, &status.id, status.attempt));
        match last.map(|status| status.phase()) {
            Some(BackupPhase::Finished) => Stage::Certified,
            _ => Stage::Unspecified,
        }
    }

    /// Returns this node's report on the active move.
    pub(crate) fn cluster_report(&self, replicas: &Replicas, shard_map: &ShardMap) -> Option<ClusterReport> {
        let it = placement::moving_cluster(&shard_map.map)?;
        let shards = || replicas.shards.iter().map(|(id, shard)| (*id, shard));
        let stopped = shards().filter_map(|(id, shard)| {
            let (operation, digest) = shard.frozen_digest?;
            (operation == it.id).then_some(ShardDigest { shard: id, digest })
        });
        let old =
            shards().find(|(_, shard)| shard.leader_term.is_some() && shard.machine.version() < CLUSTER_MOVE_VERSION);
        let old = old.map(|(id, shard)| {
            let version = shard.machine.version();
            format!(
                "shard {id} uses protocol version {version}, which does not support cluster moves: upgrade its \
                 nodes first"
            )
        });
        let refused = self.refused.as_ref();
        let refused = refused.map(|why| format!("node {}: {why}", self.config.node));
        Some(ClusterReport {
            operation: it.id,
            stopped: stopped.collect(),
            keep_serving: shards()
                .filter(|(_, shard)| {
                    let never_stopped = shard.leader_term.is_some() && shard.machine.version() < CLUSTER_MOVE_VERSION;
                    shard.machine.last_aborted_move() >= it.id || never_stopped
                })
                .map(|(id, _)| id)
                .collect(),
            copy: self.copy_stage(it, replicas).into(),
            bytes: match self.status() {
                Some(status) if is_copy(it, &status.id, status.attempt) => status.bytes,
                _ => 0,
            },
            failed: old.or(refused).unwrap_or_default(),
        })
    }
}

impl PlacementReplica {
    /// Starts a cluster move.
    pub(crate) fn start_cluster(&self, requested: MoveCluster, throttle: Throttle, now: Duration) -> Answer<Start> {
        self.admit_warmed_up(now)?;
        let requested = ClusterMove {
            cluster: requested.cluster,
            nodes: requested.nodes,
            freeze_ms_max: requested.freeze_ms_max,
            bytes_per_second: throttle.bytes_per_second,
            ..ClusterMove::default()
        };
        let invalid = |message: String| Err(self.refusal(Reason::Invalid, message));
        if let Some(it) = requested.nodes.iter().find(|it| self.members.contains(&it.node)) {
            return invalid(format!(
                "node {} is a member of this cluster's placement group",
                it.node
            ));
        }
        let known = self
            .machine
            .check_cluster(&requested)
            .map_err(|reply| self.refused(reply))?;
        if let Some(known) = known {
            return Ok(Start::Running(known.id));
        }
        let map = self.machine.map();
        let writers = match placement::writers(map, &|node| self.monitor.is_up(node, now)) {
            Ok(writers) => writers,
            Err(shard) => return invalid(format!("no node that holds shard {shard} has reported recently")),
        };
        Ok(Start::Propose(Decision::BeginCluster(ClusterMove {
            writers,
            ..requested
        })))
    }

    /// Records a node's report on the active move and advances the move if possible.
    pub(crate) fn on_cluster_report(&mut self, report: &PlacementReport) {
        if let Some(cluster) = &report.cluster {
            self.cluster_reports.insert(report.node, cluster.clone());
        }
        let map = self.machine.map();
        let Some(it) = placement::moving_cluster(map) else {
            return;
        };
        let (id, shards) = (it.id, u32::try_from(map.shards.len()).unwrap_or(u32::MAX));
        if self.is_busy(id) || self.admit().is_err() {
            return;
        }
        let decision = match placement::next_for_cluster(it, shards, &self.cluster_reports) {
            ClusterNext::Wait => return,
            ClusterNext::Advance(advance) => Decision::AdvanceCluster(advance),
            ClusterNext::Abort(reason) => Decision::Abort(AbortMove { operation: id, reason }),
        };
        self.propose(decision, Decided::Advance(id));
    }

    /// Replaces writers that are down, and aborts a move that takes too long.
    pub(crate) fn drive_cluster(&mut self, now: Duration) {
        let Some(it) = placement::moving_cluster(self.machine.map()).cloned() else {
            self.cluster_move_timer = None;
            return;
        };
        let frozen = matches!(it.phase(), OperationPhase::Freeze | OperationPhase::Drain);
        let (since, before) = match self.cluster_move_timer {
            Some((was, since, before)) if was == frozen => (since, before),
            // Include the time frozen under the previous leader. This is the only place where wall clocks are compared.
            None if frozen => (now, frozen_for(&it, self.clock.wall_ms())),
            _ => (now, Duration::ZERO),
        };
        self.cluster_move_timer = Some((frozen, since, before));
        if self.is_busy(it.id) || it.phase() == OperationPhase::Aborting {
            return;
        }
        let timeout = match frozen {
            true => Duration::from_millis(it.freeze_ms_max),
            false => COPY_TIMEOUT,
        };
        if before + now.saturating_sub(since) >= timeout && it.phase() != OperationPhase::Certify {
            let what = if frozen {
                "the freeze lasted"
            } else {
                "the copy ran for"
            };
            return self.give_up(it.id, format!("{what} {timeout:?} without completing"));
        }
        let up = |node: u64| self.monitor.is_up(node, now);
        if it.writers.iter().all(|node| up(*node)) {
            return;
        }
        if let Ok(writers) = placement::writers(self.machine.map(), &up) {
            tracing::info!(operation = it.id, ?writers, "reassigning cluster copy writers");
            let advance = AdvanceCluster {
                operation: it.id,
                from: it.phase,
                writers,
                ..AdvanceCluster::default()
            };
            self.propose(Decision::AdvanceCluster(advance), Decided::Advance(it.id));
        }
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::PhaseStart;

    use super::*;

    #[test]
    fn freeze_duration_survives_leader_change() {
        let mark = |phase: OperationPhase, at_ms| PhaseStart {
            phase: phase.into(),
            at_ms,
            ..PhaseStart::default()
        };
        let mut it = ClusterMove {
            phases: vec![mark(OperationPhase::Copy, 1000)],
            ..ClusterMove::default()
        };
        assert_eq!(frozen_for(&it, 90_000), Duration::ZERO);
        it.phases.push(mark(OperationPhase::Freeze, 60_000));
        it.phases.push(mark(OperationPhase::Drain, 70_000));
        assert_eq!(frozen_for(&it, 90_000), Duration::from_secs(30));
        // A leader whose clock is behind.
        assert_eq!(frozen_for(&it, 50_000), Duration::ZERO);
    }
}
