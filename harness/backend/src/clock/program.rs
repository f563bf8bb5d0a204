//! Recognises programs and processes whose clock libfaketime cannot shift.

use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use elf::{ElfStream, abi::PT_INTERP, endian::AnyEndian};
use nix::libc::{CLOCK_REALTIME, CLOCK_REALTIME_ALARM, TFD_TIMER_ABSTIME};
use procfs::process::{FDTarget, LimitValue};

use super::library::SETTINGS;

const KEEP_SETTINGS: &str = "pass on all variables whose name has FAKE in it";

/// Returns why libfaketime cannot work for the executable at `path`, as a predicate such as `is statically linked`.
/// Returns `None` if it can, or if that is unknown, as for a script.
#[must_use]
pub fn unsupported(path: &Path) -> Option<&'static str> {
    let mut elf = ElfStream::<AnyEndian, _>::open_stream(File::open(path).ok()?).ok()?;
    let dynamic = elf.segments().iter().any(|segment| segment.p_type == PT_INTERP);
    let mut section = |name| elf.section_header_by_name(name).ok().flatten().copied();
    if section(".go.buildinfo")
        .or_else(|| section(".note.go.buildid"))
        .is_some()
    {
        return Some("is a Go program, which reads the clock without the C library");
    }
    if !dynamic {
        return Some("is statically linked");
    }
    let names = section(".dynstr")?;
    let mut names = elf.section_data(&names).ok()?.0.split(|byte| *byte == 0);
    names
        .any(|name| name.starts_with(b"libjemalloc.so"))
        .then_some("links libjemalloc, which libfaketime does not support")
}

/// Describes why process `pid` does not get its time from `library`. Returns `None` if it does, has exited or is still loading its
/// libraries. Programs below `disk` are not opened, because the harness serves that file system itself.
pub(super) fn unaffected(pid: u32, library: &Path, offset_file: &Path, disk: Option<&Path>) -> Option<String> {
    let thread = live_thread(pid);
    let proc = PathBuf::from(format!("/proc/{thread}"));
    let exe = proc.join("exe");
    let (program, maps) = match fs::read_link(&exe).and_then(|program| Ok((program, fs::read(proc.join("maps"))?))) {
        Ok(found) => found,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Some(format!("process {pid} cannot be inspected ({error})"));
        }
        Err(_) => return None,
    };
    let maps = String::from_utf8_lossy(&maps);
    // The C library is mapped after the preloaded ones. The list ends before the stack if the process exits meanwhile.
    let has_started = ["/libc.so", "/libc-", "/ld-musl"].iter().any(|it| maps.contains(it)) && maps.contains("[stack]");
    let reason = if disk.is_some_and(|disk| program.starts_with(disk)) {
        "is on the FUSE disk and cannot be inspected"
    } else if let Some(reason) = unsupported(&exe) {
        reason
    } else if has_wall_clock_deadline(thread) {
        "has a timerfd with a deadline on the wall clock, which the kernel compares with the real time"
    } else if !has_started {
        return None;
    } else if !maps.contains(&*library.to_string_lossy()) {
        "has not loaded libfaketime; it must keep LD_PRELOAD and be allowed to execute files in the run directory"
    } else if super::readers::has_lost_offset_file(thread, library) {
        "cannot read the file that FAKETIME_TIMESTAMP_FILE names; it must keep that variable, as nginx does with \
         `env FAKETIME_TIMESTAMP_FILE;`, and must not lose access to the run directory by a chroot or a change of its user"
    } else if super::readers::reads_another_file(thread, library, offset_file) {
        "reads a copy of the file that FAKETIME_TIMESTAMP_FILE names; it must keep that path, and a chroot needs a bind mount of \
         the file's directory"
    } else if may_have_lacked_descriptors(thread) {
        "has come close to its limit of open files, and sees the real time whenever it can open none; raise that limit"
    } else if let Some(name) = lost_setting(&fs::read(proc.join("environ")).ok()?) {
        &format!("was started without libfaketime's setting {name}; {KEEP_SETTINGS}")
    } else if super::readers::has_default_settings(thread, library, offset_file) {
        &format!("was started without one of libfaketime's settings; {KEEP_SETTINGS}")
    } else {
        return None;
    };
    Some(format!("`{}` (pid {pid}) {reason}", program.display()))
}

/// Returns a thread of process `pid` that has not exited. Once the main thread has, /proc shows the process only under another one's id.
pub(super) fn live_thread(pid: u32) -> u32 {
    let tasks = crate::procfs::process(pid).and_then(|process| process.tasks().ok());
    let mut tasks = tasks.into_iter().flatten().flatten();
    let live = tasks.find(|task| task.stat().is_ok_and(|it| !matches!(it.state, 'Z' | 'X')));
    live.map_or(pid, |task| task.tid.cast_unsigned())
}

/// Returns whether process `pid` may have used all its file descriptors at some time. The kernel's table of them never shrinks.
fn may_have_lacked_descriptors(pid: u32) -> bool {
    let sizes = crate::procfs::process(pid).and_then(|it| it.status().ok().zip(it.limits().ok()));
    sizes.is_some_and(|(status, limits)| {
        matches!(limits.max_open_files.soft_limit, LimitValue::Value(limit) if u64::from(status.fdsize) >= limit)
    })
}

