//! The plan: an immutable, fully resolved form of a scenario.
//!
//! A plan is the only input to a run. It is stored in the history header and
//! in `scenario.resolved.yaml`. The same scenario, seed and backend always give the same plan. This module also reports
//! capabilities that the machine, backend or build lacks.

mod error;
mod model;
mod planner;
mod requirements;
mod systems;
mod table;

pub use error::PlanError;
pub use firedrill_core::plan::{RecordedPlan, Start};
pub use model::{Plan, StepPlan, YamlError, default_namespace, record, to_yaml};
pub(crate) use model::{applications, entry_system, may_get_load, on_shared_network};
pub(crate) use model::{runs_processes, shifts_clocks};
pub(crate) use planner::check_manual_fault;
pub use planner::plan;
pub(crate) use requirements::missing_status;
pub use requirements::{Preflight, missing, missing_in_drivers, proxy_fallback, unsupported};
pub use systems::build_system;
pub(crate) use systems::systems;
pub use table::{aligned, table};
