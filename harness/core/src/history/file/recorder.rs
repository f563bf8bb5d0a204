//! Records the events of a run.
//!
//! [`Recorder::record`] appends to an in-memory log, and a dedicated thread writes that log to disk. Subscribers follow
//! the same log with a cursor, so all readers see one order and no caller waits for the disk. After
//! [`Recorder::release_written`], the log keeps only the events that the file or a subscriber still lacks.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use tokio::sync::watch;

use super::{
    reader::{HistoryError, RecordedHistory},
    writer::Writer,
};
use crate::{
    base::lock,
    history::{Event, HarnessEvent, HarnessKind, Header},
};

/// Maximum delay before an event can be read from the file.
const FLUSH_EVERY: Duration = Duration::from_secs(1);
/// The number of events written or returned per batch.
const BATCH: usize = 1024;

/// Memory limits for a recorder.
#[derive(Clone, Copy, Debug)]
pub struct RecorderLimits {
    /// Maximum estimated size of the events in memory, in bytes. Further events are dropped, which is recorded and
    /// makes the run inconclusive.
    pub bytes: usize,
}

impl Default for RecorderLimits {
    fn default() -> Self {
        Self { bytes: 2 << 30 }
    }
}

/// A handle for writing a run's history. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    shared: Arc<Shared>,
}

struct Shared {
    /// Set once. Events recorded earlier are buffered in memory.
    header: OnceLock<Header>,
    path: Option<PathBuf>,
    limits: RecorderLimits,
    state: Mutex<State>,
    wake_writer: Condvar,
    length_watch: watch::Sender<()>,
    timeline_watch: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// The events from index `released` on.
    events: VecDeque<Arc<Event>>,
    released: usize,
    may_release: bool,
    /// The index of the next event of each subscription.
    cursors: Vec<Weak<AtomicUsize>>,
    /// All events of the run's timeline. They are few, and never released.
    timeline: Vec<Arc<Event>>,
    length: usize,
    /// The writer does not pause until the file has this many events.
    urgent_length: usize,
    bytes: usize,
    dropped: u64,
    closed: bool,
    failed: Option<io::Error>,
    /// The file's writer, until the header is written.
    pending_writer: Option<Writer>,
    writer: Option<JoinHandle<()>>,
}

impl Recorder {
    /// Creates a recorder that writes the header and then the events to a new file at `path`.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created.
    pub fn create(path: &Path, header: Header, limits: RecorderLimits) -> Result<Self, HistoryError> {
        let recorder = Self::create_deferred(path, limits)?;
        recorder.begin(header)?;
        Ok(recorder)
    }

    /// Creates a recorder for a new file at `path` without a header. Events are buffered in memory until
    /// [`Recorder::begin`] supplies one.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created.
    pub fn create_deferred(path: &Path, limits: RecorderLimits) -> Result<Self, HistoryError> {
        let writer = Writer::create(path).map_err(|source| HistoryError::Io {
            path: path.to_owned(),
            source,
        })?;
        let recorder = Self::new(None, Some(path.to_owned()), limits);
        recorder.shared.lock().pending_writer = Some(writer);
        Ok(recorder)
    }

