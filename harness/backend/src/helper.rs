//! Helper processes: this executable, started again to do work that needs a process of its own.
//!
//! A multi-threaded process cannot enter a user namespace, and only a separate process can clean up after SIGKILL of
//! the harness. A helper takes over before `main`, so a test binary that links this crate needs no entry point for it.

use std::{
    io::{self, IoSlice, IoSliceMut},
    os::{
        fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
        unix::process::CommandExt as _,
    },
    process::{Child, Command},
    time::Duration,
};

use nix::{
    errno::Errno,
    libc::cmsghdr,
    sys::{
        signal::{SigHandler, Signal, signal},
        socket::{ControlMessage, MsgFlags, recv, recvmsg, sendmsg},
    },
};
use serde::{Serialize, de::DeserializeOwned};
use socket2::{Domain, Socket, Type};

/// Environment variable that holds the name of the helper to run.
pub(crate) const HELPER: &str = "FIREDRILL_HELPER";

/// Maximum file descriptors per message.
pub(crate) const DESCRIPTORS_MAX: usize = 32;

/// A kind of helper process. Define one with [`helper!`].
pub(crate) struct Helper {
    pub(crate) name: &'static str,
    pub(crate) hook: &'static extern "C" fn(),
}

/// Returns a [`Helper`] that runs `$main` with its end of the [`Channel`].
macro_rules! helper {
    ($name:literal, $main:path) => {{
        extern "C" fn hook() {
            $crate::helper::run_if_selected($name, $main);
        }
        #[used]
        #[unsafe(link_section = ".init_array")]
        static HOOK: extern "C" fn() = hook;
        $crate::helper::Helper {
            name: $name,
            hook: &HOOK,
        }
    }};
}
pub(crate) use helper;

impl Helper {
    /// Starts the helper. It gets its own process group, so that Ctrl-C reaches only the harness.
    pub(crate) fn spawn(&self, configure: impl FnOnce(&mut Command)) -> io::Result<(Child, Channel)> {
        // Without a reference, the linker may omit the object file that holds the hook.
        std::hint::black_box(self.hook);
        let (ours, theirs) = Channel::pair()?;
        let mut command = Command::new("/proc/self/exe");
        // If the hook did not run, `main` rejects the argument instead of doing its usual work.
        command.arg0(self.name).arg("--firedrill-helper");
        command.env(HELPER, self.name).process_group(0);
        configure(command.stdin(OwnedFd::from(theirs.0)));
        Ok((command.spawn()?, ours))
    }
}

/// Runs `main` and exits if this process was started as the helper `name`.
pub(crate) fn run_if_selected(name: &str, main: fn(&Channel) -> io::Result<()>) {
    if std::env::var_os(HELPER).is_none_or(|selected| selected != name) {
        return;
    }
    // SAFETY: ignoring a signal installs no handler.
    let _ = unsafe { signal(Signal::SIGPIPE, SigHandler::SigIgn) };
    let _ = std::fs::write("/proc/self/comm", name);
    let channel = io::stdin().as_fd().try_clone_to_owned();
    let result = channel.and_then(|channel| main(&Channel(channel.into())));
    std::process::exit(i32::from(result.is_err()));
}

/// One end of the connection between the harness and a helper. The helper sees it close when the harness dies.
#[derive(Debug)]
pub(crate) struct Channel(Socket);

impl Channel {
    pub(crate) fn pair() -> io::Result<(Self, Self)> {
        Socket::pair(Domain::UNIX, Type::SEQPACKET, None).map(|(a, b)| (Self(a), Self(b)))
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }

    /// Makes later receives fail with `WouldBlock` after `timeout`, or wait until the other end closes.
    pub(crate) fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.0.set_read_timeout(timeout)
    }

    /// Makes the other end see a close. This end can still receive.
    pub(crate) fn hang_up(&self) {
        let _ = self.0.shutdown(std::net::Shutdown::Write);
    }

    pub(crate) fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send_with(message, &[])
    }

    /// Sends a message, with up to [`DESCRIPTORS_MAX`] sockets.
    pub(crate) fn send_with(&self, message: &impl Serialize, sockets: &[Socket]) -> io::Result<()> {
        let bytes = serde_json::to_vec(message)?;
        let raw = Vec::from_iter(sockets.iter().map(|it| it.as_raw_fd()));
        let rights = (!raw.is_empty()).then(|| ControlMessage::ScmRights(&raw));
        let (socket, flags) = (self.0.as_raw_fd(), MsgFlags::MSG_NOSIGNAL);
        sendmsg::<()>(socket, &[IoSlice::new(&bytes)], rights.as_slice(), flags, None)?;
        Ok(())
    }

    /// Receives a message. Fails with `UnexpectedEof` if the other end has closed.
    pub(crate) fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        Ok(self.receive_with()?.0)
    }

    /// Receives a message and the sockets sent with it, or as many of them as the limit on open files allows.
    pub(crate) fn receive_with<T: DeserializeOwned>(&self) -> io::Result<(T, Vec<Socket>)> {
        let socket = self.0.as_raw_fd();
        let length = loop {
            match recv(socket, &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC) {
                Err(Errno::EINTR) => {}
                Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the helper has exited")),
                length => break length?,
            }
        };
        let (mut bytes, mut space) = (vec![0; length], nix::cmsg_space!([RawFd; DESCRIPTORS_MAX]));
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        recvmsg::<()>(socket, &mut buffers, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
        // nix does not parse a truncated control message, whose descriptors would leak. It starts with its length.
        let end = space.first_chunk().map_or(0, |length| usize::from_ne_bytes(*length));
        let (raw, _) = space.get(size_of::<cmsghdr>()..end).unwrap_or_default().as_chunks();
        // SAFETY: the kernel has just created these descriptors, and nothing else refers to them.
        let sockets = raw
            .iter()
            .map(|raw| unsafe { Socket::from_raw_fd(RawFd::from_ne_bytes(*raw)) });
        let sockets = sockets.collect();
        Ok((serde_json::from_slice(&bytes)?, sockets))
    }
}

/// Adds the attempted action to an error, for messages that cross a [`Channel`] as text.
pub(crate) trait Context<T> {
    fn to(self, action: &str) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn to(self, action: &str) -> io::Result<T> {
        self.map_err(|error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("cannot {action}: {error}"))
        })
    }
}
