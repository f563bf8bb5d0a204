//! A fault that is prepared but not yet injected.

use std::sync::{Arc, atomic::Ordering};

use firedrill_core::{base::Nanos, history::FaultChange};

use super::{Engine, FaultError, Injection, active::ActiveFault};
use crate::{
    registry::FaultSpec,
    spec_error::SpecError,
    status_snapshot::{REFRESH_LEAD, StatusSnapshot},
};

/// A fault that has been resolved and journalled, but not applied.
#[must_use = "an armed fault does nothing until it is fired"]
pub struct ArmedFault {
    pub(super) engine: Engine,
    pub(super) id: String,
    pub(super) kind: &'static str,
    pub(super) lasts: bool,
    pub(super) ready: Result<Arc<ActiveFault>, SpecError>,
    /// The node statuses that it was resolved against.
    pub(super) snapshot: StatusSnapshot,
    pub(super) fired: bool,
}

impl ArmedFault {
    /// Polls the nodes again until `at`, or briefly if `at` has passed, and re-arms the fault if its resolution
    /// changed.
    pub(super) async fn refresh_targets(mut self, spec: &FaultSpec, at: Nanos) -> Result<Self, FaultError> {
        let engine = self.engine.clone();
        let now = engine.shared.clock.now();
        if self.snapshot.is_fresh_at(now.max(at)) {
            return Ok(self);
        }
        let deadline = if at > now { at } else { now.plus(REFRESH_LEAD) };
        let snapshot = engine.shared.nodes.refresh_snapshot(&self.snapshot, deadline).await;
        let resolution = engine.resolve(&self.id, spec, &snapshot)?;
        match (&self.ready, &resolution) {
            (Ok(tracked), Ok((resolved, needs))) if tracked.resolved == *resolved && tracked.needs == *needs => {
                tracked.resolved_at.store(snapshot.requested_at.0, Ordering::Relaxed);
                self.snapshot = snapshot;
                Ok(self)
            }
            _ => {
                let id = self.id.clone();
                // Remove this fault from the journal and the active set before arming its replacement.
                drop(self);
                engine.arm_with(&id, spec, snapshot).await
            }
        }
    }

    /// Applies the fault and returns once it has taken effect.
    ///
    /// # Errors
    /// Fails only if the engine's task fails.
    pub async fn fire(mut self) -> Result<Injection, FaultError> {
        self.fired = true;
        let shared = Arc::clone(&self.engine.shared);
        match &self.ready {
            Err(error) => {
                let record =
                    |change| shared.record_without_targets(&self.id, self.kind, self.snapshot.requested_at, change);
                record(FaultChange::Requested);
                let reason = error.to_string();
                record(FaultChange::Skipped { reason: reason.clone() });
                Ok(Injection {
                    outcome: "skipped",
                    lasts: false,
                    targets: Vec::new(),
                    effective: None,
                    evidence: reason,
                })
            }
            Ok(tracked) => {
                let (tracked, lasts) = (Arc::clone(tracked), self.lasts);
                // Spawned so that the result is recorded even if the caller is cancelled.
                let fired = tokio::spawn(async move { shared.fire(&tracked, lasts).await });
                Ok(fired.await?)
            }
        }
    }
}

impl Drop for ArmedFault {
    fn drop(&mut self) {
        if let (false, Ok(tracked)) = (self.fired, &self.ready) {
            self.engine.shared.unregister(tracked);
        }
    }
}
