//! Executes and records attempts, with retries. Workload operations go through it, so every attempt is recorded.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RngStreams, RunClock, lock},
    history::{
        Class, ErrorCode, Event, HarnessEvent, HarnessKind, Header, Operation, Outcome, Recorder, Subject, TraceIds,
        is_application_error,
    },
};
use tokio::sync::watch;

use crate::{
    balancer::Route,
    client::{AttemptResult, CallFailure},
    control::WorkloadControl,
    retry::{RETRY_AFTER_MAX, RetryBudget, back_off},
    spec::{LoadSpec, RetrySpec},
    stats::{Unfinished, WorkloadStats},
    trace_context::{ATTEMPT, Sampler},
    user_tracker::UserTracker,
};

/// The full text of each error is recorded at most this often.
const ERROR_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum errors whose full text is recorded in that time.
const ERROR_SAMPLES_MAX: usize = 16;

/// A scheduled operation.
#[derive(Clone, Debug)]
pub struct Intent {
    /// Its ID, from [`Engine::next_id`].
    pub id: u64,
    /// The session that sends it.
    pub session: u64,
    /// Its class.
    pub class: Class,
    /// The shard that it depends on; empty if unknown.
    pub shard: String,
    /// The labels of its client group.
    pub groups: BTreeMap<String, String>,
    /// Whether a probe sends it.
    pub probe: bool,
    /// When it is scheduled.
    pub intended: Nanos,
    /// The details that checkers need, as far as they are known before the response.
    pub subject: Subject,
}

/// The timeout and retry policy of an operation.
#[derive(Clone, Debug)]
pub struct AttemptPolicy {
    /// The number of attempts and the backoff between them.
    pub retry: RetrySpec,
    /// Timeout for one attempt, after which its outcome is unknown.
    pub timeout: Duration,
    /// `None` if only the number of attempts limits retries.
    pub budget: Option<Arc<Mutex<RetryBudget>>>,
}

impl AttemptPolicy {
    /// Returns the policy of a load that starts at `now`, with a retry budget of its own.
    #[must_use]
    pub fn of(load: &LoadSpec, now: Nanos) -> Self {
        Self {
            retry: load.retry,
            timeout: Duration::from_millis(load.op_timeout_ms),
            budget: Some(Arc::new(Mutex::new(RetryBudget::new(load.retry, now)))),
        }
    }
}

/// A response that can add its details to the operation's recorded subject.
pub trait Response {
    /// Adds the details. By default there are none.
    fn update_subject(&self, _subject: &mut Subject) {}
}

impl Response for () {}

/// Lists are recorded as separate events.
impl<T> Response for Vec<T> {}

/// The position of an item in its log.
impl Response for Option<u64> {
    fn update_subject(&self, subject: &mut Subject) {
        if let Subject::Item { position, .. } = subject {
            *position = *self;
        }
    }
}

/// State shared by all operations of one workload.
#[derive(Debug)]
pub struct Engine {
    /// The system's name.
    pub system: String,
    /// Records the history.
    pub recorder: Recorder,
    /// The run's clock.
    pub clock: RunClock,
    /// The run's seeded random streams.
    pub streams: RngStreams,
    unfinished: Arc<Mutex<Unfinished>>,
    /// Receives the faults that act on the load and its clients.
    pub control: Arc<WorkloadControl>,
    tracker: OnceLock<Arc<dyn UserTracker>>,
    next_id: AtomicU64,
    /// Attempts without an outcome yet. Any that never get one are recorded as unknown.
    open: Mutex<BTreeMap<(u64, u32), Operation>>,
    in_flight: watch::Sender<u64>,
    stopping: AtomicBool,
    trace_ids: TraceIds,
    sampler: Mutex<Sampler>,
    /// When a sample of each error was last recorded.
    error_samples: Mutex<BTreeMap<String, Nanos>>,
}

/// Counts one operation as in flight until dropped.
pub struct InFlightGuard(Arc<Engine>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.in_flight.send_if_modified(|count| {
            *count -= 1;
            *count == 0 && self.0.in_flight.receiver_count() > 0
        });
    }
}

/// Counts one operation as unfinished until dropped, including on cancellation.
struct UnfinishedGuard<'a> {
    engine: &'a Engine,
    class: Class,
    intended: Nanos,
}

impl<'a> UnfinishedGuard<'a> {
    fn open(engine: &'a Engine, intent: &Intent) -> Self {
        engine.unfinished().open(intent.class, intent.intended);
        Self {
            engine,
            class: intent.class,
            intended: intent.intended,
        }
    }
}

