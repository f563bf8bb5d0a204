//! The matrix state file: one JSON line per finished cell, so that an interrupted matrix can resume.
//!
//! The first line records the version and seed. A torn last line is ignored.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::outcome::Outcome;
use crate::error::FileError;

/// The first line of the file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    matrix: String,
    version: String,
    seed: u64,
}

impl Header {
    fn of(seed: u64) -> Self {
        Self {
            matrix: "firedrill.matrix/v1".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            seed,
        }
    }
}

/// Why a state file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum StateError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
    "{}:{line}: invalid line in matrix state file ({source}); name another file, or remove this one",
    .path.display()
)]
    InvalidLine {
        path: PathBuf,
        line: usize,
        source: serde_json::Error,
    },
    #[error(
    "{} was written by firedrill {version} with seed {file_seed}, but this is {} with seed {seed}; name another \
     file, or remove this one",
    .path.display(),
    env!("CARGO_PKG_VERSION")
)]
    Mismatch {
        path: PathBuf,
        version: String,
        file_seed: u64,
        seed: u64,
    },
    #[error("{} is not a matrix state file; name another file", .0.display())]
    Foreign(PathBuf),
}

/// A state file, open for appending.
#[derive(Debug)]
pub(super) struct State {
    path: PathBuf,
    file: File,
}

impl State {
    /// Opens or creates the file and returns the recorded outcomes. If a cell appears twice, the later line wins.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the file is not a state file for this version and seed.
    pub(super) fn open(path: &Path, seed: u64) -> Result<(Self, BTreeMap<String, Outcome>), StateError> {
        let mut options = OpenOptions::new();
        let file = options.read(true).append(true).create(true).open(path);
        let mut file = file.map_err(FileError::of("open", path))?;
        let mut text = String::new();
        file.read_to_string(&mut text).map_err(FileError::of("read", path))?;
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        let mut lines = text[..whole].lines().enumerate();
        let wrong = |line: usize, source| StateError::InvalidLine {
            path: path.to_owned(),
            line: line + 1,
            source,
        };
        let expected = Header::of(seed);
        match lines.next() {
            Some((at, line)) => {
                let head: Header = serde_json::from_str(line).map_err(|error| wrong(at, error))?;
                if head != expected {
                    return Err(StateError::Mismatch {
                        path: path.to_owned(),
                        version: head.version,
                        file_seed: head.seed,
                        seed,
                    });
                }
            }
            None if !text.is_empty() => {
                return Err(StateError::Foreign(path.to_owned()));
            }
            None => append(&mut file, &expected).map_err(FileError::of("write", path))?,
        }
        let mut done = BTreeMap::new();
        for (at, line) in lines {
            let outcome: Outcome = serde_json::from_str(line).map_err(|error| wrong(at, error))?;
            done.insert(outcome.cell.clone(), outcome);
        }
        // Drop a torn last line only now that the file is known to be a state file.
        if whole < text.len() {
            file.set_len(whole as u64).map_err(FileError::of("truncate", path))?;
        }
        let path = path.to_owned();
        Ok((Self { path, file }, done))
    }

    /// Appends an outcome.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn add(&mut self, outcome: &Outcome) -> Result<(), FileError> {
        append(&mut self.file, outcome).map_err(FileError::of("write", &self.path))
    }
}

fn append(file: &mut File, line: &impl Serialize) -> std::io::Result<()> {
    let mut text = serde_json::to_string(line)?;
    text.push('\n');
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::Exit;

    use super::*;

    fn outcome(cell: &str, exit: Exit) -> Outcome {
        Outcome::new(cell, 7, exit, "", &["because".to_owned()]).unwrap()
    }

    #[test]
    fn reopen_keeps_outcomes_and_drops_torn_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("matrix.state");
        let (mut state, done) = State::open(&path, 7).unwrap();
        assert!(done.is_empty());
        state.add(&outcome("a", Exit::Inconclusive)).unwrap();
        state.add(&outcome("b", Exit::Violation)).unwrap();
        state.add(&outcome("a", Exit::Pass)).unwrap();
        let whole = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, format!("{whole}{{\"cell\":\"c\",\"se")).unwrap();
        let (mut state, done) = State::open(&path, 7).unwrap();
        let exits: Vec<_> = done.values().map(|it| (&*it.cell, it.exit())).collect();
        assert_eq!(exits, [("a", Exit::Pass), ("b", Exit::Violation)]);
        state.add(&outcome("c", Exit::Pass)).unwrap();
        let (_, done) = State::open(&path, 7).unwrap();
        assert_eq!(done["c"], outcome("c", Exit::Pass), "appended on a new line");
    }

    #[test]
    fn rejects_other_seed_and_invalid_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("matrix.state");
        drop(State::open(&path, 7).unwrap());
        let other = State::open(&path, 8).unwrap_err().to_string();
        assert!(other.contains("seed 7") && other.contains("name another"), "{other}");
        let head = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, format!("{head}nonsense\n")).unwrap();
        let wrong = State::open(&path, 7).unwrap_err().to_string();
        assert!(wrong.contains("matrix.state:2:"), "{wrong}");
        assert!(State::open(&dir.path().join("no/where"), 7).is_err());
    }

    #[test]
    fn foreign_file_is_refused_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notes");
        for text in ["one line", "two\nlines"] {
            std::fs::write(&path, text).unwrap();
            State::open(&path, 7).unwrap_err();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
    }
}
