//! A client made of the caller's async closures.
//!
//! Each call is polled on a thread of its own, in a runtime that nothing else uses. A closure that blocks therefore
//! delays neither the schedule, nor its timeout, nor other calls, and its future need not be `Send`.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{Nanos, RunClock, panic_message},
    history::{Event, HarnessEvent, HarnessKind, LateAck, ReadItem, Recorder, RegisterReply},
};
use tokio::sync::{Semaphore, oneshot};

use crate::{
    ReadMode, Route, WorkloadError,
    client::{AttemptResult, CallFailure, OpClient, Put, RegisterRequest},
    dispatcher::Executor,
};

/// Maximum concurrent calls. Further ones wait, which counts as generator lag.
const THREADS_MAX: usize = 4096;
/// Maximum IDs in a read-back. More would not fit into one record of the history.
const IDS_MAX: usize = 1_000_000;
/// Maximum length of a recorded error, in characters.
const REASON_MAX: usize = 200;
/// Default timeout of one read-back.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The error of a closure. `?` converts any error to a failure with an unknown outcome: the operation may have taken
/// effect, or still may.
#[derive(Clone, Debug)]
pub struct Failure(CallFailure);

impl Failure {
    /// Creates a failure that did not and never will take effect, such as a refused connection. If the read-back
    /// returns the operation's ID anyway, the check `aborted-read` is violated.
    pub fn definite(reason: impl fmt::Display) -> Self {
        Self(CallFailure::refused(shortened(reason)))
    }
}

impl<E: fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(CallFailure::unknown(shortened(error)))
    }
}

fn shortened(reason: impl fmt::Display) -> String {
    reason.to_string().chars().take(REASON_MAX).collect()
}

type Closure<A, T> = Arc<dyn Fn(A) -> Pin<Box<dyn Future<Output = Result<T, Failure>>>> + Send + Sync>;

fn erase<A: 'static, T: 'static>(
    closure: impl AsyncFn(A) -> Result<T, Failure> + Send + Sync + 'static,
) -> Closure<A, T> {
    let closure = Arc::new(closure);
    Arc::new(move |argument| {
        let closure = Arc::clone(&closure);
        Box::pin(async move { closure(argument).await })
    })
}

/// The closures that take the place of a system's client.
#[derive(Clone)]
pub struct Closures {
    operation: Closure<u64, ()>,
    register: Option<Closure<RegisterRequest, RegisterReply>>,
    read_back: Option<Closure<(), Vec<u64>>>,
    /// Timeout of one call of the read-back.
    pub read_timeout: Duration,
}

impl Closures {
    /// Wraps the closure that performs one operation, given its unique ID.
    pub fn new(operation: impl AsyncFn(u64) -> Result<(), Failure> + Send + Sync + 'static) -> Self {
        Self {
            operation: erase(operation),
            register: None,
            read_back: None,
            read_timeout: READ_TIMEOUT,
        }
    }

    /// Wraps the closure that performs one operation of a `register` load.
    pub fn of_registers(
        operation: impl AsyncFn(RegisterRequest) -> Result<RegisterReply, Failure> + Send + Sync + 'static,
    ) -> Self {
        Self {
            register: Some(erase(operation)),
            ..Self::new(async |_| Err(Failure::definite("the closure serves only registers")))
        }
    }

    /// Sets the closure that returns the stored IDs.
    pub fn set_read_back<I: IntoIterator<Item = u64>>(
        &mut self,
        read_back: impl AsyncFn() -> Result<I, Failure> + Send + Sync + 'static,
    ) {
        self.read_back = Some(erase(async move |()| {
            let ids: Vec<u64> = read_back().await?.into_iter().take(IDS_MAX + 1).collect();
            if ids.len() > IDS_MAX {
                return Err(format!("it returned more than {IDS_MAX} IDs; lower the rate or shorten the run").into());
            }
            Ok(ids)
        }));
    }

    /// Returns whether the client runs a `put` load rather than a `request` load.
    #[must_use]
    pub const fn reads_back(&self) -> bool {
        self.read_back.is_some()
    }

    /// Creates the client of `system` for one run. It reports panics and late acknowledgements to `recorder`.
    ///
    /// # Errors
    /// Fails if threads cannot be started.
    pub fn open(self, system: &str, recorder: Recorder, clock: RunClock) -> Result<Arc<dyn OpClient>, WorkloadError> {
        Ok(Arc::new(ClosureClient {
            closures: self,
            system: system.to_owned(),
            // The rest of the pool is for the closures' own use, such as name lookups.
            executor: Executor::for_closures(2 * THREADS_MAX)?,
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            next_request: AtomicU64::new(1),
            panicked: Arc::default(),
            recorder,
            clock,
        }))
    }
}

