//! Finds a node's server processes, and the version of the offset file that each of them read last.
//!
//! libfaketime keeps the text of that file in its static data. The text ends in a version number, written as decimal
//! places far below a nanosecond. File access events would be simpler, but without root they do not name the process.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

use procfs::{
    ProcError,
    process::{MMPermissions, MMapPath, Process},
};

use super::{
    library::{FILE_VARIABLE, SETTINGS},
    program::live_thread,
};
use crate::procfs::sockets_of;

/// The digits between an offset's milliseconds and its version.
const MARK: &str = "00000000031415926";
const VERSION_DIGITS: usize = 10;
/// The library's default offset. Its data always has one copy of this text, and a second one while the default is in effect.
const NO_OFFSET: &[u8] = b"+0";
/// The zeros that must follow that text, so that no number is mistaken for it. Its buffers have 256 bytes.
const PADDING: [u8; 64] = [0; 64];
/// Maximum bytes searched per mapping. The library's data is about 40 KiB.
const DATA_MAX: u64 = 256 << 10;

/// Returns the digits to append to an offset that has three decimal places.
pub(super) fn suffix(version: u32) -> String {
    format!("{MARK}{version:0VERSION_DIGITS$}")
}

/// Returns whether process `pid` has a socket on one of the local `ports`, listening or connected. A worker has no
/// `ports`, so each of its TCP and UDP sockets counts.
pub(super) fn serves(pid: u32, ports: &[u16]) -> bool {
    let pid = live_thread(pid);
    let own: BTreeSet<u64> = sockets_of(pid).map(|(_, inode)| inode).collect();
    let Some(process) = Process::new(pid.cast_signed()).ok().filter(|_| !own.is_empty()) else {
        return false;
    };
    let tcp = [process.tcp(), process.tcp6()].into_iter().flatten().flatten();
    let udp = [process.udp(), process.udp6()].into_iter().flatten().flatten();
    tcp.map(|it| (it.inode, it.local_address))
        .chain(udp.map(|it| (it.inode, it.local_address)))
        .any(|(inode, local)| own.contains(&inode) && (ports.is_empty() || ports.contains(&local.port())))
}

/// Returns the process among `pids` that started first.
pub(super) fn oldest(pids: &[u32]) -> Option<u32> {
    let stats = pids
        .iter()
        .filter_map(|pid| Process::new(pid.cast_signed()).ok()?.stat().ok());
    // A parent and its child can start within one tick of the clock.
    let first = stats.min_by_key(|it| (it.starttime, pids.contains(&it.ppid.cast_unsigned())))?;
    Some(first.pid.cast_unsigned())
}

/// Returns a value that changes when process `pid` executes another program: its auxiliary vector, which has random addresses.
pub(super) fn program_of(pid: u32) -> Option<Vec<u8>> {
    fs::read(format!("/proc/{}/auxv", live_thread(pid))).ok()
}

/// Returns the newest version in the memory of `library` in process `pid`, or `None` if there is none or it has exited.
pub(super) fn version_read(pid: u32, library: &Path) -> io::Result<Option<u32>> {
    let bytes = static_data(live_thread(pid), library)?.concat();
    let texts = bytes.windows(MARK.len() + VERSION_DIGITS);
    let versions = texts.filter_map(|text| str::from_utf8(text.strip_prefix(MARK.as_bytes())?).ok()?.parse().ok());
    Ok(versions.max())
}

/// Returns whether process `pid` could not read an offset file when it last read the clock, and so saw the real time. For example,
/// the workers of nginx clear their environment, and HAProxy may change its root directory.
pub(super) fn has_lost_offset_file(pid: u32, library: &Path) -> bool {
    let default = [NO_OFFSET, &PADDING].concat();
    let bytes = static_data(pid, library).unwrap_or_default().concat();
    bytes.windows(default.len()).filter(|it| *it == default).count() > 1
}

