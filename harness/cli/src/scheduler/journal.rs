//! The resume file of a batch: a header, and one JSON line whenever an attempt starts or ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use firedrill_core::base::Exit;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::job::{Job, Outcome};
use crate::error::{Ended, OrExit as _, fail};

pub(crate) const FILE_NAME: &str = "batch.jsonl";
/// The names of all jobs that the batch's command asked for, one per line. It includes the jobs of the other shards.
const REQUESTED: &str = "requested.txt";
/// Marks the directory of an attempt that does not count, and says why.
pub(crate) const DISCARDED: &str = "discarded.txt";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Started,
    Counted,
    Discarded(String),
    /// It did not complete, but counts with this exit code and reason.
    Abandoned(u8, String),
}

/// The state of one attempt at a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    job: String,
    fingerprint: String,
    /// Counts from 1.
    attempt: u32,
    state: State,
    /// How long the batch had run.
    elapsed_ms: u64,
}

impl Record {
    fn dir(&self) -> String {
        match self.attempt {
            1 => self.job.clone(),
            later => format!("{}-{later}", self.job),
        }
    }
}

pub(super) struct Journal {
    pub(super) root: PathBuf,
    header: String,
    file: File,
    /// The last record of each job.
    latest: BTreeMap<String, Record>,
    /// The directory of each discarded attempt, and the reason.
    pub(super) discarded: BTreeMap<String, String>,
}

impl Journal {
    /// Starts a batch in `root`, or with `resumes` continues the one that has the same `identity`.
    pub(super) fn open(root: &Path, identity: &str, resumes: bool) -> Ended<Self> {
        let (path, shown) = (root.join(FILE_NAME), root.display());
        let is_new = !crate::batch::is_non_empty(root);
        if !(is_new || resumes && path.is_file()) {
            let help = "name a new directory with --out; only a batch started there can be continued, with --resume";
            return fail(Exit::Usage, format!("{shown} is not empty: {help}"));
        }
        if File::open(root)
            .is_ok_and(|dir| matches!(dir.try_lock().map(|()| dir.unlock()), Err(fs::TryLockError::WouldBlock)))
        {
            let help = "repeat the command when they have ended";
            return fail(
                Exit::Usage,
                format!("runs of an earlier command are still going on in {shown}; {help}"),
            );
        }
        let action = format!("open {}", path.display());
        let file = fs::create_dir_all(root).and_then(|()| File::options().append(true).create_new(is_new).open(&path));
        let mut file = file.or_fail_to(&action, Exit::Usage)?;
        file.try_lock()
            .or_else(|_| fail(Exit::Usage, format!("another batch is using {shown}")))?;
        let header = json!({ "batch": identity, "firedrill": env!("CARGO_PKG_VERSION") }).to_string();
        if is_new {
            writeln!(file, "{header}").or_fail_to(&action, Exit::Internal)?;
        }
        let (records, length) = read(root, Some(&header))?;
        file.set_len(length).or_fail_to(&action, Exit::Internal)?;
        let mut journal = Self {
            root: root.to_owned(),
            header,
            file,
            latest: BTreeMap::new(),
            discarded: BTreeMap::new(),
        };
        records.into_iter().for_each(|it| journal.remember(it));
        Ok(journal)
    }

    fn remember(&mut self, record: Record) {
        if let State::Discarded(why) = &record.state {
            self.discarded.insert(record.dir(), why.clone());
        }
        self.latest.insert(record.job.clone(), record);
    }

    fn append(&mut self, record: Record) -> Ended<PathBuf> {
        let dir = self.root.join(record.dir());
        let marked = match &record.state {
            State::Discarded(why) if dir.is_dir() => fs::write(dir.join(DISCARDED), format!("{why}\n")),
            _ => Ok(()),
        };
        let written = marked.and_then(|()| self.file.write_all(format!("{}\n", json!(record)).as_bytes()));
        written.or_fail_to(format!("record the run in {}", dir.display()), Exit::Internal)?;
        self.remember(record);
        Ok(dir)
    }

