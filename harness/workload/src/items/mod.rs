//! The workload for systems that store items under keys or serve plain requests, and for brokers with one consumer.

#[cfg(test)]
mod balance_tests;
mod canaries;
mod closing;
mod closures;
mod consumer;
#[cfg(test)]
mod consumer_tests;
mod health;
mod registers;
mod sender;
mod subscription;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::history::ErrorCode;
use firedrill_core::{
    base::{RngStreams, RunClock, lock},
    history::{Class, Event, HarnessEvent, HarnessKind, ID_SET, ReadBack, ReadItem, Recorder},
};
use tokio::task::JoinSet;

pub use self::closures::{Closures, Failure};
use self::{canaries::Canaries, closing::Closing, consumer::Deliveries};
use crate::{
    Balancer, LoadSpec, Progress, PutSettings, ReadBackSummary, RegisterSettings, UserTrackers, Workload,
    WorkloadControl, WorkloadError, WorkloadStats,
    client::{AttemptResult, OpClient, Put},
    dispatcher::{Dispatcher, Executor},
    engine::Engine,
    payload,
    read_back::{self, FINISH_TIMEOUT, RETRY_INTERVAL, ReplicaReader},
};

/// Timeout for one attempt at the fence.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The configuration of an item workload.
pub struct ItemConfig {
    /// The system's name.
    pub system: String,
    /// The system's index within the run. It keeps the IDs of different systems distinct.
    pub number: u16,
    /// Loads of class `put`, `register` or `request`, at least one.
    pub loads: Vec<LoadSpec>,
    /// The system's client.
    pub client: Arc<dyn OpClient>,
    /// Labels for every operation.
    pub labels: BTreeMap<String, String>,
    /// Records every operation.
    pub recorder: Recorder,
    /// The run's clock.
    pub clock: RunClock,
    /// The run's seeded random streams.
    pub streams: RngStreams,
}

/// A workload of puts, register operations or requests.
pub struct ItemWorkload {
    executor: Executor,
    number: u16,
    shared: Arc<Shared>,
    dispatcher: Option<Dispatcher>,
    health_checks: JoinSet<()>,
    /// The reads of logs during the load.
    readers: JoinSet<()>,
    /// Whether the drain timed out. Canaries would then only wait behind the backlog.
    has_backlog: bool,
    closing: Arc<Closing>,
}

struct Shared {
    engine: Arc<Engine>,
    client: Arc<dyn OpClient>,
    loads: Vec<LoadSpec>,
    labels: BTreeMap<String, String>,
    /// Each probed shard, with a log that it holds.
    probes: Vec<(String, String)>,
    /// Set if puts are consumed.
    deliveries: Option<Arc<Deliveries>>,
    canaries: Arc<Mutex<Canaries>>,
    /// The registers that await their final read, each with the way that the load read it.
    register_keys: Mutex<Vec<(String, crate::ReadMode)>>,
    /// Whether a read of a log has completed during the load.
    has_read: AtomicBool,
    /// The number of puts so far, which bounds the length of a log.
    puts: AtomicU64,
}

