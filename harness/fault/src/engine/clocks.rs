//! Applies and heals clock faults, and checks that the nodes saw them.

use std::{sync::Arc, time::Duration};

use firedrill_backend::{BackendError, BoxError, clock::ClockWatch};
use firedrill_core::{base::lock, target::NodeName};

use super::{Shared, active::ActiveFault};
use crate::{clock::offset::ClockOffset, evidence::Evidence};

/// How long after a jump each node must have read its clock.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Inspections of a node before it counts as unaffected. A process that is just starting has no library loaded yet.
const INSPECTIONS: u32 = 5;

impl Shared {
    pub(super) async fn skew_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        offset: ClockOffset,
    ) -> Result<Evidence, BoxError> {
        let (evidence, watches) = self.shift_clocks(fault, nodes, offset).await?;
        lock(&self.clock_watches).insert(fault.id.clone(), watches);
        Ok(evidence)
    }

    pub(super) async fn step_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        offset: ClockOffset,
    ) -> Result<Evidence, BoxError> {
        let (mut evidence, watches) = self.shift_clocks(fault, nodes, offset).await?;
        let deadline = self.clock.now().plus(READ_TIMEOUT);
        while !watches.iter().all(ClockWatch::was_read) && self.clock.now() < deadline {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        evidence.text = format!("{}; {}", evidence.text, self.confirm_reads(fault, nodes, watches));
        Ok(evidence)
    }

    pub(super) async fn correct_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
    ) -> Result<Evidence, BackendError> {
        let watches = lock(&self.clock_watches).remove(&fault.id);
        let reads = watches.map(|watches| self.confirm_reads(fault, nodes, watches));
        if let Ok(clocks) = self.nodes.backend.wall_clocks() {
            nodes.iter().try_for_each(|node| clocks.clear(node, &fault.id))?;
        }
        let at = self.clock.now();
        let Some(reads) = reads else {
            return Ok(self.nodes.nothing_to_undo(at));
        };
        // The node may have started another program since the injection.
        if let Err(error) = self.inspect(nodes).await {
            self.record_inconclusive(fault, &format!("was incomplete: {error}"));
        }
        let text = format!("{reads}; offset removed");
        Ok(Evidence { at, text })
    }

    /// Adds `offset` to the clocks, and returns one watch for each node.
    async fn shift_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        offset: ClockOffset,
    ) -> Result<(Evidence, Vec<ClockWatch>), BoxError> {
        let clocks = self.nodes.backend.wall_clocks()?;
        let at = self.clock.now();
        let mut watches = Vec::new();
        for node in nodes {
            clocks.set(node, &fault.id, offset.as_millis())?;
            watches.push(clocks.watch(node)?);
        }
        self.inspect(nodes).await?;
        let text = format!("{offset} on {}, whose processes all use libfaketime", nodes.join(", "));
        Ok((Evidence { at, text }, watches))
    }

    /// Fails if a process of one of the running `nodes` cannot see its node's clock offset.
    async fn inspect(&self, nodes: &[NodeName]) -> Result<(), BoxError> {
        for node in nodes {
            for remaining in (0..INSPECTIONS).rev() {
                let (backend, name) = (Arc::clone(&self.nodes.backend), node.clone());
                let inspect = move || backend.wall_clocks()?.unaffected(&name, &backend.pids(&name)?);
                match tokio::task::spawn_blocking(inspect).await? {
                    Ok(None) | Err(BackendError::NotRunning { .. }) => break,
                    Ok(Some(_)) if remaining > 0 => self.clock.sleep(POLL_INTERVAL).await,
                    Ok(Some(reason)) => return Err(format!("the clock of {node} cannot be shifted: {reason}").into()),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Marks the run inconclusive for each node that has not read its clock, and describes the result.
    fn confirm_reads(&self, fault: &ActiveFault, nodes: &[NodeName], watches: Vec<ClockWatch>) -> String {
        let mut texts = Vec::new();
        for (node, watch) in nodes.iter().zip(&watches) {
            if watch.was_read() {
                texts.push(format!("{node} read the shifted clock"));
                continue;
            }
            let problem = format!("had no effect on {node}, which did not read its wall clock through the C library");
            self.record_inconclusive(fault, &problem);
            texts.push(format!("{node} did not read the clock"));
        }
        // Closing an inotify instance blocks for milliseconds.
        tokio::task::spawn_blocking(move || drop(watches));
        texts.join("; ")
    }
}
