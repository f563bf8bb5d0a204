//! Configuration common to all backends.

use std::path::PathBuf;

use firedrill_core::base::{RngStreams, RunClock};

use crate::journal::Journal;

/// The run and system context that a backend is started with.
#[derive(Clone, Debug)]
pub struct BackendConfig {
    /// Name of the system, used in events.
    pub system: String,
    /// Name of the scenario, used in the nodes' telemetry.
    pub scenario: String,
    /// Directory for node logs.
    pub logs: PathBuf,
    /// The run's clock.
    pub clock: RunClock,
    /// The run's seeded random streams.
    pub streams: RngStreams,
    /// The run's undo journal.
    pub journal: Journal,
}