/// Returns one of the library's [`SETTINGS`] that is missing from `environ`, the environment in which a process was started.
fn lost_setting(environ: &[u8]) -> Option<String> {
    let variables = || environ.split(|byte| *byte == 0);
    // Servers such as PostgreSQL overwrite this memory with their title, and then it shows nothing.
    variables().find(|it| it.starts_with(b"FAKETIME_TIMESTAMP_FILE="))?;
    let mut settings = SETTINGS.into_iter().map(|(name, value)| format!("{name}={value}"));
    settings.find(|setting| !variables().any(|it| it == setting.as_bytes()))
}

/// Returns whether process `pid` has a timerfd that was last set to an absolute time of the wall clock.
fn has_wall_clock_deadline(pid: u32) -> bool {
    let descriptors = crate::procfs::descriptors_of(pid);
    let mut timers = descriptors.filter(|it| matches!(&it.target, FDTarget::AnonInode(kind) if kind == "[timerfd]"));
    timers.any(|timer| {
        fs::read_to_string(format!("/proc/{pid}/fdinfo/{}", timer.fd)).is_ok_and(|info| is_wall_clock_deadline(&info))
    })
}

/// Takes a timerfd's text in `/proc/PID/fdinfo`.
fn is_wall_clock_deadline(info: &str) -> bool {
    let field = |name: &str| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse::<i32>().ok())
    };
    matches!(field("clockid:"), Some(CLOCK_REALTIME | CLOCK_REALTIME_ALARM))
        && field("settime flags:").is_some_and(|it| it & TFD_TIMER_ABSTIME != 0)
}

#[cfg(test)]
mod tests {
    use nix::sys::{
        time::TimeSpec,
        timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
    };

    use super::*;

    /// Returns the result for a copy of the shell after `edit`.
    fn edited(edit: impl FnOnce(&mut [u8])) -> Option<&'static str> {
        let mut bytes = fs::read("/bin/sh").unwrap();
        edit(&mut bytes);
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        unsupported(file.path())
    }

    /// Overwrites the first occurrence of `old`, and what follows if `new` is longer.
    fn overwrite(bytes: &mut [u8], old: &[u8], new: &[u8]) {
        let at = bytes.windows(old.len()).position(|window| window == old).unwrap();
        bytes[at..at + new.len()].copy_from_slice(new);
    }

    #[test]
    fn recognises_static_go_and_jemalloc_programs() {
        assert_eq!(edited(|_| {}), None);
        assert_eq!(edited(|bytes| bytes[..2].copy_from_slice(b"#!")), None);
        // Sets the number of program headers to 0, which removes the interpreter.
        assert_eq!(edited(|bytes| bytes[56..58].fill(0)), Some("is statically linked"));
        let go = edited(|bytes| overwrite(bytes, b".gnu.version_r\0", b".go.buildinfo\0"));
        assert!(go.unwrap().contains("Go program"));
        let jemalloc = edited(|bytes| overwrite(bytes, b"libc.so.6\0", b"libjemalloc.so.2\0"));
        assert!(jemalloc.unwrap().contains("libjemalloc"));
    }

    #[test]
    fn process_without_the_library_or_with_a_wall_clock_deadline_is_unaffected() {
        let own = std::process::id();
        let unaffected = |pid, library: &Path, disk| unaffected(pid, library, Path::new("/run/offset"), disk);
        let reason = unaffected(own, Path::new("/run/libfaketime.so"), None).unwrap();
        assert!(reason.contains("has not loaded libfaketime"), "{reason}");
        assert_eq!(unaffected(own, &std::env::current_exe().unwrap(), None), None);
        assert_eq!(unaffected(u32::MAX, Path::new("/run/libfaketime.so"), None), None);

        for (clock, flags, is_unaffected) in [
            (ClockId::CLOCK_REALTIME, TimerSetTimeFlags::TFD_TIMER_ABSTIME, true),
            (ClockId::CLOCK_REALTIME, TimerSetTimeFlags::empty(), false),
            (ClockId::CLOCK_MONOTONIC, TimerSetTimeFlags::TFD_TIMER_ABSTIME, false),
        ] {
            let timer = TimerFd::new(clock, TimerFlags::TFD_CLOEXEC).unwrap();
            timer.set(Expiration::OneShot(TimeSpec::new(60, 0)), flags).unwrap();
            let reason = unaffected(own, &std::env::current_exe().unwrap(), None);
            assert_eq!(reason.is_some(), is_unaffected, "{clock:?}, {flags:?}: {reason:?}");
        }
    }

    /// Only a process with `CAP_WAKE_ALARM` can create these timers.
    #[test]
    fn only_the_alarm_on_the_wall_clock_is_a_wall_clock_deadline() {
        let is_deadline = |clock| is_wall_clock_deadline(&format!("clockid: {clock}\nticks: 0\nsettime flags: 01\n"));
        let clocks = [CLOCK_REALTIME_ALARM, nix::libc::CLOCK_BOOTTIME_ALARM];
        assert_eq!(clocks.map(is_deadline), [true, false]);
    }
}
