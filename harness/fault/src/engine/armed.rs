//! A fault that is prepared but not yet injected.

use std::sync::atomic::Ordering;

use firedrill_core::{
    base::Nanos,
    history::{Event, FaultChange, FaultEvent, FaultOutcome},
};

use super::{
    Engine, FaultError, Injection,
    status_snapshot::{REFRESH_LEAD, StatusSnapshot},
};
use crate::{
    injector::{FaultContext, Injector},
    registry::FaultSpec,
    spec_error::SpecError,
};

/// A journalled fault, or the event of one that matches nothing, with the reason.
type Ready = Result<(FaultContext, Box<dyn Injector>), (FaultEvent, SpecError)>;

/// A fault that has been resolved and journalled, but not applied.
#[must_use = "an armed fault does nothing until it is fired"]
pub struct ArmedFault {
    pub(super) engine: Engine,
    pub(super) id: String,
    /// Taken when the fault is fired.
    pub(super) ready: Option<Ready>,
    /// The node statuses that it was resolved against.
    pub(super) snapshot: StatusSnapshot,
}

impl ArmedFault {
    /// Polls the nodes again until `at`, or briefly if `at` has passed, and re-arms the fault if its footprint changed.
    pub(super) async fn refresh_targets(mut self, spec: &FaultSpec, at: Nanos) -> Result<Self, FaultError> {
        let engine = self.engine.clone();
        let now = engine.shared.nodes.clock.now();
        if self.snapshot.is_fresh_at(now.max(at)) {
            return Ok(self);
        }
        let deadline = if at > now { at } else { now.plus(REFRESH_LEAD) };
        let snapshot = engine.shared.nodes.refresh_snapshot(&self.snapshot, deadline).await;
        if let (Ok(resolved), Some(Ok((fault, injector)))) =
            (engine.resolve(&self.id, spec, &snapshot)?, &mut self.ready)
            && fault.state.footprint == resolved.footprint
        {
            fault
                .state
                .resolved_at
                .store(snapshot.requested_at.0, Ordering::Relaxed);
            (*injector, self.snapshot) = (resolved.injector, snapshot);
            return Ok(self);
        }
        let id = self.id.clone();
        // Remove this fault from the journal and the active set before arming its replacement.
        drop(self);
        engine.arm_with(&id, spec, snapshot).await
    }

    /// Applies the fault and returns once it has taken effect.
    ///
    /// # Errors
    /// Fails only if the engine's task fails.
    pub async fn fire(mut self) -> Result<Injection, FaultError> {
        let (event, error) = match self.ready.take().expect("only firing takes it") {
            // Spawned so that the result is recorded even if the caller is cancelled.
            Ok((fault, injector)) => return Ok(tokio::spawn(async move { fault.fire(injector).await }).await?),
            Err(unmatched) => unmatched,
        };
        let (nodes, reason) = (&self.engine.shared.nodes, error.to_string());
        for change in [FaultChange::Requested, FaultChange::Skipped { reason: reason.clone() }] {
            let (at, event) = (nodes.clock.now(), event.clone());
            nodes.recorder.record(Event::Fault(FaultEvent { at, change, ..event }));
        }
        Ok(Injection {
            outcome: FaultOutcome::Skipped.as_str(),
            lasts: false,
            targets: Vec::new(),
            effective: None,
            lasts_from: None,
            evidence: reason,
        })
    }
}

impl Drop for ArmedFault {
    fn drop(&mut self) {
        if let Some(Ok((fault, _))) = &self.ready {
            fault.unregister();
        }
    }
}
