//! Thread scheduling priorities.

/// Raises the nice value of the calling thread by `by`. Threads and processes that it spawns later inherit the value.
///
/// This needs no privileges. It does nothing outside Linux, where it would affect the whole process.
pub fn lower_priority(by: i32) {
    #[cfg(target_os = "linux")]
    // SAFETY: takes only an integer. On Linux it affects only the calling thread.
    unsafe {
        nix::libc::nice(by)
    };
    #[cfg(not(target_os = "linux"))]
    let _ = by;
}

/// Gives the calling thread real-time priority over all normal threads. Threads and processes that it spawns do not
/// inherit it.
///
/// Does nothing without `CAP_SYS_NICE`, which root has.
pub fn set_realtime_priority() {
    #[cfg(target_os = "linux")]
    {
        let lowest_priority = nix::libc::sched_param { sched_priority: 1 };
        // SAFETY: only reads the struct, which outlives the call. On Linux, 0 means the calling thread.
        unsafe {
            nix::libc::sched_setscheduler(
                0,
                nix::libc::SCHED_RR | nix::libc::SCHED_RESET_ON_FORK,
                &raw const lowest_priority,
            )
        };
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn niceness() -> i32 {
        // SAFETY: takes only integers; 0 means the calling thread.
        unsafe { nix::libc::getpriority(nix::libc::PRIO_PROCESS, 0) }
    }

    #[test]
    fn lower_priority_affects_only_caller_and_children() {
        let before = niceness();
        let handle = std::thread::spawn(|| {
            lower_priority(2);
            (
                niceness(),
                std::thread::spawn(niceness).join().expect("thread panicked"),
            )
        });
        let nicer = (before + 2).min(19);
        assert_eq!(handle.join().expect("thread panicked"), (nicer, nicer));
        assert_eq!(niceness(), before);
    }

    #[test]
    fn realtime_priority_is_granted_if_allowed_and_never_inherited() {
        use nix::libc::{
            SCHED_OTHER, SCHED_RESET_ON_FORK, SCHED_RR, sched_getscheduler, sched_param, sched_setscheduler,
        };
        // SAFETY: takes only an integer; 0 means the calling thread.
        let policy = || unsafe { sched_getscheduler(0) };
        // SAFETY: only reads the struct, which outlives the call.
        let probe = || unsafe { sched_setscheduler(0, SCHED_RR, &sched_param { sched_priority: 1 }) };
        let inherited = policy();
        let expected = match std::thread::spawn(probe).join().expect("thread panicked") {
            0 => (SCHED_RR | SCHED_RESET_ON_FORK, SCHED_OTHER),
            _ => (inherited, inherited),
        };
        let handle = std::thread::spawn(move || {
            set_realtime_priority();
            (policy(), std::thread::spawn(policy).join().expect("thread panicked"))
        });
        assert_eq!(handle.join().expect("thread panicked"), expected);
    }
}
