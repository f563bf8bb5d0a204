//! Configuration common to all backends.

use std::{io, path::PathBuf};

use firedrill_core::{
    base::{RngStreams, RunClock},
    target::split_qualified,
};

use crate::{journal::Journal, node_log::NodeLog};

/// The run and system context that a backend is started with.
#[derive(Clone, Debug)]
pub struct BackendConfig {
    /// Name of the system, used in events. For a [shared backend](crate::SharedBackend), that of its first system.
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

impl BackendConfig {
    /// Returns the system of `node`, and the node's name within that system.
    pub(crate) fn locate<'a>(&'a self, node: &'a str) -> (&'a str, &'a str) {
        split_qualified(node).map_or((&self.system, node), |(node, system)| (system, node))
    }

    /// Returns the directory for the logs of `node`.
    pub(crate) fn logs_of(&self, node: &str) -> PathBuf {
        split_qualified(node).map_or_else(|| self.logs.clone(), |(_, system)| self.logs.with_file_name(system))
    }

    /// Returns the log of `node`.
    pub(crate) fn log(&self, node: &str) -> io::Result<NodeLog> {
        NodeLog::new(&self.logs_of(node), self.locate(node).1)
    }
}