    /// Records a new attempt at `job`, or the end of its last one. Returns the attempt's directory.
    pub(super) fn record(&mut self, job: &Job, state: State, elapsed_ms: u64) -> Ended<PathBuf> {
        let (last, is_new) = (self.latest.get(&job.name).cloned(), state == State::Started);
        let attempt = last.as_ref().map_or(0, |it| it.attempt) + u32::from(is_new);
        if let Some(last) = last.filter(|it| is_new && !matches!(it.state, State::Discarded(_))) {
            self.append(Record {
                state: State::Discarded("it did not complete".to_owned()),
                ..last
            })?;
        }
        self.append(Record {
            job: job.name.clone(),
            fingerprint: job.fingerprint(),
            attempt,
            state,
            elapsed_ms,
        })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.latest.contains_key(name)
    }

    /// Fails if the batch has a run that is not among `jobs`, since leaving it out could hide a failure.
    pub(super) fn check_all_among(&self, jobs: &[Job]) -> Ended<()> {
        let mut others = self
            .latest
            .keys()
            .filter(|name| !jobs.iter().any(|it| it.name == **name));
        others.next().map_or(Ok(()), |name| {
            let root = self.root.display();
            fail(
                Exit::Usage,
                format!("this command does not ask for {name} in {root}; --resume can only add runs"),
            )
        })
    }

    /// Records that the command asks for `jobs`. Fails if an earlier command in this directory asked for another job.
    pub(super) fn request(&self, jobs: &[Job]) -> Ended<()> {
        let (path, draft) = (self.root.join(REQUESTED), self.root.join(format!("{REQUESTED}.new")));
        // The file is written before the first run starts.
        if path.exists() || !self.latest.is_empty() {
            check_requested(&self.root, jobs)?;
        }
        fs::write(
            &draft,
            Vec::from_iter(jobs.iter().map(|it| it.name.as_str())).join("\n"),
        )
        .and_then(|()| fs::rename(&draft, &path))
        .or_fail_to(format!("write {}", path.display()), Exit::Internal)
    }

    /// Counts the last attempt at `job`, if the batch died before it judged that attempt.
    pub(super) fn count_if_unjudged(&mut self, job: &Job) -> Ended<()> {
        match self.latest.get(&job.name).is_some_and(|it| it.state == State::Started) {
            true => self.record(job, State::Counted, self.elapsed_ms()).map(drop),
            false => Ok(()),
        }
    }

    pub(super) fn elapsed_ms(&self) -> u64 {
        self.latest.values().map(|it| it.elapsed_ms).max().unwrap_or(0)
    }

    /// Returns the earlier result of `job`, if it counts. Fails if the job has changed since.
    pub(super) fn outcome(&self, job: &Job) -> Ended<Option<Outcome>> {
        let Some(record) = self.latest.get(&job.name) else {
            return Ok(None);
        };
        let dir = self.root.join(record.dir());
        if record.fingerprint != job.fingerprint() {
            let (dir, path) = (dir.display(), &job.path);
            return fail(
                Exit::Usage,
                format!("{dir} ran another text than {path} has now; name a new directory with --out"),
            );
        }
        match (&record.state, Outcome::read(job, &dir)) {
            (_, Some(failed)) if failed.has_failed() => Ok(Some(failed)),
            (State::Abandoned(code, why), _) => {
                let exit = Exit::from_code(*code).unwrap_or(Exit::Internal);
                Ok(Some(Outcome {
                    is_reused: true,
                    ..Outcome::abandoned(job.clone(), dir, exit, why.clone())
                }))
            }
            // A new attempt could pass where the lost one had failed.
            (State::Counted, None) => fail(
                Exit::Usage,
                format!(
                    "the run.json in {} is missing or damaged; restore it with `firedrill report`, or name a new directory",
                    dir.display()
                ),
            ),
            // If the batch died before it judged the attempt, a crash or an outage without an end still stands.
            (state, outcome) => Ok(outcome.filter(|it| *state == State::Counted || !it.may_be_replaced())),
        }
    }

