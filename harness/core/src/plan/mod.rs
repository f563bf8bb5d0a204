//! The plan: a scenario with its seed, backend, defaults and repetitions resolved. It is the only input to a run, and
//! with the events the only input to its analysis.

mod incident;
mod log_milestones;
mod model;
mod recorded;
mod sections;

pub use incident::{Confidence, Incident, Milestone};
pub use log_milestones::{LogMilestone, LogMilestones};
pub use model::{Plan, Start, Step, WhenEvent};
pub use recorded::{Guarantee, InvalidPlan, Order, RecordedLoad, RecordedPlan, RecordedSystem};
pub use sections::{CheckSelection, Expect, Scope, Settle, SteadyState, Validity};
