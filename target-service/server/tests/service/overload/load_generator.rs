//! Open-loop load generator for sends and logins, and its statistics.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use firedrill_proto::chat::v1::{OpenSessionRequest, SendRequest, SignUpRequest};
use target_service::{
    client::{CallError, RetryBudget, RetryPolicy, UnknownCause},
    env::{Clock, Streams},
    node::{Call, ClientApi as _, NodeHandle, Reason},
};

use super::service::{Service, long_call};

/// How long a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const USERS: usize = 8;
const ATTEMPTS: u32 = 5;

/// How clients retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryMode {
    /// Like the client library: full jitter, after the server's retry delay, within the retry budget.
    Backoff,
    /// Immediately, up to the attempt limit.
    Immediate,
}

/// An operation as its user observed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Operation {
    scheduled: Duration,
    attempts: u32,
    /// When it succeeded, or `None` if it never did.
    good: Option<Duration>,
    /// How long each refusal took.
    refusals: Vec<Duration>,
}

/// Results of the operations started in one time window.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct WindowStats {
    began: Duration,
    length: Duration,
    operations: Vec<Operation>,
}

impl std::fmt::Debug for WindowStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let attempts: u32 = self.operations.iter().map(|it| it.attempts).sum();
        write!(
            f,
            "{} operations in {:?}: {} attempts, {} refusals, {:.1} % succeeded, goodput {:.1}/s",
            self.operations.len(),
            self.length,
            attempts,
            self.refusals(),
            self.success_rate() * 100.0,
            self.goodput()
        )
    }
}

impl WindowStats {
    fn good(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|it| it.good.is_some())
    }

    /// Returns the fraction of operations that eventually succeeded.
    pub(crate) fn success_rate(&self) -> f64 {
        self.good().count() as f64 / self.operations.len() as f64
    }

    /// Returns the successes per second within the window.
    pub(crate) fn goodput(&self) -> f64 {
        self.successes_within(self.length) as f64 / self.length.as_secs_f64()
    }

    /// Returns the number of operations that succeeded within this time of the window's start.
    pub(crate) fn successes_within(&self, within: Duration) -> usize {
        let until = self.began + within;
        self.good().filter(|it| it.good.is_some_and(|at| at <= until)).count()
    }

    pub(crate) fn refusals(&self) -> usize {
        self.operations.iter().map(|it| it.refusals.len()).sum()
    }

    pub(crate) fn slowest_refusal(&self) -> Duration {
        let refusals = self.operations.iter().flat_map(|it| it.refusals.iter().copied());
        refusals.max().unwrap_or_default()
    }

    /// Returns the highest latency among operations that succeeded on the first attempt.
    pub(crate) fn slowest_first_attempt_success(&self) -> Duration {
        let at_first = self.good().filter(|it| it.attempts == 1);
        at_first
            .filter_map(|it| Some(it.good? - it.scheduled))
            .max()
            .unwrap_or_default()
    }

    /// Returns the operations started within this time of the window's start.
    pub(crate) fn sent_within(&self, within: Duration) -> Self {
        self.window(self.began, within)
    }

    /// Returns the operations started at least this long after the window's start.
    pub(crate) fn sent_after(&self, later: Duration) -> Self {
        self.window(self.began + later, self.length - later)
    }

    fn window(&self, began: Duration, length: Duration) -> Self {
        let inside = |it: &&Operation| it.scheduled >= began && it.scheduled < began + length;
        Self {
            began,
            length,
            operations: self.operations.iter().filter(inside).cloned().collect(),
        }
    }
}

#[derive(Clone, Copy)]
struct TestUser {
    user: u64,
    session: u64,
}

struct World {
    clock: Clock,
    leader: NodeHandle,
    users: Vec<TestUser>,
    streams: Streams,
    retry_mode: RetryMode,
    retries_enabled: AtomicBool,
    budget: Mutex<RetryBudget>,
    numbers: Mutex<u64>,
}

/// Generates load from a fixed set of users.
pub(crate) struct LoadGenerator(Arc<World>);

impl LoadGenerator {
    /// Signs up the users and logs them in.
    pub(crate) async fn of(service: &Service, seed: u64, retry_mode: RetryMode) -> Self {
        let leader = service.leader();
        let mut users = Vec::new();
        for number in 0..USERS {
            let request = SignUpRequest {
                phone: format!("1555{number:04}"),
                epoch: 1,
                code: String::new(),
            };
            let user = leader.sign_up(request, long_call()).await.expect("an account").user;
            let request = OpenSessionRequest {
                user,
                device: 1,
                epoch: 1,
                client_nonce: 1,
                credential: 0,
            };
            let session = leader
                .open_session(request, long_call())
                .await
                .expect("a session")
                .session;
            users.push(TestUser { user, session });
        }
        Self(Arc::new(World {
            clock: service.clock.clone(),
            leader,
            users,
            streams: Streams::new(seed),
            retry_mode,
            retries_enabled: AtomicBool::new(true),
            budget: Mutex::default(),
            numbers: Mutex::new(0),
        }))
    }

