//! The chat service's part of the messaging workload: its accounts, operations and device protocol.
//!
//! - `class`, `loads`: the operation classes, and their settings in scenarios and plans.
//! - `client`: the calls that the workload makes.
//! - `population`: users, devices and conversation pairs.
//! - `affinity`: picks accounts and pairs on the shards of a client's zone.
//! - `accounts`: the sign-up and login calls.
//! - `prepare`: rate-limited sign-ups and logins.
//! - `probe`: the conversation that probes each shard.
//! - `sender`: the scheduled operations, and direct messages.
//! - `generator`: the trait for the other load classes, implemented in `groups`, `sign_up`, `contacts`, `open_app`,
//!   `receipts` and `presence`.
//! - `features`: the loads of expiring messages, stories, pinned chats, encryption and files.
//! - `spillover`, `spillover_routes`: users arriving from, or leaving for, another system.
//! - `user_pool`: picks users for loads that create none of their own.
//! - `reader`: reads conversations during the load.
//! - `listener`: a device that receives, acknowledges and logs in again. `device` is its state machine.
//! - `finish`: drain, fence and read-back.

mod accounts;
mod affinity;
pub mod class;
pub mod client;
mod contacts;
pub mod device;
mod features;
mod finish;
mod generator;
mod groups;
mod listener;
mod loads;
mod open_app;
mod population;
mod prepare;
mod presence;
mod probe;
mod reader;
mod receipts;
mod sender;
mod sign_up;
mod spillover;
mod spillover_routes;
#[cfg(test)]
mod tests;
mod user_pool;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use firedrill_core::{
    base::{RngStreams, RunClock},
    history::{Class, Recorder},
};
use firedrill_workload::{
    LoadSpec, ReadBackSummary, UserTrackers, WorkloadError,
    engine::Engine,
    messaging::{Device, Executors, Service, Source, Traffic},
};
use tokio::sync::{Notify, watch};

use self::{client::ChatClient, population::Population, spillover_routes::SpilloverRoutes};

pub(crate) use loads::spillover_of;
pub use loads::{ContactsEntry, GroupEntry, SharedUsersEntry, SignUpEntry, SpilloverEntry};

/// How long no further stream may open after the logins.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The classes of the loads that the workload runs.
pub const LOADS: &[Class] = &[
    Class::Send,
    class::GROUP,
    class::SIGN_UP,
    class::CONTACTS,
    class::OPEN,
    class::RECEIPT,
    class::PRESENCE,
    class::SELF_DESTRUCT,
    class::STORY,
    class::PIN,
    class::ENCRYPTED,
    class::FILE,
];

/// Users who share a network path to the service.
pub struct ClientGroup {
    /// Labels for all their operations, such as `zone` -> `europe`.
    pub labels: BTreeMap<String, String>,
    /// The nearby shards that hold their accounts and conversations. Empty without zone affinity.
    pub home: BTreeSet<String>,
    /// Their client.
    pub client: Arc<dyn ChatClient>,
    /// A separate client on the same path for listening devices, so that a reconnect storm does not queue ahead of
    /// sends.
    pub devices: Arc<dyn ChatClient>,
}

/// The configuration of a chat workload.
pub struct ChatConfig {
    /// The system's name.
    pub system: String,
    /// The system's index within the run. It keeps the IDs of different systems distinct.
    pub number: u16,
    /// Loads of the classes in [`LOADS`]. `open`, `receipt` and `presence` require a `send` or `group` load.
    pub loads: Vec<LoadSpec>,
    /// The client groups, to which users are assigned round-robin; at least one.
    pub groups: Vec<ClientGroup>,
    /// The background reader's client. It shares its leader cache with no group.
    pub reader: Arc<dyn ChatClient>,
    /// The client of an optional second reader that never refreshes its shard map.
    pub stale_reader: Option<Arc<dyn ChatClient>>,
    /// The service's total login limit per second. `None` means unlimited.
    pub login_per_s: Option<f64>,
    /// Up to seven digits that end every phone number, so that a service with earlier accounts can be used.
    pub phone_suffix: String,
    /// The directory of the nodes' files, within the run's.
    pub dir: PathBuf,
    /// Records every operation.
    pub recorder: Recorder,
    /// The run's clock.
    pub clock: RunClock,
    /// The run's seeded random streams.
    pub streams: RngStreams,
}

