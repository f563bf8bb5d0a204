//! Replaces the functions of the C library that wait until a time on the wall clock.
//!
//! The kernel compares such a deadline with the real time. So each function waits in short parts, until the shifted clock reaches the
//! deadline. As on a real machine, a step back then lengthens a wait that has already begun, and a step forward shortens it.

use core::{
    ffi::{CStr, c_char, c_int, c_void},
    mem::transmute,
    ptr,
    sync::atomic::{AtomicPtr, AtomicU32, AtomicUsize, Ordering::SeqCst},
};

use crate::{
    CLOCK_REALTIME, CLOCK_TAI, FIREDRILL_SETTINGS, NANOS_PER_SECOND, Timespec, layout::DEADLINE_MARK,
    real_clock_gettime, setting,
};

/// The longest part of a wait.
const PART_NS: i64 = 50_000_000;
/// A deadline above this many seconds is on the wall clock. That is the year 1985, or 16 years on a monotonic clock. The value has to
/// decide, because a condition variable does not tell its clock.
const WALL_SECONDS_MIN: i64 = 500_000_000;
const ETIMEDOUT: c_int = 110;
/// `thrd_timedout` of C11.
const THRD_TIMEDOUT: c_int = 4;

/// Counts the signals to condition variables, by a hash of their addresses.
static SIGNALS: [AtomicU32; 1021] = [const { AtomicU32::new(0) }; _];
/// The position of the byte of a condition variable whose lowest bit shows that processes share the variable. It is 0 if unknown.
static SHARED_FLAG: AtomicUsize = AtomicUsize::new(0);

unsafe extern "C" {
    fn dlsym(library: isize, name: *const c_char) -> *mut c_void;
    fn dlvsym(library: isize, name: *const c_char, version: *const c_char) -> *mut c_void;
    fn __errno_location() -> *const c_int;
}

/// A value whose address has the [`DEADLINE_MARK`].
#[repr(C, align(8))]
struct Marked<T> {
    padding: [u8; DEADLINE_MARK as usize],
    value: Unaligned<T>,
}

#[repr(C, packed)]
struct Unaligned<T>(T);

/// Passes `call` a copy of `value` that the node's seccomp filter accepts.
fn with_mark<T, R>(value: T, call: impl FnOnce(Deadline) -> R) -> R {
    let marked = Marked {
        padding: [0; _],
        value: Unaligned(value),
    };
    call((&raw const marked.value).cast())
}

/// Waits until the shifted clock reaches `deadline`. `wait` takes a deadline on the real clock.
///
/// Between two parts, the thread would miss a signal to its `condition` variable. After any such signal it therefore returns 0, which
/// POSIX allows as a spurious wake-up. Signals from other processes are not counted, so it always does that for a shared variable.
fn wait_until<R: Copy + Default>(
    deadline: Option<&Timespec>,
    condition: Option<usize>,
    wait: impl Fn(*const Timespec) -> R,
    has_timed_out: impl Fn(R) -> bool,
) -> R {
    let Some(&deadline) = deadline else {
        return wait(ptr::null());
    };
    let wait_marked = |deadline| with_mark(deadline, &wait);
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
        if signals() != signals_before || condition.is_some_and(is_shared) {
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

/// Sets [`SHARED_FLAG`] from an example, because the layout of a condition variable depends on the version of glibc.
pub(super) fn find_shared_flag() {
    /// A `pthread_condattr_t` with `PTHREAD_PROCESS_SHARED`.
    const SHARED: c_int = 1;
    let mut example = [0_u64; 6];
    let init = real_function(&AtomicPtr::default(), "pthread_cond_init\0");
    // SAFETY: this is the function's signature, and `example` has the size of a `pthread_cond_t`.
    let init = unsafe { transmute::<*mut c_void, extern "C" fn(&mut [u64; 6], &c_int) -> c_int>(init) };
    init(&mut example, &SHARED);
    let position = example.iter().flat_map(|it| it.to_ne_bytes()).position(|it| it == 1);
    SHARED_FLAG.store(position.unwrap_or(0), SeqCst);
}

fn is_shared(condition: usize) -> bool {
    let position = SHARED_FLAG.load(SeqCst);
    // SAFETY: the byte is part of the caller's condition variable.
    position == 0 || unsafe { ((condition + position) as *const u8).read_volatile() } & 1 != 0
}

/// Returns the function `name` that this library hides. `name` ends in a zero byte.
fn real_function(cache: &AtomicPtr<c_void>, name: &str) -> *mut c_void {
    const RTLD_NEXT: isize = -1;
    if cache.load(SeqCst).is_null() {
        // SAFETY: all strings end in a zero byte.
        let next = unsafe { dlsym(RTLD_NEXT, name.as_ptr().cast()) };
        let in_version = |version: &CStr| unsafe { dlvsym(RTLD_NEXT, name.as_ptr().cast(), version.as_ptr()) };
        // Before glibc 2.36, dlsym returns the oldest version of these functions, which takes other types.
        let newer = match name.trim_end_matches('\0') {
            "pthread_cond_clockwait" => None,
            "timer_settime" => Some(c"GLIBC_2.3.3"),
            name => name.starts_with("pthread_cond_").then_some(c"GLIBC_2.3.2"),
        };
        let newer = newer.filter(|_| next == in_version(c"GLIBC_2.2.5"));
        cache.store(newer.map_or(next, in_version), SeqCst);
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

/// Sets a timer, whose `setting` is an interval and the first expiry. No step of the shifted clock can move a timer, so the supervisor
/// must see each one that may be on the wall clock.
fn set_timer(setting: Deadline, set: impl FnOnce(Deadline) -> c_int) -> c_int {
    // SAFETY: the caller of the replaced function vouches for the pointer.
    match unsafe { setting.cast::<[Timespec; 2]>().as_ref() } {
        Some(setting) if setting[1].seconds < WALL_SECONDS_MIN => with_mark(*setting, set),
        _ => set(setting),
    }
}

replace! {
    fn timer_settime(timer: usize, flags: c_int, new: Deadline, old: usize) -> c_int =
        |real| set_timer(new, |new| real(timer, flags, new, old));
    fn timerfd_settime(timer: c_int, flags: c_int, new: Deadline, old: usize) -> c_int =
        |real| set_timer(new, |new| real(timer, flags, new, old));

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

    fn clock_nanosleep(clock: c_int, flags: c_int, at: Deadline, left: usize) -> c_int = |real| match (clock, flags) {
        (CLOCK_TAI, _) | (_, 0) => real(clock, flags, at, left),
        _ => wait_until(read(at), None, |at| real(clock, flags, at, left), |it| it == 0),
    };
}
