//! Finds libfaketime and adapts it to shift only the wall clock.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Environment variable that overrides the path of the library.
const OVERRIDE: &str = "FIREDRILL_LIBFAKETIME";
/// The thread-safe build of the library.
const NAME: &str = "libfaketimeMT.so.1";

/// Environment variable that names a node's offset file.
pub(super) const FILE_VARIABLE: &str = "FAKETIME_TIMESTAMP_FILE";

/// Settings of the library that are the same for all nodes.
pub(super) const SETTINGS: [(&str, &str); 4] = [
    // Otherwise a new offset takes up to 10 s to apply.
    ("FAKETIME_NO_CACHE", "1"),
    ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    // The "fix" makes timed waits on a monotonic condition variable return at once.
    ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
    // Stored file times do not move with a real clock either.
    ("NO_FAKE_STAT", "1"),
];

/// Turns off features for which libfaketime 0.9.10 has no setting, by changing a name in a private copy.
const RENAMES: [(&[u8], &[u8]); 8] = [
    // Its wrapper fails sleeps until a monotonic deadline, such as Python's `time.sleep`, with EINVAL.
    (b"clock_nanosleep\0", b"Clock_nanosleep\0"),
    // These wrappers apply the offset to monotonic timers too, which then fire early or late by that much.
    (b"timerfd_settime\0", b"Timerfd_settime\0"),
    (b"timerfd_gettime\0", b"Timerfd_gettime\0"),
    (b"timer_settime\0", b"Timer_settime\0"),
    (b"timer_gettime\0", b"Timer_gettime\0"),
    // A killed process would leave files in /dev/shm. With an invalid name, the library does without them.
    (b"/faketime_sem_", b"/faketime/sem_"),
    // A process that cannot open its offset file would read one of these instead, which would hide that it lost the offset.
    (b"%s/.faketimerc\0", b"/dev/null/none\0"),
    (b"/etc/faketimerc\0", b"/dev/null/never\0"),
];

/// libfaketime is not installed.
#[derive(Debug, thiserror::Error)]
#[error(
    "libfaketime was not found; on Debian and Ubuntu run `apt-get install libfaketime`, or set {OVERRIDE} to the path of {NAME}"
)]
pub struct LibraryMissing;

/// Returns the path of libfaketime.
///
/// # Errors
/// Fails if it is not installed.
pub fn library() -> Result<PathBuf, LibraryMissing> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let candidates = match std::env::var_os(OVERRIDE) {
        Some(path) => vec![PathBuf::from(path)],
        None => [multiarch.as_str(), "/usr/lib64", "/usr/lib", "/usr/local/lib"]
            .map(|dir| Path::new(dir).join("faketime").join(NAME))
            .into(),
    };
    candidates.into_iter().find(|path| path.is_file()).ok_or(LibraryMissing)
}

/// Writes the adapted library to `path`.
pub(super) fn install(path: &Path) -> io::Result<()> {
    if path.to_string_lossy().contains([' ', ':']) {
        return Err(io::Error::other(
            "LD_PRELOAD cannot hold a path with a space or colon; choose another `--out`",
        ));
    }
    let mut bytes = fs::read(library().map_err(io::Error::other)?)?;
    for (old, new) in RENAMES {
        // The first occurrence of a symbol's name is the one in the symbol table.
        if let Some(at) = bytes.windows(old.len()).position(|window| window == old) {
            bytes[at..at + new.len()].copy_from_slice(new);
        }
    }
    // Other variables of the library, such as FAKETIME and FAKETIME_SKIP_CMDS, would override the offset.
    let is_ours = |text: &[u8]| text == FILE_VARIABLE.as_bytes() || SETTINGS.iter().any(|it| text == it.0.as_bytes());
    for text in bytes.split_mut(|byte| *byte == 0) {
        if text.starts_with(b"FAKETIME") && !is_ours(text) {
            text[0] = b'f';
        }
    }
    fs::write(path, bytes)
}
