//! Adopts, persists and acts on the shard map. A node starts replicas that are newly assigned to it and removes those
//! that no longer are. The leader of a moving shard changes its membership step by step and reports progress.

use std::{collections::BTreeSet, time::Duration};

use chat_state::consensus::Change;
use chat_state::{
    injected_bug::InjectedBug,
    placement::{self, Step},
};
use firedrill_proto::chat::v1::{
    CompareCopyCommand, LedShard, Migration, MigrationStatus, MoveReport, OperationPhase, OperationStatus,
    PlacementMap, PlacementOperation, PlacementReport, PlacementStatus, StartOperationRequest, command,
    peer_message::Message, start_operation_request::Operation,
};

use crate::{
    admin::placement_replica::ReportAction,
    error::NodeError,
    replication::{catch_up::CatchUp, peer_state::Peers, replicas::Replicas},
    serving::{
        answer::{Reason, Refusal},
        api::ReplyTo,
        routes::{PLACEMENT, placement_nodes},
        shard_map::ShardMap,
        waiters::Waiter,
    },
    startup::recover,
    state::Node,
};

/// Ticks between reports on moving shards, and between map pushes to a node that has not confirmed.
pub(crate) const REPORT_TICKS: u64 = 5;

impl Node {
    /// Adopts `map` if it is newer than the current one.
    pub(crate) fn adopt_map(&mut self, map: PlacementMap, now: Duration) -> Result<(), NodeError> {
        if map.version <= self.shard_map.map.version {
            return Ok(());
        }
        // Persist the map before acting on it, so that a restart cannot revive a removed replica.
        recover::save_map(&*self.replicas.disk, &map)?;
        tracing::info!(version = map.version, epoch = map.epoch, "adopted a newer shard map");
        self.shard_map.replace(map);
        for id in 0..self.shard_map.routes.shards() {
            let (held, holds) = (
                self.replicas.shards.contains_key(&id),
                placement::holds(&self.shard_map.map, id, self.config.node),
            );
            let is_quarantined = self.replicas.quarantined.contains_key(&id);
            if holds && !held && !is_quarantined {
                self.replicas.start_shard(id, now, &self.shard_map)?;
            } else if (held || is_quarantined) && !holds {
                self.remove_shard(id)?;
            }
        }
        for shard in self.replicas.shards.values_mut() {
            shard.epoch = self.shard_map.map.epoch;
        }
        self.report();
        Ok(())
    }

    /// Deletes the local replica after the shard's membership has dropped it. Waiting callers are redirected.
    fn remove_shard(&mut self, id: u32) -> Result<(), NodeError> {
        if self.config.inject_bug.has(InjectedBug::ServeAfterRemoval) {
            return Ok(());
        }
        tracing::info!(shard = id, "removing replica");
        if let Some(mut shard) = self.replicas.shards.remove(&id) {
            shard.epoch = self.shard_map.map.epoch;
            shard.step_down();
        }
        // The staging file is deleted too, so later chunks must not be appended to it.
        self.snapshots.incoming.forget(id);
        self.backups.shard_lost(id, "was removed from this node");
        recover::delete_shard(id, &*self.replicas.disk, &mut self.replicas.log)?;
        self.replicas.quarantined.remove(&id);
        self.replicas.observer.iter().for_each(|it| it.removed(id));
        Ok(())
    }

    /// Handles a map from a peer.
    pub(crate) fn on_map(&mut self, from: u64, map: PlacementMap) -> Result<(), NodeError> {
        let shards = map.shards.len() == self.shard_map.map.shards.len();
        if !shards || map.shards.iter().any(|placed| placed.members.is_empty()) {
            self.peers.on_malformed(
                from,
                &chat_state::consensus::Malformed {
                    what: "shard map",
                    value: format!("version {} has {} shards", map.version, map.shards.len()),
                },
            );
            return Ok(());
        }
        self.shard_map.leader_hint = from;
        let is_newer = map.version > self.shard_map.map.version;
        self.adopt_map(map, self.clock.now())?;
        if !is_newer {
            // Confirm receipt to the sender.
            self.report();
        }
        Ok(())
    }

