//! Steps that Kubernetes carries out: evictions, drains, rolling updates and scaling.

mod drain_host;
mod evict;
mod rolling_update;
mod scale;

pub use drain_host::DrainHost;
pub use evict::Evict;
pub use rolling_update::RollingUpdate;
pub use scale::Scale;

use firedrill_backend::Capability;

use crate::spec::{FaultGroup, FaultKindInfo};

/// What these steps have in common. Each adds its name, summary, evidence and example.
const POD_OPERATION: FaultKindInfo = FaultKindInfo {
    name: "",
    group: FaultGroup::Migration,
    summary: "",
    evidence: "",
    example: "",
    needs: &[Capability::PODS],
    heals: false,
};