    /// Writes the header and starts writing events. Later calls do nothing.
    ///
    /// # Errors
    /// Fails if the header cannot be written.
    pub fn begin(&self, header: Header) -> Result<(), HistoryError> {
        let (Some(mut writer), Some(path)) = (self.shared.lock().pending_writer.take(), &self.shared.path) else {
            return Ok(());
        };
        let io = |source| HistoryError::Io {
            path: path.clone(),
            source,
        };
        let header = self.shared.header.get_or_init(|| header);
        writer.header(header).map_err(io)?;
        writer.flush().map_err(io)?;
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || write_all(&shared, writer))
            .map_err(io)?;
        self.shared.lock().writer = Some(thread);
        Ok(())
    }

    /// Returns the header, or `None` before [`Recorder::begin`].
    #[must_use]
    pub fn header(&self) -> Option<&Header> {
        self.shared.header.get()
    }

    /// Creates a recorder without a file.
    #[must_use]
    pub fn in_memory(header: Header) -> Self {
        Self::new(Some(header), None, RecorderLimits::default())
    }

    fn new(header: Option<Header>, path: Option<PathBuf>, limits: RecorderLimits) -> Self {
        Self {
            shared: Arc::new(Shared {
                header: header.map_or_else(OnceLock::new, OnceLock::from),
                path,
                limits,
                state: Mutex::default(),
                wake_writer: Condvar::new(),
                length_watch: watch::Sender::new(()),
                timeline_watch: watch::Sender::new(()),
            }),
        }
    }

    /// Appends an event without waiting for the disk. Does nothing after [`Recorder::finish`].
    pub fn record(&self, event: Event) {
        let bytes = estimate(&event);
        // A kill of the harness must not erase a failure, or a resumed batch would repeat the run.
        let is_urgent = matches!(event, Event::Process(_) | Event::Violation(_) | Event::Harness(_));
        let (length, extends_timeline) = {
            let mut state = self.shared.lock();
            let timeline = state.timeline.len();
            if state.closed {
                return;
            }
            if state.dropped > 0 || state.bytes + bytes > self.shared.limits.bytes {
                state.dropped += 1;
                if state.dropped > 1 {
                    return;
                }
                let text = format!(
                    "the history is full at {} MiB: further events are not recorded",
                    self.shared.limits.bytes >> 20
                );
                state.push(Event::Harness(HarnessEvent {
                    at: event.at(),
                    kind: HarnessKind::Failure,
                    text,
                }));
            } else {
                state.bytes += bytes;
                state.push(event);
            }
            if is_urgent {
                state.urgent_length = state.length;
            }
            (state.length, state.timeline.len() > timeline)
        };
        // The writer wakes on a timer, so notify it only for an urgent event or a full batch.
        if is_urgent || length.is_multiple_of(BATCH) {
            self.shared.wake_writer.notify_one();
        }
        // A notification costs more than the rest of this function, and most subscribers poll.
        if self.shared.length_watch.receiver_count() > 0 {
            self.shared.length_watch.send_replace(());
        }
        if extends_timeline {
            self.shared.timeline_watch.send_replace(());
        }
    }

    /// Frees the memory of events from now on, once they are in the file and every subscription has passed them.
    pub fn release_written(&self) {
        self.shared.lock().may_release = true;
    }

    /// Returns the phase, fault, migration, harness and violation events, starting at index `from` among those.
    #[must_use]
    pub fn timeline(&self, from: usize) -> Vec<Arc<Event>> {
        self.shared.lock().timeline.get(from..).unwrap_or_default().to_vec()
    }

    /// Returns a cursor that follows the [`Recorder::timeline`] from its start. It does not hold back any memory.
    #[must_use]
    pub fn follow_timeline(&self) -> Subscription {
        Subscription {
            changes: None,
            next: Arc::default(),
            is_timeline: true,
            recorder: self.clone(),
        }
    }

    /// Returns the number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.lock().length
    }

    /// Returns whether no event has been recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns up to `max` events starting at index `from`, or none if that one was released.
    #[must_use]
    pub fn slice(&self, from: usize, max: usize) -> Vec<Arc<Event>> {
        self.shared.lock().slice(from, max)
    }

    /// Returns a cursor that follows the log starting at index `from`, or at the first event that was not released.
    #[must_use]
    pub fn subscribe(&self, from: usize) -> Subscription {
        let mut state = self.shared.lock();
        let next = Arc::new(AtomicUsize::new(from.max(state.released)));
        state.cursors.push(Arc::downgrade(&next));
        Subscription {
            changes: None,
            next,
            is_timeline: false,
            recorder: self.clone(),
        }
    }

    /// Describes any failure so far: a disk error, or events dropped at the memory limit.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let state = self.shared.lock();
        if let Some(error) = &state.failed {
            return Some(format!("the history could not be written: {error}"));
        }
        (state.dropped > 0).then(|| format!("{} events were not recorded: the history is full", state.dropped))
    }

    /// Stops recording. On success, the file is complete and durable.
    ///
    /// # Errors
    /// Fails if the file could not be written. Subscriptions still receive the unwritten events.
    pub fn finish(&self) -> Result<(), HistoryError> {
        let thread = {
            let mut state = self.shared.lock();
            state.closed = true;
            state.writer.take()
        };
        self.shared.wake_writer.notify_all();
        self.shared.length_watch.send_modify(|_| {});
        self.shared.timeline_watch.send_modify(|_| {});
        let joined = thread.is_none_or(|thread| thread.join().is_ok());
        let failed = self.shared.lock().failed.take();
        match (failed, &self.shared.path) {
            (Some(source), Some(path)) => Err(HistoryError::Io {
                path: path.clone(),
                source,
            }),
            (None, Some(path)) if !joined => Err(HistoryError::Io {
                path: path.clone(),
                source: std::io::Error::other("the writer thread panicked, so the file is incomplete"),
            }),
            _ => Ok(()),
        }
    }

    /// Returns a copy of the events that were not released. The header is empty before [`Recorder::begin`].
    #[must_use]
    pub fn recorded(&self) -> RecordedHistory {
        let mut events = Vec::new();
        self.subscribe(0).drain(|event| events.push(event.clone()));
        RecordedHistory {
            header: self.shared.header.get().cloned().unwrap_or_default(),
            events,
            torn: None,
        }
    }
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder")
            .field("path", &self.shared.path)
            .field("events", &self.len())
            .finish_non_exhaustive()
    }
}

/// A cursor that follows a history as it is recorded.
#[derive(Debug)]
pub struct Subscription {
    recorder: Recorder,
    /// Set by the first wait, so that a cursor that is only drained causes no notifications.
    changes: Option<watch::Receiver<()>>,
    next: Arc<AtomicUsize>,
    is_timeline: bool,
}

