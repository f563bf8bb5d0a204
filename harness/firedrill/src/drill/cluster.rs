//! A running cluster and its fault injection methods.

use std::{net::SocketAddr, path::Path, sync::Mutex, time::Duration};

use firedrill_backend::Plane;
use firedrill_core::{
    base::{HumanDuration, lock},
    target::Target,
};
use firedrill_fault::{Delay, FaultSpec, Freeze, Isolate, Kill, Partition, PowerLoss, Restart, Stop};
use serde_json::{Value, json};

use super::{
    Error, Fault, Result,
    draft::{ScenarioDraft, human},
    run_thread::RunThread,
};
use crate::controller::Addresses;

/// The outcome of a fault that took effect.
const INSTALLED: &str = "installed";

/// A running cluster. Dropping it heals all faults, stops the nodes and blocks until that is done, even if the test
/// panics or returns early.
pub struct Cluster {
    run_thread: RunThread,
    addresses: Addresses,
    draft: ScenarioDraft,
    /// The workload's entries. Empty until it starts.
    loads: Mutex<Vec<Value>>,
}

impl Cluster {
    pub(super) const fn new(run_thread: RunThread, draft: ScenarioDraft, addresses: Addresses) -> Self {
        Self {
            run_thread,
            addresses,
            draft,
            loads: Mutex::new(Vec::new()),
        }
    }

    /// Returns the addresses at which this process reaches the TCP ports of `node`, in port order, or an empty slice if
    /// the node is unknown. Network faults do not affect clients that use them; see
    /// [`Cluster::client_address`].
    #[must_use]
    pub fn addresses(&self, node: &str) -> &[SocketAddr] {
        self.addresses.get(node).map_or(&[], Vec::as_slice)
    }

    /// Returns the names of the nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.addresses.keys().map(String::as_str)
    }

    /// Returns the run directory. It is removed if the drill passes.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.run_thread.dir()
    }

    /// Kills the target with SIGKILL. Healing restarts it.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn kill(&self, target: Target) -> Result<Fault<'_>> {
        self.inject(Kill(target)).await
    }

    /// Stops the target with SIGTERM. Healing restarts it.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn stop(&self, target: Target) -> Result<Fault<'_>> {
        self.inject(Stop(target)).await
    }

    /// Pauses the target with SIGSTOP. Healing sends SIGCONT.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn freeze(&self, target: Target) -> Result<Fault<'_>> {
        self.inject(Freeze(target)).await
    }

    /// Stops the target with SIGTERM and restarts it immediately. There is nothing to heal.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn restart(&self, target: Target) -> Result<Fault<'_>> {
        self.inject(Restart(target)).await
    }

    /// Kills all target nodes at the same instant and discards their unsynced writes. Healing restarts them.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn power_loss(&self, target: Target) -> Result<Fault<'_>> {
        self.inject(PowerLoss(target)).await
    }

    /// Blocks all traffic to and from the target on `plane`.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn isolate(&self, target: Target, plane: Plane) -> Result<Fault<'_>> {
        self.inject(Isolate { target, plane }).await
    }

    /// Blocks traffic between nodes of different groups. A node in several groups belongs to the first.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn partition(&self, groups: impl IntoIterator<Item = Target>) -> Result<Fault<'_>> {
        let groups = Some(groups.into_iter().collect());
        self.inject(Partition {
            groups,
            ..Partition::default()
        })
        .await
    }

    /// Delays traffic from `from` to `to`.
    ///
    /// # Errors
    /// See [`Cluster::inject`].
    pub async fn delay(&self, from: Target, to: Target, delay: Duration) -> Result<Fault<'_>> {
        let delay = human(delay);
        self.inject(Delay {
            from,
            to,
            delay,
            jitter: HumanDuration::default(),
            plane: Plane::default(),
        })
        .await
    }

    /// Injects any fault from [`crate::fault`], resolving its targets now, and waits until it has taken effect. Call
    /// [`Load::steady`](super::Load::steady) first to establish the baseline.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if the fault is not valid for this cluster or at this point in the run.
    /// - [`Error::Missing`] if the backend or system does not support it.
    /// - [`Error::Inconclusive`] if it was not confirmed to take effect.
    pub async fn inject(&self, fault: impl Into<FaultSpec>) -> Result<Fault<'_>> {
        let fault = fault.into();
        self.check(&fault)?;
        let injected = self.run_thread.run().inject(fault).await;
        let injected = self.run_thread.explain(injected).await?;
        if injected.outcome == INSTALLED {
            return Ok(Fault::new(&self.run_thread, injected));
        }
        let reason = format!(
            "fault {} did not take effect ({}): {}",
            injected.id, injected.outcome, injected.evidence
        );
        Err(Error::Inconclusive(self.run_thread.report(&[reason])))
    }

    /// Injects `fault`, runs `scope` and heals the fault, even if `scope` fails or panics.
    ///
    /// # Errors
    /// Fails if [`Cluster::inject`], `scope` or the heal fails.
    pub async fn during<T>(
        &self,
        fault: impl Into<FaultSpec>,
        scope: impl AsyncFnOnce(&Fault<'_>) -> Result<T>,
    ) -> Result<T> {
        let fault = self.inject(fault).await?;
        let result = scope(&fault).await;
        let healed = fault.heal().await;
        let result = result?;
        healed?;
        Ok(result)
    }

    /// Validates `fault` as a scenario step.
    fn check(&self, fault: &FaultSpec) -> Result<()> {
        let mut step = serde_json::to_value(fault).map_err(|error| Error::Invalid(error.to_string()))?;
        if let Some(fields) = step.as_object_mut() {
            fields.insert("at".to_owned(), json!("0s"));
        }
        let loads = self.loads().clone();
        self.draft.plan(&loads, &[step]).map(drop)
    }

    pub(super) const fn run_thread(&self) -> &RunThread {
        &self.run_thread
    }

    pub(super) const fn draft(&self) -> &ScenarioDraft {
        &self.draft
    }

    pub(super) fn loads(&self) -> std::sync::MutexGuard<'_, Vec<Value>> {
        lock(&self.loads)
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("dir", &self.run_thread.dir())
            .field("nodes", &self.addresses)
            .finish_non_exhaustive()
    }
}
