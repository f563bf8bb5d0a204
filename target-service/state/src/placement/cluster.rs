//! The placement group's state machine for moving a whole cluster to another one. Only one move runs at a time, and a
//! completed move is permanent.
//!
//! The new cluster can be opened only with a certificate, which is issued on entering CERTIFY. By then every shard has
//! logged that it accepts no more commands, and the move can no longer be aborted.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{
    AdvanceCluster, ClusterMove, ClusterReport, OperationPhase, PlacementMap, ShardDigest, cluster_report::Stage,
    placement_command::Command,
};

use super::{
    goals::migration_is_active,
    machine::{Machine, Reply, enter, freeze_limit},
    slots::moving_slots,
    step::is_active,
};

/// The allowed downtime, in milliseconds: default and maximum.
const FREEZE_MS: u64 = 30_000;
const FREEZE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Maximum initial members of the new cluster, and maximum bytes of its name and of an address.
const NODES_MAX: usize = 64;
const NAME_MAX: usize = 64;
const ADDRESS_MAX: usize = 256;

/// Returns the cluster move in progress.
#[must_use]
pub fn moving_cluster(map: &PlacementMap) -> Option<&ClusterMove> {
    let it = map.cluster_move.as_ref()?;
    (!matches!(it.phase(), OperationPhase::Done | OperationPhase::Aborted)).then_some(it)
}

/// Returns the cluster move that has permanently retired this cluster.
#[must_use]
pub fn moved_cluster(map: &PlacementMap) -> Option<&ClusterMove> {
    let it = map.cluster_move.as_ref()?;
    matches!(it.phase(), OperationPhase::Certify | OperationPhase::Done).then_some(it)
}

/// Returns what shards must log in this phase: retire (`true`), resume (`false`), or nothing yet.
#[must_use]
pub fn must_retire(it: &ClusterMove) -> Option<bool> {
    match it.phase() {
        OperationPhase::Freeze | OperationPhase::Drain | OperationPhase::Certify | OperationPhase::Done => Some(true),
        OperationPhase::Aborting | OperationPhase::Aborted => Some(false),
        _ => None,
    }
}

/// Greedily picks a small set of live nodes that together hold every shard.
///
/// # Errors
/// Returns a shard that has no live member.
pub fn writers(map: &PlacementMap, up: &dyn Fn(u64) -> bool) -> Result<Vec<u64>, u32> {
    let mut chosen = BTreeSet::new();
    for (shard, placed) in (0_u32..).zip(&map.shards) {
        if placed.members.iter().any(|node| chosen.contains(node)) {
            continue;
        }
        let node = placed.members.iter().find(|node| up(**node)).ok_or(shard)?;
        chosen.insert(*node);
    }
    Ok(chosen.into_iter().collect())
}

/// The next action for a cluster move.
#[derive(Clone, Debug, PartialEq)]
pub enum ClusterNext {
    /// Keep waiting.
    Wait,
    /// The current phase is complete.
    Advance(AdvanceCluster),
    /// The move must be aborted.
    Abort(String),
}

