//! `rolling_restart`: a rolling restart in batches, with a health gate after each batch.

use crate::{
    operation::{BatchSize, HealthGate, OnFailure, RolloutOptions, RolloutThrottle, operation_step},
    prelude::*,
};

operation_step! {
    /// A rolling restart. Each node stops, restarts and catches up. A node of the messaging service then takes its leaders back.
    pub struct RollingRestart {
        /// Nodes to restart. Defaults to all.
        pub on: Option<Target>,
        /// Batch size: a percentage such as `25%`, or `zone` for one zone per batch. Defaults to 100%. A smaller
        /// percentage needs a `gate`.
        #[serde(default)]
        pub batch: BatchSize,
        /// Health gate that must pass after each batch.
        pub gate: HealthGate,
        /// Action when the gate fails or a node does not recover. Defaults to `stop`.
        #[serde(default)]
        pub on_failure: OnFailure,
        /// Pause between nodes. Defaults to none.
        pub throttle: Option<RolloutThrottle>,
    }
    /// Fault to inject mid-operation. The trigger is a phase of any node's restart, or a percentage of nodes completed.
    interrupt
}

impl RollingRestart {
    fn options(&self) -> RolloutOptions<'_> {
        RolloutOptions {
            to: None,
            on: self.on.as_ref(),
            batch_size: self.batch,
            gate: &self.gate,
            on_failure: self.on_failure,
            throttle: self.throttle,
            common: self.common(),
        }
    }
}

register_fault!(RollingRestart);

impl FaultKind for RollingRestart {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "rolling_restart",
        group: FaultGroup::Migration,
        summary: "restarts nodes one at a time, in batches with a health gate after each; nothing to heal",
        evidence: "each process exited, and its replacement became ready and, if it reports its status, caught up",
        example: "rolling_restart: { batch: 34%, gate: { health: { require: [\"send.success >= 99%\"], for: 2s, timeout: 10s } } }",
        needs: &[Capability::PROCESSES, capability::LOAD],
        heals: false,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Migration.variant(2, "{ gate: none, timeout: 5m }")];

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.options().check(topology)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        self.options().resolve(context)
    }

    fn targets(&self) -> Vec<&Target> {
        self.on.iter().collect()
    }
}
