//! The ways in which a test's node reads the wall clock or waits for it. Each one logs what it saw.

use std::{
    ffi::CStr,
    mem::{transmute, zeroed},
    ptr::null_mut,
    time::Duration,
};

use firedrill::base::RunClock;
use nix::{
    libc::{self, c_int, c_void, timespec},
    sys::time::TimeSpec,
    time::{ClockId, clock_gettime},
};

use super::roles::print_line;

/// The functions that [`wait_in_each_way`] uses.
pub(super) const WAITS: [&str; 4] = ["condition", "semaphore", "mutex", "sleep"];

/// Returns a function that reads the wall clock in seconds, in the way that `how` names.
pub(super) fn reader(how: &str) -> Box<dyn Fn() -> i64> {
    type ClockGettime = unsafe extern "C" fn(c_int, *mut timespec) -> c_int;
    // SAFETY: each function gets the arguments that its manual asks for, and all the structs consist of integers.
    unsafe {
        // The function's address is kept only on the heap.
        let look_up = |library: *mut c_void, name: &CStr, clock| {
            let function = transmute::<*mut c_void, Option<ClockGettime>>(libc::dlsym(library, name.as_ptr())).unwrap();
            Box::new(move || {
                let mut now = zeroed();
                assert_eq!(function(clock, &raw mut now), 0);
                now.tv_sec
            })
        };
        let (name, wall) = (c"clock_gettime", libc::CLOCK_REALTIME);
        let open = |library: &CStr| libc::dlopen(library.as_ptr(), libc::RTLD_NOW);
        match how {
            "libc" => look_up(open(c"libc.so.6"), name, wall),
            "coarse" => look_up(libc::RTLD_DEFAULT, name, libc::CLOCK_REALTIME_COARSE),
            "vdso" => look_up(open(c"linux-vdso.so.1"), c"__vdso_clock_gettime", wall),
            "namespace" => {
                let second_libc = libc::dlmopen(libc::LM_ID_NEWLM, c"libc.so.6".as_ptr(), libc::RTLD_NOW);
                look_up(second_libc, name, wall)
            }
            "time" => Box::new(|| libc::time(null_mut())),
            "gettimeofday" => Box::new(|| {
                let mut now = zeroed();
                libc::gettimeofday(&raw mut now, null_mut());
                now.tv_sec
            }),
            _ => unreachable!("{how}"),
        }
    }
}

/// Makes one system call that uses the real time, as soon as the clock is ahead by half an hour. If `how` begins with `early_`, it
/// makes the call at once.
pub(super) fn use_real_time_once(how: &str) {
    let (later, soon) = (after(Duration::from_mins(30)), || after(Duration::from_millis(1)));
    while !how.starts_with("early_") && soon().tv_sec < later.tv_sec {
        std::thread::park_timeout(Duration::from_millis(20));
    }
    let (mut buffer, wall) = ([0_i64; 64], libc::CLOCK_REALTIME);
    let (buffer, deadline) = (buffer.as_mut_ptr(), soon());
    let futex_wait = libc::FUTEX_WAIT_BITSET | libc::FUTEX_CLOCK_REALTIME;
    // SAFETY: the buffer is larger than any struct that these calls use.
    unsafe {
        match how {
            "clock_gettime" => libc::syscall(libc::SYS_clock_gettime, wall, buffer),
            "gettimeofday" => libc::syscall(libc::SYS_gettimeofday, buffer, 0),
            "ntp" => libc::ntp_gettime(buffer.cast()).into(),
            // Both return at once: the futex has another value, and the buffer holds a deadline in 1970.
            "futex" | "early_futex" => {
                libc::syscall(libc::SYS_futex, buffer, futex_wait, 1, &raw const deadline, 0, -1)
            }
            "sleep" => libc::syscall(libc::SYS_clock_nanosleep, wall, libc::TIMER_ABSTIME, buffer, 0),
            "early_timer" => {
                let (mut timer, mut once) = (zeroed(), zeroed::<libc::itimerspec>());
                once.it_value = later;
                libc::timer_create(wall, null_mut(), &raw mut timer);
                libc::timer_settime(timer, libc::TIMER_ABSTIME, &raw const once, null_mut()).into()
            }
            "queue" => libc::syscall(libc::SYS_mq_timedreceive, -1, buffer, 8, 0, &raw const deadline),
            "timerfd" => set_timerfd(wall, later),
            #[cfg(target_arch = "x86_64")]
            "inline" => {
                // The registers stay as the library has left them.
                std::arch::asm!(
                    "call {read}", "mov eax, 228", "xor edi, edi", "mov rsi, r12", "syscall",
                    read = in(reg) libc::clock_gettime,
                    in("rdi") libc::CLOCK_MONOTONIC, in("rsi") buffer, in("r12") buffer, clobber_abi("C"),
                );
                0
            }
            "harmless" => {
                let ring = libc::syscall(libc::SYS_io_uring_setup, 1, buffer);
                print_line(&format!("io_uring: {:?}", nix::errno::Errno::result(ring)));
                libc::syscall(libc::SYS_clock_gettime, libc::CLOCK_MONOTONIC, buffer);
                set_timerfd(libc::CLOCK_MONOTONIC, later)
            }
            _ => unreachable!("{how}"),
        }
    };
}

