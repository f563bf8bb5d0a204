//! Steps that Kubernetes carries out: evictions, drains, rolling updates and scaling.

pub(crate) mod drain_host;
pub(crate) mod evict;
pub(crate) mod rolling_update;
pub(crate) mod scale;

use firedrill_backend::Capability;

use crate::spec::{FaultGroup, FaultKindInfo};

/// What these steps have in common. Each adds its name, summary, evidence and example.
const POD_OPERATION: FaultKindInfo = FaultKindInfo {
    name: "",
    group: FaultGroup::Migration,
    summary: "",
    evidence: "",
    example: "",
    needs: &[Capability::Pods],
    heals: false,
};
