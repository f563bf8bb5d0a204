//! Run orchestration: starts the systems, the workload and the faults in order, then heals, drains, reads back and
//! checks.
//!
//! - `runs`: the registry of runs and its API.
//! - `lifecycle`: setup, cleanup and reports of one run.
//! - `analysis`: checks and measures it as it goes.
//! - `run`: the state of a run in progress; `requests`: what callers can ask of it; `error`: how either fails.
//! - `sequence`: the phases of a run.
//! - `steps`: the fault schedule.
//! - `handle`: runs driven from test code; `manual`: their phases; `nodes`: what their driver sees.
//! - `cluster`: such a run under a remote caller's lease.
//! - `deployment`: one system with its backend, fault engine and workload.
//! - `observer`: status polling.
//! - `live`: the event feed for watchers.
//! - `policy`: what the callers of a shared controller may start.
//! - `load_share`: divides a load among generator pods.
//! - `run_dir`: output directories; `artifacts`: the files in them that callers may download.
//! - `catch_panic`: turns a panic into an error, so that cleanup still runs.

mod analysis;
mod artifacts;
mod backends;
mod catch_panic;
mod cluster;
mod deployment;
mod error;
mod handle;
mod late_faults;
mod lifecycle;
mod live;
mod load_share;
mod manual;
mod nodes;
mod observer;
mod policy;
mod requests;
mod run;
mod run_dir;
mod runs;
mod sequence;
mod steps;
mod view;

pub use cluster::ClusterGuard;
pub use error::RunError;
pub use handle::{ManualRunRequest, RunHandle, RunHandleError};
pub use live::{Feed, LiveEvent, OperationUpdate, RunOutcome, Tick, describe_fault_change, describe_operation_change};
pub use load_share::LoadShare;
pub use nodes::NodeInfo;
pub use policy::Policy;
pub use requests::{Addresses, InjectedFault, RecoveryStatus};
pub use run_dir::{NODE_DATA, remove_node_data};
pub use run_dir::{RUNS_DIR, RunDirError, create as create_run_dir, create_test_run_dir};
pub use runs::{Controller, RunInfo, RunState, StartRequest};

#[cfg(test)]
mod tests;
