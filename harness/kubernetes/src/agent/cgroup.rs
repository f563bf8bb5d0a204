//! Finds, kills and freezes containers through their cgroups, in version 1 or 2.
//!
//! A container's first process ignores signals from inside the pod, and stopping it leaves its children running. The
//! cgroup covers all of them, with any container runtime.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use firedrill_backend::procfs::ProcessId;
use firedrill_core::base::RunClock;
use nix::{
    sys::signal::{Signal, kill},
    time::{ClockId, clock_gettime},
    unistd::Pid,
};

use super::protocol::Process;

/// Maximum wait for the kernel to confirm a change.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A shorter id could match the cgroups of other pods.
const ID_LENGTH_MIN: usize = 32;
/// Maximum levels to search. A cluster inside a container nests its pods deeply.
const DEPTH_MAX: usize = 8;

/// The directory of a cgroup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cgroup(pub(super) PathBuf);

impl Cgroup {
    /// Returns the hierarchy that has the freezer, given the host's `/sys/fs/cgroup`.
    pub(super) fn root(mount: &Path) -> Self {
        let v1 = mount.join("freezer");
        Self(if v1.is_dir() { v1 } else { mount.to_owned() })
    }

    fn children(&self) -> Vec<Self> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let dirs = entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir()));
        dirs.map(|it| Self(it.path())).collect()
    }

    /// Returns the highest cgroup below this one whose name contains a pod's UID or a container's id.
    pub(super) fn find(&self, id: &str) -> io::Result<Self> {
        // The systemd driver writes a UID with underscores. CRI-O names a container's monitor after it.
        let matches = |it: &&Self| {
            let name = it.0.file_name().unwrap_or_default().to_string_lossy();
            id.len() >= ID_LENGTH_MIN && name.replace('_', "-").contains(id) && !name.contains("conmon")
        };
        let mut level = self.children();
        for _ in 0..DEPTH_MAX {
            if let Some(found) = level.iter().find(matches) {
                return Ok(found.clone());
            }
            level = level.iter().flat_map(Self::children).collect();
        }
        let text = format!("no cgroup of `{id}` is below {}", self.0.display());
        Err(io::Error::new(io::ErrorKind::NotFound, text))
    }

    /// Returns its processes and those of its descendants, oldest first.
    fn processes(&self) -> Vec<ProcessId> {
        let listed = fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default();
        let own = listed.lines().filter_map(|pid| ProcessId::of(pid.parse().ok()?));
        let mut all: Vec<_> = own.chain(self.children().iter().flat_map(Self::processes)).collect();
        all.sort_by_key(|it| (it.start_ticks, it.pid));
        all
    }

    pub(super) fn first_process(&self) -> Option<Process> {
        let first = *self.processes().first()?;
        let started = Duration::from_millis(first.start_ticks * 1000 / procfs::ticks_per_second());
        let now = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME).ok()?);
        Some(Process {
            pid: first.pid,
            age: now.saturating_sub(started),
        })
    }

    /// Returns a process in this pod's own network namespace. It never returns one in the host's.
    pub(super) fn network_pid(&self) -> io::Result<u32> {
        let namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/net"));
        let host = namespace(1)?;
        let mut pids = self.processes().into_iter().map(|it| it.pid);
        pids.find(|pid| namespace(*pid).is_ok_and(|own| own != host))
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the pod has no network namespace of its own"))
    }

    fn is_v1(&self) -> bool {
        self.0.join("freezer.state").exists()
    }

    /// Requests a freeze or a thaw.
    pub(super) fn set_frozen(&self, frozen: bool) -> io::Result<()> {
        let (file, value) = match self.is_v1() {
            true => ("freezer.state", if frozen { "FROZEN" } else { "THAWED" }),
            false => ("cgroup.freeze", if frozen { "1" } else { "0" }),
        };
        let mut file = fs::File::options().write(true).open(self.0.join(file))?;
        io::Write::write_all(&mut file, value.as_bytes())
    }

    /// Returns whether the kernel reports every process as frozen.
    pub(super) fn is_frozen(&self) -> io::Result<bool> {
        let file = if self.is_v1() { "freezer.state" } else { "cgroup.events" };
        let text = fs::read_to_string(self.0.join(file))?;
        Ok(text.lines().any(|line| matches!(line, "FROZEN" | "frozen 1")))
    }

    /// Freezes or thaws it, and returns the evidence once the kernel confirms that.
    pub(super) async fn freeze(&self, frozen: bool, clock: RunClock) -> io::Result<String> {
        let state = if frozen { "frozen" } else { "thawed" };
        // In version 1, a freeze can stall until it is requested again.
        let is_done = || self.set_frozen(frozen).and_then(|()| Ok(self.is_frozen()? == frozen));
        until(clock, &format!("was not {state}"), is_done).await?;
        let (version, count) = (if self.is_v1() { 1 } else { 2 }, self.processes().len());
        Ok(format!("its cgroup (v{version}) of {count} processes is {state}"))
    }

    /// Sends SIGKILL to every process, and returns the evidence once none is left.
    pub(super) async fn kill(&self, clock: RunClock) -> io::Result<String> {
        let count = self.processes().len();
        if count == 0 {
            return Err(io::Error::other("the container had already exited"));
        }
        let is_empty = || {
            let left = self.processes();
            for process in &left {
                // It may have exited since.
                let _ = kill(Pid::from_raw(process.pid.cast_signed()), Signal::SIGKILL);
            }
            // In version 1, a frozen process dies only when it is thawed.
            let _ = self.set_frozen(false);
            Ok(left.is_empty())
        };
        until(clock, "still had processes", is_empty).await?;
        Ok(format!("sent SIGKILL to {count} processes, and its cgroup is empty"))
    }
}

async fn until(clock: RunClock, otherwise: &str, is_done: impl Fn() -> io::Result<bool>) -> io::Result<()> {
    let deadline = clock.now().plus(TIMEOUT);
    while !is_done()? {
        if clock.now() >= deadline {
            return Err(io::Error::other(format!("the cgroup {otherwise} after {TIMEOUT:?}")));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "0b0c6a0e-58f1-4a5e-9d51-7d0f3c1e2a44";

    #[test]
    fn finds_containers_with_either_cgroup_driver() {
        let (id, systemd_uid) = ("c".repeat(64), UID.replace('-', "_"));
        let cgroupfs = format!("freezer/kubepods/besteffort/pod{UID}/{id}");
        let slice = format!("kubepods.slice/kubepods-pod{systemd_uid}.slice");
        for (container, other) in [
            (cgroupfs, format!("memory/kubepods/pod{UID}/{id}")),
            (
                format!("{slice}/crio-{id}.scope"),
                format!("{slice}/crio-conmon-{id}.scope"),
            ),
        ] {
            let mount = tempfile::tempdir().unwrap();
            let root = || Cgroup::root(mount.path());
            fs::create_dir_all(mount.path().join(&container).parent().unwrap()).unwrap();
            fs::create_dir_all(mount.path().join(other)).unwrap();
            assert!(root().find(UID).unwrap().find(&id).is_err());
            fs::create_dir(mount.path().join(&container)).unwrap();
            assert_eq!(
                root().find(UID).unwrap().find(&id).unwrap().0,
                mount.path().join(container)
            );
            assert!(root().find("").is_err() && root().find("kubepods").is_err());
        }
    }
}
