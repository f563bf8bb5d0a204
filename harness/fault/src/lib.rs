//! Fault kinds and the engine that injects and heals them. Each kind has its own file, where it implements
//! [`FaultKind`] and calls [`register_fault!`].
//!
//! When a fault is due, its kind resolves the targets against a [`ResolveContext`] and returns an [`Injector`] with its
//! [`Footprint`]. The [`Engine`] syncs the fault to the undo journal, runs the injector and records the results. Faults
//! have a lease. Injection and healing are both verified independently of the mechanism that applies them. Overlapping
//! faults do not undo each other.

mod admin;
mod amount;
mod client;
mod clock;
mod disk;
mod engine;
mod evidence;
mod footprint;
mod holds;
mod injector;
mod leader_handoff;
mod links;
mod network;
mod nodes;
mod operation;
mod pod;
pub mod prelude;
mod procedure;
mod process;
mod registry;
mod resolve;
mod shared_network;
mod spec;
mod spec_error;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod toggle;

pub use admin::*;
pub use amount::Amount;
pub use client::*;
pub use clock::*;
pub use disk::*;
pub use engine::{ArmedFault, Engine, EngineParts, FaultError, Injection, LEASE};
pub use evidence::Evidence;
pub use firedrill_backend::BoxError;
#[doc(hidden)]
pub use firedrill_core::registry::inventory;
pub use footprint::Footprint;
pub use injector::{FaultContext, Injected, Injector, ResolvedFault};
pub use links::LinkRules;
pub use network::*;
pub use nodes::{HealError, Nodes};
pub use operation::{
    BatchSize, ExpectedOutcome, Health, HealthGate, Interrupt, InterruptAction, KillTarget, OnFailure, PartitionSides,
    RolloutThrottle, Trigger, interrupt_id,
};
pub use pod::*;
pub use procedure::{PodStep, ProcedureStep};
pub use process::*;
pub use registry::{FaultSpec, RegisteredFault, all, find};
pub use resolve::{OtherSystems, ResolveContext};
pub use shared_network::{Application, SharedNetwork, SystemStates};
pub use spec::{FaultGroup, FaultKind, FaultKindInfo, Impact, Variant};
pub use spec_error::SpecError;
pub use toggle::Toggle;
