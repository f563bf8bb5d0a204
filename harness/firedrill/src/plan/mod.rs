//! The plan: an immutable, fully resolved form of a scenario.
//!
//! A plan holds plain numbers in explicit units and is the only input to a run. It is stored in the history header and
//! in `scenario.resolved.yaml`. The same scenario, seed and backend always give the same plan. This module also reports
//! capabilities that the machine, backend or build lacks.

mod error;
mod model;
mod planner;
mod requirements;
mod systems;
mod table;

pub use error::PlanError;
pub use model::{
    ExpectPlan, IncidentPlan, MilestonePlan, Plan, ProvenancePlan, RatioPlan, SCHEMA, ScopePlan, SettlePlan, Start,
    SteadyPlan, StepPlan, ValidityPlan, YamlError,
};
pub(crate) use planner::check_manual_fault;
pub use planner::plan;
pub use requirements::{Preflight, missing, proxy_fallback};
pub use systems::build_system;
pub(crate) use systems::systems;
pub use table::table;
