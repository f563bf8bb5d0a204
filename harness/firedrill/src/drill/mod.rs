//! The Rust API for writing chaos tests (drills): start a cluster, apply a workload, inject faults and check the
//! result.
//!
//! ```no_run
//! use firedrill::drill::{Client, Cluster, Request, Target, secs};
//!
//! #[tokio::test]
//! async fn service_survives_a_killed_node() -> firedrill::drill::Result {
//!     let server = Cluster::command(["my-server", "--listen", "{listen:client}"]);
//!     let cluster = server.ready_http("/healthz").client(Client::Http).start().await?;
//!     let load = cluster.load(Request::per_second(300)).start().await?;
//!     load.steady(secs(3)).await?;
//!     let fault = cluster.kill(Target::Node("n1".to_owned())).await?;
//!     let recovery = fault.recovered(secs(30)).await?;
//!     fault.heal().await?;
//!     let run = load.finish().await?;
//!     assert!(recovery.time_to_recover < secs(2), "{recovery}");
//!     run.verdict()
//! }
//! ```
//!
//! Each cluster runs on its own thread and runtime, so it works under any async runtime and keeps running while the
//! test blocks. It is torn down when the [`Cluster`] is dropped, including during a panic, and on Ctrl-C. Every wait is
//! for an event and has a timeout, so tests need no sleeps. Drills record the same history and use the same checkers as
//! scenarios.
//!
//! [`Error::Inconclusive`] is distinct from a failure: the run shows neither that the system passed nor that it failed.
//! If a run does not pass, its files and report are kept under `target/firedrill/`, and the command to reproduce it is
//! printed.

mod builder;
mod cluster;
#[cfg(feature = "docker")]
mod container;
#[cfg(feature = "docker")]
mod container_builder;
#[cfg(feature = "docker")]
mod container_nodes;
#[cfg(feature = "docker")]
mod controller_image;
mod draft;
mod error;
mod fault;
mod interrupt;
mod load;
mod operations;
mod program;
mod recovery;
mod run;
mod run_thread;

use std::{process::ExitCode, time::Duration};

pub use builder::Builder;
pub use cluster::Cluster;
#[cfg(feature = "docker")]
pub use container::{Container, ContainerFault, Proxy};
#[cfg(feature = "docker")]
pub use controller_image::ControllerImage;
pub use error::{Error, Result};
pub use fault::Fault;
pub use firedrill_core::base::StopSignal;
pub use load::{Load, LoadBuilder, Put, Registers, Request, SendMessages, Traffic};
pub use operations::Operations;
pub use recovery::{MeasuredTime, Recovery};
pub use run::Run;

pub use crate::scenario::ClientKind as Client;
pub use firedrill_backend::{NodeLimits, Plane};
pub use firedrill_core::history::{RegisterCall, RegisterReply};
pub use firedrill_core::target::{ShardRef, Target};
pub use firedrill_fault::FaultSpec;
pub use firedrill_workload::{client::RegisterRequest, items::Failure};

/// Returns a duration of `seconds` seconds.
#[must_use]
pub const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns a duration of `milliseconds` milliseconds.
#[must_use]
pub const fn millis(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Runs a drill as a standalone program. Prints any error and returns the exit code that `firedrill run` would use.
///
/// Call it first in `main`: the nodes of embedded systems are started by running the same executable.
pub fn main(drill: impl AsyncFnOnce() -> Result) -> ExitCode {
    if let Some(exit_code) = crate::run_node() {
        return exit_code;
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("failed to start a runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(drill()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(error.exit().code())
        }
    }
}
