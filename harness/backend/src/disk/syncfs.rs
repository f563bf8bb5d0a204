//! Forwards sync(2) and syncfs(2) to a node's disk, which the kernel does not do for FUSE. A seccomp filter holds each
//! such call until the node's supervisor has synced the disk.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::RawFd,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::Path,
};

use nix::{errno::Errno, libc};

use crate::seccomp::{self, Rule};

/// The fsync of a directory that was opened with these flags covers the whole disk. They mean nothing else there.
pub(super) const WHOLE_DISK: i32 = libc::O_APPEND | libc::O_SYNC;

/// Returns the calls that [`forward`] needs to see.
pub(crate) fn rules() -> Vec<Rule> {
    vec![Rule::Call(libc::SYS_sync, vec![]), Rule::Call(libc::SYS_syncfs, vec![])]
}

/// Syncs the disk at `mount` if `call` asks for that. Fails with the error that the caller should get.
pub(crate) fn forward(call: &libc::seccomp_notif, mount: &Path) -> nix::Result<()> {
    let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
    let argument = format!("/proc/{}/fd/{}", call.pid, call.data.args[0] as RawFd);
    match seccomp::number(call) {
        // sync(2) cannot fail.
        Some(libc::SYS_sync) => sync_disk(mount).or(Ok(())),
        Some(libc::SYS_syncfs) if device(argument.as_ref()) == device(mount) => {
            sync_disk(mount).map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
        }
        _ => Ok(()),
    }
}

fn sync_disk(mount: &Path) -> io::Result<()> {
    let disk = File::options().read(true).custom_flags(WHOLE_DISK).open(mount)?;
    // Sends the disk the pages that were written through mappings.
    nix::unistd::syncfs(&disk)?;
    disk.sync_all()
}
