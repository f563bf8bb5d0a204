//! `upgrade`: a rolling upgrade in batches, with a health gate after each batch.

use crate::{
    operation::{BatchSize, HealthGate, OnFailure, RolloutOptions, RolloutThrottle, operation_step},
    prelude::*,
};

operation_step! {
    /// A rolling upgrade. Works like `rolling_restart`, but restarts each node on another release.
    pub struct Upgrade {
        /// Release to run: one of the system's `releases`, or `1`, `2` or `2-bad` for the messaging service.
        pub to: String,
        /// Nodes to upgrade. Defaults to all.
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

impl Upgrade {
    fn options(&self) -> RolloutOptions<'_> {
        RolloutOptions {
            to: Some(self.to.as_str()),
            on: self.on.as_ref(),
            batch_size: self.batch,
            gate: &self.gate,
            on_failure: self.on_failure,
            throttle: self.throttle,
            common: self.common(),
        }
    }
}

register_fault!(Upgrade);

impl FaultKind for Upgrade {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "upgrade",
        group: FaultGroup::Deploy,
        summary: "restarts nodes on another release, in batches with a health gate after each; a failed gate stops or \
         rolls back the upgrade",
        evidence: "each node is ready and, if it reports its status, has caught up and reports the new release or its version",
        example: "upgrade: { to: \"2\", batch: 25%, gate: { health: { require: [\"send.success >= 99%\"], for: 2s, timeout: 10s } }, on_failure: rollback }",
        needs: &[Capability::PROCESSES, capability::LOAD, capability::RELEASES],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.options().check(topology)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut fault = self.options().resolve(context)?;
        fault.footprint.description = Some(format!("upgrade to release {}", self.to));
        Ok(fault)
    }

    fn targets(&self) -> Vec<&Target> {
        self.on.iter().collect()
    }
}
