//! Kills the processes and unmounts the disks that a run left behind.
//!
//! Only processes that carry the run's marker are killed, so a process that reuses a pid is safe.

use std::time::Duration;

use firedrill_core::base::RunClock;

use crate::{
    disk,
    pidfd::PidFd,
    procfs::{self, ProcessId},
};

/// Maximum wait for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum scans of the process table. Several are needed, because a process may fork while it is being killed.
const PASSES_MAX: usize = 5;

/// Kills the processes of one system, or, if `system` is `None`, kills all of the run's processes and unmounts its
/// disks. Returns the killed pids and what remains.
pub(super) async fn clean_up_run(run: &str, system: Option<&str>, clock: RunClock) -> (Vec<u32>, Vec<String>) {
    let mut killed = Vec::new();
    let of_system = |pid: u32| system.is_none_or(|system| procfs::system_of(pid).as_deref() == Some(system));
    let found = || -> Vec<ProcessId> {
        let marked = procfs::marked(run).into_iter();
        marked.filter(|process| of_system(process.pid)).collect()
    };
    for _ in 0..PASSES_MAX {
        let found = found();
        if found.is_empty() {
            break;
        }
        for process in found {
            if kill_marked(run, process, clock).await {
                killed.push(process.pid);
            }
        }
    }
    let mut left: Vec<String> = found()
        .iter()
        .map(|process| format!("process {} is still running", process.pid))
        .collect();
    if system.is_none() {
        left.extend(unmount_run_disks(run));
    }
    (killed, left)
}

/// Unmounts a run's disks and returns the errors. They are found by run id, so no journal is needed.
fn unmount_run_disks(run: &str) -> Vec<String> {
    let mounted = disk::mounted_by(run).unwrap_or_default();
    let failed = mounted.iter().filter_map(|at| disk::unmount(at).err());
    failed.map(|error| error.to_string()).collect()
}

/// Kills one process. Returns `false` if it no longer belongs to the run or does not exit.
async fn kill_marked(run: &str, process: ProcessId, clock: RunClock) -> bool {
    let Ok(pidfd) = PidFd::open(process.pid) else {
        return false;
    };
    // Check again after opening the pidfd, because the pid may have been reused.
    if !process.is_alive() || procfs::marker_of(process.pid).as_deref() != Some(run) {
        return false;
    }
    pidfd.kill().is_ok() && pidfd.exited(clock, EXIT_TIMEOUT).await
}
