//! Notices, in a node's supervisor, each use of the real time that the preloaded library cannot prevent.
//!
//! The supervisor describes the first one in a file beside the library. That file outlives the process and the node.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use nix::libc;

use super::{
    LIBRARY_VARIABLE,
    library::Library,
    preload::layout::{CALL_MARK, DEADLINE_MARK},
    program::NOT_LOADED,
};
use crate::seccomp::{
    Condition::{HasBit, Is, IsNot, LacksBit},
    Rule,
};

/// The numbers of system calls that only x86-64 has.
const SYS_ARCH_PRCTL: libc::c_long = 158;
const SYS_TIME: libc::c_long = 201;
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
        let mut rules = vec![Rule(SYS_ARCH_PRCTL, vec![Is(0, ARCH_SET_FS)])];
        let reads = [
            libc::SYS_gettimeofday,
            SYS_TIME,
            libc::SYS_adjtimex,
            libc::SYS_clock_adjtime,
        ];
        rules.extend(reads.map(|number| Rule(number, vec![])));
        let is_absolute = HasBit(1, libc::TIMER_ABSTIME as u32);
        for clock in [
            libc::CLOCK_REALTIME,
            libc::CLOCK_REALTIME_COARSE,
            libc::CLOCK_REALTIME_ALARM,
            libc::CLOCK_TAI,
        ] {
            let is_clock = Is(0, clock as u32);
            rules.push(Rule(libc::SYS_clock_gettime, vec![is_clock, IsNot(2, CALL_MARK)]));
            let sleep = vec![is_clock, is_absolute, LacksBit(2, DEADLINE_MARK)];
            rules.push(Rule(libc::SYS_clock_nanosleep, sleep));
        }
        let on_wall_clock = HasBit(1, libc::FUTEX_CLOCK_REALTIME as u32);
        let wait = vec![on_wall_clock, IsNot(3, 0), LacksBit(3, DEADLINE_MARK)];
        rules.push(Rule(libc::SYS_futex, wait));
        rules
    }

    /// Reports `call` if it uses the real time while the node's clock is wrong.
    pub(crate) fn check(&self, call: &libc::seccomp_notif) {
        if matches!(self.0.has_offset(), Ok(false)) || report_file(&self.0.path).exists() {
            return;
        }
        let process = crate::procfs::process(call.pid);
        let has_library = || {
            let maps = process.as_ref().map(|it| it.maps());
            // A process that was killed meanwhile has no memory.
            match maps {
                Some(Ok(maps)) => maps.0.is_empty() || self.0.address_in(&maps.0).is_some(),
                Some(Err(error)) => !matches!(error, procfs::ProcError::PermissionDenied(_)),
                None => true,
            }
        };
        let problem = match call.data.nr.into() {
            SYS_ARCH_PRCTL if has_library() => return,
            SYS_ARCH_PRCTL => NOT_LOADED,
            libc::SYS_clock_gettime | libc::SYS_gettimeofday | SYS_TIME => {
                "read the real time with a system call of its own"
            }
            libc::SYS_adjtimex | libc::SYS_clock_adjtime => "read the real time with adjtimex or ntp_gettime",
            libc::SYS_futex | libc::SYS_clock_nanosleep => {
                "gave the kernel a deadline on the wall clock, which the kernel compares with the real time"
            }
            _ => return,
        };
        let program = process.and_then(|it| it.exe().ok());
        let program = program.map_or("a process".to_owned(), |it| format!("`{}`", it.display()));
        if let Err(error) = self.report(&format!("{program} {problem}")) {
            // The node ends with its supervisor, so the run cannot pass.
            eprintln!("firedrill: {program} {problem}, and that cannot be recorded: {error}");
            std::process::exit(1);
        }
    }

    /// Reports that the node runs without the guard.
    pub(crate) fn report_no_filter(&self, error: &str) -> io::Result<()> {
        self.report(&format!(
            "seccomp is unavailable ({error}), so a read of the real time would go unnoticed"
        ))
    }

    fn report(&self, problem: &str) -> io::Result<()> {
        let file = report_file(&self.0.path);
        let next = file.with_extension("next");
        fs::write(&next, problem).and_then(|()| fs::rename(next, file))
    }
}

/// Returns what the guard of the node with this `library` has reported, if anything.
pub(super) fn reported(library: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(report_file(library)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn report_file(library: &Path) -> PathBuf {
    library.with_extension("txt")
}