impl fmt::Debug for Closures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Closures").finish_non_exhaustive()
    }
}

struct ClosureClient {
    closures: Closures,
    system: String,
    executor: Executor,
    threads: Arc<Semaphore>,
    /// Requests, unlike puts, come without an ID.
    next_request: AtomicU64,
    panicked: Arc<AtomicBool>,
    recorder: Recorder,
    clock: RunClock,
}

/// Reports when a call got its thread, even if the call times out. The wait is the harness's lag, not the system's
/// latency.
struct StartGuard<'a> {
    route: &'a Route,
    clock: RunClock,
    started: Arc<OnceLock<Nanos>>,
}

impl Drop for StartGuard<'_> {
    fn drop(&mut self) {
        self.route.set_sent(*self.started.get_or_init(|| self.clock.now()));
    }
}

impl ClosureClient {
    /// Calls `closure` on a thread of its own. Dropping this future cancels the call at its next `await`.
    /// `written` is the item that the call writes, if any.
    async fn call<A: Send + 'static, T: Send + 'static>(
        &self,
        name: &'static str,
        closure: &Closure<A, T>,
        argument: A,
        written: Option<u64>,
        route: &Route,
    ) -> AttemptResult<T> {
        let (clock, started) = (self.clock, Arc::<OnceLock<Nanos>>::default());
        let _guard = StartGuard {
            route,
            clock,
            started: Arc::clone(&started),
        };
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let (closure, runtime) = (Arc::clone(closure), self.executor.handle().clone());
        let (recorder, panicked) = (self.recorder.clone(), Arc::clone(&self.panicked));
        let written = written.map(|item| (item, self.system.clone()));
        let (mut reply, answer) = oneshot::channel();
        self.executor.handle().spawn_blocking(move || {
            let _permit = permit;
            started.get_or_init(|| clock.now());
            let call = async {
                tokio::select! {
                    biased;
                    () = reply.closed() => None,
                    result = closure(argument) => Some(result),
                }
            };
            match catch_unwind(AssertUnwindSafe(|| runtime.block_on(call))) {
                Ok(Some(result)) => {
                    // A closure that blocks cannot be cancelled, so it may succeed after its timeout.
                    if let (Err(Ok(_)), Some((item, system))) = (reply.send(result), written) {
                        let at = clock.now();
                        recorder.record(Event::custom(LateAck { system, at, item }));
                    }
                }
                // Recorded here, because nothing waits for a call that has timed out.
                Err(panic) if !panicked.swap(true, Ordering::Relaxed) => {
                    let (at, kind, message) = (clock.now(), HarnessKind::Failure, panic_message(panic.as_ref()));
                    let text = format!("the test's {name} closure panicked: {message}");
                    recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
                }
                Ok(None) | Err(_) => {}
            }
        });
        match answer.await.unwrap_or_else(|_| Err("the closure panicked".into())) {
            Ok(value) => AttemptResult::ok(value, None),
            Err(Failure(failure)) => AttemptResult::failed(failure),
        }
    }
}

#[async_trait]
impl OpClient for ClosureClient {
    fn idempotent(&self) -> bool {
        false
    }

    fn stores_set(&self) -> bool {
        self.closures.reads_back()
    }

    fn read_timeout(&self, _puts: u64) -> Duration {
        self.closures.read_timeout
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let called = self.call("operation", &self.closures.operation, put.item, Some(put.item), route);
        called.await.map(|()| None)
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let id = self.next_request.fetch_add(1, Ordering::Relaxed);
        self.call("operation", &self.closures.operation, id, None, route).await
    }

    fn enable_registers(&self, _: &[ReadMode]) -> Result<(), String> {
        Ok(())
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        match &self.closures.register {
            Some(closure) => self.call("register", closure, request.clone(), None, route).await,
            None => AttemptResult::failed(CallFailure::rejected("there is no register closure")),
        }
    }

    /// Only a write with an unknown outcome can still take effect. A set has no order for it to disturb, and the checks
    /// accept it as present or absent.
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }

    async fn read(&self, _log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        let Some(read_back) = &self.closures.read_back else {
            return AttemptResult::failed(CallFailure::rejected("there is no read-back closure"));
        };
        let item = |(position, id)| ReadItem {
            position,
            author: 0,
            item: Some(id),
            hash: 0,
        };
        let ids = self.call("read-back", read_back, (), None, &Route::default()).await;
        ids.map(|ids| (1..).zip(ids).map(item).collect())
    }
}