impl Subscription {
    /// Waits for new events and returns up to 1024 of them, or `None` once the history has ended.
    pub async fn next(&mut self) -> Option<Vec<Arc<Event>>> {
        loop {
            self.changes().mark_unchanged();
            let (events, closed) = self.take();
            if !events.is_empty() {
                return Some(events);
            }
            if closed || self.changes().changed().await.is_err() {
                return None;
            }
        }
    }

    fn changes(&mut self) -> &mut watch::Receiver<()> {
        self.changes.get_or_insert_with(|| match self.is_timeline {
            true => self.recorder.shared.timeline_watch.subscribe(),
            false => self.recorder.shared.length_watch.subscribe(),
        })
    }

    /// Passes the events that were recorded before this call to `each`, and possibly some later ones.
    pub fn drain(&mut self, mut each: impl FnMut(&Event)) {
        let end = self.recorder.len();
        loop {
            let (events, _) = self.take();
            events.iter().for_each(|event| each(event));
            if events.is_empty() || self.next.load(Ordering::Relaxed) >= end {
                return;
            }
        }
    }

    /// Returns the next events, and whether the history has ended.
    fn take(&self) -> (Vec<Arc<Event>>, bool) {
        let (state, next) = (self.recorder.shared.lock(), self.next.load(Ordering::Relaxed));
        let events: Vec<_> = match self.is_timeline {
            true => state.timeline.iter().skip(next).take(BATCH).cloned().collect(),
            false => state.slice(next, BATCH),
        };
        self.next.store(next + events.len(), Ordering::Relaxed);
        (events, state.closed)
    }
}

impl Shared {
    /// Locks the state. Ignores poisoning so that a panic elsewhere does not lose the history.
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    fn push(&mut self, event: Event) {
        let event = Arc::new(event);
        if matches!(
            *event,
            Event::Phase(_) | Event::Fault(_) | Event::Migration(_) | Event::Harness(_) | Event::Violation(_)
        ) {
            self.timeline.push(Arc::clone(&event));
        }
        self.events.push_back(event);
        self.length += 1;
    }

    fn slice(&self, from: usize, max: usize) -> Vec<Arc<Event>> {
        let from = from.checked_sub(self.released).unwrap_or(usize::MAX);
        self.events.iter().skip(from).take(max).cloned().collect()
    }

    /// Removes the first `written` events, except those that a subscription has yet to see, and returns them.
    fn release(&mut self, written: usize) -> Vec<Arc<Event>> {
        self.cursors.retain(|cursor| cursor.strong_count() > 0);
        let cursors = self.cursors.iter().filter_map(Weak::upgrade);
        let until = cursors.map(|it| it.load(Ordering::Relaxed)).fold(written, usize::min);
        let count = if self.may_release { until - self.released } else { 0 };
        let released: Vec<_> = self.events.drain(..count).collect();
        self.released += count;
        self.bytes = self
            .bytes
            .saturating_sub(released.iter().map(|event| estimate(event)).sum());
        released
    }
}

/// Runs the writer thread. An error stops writing and is stored for [`Recorder::finish`], while recording continues in
/// memory.
fn write_all(shared: &Shared, mut writer: Writer) {
    let outcome = loop {
        match write_once(shared, &mut writer) {
            Ok(false) => {}
            Ok(true) => break writer.finish(),
            Err(error) => break Err(error),
        }
    };
    if let Err(error) = outcome {
        shared.lock().failed = Some(error);
    }
}

/// Writes a batch of pending events, then waits up to [`FLUSH_EVERY`] for more. Returns `true` once the history is closed and
/// fully written.
fn write_once(shared: &Shared, writer: &mut Writer) -> io::Result<bool> {
    loop {
        let (events, closed) = {
            let state = shared.lock();
            (state.slice(writer.written(), BATCH), state.closed)
        };
        if events.is_empty() {
            if closed {
                return Ok(true);
            }
            break;
        }
        for event in &events {
            writer.append(event)?;
        }
        // A simulation can record faster than this thread wakes, and would then never let it flush and release.
        if !closed {
            break;
        }
    }
    writer.flush()?;
    let seen = writer.written();
    // The events are freed outside the lock.
    let released = shared.lock().release(seen);
    drop(released);
    let state = shared.lock();
    let _waited = shared
        .wake_writer
        .wait_timeout_while(state, FLUSH_EVERY, |state| {
            !state.closed && state.urgent_length <= seen && state.length < seen + BATCH
        })
        .unwrap_or_else(PoisonError::into_inner);
    Ok(false)
}

/// Estimates the memory used by an event, in bytes.
fn estimate(event: &Event) -> usize {
    let heap = match event {
        Event::Op(op) => op.system.len() + op.shard.len() + op.groups.len() * 64 + 64,
        Event::Delivered(shown) => shown.system.len() + shown.log.len(),
        Event::Observed(seen) => seen
            .status
            .as_ref()
            .map_or(0, |s| s.groups.len() * 80 + s.gauges.len() * 64),
        Event::Read(read) => read.items.len() * 48 + read.changes.len() * 128,
        Event::Custom(custom) => custom.size_estimate(),
        _ => 128,
    };
    size_of::<Event>() + 32 + heap
}
