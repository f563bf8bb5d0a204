//! The journal file: appended and synced before each action, and replayed after a crash.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use firedrill_core::base::{RunClock, lock};

use crate::journal::{
    error::JournalError,
    pointer::{Pointer, StateDir},
    record::{JournalAction, Record},
};

/// File name within the run directory.
const FILE: &str = "undo.journal";
/// Maximum bytes read from a journal. A day-long run with one fault per second writes a tenth of this.
const BYTES_MAX: u64 = 256 << 20;

/// A run's undo journal. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Journal {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    run: String,
    path: PathBuf,
    state_dir: StateDir,
    open: Mutex<OpenFile>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    next: u64,
    outstanding: BTreeMap<u64, JournalAction>,
}

/// Returns a machine-wide unique id for a run called `name`, using the pid and the time in nanoseconds. Cleanup removes
/// everything marked with a run's id, so two runs must never share one.
#[must_use]
pub fn unique_run(name: &str) -> String {
    // Two threads can read the same time.
    static LAST: Mutex<u64> = Mutex::new(0);
    let mut last = lock(&LAST);
    *last = RunClock::start().origin_monotonic_ns().max(*last + 1);
    format!("{name}-{}-{last}", std::process::id())
}

impl Journal {
    /// Creates the journal of `run` in `dir`, and the pointer to it. The run id must be unique on this machine.
    ///
    /// # Errors
    /// Fails if the directory already has a journal or is not writable.
    pub fn create(dir: &Path, run: &str, state_dir: &StateDir) -> Result<Self, JournalError> {
        let path = dir.join(FILE);
        let failed = |what, source| JournalError {
            what,
            path: path.clone(),
            source,
        };
        let file = OpenOptions::new()
            .append(true)
            .create_new(true)
            .open(&path)
            .map_err(|source| failed("create", source))?;
        let path = path.canonicalize().map_err(|source| failed("resolve", source))?;
        file.sync_all()
            .and_then(|()| File::open(dir)?.sync_all())
            .map_err(|source| failed("sync", source))?;
        let pointer = Pointer::new(run, &path).map_err(|source| failed("identify the owner of", source))?;
        state_dir.add(&pointer)?;
        Ok(Self {
            shared: Arc::new(Shared {
                run: run.to_owned(),
                path,
                state_dir: state_dir.clone(),
                open: Mutex::new(OpenFile {
                    file,
                    next: 1,
                    outstanding: BTreeMap::new(),
                }),
            }),
        })
    }

    /// Returns the run id, which is also the marker value on the run's processes.
    #[must_use]
    pub fn run(&self) -> &str {
        &self.shared.run
    }

    /// Durably records that `act` is about to be performed, blocking on the disk. Returns the sequence number to pass
    /// to [`Journal::done`].
    ///
    /// # Errors
    /// Fails if the record is not on disk. The caller must then not perform the action.
    pub fn begin(&self, act: JournalAction) -> Result<u64, JournalError> {
        self.begin_all(vec![act]).map(|seqs| seqs[0])
    }

    /// Like [`Journal::begin`], but records several actions with one sync.
    ///
    /// # Errors
    /// Fails if the records are not on disk. The caller must then perform none of the actions.
    pub fn begin_all(&self, acts: Vec<JournalAction>) -> Result<Vec<u64>, JournalError> {
        let mut open = lock(&self.shared.open);
        let mut lines = String::new();
        let mut seqs = Vec::with_capacity(acts.len());
        for act in acts {
            let seq = open.next;
            open.next += 1;
            lines.push_str(&Record::Begin { seq, act: act.clone() }.to_line());
            open.outstanding.insert(seq, act);
            seqs.push(seq);
        }
        open.file
            .write_all(lines.as_bytes())
            .and_then(|()| open.file.sync_data())
            .map_err(|source| self.failed("write", source))?;
        Ok(seqs)
    }

