//! Mounts and unmounts disks, including mounts left by a killed run.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Arc,
        mpsc::{Receiver, sync_channel},
    },
    time::Duration,
};

use nix::{
    fcntl::{OFlag, open},
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::stat::Mode,
    unistd,
};
use procfs::process::MountInfo;

use super::{
    faults::DiskFaults,
    power::Disk,
    serve::{BackgroundSession, spawn},
    volatile::Volatile,
};

/// Prefix of the mount source, followed by the run id.
const SOURCE: &str = "firedrill:";
/// The kernel's FUSE device.
const FUSE_DEVICE: &str = "/dev/fuse";
/// Mount helpers for non-root users, newest first.
const HELPERS: [&str; 2] = ["fusermount3", "fusermount"];

/// Maximum wait for the server threads to exit after an unmount.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Specification of a node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSpec {
    /// The mount point, created if missing.
    pub mount: PathBuf,
    /// The directory that holds the durable state, created if missing.
    pub backing: PathBuf,
    /// Whether fsync persists data. If false, it succeeds without effect.
    pub honour_fsync: bool,
    /// How long data stays dirty without an fsync. It has no effect unless fsync has.
    pub writeback: Duration,
}

/// A mounted disk. Dropping it unmounts it.
#[derive(Debug)]
pub struct MountedDisk {
    disk: Arc<Disk>,
    at: PathBuf,
    session: Option<BackgroundSession>,
    /// Signalled when the server has shut down.
    ended: Receiver<()>,
}

impl MountedDisk {
    /// Mounts a disk for `run`, initialised from the backing directory.
    ///
    /// # Errors
    /// Fails if the directories are unusable or the kernel rejects the mount.
    pub fn new(spec: &DiskSpec, run: &str) -> io::Result<Self> {
        Self::with_faults(spec, run, Arc::default())
    }

    /// Mounts a disk whose calls are subject to `faults`.
    pub(crate) fn with_faults(spec: &DiskSpec, run: &str, faults: Arc<DiskFaults>) -> io::Result<Self> {
        fs::create_dir_all(&spec.backing)?;
        fs::create_dir_all(&spec.mount)?;
        let mut volatile = Volatile::empty(spec.backing.clone(), spec.honour_fsync, super::volatile::wall_clock);
        volatile.scan()?;
        if spec.honour_fsync {
            volatile.writeback = spec.writeback;
        }
        let disk = Disk::new(volatile);
        let (end, ended) = sync_channel(1);
        let session = spawn(Arc::clone(&disk), faults, &spec.mount, format!("{SOURCE}{run}"), end)?;
        Ok(Self {
            disk,
            at: spec.mount.clone(),
            session: Some(session),
            ended,
        })
    }

    /// Returns the disk.
    #[must_use]
    pub const fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    /// Unmounts the disk, discarding unsynced data, and waits for the server to shut down.
    ///
    /// # Errors
    /// Fails if it is still mounted afterwards.
    pub fn unmount(mut self) -> io::Result<()> {
        self.shut_down()
    }

    fn shut_down(&mut self) -> io::Result<()> {
        let Some(session) = self.session.take() else {
            return Ok(());
        };
        let gone = unmount(&self.at);
        // Nodes in mount namespaces hold copies of the mount. Removing the empty mount point detaches those too.
        let _ = fs::remove_dir(&self.at).and_then(|()| fs::create_dir(&self.at));
        // Unmounting ends the server threads, unless a process still has a file open on the disk. Dropping
        // the session would not wait for that file.
        let _ = self.ended.recv_timeout(SHUTDOWN_TIMEOUT);
        drop(session);
        gone
    }
}

impl Drop for MountedDisk {
    fn drop(&mut self) {
        // A sweep cleans up if this fails.
        let _ = self.shut_down();
    }
}

/// Lazily unmounts `path`, even if files are open or the server is gone. Succeeds if nothing is mounted there.
///
/// # Errors
/// Fails if it is still mounted afterwards.
pub fn unmount(path: &Path) -> io::Result<()> {
    if unistd::geteuid().is_root() {
        let _ = umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    } else {
        for helper in HELPERS {
            let status = Command::new(helper)
                .args(["-u", "-q", "-z", "--"])
                .arg(path)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status();
            if status.is_ok_and(|status| status.success()) {
                break;
            }
        }
    }
    let left = mounts()?.into_iter().any(|mount| mount.at == path);
    if left {
        return Err(io::Error::other(format!("{} is still mounted", path.display())));
    }
    Ok(())
}

/// Returns the mount points of the disks of `run`.
///
/// # Errors
/// Fails if /proc is not mounted.
pub fn mounted_by(run: &str) -> io::Result<Vec<PathBuf>> {
    let source = format!("{SOURCE}{run}");
    let own = mounts()?.into_iter().filter(|mount| mount.source == source);
    Ok(own.map(|mount| mount.at).collect())
}

