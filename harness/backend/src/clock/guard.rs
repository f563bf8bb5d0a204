//! Notices, in a node's supervisor, each use of the real time that the preloaded library cannot prevent.
//!
//! A read counts while the node has an offset. A deadline counts at any time, because it may still be pending when a fault begins. The
//! supervisor describes the first use in a file beside the library. That file outlives the process and the node.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    libc::{self, c_long, seccomp_notif},
};

use super::{
    LIBRARY_VARIABLE,
    library::Library,
    preload::layout::{CALL_MARK, DEADLINE_MARK},
    program::NOT_LOADED,
};
use crate::seccomp::{
    self,
    Condition::{HasBit, Is, IsNot, LacksBit},
    Rule,
};

/// The numbers of system calls that the crate `libc` lacks on some platforms.
const SYS_ARCH_PRCTL: c_long = 158;
const SYS_TIME: c_long = 201;
const SYS_FUTEX_WAITV: c_long = 449;
const SYS_FUTEX_WAIT: c_long = 455;
const WALL_CLOCKS: [libc::clockid_t; 4] = [
    libc::CLOCK_REALTIME,
    libc::CLOCK_REALTIME_COARSE,
    libc::CLOCK_REALTIME_ALARM,
    libc::CLOCK_TAI,
];
/// The request with which a new program sets up its first thread. The dynamic linker makes it after it has loaded the libraries.
const ARCH_SET_FS: u32 = 0x1002;

/// Checks the system calls of a node that has its own clock.
#[derive(Debug)]
pub(crate) struct RealTimeGuard(Library);

impl RealTimeGuard {
    /// Returns the guard of the node that starts with `env`, if that node has its own clock.
    pub(crate) fn of(env: &BTreeMap<String, String>) -> io::Result<Option<Self>> {
        let library = env.get(LIBRARY_VARIABLE).map(|path| Library::open(path.as_ref()));
        Ok(library.transpose()?.map(Self))
    }

    /// Returns the calls that [`Self::check`] needs to see. Apart from the start of a program, most servers make none of them.
    pub(crate) fn rules() -> Vec<Rule> {
        use Rule::Call;
        let mut rules = vec![Rule::Any32BitCall, Call(SYS_ARCH_PRCTL, vec![Is(0, ARCH_SET_FS)])];
        rules.push(Call(libc::SYS_io_uring_setup, vec![]));
        let reads = [
            libc::SYS_gettimeofday,
            SYS_TIME,
            libc::SYS_adjtimex,
            libc::SYS_clock_adjtime,
        ];
        rules.extend(reads.map(|number| Call(number, vec![])));
        let clocks = WALL_CLOCKS.map(|clock| Is(0, clock as u32));
        rules.extend(clocks.map(|clock| Call(libc::SYS_clock_gettime, vec![clock, IsNot(2, CALL_MARK)])));

        let (is_absolute, wall) = (HasBit(1, libc::TIMER_ABSTIME as u32), libc::CLOCK_REALTIME as u32);
        // This operation uses the wall clock without saying so.
        let lock_pi = |flags: i32| vec![Is(1, (libc::FUTEX_LOCK_PI | flags) as u32)];
        // Each call with the position of its deadline, and what shows that the deadline may be on the wall clock.
        let waits = [
            (libc::SYS_futex, 3, vec![HasBit(1, libc::FUTEX_CLOCK_REALTIME as u32)]),
            (libc::SYS_futex, 3, lock_pi(0)),
            (libc::SYS_futex, 3, lock_pi(libc::FUTEX_PRIVATE_FLAG)),
            (SYS_FUTEX_WAITV, 3, vec![Is(4, wall)]),
            (SYS_FUTEX_WAIT, 4, vec![Is(5, wall)]),
            (libc::SYS_mq_timedsend, 4, vec![]),
            (libc::SYS_mq_timedreceive, 4, vec![]),
            (libc::SYS_timer_settime, 2, vec![is_absolute]),
            (libc::SYS_timerfd_settime, 2, vec![is_absolute]),
        ];
        let sleeps = clocks.map(|clock| (libc::SYS_clock_nanosleep, 2, vec![clock, is_absolute]));
        for (number, deadline, mut conditions) in waits.into_iter().chain(sleeps) {
            conditions.extend([IsNot(deadline, 0), LacksBit(deadline, DEADLINE_MARK)]);
            rules.push(Call(number, conditions));
        }
        rules
    }