    /// Returns the exit code and the directory of each run that failed. A run that crashed or hung counts as inconclusive.
    pub(super) fn failures(&self) -> impl Iterator<Item = (Exit, PathBuf)> {
        self.latest.values().filter_map(|record| {
            let dir = self.root.join(record.dir());
            match (&record.state, Outcome::read(&Job::default(), &dir)) {
                (_, Some(run)) if run.has_failed() => Some((run.exit, dir)),
                (State::Abandoned(..), _) | (State::Counted, None) => Some((Exit::Inconclusive, dir)),
                (_, run) => (!run?.may_be_replaced()).then_some((Exit::Inconclusive, dir)),
            }
        })
    }

    /// Copies the runs of the batch in `shard`. Each must be among `jobs` and new, so that no failure is left out.
    pub(super) fn merge(&mut self, shard: &Path, jobs: &[Job]) -> Ended<()> {
        let (records, _) = read(shard, Some(&self.header))?;
        for record in &records {
            if let State::Discarded(why) = &record.state {
                self.discarded
                    .insert(shard.join(record.dir()).display().to_string(), why.clone());
            }
        }
        for record in BTreeMap::from_iter(records.into_iter().map(|it| (it.job.clone(), it))).into_values() {
            let from = shard.join(record.dir());
            let shown = from.display();
            if !jobs.iter().any(|it| it.name == record.job) {
                return fail(
                    Exit::Usage,
                    format!("this command does not ask for {shown}; use the options that the shards had"),
                );
            } else if self.has(&record.job) {
                return fail(Exit::Usage, format!("{shown} is in two shards; name each shard once"));
            } else if from.is_dir() {
                copy_run(&from, &self.root.join(record.dir())).or_fail_to(format!("copy {shown}"), Exit::Internal)?;
            }
            self.append(record)?;
        }
        Ok(())
    }
}

/// Fails if the command that made the batch in `root` asked for a job that is not among `jobs`, or if the record of that command is
/// gone. Without this check, a run that never started could be left out.
pub(crate) fn check_requested(root: &Path, jobs: &[Job]) -> Ended<()> {
    let (path, root) = (root.join(REQUESTED), root.display());
    let action = format!("read {}, which lists the runs of a batch", path.display());
    let earlier = fs::read_to_string(&path).or_fail_to(action, Exit::Usage)?;
    let names = BTreeSet::from_iter(jobs.iter().map(|it| it.name.as_str()));
    earlier.lines().find(|it| !names.contains(it)).map_or(Ok(()), |name| {
        let help = "use the options that it had, or name a new directory";
        fail(
            Exit::Usage,
            format!("this command does not ask for {name}, but the one in {root} did; {help}"),
        )
    })
}

/// Prevents a resumption of the batch that holds `run`, until the returned file is closed. A worker outlives a batch that is
/// killed, and may still record a failure.
pub(super) fn prevent_resumption(run: &Path) -> Option<File> {
    let root = File::open(run.ancestors().find(|it| it.join(FILE_NAME).is_file())?).ok()?;
    root.try_lock_shared().ok().map(|()| root)
}

/// Returns the directories of the runs that count for the batch in `root`.
pub(crate) fn counted_runs(root: &Path) -> Ended<Vec<PathBuf>> {
    let records = read(root, None)?.0.into_iter();
    let latest = BTreeMap::from_iter(records.map(|it| (it.job.clone(), it))).into_values();
    let counted = latest.filter(|it| it.state == State::Counted);
    Ok(counted.map(|it| root.join(it.dir())).collect())
}