    /// Records that an action has been undone. The record is not synced, because undoing is idempotent.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn done(&self, seq: u64) -> Result<(), JournalError> {
        let mut open = lock(&self.shared.open);
        if open.outstanding.remove(&seq).is_none() {
            return Ok(());
        }
        open.file
            .write_all(Record::Done { seq }.to_line().as_bytes())
            .map_err(|source| self.failed("write", source))
    }

    /// Returns the actions that have not been undone yet.
    #[must_use]
    pub fn outstanding(&self) -> Vec<JournalAction> {
        lock(&self.shared.open).outstanding.values().cloned().collect()
    }

    /// Reads the outstanding actions from the file instead of from memory. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn on_disk(&self) -> Result<Replay, JournalError> {
        read(&self.shared.path)
    }

    /// Closes the journal. If every action has been undone, removes the pointer and returns `true`.
    ///
    /// # Errors
    /// Fails if the pointer cannot be removed.
    pub fn close(&self) -> Result<bool, JournalError> {
        let clean = lock(&self.shared.open).outstanding.is_empty();
        if clean {
            self.shared.state_dir.remove(&self.shared.run)?;
        }
        Ok(clean)
    }

    /// Removes the pointer after a sweep has cleaned up the run, even if some actions are not marked as undone.
    ///
    /// # Errors
    /// Fails if the pointer cannot be removed.
    pub fn close_swept(&self) -> Result<(), JournalError> {
        self.shared.state_dir.remove(&self.shared.run)
    }

    fn failed(&self, what: &'static str, source: io::Error) -> JournalError {
        JournalError {
            what,
            path: self.shared.path.clone(),
            source,
        }
    }
}

/// The state recovered from a journal file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// Actions that were begun and are not known to be undone, in order.
    pub outstanding: Vec<JournalAction>,
    /// Whether a line was torn. Its action never happened, because each line is synced before its action.
    pub torn: bool,
}

/// Reads a journal left by another run.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read(path: &Path) -> Result<Replay, JournalError> {
    let failed = |source| JournalError {
        what: "read",
        path: path.to_owned(),
        source,
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
        .map_err(failed)?;
    Ok(replay(&bytes))
}

/// Replays a journal, skipping corrupt lines. Undoing too much is harmless, because cleanup only touches what carries
/// the run's marker.
fn replay(bytes: &[u8]) -> Replay {
    let mut outstanding = BTreeMap::new();
    let mut torn = false;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        let record = line
            .strip_suffix(b"\n")
            .and_then(|line| std::str::from_utf8(line).ok())
            .and_then(Record::from_line);
        match record {
            Some(Record::Begin { seq, act }) => {
                outstanding.insert(seq, act);
            }
            Some(Record::Done { seq }) => {
                outstanding.remove(&seq);
            }
            None => torn = true,
        }
    }
    Replay {
        outstanding: outstanding.into_values().collect(),
        torn,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::journal::Undo;

    fn start(node: &str) -> JournalAction {
        JournalAction::Start { node: node.to_owned() }
    }

    fn freeze() -> JournalAction {
        JournalAction::Fault {
            id: "1-freeze".into(),
            kind: "freeze".into(),
            targets: vec!["n1".into()],
            undo: Undo::EndProcesses,
        }
    }

    #[test]
    fn outstanding_actions_persist_and_keep_pointer() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::at(&dir.path().join("state"));
        let journal = Journal::create(dir.path(), "r1", &state).unwrap();
        let one = journal.begin(start("n1")).unwrap();
        let two = journal.begin_all(vec![start("n2"), freeze()]).unwrap();
        journal.done(one).unwrap();
        journal.done(one).unwrap();
        let read = read(&dir.path().join(FILE)).unwrap();
        assert_eq!(read.outstanding, [start("n2"), freeze()]);
        assert!(!read.torn);
        assert!(!journal.close().unwrap());
        assert_eq!(state.pointers().unwrap().len(), 1);
        for seq in two {
            journal.done(seq).unwrap();
        }
        assert!(journal.close().unwrap());
        assert_eq!(state.pointers().unwrap(), []);
        assert!(
            Journal::create(dir.path(), "r1", &state).is_err(),
            "an existing journal must not be overwritten"
        );
    }

    #[test]
    fn rejects_corrupt_line() {
        let line = Record::Begin {
            seq: 1,
            act: start("n1"),
        }
        .to_line();
        assert!(Record::from_line(line.trim_end()).is_some());
        assert!(Record::from_line(&line.trim_end().replace("n1", "n2")).is_none());
        assert!(Record::from_line("").is_none());
        assert!(Record::from_line("é123456789abcdefg {}").is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn torn_tail_keeps_earlier_records(count in 1usize..6, cut in 0usize..80) {
            let encoded: Vec<String> = (1..=count)
                .map(|n| Record::Begin { seq: n as u64, act: start(&format!("n{n}")) }.to_line())
                .collect();
            let bytes = encoded.concat();
            let cut = cut.min(bytes.len());
            let kept = &bytes.as_bytes()[..bytes.len() - cut];
            let mut end = 0;
            let lines = encoded.iter().filter(|line| { end += line.len(); end <= kept.len() }).count();
            let replay = replay(kept);
            prop_assert_eq!(replay.outstanding.len(), lines);
        }

        #[test]
        fn replay_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = replay(&bytes);
        }
    }
}
