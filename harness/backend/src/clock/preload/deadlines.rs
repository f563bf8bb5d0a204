//! Replaces the functions of the C library that wait until a time on the wall clock.
//!
//! The kernel compares such a deadline with the real time. So each function waits in short parts, until the shifted clock reaches the
//! deadline. As on a real machine, a step back then lengthens a wait that has already begun, and a step forward shortens it.

use core::{
    ffi::{c_char, c_int, c_void},
    mem::{offset_of, transmute},
    ptr,
    sync::atomic::{AtomicPtr, AtomicU32, Ordering::SeqCst},
};

use crate::{
    CLOCK_REALTIME, FIREDRILL_SETTINGS, FIREDRILL_STATE, NANOS_PER_SECOND, SYS_CLOCK_NANOSLEEP, Timespec,
    layout::DEADLINE_MARK, real_clock_gettime, setting, syscall,
};

/// The longest part of a wait.
const PART_NS: i64 = 50_000_000;
/// A deadline above this many seconds is on the wall clock. That is the year 1985, or 16 years on a monotonic clock. The value has to
/// decide, because a condition variable does not tell its clock.
const WALL_SECONDS_MIN: i64 = 500_000_000;
const TIMER_ABSTIME: c_int = 1;
const ETIMEDOUT: c_int = 110;
/// `thrd_timedout` of C11.
const THRD_TIMEDOUT: c_int = 4;

/// Counts the signals to condition variables, by a hash of their addresses.
static SIGNALS: [AtomicU32; 1021] = [const { AtomicU32::new(0) }; _];

unsafe extern "C" {
    fn dlsym(library: isize, name: *const c_char) -> *mut c_void;
    fn dlvsym(library: isize, name: *const c_char, version: *const c_char) -> *mut c_void;
    fn __errno_location() -> *const c_int;
}

/// A deadline whose address has the [`DEADLINE_MARK`].
#[repr(C, align(8))]
struct Marked {
    padding: u32,
    deadline: Unaligned,
}

#[repr(C, packed(4))]
struct Unaligned(Timespec);

const _: () = assert!(offset_of!(Marked, deadline) == DEADLINE_MARK as usize);

/// Waits until the shifted clock reaches `deadline`. `wait` takes a deadline on the real clock.
///
/// Between two parts, the thread would miss a signal to its `condition` variable. After any such signal it therefore returns 0, which
/// POSIX allows as a spurious wake-up.
fn wait_until<R: Copy + Default>(
    deadline: Option<&Timespec>,
    condition: Option<usize>,
    wait: impl Fn(*const Timespec) -> R,
    has_timed_out: impl Fn(R) -> bool,
) -> R {
    let Some(&deadline) = deadline else {
        return wait(ptr::null());
    };
    let wait_marked = |deadline| {
        let marked = Marked {
            padding: 0,
            deadline: Unaligned(deadline),
        };
        wait((&raw const marked.deadline).cast())
    };
    if deadline.seconds < WALL_SECONDS_MIN || !(0..NANOS_PER_SECOND).contains(&deadline.nanos) {
        return wait_marked(deadline);
    }
    let real_deadline = || {
        deadline
            .as_nanos()
            .saturating_sub(setting(&FIREDRILL_SETTINGS.offset_ns))
    };
    let signals = || condition.map(|address| signals_to(address).load(SeqCst));
    let signals_before = signals();
    loop {
        let result = wait_marked(Timespec::from_nanos(
            real_deadline().min(real_now_ns() + PART_NS).max(0),
        ));
        if !has_timed_out(result) || real_now_ns() >= real_deadline() {
            return result;
        }
        if signals() != signals_before {
            return R::default();
        }
    }
}

fn real_now_ns() -> i64 {
    let mut now = Timespec::default();
    // SAFETY: the pointer is to a local variable.
    unsafe { real_clock_gettime(CLOCK_REALTIME, &raw mut now) };
    now.as_nanos()
}

fn signals_to(condition: usize) -> &'static AtomicU32 {
    &SIGNALS[condition % SIGNALS.len()]
}

