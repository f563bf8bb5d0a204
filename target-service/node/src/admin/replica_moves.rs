//! Adopts, persists and acts on the shard map. A node starts replicas that are newly assigned to it and removes those
//! that no longer are. The leader of a moving shard changes its membership step by step and reports progress.

use std::{collections::BTreeSet, time::Duration};

use chat_state::{
    injected_bug::InjectedBug,
    placement::{self, Step},
};
use firedrill_proto::chat::v1::{
    LedShard, Migration, MigrationStatus, MoveReport, OperationPhase, OperationStatus, PlacementMap,
    PlacementOperation, PlacementReport, PlacementStatus, StartOperationRequest, StartOperationResponse,
    peer_message::Message, start_operation_request::Operation,
};

use crate::{
    admin::placement_replica::ReportAction,
    config::NodeConfig,
    error::NodeError,
    replication::catch_up::CatchUp,
    serving::{
        answer::{Reason, Refusal, Reply as To},
        routes::{PLACEMENT, Routes, placement_nodes},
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
        if map.version <= self.map.version {
            return Ok(());
        }
        // Persist the map before acting on it, so that a restart cannot revive a removed replica.
        recover::save_map(&*self.disk, &map)?;
        tracing::info!(version = map.version, epoch = map.epoch, "adopted a newer shard map");
        self.routes = Self::routes_of(&self.config, &map);
        self.map = map;
        for id in 0..self.routes.shards() {
            let (held, holds) = (
                self.shards.contains_key(&id),
                placement::holds(&self.map, id, self.config.node),
            );
            let is_quarantined = self.quarantined.contains_key(&id);
            if holds && !held && !is_quarantined {
                self.start_shard(id, now)?;
            } else if (held || is_quarantined) && !holds {
                self.remove_shard(id)?;
            }
        }
        for shard in self.shards.values_mut() {
            shard.epoch = self.map.epoch;
        }
        self.report();
        Ok(())
    }

    /// Returns the routes that this node derives from a map.
    pub(crate) fn routes_of(config: &NodeConfig, map: &PlacementMap) -> Routes {
        if config.inject_bug.has(InjectedBug::ServeBothSides) && config.node % 2 == 1 {
            return Routes::from_map(map).without_slots();
        }
        Routes::from_map(map)
    }

    fn start_shard(&mut self, id: u32, now: Duration) -> Result<(), NodeError> {
        tracing::info!(shard = id, "starting replica");
        let mut shard = recover::open_shard(id, &self.config, &self.map, self.disk.clone(), &mut self.log, false)?;
        shard.leaderless_since = Some(now);
        self.shards.insert(id, shard);
        Ok(())
    }

    /// Deletes the local replica after the shard's membership has dropped it. Waiting callers are redirected.
    fn remove_shard(&mut self, id: u32) -> Result<(), NodeError> {
        if self.config.inject_bug.has(InjectedBug::ServeAfterRemoval) {
            return Ok(());
        }
        tracing::info!(shard = id, "removing replica");
        if let Some(mut shard) = self.shards.remove(&id) {
            shard.epoch = self.map.epoch;
            shard.step_down();
        }
        // The staging file is deleted too, so later chunks must not be appended to it.
        self.incoming.forget(id);
        self.backups.shard_lost(id, "was removed from this node");
        recover::delete_shard(id, &*self.disk, &mut self.log)?;
        self.quarantined.remove(&id);
        self.observer.iter().for_each(|it| it.removed(id));
        Ok(())
    }

    /// Handles a map from a peer.
    pub(crate) fn on_map(&mut self, from: u64, map: PlacementMap) -> Result<(), NodeError> {
        let shards = map.shards.len() == self.map.shards.len();
        if !shards || map.shards.iter().any(|placed| placed.members.is_empty()) {
            self.malformed(
                from,
                &chat_state::consensus::Malformed {
                    what: "shard map",
                    value: format!("version {} has {} shards", map.version, map.shards.len()),
                },
            );
            return Ok(());
        }
        self.placement_hint = from;
        let is_newer = map.version > self.map.version;
        self.adopt_map(map, self.clock.now())?;
        if !is_newer {
            // Confirm receipt to the sender.
            self.report();
        }
        Ok(())
    }

    /// Handles a node's report to the placement group.
    pub(crate) fn on_placement_report(&mut self, from: u64, report: PlacementReport) {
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
                self.net.send(report.node, PLACEMENT, Message::Map(map));
            }
            ReportAction::Forward(leader) if report.node == from => {
                self.net.send(leader, PLACEMENT, Message::Report(report));
            }
            ReportAction::Forward(_) => {}
        }
    }

    /// Reports this node's state, and the progress of its shards' moves, to the placement group.
    pub(crate) fn report(&mut self) {
        let report = PlacementReport {
            version: self.map.version,
            moves: self.moves(),
            node: self.config.node,
            zone: self.config.zone.clone(),
            led: self.led(),
            slots: self.slot_reports(),
            copies: self.copy_reports(),
            cluster: self.cluster_report(),
            release: self.config.versions.release(),
            started_ms: self.started_ms,
        };
        let members = placement_nodes(&self.config);
        let leader = self
            .placement
            .as_ref()
            .map_or(self.placement_hint, |placement| placement.replica.leader());
        let to = match members.contains(&leader) {
            true => leader,
            // Try the members in rotation until one answers.
            false => {
                self.placement_rotation = self.placement_rotation.wrapping_add(1);
                members[self.placement_rotation % members.len()]
            }
        };
        self.net.send(to, PLACEMENT, Message::Report(report));
    }

    fn led(&self) -> Vec<LedShard> {
        let led = self.shards.iter().filter(|(_, shard)| shard.leader_term.is_some());
        led.map(|(&shard, it)| LedShard {
            shard,
            term: it.replica.term(),
        })
        .collect()
    }

    fn moves(&self) -> Vec<MoveReport> {
        let led = self.shards.iter().filter(|(_, shard)| shard.leader_term.is_some());
        led.filter_map(|(&id, shard)| {
            let operation = placement::active(&self.map, id)?;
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
                caught_up: digest_ready && rounds.is_some_and(|it| it.done),
                compared: index,
                digest,
                failed: rounds.and_then(|it| it.failed.clone()).unwrap_or_default(),
            })
        })
        .collect()
    }

    /// Performs one tick of work for the moves of shards that this node leads.
    pub(crate) fn drive_moves(&mut self, ticks: u64, now: Duration) {
        let round_limit = Duration::from_millis(self.config.timing.election_ms_min);
        let stopping = self.stopping_peers();
        for shard in self.shards.values_mut() {
            shard.retire_comparison(&self.map);
        }
        let mut reports = self.map.migrations.iter().any(placement::migration_is_active)
            || placement::moving_slots(&self.map).is_some()
            || placement::moving_cluster(&self.map).is_some()
            || !self.copy_reports().is_empty();
        for (&id, shard) in self.shards.iter_mut().filter(|(_, shard)| shard.leader_term.is_some()) {
            let operation = placement::active(&self.map, id);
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
                        let remaining = self.outgoing.remaining_bytes(id, operation.to).unwrap_or(0);
                        it.update((matched, remaining), last, round_limit, now);
                    }
                    let due =
                        shard.compares_copies() && shard.catch_up.as_mut().is_some_and(|it| it.comparison_due(now));
                    if due {
                        let compare = Self::comparison(operation);
                        let compare = Self::command(&mut self.stamper, self.config.node, &self.clock, compare);
                        shard.propose(compare, Waiter::Compare);
                    }
                }
            }
            // Do not undo a membership change that was based on a newer map.
            if !shard.replica.can_change() || shard.replica.members().version > self.map.version {
                continue;
            }
            let Some(placed) = self.map.shards.get(id as usize) else {
                continue;
            };
            let who = (self.config.node, shard.replica.term());
            match placement::next_step(placed, operation, shard.replica.members(), who) {
                Step::Nothing => {}
                Step::Change(change) => {
                    let proposed = shard.replica.propose_change(change, self.map.version);
                    tracing::info!(shard = id, ?change, proposed, "changing membership");
                }
                // Only a new term is needed, so any live voter will do. Try voters that are leaving last. An
                // unresponsive one would block all callers.
                Step::TransferLeader if operation.is_some_and(|it| it.phase() == OperationPhase::AddLearner) => {
                    let is_leaving = |node| {
                        operation.is_some_and(|it| it.from == node) || placement::will_leave(&self.map, id, node)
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
                    staying.retain(|it| !placement::will_leave(&self.map, id, *it));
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

    /// Sends the map to nodes that lack it, or to all nodes. Does nothing unless this node leads the placement group.
    pub(crate) fn push_map(&mut self, to_all: bool) {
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
            self.net.send(node, PLACEMENT, Message::Map(map.clone()));
        }
    }

    pub(crate) fn start_operation(&mut self, request: StartOperationRequest, to: To<StartOperationResponse>) {
        if let Some(Operation::MoveReplica(requested)) = &request.operation
            && !self.config.peers.contains_key(&requested.to)
        {
            let message = format!("node {} is not in this cluster", requested.to);
            return self.answer(to, Err(Refusal::new(Reason::Invalid, message)));
        }
        let now = self.clock.now();
        match &mut self.placement {
            Some(placement) => placement.start(request, now, to),
            None => self.answer(to, Err(self.not_placement_member())),
        }
    }

    /// Returns the refusal of a node outside the placement group, with a leader hint if it has one.
    pub(crate) fn not_placement_member(&self) -> Refusal {
        let nodes = placement_nodes(&self.config);
        Refusal {
            leader: Some(self.placement_hint).filter(|node| *node != 0),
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

    pub(crate) fn placement_status(&self) -> PlacementStatus {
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
            version: self.map.version,
            epoch: self.map.epoch,
            role: placement.map_or(0, |placement| placement.replica.role().into()),
            term: placement.map_or(0, |placement| placement.replica.term()),
            leader: placement.map_or(self.placement_hint, |placement| placement.replica.leader()),
            operations: self.map.operations.iter().map(status).collect(),
            nodes: self.map.nodes.clone(),
            migrations: self.map.migrations.iter().map(migration).collect(),
            time_ms: self.map.time_ms,
            slots: self.map.slots.clone(),
            handoffs: self.map.handoffs.clone(),
            cluster_move: self.map.cluster_move.clone(),
            slot_reports: placement.map(|placement| placement.slot_reports()).unwrap_or_default(),
        }
    }
}