impl ItemWorkload {
    /// Creates the workload without starting it.
    ///
    /// # Errors
    /// Fails if a load has an unsupported class or no keys, or if threads cannot be started.
    pub fn new(config: ItemConfig) -> Result<Self, WorkloadError> {
        if config.loads.is_empty() {
            return Err(WorkloadError::Invalid(
                "the workload needs at least one load".to_owned(),
            ));
        }
        for load in &config.loads {
            check(load)?;
        }
        let modes = Vec::from_iter(config.loads.iter().filter_map(register_settings).map(|it| it.reads));
        if !modes.is_empty() {
            config.client.enable_registers(&modes).map_err(WorkloadError::Invalid)?;
        }
        if config.loads.iter().any(|it| read_interval(it).is_some())
            && (!config.client.reads() || config.client.stores_set())
        {
            return Err(WorkloadError::Invalid(
                "this client cannot read an ordered log; remove `read_every`".to_owned(),
            ));
        }
        let executor = Executor::new(&config.clock)?;
        let probes = sender::probes(&config.loads, &*config.client)?;
        let engine = Engine::new(
            &config.system,
            config.number,
            config.recorder,
            config.clock,
            config.streams,
        );
        let has_puts = config.loads.iter().any(|load| load.class == Class::Put);
        let consumer = config.client.consumer().filter(|_| has_puts);
        let nodes = config.client.balancer().map_or(0, |balancer| balancer.names().len());
        let canaries = Arc::default();
        let shared = Shared {
            deliveries: consumer.map(|consumer| Deliveries::new(&engine, consumer, nodes, &canaries)),
            canaries,
            engine,
            client: config.client,
            loads: config.loads,
            labels: config.labels,
            probes,
            register_keys: Mutex::default(),
            has_read: AtomicBool::new(false),
            puts: AtomicU64::new(0),
        };
        Ok(Self {
            executor,
            number: config.number,
            shared: Arc::new(shared),
            dispatcher: None,
            health_checks: JoinSet::new(),
            readers: JoinSet::new(),
            has_backlog: false,
            closing: Arc::default(),
        })
    }
}

fn register_settings(load: &LoadSpec) -> Option<RegisterSettings> {
    load.settings().ok().filter(|_| load.class == Class::Register)
}

fn read_interval(load: &LoadSpec) -> Option<Duration> {
    Some(load.settings::<PutSettings>().ok()?.read_every?.get())
}

fn check(load: &LoadSpec) -> Result<(), WorkloadError> {
    let invalid_setting = match load.class {
        Class::Put => load.settings::<PutSettings>().err().map(|it| it.path.join(".")),
        Class::Register => load.settings::<RegisterSettings>().err().map(|it| it.path.join(".")),
        _ => load.settings.keys().next().cloned(),
    };
    let problem = if !matches!(load.class, Class::Put | Class::Register | Class::Request) {
        format!(
            "this system takes loads of `register`, `put` or `request`, not of `{}`",
            load.class.name()
        )
    } else if let Some(key) = invalid_setting {
        format!("a load of `{}` has no setting `{key}`", load.class.name())
    } else if load.class == Class::Put && load.users == 0 {
        "a load of `put` needs at least one key".to_owned()
    } else if load.retry.attempts == 0 || load.op_timeout_ms == 0 || load.in_flight_max == 0 {
        "a load's attempts, timeout and in-flight limit must each be at least 1".to_owned()
    } else {
        return Ok(());
    };
    Err(WorkloadError::Invalid(problem))
}

#[async_trait::async_trait]
impl Workload for ItemWorkload {
    fn track_users(&mut self, trackers: &UserTrackers) {
        let engine = &self.shared.engine;
        if let Some(tracker) = trackers.get(&engine.system) {
            for session in 1..=sender::sessions(&self.shared.loads) {
                tracker.add_anonymous_user(self.number, session);
            }
            engine.track_users(Arc::clone(tracker));
        }
    }

    async fn prepare(&mut self) -> Result<(), WorkloadError> {
        let logs = sender::logs(&self.shared);
        // A connection is served by the runtime that opens it.
        let (client, names) = (Arc::clone(&self.shared.client), logs.clone());
        let set_up = self.executor.run(async move { client.set_up(&names).await }).await?;
        set_up.map_err(WorkloadError::Incomplete)?;
        if let Some(deliveries) = &self.shared.deliveries {
            deliveries.subscribe();
            subscription::wait(&self.shared, deliveries, &logs).await;
        }
        if !self.shared.client.stores_set() {
            return Ok(());
        }
        // Every run uses the same IDs, so those of an earlier run would hide lost writes.
        let problem = match self.shared.read_items(ID_SET).await {
            Ok(items) if items.is_empty() => return Ok(()),
            Ok(items) => format!("returned {} IDs", items.len()),
            Err(reason) => format!("failed ({reason})"),
        };
        Err(WorkloadError::Incomplete(format!(
            "the read-back {problem} before the first operation; it must show that the store starts empty"
        )))
    }

