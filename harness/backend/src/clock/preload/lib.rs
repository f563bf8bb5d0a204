//! The library that shifts the wall clock of the process that preloads it. build.rs compiles it, for Linux with glibc on x86-64.
//!
//! A process reads the clock through the vDSO, a piece of kernel code in its own memory; see vdso(7). The library makes the vDSO's clock
//! functions jump to its own. So it does not matter how code finds these functions, or whether it uses the C library at all.
//!
//! The clock functions take no lock and allocate nothing, because allocators and signal handlers call them.

#![no_std]

mod deadlines;
mod layout;

use core::{
    arch::asm,
    ffi::c_int,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use layout::{CALL_MARK, JUMP_BYTES, Settings, State, VDSO_FUNCTIONS};

const NANOS_PER_SECOND: i64 = 1_000_000_000;
const CLOCK_REALTIME: c_int = 0;
const CLOCK_TAI: c_int = 11;
/// `CLOCK_REALTIME`, `CLOCK_REALTIME_COARSE`, `CLOCK_REALTIME_ALARM` and `CLOCK_TAI`.
const WALL_CLOCKS: [c_int; 4] = [CLOCK_REALTIME, 5, 8, CLOCK_TAI];
const SYS_MPROTECT: usize = 10;
const SYS_TIME: usize = 201;
const SYS_CLOCK_GETTIME: usize = 228;

#[unsafe(no_mangle)]
#[unsafe(link_section = ".rodata.settings")]
static FIREDRILL_SETTINGS: Settings = Settings {
    offset_ns: 0,
    version: 0,
    vdso_bytes: 0,
    vdso_functions: [0; VDSO_FUNCTIONS],
};

#[unsafe(no_mangle)]
static FIREDRILL_STATE: State = State {
    version_read: AtomicU32::new(0),
    error: AtomicU32::new(0),
};

#[used]
#[unsafe(link_section = ".init_array")]
static START: extern "C" fn() = start;

unsafe extern "C" {
    safe fn getauxval(key: u64) -> usize;
    safe fn abort() -> !;
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    abort()
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
struct Timespec {
    seconds: i64,
    nanos: i64,
}

impl Timespec {
    fn from_nanos(nanos: i64) -> Self {
        Self {
            seconds: nanos.div_euclid(NANOS_PER_SECOND),
            nanos: nanos.rem_euclid(NANOS_PER_SECOND),
        }
    }

    fn as_nanos(self) -> i64 {
        self.seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(self.nanos)
    }
}

/// Reads a field of the settings, which the harness changes behind the compiler's back.
fn setting(field: &i64) -> i64 {
    // SAFETY: a reference is valid and aligned.
    unsafe { core::ptr::read_volatile(field) }
}

/// Makes a system call. Returns its result, or the negated `errno`.
unsafe fn syscall(number: usize, [first, second, third]: [usize; 3]) -> isize {
    let result;
    // SAFETY: the caller vouches for the arguments, and these are all the registers that the kernel changes.
    unsafe {
        asm!(
            "syscall",
            // A mark that stayed in the register would also cover the program's next system call.
            "xor edx, edx",
            inlateout("rax") number => result,
            in("rdi") first,
            in("rsi") second,
            inlateout("rdx") third => _,
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack),
        );
    }
    result
}

extern "C" fn start() {
    if let Err(error) = redirect_vdso() {
        FIREDRILL_STATE.error.store(error, Relaxed);
        // The process may exit before the harness has read the error. An unmarked call tells the supervisor at once.
        // SAFETY: the call writes nothing.
        unsafe { syscall(SYS_TIME, [0; 3]) };
    }
    deadlines::find_real_functions();
    deadlines::find_shared_flag();
}

/// Makes the clock functions of this process's copy of the vDSO jump to the ones below. Fails with an `errno`.
fn redirect_vdso() -> Result<(), u32> {
    const AT_SYSINFO_EHDR: u64 = 33;
    const READ_AND_EXECUTE: usize = 0b101;
    const WRITE: usize = 0b010;
    let (vdso, settings) = (getauxval(AT_SYSINFO_EHDR), &FIREDRILL_SETTINGS);
    // SAFETY: the code stays readable and executable.
    let protect =
        |access| match unsafe { syscall(SYS_MPROTECT, [vdso, setting(&settings.vdso_bytes) as usize, access]) } {
            0 => Ok(()),
            error => Err(error.unsigned_abs() as u32),
        };
    protect(READ_AND_EXECUTE | WRITE)?;
    let replacements = [clock_gettime as *const (), gettimeofday as _, time as _];
    for (position, replacement) in settings.vdso_functions.iter().zip(replacements) {
        // movabs rax, replacement; jmp rax
        let mut jump: [u8; JUMP_BYTES] = [0x48, 0xB8, 0, 0, 0, 0, 0, 0, 0, 0, 0xFF, 0xE0];
        jump[2..10].copy_from_slice(&replacement.addr().to_le_bytes());
        // SAFETY: the harness has checked that the jump fits there, and the process has only one thread yet.
        unsafe { ((vdso + setting(position) as usize) as *mut [u8; JUMP_BYTES]).write(jump) };
    }
    protect(READ_AND_EXECUTE)
}

unsafe fn real_clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    // SAFETY: the caller vouches for `time`.
    unsafe { syscall(SYS_CLOCK_GETTIME, [clock as usize, time as usize, CALL_MARK as usize]) as c_int }
}

unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    // SAFETY: the kernel checks the pointer.
    let result = unsafe { real_clock_gettime(clock, time) };
    if result == 0 && WALL_CLOCKS.contains(&clock) {
        // The version is read first, so the offset is at least as new.
        let version = setting(&FIREDRILL_SETTINGS.version) as u32;
        let offset_ns = setting(&FIREDRILL_SETTINGS.offset_ns);
        // SAFETY: the kernel has just written there.
        unsafe { *time = Timespec::from_nanos((*time).as_nanos().saturating_add(offset_ns)) };
        if FIREDRILL_STATE.version_read.load(Relaxed) != version {
            FIREDRILL_STATE.version_read.store(version, Relaxed);
        }
    }
    result
}

fn shifted_now() -> Timespec {
    let mut now = Timespec::default();
    // SAFETY: the pointer is to a local variable.
    unsafe { clock_gettime(CLOCK_REALTIME, &raw mut now) };
    now
}

unsafe extern "C" fn gettimeofday(time: Option<&mut [i64; 2]>, zone: Option<&mut [c_int; 2]>) -> c_int {
    if let Some(time) = time {
        let now = shifted_now();
        *time = [now.seconds, now.nanos / 1000];
    }
    // The zone is obsolete. glibc returns zeros on most architectures.
    if let Some(zone) = zone {
        *zone = [0; 2];
    }
    0
}

unsafe extern "C" fn time(copy: Option<&mut i64>) -> i64 {
    let seconds = shifted_now().seconds;
    if let Some(copy) = copy {
        *copy = seconds;
    }
    seconds
}
