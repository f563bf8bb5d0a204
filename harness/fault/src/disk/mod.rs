//! Faults of the nodes' FUSE disks.

mod corrupt;
mod delay;
mod error;
mod full;

pub use corrupt::CorruptFile;
pub use delay::DiskDelay;
pub use error::DiskError;
pub use full::DiskFull;

use std::time::Duration;

use firedrill_backend::disk::{DiskCall, DiskFault};

use crate::prelude::*;

fn all_calls() -> Vec<DiskCall> {
    vec![DiskCall::Read, DiskCall::Write, DiskCall::Fsync]
}

fn check_calls(calls: &[DiskCall]) -> Result<(), SpecError> {
    if calls.is_empty() {
        return SpecError::invalid("`calls` is empty; list some of read, write and fsync, or omit it for all");
    }
    Ok(())
}

/// How long after the heal a node may still exit because of a failed call.
const EXIT_GRACE: Duration = Duration::from_millis(500);

/// Sets a fault on the disks of the targets. The heal removes it, and checks that each node has met it.
struct Impair(DiskFault);

impl Impair {
    /// Builds the fault for the running nodes of `target`. A node whose calls fail may exit, and the heal restarts it.
    fn on(self, target: &Target, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut footprint = context.on_running(target)?;
        (footprint.may_exit, footprint.restarts_nodes) = (self.fails_calls(), self.fails_calls());
        Ok(ResolvedFault::new(self, footprint))
    }

    const fn fails_calls(&self) -> bool {
        !matches!(self.0, DiskFault::Delay { .. })
    }
}

#[async_trait]
impl Injector for Impair {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let at = fault.clock().now();
        for node in fault.targets() {
            let rng = fault.shared.streams.stream(&format!("disk:{}:{node}", fault.id()));
            fault
                .backend()
                .fuse_disks()?
                .disk_faults(node)?
                .add(fault.id(), self.0.clone(), rng);
        }
        let text = format!("set on the disk of {}", fault.targets().join(", "));
        Ok(Injected::Active(Evidence { at, text }))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let mut parts = Vec::new();
        for node in fault.targets() {
            // If there is no disk, the injection has already failed.
            let Ok(disk) = fault.backend().fuse_disks().and_then(|it| it.disk_faults(node)) else {
                continue;
            };
            let hits = disk.remove(fault.id());
            let counts: Vec<String> = hits.iter().map(|(call, count)| format!("{count} {call}")).collect();
            // Asking for the free space shows nothing about how a node copes without it.
            if hits.keys().all(|call| *call == "statfs") {
                let problem = format!(
                    "had no effect on {node}, which made no disk call that was delayed or failed; keep the node's data \
                     in `{{disk}}`, and send load that reaches the disk during the fault"
                );
                fault.record_inconclusive(&problem);
            }
            let text = if counts.is_empty() {
                format!("{node}: no call affected")
            } else {
                format!("{node}: calls affected: {}", counts.join(", "))
            };
            parts.push(fault.nodes().seen_now(text));
        }
        if self.fails_calls() {
            fault.clock().sleep(EXIT_GRACE).await;
            parts.extend(fault.restart_exited().await?);
        }
        Ok(Evidence::combine(parts, fault.clock().now()))
    }
}
