//! A pidfd handle for a process that is not our child. Signals sent through it cannot reach another process that reuses
//! the pid. Linux only.

use std::{io, os::fd::OwnedFd, time::Duration};

use firedrill_core::base::RunClock;
use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal},
};
use tokio::io::unix::AsyncFd;

/// A handle to a process.
#[derive(Debug)]
pub(crate) struct PidFd {
    descriptor: AsyncFd<OwnedFd>,
}

impl PidFd {
    /// Opens a handle to the process that currently has `pid`.
    pub(crate) fn open(pid: u32) -> io::Result<Self> {
        let pid = i32::try_from(pid)
            .ok()
            .and_then(Pid::from_raw)
            .ok_or(io::ErrorKind::InvalidInput)?;
        let owned = pidfd_open(pid, PidfdFlags::empty())?;
        // SAFETY: the descriptor is owned by the registration and closed only after it.
        let descriptor = unsafe { AsyncFd::register(owned) }?;
        Ok(Self { descriptor })
    }

    /// Sends SIGKILL, which also ends a frozen process.
    pub(crate) fn kill(&self) -> io::Result<()> {
        match pidfd_send_signal(self.descriptor.get_ref(), Signal::KILL) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process exits.
    pub(crate) async fn wait(&self) -> io::Result<()> {
        self.descriptor.readable().await.map(drop)
    }

    /// Waits until the process exits. Returns `false` on timeout.
    pub(crate) async fn exited(&self, clock: RunClock, timeout: Duration) -> bool {
        tokio::select! {
            biased;
            exited = self.wait() => exited.is_ok(),
            () = clock.sleep(timeout) => false,
        }
    }
}

/// Makes the kernel drop the queued data of a process's sockets when it dies. By default the kernel goes on sending it,
/// which a machine without power cannot.
pub(crate) fn discard_unsent_data_on_exit(pid: u32) {
    for socket in copy_sockets(pid) {
        let _ = socket.set_linger(Some(Duration::ZERO));
    }
}

/// Returns a copy of each socket that a process has open, one at a time. Skips those that it closes meanwhile.
pub(crate) fn copy_sockets(pid: u32) -> impl Iterator<Item = socket2::Socket> {
    let process = Pid::from_raw(pid.cast_signed()).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    crate::procfs::sockets_of(pid).filter_map(move |(descriptor, _)| {
        let copy = pidfd_getfd(process.as_ref()?, descriptor, PidfdGetfdFlags::empty());
        copy.ok().map(socket2::Socket::from)
    })
}