impl Drop for UnfinishedGuard<'_> {
    fn drop(&mut self) {
        self.engine.unfinished().close(self.class, self.intended);
    }
}

impl Engine {
    /// Creates an engine. `number` is the system's index in the run, which keeps operation IDs distinct.
    pub fn new(system: &str, number: u16, recorder: Recorder, clock: RunClock, streams: RngStreams) -> Arc<Self> {
        Arc::new(Self {
            system: system.to_owned(),
            trace_ids: TraceIds::of(recorder.header().unwrap_or(&Header::default())),
            sampler: Mutex::default(),
            error_samples: Mutex::default(),
            recorder,
            clock,
            streams,
            unfinished: Arc::default(),
            control: Arc::default(),
            tracker: OnceLock::new(),
            next_id: AtomicU64::new((u64::from(number) << 48) + 1),
            open: Mutex::default(),
            in_flight: watch::Sender::new(0),
            stopping: AtomicBool::new(false),
        })
    }

    /// Returns a new operation ID.
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a warning to the run's summary.
    pub(crate) fn warn(&self, text: String) {
        let (at, kind) = (self.clock.now(), HarnessKind::Unconfirmed);
        self.recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
    }

    /// Returns a handle to the live statistics.
    pub fn stats(&self) -> WorkloadStats {
        WorkloadStats::new(&self.system, Arc::clone(&self.unfinished), self.clock)
    }

    /// Reports the users' operations to `tracker` from now on. Only the first call has an effect.
    pub fn track_users(&self, tracker: Arc<dyn UserTracker>) {
        self.tracker.get_or_init(|| tracker);
    }

