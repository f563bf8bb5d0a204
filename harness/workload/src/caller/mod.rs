//! Operations that another program performs and reports: either a load on a fixed schedule, or single writes.
//!
//! The schedule is ours, so a caller that falls behind shows as lag, and one that omits an operation is noticed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{
        Class, Event, HarnessEvent, HarnessKind, ID_SET, LateAck, Operation, Outcome, ReadBack, ReadItem, Subject,
    },
};
use tokio::task::JoinSet;

use crate::{Progress, ReadBackSummary, Workload, WorkloadControl, WorkloadError, WorkloadStats, engine::Engine};

/// Ids are below this. It is added to them in the history if another load also writes, which keeps them readable.
pub const ID_LIMIT: u64 = 1_000_000_000_000_000_000;
/// Time for the caller to learn the schedule before the first operation is due.
const START_DELAY: Duration = Duration::from_millis(200);
/// How far the caller's estimate of the run clock may be off.
const CLOCK_ERROR_MAX: Duration = Duration::from_millis(100);
/// Interval at which due operations start to count as in flight.
const TICK: Duration = Duration::from_millis(50);
const IN_FLIGHT_MAX: usize = 100_000;
const OPERATIONS_MAX: usize = 10_000_000;
const ERROR_BYTES_MAX: usize = 200;

/// One operation as the caller reports it.
#[derive(Clone, Debug)]
pub struct CallerOperation {
    /// Its number in the schedule, or any unused id for a single write. From 1 to below [`ID_LIMIT`].
    pub id: u64,
    /// Its outcome.
    pub outcome: Outcome,
    /// When it was sent. A single write may omit it.
    pub sent: Option<Nanos>,
    /// When it ended. A single write may omit it.
    pub done: Option<Nanos>,
    /// A short error code, or empty.
    pub error: String,
}

/// When the operations of a caller's load are due.
#[derive(Clone, Copy, Debug)]
pub struct CallerSchedule {
    /// `put` or `request`.
    pub class: Class,
    /// When operation 1 is due.
    pub first: Nanos,
    /// Nanoseconds between operations; at least 1.
    pub interval_ns: u64,
}

impl CallerSchedule {
    fn due(&self, id: u64) -> Nanos {
        Nanos(self.first.0.saturating_add((id - 1).saturating_mul(self.interval_ns)))
    }

    fn last_due(&self, now: Nanos) -> u64 {
        let elapsed = now.0.checked_sub(self.first.0);
        elapsed.map_or(0, |elapsed| elapsed / self.interval_ns + 1)
    }
}

/// Why a report was rejected.
#[derive(Debug, thiserror::Error)]
pub enum CallerError {
    /// An operation is invalid.
    #[error("operation {id} {problem}; nothing in this request was recorded")]
    Operation {
        /// Its id.
        id: u64,
        /// What is wrong with it.
        problem: String,
    },
    /// The call is not possible at this point.
    #[error("{0}")]
    NotNow(&'static str),
}

/// Validates and records what a caller reports about one system.
#[derive(Debug)]
pub struct CallerLog {
    engine: Arc<Engine>,
    id_offset: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    schedule: Option<CallerSchedule>,
    /// The last scheduled operation, once the load has ended.
    last_id: Option<u64>,
    submitted: BTreeSet<u64>,
    /// Operations that are due and not submitted, among those up to `tracked`.
    in_flight: BTreeSet<u64>,
    tracked: u64,
    acknowledged: bool,
    closed: bool,
}

impl CallerLog {
    /// Creates a log. `shares_items` says whether another load writes items to the same system.
    pub fn new(engine: Arc<Engine>, shares_items: bool) -> Arc<Self> {
        Arc::new(Self {
            engine,
            id_offset: if shares_items { ID_LIMIT } else { 0 },
            state: Mutex::default(),
        })
    }

    /// Starts a schedule of `rate` operations per second, and returns it with the workload that tracks it.
    ///
    /// # Errors
    /// Fails if there is a schedule already, or single writes have been submitted.
    pub fn schedule(self: &Arc<Self>, class: Class, rate: u32) -> Result<(CallerSchedule, CallerLoad), CallerError> {
        let mut state = lock(&self.state);
        if state.schedule.is_some() || !state.submitted.is_empty() {
            return Err(CallerError::NotNow(
                "a load must start before any operation is submitted",
            ));
        }
        let schedule = CallerSchedule {
            class,
            first: self.engine.clock.now().plus(START_DELAY),
            interval_ns: (1_000_000_000 / u64::from(rate.max(1))).max(1),
        };
        state.schedule = Some(schedule);
        let (log, tracker) = (Arc::clone(self), JoinSet::new());
        Ok((schedule, CallerLoad { log, tracker }))
    }