/// Returns whether process `pid` reads something other than the offset `file`, such as a copy in its chroot. A bind mount of the file
/// is a copy too, because each new version replaces the file.
pub(super) fn reads_another_file(pid: u32, library: &Path, file: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let seen = PathBuf::from(format!("/proc/{pid}/root{}", file.display()));
    // A new version may replace the file between any two of these looks, but hardly again and again.
    let differs = || identity(&seen).is_some_and(|it| Some(it) != identity(file));
    if (0..4).all(|_| differs()) {
        return true;
    }
    // The library keeps the path too. It clears the first byte for a moment before each read.
    let path = [file.as_os_str().as_bytes().get(1..).unwrap_or_default(), b"\0"].concat();
    let bytes = static_data(pid, library).unwrap_or_default().concat();
    let contains = |text: &[u8]| bytes.windows(text.len()).any(|it| it == text);
    contains(MARK.as_bytes()) && !contains(&path)
}

/// Returns whether `library` in process `pid` caches the offset or shifts the monotonic clock, as it does without its [`SETTINGS`].
/// Unlike the environment of the process, this shows even after the process has overwritten that with its title.
pub(super) fn has_default_settings(pid: u32, library: &Path, offset_file: &Path) -> bool {
    static FLAGS: OnceLock<Vec<usize>> = OnceLock::new();
    // The library reads its settings before its offset file.
    if !matches!(version_read(pid, library), Ok(Some(_))) {
        return false;
    }
    let flags = FLAGS.get_or_init(|| flags_that_settings_clear(library, offset_file).unwrap_or_default());
    initialised_words(pid, library).is_ok_and(|words| flags.iter().any(|at| words.get(*at) == Some(&1)))
}

/// Returns the indices of the [`initialised_words`] that the [`SETTINGS`] change from 1 to 0. The library has no symbols for them, so
/// this compares a process that has the settings with one that does not.
fn flags_that_settings_clear(library: &Path, offset_file: &Path) -> io::Result<Vec<usize>> {
    let words_with = |settings: &[(&str, &str)]| {
        let mut cat = Command::new("/bin/cat");
        cat.env_clear()
            .env("LD_PRELOAD", library)
            .env(FILE_VARIABLE, offset_file)
            .envs(settings.iter().copied());
        let mut cat = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (mut input, mut output) = cat.stdin.take().zip(cat.stdout.take()).ok_or(ErrorKind::BrokenPipe)?;
        // The echo shows that the program has initialised its libraries.
        let echoed = input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0]));
        let words = echoed.and_then(|()| initialised_words(cat.id(), library));
        let _ = cat.kill().and_then(|()| cat.wait());
        words
    };
    let pairs = words_with(&[])?.into_iter().zip(words_with(&SETTINGS)?).enumerate();
    Ok(pairs.filter(|(_, pair)| *pair == (1, 0)).map(|(at, _)| at).collect())
}

fn initialised_words(pid: u32, library: &Path) -> io::Result<Vec<u32>> {
    let [bytes, _] = static_data(pid, library)?;
    Ok(bytes.as_chunks().0.iter().copied().map(u32::from_ne_bytes).collect())
}

/// Returns the initialised and the zeroed data of `library` in process `pid`. Both are empty if the process has exited.
fn static_data(pid: u32, library: &Path) -> io::Result<[Vec<u8>; 2]> {
    let opened = Process::new(pid.cast_signed()).and_then(|process| Ok((process.maps()?.0, process.mem()?)));
    let (maps, memory) = match opened {
        Ok(opened) => opened,
        Err(error @ ProcError::PermissionDenied(_)) => return Err(io::Error::other(error)),
        Err(_) => return Ok(Default::default()),
    };
    let file = MMapPath::Path(library.to_owned());
    // The library's last mapping holds its initialised data, and the next one the zeroed data.
    let last = maps.iter().rposition(|map| map.pathname == file).unwrap_or(maps.len());
    let read = |at: usize| {
        let map = maps.get(at).filter(|map| map.perms.contains(MMPermissions::WRITE))?;
        let (start, end) = map.address;
        let mut part = vec![0; (end - start).min(DATA_MAX) as usize];
        memory.read_exact_at(&mut part, start).ok().map(|()| part)
    };
    Ok([last, last + 1].map(|at| read(at).unwrap_or_default()))
}