    pub(crate) fn unfinished(&self) -> MutexGuard<'_, Unfinished> {
        lock(&self.unfinished)
    }

    /// Admits a scheduled operation. Records it as shed instead if `max` are in flight, or if the generator is
    /// overloaded. A probe is never shed.
    pub fn admit(self: &Arc<Self>, intent: &Intent, max: u64) -> Option<InFlightGuard> {
        let code = if intent.probe {
            return Some(self.enter());
        } else if self.control.is_overloaded() {
            ErrorCode::BehindSchedule
        } else if *self.in_flight.borrow() >= max {
            ErrorCode::InFlightMax
        } else {
            return Some(self.enter());
        };
        let now = self.clock.now();
        let mut operation = self.operation(intent, 1, now);
        (operation.outcome, operation.error, operation.last) = (Outcome::Shed, Some(code.to_string()), true);

        self.recorder.record(Event::Op(operation));
        None
    }

    /// Counts work that is never shed as in flight.
    pub fn enter(self: &Arc<Self>) -> InFlightGuard {
        // Only the return to zero is waited for.
        self.in_flight.send_if_modified(|count| {
            *count += 1;
            false
        });
        InFlightGuard(Arc::clone(self))
    }

    /// Disables retries, so that each operation's current attempt is its last.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Waits until no operation is in flight.
    pub async fn idle(&self) {
        let mut in_flight = self.in_flight.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _idle = in_flight.wait_for(|count| *count == 0).await;
    }

    /// Runs an operation, retrying according to `policy`. Each attempt is recorded when it ends.
    ///
    /// # Errors
    /// Returns the failure of the last attempt.
    pub async fn perform<A, C, F>(&self, intent: &Intent, policy: &AttemptPolicy, call: C) -> Result<A, CallFailure>
    where
        A: Response,
        C: Fn() -> F,
        F: Future<Output = AttemptResult<A>>,
    {
        self.perform_routed(intent, policy, &Route::default(), true, call).await
    }

    /// Like [`Engine::perform`], and records the node that `call` sets in `route`. Unless the operation is `idempotent`, it
    /// is retried only after an attempt that certainly had no effect.
    pub(crate) async fn perform_routed<A, C, F>(
        &self,
        intent: &Intent,
        policy: &AttemptPolicy,
        route: &Route,
        idempotent: bool,
        call: C,
    ) -> Result<A, CallFailure>
    where
        A: Response,
        C: Fn() -> F,
        F: Future<Output = AttemptResult<A>>,
    {
        if let Some(budget) = &policy.budget {
            lock(budget).earn();
        }
        let _open = UnfinishedGuard::open(self, intent);
        let tracker = self.tracker_of(intent);
        if let Some(tracker) = tracker {
            Arc::clone(tracker).started(intent.session, intent.intended, self.clock);
        }
        let (mut attempt, mut traced) = (1, false);
        loop {
            traced = traced || (!intent.probe && lock(&self.sampler).sample(intent.class, attempt, self.clock.now()));
            let mut operation = self.operation(intent, attempt, self.clock.now());
            let mut context = self.trace_ids.operation(intent.id, attempt.into());
            (operation.traced, context.sampled) = (traced, traced);
            lock(&self.open).insert((intent.id, attempt), operation);
            let answer = tokio::time::timeout(policy.timeout, ATTEMPT.scope(context, async { call().await }));
            let timed_out = |_| AttemptResult::failed(CallFailure::unknown(route.take_timeout_reason()));
            let attempt_result = answer.await.unwrap_or_else(timed_out);
            let wait = match &attempt_result.result {
                Err(failure) if idempotent || failure.definitely_failed => {
                    self.retry_delay(intent, policy, attempt + 1, failure)
                }
                _ => None,
            };
            let (node, sent) = route.end_attempt();
            // If it is missing, it was abandoned and has been recorded as unknown.
            let open = lock(&self.open).remove(&(intent.id, attempt));
            if let Some(mut operation) = open {
                (operation.node, operation.sent) = (node, sent.unwrap_or(operation.sent));
                self.ended(operation, &attempt_result, wait.is_none());
            }
            match (attempt_result.result, wait) {
                (Err(_), Some(wait)) => self.clock.sleep(wait).await,
                (result, _) => {
                    if let Some(tracker) = tracker.filter(|_| is_served(&result)) {
                        tracker.served(intent.session, self.clock.now());
                    }
                    return result;
                }
            }
            attempt += 1;
        }
    }

    /// Returns the tracker, if there is one and a user waits for this operation.
    fn tracker_of(&self, intent: &Intent) -> Option<&Arc<dyn UserTracker>> {
        let tracker = self.tracker.get();
        tracker.filter(|_| !intent.probe && intent.class.is_load(intent.session))
    }

    /// Returns whether the operation's user has stopped using the system, so that it must not be sent.
    pub fn user_has_left(&self, intent: &Intent) -> bool {
        self.tracker_of(intent)
            .is_some_and(|tracker| tracker.has_left(intent.session))
    }

    /// Returns the delay before `attempt`, or `None` if the operation is not to be retried.
    fn retry_delay(
        &self,
        intent: &Intent,
        policy: &AttemptPolicy,
        attempt: u32,
        failure: &CallFailure,
    ) -> Option<Duration> {
        if intent.probe || !failure.retryable || attempt > policy.retry.attempts || self.is_stopping() {
            return None;
        }
        if let Some(budget) = &policy.budget
            && !lock(budget).spend(self.clock.now())
        {
            return None;
        }
        let retry_after = failure.retry_after.map(|wait| wait.min(RETRY_AFTER_MAX));
        let mut rng = self.streams.stream(&format!("retry {} {attempt}", intent.id));
        Some(back_off(&policy.retry, attempt, retry_after, &mut rng))
    }

    fn ended<A: Response>(&self, mut operation: Operation, attempt_result: &AttemptResult<A>, last: bool) {
        operation.done = self.clock.now();
        operation.last = last;
        operation.answered_by.clone_from(&attempt_result.answered_by);
        match &attempt_result.result {
            Ok(response) => {
                operation.outcome = Outcome::Ok;
                response.update_subject(&mut operation.subject);
            }
            Err(failure) => {
                operation.outcome = failure.outcome();
                operation.error = Some(failure.reason.clone());
                self.sample_error(failure, operation.done);
            }
        }
        self.recorder.record(Event::Op(operation));
    }

    /// Records the full text of an error, unless one with the same reason was recorded lately.
    fn sample_error(&self, failure: &CallFailure, at: Nanos) {
        let Some(detail) = &failure.detail else { return };
        let mut samples = lock(&self.error_samples);
        samples.retain(|_, last| at.since(*last) < ERROR_SAMPLE_INTERVAL);
        if samples.len() < ERROR_SAMPLES_MAX && !samples.contains_key(&failure.reason) {
            samples.insert(failure.reason.clone(), at);
            self.recorder
                .record(Event::custom(firedrill_core::history::ErrorSample {
                    at,
                    system: self.system.clone(),
                    error: failure.reason.clone(),
                    text: firedrill_core::base::log_text::printable(detail),
                }));
        }
    }

    /// Records all open attempts as unknown. Any that end later are not recorded again.
    pub fn abandon_open_attempts(&self) {
        let open = std::mem::take(&mut *lock(&self.open));
        for mut operation in open.into_values() {
            operation.done = self.clock.now();
            operation.last = true;
            operation.outcome = Outcome::Unknown;
            operation.error = Some("given up".to_owned());
            self.recorder.record(Event::Op(operation));
        }
    }

    /// Builds the record of an attempt that starts at `now`.
    fn operation(&self, intent: &Intent, attempt: u32, now: Nanos) -> Operation {
        Operation {
            id: intent.id,
            attempt,
            last: false,
            system: self.system.clone(),
            session: intent.session,
            class: intent.class,
            shard: intent.shard.clone(),
            groups: intent.groups.clone(),
            probe: intent.probe,
            traced: false,
            intended: intent.intended,
            sent: now,
            done: now,
            outcome: Outcome::Unknown,
            node: None,
            answered_by: None,
            error: None,
            subject: intent.subject.clone(),
        }
    }

    /// Records an attempt made outside the engine, such as a device resuming its stream.
    pub fn record_attempt(
        &self,
        intent: &Intent,
        attempt: u32,
        sent: Nanos,
        ended: Result<(), &CallFailure>,
        last: bool,
    ) {
        self.record_attempt_at(None, intent, attempt, sent, ended, last);
    }

    /// Like [`Engine::record_attempt`], with the node that the attempt was sent to.
    pub(crate) fn record_attempt_at(
        &self,
        node: Option<&str>,
        intent: &Intent,
        attempt: u32,
        sent: Nanos,
        ended: Result<(), &CallFailure>,
        last: bool,
    ) {
        let mut operation = self.operation(intent, attempt, sent);
        operation.node = node.map(str::to_owned);
        let attempt_result = AttemptResult {
            result: ended.map_err(Clone::clone),
            answered_by: None,
        };
        self.ended(operation, &attempt_result, last);
    }
}