/// Returns the function `name` that this library hides. `name` ends in a zero byte.
fn real_function(cache: &AtomicPtr<c_void>, name: &str) -> *mut c_void {
    const RTLD_NEXT: isize = -1;
    if cache.load(SeqCst).is_null() {
        // Before glibc 2.36, dlsym returns the oldest version of these functions, which takes other types.
        let version = match name.trim_end_matches('\0') {
            "pthread_cond_signal" | "pthread_cond_broadcast" | "pthread_cond_timedwait" => Some(c"GLIBC_2.3.2"),
            "timer_settime" => Some(c"GLIBC_2.3.3"),
            _ => None,
        };
        // SAFETY: both strings end in a zero byte.
        let found = match version {
            Some(version) => unsafe { dlvsym(RTLD_NEXT, name.as_ptr().cast(), version.as_ptr()) },
            None => unsafe { dlsym(RTLD_NEXT, name.as_ptr().cast()) },
        };
        cache.store(found, SeqCst);
    }
    cache.load(SeqCst)
}

/// Exports each function. Its body gets the C library's function under the name between the bars.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty = |$real:ident| $body:expr;)*) => {
        $(
            mod $name {
                pub(super) fn real() -> *mut super::c_void {
                    static CACHE: super::AtomicPtr<super::c_void> = super::AtomicPtr::new(core::ptr::null_mut());
                    super::real_function(&CACHE, concat!(stringify!($name), "\0"))
                }
            }

            #[unsafe(no_mangle)]
            unsafe extern "C" fn $name($($argument: $type),*) -> $result {
                // SAFETY: the real function has the same signature, and gets the arguments for which the caller vouches.
                let $real = unsafe { transmute::<*mut c_void, extern "C" fn($($type),*) -> $result>($name::real()) };
                $body
            }
        )*

        /// Looks up the real functions. A later lookup could deadlock, because it takes the dynamic linker's lock.
        pub(super) fn find_real_functions() {
            $($name::real();)*
        }
    };
}

type Deadline = *const Timespec;

/// Waits with a function that returns an error number.
fn pthread(deadline: Deadline, condition: Option<usize>, wait: impl Fn(Deadline) -> c_int) -> c_int {
    wait_until(read(deadline), condition, wait, |it| it == ETIMEDOUT)
}

/// Waits with a function of C11.
fn c11(deadline: Deadline, condition: Option<usize>, wait: impl Fn(Deadline) -> c_int) -> c_int {
    wait_until(read(deadline), condition, wait, |it| it == THRD_TIMEDOUT)
}

/// Waits with a function that returns -1 and sets `errno`.
fn posix<R: Copy + Default + PartialEq + From<i8>>(deadline: Deadline, wait: impl Fn(Deadline) -> R) -> R {
    // SAFETY: each thread has an `errno`.
    let has_timed_out = |it| it == R::from(-1) && unsafe { *__errno_location() } == ETIMEDOUT;
    wait_until(read(deadline), None, wait, has_timed_out)
}

fn read<'a>(deadline: Deadline) -> Option<&'a Timespec> {
    // SAFETY: the caller of the replaced function vouches for the pointer.
    unsafe { deadline.as_ref() }
}

fn signal(condition: usize, real: extern "C" fn(usize) -> c_int) -> c_int {
    signals_to(condition).fetch_add(1, SeqCst);
    real(condition)
}

/// Records a timer that the kernel has just set to a time on the wall clock, because no step of the shifted clock can move it. `timer`
/// points to its interval, which its first expiry follows.
fn note_timer(result: c_int, flags: c_int, timer: Deadline) -> c_int {
    let is_on_wall_clock = || read(timer.wrapping_add(1)).is_some_and(|it| it.seconds >= WALL_SECONDS_MIN);
    if result == 0 && flags & TIMER_ABSTIME != 0 && is_on_wall_clock() {
        FIREDRILL_STATE.has_timer.store(1, SeqCst);
        // The process may exit before the harness has read that. An unmarked deadline tells the supervisor at once.
        // SAFETY: without a deadline, the call only fails.
        unsafe {
            syscall(
                SYS_CLOCK_NANOSLEEP,
                [CLOCK_REALTIME as usize, TIMER_ABSTIME as usize, 0],
            )
        };
    }
    result
}

