//! Pointer files that register unfinished runs in a per-user state directory.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    journal::error::JournalError,
    procfs::{self, ProcessId},
};

/// Environment variable that overrides the state directory.
const OVERRIDE: &str = "FIREDRILL_STATE_DIR";
/// Maximum number of pointers read.
const POINTERS_MAX: usize = 10_000;

/// Identifies a run that is in progress or died before cleaning up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pointer {
    /// The run id, which is also the marker value on the run's processes.
    pub run: String,
    /// Path of the run's journal.
    pub journal: PathBuf,
    /// The harness process that owns the run.
    pub owner: ProcessId,
    /// Boot id of the machine when the run started.
    pub boot: String,
}

impl Pointer {
    pub(crate) fn new(run: &str, journal: &Path) -> io::Result<Self> {
        Ok(Self {
            run: run.to_owned(),
            journal: journal.to_owned(),
            owner: ProcessId::own()?,
            boot: procfs::boot_id(),
        })
    }

    /// Returns whether the owning harness is still running, in which case it does its own cleanup.
    #[must_use]
    pub fn is_owned(&self) -> bool {
        self.is_of_this_boot() && self.owner.is_alive()
    }

    /// Returns whether the run started during the current boot. If not, none of its processes can be left.
    #[must_use]
    pub fn is_of_this_boot(&self) -> bool {
        self.boot == procfs::boot_id()
    }
}

/// The directory that holds pointers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateDir {
    runs: PathBuf,
}

impl StateDir {
    /// Uses the given directory.
    #[must_use]
    pub fn at(directory: &Path) -> Self {
        Self {
            runs: directory.join("runs"),
        }
    }

    /// Returns the file in which a controller on this address keeps its token.
    #[must_use]
    pub fn token_file(&self, address: std::net::SocketAddr) -> PathBuf {
        self.runs.with_file_name("tokens").join(address.to_string())
    }

    /// Returns the file that tells other commands where the live cluster called `name` is served.
    #[must_use]
    pub fn cluster_file(&self, name: &str) -> PathBuf {
        self.runs.with_file_name("clusters").join(name)
    }

    /// Returns the user's state directory: `FIREDRILL_STATE_DIR`, else `$XDG_STATE_HOME/firedrill`, else
    /// `~/.local/state/firedrill`.
    ///
    /// # Errors
    /// Fails if none of these variables, nor `HOME`, is set.
    pub fn of_user() -> Result<Self, JournalError> {
        let var = |name| {
            std::env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        var(OVERRIDE)
            .or_else(|| Some(var("XDG_STATE_HOME")?.join("firedrill")))
            .or_else(|| Some(var("HOME")?.join(".local/state/firedrill")))
            .map(|directory| Self::at(&directory))
            .ok_or_else(|| JournalError {
                what: "find a state directory:",
                path: PathBuf::from("~/.local/state/firedrill"),
                source: io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("HOME is not set; set {OVERRIDE} to choose a directory"),
                ),
            })
    }

    /// Returns all pointers, sorted by run id. Files that cannot be parsed are ignored and left in place.
    ///
    /// # Errors
    /// Fails if the directory exists but cannot be read.
    pub fn pointers(&self) -> Result<Vec<Pointer>, JournalError> {
        let entries = match fs::read_dir(&self.runs) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(source) => return Err(failed("read", &self.runs, source)),
        };
        let mut pointers: Vec<Pointer> = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
            .take(POINTERS_MAX)
            .filter_map(|path| serde_json::from_slice(&fs::read(path).ok()?).ok())
            .collect();
        pointers.sort_by(|a, b| a.run.cmp(&b.run));
        Ok(pointers)
    }

    /// Writes a pointer atomically and syncs it.
    pub(crate) fn add(&self, pointer: &Pointer) -> Result<(), JournalError> {
        let path = self.path_of(&pointer.run);
        let write = || -> io::Result<()> {
            fs::create_dir_all(&self.runs)?;
            let part = path.with_extension("part");
            let mut file = File::create(&part)?;
            file.write_all(&serde_json::to_vec_pretty(pointer)?)?;
            file.sync_all()?;
            fs::rename(&part, &path)?;
            File::open(&self.runs)?.sync_all()
        };
        write().map_err(|source| failed("write", &path, source))
    }

    /// Removes a run's pointer, if it exists.
    ///
    /// # Errors
    /// Fails if the pointer exists but cannot be removed.
    pub fn remove(&self, run: &str) -> Result<(), JournalError> {
        let path = self.path_of(run);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path, error)),
            _ => Ok(()),
        }
    }

    /// Returns the pointer's path. Characters that are unsafe in a file name are replaced.
    fn path_of(&self, run: &str) -> PathBuf {
        let name: String = run
            .chars()
            .map(|c| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' })
            .collect();
        self.runs.join(format!("{name}.json"))
    }
}

fn failed(what: &'static str, path: &Path, source: io::Error) -> JournalError {
    JournalError {
        what,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_pointers_by_run_and_ignores_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::at(dir.path());
        assert_eq!(state.pointers().unwrap(), []);
        let pointer = Pointer::new("../b", Path::new("/x/undo.journal")).unwrap();
        state.add(&pointer).unwrap();
        state
            .add(&Pointer {
                run: "a".into(),
                ..pointer.clone()
            })
            .unwrap();
        fs::write(dir.path().join("runs/strange.json"), "{").unwrap();
        let runs: Vec<String> = state.pointers().unwrap().into_iter().map(|p| p.run).collect();
        assert_eq!(runs, ["../b", "a"]);
        assert!(pointer.is_owned());
        state.remove("../b").unwrap();
        state.remove("../b").unwrap();
        assert_eq!(state.pointers().unwrap().len(), 1);
        assert!(dir.path().join("runs/strange.json").exists());
    }

    #[test]
    fn run_is_unowned_after_reboot_or_pid_reuse() {
        let pointer = Pointer::new("a", Path::new("/x")).unwrap();
        let rebooted = Pointer {
            boot: "other".into(),
            ..pointer.clone()
        };
        assert!(!rebooted.is_owned());
        let mut reused = pointer;
        reused.owner.start_ticks += 1;
        assert!(!reused.is_owned(), "the pid was reused by another process");
    }
}