struct Mount {
    at: PathBuf,
    source: String,
}

/// Lists all FUSE mounts.
fn mounts() -> io::Result<Vec<Mount>> {
    Ok(fs::read_to_string("/proc/self/mountinfo")?
        .lines()
        .filter_map(parse)
        .collect())
}

/// Parses one line in the format of proc_pid_mountinfo(5). Returns `None` for non-FUSE mounts.
fn parse(line: &str) -> Option<Mount> {
    let mount = MountInfo::from_line(line).ok()?;
    let (at, source) = (mount.mount_point.to_str()?, mount.mount_source.unwrap_or_default());
    // procfs leaves the kernel's escapes in place.
    (mount.fs_type == "fuse" || mount.fs_type.starts_with("fuse.")).then(|| Mount {
        at: OsString::from_vec(unescape(at)).into(),
        source: String::from_utf8_lossy(&unescape(&source)).into_owned(),
    })
}

/// Decodes the `\` plus three octal digits escapes used for spaces and similar characters.
fn unescape(text: &str) -> Vec<u8> {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let code = (bytes[at] == b'\\')
            .then(|| text.get(at + 1..at + 4))
            .flatten()
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        out.push(code.unwrap_or(bytes[at]));
        at += if code.is_some() { 4 } else { 1 };
    }
    out
}

/// Why disks cannot be mounted on this machine.
#[derive(Debug, thiserror::Error)]
pub enum FuseUnavailable {
    /// The `fuse` feature is off.
    #[error("this build has no volatile disks; enable the `fuse` feature")]
    NotBuilt,
    /// The FUSE device does not exist.
    #[error("{FUSE_DEVICE} does not exist: load the `fuse` kernel module, or pass the device to the container")]
    NoDevice,
    /// The FUSE device cannot be opened.
    #[error("cannot open {FUSE_DEVICE} ({0}): make it readable and writable by all users")]
    Open(#[source] io::Error),
    /// The mount helper is not installed.
    #[error("non-root users need `fusermount3` to mount: on Debian and Ubuntu, run `apt-get install fuse3`")]
    NoHelper,
    /// A trial mount failed.
    #[error("the kernel refuses to mount a FUSE file system ({0}): in a container, allow SYS_ADMIN and {FUSE_DEVICE}")]
    Mount(#[source] nix::errno::Errno),
}

/// Checks that disks can be mounted on this machine, without leaving a mount behind.
///
/// # Errors
/// Returns what is missing and how to fix it.
pub fn available() -> Result<(), FuseUnavailable> {
    if !cfg!(feature = "fuse") {
        return Err(FuseUnavailable::NotBuilt);
    }
    if !Path::new(FUSE_DEVICE).exists() {
        return Err(FuseUnavailable::NoDevice);
    }
    if !unistd::geteuid().is_root() {
        let device = fs::OpenOptions::new().read(true).write(true).open(FUSE_DEVICE);
        device.map_err(FuseUnavailable::Open)?;
        let found = std::env::var_os("PATH").is_some_and(|path| {
            std::env::split_paths(&path).any(|dir| HELPERS.iter().any(|helper| dir.join(helper).is_file()))
        });
        return if found { Ok(()) } else { Err(FuseUnavailable::NoHelper) };
    }
    // Use a thread with a private mount namespace, so that the test mount is invisible elsewhere.
    std::thread::spawn(try_private_mount)
        .join()
        .unwrap_or(Err(nix::errno::Errno::EIO))
        .map_err(FuseUnavailable::Mount)
}

fn try_private_mount() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    let device = open(FUSE_DEVICE, OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?;
    let fd = std::os::fd::AsRawFd::as_raw_fd(&device);
    let options = format!("fd={fd},rootmode=40000,user_id=0,group_id=0");
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
    mount(Some(SOURCE), "/proc", Some("fuse"), flags, Some(options.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_fuse_lines_of_mountinfo() {
        let own = r"43 30 0:39 / /dev/shm/a\040b rw,nosuid shared:7 - fuse.firedrill firedrill:r\0401 rw,user_id=0";
        let mount = parse(own).unwrap();
        assert_eq!(mount.at, Path::new("/dev/shm/a b"));
        assert_eq!(mount.source, "firedrill:r 1");
        for other in [
            "",
            "43 30 0:39 / /x rw - ext4 firedrill:r1 rw",
            "43 30 - fuse firedrill:r1 rw",
        ] {
            assert!(parse(other).is_none(), "{other}");
        }
        assert_eq!(unescape(r"a\0b\\134"), br"a\0b\\");
    }

    #[test]
    fn availability_check_leaves_no_mount() {
        let _ = available();
        assert_eq!(mounted_by("").unwrap(), [] as [PathBuf; 0]);
    }
}