    /// Describes how `call` uses the real time, as a predicate. Returns `None` if it does not, or if that is harmless.
    fn problem(&self, call: &seccomp_notif) -> Option<&'static str> {
        let if_shifted = |problem| (!matches!(self.0.has_offset(), Ok(false))).then_some(problem);
        match seccomp::number(call) {
            None => if_shifted("is a 32-bit program"),
            Some(SYS_ARCH_PRCTL) => if_shifted(NOT_LOADED).filter(|_| !self.has_library(call.pid)),
            Some(libc::SYS_clock_gettime | libc::SYS_gettimeofday | SYS_TIME) => {
                if_shifted("read the real time with a system call of its own")
            }
            Some(libc::SYS_adjtimex | libc::SYS_clock_adjtime) => {
                if_shifted("read the real time with adjtimex or ntp_gettime")
            }
            Some(libc::SYS_timer_settime | libc::SYS_timerfd_settime)
                if clock_of_timer(call).is_some_and(|clock| !WALL_CLOCKS.contains(&clock)) =>
            {
                None
            }
            // The node's disk needs these.
            Some(libc::SYS_sync | libc::SYS_syncfs) => None,
            Some(_) => {
                Some("gave the kernel a deadline on the wall clock, which the kernel compares with the real time")
            }
        }
    }

    fn has_library(&self, thread: u32) -> bool {
        // A process that was killed meanwhile has no memory.
        match crate::procfs::process(thread).map(|it| it.maps()) {
            Some(Ok(maps)) => maps.0.is_empty() || self.0.address_in(&maps.0).is_some(),
            Some(Err(error)) => !matches!(error, procfs::ProcError::PermissionDenied(_)),
            None => true,
        }
    }

    /// Reports `call` if it uses the real time. Fails with the error that the caller should get.
    pub(crate) fn check(&self, call: &seccomp_notif) -> nix::Result<()> {
        // No filter can see the deadlines in a ring. Programs expect this error, because container engines disable io_uring too.
        if seccomp::number(call) == Some(libc::SYS_io_uring_setup) {
            let _ = writeln!(
                io::stderr(),
                "firedrill: io_uring is disabled, because the scenario has a clock fault"
            );
            return Err(Errno::ENOSYS);
        }
        let Some(problem) = self.problem(call).filter(|_| !report_file(&self.0.path).exists()) else {
            return Ok(());
        };
        let program = crate::procfs::process(call.pid).and_then(|it| it.exe().ok());
        let program = program.map_or("a process".to_owned(), |it| format!("`{}`", it.display()));
        if let Err(error) = self.report(&format!("{program} {problem}")) {
            // The node ends with its supervisor, so the run cannot pass.
            eprintln!("firedrill: {program} {problem}, and that cannot be recorded: {error}");
            std::process::exit(1);
        }
        Ok(())
    }

    /// Reports that the node runs without the guard.
    pub(crate) fn report_no_filter(&self, error: &str) -> io::Result<()> {
        self.report(&format!(
            "seccomp is unavailable ({error}), so a read of the real time would go unnoticed"
        ))
    }

    fn report(&self, problem: &str) -> io::Result<()> {
        // Each command on the node has a supervisor of its own, so several may write.
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(report_file(&self.0.path))?;
        file.write_all(format!("{problem}\n").as_bytes())
    }
}

/// Returns the clock of the timer that `call` sets, if /proc shows it.
fn clock_of_timer(call: &seccomp_notif) -> Option<libc::clockid_t> {
    let (thread, timer) = (call.pid, call.data.args[0] as u32);
    let (file, heading, field) = match call.data.nr.into() {
        libc::SYS_timer_settime => ("timers".to_owned(), format!("\nID: {timer}\n"), "ClockID:"),
        _ => (format!("fdinfo/{timer}"), String::new(), "clockid:"),
    };
    let text = format!("\n{}", fs::read_to_string(format!("/proc/{thread}/{file}")).ok()?);
    let mut lines = text.split_once(&heading)?.1.lines();
    lines.find_map(|line| line.strip_prefix(field))?.trim().parse().ok()
}

/// Returns what the guard of the node with this `library` has reported, if anything.
pub(super) fn reported(library: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(report_file(library)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => Ok(result?.lines().next().map(str::to_owned)),
    }
}

fn report_file(library: &Path) -> PathBuf {
    library.with_extension("txt")
}