/// Returns whether the operation was served. A refusal by an application rule counts as served.
fn is_served<A>(result: &Result<A, CallFailure>) -> bool {
    let decided = |failure: &CallFailure| failure.definitely_failed && is_application_error(Some(&failure.reason));
    result.as_ref().map_or_else(decided, |_| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn engine() -> (Arc<Engine>, Intent, AttemptPolicy) {
        let clock = RunClock::start_virtual();
        let recorder = Recorder::in_memory(Header::default());
        let engine = Engine::new("main", 1, recorder, clock, RngStreams::new(1));
        let intent = Intent {
            id: 1,
            session: 1,
            class: Class::Request,
            shard: String::new(),
            groups: BTreeMap::new(),
            probe: false,
            intended: clock.now(),
            subject: Subject::Nothing,
        };
        let policy = AttemptPolicy {
            retry: RetrySpec::default(),
            timeout: Duration::from_secs(60),
            budget: None,
        };
        (engine, intent, policy)
    }

    #[tokio::test(start_paused = true)]
    async fn retry_is_sampled_after_the_budget_for_first_attempts_is_spent() {
        let (engine, intent, policy) = engine();
        let seen = Mutex::new(Vec::new());
        for id in 1..=8 {
            let call = || async {
                let mut seen = lock(&seen);
                seen.push(crate::trace_context::current().unwrap());
                match seen.len() {
                    8 => AttemptResult::failed(CallFailure::refused("down")),
                    _ => AttemptResult::ok((), None),
                }
            };
            let intent = Intent { id, ..intent.clone() };
            engine.perform(&intent, &policy, call).await.unwrap();
        }
        let seen = lock(&seen);
        let sampled: Vec<_> = seen.iter().map(|context| u8::from(context.sampled)).collect();
        assert_eq!(sampled, [1, 1, 1, 1, 1, 0, 0, 0, 1]);
        assert_eq!(seen[8], engine.trace_ids.operation(8, 2));
        let events = engine.recorder.recorded().events;
        let traced = events
            .iter()
            .map(|it| u8::from(matches!(it, Event::Op(op) if op.traced)));
        assert_eq!(Vec::from_iter(traced), sampled);
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_operation_counts_until_cancelled() {
        let (engine, intent, policy) = engine();
        let clock = engine.clock;
        let success = || engine.stats().progress().classes.get(&Class::Request)?.success;
        tokio::select! {
            biased;
            _ = engine.perform(&intent, &policy, std::future::pending::<AttemptResult<()>>) => unreachable!(),
            () = async {
                clock.sleep(Duration::from_secs(2)).await;
                assert_eq!(success(), Some(0.0));
            } => {}
        }
        assert_eq!(success(), None);
    }
}
