//! Puts the lines of the nodes' logs on the run's clock.
//!
//! Every backend writes a node's output to a file. One thread follows those files, so a node never waits for the harness. A line gets
//! the time at which it was read, and the earliest time at which it may have been written.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    io::{self, Write as _},
    mem::MaybeUninit,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{ffi::OsStringExt as _, fs::FileExt as _, net::UnixStream},
    },
    path::PathBuf,
    thread::JoinHandle,
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RateLimit, RunClock, log_text},
    history::{Event, LogLine, Recorder},
    plan::{LogMilestone, LogMilestones},
};
use nix::poll::{PollFd, PollFlags, ppoll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::coalesce::{Burst, Coalescer, FLUSH_INTERVAL};

/// The pause after each read, in which more lines gather. It is also the error of a line's time.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// The most that is read of one file at a time, which allows 25 MB per second.
const READ_BYTES_MAX: usize = 256 << 10;
/// If more than this is unread, it is skipped, so that later lines get their right time.
const BACKLOG_BYTES_MAX: u64 = 8 << 20;
/// The rest of a longer line is ignored.
const LINE_BYTES_MAX: usize = 2048;
/// How many new templates of one shape count each second. A flood with a new name in each line must not crowd out other lines.
const NEW_TEMPLATES_PER_S: u32 = 20;

/// The text of a line, and the milestone that it matches.
type Line = (String, Option<LogMilestone>);

/// Turns the bytes of one log into events.
pub struct LogScanner {
    system: String,
    node: String,
    milestones: LogMilestones,
    recorder: Recorder,
    /// The start of a line whose end has not come yet.
    partial: Vec<u8>,
    /// By template. Milestones have their own limit, so that a flood of other lines cannot hold them back.
    lines: [Coalescer<(u64, Option<LogMilestone>), Line>; 2],
    /// By shape, which is a short hash of a template's first word and its number of words.
    new_templates: BTreeMap<u8, RateLimit>,
}

impl LogScanner {
    /// Creates a scanner for the log called `node`, with the milestones in the plan that `recorder` has begun with.
    #[must_use]
    pub fn of_run(system: &str, node: &str, recorder: &Recorder) -> Self {
        let planned = recorder
            .header()
            .and_then(|it| it.plan.systems.iter().find(|it| it.name == system));
        let milestones = planned.and_then(|it| serde::Deserialize::deserialize(&it.spec["milestones"]).ok());
        Self::new(system, node, milestones.unwrap_or_default(), recorder.clone())
    }

    fn new(system: &str, node: &str, milestones: LogMilestones, recorder: Recorder) -> Self {
        Self {
            system: system.to_owned(),
            node: node.to_owned(),
            milestones,
            recorder,
            partial: Vec::new(),
            lines: Default::default(),
            new_templates: BTreeMap::new(),
        }
    }

    /// Takes `bytes` that were written between `since` and `at`.
    pub fn scan(&mut self, mut bytes: &[u8], since: Nanos, at: Nanos) {
        while !bytes.is_empty() {
            let end = memchr::memchr(b'\n', bytes);
            let length = end.unwrap_or(bytes.len()).min(LINE_BYTES_MAX - self.partial.len());
            self.partial.extend_from_slice(&bytes[..length]);
            let Some(end) = end else { return };
            bytes = &bytes[end + 1..];
            let text = String::from_utf8_lossy(&self.partial).into_owned();
            self.partial.clear();
            if !text.trim().is_empty() {
                let milestone = self.milestones.find(&text);
                let mut key = (log_text::template_id(&text), milestone);
                if milestone.is_none() && !self.lines[0].knows(&key) {
                    let template = log_text::template(&text);
                    let mut words = template.split(' ');
                    let shape = log_text::template_id(words.next().unwrap_or_default())
                        .wrapping_add(words.count() as u64) as u8;
                    if !self
                        .new_templates
                        .entry(shape)
                        .or_default()
                        .admit(at, NEW_TEMPLATES_PER_S)
                    {
                        key.0 = shape.into();
                    }
                }
                let emit = &mut recorder_of(&self.recorder, &self.system, &self.node);
                self.lines[usize::from(milestone.is_some())].add(
                    key,
                    Burst::single(since, at, (text, milestone)),
                    emit,
                );
            }
        }
    }

    fn flush_if_due(&mut self, now: Nanos) {
        let emit = &mut recorder_of(&self.recorder, &self.system, &self.node);
        self.lines.iter_mut().for_each(|it| it.flush_if_due(now, emit));
    }
}

impl Drop for LogScanner {
    fn drop(&mut self) {
        let emit = &mut recorder_of(&self.recorder, &self.system, &self.node);
        self.lines.iter_mut().for_each(|it| it.finish(emit));
    }
}

fn recorder_of(recorder: &Recorder, system: &str, node: &str) -> impl FnMut(Burst<Line>) {
    move |Burst {
              since,
              at,
              count,
              value: (text, milestone),
          }| {
        recorder.record(Event::custom(LogLine {
            at,
            since,
            count,
            system: system.to_owned(),
            node: node.to_owned(),
            text: log_text::printable(&text),
            milestone,
        }));
    }
}

/// The logs of one system.
#[derive(Clone, Debug)]
pub struct LogDirectory {
    /// The system's name.
    pub system: String,
    /// The existing directory. Each file in it whose name ends with `.log` is followed.
    pub path: PathBuf,
    /// The patterns that its lines are matched against.
    pub milestones: LogMilestones,
    /// How long a line can take from the node to its file.
    pub delay: Duration,
}

/// Follows log files until it is dropped. Dropping it waits until the lines written so far are recorded.
#[derive(Debug)]
pub struct LogFollower {
    stop: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl LogFollower {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be started. Without inotify, for example beyond the user's limit, the thread polls the files.
    pub fn start(directories: Vec<LogDirectory>, recorder: Recorder, clock: RunClock) -> io::Result<Self> {
        let (stop, stopped) = UnixStream::pair()?;
        let mut follower = Follower {
            watch: Watch::of(&directories).ok(),
            directories,
            files: BTreeMap::new(),
            recorder,
            clock,
        };
        let thread = std::thread::Builder::new().name("logs".to_owned());
        let thread = Some(thread.spawn(move || follower.run(&stopped))?);
        Ok(Self { stop, thread })
    }
}

impl Drop for LogFollower {
    fn drop(&mut self) {
        let _ = self.stop.write(&[0]);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// A directory's index and a file's name.
type FileKey = (usize, OsString);

/// Tells which files were written.
struct Watch {
    inotify: OwnedFd,
    /// One for each directory.
    descriptors: Vec<i32>,
}

impl Watch {
    fn of(directories: &[LogDirectory]) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let watch = |it: &LogDirectory| inotify::add_watch(&inotify, &it.path, WatchFlags::MODIFY);
        let descriptors = directories.iter().map(watch).collect::<Result<_, _>>()?;
        Ok(Self { inotify, descriptors })
    }

    /// Returns the files that were written since the last call, or `None` if the kernel has dropped some of that information.
    fn written(&self) -> Option<BTreeSet<FileKey>> {
        let (mut buffer, mut written) = ([MaybeUninit::uninit(); 8192], BTreeSet::new());
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        while let Ok(event) = events.next() {
            let index = self.descriptors.iter().position(|it| *it == event.wd())?;
            written.insert((index, OsString::from_vec(event.file_name()?.to_bytes().to_vec())));
            // One read is enough. A busy log would otherwise keep this loop going.
            if events.is_buffer_empty() {
                break;
            }
        }
        Some(written)
    }
}

struct FollowedFile {
    file: File,
    offset: u64,
    /// If the last read did not reach the end, the earliest time at which the rest may have been written.
    behind_since: Option<Nanos>,
    scanner: LogScanner,
}

impl FollowedFile {
    /// Reads what has been written since `since`.
    fn read(&mut self, buffer: &mut [u8], since: Nanos, clock: RunClock) -> io::Result<()> {
        let (mut since, length) = (self.behind_since.take().unwrap_or(since), self.file.metadata()?.len());
        if length < self.offset {
            self.offset = 0;
        } else if length - self.offset > BACKLOG_BYTES_MAX {
            let note = format!(
                "\nfiredrill skipped {} bytes of this log, which grew too fast\n",
                length - self.offset
            );
            self.scanner.scan(note.as_bytes(), since, clock.now());
            (self.offset, since) = (length, clock.now().minus(READ_INTERVAL));
        }
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        self.scanner.scan(&buffer[..count], since, clock.now());
        self.behind_since = (count == buffer.len()).then_some(since);
        Ok(())
    }
}

struct Follower {
    directories: Vec<LogDirectory>,
    watch: Option<Watch>,
    files: BTreeMap<FileKey, FollowedFile>,
    recorder: Recorder,
    clock: RunClock,
}

impl Follower {
    fn run(&mut self, stopped: &UnixStream) {
        let (mut buffer, mut last_read) = (vec![0; READ_BYTES_MAX], Nanos(0));
        loop {
            let (is_stopped, since) = self.wait(stopped, last_read);
            last_read = self.clock.now();
            let written = self.watch.as_ref().filter(|_| !is_stopped).and_then(Watch::written);
            let mut written = written.unwrap_or_else(|| self.all_files());
            written.extend(
                self.files
                    .iter()
                    .filter(|it| it.1.behind_since.is_some())
                    .map(|it| it.0.clone()),
            );
            for key in written {
                let (since, clock) = (since.minus(self.directories[key.0].delay), self.clock);
                // A log that cannot be read explains nothing, but the run is still valid.
                let _ = self.file(key).map(|it| it.read(&mut buffer, since, clock));
            }
            self.files
                .values_mut()
                .for_each(|it| it.scanner.flush_if_due(last_read));
            if is_stopped {
                return;
            }
        }
    }

    /// Waits until there may be new lines. Returns whether to stop, and the earliest time at which those lines were written.
    fn wait(&self, stopped: &UnixStream, last_read: Nanos) -> (bool, Nanos) {
        let poll = |watch: Option<&Watch>, timeout: Option<Duration>| {
            let sources = [stopped.as_fd()].into_iter().chain(watch.map(|it| it.inotify.as_fd()));
            let mut sources = Vec::from_iter(sources.map(|it| PollFd::new(it, PollFlags::POLLIN)));
            let ready = ppoll(&mut sources, timeout.map(Into::into), None).unwrap_or(0);
            (sources[0].any() == Some(true), ready > 0)
        };
        poll(None, Some(READ_INTERVAL));
        let (is_stopped, is_written) = poll(self.watch.as_ref(), Some(Duration::ZERO));
        if is_written || self.watch.is_none() || self.files.values().any(|it| it.behind_since.is_some()) {
            return (is_stopped, last_read);
        }
        let mut scanners = self.files.values().flat_map(|it| &it.scanner.lines);
        let (is_stopped, _) = poll(
            self.watch.as_ref(),
            scanners.any(Coalescer::has_waiting).then_some(FLUSH_INTERVAL),
        );
        (is_stopped, self.clock.now().minus(READ_INTERVAL))
    }

    fn all_files(&self) -> BTreeSet<FileKey> {
        let entries = self.directories.iter().enumerate().flat_map(|(index, directory)| {
            let entries = directory.path.read_dir().into_iter().flatten().flatten();
            entries.map(move |it| (index, it.file_name()))
        });
        entries.collect()
    }

    fn file(&mut self, key: FileKey) -> Option<&mut FollowedFile> {
        if !self.files.contains_key(&key) {
            let (directory, node) = (&self.directories[key.0], key.1.to_str()?.strip_suffix(".log")?);
            let followed = FollowedFile {
                file: File::open(directory.path.join(&key.1)).ok()?,
                offset: 0,
                behind_since: None,
                scanner: LogScanner::new(
                    &directory.system,
                    node,
                    directory.milestones.clone(),
                    self.recorder.clone(),
                ),
            };
            self.files.insert(key.clone(), followed);
        }
        self.files.get_mut(&key)
    }
}