    /// Reports this node's state, and the progress of its shards' moves, to the placement group.
    pub(crate) fn report(&mut self) {
        let report = PlacementReport {
            version: self.shard_map.map.version,
            moves: self.replicas.moves(&self.shard_map),
            node: self.config.node,
            zone: self.config.zone.clone(),
            led: self.replicas.led(),
            slots: self.replicas.slot_reports(&self.shard_map),
            copies: self.replicas.copy_reports(&self.shard_map),
            cluster: self.backups.cluster_report(&self.replicas, &self.shard_map),
            release: self.config.versions.release(),
            started_ms: self.started_ms,
        };
        let members = placement_nodes(&self.config);
        let leader = self
            .replicas
            .placement
            .as_ref()
            .map_or(self.shard_map.leader_hint, |placement| placement.replica.leader());
        let to = match members.contains(&leader) {
            true => leader,
            // Try the members in rotation until one answers.
            false => {
                self.shard_map.rotation = self.shard_map.rotation.wrapping_add(1);
                members[self.shard_map.rotation % members.len()]
            }
        };
        self.peers.net.send(to, PLACEMENT, Message::Report(report));
    }

    /// Performs one tick of work for the moves of shards that this node leads.
    pub(crate) fn drive_moves(&mut self, ticks: u64, now: Duration) {
        let round_limit = Duration::from_millis(self.config.timing.election_ms_min);
        let stopping = self.peers.stopping();
        for shard in self.replicas.shards.values_mut() {
            shard.retire_comparison(&self.shard_map.map);
        }
        let mut reports = self.shard_map.map.migrations.iter().any(placement::migration_is_active)
            || placement::moving_slots(&self.shard_map.map).is_some()
            || placement::moving_cluster(&self.shard_map.map).is_some()
            || !self.replicas.copy_reports(&self.shard_map).is_empty();
        for (&id, shard) in self
            .replicas
            .shards
            .iter_mut()
            .filter(|(_, shard)| shard.leader_term.is_some())
        {
            let operation = placement::active(&self.shard_map.map, id);
            let members = shard.replica.members();
            let settled = members.learners.is_empty() && members.voters_outgoing.is_empty();
            if operation.is_none() && settled {
                shard.catch_up = None;
                continue;
            }
            reports |= operation.is_some();
            if let Some(operation) = operation {
                shard.replica.watch(operation.to);
                let last = shard.replica.last_index();
                let matched = shard.replica.matched(operation.to);
                let catching_up = operation.phase() == OperationPhase::CatchUp;
                if let (true, Some(matched)) = (catching_up, matched) {
                    if shard.catch_up.as_ref().is_none_or(|it| it.operation != operation.id) {
                        shard.catch_up = Some(CatchUp::new(operation.id, last, now));
                    }
                    if let Some(it) = &mut shard.catch_up {
                        let remaining = self.snapshots.outgoing.remaining_bytes(id, operation.to).unwrap_or(0);
                        it.update((matched, remaining), last, round_limit, now);
                    }
                    let due =
                        shard.compares_copies() && shard.catch_up.as_mut().is_some_and(|it| it.comparison_due(now));
                    if due {
                        let compare = command::Command::CompareCopy(CompareCopyCommand {
                            operation: operation.id,
                            to: operation.to,
                        });
                        let compare = self.proposer.command(compare);
                        shard.propose(compare, Waiter::Compare);
                    }
                }
            }
            // Do not undo a membership change that was based on a newer map.
            if !shard.replica.can_change() || shard.replica.members().version > self.shard_map.map.version {
                continue;
            }
            let Some(placed) = self.shard_map.map.shards.get(id as usize) else {
                continue;
            };
            let who = (self.config.node, shard.replica.term());
            match placement::next_step(placed, operation, shard.replica.members(), who) {
                Step::Nothing => {}
                Step::Change(Change::EnterJoint(to, _)) if !shard.files.are_copied_to(to, shard.replica.members()) => {}
                Step::Change(change) => {
                    let proposed = shard.replica.propose_change(change, self.shard_map.map.version);
                    tracing::info!(shard = id, ?change, proposed, "changing membership");
                }
                // Only a new term is needed, so any live voter will do. Try voters that are leaving last. An
                // unresponsive one would block all callers.
                Step::TransferLeader if operation.is_some_and(|it| it.phase() == OperationPhase::AddLearner) => {
                    let is_leaving = |node| {
                        operation.is_some_and(|it| it.from == node)
                            || placement::will_leave(&self.shard_map.map, id, node)
                    };
                    let mut voters = shard.replica.voters();
                    voters.sort_by_key(|it| (is_leaving(*it), *it));
                    let transferred = voters
                        .into_iter()
                        .any(|it| shard.replica.transfer(it, &stopping).is_ok());
                    if !transferred {
                        shard.replica.restart_term();
                    }
                }
                Step::TransferLeader => {
                    let avoid: BTreeSet<u64> = stopping.iter().copied().chain(operation.map(|it| it.from)).collect();
                    let mut staying = shard.replica.voters();
                    staying.retain(|it| !placement::will_leave(&self.shard_map.map, id, *it));
                    staying.sort_by_key(|it| (u64::MAX - shard.replica.matched(*it).unwrap_or(0), *it));
                    // Prefer voters that stay, but only if they can take over soon. An unresponsive one would block all
                    // callers.
                    let transferred = staying.into_iter().any(|it| shard.replica.transfer(it, &avoid).is_ok());
                    if !transferred {
                        // If no voter can take over now, the next tick retries.
                        let _ = shard.replica.transfer(0, &avoid);
                    }
                }
            }
        }
        if reports && ticks.is_multiple_of(REPORT_TICKS) {
            self.report();
        }
    }

