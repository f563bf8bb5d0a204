//! Forwards sync(2) and syncfs(2) to a node's disk, which the kernel does not do for FUSE. A seccomp filter holds each
//! such call until the node's supervisor has synced the disk. See seccomp_unotify(2).

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::Path,
};

use nix::{
    errno::Errno,
    libc::{self, BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W},
    poll::{PollFd, PollFlags, PollTimeout, poll},
};

/// The fsync of a directory that was opened with these flags covers the whole disk. They mean nothing else there.
pub(super) const WHOLE_DISK: i32 = libc::O_APPEND | libc::O_SYNC;
/// From linux/audit.h. The same numbers are other calls in a 32-bit program.
const AUDIT_ARCH_64BIT: u32 = 1 << 31;

/// Makes both calls wait, in the calling thread and its descendants. Returns the descriptor for [`forward`].
pub(crate) fn intercept() -> nix::Result<OwnedFd> {
    let mut filter = [
        (BPF_LD | BPF_W | BPF_ABS, 0, 0),
        (BPF_JMP | BPF_JEQ, libc::SYS_sync as u32, 2),
        (BPF_JMP | BPF_JEQ, libc::SYS_syncfs as u32, 1),
        (BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        (BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ]
    .map(|(code, k, jt)| libc::sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    });
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    let with = |more: libc::c_ulong| {
        let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW | more;
        // SAFETY: the kernel only reads `program` and `filter`, which outlive the call.
        Errno::result(unsafe {
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const program,
            )
        })
    };
    // The flag keeps signals from interrupting the wait. It needs Linux 5.19.
    let install = || with(libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV).or_else(|_| with(0));
    let listener = match install() {
        Err(Errno::EACCES) => nix::sys::prctl::set_no_new_privs().and_then(|()| install())?,
        other => other?,
    };
    // SAFETY: the kernel has just created the descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as RawFd) })
}

/// Serves the intercepted calls until no process has the filter.
pub(crate) fn forward(listener: &OwnedFd, mount: &Path) {
    let receive = libc::_IOWR::<libc::seccomp_notif>(b'!'.into(), 0);
    let send = libc::_IOWR::<libc::seccomp_notif_resp>(b'!'.into(), 1);
    loop {
        let mut source = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
        if poll(&mut source, PollTimeout::NONE).is_ok()
            && source[0].revents().is_some_and(|it| it.contains(PollFlags::POLLHUP))
        {
            return;
        }
        // SAFETY: the struct consists of integers.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the request fills one such struct.
        match Errno::result(unsafe { libc::ioctl(listener.as_raw_fd(), receive, &raw mut call) }) {
            Ok(_) => {}
            Err(Errno::EINTR | Errno::ENOENT) => continue,
            Err(_) => return,
        }
        let is_global = libc::c_long::from(call.data.nr) == libc::SYS_sync;
        let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
        let argument = format!("/proc/{}/fd/{}", call.pid, call.data.args[0] as RawFd);
        let applies =
            call.data.arch & AUDIT_ARCH_64BIT != 0 && (is_global || device(argument.as_ref()) == device(mount));
        let (error, flags) = match applies.then(|| sync_disk(mount)) {
            Some(Err(error)) if !is_global => (-error.raw_os_error().unwrap_or(libc::EIO), 0),
            _ => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
        };
        let mut answer = libc::seccomp_notif_resp {
            id: call.id,
            val: 0,
            error,
            flags,
        };
        // SAFETY: the request reads one such struct. It fails if the caller was killed meanwhile.
        unsafe { libc::ioctl(listener.as_raw_fd(), send, &raw mut answer) };
    }
}

fn sync_disk(mount: &Path) -> io::Result<()> {
    let disk = File::options().read(true).custom_flags(WHOLE_DISK).open(mount)?;
    // Sends the disk the pages that were written through mappings.
    nix::unistd::syncfs(&disk)?;
    disk.sync_all()
}
