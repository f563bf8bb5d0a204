//! Reads process information from /proc. Linux only.

use std::{ffi::OsStr, fs, io};

use procfs::process::{FDTarget, Process, Stat};

/// Environment variable that marks every process of a run.
pub const MARKER: &str = "FIREDRILL_RUN";
/// Environment variable that names the system that a process belongs to.
pub const SYSTEM: &str = "FIREDRILL_SYSTEM";

/// Identifies a process by pid and start time, which is safe against pid reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct ProcessId {
    /// The process id.
    pub pid: u32,
    /// When it started, in clock ticks since boot.
    pub start_ticks: u64,
}

impl ProcessId {
    /// Returns the process that currently has `pid`, or `None` if there is none or it is a zombie.
    #[must_use]
    pub fn of(pid: u32) -> Option<Self> {
        let stat = stat(pid)?;
        (!matches!(stat.state, 'Z' | 'X')).then_some(Self {
            pid,
            start_ticks: stat.starttime,
        })
    }

    /// Returns the current process.
    ///
    /// # Errors
    /// Fails if /proc is not mounted.
    pub fn own() -> io::Result<Self> {
        let pid = std::process::id();
        Self::of(pid).ok_or_else(|| io::Error::other(format!("cannot read /proc/{pid}/stat: is /proc mounted?")))
    }

    /// Returns whether the process is still running.
    #[must_use]
    pub fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }
}

/// Returns the states of all threads of a process, such as `TTT`, or an empty string if it has exited.
#[must_use]
pub fn thread_states(pid: u32) -> String {
    let tasks = process(pid).and_then(|process| process.tasks().ok());
    let stats = tasks.into_iter().flatten().filter_map(|task| task.ok()?.stat().ok());
    let mut states: Vec<char> = stats.map(|stat| stat.state).collect();
    states.sort_unstable();
    states.into_iter().collect()
}

/// Returns the states of all threads in a process group, which includes a program started by a wrapper. Zombies are
/// excluded.
#[must_use]
pub fn group_states(group: u32) -> String {
    let members = all().into_iter().filter(|pid| group_of(*pid) == Some(group));
    let mut states: Vec<char> = members
        .flat_map(|pid| thread_states(pid).into_bytes())
        .map(char::from)
        .collect();
    states.retain(|state| !matches!(state, 'Z' | 'X'));
    states.sort_unstable();
    states.into_iter().collect()
}

/// Returns the members of the process group that `leader` leads, and their descendants.
pub(crate) fn family_of(leader: u32) -> Vec<u32> {
    let stats = all().into_iter().filter_map(|pid| Some((pid, stat(pid)?)));
    let (mut family, mut others): (Vec<_>, Vec<_>) = stats.partition(|(_, stat)| stat.pgrp.try_into() == Ok(leader));
    while let Some(child) = others
        .iter()
        .position(|(_, other)| family.iter().any(|(_, member)| member.pid == other.ppid))
    {
        family.push(others.swap_remove(child));
    }
    family.into_iter().map(|(pid, _)| pid).collect()
}

/// Returns the run id of a process, or `None` if it has no marker, has exited or belongs to another user.
#[must_use]
pub fn marker_of(pid: u32) -> Option<String> {
    variable_of(pid, MARKER)
}

/// Returns the system that a process belongs to within its run.
#[must_use]
pub fn system_of(pid: u32) -> Option<String> {
    variable_of(pid, SYSTEM)
}

fn variable_of(pid: u32, name: &str) -> Option<String> {
    process(pid)?
        .environ()
        .ok()?
        .remove(OsStr::new(name))?
        .into_string()
        .ok()
}

/// Returns whether a process has the socket with this inode open.
pub(crate) fn holds_socket(pid: u32, inode: u64) -> bool {
    let descriptors = process(pid).and_then(|process| process.fd().ok());
    let mut descriptors = descriptors.into_iter().flatten().flatten();
    descriptors.any(|descriptor| matches!(descriptor.target, FDTarget::Socket(open) if open == inode))
}

/// Returns the process group id of a process, or `None` if it has exited.
#[must_use]
pub fn group_of(pid: u32) -> Option<u32> {
    stat(pid)?.pgrp.try_into().ok()
}

/// Returns the pids of all processes.
#[must_use]
pub fn all() -> Vec<u32> {
    let processes = procfs::process::all_processes().into_iter().flatten();
    processes
        .filter_map(|process| process.ok()?.pid.try_into().ok())
        .collect()
}

/// Returns the processes that carry the marker of `run`, sorted by pid.
#[must_use]
pub fn marked(run: &str) -> Vec<ProcessId> {
    let mut found: Vec<ProcessId> = all()
        .into_iter()
        .filter(|pid| marker_of(*pid).as_deref() == Some(run))
        .filter_map(ProcessId::of)
        .collect();
    found.sort_unstable();
    found
}

/// Returns the machine's boot id. Pids and start times are only meaningful within one boot.
#[must_use]
pub fn boot_id() -> String {
    procfs::sys::kernel::random::boot_id()
        .map(|id| id.trim().to_owned())
        .unwrap_or_default()
}

/// Returns the first port of the kernel's ephemeral range.
#[must_use]
pub fn ephemeral_ports_begin() -> u16 {
    fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .unwrap_or(32_768)
}

fn process(pid: u32) -> Option<Process> {
    Process::new(pid.try_into().ok()?).ok()
}

fn stat(pid: u32) -> Option<Stat> {
    process(pid)?.stat().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_alive_compares_start_time() {
        let own = ProcessId::own().unwrap();
        assert!(own.is_alive());
        let other = ProcessId {
            start_ticks: own.start_ticks + 1,
            ..own
        };
        assert!(!other.is_alive(), "a reused pid is a different process");
        assert!(thread_states(own.pid).contains(['R', 'S', 'D']));
        assert!(!boot_id().is_empty());
        assert!(ephemeral_ports_begin() > 1024);
    }
}
