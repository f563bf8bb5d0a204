//! Runs an admin operation as a fault that ends by itself.

use std::sync::{Arc, OnceLock};

use firedrill_core::history::FaultChange;

use super::{Engine, LEASE, Shared, active::ActiveFault};
use crate::{
    evidence::Evidence,
    operation::{OperationContext, OperationError, OperationPlan, OperationRunner},
};

impl Shared {
    /// Runs an operation to its end. Returns the evidence of its start, or the reason why the result is indeterminate.
    pub(super) async fn run_operation(
        self: &Arc<Self>,
        fault: &ActiveFault,
        plan: &OperationPlan,
    ) -> Result<Evidence, OperationError> {
        self.record_change(fault, &fault.id, FaultChange::Requested);
        let context = OperationContext {
            engine: Engine {
                shared: Arc::clone(self),
                lease: LEASE,
            },
            nodes: self.nodes.clone(),
            recorder: self.recorder.clone(),
            journal: self.journal.clone(),
            clock: self.clock,
            stats: self.stats.get().cloned(),
        };
        let runner = OperationRunner {
            context: &context,
            id: &fault.id,
            kind: fault.kind,
            plan,
        };
        let began = OnceLock::new();
        let on_start = |evidence: &Evidence| {
            self.record_installed(fault, &fault.id, evidence);
            let _first = began.set(evidence.clone());
        };
        let ended = runner.run(fault.cancel.subscribe(), &on_start).await;
        self.record_skipped_targets(fault);
        let error = match (ended.and_then(|ended| ended.evidence()), began.into_inner()) {
            (Ok(ended), Some(began)) => {
                self.record_healed(fault, &fault.id, ended);
                return Ok(began);
            }
            (Ok(ended), None) => OperationError::NeverStarted(ended.text),
            (Err(error), _) => error,
        };
        self.record_change(
            fault,
            &fault.id,
            FaultChange::Indeterminate {
                reason: error.to_string(),
            },
        );
        Err(error)
    }
}