    /// Returns whether the operations are writes.
    pub fn holds_writes(&self) -> bool {
        lock(&self.state).schedule.is_none_or(|it| it.class != Class::Request)
    }

    /// Returns the id of the last scheduled operation, or 0 unless a load has ended.
    pub fn last_id(&self) -> u64 {
        lock(&self.state).last_id.unwrap_or(0)
    }

    /// Records all of `operations`, or none.
    ///
    /// # Errors
    /// Fails if one is invalid or the log is closed.
    pub fn submit(&self, operations: &[CallerOperation]) -> Result<(), CallerError> {
        let (mut state, now) = (lock(&self.state), self.engine.clock.now());
        if state.closed {
            return Err(CallerError::NotNow("the run is finishing"));
        }
        if state.submitted.len() + operations.len() > OPERATIONS_MAX {
            return Err(CallerError::NotNow("a run holds at most ten million operations"));
        }
        let mut valid = BTreeMap::new();
        for reported in operations {
            let id = reported.id;
            let operation = match state.submitted.contains(&id) || valid.contains_key(&id) {
                true => Err("was submitted before".to_owned()),
                false => self.to_operation(reported, state.schedule, now),
            };
            valid.insert(id, operation.map_err(|problem| CallerError::Operation { id, problem })?);
        }
        for (id, it) in valid {
            state.submitted.insert(id);
            state.acknowledged |= it.outcome == Outcome::Ok;
            if state.in_flight.remove(&id) {
                self.engine.unfinished().close(it.class, it.intended);
            }
            self.engine.recorder.record(Event::Op(it));
        }
        Ok(())
    }

    /// Records that writes which were submitted as unknown have been acknowledged since.
    ///
    /// # Errors
    /// Fails without recording anything if an id was not submitted or the log is closed.
    pub fn acknowledge_late(&self, ids: &[u64]) -> Result<(), CallerError> {
        let (mut state, at) = (lock(&self.state), self.engine.clock.now());
        if state.closed {
            return Err(CallerError::NotNow("the run is finishing"));
        }
        if let Some(&id) = ids.iter().find(|id| !state.submitted.contains(id)) {
            let problem = "is listed as acknowledged late, but was never submitted".to_owned();
            return Err(CallerError::Operation { id, problem });
        }
        for id in ids {
            let (system, item) = (self.engine.system.clone(), id + self.id_offset);
            self.engine.recorder.record(Event::custom(LateAck { system, at, item }));
            state.acknowledged = true;
        }
        Ok(())
    }

    fn to_operation(
        &self,
        reported: &CallerOperation,
        schedule: Option<CallerSchedule>,
        now: Nanos,
    ) -> Result<Operation, String> {
        if !(1..ID_LIMIT).contains(&reported.id) {
            return Err(format!("needs an id from 1 to {}", ID_LIMIT - 1));
        }
        if reported.error.len() > ERROR_BYTES_MAX {
            return Err(format!("has an error of more than {ERROR_BYTES_MAX} bytes"));
        }
        if schedule.is_some() && reported.sent.and(reported.done).is_none() {
            return Err("belongs to a load, so it needs the times at which it was sent and ended".to_owned());
        }
        let done = reported.done.unwrap_or(now);
        let sent = reported.sent.unwrap_or(done);
        let due = schedule.map_or(sent, |schedule| schedule.due(reported.id));
        if done < sent || done > now.plus(CLOCK_ERROR_MAX) || due > sent.plus(CLOCK_ERROR_MAX) {
            return Err(format!(
                "was due at {}, sent at {} and ended at {}, but it is now {}; use nanoseconds on the run's clock",
                due.0, sent.0, done.0, now.0
            ));
        }
        let (id, class) = (
            reported.id + self.id_offset,
            schedule.map_or(Class::Write, |it| it.class),
        );
        let item = Subject::Item {
            item: id,
            log: ID_SET.to_owned(),
            author: 0,
            recipients: Vec::new(),
            group: false,
            client_id: reported.id,
            hash: 0,
            position: None,
            repeated: None,
        };
        // Shift an early operation as a whole, which keeps its latency.
        let early = due.since(sent);
        Ok(Operation {
            id,
            attempt: 1,
            last: true,
            system: self.engine.system.clone(),
            session: 0,
            class,
            shard: String::new(),
            groups: BTreeMap::new(),
            probe: false,
            traced: false,
            intended: due,
            sent: sent.plus(early),
            done: done.plus(early),
            outcome: reported.outcome,
            node: None,
            answered_by: None,
            // The prefix keeps a caller's code from being read as an application error, which counts as served.
            error: (reported.outcome != Outcome::Ok).then(|| format!("caller: {}", reported.error)),
            subject: if class == Class::Request {
                Subject::Nothing
            } else {
                item
            },
        })
    }