fn set_timerfd(clock: c_int, deadline: timespec) -> i64 {
    // SAFETY: the struct consists of integers.
    unsafe {
        let once = libc::itimerspec {
            it_value: deadline,
            ..zeroed()
        };
        libc::timerfd_settime(
            libc::timerfd_create(clock, 0),
            libc::TFD_TIMER_ABSTIME,
            &raw const once,
            null_mut(),
        )
        .into()
    }
}

/// Starts two threads for each of the [`WAITS`]. One waits for an hour. The other waits for 300 ms at a time, and logs a wait of over 1 s.
pub(super) fn wait_in_each_way() {
    for how in WAITS {
        std::thread::spawn(move || {
            wait_until(how, after(Duration::from_hours(1)));
            print_line(&format!("{how}: an hour has passed"));
        });
        std::thread::spawn(move || {
            loop {
                let clock = RunClock::start();
                wait_until(how, after(Duration::from_millis(300)));
                if Duration::from_nanos(clock.now().0) > Duration::from_secs(1) {
                    print_line(&format!("{how}: stuck"));
                }
            }
        });
    }
    for is_shared in [false, true] {
        std::thread::spawn(move || signal_between_two_parts_of_a_wait(is_shared));
    }
}

fn after(delay: Duration) -> timespec {
    *(clock_gettime(ClockId::CLOCK_REALTIME).unwrap() + TimeSpec::from(delay)).as_ref()
}

fn wait_until(how: &str, deadline: timespec) {
    let (mut condition, mut mutex) = (libc::PTHREAD_COND_INITIALIZER, libc::PTHREAD_MUTEX_INITIALIZER);
    // SAFETY: all pointers are to initialised local variables.
    let has_timed_out = unsafe {
        let (mut semaphore, at) = (zeroed(), &raw const deadline);
        libc::sem_init(&raw mut semaphore, 0, 0);
        libc::pthread_mutex_lock(&raw mut mutex);
        match how {
            "condition" => libc::pthread_cond_timedwait(&raw mut condition, &raw mut mutex, at) == libc::ETIMEDOUT,
            "semaphore" => libc::sem_timedwait(&raw mut semaphore, at) == -1,
            "mutex" => libc::pthread_mutex_timedlock(&raw mut mutex, at) == libc::ETIMEDOUT,
            "sleep" => libc::clock_nanosleep(libc::CLOCK_REALTIME, libc::TIMER_ABSTIME, at, null_mut()) == 0,
            _ => unreachable!("{how}"),
        }
    };
    // A spurious wake-up is allowed.
    if !has_timed_out {
        wait_until(how, deadline);
    }
}

/// Signals a condition variable after holding its mutex for so long that the waiter has left the kernel's queue. If the variable
/// `is_shared`, the signal bypasses this process's library, as one from another process does.
fn signal_between_two_parts_of_a_wait(is_shared: bool) {
    type Signal = unsafe extern "C" fn(*mut libc::pthread_cond_t) -> c_int;
    // SAFETY: only these functions use the two variables, which are never freed.
    unsafe {
        let condition = Box::into_raw(Box::new(libc::PTHREAD_COND_INITIALIZER));
        let (mutex, mut attributes) = (Box::into_raw(Box::new(libc::PTHREAD_MUTEX_INITIALIZER)), zeroed());
        libc::pthread_condattr_setpshared(&raw mut attributes, is_shared.into());
        libc::pthread_cond_init(condition, &raw const attributes);
        let real = libc::dlopen(c"libc.so.6".as_ptr(), libc::RTLD_NOW);
        let library = if is_shared { real } else { libc::RTLD_DEFAULT };
        let signal = transmute::<*mut c_void, Signal>(libc::dlsym(library, c"pthread_cond_signal".as_ptr()));
        let addresses = (condition.expose_provenance(), mutex.expose_provenance());
        libc::pthread_mutex_lock(mutex);
        std::thread::spawn(move || {
            libc::pthread_mutex_lock(addresses.1 as *mut _);
            std::thread::park_timeout(Duration::from_millis(300));
            signal(addresses.0 as *mut _);
            libc::pthread_mutex_unlock(addresses.1 as *mut _);
        });
        let result = libc::pthread_cond_timedwait(condition, mutex, &after(Duration::from_hours(9)));
        print_line(&format!("signal: {result}"));
    }
}
