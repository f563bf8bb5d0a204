//! `backup`: takes an online backup of all shards.

use std::collections::BTreeSet;

use firedrill_system::{BACKUP_PHASES, ByteRate, VERIFYING};

use crate::{
    operation::{
        BackupCheckpoint, Checkpoint, InterruptAction, KillTarget, check_node_target, check_rate, operation_step,
    },
    prelude::*,
};

/// Maximum for `follow`. Nodes abandon a backup that is not finished within five minutes.
const FOLLOW_MAX: HumanDuration = HumanDuration::from_secs(240);

operation_step! {
    /// Backs up all shards into one directory per writing node, inside the run directory. Each shard's state is snapshotted
    /// at the start, and log entries applied afterwards are appended.
    #[derive(Default)]
    pub struct Backup {
        /// Nodes that write the backup. Defaults to a small set that covers every shard.
        pub on: Option<Target>,
        /// Write rate limit per node. Defaults to the nodes' configured limit.
        pub throttle: Option<ByteRate>,
        /// How long to keep appending log entries after the snapshots, at most 240s. Defaults to the minimum needed.
        pub follow: Option<HumanDuration>,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`copying`, `following`) or a percentage of snapshots
    /// written. Supports `kill: source` (a writing node), `kill: controller` and `abort`.
    interrupt
}

register_fault!(Backup);

impl FaultKind for Backup {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "backup",
        group: FaultGroup::Migration,
        summary: "takes an online backup: snapshots every shard, then appends newly applied log entries; nothing to heal",
        evidence: "the nodes accepted the backup; it ends when the files' lengths and checksums match their manifests",
        example: "backup: { throttle: { bytes_per_second: 65536 }, follow: 2s }",
        needs: &[capability::BACKUPS, capability::OBSERVE],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        if let Some(on) = &self.on {
            check_node_target(on, topology)?;
        }
        check_rate(self.throttle.map(|it| it.bytes_per_second))?;
        if let Some(invalid) = self.follow.filter(|it| *it > FOLLOW_MAX) {
            return SpecError::invalid(format!("`follow: {invalid}` is out of range; use at most {FOLLOW_MAX}"));
        }
        self.common().check(BACKUP_PHASES, |action, at| match (action, at) {
            (InterruptAction::Abort, VERIFYING) => {
                Some("cannot abort a backup that the nodes have already finished; use an earlier phase")
            }
            (InterruptAction::Kill(KillTarget::Source | KillTarget::Controller) | InterruptAction::Abort, _) => None,
            _ => Some(
                "a backup has no target node and does not use the placement group; kill `source` (a writing node) or \
         `controller`",
            ),
        })
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (named, all) = match &self.on {
            Some(on) => (context.nodes(on)?, true),
            None => (context.all_nodes(), false),
        };
        let (nodes, not_running): (Vec<_>, Vec<_>) = named.into_iter().partition(|node| context.running.contains(node));
        let covering = writers(&nodes, context)?;
        let writers = if all { nodes } else { covering };
        let follow = self.follow.map(HumanDuration::get).unwrap_or_default();
        let backup = firedrill_system::Backup {
            id: context.id.to_owned(),
            // Data that one shard received from another must be in the backup of both.
            held: writers.len() > 1 || !follow.is_zero(),
            writers: writers.clone(),
            bytes_per_second: self.throttle.map(|pace| pace.bytes_per_second),
        };
        let work = Checkpoint::Backup(Box::new(BackupCheckpoint::new(backup, follow)));
        let needs = context.topology.groups.keys().cloned().collect();
        let mut fault = self.common().resolve(work, writers, needs);
        fault.footprint.not_running = if all { not_running } else { Vec::new() };
        Ok(fault)
    }

    fn targets(&self) -> Vec<&Target> {
        self.on.iter().collect()
    }
}

/// Selects a small subset of `nodes` that covers every group, greedily taking the node with the most uncovered groups.
fn writers(nodes: &[NodeName], context: &ResolveContext<'_>) -> Result<Vec<NodeName>, SpecError> {
    let mut missing: BTreeSet<&str> = context.topology.groups.keys().map(String::as_str).collect();
    let mut writers: Vec<NodeName> = Vec::new();
    while !missing.is_empty() {
        let holds = |node: &NodeName| {
            let groups = context.statuses.get(node).into_iter().flat_map(|status| &status.groups);
            groups.filter(|it| missing.contains(it.group.as_str())).count()
        };
        // Reversed so that the first node wins a tie.
        let next = nodes
            .iter()
            .rev()
            .max_by_key(|node| holds(node))
            .filter(|node| holds(node) > 0);
        let Some(next) = next else {
            let missing: Vec<&str> = missing.into_iter().collect();
            return Err(SpecError::NoMatch(format!(
                "none of {} reports a replica of {}",
                nodes.join(", "),
                missing.join(", ")
            )));
        };
        for group in &context.statuses[next].groups {
            missing.remove(group.group.as_str());
        }
        writers.push(next.clone());
    }
    Ok(writers)
}