/// The chat service, as a [`Service`] of the messaging workload.
pub struct ChatService {
    plan: Arc<ChatPlan>,
    chat: Option<Arc<ChatState>>,
    features: Vec<Arc<features::FeatureLoad>>,
    /// The routes by which users arrive and leave.
    spillovers: SpilloverRoutes,
}

/// State that is fixed at construction.
struct ChatPlan {
    engine: Arc<Engine>,
    traffic: Arc<Traffic>,
    number: u16,
    loads: Vec<LoadSpec>,
    groups: Vec<ClientGroup>,
    reader: Arc<dyn ChatClient>,
    stale_reader: Option<Arc<dyn ChatClient>>,
    login_per_s: Option<f64>,
    phone_suffix: String,
    dir: PathBuf,
}

/// State shared by all tasks once the users have signed up.
struct ChatState {
    plan: Arc<ChatPlan>,
    population: Population,
    /// The user indexes of each load.
    ranges: Vec<std::ops::Range<usize>>,
    /// The chat groups.
    groups: groups::GroupRegistry,
    /// Users who signed up during the load.
    newcomers: sign_up::Newcomers,
    /// The highest position delivered to each user, by conversation.
    delivered_positions: receipts::DeliveredPositions,
    /// The conversation pairs of each load.
    pairs: Vec<Vec<(usize, usize)>>,
    /// One probe per probed shard.
    probes: Vec<probe::Probe>,
    mode: watch::Sender<Mode>,
    /// Notified when a stream or cursor changes.
    changed: Notify,
    settled: AtomicU64,
    /// Makes this run's login nonces differ from those of other runs.
    salt: u64,
}

/// The listeners' current mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    /// Receive, acknowledge in batches, and reconnect when the stream is lost.
    Listen,
    /// Like `Listen`, but acknowledge immediately.
    Settle,
    /// Sessions have been fenced: do not log in again.
    Fenced,
}

impl ChatService {
    /// Creates the workload without starting it.
    ///
    /// # Errors
    /// Fails if a load has an unsupported class, fewer than two users or invalid limits.
    pub fn new(config: ChatConfig) -> Result<Self, WorkloadError> {
        if config.loads.is_empty() || config.groups.is_empty() {
            return Err(WorkloadError::Invalid(
                "a messaging workload needs at least one load and one client group".to_owned(),
            ));
        }
        config.loads.iter().try_for_each(check)?;
        let needs_users = config.loads.iter().any(|load| user_pool::reuses_users(load.class));
        if needs_users && !config.loads.iter().any(|load| user_pool::creates_users(load.class)) {
            return Err(WorkloadError::Invalid(
                "`open`, `receipt` and `presence` loads reuse the users of other loads: add a `send` or \
                 `group` load"
                    .to_owned(),
            ));
        }
        let engine = Engine::new(
            &config.system,
            config.number,
            config.recorder,
            config.clock,
            config.streams,
        );
        let plan = ChatPlan {
            traffic: Traffic::new(&engine),
            engine,
            number: config.number,
            loads: config.loads,
            groups: config.groups,
            reader: config.reader,
            stale_reader: config.stale_reader,
            login_per_s: config.login_per_s,
            phone_suffix: config.phone_suffix,
            dir: config.dir,
        };
        Ok(Self {
            plan: Arc::new(plan),
            chat: None,
            features: Vec::new(),
            spillovers: SpilloverRoutes::default(),
        })
    }

    fn chat(&self) -> Result<&Arc<ChatState>, WorkloadError> {
        let unprepared = || WorkloadError::Invalid("the workload is not prepared: no users have signed up".to_owned());
        self.chat.as_ref().ok_or_else(unprepared)
    }
}