/// Returns the records in `root`, and the length of the file without a last line that a crash has torn. Fails if the batch has
/// another `header` than the one given.
fn read(root: &Path, header: Option<&str>) -> Ended<(Vec<Record>, u64)> {
    let path = root.join(FILE_NAME);
    let mut bytes = fs::read(&path).or_fail_to(format!("read {}", path.display()), Exit::Usage)?;
    bytes.truncate(bytes.iter().rposition(|it| *it == b'\n').map_or(0, |last| last + 1));
    let text = String::from_utf8_lossy(&bytes);
    let found = text.lines().next().unwrap_or_default();
    if let Some(header) = header.filter(|it| *it != found) {
        let root = root.display();
        return fail(
            Exit::Usage,
            format!(
                "{root} holds another batch; repeat the command that started it\n  there: {found:.200}\n  now:   {header}"
            ),
        );
    }
    let parse = |(number, line): (u32, &str)| {
        serde_json::from_str(line).or_fail_to(format!("read {}:{number}", path.display()), Exit::Usage)
    };
    Ok((
        (1..).zip(text.lines()).skip(1).map(parse).collect::<Ended<_>>()?,
        bytes.len() as u64,
    ))
}

/// Copies a run's directory, without links and the nodes' data.
fn copy_run(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (kind, name) = (entry.file_type()?, entry.file_name());
        if kind.is_file() {
            fs::copy(entry.path(), to.join(name))?;
        } else if kind.is_dir() && name != firedrill::controller::NODE_DATA {
            copy_run(&entry.path(), &to.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_that_lost_its_list_of_runs_cannot_be_narrowed() {
        let jobs = ["x/1", "x/2"].map(|name| Job {
            name: name.to_owned(),
            ..Job::default()
        });
        let root = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(root.path(), "run", false).unwrap();
        journal.request(&jobs).unwrap();
        journal.record(&jobs[0], State::Started, 0).unwrap();
        journal.request(&jobs).unwrap();
        assert!(journal.request(&jobs[..1]).is_err());
        fs::remove_file(root.path().join(REQUESTED)).unwrap();
        assert!(journal.request(&jobs[..1]).is_err());
        assert!(check_requested(root.path(), &jobs[..1]).is_err());
    }

    #[test]
    fn only_counted_runs_and_failures_are_reused() {
        for (exit, state, expected) in [
            (Exit::Pass, Some(State::Counted), Some(Exit::Pass)),
            (Exit::Pass, Some(State::Discarded(String::new())), None),
            (Exit::Pass, None, None),
            (Exit::Interrupted, None, None),
            (Exit::Budget, None, Some(Exit::Budget)),
            (Exit::HealFailed, None, Some(Exit::HealFailed)),
        ] {
            let (root, job) = (
                tempfile::tempdir().unwrap(),
                Job {
                    name: "x/7".to_owned(),
                    ..Job::default()
                },
            );
            let mut journal = Journal::open(root.path(), "run", false).unwrap();
            let dir = journal.record(&job, State::Started, 0).unwrap();
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("run.json"), crate::tests::run_json(exit, Vec::new())).unwrap();
            if let Some(state) = state {
                journal.record(&job, state, 0).unwrap();
            }
            journal.file.write_all(b"{\"torn").unwrap();
            assert!(Journal::open(root.path(), "run", true).is_err(), "it is in use");
            journal.file.unlock().unwrap();
            let worker = prevent_resumption(&dir).unwrap();
            assert!(Journal::open(root.path(), "run", true).is_err(), "a worker still runs");
            worker.unlock().unwrap();
            let mut journal = Journal::open(root.path(), "run", true).unwrap();
            assert_eq!(journal.outcome(&job).unwrap().map(|it| it.exit), expected);
            assert_eq!(
                journal.failures().next().is_some(),
                expected.is_some_and(|it| it != Exit::Pass)
            );
            assert!(
                journal
                    .outcome(&Job {
                        yaml: "changed".to_owned(),
                        ..job.clone()
                    })
                    .is_err()
            );
            if expected.is_none() {
                assert!(journal.record(&job, State::Started, 0).unwrap().ends_with("x/7-2"));
                assert!(
                    crate::check::find_runs(root.path()).is_err(),
                    "the first attempt must not count"
                );
            }
        }
    }
}
