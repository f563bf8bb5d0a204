//! Applies and heals disk faults, and checks that the nodes met them.

use std::time::Duration;

use firedrill_backend::{
    BackendError,
    disk::{DiskFault, DiskWrites},
};
use firedrill_core::{
    base::Nanos,
    history::{DiskPowerLoss, DiskRecovery, Event},
    target::NodeName,
};

use super::{Shared, active::ActiveFault};
use crate::{evidence::Evidence, process::nodes::HealError, resolve::Action};

/// How long after the heal a node may still exit because of a failed call.
const EXIT_GRACE: Duration = Duration::from_millis(500);

impl Shared {
    pub(super) fn impair_disks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        disk_fault: &DiskFault,
    ) -> Result<Evidence, BackendError> {
        let at = self.clock.now();
        for node in nodes {
            let rng = self.streams.stream(&format!("disk:{}:{node}", fault.id));
            self.nodes
                .backend
                .disk_faults(node)?
                .add(&fault.id, disk_fault.clone(), rng);
        }
        let text = format!("set on the disk of {}", nodes.join(", "));
        Ok(Evidence { at, text })
    }

    pub(super) async fn repair_disks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        disk_fault: &DiskFault,
    ) -> Result<Evidence, HealError> {
        let mut parts = Vec::new();
        for node in nodes {
            // If there is no disk, the injection has already failed.
            let Ok(disk) = self.nodes.backend.disk_faults(node) else {
                continue;
            };
            let hits = disk.remove(&fault.id);
            let counts: Vec<String> = hits.iter().map(|(call, count)| format!("{count} {call}")).collect();
            // Asking for the free space shows nothing about how a node copes without it.
            if hits.keys().all(|call| *call == "statfs") {
                let problem = format!(
                    "had no effect on {node}, which made no disk call that was delayed or failed; keep the node's data \
                     in `{{disk}}`, and send load that reaches the disk during the fault"
                );
                self.record_inconclusive(fault, &problem);
            }
            let text = if counts.is_empty() {
                format!("{node}: no call affected")
            } else {
                format!("{node}: calls affected: {}", counts.join(", "))
            };
            let at = self.clock.now();
            parts.push(Evidence { at, text });
        }
        if fails_calls(disk_fault) {
            self.clock.sleep(EXIT_GRACE).await;
            parts.extend(self.restart_exited(nodes).await?);
        }
        Ok(Evidence::combine(parts, self.clock.now()))
    }

    /// Records what the disks of `nodes` had received when they lost power.
    pub(super) fn record_power_loss(&self, fault: &ActiveFault, nodes: &[NodeName], at: Nanos) {
        for node in nodes {
            let Ok(disk) = self.nodes.backend.disk_faults(node) else {
                continue;
            };
            let DiskWrites { last, bytes } = disk.writes();
            self.recorder.record(Event::custom(DiskPowerLoss {
                system: self.nodes.system.name().to_owned(),
                node: node.clone(),
                fault: fault.id.clone(),
                at,
                last_write: last,
                bytes_written: bytes,
            }));
        }
    }

    /// Records where each node that lost power has found its data.
    pub(super) fn record_recovery_sources(&self) {
        // A node may have been stopped or removed since its restart.
        let mut nodes = self.nodes.backend.running();
        nodes.extend(self.nodes.system.topology().nodes.iter().map(|it| it.name.clone()));
        for node in nodes {
            let Ok(Some(source)) = self.nodes.backend.disk_faults(&node).map(|it| it.recovery_source()) else {
                continue;
            };
            let (file, bytes) = source.outside.unzip();
            self.recorder.record(Event::custom(DiskRecovery {
                system: self.nodes.system.name().to_owned(),
                node,
                at: self.clock.now(),
                searched_disk: source.searched_disk,
                read_disk: source.read_disk,
                outside_file: file.map(|it| it.display().to_string()),
                outside_bytes: bytes.unwrap_or(0),
            }));
        }
    }

    /// Restarts those of `nodes` that have exited, unless another fault keeps them down.
    pub(super) async fn restart_exited(&self, nodes: &[NodeName]) -> Result<Option<Evidence>, HealError> {
        let running = self.nodes.backend.running();
        let exited = |node: &&NodeName| !running.contains(*node) && !self.is_kept_down(node);
        let exited: Vec<NodeName> = nodes.iter().filter(exited).cloned().collect();
        if exited.is_empty() {
            return Ok(None);
        }
        let Evidence { at, text } = self.nodes.start(&exited).await?;
        let text = format!("{} exited and was restarted; {text}", exited.join(", "));
        Ok(Some(Evidence { at, text }))
    }

    /// Returns whether a fault that is not being healed is responsible for restarting `node`.
    fn is_kept_down(&self, node: &NodeName) -> bool {
        self.active().values().any(|other| {
            let restarts = match &other.resolved.action {
                Action::Disk(_, disk_fault) => fails_calls(disk_fault),
                Action::Limit { limits, .. } => limits.memory_bytes.is_some(),
                Action::Kill(_)
                | Action::PowerLoss(_)
                | Action::Stop(_)
                | Action::StopAll(_)
                | Action::Restart(_)
                | Action::CrashLoop { .. } => true,
                _ => false,
            };
            restarts && !*other.cancel.borrow() && other.resolved.affected.contains(node)
        })
    }
}

const fn fails_calls(fault: &DiskFault) -> bool {
    !matches!(fault, DiskFault::Delay { .. })
}
