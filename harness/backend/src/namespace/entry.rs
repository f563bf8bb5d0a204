//! Moves a starting node into its namespaces. Runs in the node's supervisor.
//!
//! The node sees the host's files, except for /proc, /etc/hosts and new entries of /dev/shm.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsRawFd as _, OwnedFd, RawFd},
    path::{Path, PathBuf},
};

use firedrill_core::target::split_qualified;
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    unistd::sethostname,
};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
};
use serde::{Deserialize, Serialize};

use super::names::RESOLVER_FILES;
use crate::helper::Context as _;

/// Where POSIX shared memory lives. The holder keeps its own files below it.
pub(super) const SHM: &str = "/dev/shm";
/// Maximum entries of the host's /dev/shm that a node sees. Directories come first.
const SHM_ENTRIES_MAX: usize = 4096;

/// Returns a node's /dev/shm, in the holder's mount namespace.
pub(super) fn shm_directory(node: &str) -> PathBuf {
    Path::new(SHM).join(format!("node-{node}"))
}

/// Returns a node's copy of a file of /etc, in the holder's mount namespace.
pub(super) fn etc_file(node: &str, name: &str) -> PathBuf {
    Path::new(SHM).join(format!("{name}-{node}"))
}

/// Locates a node's namespaces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeEntry {
    pub(super) name: String,
    /// The holder's pid.
    pub(super) holder: u32,
    pub(super) user_namespace: bool,
    /// Descriptors of the holder.
    pub(super) network: RawFd,
    pub(super) ipc: RawFd,
}

impl NodeEntry {
    /// Enters the node's lasting namespaces, and new mount and UTS namespaces. The caller's next child becomes the init
    /// process of a new PID namespace. The caller must have one thread.
    pub(crate) fn enter(&self) -> io::Result<()> {
        let (user, network) = self.user_and_network()?;
        let (files, ipc) = (self.of_holder("ns/mnt")?, self.of_holder(&format!("fd/{}", self.ipc))?);
        if let Some(user) = user {
            setns(user, CloneFlags::CLONE_NEWUSER).to("enter the user namespace")?;
        }
        setns(network, CloneFlags::CLONE_NEWNET).to("enter the network namespace")?;
        setns(ipc, CloneFlags::CLONE_NEWIPC).to("enter the IPC namespace")?;
        // Copy the host's current mounts, which include the node's FUSE disk.
        let new = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWPID;
        unshare(new).to("create mount, UTS and PID namespaces")?;
        let host_name = split_qualified(&self.name).map_or(&*self.name, |(node, _)| node);
        sethostname(host_name).to("set the host name")?;
        stop_mount_propagation()?;
        self.mount_files(&files).to("mount /etc/hosts and /dev/shm")
    }

    /// Opens the user namespace, if there is one, and the network namespace.
    pub(super) fn user_and_network(&self) -> io::Result<(Option<File>, File)> {
        let user = self.user_namespace.then(|| self.of_holder("ns/user")).transpose()?;
        Ok((user, self.of_holder(&format!("fd/{}", self.network))?))
    }

    fn of_holder(&self, path: &str) -> io::Result<File> {
        File::open(format!("/proc/{}/{path}", self.holder)).to("find the node's namespaces")
    }

    fn mount_files(&self, holder: &File) -> io::Result<()> {
        let (own, directory) = (File::open("/proc/self/ns/mnt")?, File::open("."));
        let copy = |path: &Path| {
            open_tree(
                CWD,
                path,
                OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
            )
        };
        let attach = |tree: OwnedFd, path: &str| {
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
            move_mount(tree, "", CWD, path, flags)
        };
        setns(holder, CloneFlags::CLONE_NEWNS)?;
        let files = RESOLVER_FILES.map(|name| (name, etc_file(&self.name, name)));
        let files = Vec::from_iter(
            files
                .iter()
                .filter(|it| it.1.exists())
                .map(|(name, path)| (name, copy(path))),
        );
        let shm = copy(&shm_directory(&self.name))?;
        setns(own, CloneFlags::CLONE_NEWNS)?;
        // Changing the mount namespace resets the working directory, against which relative paths resolve.
        if let Ok(directory) = directory {
            let _ = nix::unistd::fchdir(directory);
        }
        for (name, file) in files {
            attach(file?, &format!("/etc/{name}"))?;
        }
        let covered = File::open(SHM)?;
        attach(shm, SHM)?;
        show_host_entries(Path::new(&format!("/proc/self/fd/{}", covered.as_raw_fd())))
    }
}

/// Makes the entries of the host's /dev/shm visible again, because programs and run directories may be there.
fn show_host_entries(covered: &Path) -> io::Result<()> {
    let entries = fs::read_dir(covered)?.flatten();
    let mut entries: Vec<_> = entries.filter_map(|it| Some((it.file_type().ok()?, it))).collect();
    entries.sort_by_key(|(kind, _)| !kind.is_dir());
    for (kind, entry) in entries.into_iter().take(SHM_ENTRIES_MAX) {
        let target = Path::new(SHM).join(entry.file_name());
        // Errors are ignored: the target exists after a restart, and other programs add and remove entries.
        if kind.is_symlink() {
            let _ = fs::read_link(entry.path()).and_then(|to| std::os::unix::fs::symlink(to, &target));
            continue;
        }
        let _ = if kind.is_dir() {
            fs::create_dir(&target)
        } else {
            File::create_new(&target).map(drop)
        };
        let bind = MsFlags::MS_BIND | MsFlags::MS_REC;
        let _ = mount(Some(&entry.path()), &target, None::<&str>, bind, None::<&str>);
    }
    Ok(())
}

/// Keeps mounts made in the current namespace from appearing on the host.
pub(super) fn stop_mount_propagation() -> io::Result<()> {
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>).to("make the mounts private")
}

/// Mounts the /proc of the caller's PID namespace.
pub(crate) fn mount_proc() -> io::Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    Ok(mount(Some("proc"), "/proc", Some("proc"), flags, None::<&str>)?)
}

/// Numbers new processes of the caller's PID namespace from `pid`. If every start began at 2, a stale pid file would
/// name a running process, and pids would not be unique among nodes.
pub(crate) fn continue_pids_after(pid: u32) {
    // Some kernels lack this file.
    let _ = fs::write("/proc/sys/kernel/ns_last_pid", pid.to_string());
}
