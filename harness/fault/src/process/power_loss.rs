//! `power_loss`: cuts power to the target's nodes simultaneously.

use firedrill_core::history::{DiskPowerLoss, DiskRecovery, Event};

use super::shutdown::take_down;
use crate::{engine::Engine, nodes::Nodes, prelude::*};

/// Kills all targets at once and discards their unsynced writes. The heal restarts them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct PowerLoss(pub Target);

register_fault!(PowerLoss);

impl FaultKind for PowerLoss {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "power_loss",
        group: FaultGroup::Power,
        summary: "kills all targets at once and discards unsynced writes; the heal restarts them",
        evidence: "every process is gone, along with its write cache, or its disk reports what was discarded",
        example: "power_loss: all",
        needs: &[Capability::PROCESSES, Capability::VOLATILE_DISK],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::PowerLoss.variant(8, "$nodes")];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        take_down(self.clone(), NodeSignal::PowerLoss, &self.0, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}

#[async_trait]
impl Injector for PowerLoss {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let evidence = fault.nodes().signal(fault.targets(), NodeSignal::PowerLoss).await?;
        for node in fault.targets() {
            let Ok(disk) = fault.backend().fuse_disks().and_then(|it| it.disk_faults(node)) else {
                continue;
            };
            let writes = disk.writes();
            fault.nodes().recorder.record(Event::custom(DiskPowerLoss {
                system: fault.system().name().to_owned(),
                node: node.clone(),
                fault: fault.id().to_owned(),
                at: evidence.at,
                last_write: writes.last,
                bytes_written: writes.bytes,
            }));
        }
        Ok(Injected::Active(evidence))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        fault.nodes().start(fault.targets()).await
    }
}

impl Engine {
    /// Records where each node that lost power has found its data. Call this after the final read.
    pub fn record_recovery_sources(&self) {
        let Nodes {
            backend,
            system,
            recorder,
            clock,
        } = &self.shared.nodes;
        let Ok(disks) = backend.fuse_disks() else { return };
        // A node may have been stopped or removed since its restart.
        let mut nodes = backend.running();
        nodes.extend(system.topology().nodes.iter().map(|it| it.name.clone()));
        for node in nodes {
            let Ok(Some(source)) = disks.disk_faults(&node).map(|it| it.recovery_source()) else {
                continue;
            };
            let (file, bytes) = source.outside.unzip();
            recorder.record(Event::custom(DiskRecovery {
                system: system.name().to_owned(),
                node,
                at: clock.now(),
                searched_disk: source.searched_disk,
                read_disk: source.read_disk,
                outside_file: file.map(|it| it.display().to_string()),
                outside_bytes: bytes.unwrap_or(0),
                incomplete_search: source.incomplete_search,
            }));
        }
    }
}