fn check(load: &LoadSpec) -> Result<(), WorkloadError> {
    let reuses_users = user_pool::reuses_users(load.class);
    let problem = if !LOADS.contains(&load.class) {
        format!(
            "a messaging service takes loads of {}, not of `{}`",
            Vec::from_iter(LOADS.iter().map(|it| it.name())).join(", "),
            load.class.name()
        )
    } else if reuses_users && load.users > 0 {
        format!(
            "a load of `{}` reuses the users of other loads, so it cannot have {} users of its own",
            load.class.name(),
            load.users
        )
    } else if !reuses_users
        && load.users < 2
        && load.class != class::SIGN_UP
        && !features::CLASSES.contains(&load.class)
    {
        format!(
            "a load of `{}` needs at least 2 users, not {}",
            load.class.name(),
            load.users
        )
    } else if load.class == class::GROUP && loads::settings_of::<GroupEntry>(load).is_none_or(|it| it.groups == 0) {
        "a load of `group` needs at least 1 group".to_owned()
    } else if !(1..=10).contains(&load.devices) {
        format!("a user has 1 to 10 devices, not {}", load.devices)
    } else if load.retry.attempts == 0 || load.op_timeout_ms == 0 || load.in_flight_max == 0 {
        "a load's attempts, timeout and in-flight limit must each be at least 1".to_owned()
    } else {
        return Ok(());
    };
    Err(WorkloadError::Invalid(problem))
}

#[async_trait::async_trait]
impl Service for ChatService {
    fn traffic(&self) -> &Arc<Traffic> {
        &self.plan.traffic
    }

    fn track_users(&mut self, trackers: &UserTrackers) {
        self.spillovers = SpilloverRoutes::among(trackers);
    }

    async fn set_up(&mut self, executors: &Executors) -> Result<Vec<Box<dyn Device>>, WorkloadError> {
        let state = executors.load.run(prepare::sign_up_and_log_in(Arc::clone(&self.plan)));
        let chat = self.chat.insert(Arc::new(state.await??));
        spillover::register_users(chat, &self.spillovers);
        let device = |slot| Box::new(listener::Listener::new(chat, slot)) as _;
        Ok((0..chat.population.slots.len()).map(device).collect())
    }

    fn start_timeout(&self) -> Duration {
        CONNECT_TIMEOUT
    }

    async fn prepare(&mut self, executors: &Executors) -> Result<(), WorkloadError> {
        let chat = Arc::clone(self.chat()?);
        self.features = executors.load.run(features::prepare(Arc::clone(&chat))).await??;
        executors.load.run(async move { groups::prepare(&chat).await }).await?
    }

    fn start(&mut self, executors: &Executors) -> Result<Vec<Source>, WorkloadError> {
        spillover::start_accepting(self.chat()?, &self.spillovers, &executors.load);
        let mut sources = sender::sources(self.chat()?)
            .ok_or_else(|| WorkloadError::Invalid("a load has invalid settings".to_owned()))?;
        sources.extend(self.features.iter().flat_map(features::FeatureLoad::sources));
        Ok(sources)
    }

    async fn stop_sending(&mut self) {
        spillover::stop_accepting(&self.plan, &self.spillovers);
    }

    async fn drain(&mut self, _: &Executors, timeout: Duration) -> bool {
        match self.chat() {
            Ok(chat) => finish::drain(chat, timeout).await,
            Err(_) => true,
        }
    }

    async fn fence(&mut self, executors: &Executors) -> Result<(), WorkloadError> {
        executors.load.run(finish::fence(Arc::clone(self.chat()?))).await?
    }

    async fn read_back(&mut self, executors: &Executors) -> ReadBackSummary {
        let Ok(chat) = self.chat().map(Arc::clone) else {
            return ReadBackSummary::default();
        };
        // A load that does not record its end makes its checks inconclusive.
        let _ = executors.load.run(features::read_back(self.features.clone())).await;
        // If the task ended early, report no log as complete.
        executors.load.run(finish::read_back(chat)).await.unwrap_or_default()
    }

    async fn shut_down(&mut self) {
        // This ends their timed reads.
        self.features.clear();
        self.stop_sending().await;
    }
}
