//! Runs a node as a process: arguments, configuration, listeners, signals and exit codes.
//!
//! A node has two runtimes. Its event loop, which also syncs the disk, runs on a current-thread runtime in its own
//! thread. gRPC has a small multi-thread runtime, so that it responds while the loop waits for the disk.
//! [`RunningNode`] owns both, and [`run`] adds the process-level handling.
//!
//! Exit codes: 0 after a graceful stop, 2 for an invalid argument, configuration or listen address, 70 for a storage
//! failure, and 101 if the event loop panicked.

mod args;
mod backup;
mod edge;
mod exit;
mod lifecycle;
mod logs;
mod restore;
mod running;
mod serve;
mod setup;
mod simulated;
mod status;
mod telemetry;

pub use args::Args;
pub use edge::{Edge, EdgeArgs};
pub use lifecycle::run;
pub use running::{Ended, RunningNode, StartError};
pub use serve::run_from_args;
pub use setup::SetupError;
pub use simulated::run_simulated;
pub use status::main_from_args;
