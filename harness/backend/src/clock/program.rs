//! Recognises programs and processes whose clock cannot be shifted.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use elf::{ElfStream, abi::PT_INTERP, endian::AnyEndian};
use procfs::{ProcError, process::MMapPath};

use super::library::Library;

pub(super) const NOT_LOADED: &str = "has not loaded firedrill's clock library; it must be linked dynamically, keep LD_PRELOAD and be \
                                     allowed to execute files in the run directory";

/// Returns why the clock of the executable at `path` cannot be shifted, as a predicate such as `is statically linked`.
/// Returns `None` if it can, or if that is unknown, as for a script.
#[must_use]
pub fn unsupported(path: &Path) -> Option<&'static str> {
    let elf = ElfStream::<AnyEndian, _>::open_stream(File::open(path).ok()?).ok()?;
    let is_dynamic = elf.segments().iter().any(|segment| segment.p_type == PT_INTERP);
    (!is_dynamic).then_some("is statically linked")
}

/// Describes why process `pid` does not get its time from `library`. Returns `None` if it does, has exited or is still loading its
/// libraries. Programs below `disk` are not opened, because the harness serves that file system itself.
pub(super) fn unaffected(pid: u32, library: &Library, disk: Option<&Path>) -> Option<String> {
    let thread = live_thread(pid);
    let process = crate::procfs::process(thread)?;
    let uninspectable = |error: &dyn std::error::Error| Some(format!("process {pid} cannot be inspected ({error})"));
    let (program, maps) = match process.exe().and_then(|program| Ok((program, process.maps()?.0))) {
        Ok(found) => found,
        Err(error @ ProcError::PermissionDenied(_)) => return uninspectable(&error),
        Err(_) => return None,
    };
    let is_c_library = |path: &PathBuf| {
        ["/libc.so", "/libc-", "/ld-musl"]
            .iter()
            .any(|it| path.to_string_lossy().contains(it))
    };
    // The C library is mapped after the preloaded ones. The list ends before the stack if the process exits meanwhile.
    let has_started = maps
        .iter()
        .any(|it| matches!(&it.pathname, MMapPath::Path(path) if is_c_library(path)))
        && maps.iter().any(|it| it.pathname == MMapPath::Stack);
    let reason = if library.address_in(&maps).is_some() {
        match library.state_in(thread) {
            Ok(state) => &format!("may not change its own vDSO: {}", state?.error?),
            Err(error) => return uninspectable(&error),
        }
    } else if has_started {
        NOT_LOADED
    } else if disk.is_some_and(|disk| program.starts_with(disk)) {
        "is on the FUSE disk and cannot be inspected"
    } else {
        unsupported(format!("/proc/{thread}/exe").as_ref())?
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the result for a copy of the shell after `edit`.
    fn edited(edit: impl FnOnce(&mut [u8])) -> Option<&'static str> {
        let mut bytes = fs::read("/bin/sh").unwrap();
        edit(&mut bytes);
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        unsupported(file.path())
    }

    #[test]
    fn recognises_static_programs() {
        assert_eq!(edited(|_| {}), None);
        assert_eq!(edited(|bytes| bytes[..2].copy_from_slice(b"#!")), None);
        // Sets the number of program headers to 0, which removes the interpreter.
        assert_eq!(edited(|bytes| bytes[56..58].fill(0)), Some("is statically linked"));
    }

    #[test]
    fn process_without_the_library_is_unaffected() {
        let (own, file) = (std::process::id(), tempfile::NamedTempFile::new().unwrap());
        let library = Library::open(file.path()).unwrap();
        assert!(unaffected(own, &library, None).unwrap().ends_with(NOT_LOADED));
        assert_eq!(unaffected(u32::MAX, &library, None), None);
    }
}
