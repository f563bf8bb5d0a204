//! Stores the offset files where every user can read them.
//!
//! A server may act as another user for the length of one request. If libfaketime cannot open the offset file at that moment, it
//! returns the real time and leaves no trace.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

/// The directory that every user can enter, whatever `TMPDIR` names.
const PUBLIC: &str = "/dev/shm";

/// The directory of a backend's offset files.
#[derive(Debug)]
pub(super) enum Directory {
    InRun(PathBuf),
    /// Replaces a directory that some users cannot reach, such as one below `/root`.
    Public(TempDir),
}

impl Directory {
    /// Takes the canonical path of the preferred directory.
    pub(super) fn new(preferred: PathBuf, run: &str) -> io::Result<Self> {
        if is_reachable(&preferred) {
            return Ok(Self::InRun(preferred));
        }
        let create = || {
            let dir = TempDir::with_prefix_in(prefix(run), PUBLIC)?;
            fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).map(|()| Self::Public(dir))
        };
        create().map_err(|error| {
            let remedy = "choose an `--out` that every user can enter";
            io::Error::other(format!("cannot create a directory in {PUBLIC}: {error}; {remedy}"))
        })
    }

    pub(super) fn file_of(&self, node: &str) -> PathBuf {
        let dir = match self {
            Self::InRun(dir) => dir,
            Self::Public(dir) => dir.path(),
        };
        dir.join(format!("{node}.offset"))
    }
}

/// Replaces `file` atomically, so that the library never reads a partial offset.
pub(super) fn write(file: &Path, offset: &str) -> io::Result<()> {
    let next = file.with_extension("next");
    fs::write(&next, offset)?;
    fs::set_permissions(&next, Permissions::from_mode(0o644))?;
    fs::rename(next, file)
}

/// Removes the offset files that a killed run has left outside its directory. Returns the errors.
pub(crate) fn remove_offsets_of(run: &str) -> Vec<String> {
    let entries = fs::read_dir(PUBLIC).into_iter().flatten().flatten();
    let own = entries.filter(|it| it.file_name().to_string_lossy().starts_with(&prefix(run)));
    let remove = |dir: PathBuf| Some(format!("remove {}: {}", dir.display(), fs::remove_dir_all(&dir).err()?));
    own.map(|it| it.path()).filter_map(remove).collect()
}

fn prefix(run: &str) -> String {
    format!("firedrill-clocks-{run}.")
}

/// Returns whether every user can enter `dir`.
fn is_reachable(dir: &Path) -> bool {
    let is_open = |dir: &Path| fs::metadata(dir).is_ok_and(|it| it.permissions().mode() & 0o111 == 0o111);
    dir.ancestors().all(is_open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_of_a_private_run_are_public_until_it_is_swept() {
        let private = tempfile::tempdir().unwrap();
        fs::set_permissions(&private, Permissions::from_mode(0o700)).unwrap();
        let run = format!("test-{}", std::process::id());
        let dirs = [&run, &format!("{run}0")].map(|run| Directory::new(private.path().to_owned(), run).unwrap());
        let files = dirs.each_ref().map(|dir| dir.file_of("n1"));
        for file in &files {
            write(file, "+1").unwrap();
            assert!(is_reachable(file.parent().unwrap()) && !file.starts_with(&private));
        }
        assert_eq!(remove_offsets_of(&run), [""; 0]);
        assert_eq!(files.map(|it| it.exists()), [false, true]);
    }
}
