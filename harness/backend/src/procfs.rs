//! Reads process information from /proc. Linux only.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs, io,
    os::unix::fs::DirEntryExt as _,
    path::Path,
    sync::OnceLock,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use procfs::process::{FDTarget, MMPermissions, MMapPath, MemoryMap, Process, Stat};

/// Maximum scans of the process table per signal. Several are needed, because a process may fork meanwhile.
const SCANS_MAX: usize = 100;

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

/// The processes that are older than every node. See [`skip_earlier_processes`].
static EARLIER: OnceLock<BTreeSet<(u32, u64)>> = OnceLock::new();

/// Leaves the other processes that exist now out of later snapshots. Call this before starting a node. Reading them all
/// takes milliseconds, which would delay the failover that a kill is meant to measure.
pub(crate) fn skip_earlier_processes() {
    EARLIER.get_or_init(|| entries().filter(|(pid, _)| *pid != std::process::id()).collect());
}

/// Returns the pid of each process and the inode of its directory. A process that reuses a pid gets another inode.
pub(crate) fn entries() -> impl Iterator<Item = (u32, u64)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.ino())))
}

/// A snapshot of the process tree, without zombies.
pub(crate) struct ProcessTable {
    /// The pid and process group of each child, by parent.
    children: BTreeMap<u32, Vec<(u32, u32)>>,
}

impl ProcessTable {
    pub(crate) fn read() -> Self {
        let mut children = BTreeMap::<_, Vec<_>>::new();
        let is_new = |entry: &(u32, u64)| EARLIER.get().is_none_or(|earlier| !earlier.contains(entry));
        for stat in entries().filter(is_new).filter_map(|(pid, _)| stat(pid)) {
            // A process whose main thread has exited shows as a zombie while its other threads run.
            if stat.state != 'Z' || stat.num_threads > 1 {
                let [parent, pid, group] = [stat.ppid, stat.pid, stat.pgrp].map(i32::cast_unsigned);
                children.entry(parent).or_default().push((pid, group));
            }
        }
        Self { children }
    }

    fn children(&self, parent: u32) -> &[(u32, u32)] {
        self.children.get(&parent).map_or(&[], Vec::as_slice)
    }

    /// Returns the descendants of `root`, parents first.
    pub(crate) fn descendants(&self, root: u32) -> Vec<u32> {
        let (mut found, mut visited) = (vec![root], 0);
        while let Some(parent) = found.get(visited) {
            let children = self.children(*parent).iter().map(|(pid, _)| *pid);
            found.extend(children.filter(|pid| *pid != root));
            visited += 1;
        }
        found.split_off(1)
    }

    pub(crate) fn groups_of_children(&self, parent: u32) -> Vec<u32> {
        self.children(parent).iter().map(|(_, group)| *group).collect()
    }
}

/// Sends SIGKILL, SIGSTOP or SIGCONT to all descendants of `root`. A parent is stopped before its children and resumed
/// after them, so that it never sees them stopped.
pub(crate) fn signal_descendants(root: u32, signal: Signal) {
    let mut signalled = BTreeSet::new();
    for _ in 0..SCANS_MAX {
        let mut found = ProcessTable::read().descendants(root);
        found.retain(|pid| signalled.insert(*pid));
        if signal == Signal::SIGCONT {
            found.reverse();
        }
        for pid in &found {
            // It may have exited. Callers observe the effect.
            let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
        }
        if found.is_empty() || signal == Signal::SIGCONT {
            return;
        }
    }
}

/// Returns the caller's pid in the PID namespace of the mounted /proc.
pub(crate) fn own_host_pid() -> io::Result<u32> {
    let link = fs::read_link("/proc/self")?;
    link.to_string_lossy().parse().map_err(io::Error::other)
}

/// Returns the TCP ports on which a process of the host listens.
#[must_use]
pub fn listening_ports() -> BTreeSet<u16> {
    let sockets = [procfs::net::tcp(), procfs::net::tcp6()]
        .into_iter()
        .flatten()
        .flatten();
    let listening = sockets.filter(|it| it.state == procfs::net::TcpState::Listen);
    listening.map(|it| it.local_address.port()).collect()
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

/// Returns the descriptors and inodes of the sockets that a process has open.
pub(crate) fn sockets_of(pid: u32) -> impl Iterator<Item = (i32, u64)> {
    descriptors_of(pid).filter_map(|descriptor| match descriptor.target {
        FDTarget::Socket(inode) => Some((descriptor.fd, inode)),
        _ => None,
    })
}

/// Returns the open file descriptors of a process, or none if it has exited.
pub(crate) fn descriptors_of(pid: u32) -> impl Iterator<Item = procfs::process::FDInfo> {
    let descriptors = process(pid).and_then(|process| process.fd().ok());
    descriptors.into_iter().flatten().flatten()
}

/// Returns the pids of all processes.
#[must_use]
pub fn all() -> Vec<u32> {
    entries().map(|(pid, _)| pid).collect()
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

/// The number of processes that the kernel had killed for lack of memory at some time, if it counts them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OomKills(Option<i64>);

impl OomKills {
    pub(crate) fn now() -> Self {
        Self(procfs::vmstat().ok().and_then(|it| it.get("oom_kill").copied()))
    }

    /// Adds the likely cause to the description of an unrequested exit by SIGKILL, if the count has risen since. The
    /// count covers the whole host, so it is no proof.
    pub(crate) fn explain(self, how: String, was_killed: bool) -> String {
        if was_killed && Self::now().0 > self.0 {
            return format!("{how}, probably out of memory");
        }
        how
    }
}

/// Returns the bytes of dirty pages in the shared mappings that a process has of files below `dir`.
pub(crate) fn dirty_mapped_bytes(pid: u32, dir: &Path) -> u64 {
    let maps = process(pid).and_then(|process| process.smaps().ok());
    let is_shared_file = |map: &MemoryMap| {
        map.perms.contains(MMPermissions::SHARED) && matches!(&map.pathname, MMapPath::Path(it) if it.starts_with(dir))
    };
    let dirty = |map: MemoryMap| ["Shared_Dirty", "Private_Dirty"].map(|key| map.extension.map.get(key).copied());
    let maps = maps.into_iter().flatten().filter(is_shared_file);
    maps.flat_map(dirty).flatten().sum()
}

/// Returns the first port of the kernel's ephemeral range.
#[must_use]
pub fn ephemeral_ports_begin() -> u16 {
    fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .unwrap_or(32_768)
}

pub(crate) fn process(pid: u32) -> Option<Process> {
    Process::new(pid.try_into().ok()?).ok()
}

pub(crate) fn stat(pid: u32) -> Option<Stat> {
    process(pid)?.stat().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_is_attributed_to_memory_only_if_the_count_rose() {
        let explain = |before, was_killed| OomKills(Some(before)).explain("signal 9".to_owned(), was_killed);
        assert_eq!(explain(-1, true), "signal 9, probably out of memory");
        assert_eq!(explain(-1, false), "signal 9");
        assert_eq!(explain(i64::MAX, true), "signal 9");
    }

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