    pub(crate) fn start_operation(&mut self, request: StartOperationRequest, to: ReplyTo) {
        if matches!(request.operation, Some(Operation::MoveCluster(_)))
            && self.replicas.shards.values().any(|it| !it.files.is_empty())
        {
            let message = "a cluster move would leave the users' files behind: move the replicas instead";
            return self.ingress.refuse(to, Refusal::new(Reason::Invalid, message));
        }
        if let Some(Operation::MoveReplica(requested)) = &request.operation
            && !self.config.peers.contains_key(&requested.to)
        {
            let message = format!("node {} is not in this cluster", requested.to);
            return self.ingress.refuse(to, Refusal::new(Reason::Invalid, message));
        }
        let now = self.clock.now();
        match &mut self.replicas.placement {
            Some(placement) => placement.start(request, now, to),
            None => self.ingress.refuse(to, self.shard_map.not_placement_member()),
        }
    }
}

impl Replicas {
    fn start_shard(&mut self, id: u32, now: Duration, shard_map: &ShardMap) -> Result<(), NodeError> {
        tracing::info!(shard = id, "starting replica");
        let mut shard = recover::open_shard(
            id,
            &self.config,
            &shard_map.map,
            self.disk.clone(),
            &mut self.log,
            false,
        )?;
        shard.leaderless_since = Some(now);
        self.shards.insert(id, shard);
        Ok(())
    }

    /// Handles a node's report to the placement group.
    pub(crate) fn on_placement_report(&mut self, from: u64, report: PlacementReport, peers: &mut Peers) {
        let known = self.config.peers.contains_key(&report.node);
        let forwarded = placement_nodes(&self.config).contains(&from);
        let Some(placement) = self
            .placement
            .as_mut()
            .filter(|_| known && (report.node == from || forwarded))
        else {
            return;
        };
        match placement.on_report(&report) {
            ReportAction::Nothing => {}
            ReportAction::SendMap => {
                let map = placement.machine.map().clone();
                peers.net.send(report.node, PLACEMENT, Message::Map(map));
            }
            ReportAction::Forward(leader) if report.node == from => {
                peers.net.send(leader, PLACEMENT, Message::Report(report));
            }
            ReportAction::Forward(_) => {}
        }
    }

