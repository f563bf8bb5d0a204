//! firedrill injects faults into a replicated service under load, measures recovery time and checks for data loss. See
//! ARCHITECTURE.md in the repository root for an overview.

pub mod controller;
pub mod drill;
mod embedded;
pub mod plan;
pub mod scenario;
pub mod suite;

pub use embedded::run_node;
pub use firedrill_analysis::{self as analysis, checks as check};
pub use firedrill_backend as backend;
#[cfg(feature = "docker")]
pub use firedrill_backend::docker::testcontainers;
pub use firedrill_core::{base, register_class, registry, target};
pub use firedrill_fault as fault;
pub use firedrill_report as report;
pub use firedrill_system as system;
#[cfg(feature = "otlp")]
pub use firedrill_telemetry as telemetry;
pub use firedrill_workload as workload;

/// The events of a run, and the operations, writes and deliveries into which the analysis joins them.
pub mod history {
    pub use firedrill_analysis::window::*;
    pub use firedrill_core::history::*;
}
