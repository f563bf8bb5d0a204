//! What the file of a fault usually needs.

pub use async_trait::async_trait;
pub use firedrill_backend::{BoxError, Capability, LinkRule, NodeSignal, Plane};
pub use firedrill_core::{
    base::HumanDuration,
    target::{self, NodeName, Target, Topology},
};
pub use firedrill_system::capability;
pub use schemars::JsonSchema;
pub use serde::{Deserialize, Serialize};

pub use crate::{
    evidence::Evidence,
    footprint::Footprint,
    injector::{FaultContext, Injected, Injector, ResolvedFault},
    nodes::HealError,
    register_fault,
    resolve::ResolveContext,
    spec::{FaultGroup, FaultKind, FaultKindInfo, Impact, Variant},
    spec_error::SpecError,
    toggle::Toggle,
};