    /// Limits each operation to one attempt from now on.
    pub(crate) fn disable_retries(&self) {
        self.0.retries_enabled.store(false, Ordering::Relaxed);
    }

    /// Sends at each (rate, duration) in turn, without pauses. Returns the results of each phase.
    pub(crate) async fn send<const N: usize>(&self, phases: [(u64, Duration); N]) -> [WindowStats; N] {
        self.open_loop(phases, |world, number| async move { world.send(number).await })
            .await
    }

    /// Logs in `count` devices at once. Each retries until it succeeds or `duration` has passed.
    pub(crate) async fn log_in(&self, count: u64, duration: Duration) -> WindowStats {
        let at_once = [(count * 10, Duration::from_millis(100))];
        let run = self.open_loop(at_once, move |world, number| async move {
            let test_user = world.test_user(number);
            let request = OpenSessionRequest {
                user: test_user.user,
                device: 2 + u32::try_from(number % 8).unwrap(),
                epoch: 1,
                client_nonce: number,
                credential: 0,
            };
            let (scheduled, mut rng) = (world.clock.now(), world.streams.stream(&format!("log-in {number}")));
            let mut operation = Operation {
                scheduled,
                ..Operation::default()
            };
            while world.clock.now() < scheduled + duration {
                operation.attempts += 1;
                match world.leader.open_session(request, long_call()).await {
                    Ok(_) => {
                        operation.good = Some(world.clock.now());
                        break;
                    }
                    Err(refusal) => {
                        assert_eq!(refusal.reason, Reason::Overloaded, "{refusal}");
                        let mut policy = RetryPolicy::new(u32::MAX, rng.clone());
                        let wait = policy
                            .wait(1, &CallError::Refused(refusal))
                            .expect("the refusal is retryable");
                        rand::Rng::next_u64(&mut rng);
                        world.clock.sleep(wait).await;
                    }
                }
            }
            operation
        });
        let [mut stats] = run.await;
        stats.length = duration;
        stats
    }

    async fn open_loop<F, const N: usize>(
        &self,
        phases: [(u64, Duration); N],
        begin: impl Fn(Arc<World>, u64) -> F,
    ) -> [WindowStats; N]
    where
        F: Future<Output = Operation> + Send + 'static,
    {
        let world = &self.0;
        let mut tasks = tokio::task::JoinSet::new();
        let mut at = world.clock.now();
        let spans = phases.map(|(_, duration)| {
            let began = at;
            at += duration;
            (began, duration)
        });
        for ((began, duration), (rate, _)) in spans.into_iter().zip(phases) {
            let gap = Duration::from_secs(1) / u32::try_from(rate).unwrap();
            let mut at = began;
            while at < began + duration {
                world.clock.sleep_until(at).await;
                let number = {
                    let mut numbers = world.numbers.lock().unwrap();
                    *numbers += 1;
                    *numbers
                };
                tasks.spawn(begin(world.clone(), number));
                at += gap;
            }
        }
        let mut operations = tasks.join_all().await;
        operations.sort();
        let all = WindowStats {
            began: Duration::ZERO,
            length: Duration::ZERO,
            operations,
        };
        spans.map(|(began, duration)| all.window(began, duration))
    }
}

impl World {
    fn test_user(&self, number: u64) -> TestUser {
        self.users[usize::try_from(number).unwrap() % self.users.len()]
    }

    /// Sends one message, retrying according to the retry mode.
    async fn send(&self, number: u64) -> Operation {
        let (from, to) = (self.test_user(number), self.test_user(number + 1));
        let request = SendRequest {
            sender: from.user,
            device: 1,
            session: from.session,
            recipient: to.user,
            client_id: number,
            body: b"hello".as_slice().into(),
            epoch: 1,
            timeout_ms: 0,
            group: 0,
        };
        let mut policy = RetryPolicy::new(ATTEMPTS, self.streams.stream(&format!("operation {number}")));
        let mut operation = Operation {
            scheduled: self.clock.now(),
            ..Operation::default()
        };
        self.budget.lock().unwrap().attempted();
        loop {
            let began = self.clock.now();
            operation.attempts += 1;
            let refusal = match self
                .leader
                .send(request.clone(), Call::with_timeout(CALL_TIMEOUT))
                .await
            {
                Ok(_) => {
                    operation.good = Some(self.clock.now());
                    return operation;
                }
                Err(refusal) => refusal,
            };
            let error = if refusal.reason.definitely_not_applied() {
                operation.refusals.push(self.clock.now() - began);
                CallError::Refused(refusal)
            } else {
                CallError::Unknown {
                    cause: UnknownCause::Maybe,
                    message: refusal.message,
                }
            };
            let Some(wait) = policy.wait(operation.attempts, &error) else {
                return operation;
            };
            if !self.retries_enabled.load(Ordering::Relaxed) {
                return operation;
            }
            match self.retry_mode {
                RetryMode::Backoff if !self.budget.lock().unwrap().take(self.clock.now()) => return operation,
                RetryMode::Backoff => self.clock.sleep(wait).await,
                RetryMode::Immediate => {}
            }
        }
    }
}
