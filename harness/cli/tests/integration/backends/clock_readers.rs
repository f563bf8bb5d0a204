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

/// Makes one system call that uses the real time, as soon as the clock is ahead by half an hour.
pub(super) fn use_real_time_once(how: &str) {
    let (later, soon) = (after(Duration::from_mins(30)), || after(Duration::from_millis(1)));
    // This timer is set before the fault, and would fire during it.
    while how != "early_timer" && soon().tv_sec < later.tv_sec {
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
            "futex" => libc::syscall(libc::SYS_futex, buffer, futex_wait, 1, &raw const deadline, 0, -1),
            "sleep" => libc::syscall(libc::SYS_clock_nanosleep, wall, libc::TIMER_ABSTIME, buffer, 0),
            "early_timer" => {
                let (mut timer, mut once) = (zeroed(), zeroed::<libc::itimerspec>());
                once.it_value = later;
                libc::timer_create(wall, null_mut(), &raw mut timer);
                libc::timer_settime(timer, libc::TIMER_ABSTIME, &raw const once, null_mut()).into()
            }
            "monotonic" => libc::syscall(libc::SYS_clock_gettime, libc::CLOCK_MONOTONIC, buffer),
            _ => unreachable!("{how}"),
        }
    };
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
    std::thread::spawn(signal_between_two_parts_of_a_wait);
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

/// Signals a condition variable after holding its mutex for so long that the waiter has left the kernel's queue.
fn signal_between_two_parts_of_a_wait() {
    static mut CONDITION: libc::pthread_cond_t = libc::PTHREAD_COND_INITIALIZER;
    static mut MUTEX: libc::pthread_mutex_t = libc::PTHREAD_MUTEX_INITIALIZER;
    // SAFETY: only these functions use the two variables.
    unsafe {
        libc::pthread_mutex_lock(&raw mut MUTEX);
        std::thread::spawn(|| {
            libc::pthread_mutex_lock(&raw mut MUTEX);
            std::thread::park_timeout(Duration::from_millis(300));
            libc::pthread_cond_signal(&raw mut CONDITION);
            libc::pthread_mutex_unlock(&raw mut MUTEX);
        });
        let result = libc::pthread_cond_timedwait(&raw mut CONDITION, &raw mut MUTEX, &after(Duration::from_hours(9)));
        print_line(&format!("signal: {result}"));
    }
}