/// Returns the next action for the move `it`, given each node's latest report.
#[must_use]
pub fn next_for_cluster(it: &ClusterMove, shards: u32, given: &BTreeMap<u64, ClusterReport>) -> ClusterNext {
    let relevant: BTreeMap<u64, &ClusterReport> = given
        .iter()
        .filter(|(_, report)| report.operation == it.id)
        .map(|(node, report)| (*node, report))
        .collect();
    let writers_reached = |stage: Stage| {
        let mut writers = it.writers.iter().map(|writer| relevant.get(writer));
        writers.all(|report| report.is_some_and(|report| report.copy >= stage.into()))
    };
    let mut digests: BTreeMap<u32, u64> = BTreeMap::new();
    let mut differ = None;
    for sum in relevant.values().flat_map(|report| &report.stopped) {
        if *digests.entry(sum.shard).or_insert(sum.digest) != sum.digest {
            differ = Some(sum.shard);
        }
    }
    let abortable = matches!(
        it.phase(),
        OperationPhase::Copy | OperationPhase::Freeze | OperationPhase::Drain
    );
    if let Some(failed) = relevant.values().find(|report| abortable && !report.failed.is_empty()) {
        return ClusterNext::Abort(failed.failed.clone());
    }
    if let Some(shard) = differ.filter(|_| abortable) {
        return ClusterNext::Abort(format!("replicas of shard {shard} differ although it has stopped"));
    }
    let mut all = 0..shards;
    let ended = match it.phase() {
        OperationPhase::Copy => writers_reached(Stage::Following),
        OperationPhase::Freeze => all.all(|shard| digests.contains_key(&shard)),
        OperationPhase::Drain => writers_reached(Stage::Drained),
        OperationPhase::Certify => writers_reached(Stage::Certified),
        OperationPhase::Aborting => {
            all.all(|shard| relevant.values().any(|report| report.keep_serving.contains(&shard)))
        }
        _ => false,
    };
    if !ended {
        return ClusterNext::Wait;
    }
    let digests = digests.into_iter().map(|(shard, digest)| ShardDigest { shard, digest });
    ClusterNext::Advance(AdvanceCluster {
        operation: it.id,
        from: it.phase,
        digests: digests.collect(),
        bytes: relevant.values().map(|report| report.bytes).sum(),
        writers: Vec::new(),
    })
}

impl Machine {
    /// Returns the rejection for a command that cannot run during or after a cluster move.
    pub(super) fn blocked_by_cluster_move(&self, command: &Command) -> Option<Reply> {
        let it = self.map().cluster_move.as_ref()?;
        let begins = matches!(
            command,
            Command::Begin(_) | Command::BeginMigration(_) | Command::BeginHandoff(_)
        );
        match it.phase() {
            _ if !begins => None,
            OperationPhase::Aborted => None,
            OperationPhase::Certify | OperationPhase::Done => Some(Reply::Invalid(moved_message(it))),
            _ => Some(Reply::Busy(format!(
                "operation {} is moving the cluster to {:?}",
                it.id, it.cluster
            ))),
        }
    }