    async fn start(&mut self) -> Result<(), WorkloadError> {
        self.health_checks = health::start(&self.shared, self.executor.handle());
        for interval in self.shared.loads.iter().filter_map(read_interval) {
            self.readers
                .spawn_on(Arc::clone(&self.shared).keep_reading(interval), self.executor.handle());
        }
        self.dispatcher = Some(sender::start(&self.shared, &self.executor)?);
        Ok(())
    }

    fn progress(&self) -> Progress {
        Progress {
            pending: self.pending(),
            nodes_serving: self.shared.client.balancer().map(Balancer::serving).unwrap_or_default(),
            ..self.stats().progress()
        }
    }

    fn stats(&self) -> WorkloadStats {
        self.shared.engine.stats()
    }

    fn control(&self) -> Arc<WorkloadControl> {
        Arc::clone(&self.shared.engine.control)
    }

    async fn stop_sending(&mut self) {
        self.dispatcher = None;
        self.shared.engine.stop();
        self.shared.engine.idle().await;
        while self.health_checks.join_next().await.is_some() {}
        if !self.readers.is_empty() && !self.shared.has_read.load(Ordering::Relaxed) {
            let (at, kind) = (self.shared.engine.clock.now(), HarnessKind::MissingRecords);
            let text = "no read completed during the load; lower `read_every`".to_owned();
            self.shared
                .engine
                .recorder
                .record(Event::Harness(HarnessEvent { at, kind, text }));
        }
        self.readers.shutdown().await;
    }

    fn pending(&self) -> u64 {
        self.shared.deliveries.as_ref().map_or(0, |it| it.pending())
    }

    async fn drain(&mut self, timeout: Duration) -> bool {
        if let Some(deliveries) = &self.shared.deliveries {
            self.has_backlog = !deliveries.drain(timeout).await;
        }
        !self.has_backlog
    }

    async fn fence(&mut self) -> Result<(), WorkloadError> {
        if !self.has_backlog {
            let shared = Arc::clone(&self.shared);
            self.closing = Arc::new(self.executor.run(async move { Closing::begin(&shared).await }).await?);
        }
        let shared = Arc::clone(&self.shared);
        self.executor.run(async move { shared.fence().await }).await?
    }

    async fn read_back(&mut self) -> ReadBackSummary {
        let shared = Arc::clone(&self.shared);
        // If the task ended early, report no log as complete.
        let read = read_back(shared, Arc::clone(&self.closing));
        let summary = self.executor.run(read).await.unwrap_or_default();
        if let Some(deliveries) = &self.shared.deliveries {
            deliveries.confirm_drained().await;
        }
        // Only now has a canary's last delivery arrived, which may be a duplicate.
        self.closing.end(&self.shared);
        summary
    }

    async fn shut_down(&mut self) {
        self.dispatcher = None;
        self.shared.engine.stop();
        self.shared.engine.abandon_open_attempts();
        self.health_checks.abort_all();
        self.readers.abort_all();
    }
}

impl Shared {
    /// Returns the number of nodes that load is spread over; 0 if the client has no balancer.
    fn node_count(&self) -> usize {
        self.client.balancer().map_or(0, |balancer| balancer.names().len())
    }

    async fn fence(&self) -> Result<(), WorkloadError> {
        let fence = || self.client.fence(CALL_TIMEOUT);
        let fenced = self.retry(CALL_TIMEOUT, ErrorCode::Deadline.to_string(), fence).await;
        fenced.map_err(|reason| {
            let seconds = FINISH_TIMEOUT.as_secs();
            WorkloadError::Incomplete(format!("the fence was not confirmed within {seconds} s: {reason}"))
        })
    }

