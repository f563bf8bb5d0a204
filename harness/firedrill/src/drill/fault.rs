//! Handle to an injected fault.

use std::time::Duration;

use firedrill_analysis::metrics::Measurement;

use super::{Error, Recovery, Result, run_thread::RunThread};
use crate::controller::InjectedFault;

/// A fault that took effect. Dropping it heals it in the background; [`Fault::heal`] waits for confirmation.
#[must_use = "a fault is healed when it is dropped"]
pub struct Fault<'a> {
    run_thread: &'a RunThread,
    injected: InjectedFault,
    healed: bool,
}

impl<'a> Fault<'a> {
    pub(super) const fn new(run_thread: &'a RunThread, injected: InjectedFault) -> Self {
        Self {
            run_thread,
            injected,
            healed: false,
        }
    }

    /// Returns the fault's ID, as shown in reports.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.injected.id
    }

    /// Returns the affected nodes, or directed links such as `n1->n2/peer`.
    #[must_use]
    pub fn targets(&self) -> &[String] {
        &self.injected.targets
    }

    /// Returns the evidence that the fault took effect.
    #[must_use]
    pub fn evidence(&self) -> &str {
        &self.injected.evidence
    }

    /// Waits until the workload is steady again and returns the recovery metrics. The fault can stay active meanwhile.
    /// `timeout` counts from this call and does not include the period for which steady state must hold.
    ///
    /// The fault can still have a later effect. If the final metrics contradict these,
    /// [`Load::finish`](super::Load::finish) fails; without that call, dropping the cluster panics.
    ///
    /// # Errors
    /// Returns [`Error::NeverRecovered`], with the metrics so far, if the workload does not recover in time, and
    /// [`Error::Inconclusive`] if there were too few operations to tell.
    pub async fn recovered(&self, timeout: Duration) -> Result<Recovery> {
        let status = self.run_thread.run().recovered(self.id(), timeout).await;
        let status = self.run_thread.explain(status).await?;
        let recovery = Recovery::new(self.id(), self.targets(), status.rows);
        if status.recovered {
            return Ok(recovery);
        }
        if recovery.time_to_recover.0 == Measurement::Unresolved {
            return Err(Error::Inconclusive(format!(
                "too few operations to measure the recovery from {}; raise the rate or, if another fault followed at \
                 once, wait for that one",
                self.id()
            )));
        }
        Err(Error::NeverRecovered {
            recovery: Box::new(recovery),
            timeout,
        })
    }

    /// Heals the fault and waits for confirmation. Does nothing if it has already ended.
    ///
    /// # Errors
    /// Fails if the fault could not be healed.
    pub async fn heal(mut self) -> Result<()> {
        self.heal_once().await
    }

    /// Heals the fault, then waits like [`Fault::recovered`]. Use it when the system cannot recover while the fault
    /// lasts.
    ///
    /// # Errors
    /// See [`Fault::heal`] and [`Fault::recovered`].
    pub async fn heal_and_recover(mut self, timeout: Duration) -> Result<Recovery> {
        self.heal_once().await?;
        self.recovered(timeout).await
    }

    async fn heal_once(&mut self) -> Result<()> {
        self.healed = true;
        let healed = self.run_thread.run().heal(self.id()).await;
        self.run_thread.explain(healed).await
    }
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        if !self.healed {
            self.run_thread.run().heal_soon(self.id());
        }
    }
}

impl std::fmt::Debug for Fault<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Fault").field(&self.injected).finish()
    }
}
