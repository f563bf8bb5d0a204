//! Runs the nodes of systems that are compiled into the harness's own executable.

use std::{
    ffi::OsString,
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
};

use crate::scenario::SystemKind;

static RUNS_NODES: AtomicBool = AtomicBool::new(false);

/// Runs a node of a registered system if the program's arguments ask for one, and otherwise returns `None`.
///
/// Call it first in `main`, before starting any runtime.
#[must_use]
pub fn run_node() -> Option<ExitCode> {
    RUNS_NODES.store(true, Ordering::Relaxed);
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let mut mains = SystemKind::all().iter().filter_map(|kind| kind.info()?.node_main);
    mains.find_map(|main| main(&arguments))
}

/// Returns whether this program has called [`run_node`], and can therefore be started as a node.
pub(crate) fn runs_nodes() -> bool {
    RUNS_NODES.load(Ordering::Relaxed)
}
