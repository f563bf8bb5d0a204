//! The result of a run. run.json is a serialized [`RunResult`], and the reports and the gRPC messages are made from one.
//!
//! ```text
//! let result: RunResult = serde_json::from_str(&fs::read_to_string("runs/leader-kill/42/run.json")?)?;
//! let violated = result.findings.iter().filter(|it| it.verdict == Verdict::Fail).count();
//! ```

mod assemble;
mod data_loss;
mod dependencies;
mod errors;
mod exits;
mod extension;
mod faults;
mod happenings;
mod log_templates;
mod model;

mod outages;
mod pod_restarts;
mod stories;

pub(super) use assemble::assemble;
pub(super) use data_loss::checked_data_loss;
pub use dependencies::{DependencyRecovery, RecoverySign};
pub use errors::CommonError;
pub use exits::NodeExit;
pub use extension::{Registered, ReportExtension, Section};
pub use faults::FaultSummary;
pub use happenings::Happening;
pub use log_templates::LogTemplate;
pub use model::{RunResult, SCHEMA};

pub use outages::ExplainedOutage;
pub use pod_restarts::RestartBreakdown;
pub use stories::MessageStory;
