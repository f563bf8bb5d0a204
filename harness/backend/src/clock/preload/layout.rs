//! The data that the library and the harness share. Both compile this file.

use core::sync::atomic::AtomicU32;

/// The functions of the vDSO that return the wall-clock time, in the order of [`Settings::vdso_functions`].
pub(crate) const VDSO_FUNCTIONS: usize = 3;
/// The number of bytes that the library overwrites at the start of each of these functions.
pub(crate) const JUMP_BYTES: usize = 12;

/// The third argument of the library's own `clock_gettime` system calls. The kernel ignores it, and the node's seccomp filter lets such
/// calls pass.
pub(crate) const CALL_MARK: u32 = 0xF1DE_C10C;
/// The bit that is set in the address of a deadline that the library has converted to the real time. Compilers align a `timespec` to 8
/// bytes, so the filter can tell other deadlines by their address.
pub(crate) const DEADLINE_MARK: u32 = 4;

/// The symbol `FIREDRILL_SETTINGS`. It is in a read-only part of the library's file, so each process sees at once what the harness writes
/// to that file.
#[repr(C)]
pub(crate) struct Settings {
    /// What to add to the real time, in nanoseconds.
    pub(crate) offset_ns: i64,
    /// Grows with each write, after the offset has changed.
    pub(crate) version: i64,
    /// The size of the vDSO, in bytes.
    pub(crate) vdso_bytes: i64,
    /// The positions of `clock_gettime`, `gettimeofday` and `time`, in bytes from the start of the vDSO.
    pub(crate) vdso_functions: [i64; VDSO_FUNCTIONS],
}

/// The symbol `FIREDRILL_STATE`. Each process has its own copy, which the harness reads from the process's memory.
#[repr(C)]
pub(crate) struct State {
    /// The [`Settings::version`] at the process's last read of the wall clock.
    pub(crate) version_read: AtomicU32,
    /// The `errno` with which the kernel refused to let the library change the vDSO, or else 0.
    pub(crate) error: AtomicU32,
}