    fn led(&self) -> Vec<LedShard> {
        let led = self.shards.iter().filter(|(_, shard)| shard.leader_term.is_some());
        led.map(|(&shard, it)| LedShard {
            shard,
            term: it.replica.term(),
        })
        .collect()
    }

    fn moves(&self, shard_map: &ShardMap) -> Vec<MoveReport> {
        let led = self.shards.iter().filter(|(_, shard)| shard.leader_term.is_some());
        led.filter_map(|(&id, shard)| {
            let operation = placement::active(&shard_map.map, id)?;
            let rounds = shard.catch_up.as_ref().filter(|it| it.operation == operation.id);
            let compared = shard.comparison_result(operation.id);
            let (index, digest) = compared.unwrap_or_default();
            let digest_ready = compared.is_some() || !shard.compares_copies();
            Some(MoveReport {
                operation: operation.id,
                shard: id,
                term: shard.replica.term(),
                members: Some(shard.replica.members().clone()),
                matched: shard.replica.matched(operation.to).unwrap_or_default(),
                last: shard.replica.last_index(),
                bytes: shard.replica.watched_bytes(),
                round: rounds.map_or(0, |it| it.round),
                caught_up: digest_ready
                    && shard.files.are_copied_to(operation.to, shard.replica.members())
                    && rounds.is_some_and(|it| it.done),
                compared: index,
                digest,
                failed: rounds
                    .and_then(|it| it.failed.clone().or_else(|| shard.files.failure_at(operation.to)))
                    .unwrap_or_default(),
            })
        })
        .collect()
    }

    /// Sends the map to nodes that lack it, or to all nodes. Does nothing unless this node leads the placement group.
    pub(crate) fn push_map(&mut self, to_all: bool, peers: &mut Peers) {
        let Some(placement) = self
            .placement
            .as_ref()
            .filter(|placement| placement.leader_term.is_some())
        else {
            return;
        };
        let map = placement.machine.map().clone();
        let to = match to_all {
            true => self.config.others().collect(),
            false => placement.nodes_with_stale_map(self.config.others()),
        };
        for node in to {
            peers.net.send(node, PLACEMENT, Message::Map(map.clone()));
        }
    }

    pub(crate) fn placement_status(&self, shard_map: &ShardMap) -> PlacementStatus {
        let placement = self.placement.as_ref();
        let status = |operation: &PlacementOperation| OperationStatus {
            progress: placement.and_then(|placement| placement.progress(operation.id)),
            operation: Some(operation.clone()),
        };
        let migration = |migration: &Migration| MigrationStatus {
            blocked_on: placement
                .and_then(|placement| placement.monitor.waits.get(&migration.id).cloned())
                .unwrap_or_default(),
            migration: Some(migration.clone()),
        };
        PlacementStatus {
            version: shard_map.map.version,
            epoch: shard_map.map.epoch,
            role: placement.map_or(0, |placement| placement.replica.role().into()),
            term: placement.map_or(0, |placement| placement.replica.term()),
            leader: placement.map_or(shard_map.leader_hint, |placement| placement.replica.leader()),
            operations: shard_map.map.operations.iter().map(status).collect(),
            nodes: shard_map.map.nodes.clone(),
            migrations: shard_map.map.migrations.iter().map(migration).collect(),
            time_ms: shard_map.map.time_ms,
            slots: shard_map.map.slots.clone(),
            handoffs: shard_map.map.handoffs.clone(),
            cluster_move: shard_map.map.cluster_move.clone(),
            slot_reports: placement.map(|placement| placement.slot_reports()).unwrap_or_default(),
        }
    }
}

impl ShardMap {
    /// Returns the refusal of a node outside the placement group, with a leader hint if it has one.
    pub(crate) fn not_placement_member(&self) -> Refusal {
        let nodes = placement_nodes(&self.config);
        Refusal {
            leader: Some(self.leader_hint).filter(|node| *node != 0),
            epoch: self.map.epoch,
            ..Refusal::new(
                Reason::NotLeader,
                format!(
                    "the placement group is on nodes {nodes:?}, and this is node {}",
                    self.config.node
                ),
            )
        }
    }
}