replace! {
    fn timer_settime(timer: usize, flags: c_int, new: Deadline, old: usize) -> c_int =
        |real| note_timer(real(timer, flags, new, old), flags, new);
    fn timerfd_settime(timer: c_int, flags: c_int, new: Deadline, old: usize) -> c_int =
        |real| note_timer(real(timer, flags, new, old), flags, new);

    fn pthread_cond_signal(condition: usize) -> c_int = |real| signal(condition, real);
    fn pthread_cond_broadcast(condition: usize) -> c_int = |real| signal(condition, real);
    fn cnd_signal(condition: usize) -> c_int = |real| signal(condition, real);
    fn cnd_broadcast(condition: usize) -> c_int = |real| signal(condition, real);

    fn pthread_cond_timedwait(condition: usize, mutex: usize, at: Deadline) -> c_int =
        |real| pthread(at, Some(condition), |at| real(condition, mutex, at));
    fn pthread_cond_clockwait(condition: usize, mutex: usize, clock: c_int, at: Deadline) -> c_int =
        |real| pthread(at, Some(condition), |at| real(condition, mutex, clock, at));
    fn pthread_mutex_timedlock(lock: usize, at: Deadline) -> c_int = |real| pthread(at, None, |at| real(lock, at));
    fn pthread_mutex_clocklock(lock: usize, clock: c_int, at: Deadline) -> c_int =
        |real| pthread(at, None, |at| real(lock, clock, at));
    fn pthread_rwlock_timedrdlock(lock: usize, at: Deadline) -> c_int = |real| pthread(at, None, |at| real(lock, at));
    fn pthread_rwlock_timedwrlock(lock: usize, at: Deadline) -> c_int = |real| pthread(at, None, |at| real(lock, at));
    fn pthread_rwlock_clockrdlock(lock: usize, clock: c_int, at: Deadline) -> c_int =
        |real| pthread(at, None, |at| real(lock, clock, at));
    fn pthread_rwlock_clockwrlock(lock: usize, clock: c_int, at: Deadline) -> c_int =
        |real| pthread(at, None, |at| real(lock, clock, at));
    fn pthread_timedjoin_np(thread: usize, value: usize, at: Deadline) -> c_int =
        |real| pthread(at, None, |at| real(thread, value, at));
    fn pthread_clockjoin_np(thread: usize, value: usize, clock: c_int, at: Deadline) -> c_int =
        |real| pthread(at, None, |at| real(thread, value, clock, at));

    fn cnd_timedwait(condition: usize, mutex: usize, at: Deadline) -> c_int =
        |real| c11(at, Some(condition), |at| real(condition, mutex, at));
    fn mtx_timedlock(lock: usize, at: Deadline) -> c_int = |real| c11(at, None, |at| real(lock, at));

    fn sem_timedwait(semaphore: usize, at: Deadline) -> c_int = |real| posix(at, |at| real(semaphore, at));
    fn sem_clockwait(semaphore: usize, clock: c_int, at: Deadline) -> c_int = |real| posix(at, |at| real(semaphore, clock, at));
    fn mq_timedsend(queue: c_int, data: usize, length: usize, priority: u32, at: Deadline) -> c_int =
        |real| posix(at, |at| real(queue, data, length, priority, at));
    fn mq_timedreceive(queue: c_int, data: usize, length: usize, priority: usize, at: Deadline) -> isize =
        |real| posix(at, |at| real(queue, data, length, priority, at));

    fn clock_nanosleep(clock: c_int, flags: c_int, at: Deadline, left: usize) -> c_int = |real| match flags {
        0 => real(clock, flags, at, left),
        _ => wait_until(read(at), None, |at| real(clock, flags, at, left), |it| it == 0),
    };
}