    /// Reads a whole log, without the canaries.
    async fn read_items(&self, log: &str) -> Result<Vec<ReadItem>, String> {
        let timeout = self.client.read_timeout(self.puts.load(Ordering::Relaxed));
        let timed_out = format!("no result within {timeout:?}");
        let mut items = self
            .retry(timeout, timed_out, || self.client.read(log, timeout))
            .await?;
        lock(&self.canaries).take_from(log, &mut items);
        Ok(items)
    }

    /// Returns a canary for `log`, which is as large as the load's items in that log.
    fn new_canary(&self, log: &str, node: Option<usize>) -> Put {
        let (item, size) = (self.engine.next_id(), sender::item_size(self, log));
        lock(&self.canaries).add(item, log, node);
        let body = payload::encode(item, usize::try_from(size).unwrap_or(usize::MAX));
        Put {
            item,
            log: log.to_owned(),
            body,
        }
    }

    /// Repeats `call` for up to [`FINISH_TIMEOUT`]. The error is the reason of the last attempt.
    async fn retry<T, F: Future<Output = AttemptResult<T>>>(
        &self,
        timeout: Duration,
        timed_out: String,
        call: impl Fn() -> F,
    ) -> Result<T, String> {
        read_back::retry(self.engine.clock, timeout, timed_out, || {
            let attempt = call();
            async { attempt.await.result }
        })
        .await
    }

    /// Reads the logs in turn, with a pause before each.
    async fn keep_reading(self: Arc<Self>, pause: Duration) {
        for log in sender::logs(&self).into_iter().cycle() {
            self.engine.clock.sleep(pause).await;
            let read = self.read(log).await;
            self.has_read.fetch_or(read.complete, Ordering::Relaxed);
            // With a start position, it cannot be taken for the final read.
            self.engine
                .recorder
                .record(Event::Read(ReadBack { after: Some(0), ..read }));
        }
    }

    async fn read(&self, log: String) -> ReadBack {
        let clock = self.engine.clock;
        let began = clock.now();
        let found = self.read_items(&log).await;
        if let Err(reason) = &found
            && self.client.stores_set()
        {
            self.engine.recorder.record(Event::Harness(HarnessEvent {
                at: clock.now(),
                kind: HarnessKind::NotReadBack,
                text: format!("the read-back did not complete: {reason}"),
            }));
        }
        ReadBack {
            began,
            ended: clock.now(),
            system: self.engine.system.clone(),
            log,
            complete: found.is_ok(),
            after: None,
            items: found.unwrap_or_default(),
            changes: Vec::new(),
        }
    }
}

async fn read_back(shared: Arc<Shared>, closing: Arc<Closing>) -> ReadBackSummary {
    registers::read_all(&shared).await;
    let replicas = ReplicaReader::new(&shared.engine, &shared.client);
    let timeout = shared.client.read_timeout(shared.puts.load(Ordering::Relaxed));
    let deadline = shared.engine.clock.now().plus(FINISH_TIMEOUT);
    let read = |log: String| {
        let (shared, replicas, closing) = (Arc::clone(&shared), Arc::clone(&replicas), Arc::clone(&closing));
        async move {
            let mut read = shared.read(log.clone()).await;
            if !read.complete {
                return read;
            }
            let copies = read_back::Log {
                address: &log,
                timeout,
                is_load: &|it| !lock(&shared.canaries).contains(it),
                markers: closing.wait_until_stored(&shared, &read, deadline).await,
                marker_defect: &|copy| lock(&shared.canaries).defect_in(&log, copy, shared.client.guarantee()),
            };
            replicas.compare(&mut read, || shared.read_items(&log), &copies).await;
            read
        }
    };
    let logs = sender::logs(&shared).into_iter().filter(|_| shared.client.reads());
    let reads = Vec::from_iter(logs.map(read));
    read_back::read_logs(&shared.engine.recorder, reads).await
}
