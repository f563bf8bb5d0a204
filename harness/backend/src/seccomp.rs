//! Holds chosen system calls of a node until its supervisor has seen them. See seccomp_unotify(2).
//!
//! A process can have only one such filter, so all features share it.

use std::{
    mem::offset_of,
    os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
};

use nix::{
    errno::Errno,
    libc::{
        self, BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, c_long, seccomp_data, seccomp_notif,
        sock_filter,
    },
    poll::{PollFd, PollFlags, PollTimeout, poll},
};

/// From linux/audit.h. The same numbers are other calls in a 32-bit program.
const AUDIT_ARCH_64BIT: u32 = 1 << 31;

/// Selects system calls.
pub(crate) enum Rule {
    /// The call with this number, if its arguments meet all the conditions.
    Call(c_long, Vec<Condition>),
    /// Every call of a 32-bit program.
    Any32BitCall,
}

/// Returns the number of `call`, or `None` if it comes from a 32-bit program.
pub(crate) fn number(call: &seccomp_notif) -> Option<c_long> {
    (call.data.arch & AUDIT_ARCH_64BIT != 0).then_some(call.data.nr.into())
}

/// A test of the lower 32 bits of an argument. The first field is the argument's position, from 0.
#[derive(Clone, Copy)]
pub(crate) enum Condition {
    Is(usize, u32),
    IsNot(usize, u32),
    HasBit(usize, u32),
    LacksBit(usize, u32),
}

/// Returns the BPF program that holds the calls which match one of the `rules`.
fn compile(rules: &[Rule]) -> Vec<sock_filter> {
    let instruction = |code: u32, k, [jt, jf]: [u8; 2]| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let mut program = Vec::new();
    for rule in rules {
        let (first, conditions) = match rule {
            Rule::Call(number, conditions) => ((0, BPF_JEQ, *number as u32, true), conditions.as_slice()),
            Rule::Any32BitCall => (
                (offset_of!(seccomp_data, arch), BPF_JSET, AUDIT_ARCH_64BIT, false),
                &[][..],
            ),
        };
        let argument = |index: usize| offset_of!(seccomp_data, args) + 8 * index;
        // Each test has a position in `seccomp_data`, a comparison, its operand and the result that it needs.
        let tests = conditions.iter().map(|condition| match *condition {
            Condition::Is(index, value) => (argument(index), BPF_JEQ, value, true),
            Condition::IsNot(index, value) => (argument(index), BPF_JEQ, value, false),
            Condition::HasBit(index, bit) => (argument(index), BPF_JSET, bit, true),
            Condition::LacksBit(index, bit) => (argument(index), BPF_JSET, bit, false),
        });
        let tests = [first].into_iter().chain(tests);
        for (done, (position, comparison, operand, needed)) in tests.enumerate() {
            let to_next_rule = (2 * (conditions.len() - done) + 1) as u8;
            let jumps = if needed { [0, to_next_rule] } else { [to_next_rule, 0] };
            program.push(instruction(BPF_LD | BPF_W | BPF_ABS, position as u32, [0; 2]));
            program.push(instruction(BPF_JMP | comparison, operand, jumps));
        }
        program.push(instruction(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, [0; 2]));
    }
    program.push(instruction(BPF_RET, libc::SECCOMP_RET_ALLOW, [0; 2]));
    program
}

/// Makes the calls that match one of the `rules` wait, in the calling thread and its descendants. Returns the descriptor for [`serve`].
pub(crate) fn intercept(rules: &[Rule]) -> nix::Result<OwnedFd> {
    let mut filter = compile(rules);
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

/// Serves the intercepted calls until no process has the filter. A call fails with the error that `handle` returns, or else proceeds.
pub(crate) fn serve(listener: &OwnedFd, mut handle: impl FnMut(&seccomp_notif) -> nix::Result<()>) {
    let receive = libc::_IOWR::<seccomp_notif>(b'!'.into(), 0);
    let send = libc::_IOWR::<libc::seccomp_notif_resp>(b'!'.into(), 1);
    loop {
        let mut source = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
        if poll(&mut source, PollTimeout::NONE).is_ok()
            && source[0].revents().is_some_and(|it| it.contains(PollFlags::POLLHUP))
        {
            return;
        }
        // SAFETY: the struct consists of integers.
        let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the request fills one such struct.
        match Errno::result(unsafe { libc::ioctl(listener.as_raw_fd(), receive, &raw mut call) }) {
            Ok(_) => {}
            Err(Errno::EINTR | Errno::ENOENT) => continue,
            Err(_) => return,
        }
        let (error, flags) = match handle(&call) {
            Err(error) => (-(error as i32), 0),
            Ok(()) => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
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