    /// Accepts no further operations. Records the ids that the caller read back, and what is missing for a verdict.
    /// `is_only_evidence` says that the run has no load of its own.
    pub fn close(&self, read_back: Option<&[u64]>, is_only_evidence: bool) {
        let (mut state, now) = (lock(&self.state), self.engine.clock.now());
        state.closed = true;
        if let Some(ids) = read_back {
            let mut ids = ids.to_vec();
            // An unknown id ahead of all others would be taken for data from before the run.
            ids.sort_by_key(|id| !state.submitted.contains(id));
            let to_item = |(position, id): (u64, u64)| ReadItem {
                position,
                author: 0,
                item: Some(id.saturating_add(self.id_offset)),
                hash: 0,
            };
            self.engine.recorder.record(Event::Read(ReadBack {
                began: now,
                ended: now,
                system: self.engine.system.clone(),
                log: ID_SET.to_owned(),
                complete: true,
                after: None,
                items: (1..).zip(ids).map(to_item).collect(),
                changes: Vec::new(),
            }));
        }
        let last_id = state.last_id.unwrap_or(0);
        let missing = last_id - state.submitted.range(..=last_id).count() as u64;
        let text = if missing > 0 {
            format!("the caller did not submit {missing} of its {last_id} scheduled operations")
        } else if is_only_evidence && !state.acknowledged {
            "nothing was tested: the cluster had no load, and the caller submitted no successful operation".to_owned()
        } else {
            return;
        };
        let (at, kind) = (now, HarnessKind::MissingRecords);
        let recorder = &self.engine.recorder;
        recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
    }

    /// Counts newly due operations as in flight, so that a system that hangs does not look healthy.
    fn track_due(&self) {
        let mut state = lock(&self.state);
        let Some(schedule) = state.schedule else { return };
        let last_due = schedule.last_due(self.engine.clock.now());
        for id in state.tracked + 1..=last_due {
            if !state.submitted.contains(&id) && state.in_flight.len() < IN_FLIGHT_MAX {
                state.in_flight.insert(id);
                self.engine.unfinished().open(schedule.class, schedule.due(id));
            }
        }
        state.tracked = last_due;
    }
}

/// The controller's view of a load that the caller sends.
#[derive(Debug)]
pub struct CallerLoad {
    log: Arc<CallerLog>,
    tracker: JoinSet<()>,
}

#[async_trait::async_trait]
impl Workload for CallerLoad {
    async fn prepare(&mut self) -> Result<(), WorkloadError> {
        Ok(())
    }

    async fn start(&mut self) -> Result<(), WorkloadError> {
        let log = Arc::clone(&self.log);
        self.tracker.spawn(async move {
            loop {
                log.track_due();
                log.engine.clock.sleep(TICK).await;
            }
        });
        Ok(())
    }

    fn progress(&self) -> Progress {
        self.stats().progress()
    }

    fn stats(&self) -> WorkloadStats {
        self.log.engine.stats()
    }

    fn control(&self) -> Arc<WorkloadControl> {
        Arc::default()
    }

    async fn stop_sending(&mut self) {
        self.tracker.abort_all();
        let (mut state, now) = (lock(&self.log.state), self.log.engine.clock.now());
        state.last_id = state.schedule.map(|schedule| schedule.last_due(now));
    }

    fn pending(&self) -> u64 {
        0
    }

    async fn drain(&mut self, _timeout: Duration) -> bool {
        true
    }

    // Only a write with an unknown outcome can land late, and the checks accept it either way.
    async fn fence(&mut self) -> Result<(), WorkloadError> {
        Ok(())
    }

    async fn read_back(&mut self) -> ReadBackSummary {
        ReadBackSummary::default()
    }

    async fn shut_down(&mut self) {
        self.tracker.abort_all();
    }
}

#[cfg(test)]
mod tests;