    /// Checks that a cluster move can start. Returns the existing move if the same one is in progress or complete.
    ///
    /// # Errors
    /// Returns the rejection.
    pub fn check_cluster(&self, request: &ClusterMove) -> Result<Option<&ClusterMove>, Reply> {
        let map = self.map();
        let invalid = |message: String| Err(Reply::Invalid(message));
        if let Some(it) = map.cluster_move.as_ref().filter(|it| must_retire(it) != Some(false)) {
            if (&it.cluster, &it.nodes) == (&request.cluster, &request.nodes) {
                return Ok(Some(it));
            }
            return match moved_cluster(map) {
                Some(it) => invalid(moved_message(it)),
                None => Err(Reply::Busy(format!(
                    "operation {} is already moving the cluster to {:?}",
                    it.id, it.cluster
                ))),
            };
        }
        let name = &request.cluster;
        if name.is_empty() || name.len() > NAME_MAX || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return invalid(format!(
                "{name:?} is not a valid cluster name: expected 1 to {NAME_MAX} printable ASCII characters \
                 without spaces"
            ));
        }
        let nodes: BTreeSet<u64> = request.nodes.iter().map(|it| it.node).collect();
        if nodes.is_empty() || nodes.len() != request.nodes.len() || nodes.len() > NODES_MAX || nodes.contains(&0) {
            return invalid(format!(
                "invalid initial members {nodes:?} for {name:?}: expected 1 to {NODES_MAX} distinct non-zero ids"
            ));
        }
        let bad = |address: &str| address.len() > ADDRESS_MAX || !address.contains(':');
        if let Some(it) = request.nodes.iter().find(|it| bad(&it.address)) {
            return invalid(format!(
                "node {} has the address {:?}: expected the HOST:PORT at which clients reach it",
                it.node, it.address
            ));
        }
        let mut used_nodes = map
            .shards
            .iter()
            .flat_map(|placed| placed.members.iter().chain(&placed.initial_members));
        if let Some(node) = used_nodes.find(|node| nodes.contains(node)) {
            return invalid(format!(
                "node {node} holds or held a shard of this cluster: use other nodes as the initial members of \
                 {name:?}"
            ));
        }
        freeze_limit(request.freeze_ms_max, FREEZE_MS, FREEZE_MS_MAX)?;
        let running = map.operations.iter().find(|it| is_active(it)).map(|it| it.id);
        let running = running.or_else(|| map.migrations.iter().find(|it| migration_is_active(it)).map(|it| it.id));
        let running = running.or_else(|| moving_slots(map).map(|it| it.id));
        match running.or_else(|| moving_cluster(map).map(|it| it.id)) {
            Some(id) => Err(Reply::Busy(format!(
                "operation {id} is in progress: wait for it to finish, or abort it"
            ))),
            None => Ok(None),
        }
    }

    pub(super) fn begin_cluster(&mut self, request: ClusterMove, index: u64) -> Reply {
        match self.check_cluster(&request) {
            Ok(Some(known)) => return Reply::Cluster(Box::new(known.clone())),
            Err(reply) => return reply,
            Ok(None) => {}
        }
        let map = self.map_mut();
        map.last_operation += 1;
        let mut it = ClusterMove {
            id: map.last_operation,
            freeze_ms_max: freeze_limit(request.freeze_ms_max, FREEZE_MS, FREEZE_MS_MAX).unwrap_or(FREEZE_MS),
            reason: String::new(),
            digests: Vec::new(),
            phases: Vec::new(),
            ..request
        };
        it.phase = enter(&mut it.phases, OperationPhase::Copy, 0, map.time_ms);
        map.cluster_move = Some(it.clone());
        map.version = index;
        Reply::Cluster(Box::new(it))
    }

    pub(super) fn advance_cluster(&mut self, advance: AdvanceCluster, index: u64) -> Reply {
        let map = self.map_mut();
        let time_ms = map.time_ms;
        let known = map.cluster_move.as_mut();
        let Some(it) = known.filter(|it| it.id == advance.operation && it.phase == advance.from) else {
            return Reply::Nothing;
        };
        let next = match it.phase() {
            OperationPhase::Done | OperationPhase::Aborted => return Reply::Nothing,
            _ if !advance.writers.is_empty() => None,
            OperationPhase::Copy => Some(OperationPhase::Freeze),
            OperationPhase::Freeze => Some(OperationPhase::Drain),
            OperationPhase::Drain => Some(OperationPhase::Certify),
            OperationPhase::Certify => Some(OperationPhase::Done),
            OperationPhase::Aborting => Some(OperationPhase::Aborted),
            _ => return Reply::Nothing,
        };
        match next {
            Some(next) => it.phase = enter(&mut it.phases, next, advance.bytes, time_ms),
            None => it.writers = advance.writers,
        }
        if next == Some(OperationPhase::Drain) {
            it.digests = advance.digests;
        }
        let it = it.clone();
        map.version = index;
        Reply::Cluster(Box::new(it))
    }

    pub(super) fn abort_cluster(&mut self, reason: String, index: u64) -> Option<Reply> {
        let map = self.map_mut();
        let time_ms = map.time_ms;
        let it = map.cluster_move.as_mut()?;
        Some(match it.phase() {
            OperationPhase::Aborting | OperationPhase::Aborted => Reply::Cluster(Box::new(it.clone())),
            OperationPhase::Copy | OperationPhase::Freeze | OperationPhase::Drain => {
                it.reason = reason;
                it.phase = enter(&mut it.phases, OperationPhase::Aborting, 0, time_ms);
                let it = it.clone();
                map.version = index;
                Reply::Cluster(Box::new(it))
            }
            _ => Reply::Invalid(moved_message(it)),
        })
    }
}

fn moved_message(it: &ClusterMove) -> String {
    format!(
        "operation {} has moved the cluster to {:?}: that cluster is serving or can be opened at any time, and \
         this one will never serve again",
        it.id, it.cluster
    )
}
