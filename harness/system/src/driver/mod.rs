//! Drivers: programs that talk to a system on the harness's behalf, over `firedrill.v1.Driver`. See docs/drivers.md.
//!
//! The first thing that a driver does wrong is kept as its [failure](Driver::failure). The run then ends as
//! inconclusive.
//!
//! - `process`: starts and ends the program.
//! - `operations`: the `Perform` stream.
//! - `client` and `sessions`: the workloads' views of a driver.
//! - `access`: credentials and TLS.
//! - `conformance` and `live_checks`: the checks of `firedrill driver test`.

mod access;
mod client;
pub mod conformance;
#[cfg(feature = "testing")]
pub mod fuzz;
pub mod live_checks;
mod operations;
pub mod process;
mod sessions;
mod settings;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use firedrill_backend::{ClientNamespace, RemoteDriver};
use firedrill_core::{
    base::{Class, Nanos, RunClock, lock},
    history::{DriverDelay, Event, GroupStatus, HarnessEvent, HarnessKind, NodeStatus, Recorder, STATUS_DELAY_GAUGE},
    target::group_of,
};
pub use firedrill_proto::firedrill::v1::DriverNode;
use firedrill_proto::firedrill::v1::{
    ConfigureRequest, DriverFeatures, GetReplicaStatusRequest, PerformRequest, driver_client::DriverClient,
    perform_request::Kind, replica_status::Role,
};
use firedrill_workload::{
    LoadSpec, PutSettings, ReadMode, RegisterSettings, STALL_MIN, client::CallFailure, dispatcher::Executor,
};
use futures_util::future::join_all;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

pub use self::{
    access::{Access, Credentials},
    settings::ClientSettings,
};
use self::{operations::Operations, process::DriverProcess};
use crate::SystemError;
pub use crate::executable::find_program;

/// Time for a driver to print its address, and to answer `Configure`.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
const PING_TIMEOUT_MS: u32 = 10_000;
const PING_INTERVAL: Duration = Duration::from_millis(20);
/// The longest ping is recorded once in this interval.
const DELAY_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a process to be seen as ended after its connection has.
const EXIT_DELAY: Duration = Duration::from_millis(100);
/// HTTP/2 flow-control window, large enough that a burst of operations is not held back.
const WINDOW_BYTES: u32 = 16 << 20;
/// Maximum length of a driver's text in the history, in characters.
const TEXT_MAX: usize = 200;

/// Returns the names of the replica groups that a driver reports on.
pub(crate) fn groups(shards: Option<u32>) -> Vec<String> {
    shards.map_or_else(
        || vec!["cluster".to_owned()],
        |count| (0..count).map(group_of).collect(),
    )
}

/// Returns a feature that `load` needs and that is not among the `features`, and the remedy.
fn missing_feature(features: &DriverFeatures, load: &LoadSpec) -> Option<(&'static str, &'static str)> {
    let reads_locally = load
        .settings::<RegisterSettings>()
        .is_ok_and(|it| it.reads == ReadMode::Local);
    let reads_during_load = load.settings::<PutSettings>().is_ok_and(|it| it.read_every.is_some());
    Some(match load.class {
        Class::Send if !features.sessions => ("sessions", "use a `put` load instead of `send`, or see docs/drivers.md"),
        Class::Send if load.consumer_groups && !features.consumer_groups => {
            ("consumer_groups", "remove `consumer_groups`")
        }
        Class::Register if !features.registers => ("registers", "use another load than `register`"),
        Class::Register if reads_locally && !features.local_reads => ("local_reads", "remove `reads: local`"),
        Class::Put if reads_during_load && !features.reads => ("reads", "remove `read_every`"),
        _ => return None,
    })
}

fn unused_features(features: &DriverFeatures, classes: &[Class]) -> Option<String> {
    let read: &[Class] = if features.reads_only_logs {
        &[Class::Put]
    } else {
        &[Class::Put, Class::Send]
    };
    let uses = [
        (features.reads, "`read`", read),
        // firedrill does not know which nodes serve if the driver chooses them.
        (
            features.reads_through_nodes,
            "`read_through`",
            if features.routes { &[] } else { read },
        ),
        (features.consumes, "`consume`", &[Class::Put]),
        (features.sessions, "`connect`", &[Class::Send]),
        (features.registers, "`compare_and_set`", &[Class::Register]),
    ];
    let is_unused = |users: &[Class]| !users.iter().any(|it| classes.contains(it));
    let unused = uses
        .into_iter()
        .filter(|(is_implemented, _, users)| *is_implemented && is_unused(users));
    let unused = Vec::from_iter(unused.map(|(_, name, _)| name)).join(" and ");
    (!unused.is_empty() && !classes.is_empty() && !features.general_purpose).then(|| {
        format!(
            "the driver implements {unused}, which no load of this run uses; set `general_purpose` if that is intended"
        )
    })
}

/// A connection to a running driver. Dropping it ends the driver.
pub struct Driver {
    state: Arc<State>,
    rpc: DriverClient<Channel>,
    features: DriverFeatures,
    nodes: Vec<DriverNode>,
    shards: Option<u32>,
    /// Copies on other hosts. If there are any, they hold all sessions.
    remotes: Vec<Self>,
    /// Runs the connection, so that the controller's work does not delay responses.
    executor: Executor,
}

/// The part of a [`Driver`] that its tasks share.
struct State {
    name: String,
    log: PathBuf,
    clock: RunClock,
    process: Mutex<Option<DriverProcess>>,
    operations: Operations,
    failure: OnceLock<String>,
    stall_limit: OnceLock<Duration>,
}

impl State {
    fn new(name: String, log: &Path, process: Option<DriverProcess>, clock: RunClock) -> Arc<Self> {
        Arc::new(Self {
            name,
            log: log.to_owned(),
            clock,
            process: Mutex::new(process),
            operations: Operations::new(clock),
            failure: OnceLock::new(),
            stall_limit: OnceLock::new(),
        })
    }

    /// Fails the driver because it would ignore the scenario's `key`.
    fn lacks(&self, key: &str) -> String {
        self.fail(&format!(
            "does not support `{key}`; remove that setting, or use another driver"
        ))
    }

    /// Records that the driver did `what`, unless it has failed before, and returns its first failure.
    fn fail(&self, what: &str) -> String {
        let failure = self.failure.get_or_init(|| {
            let exit = lock(&self.process).as_ref().and_then(DriverProcess::exit_status);
            let output = process::output_tail(&self.log);
            format!("the driver {} {}{output}", self.name, exit.as_deref().unwrap_or(what))
        });
        self.operations.close();
        failure.clone()
    }

    /// Like [`State::fail`], for a lost connection: the exit status explains that better, but follows a little later.
    async fn fail_after_exit(&self, what: &str) -> String {
        self.clock.sleep(EXIT_DELAY).await;
        self.fail(what)
    }

    /// Fails the driver unless `status` means that the system did not answer.
    fn expect_unavailable(&self, method: &str, status: &Status) {
        // A transport error has a source. It ends the Perform stream too, which reports it with the exit status.
        let is_transport = std::error::Error::source(status).is_some();
        if !is_transport && !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) {
            self.fail(&call_failed(method, status));
        }
    }
}

fn call_failed(method: &str, status: &Status) -> String {
    format!(
        "failed {method} with {:?}: {}",
        status.code(),
        shorten(status.message())
    )
}

/// No node is at fault, and no retry can succeed.
fn driver_failed() -> CallFailure {
    CallFailure {
        retryable: false,
        ..CallFailure::unknown("driver failed")
    }
}

fn shorten(text: &str) -> String {
    firedrill_core::base::log_text::redact(text)
        .chars()
        .take(TEXT_MAX)
        .collect()
}

impl Driver {
    /// Starts `command`, with its output in the file `log`, and tells it about the `nodes`. Without a `namespace`, it
    /// is on the host's network.
    ///
    /// # Errors
    /// Returns [`SystemError::Driver`] if the program does not start or does not speak the protocol.
    pub async fn start(
        command: &[String],
        nodes: Vec<DriverNode>,
        log: &Path,
        access: &Access,
        namespace: Option<ClientNamespace>,
    ) -> Result<Self, SystemError> {
        let request = access.request().map_err(SystemError::Invalid)?;
        let name = format!("`{}`", shorten(&command.join(" ")));
        let not_started = |error| SystemError::Driver(format!("the driver {name} did not start: {error}"));
        let (process, address) = DriverProcess::spawn(command, log, namespace.as_ref()).map_err(not_started)?;
        let state = State::new(name, log, Some(process), RunClock::start());
        let Ok(Ok(address)) = tokio::time::timeout(START_TIMEOUT, address).await else {
            let what = format!("did not print its address, as `127.0.0.1:PORT`, within {START_TIMEOUT:?}");
            return Err(SystemError::Driver(state.fail_after_exit(&what).await));
        };
        // The channel keeps the namespace's relays open.
        let namespace = Arc::new(namespace);
        let dial = move || {
            let namespace = Arc::clone(&namespace);
            async move {
                let stream = match &*namespace {
                    Some(namespace) => namespace.connect(address).await?,
                    None => TcpStream::connect(address).await?,
                };
                stream.set_nodelay(true)?;
                Ok(stream)
            }
        };
        Self::configure(state, dial, ConfigureRequest { nodes, ..request }, access).await
    }

    /// Adds a copy of the driver that runs on another host.
    pub(crate) async fn add_remote(&mut self, remote: RemoteDriver, access: &Access) -> Result<(), SystemError> {
        let node = |own: &DriverNode| DriverNode {
            address: remote
                .addresses
                .get(&own.name)
                .map(ToString::to_string)
                .unwrap_or_default(),
            // The local copy's relays cannot be reached from there, and only it is asked for statuses.
            direct: own.advertised.clone(),
            ..own.clone()
        };
        let request = ConfigureRequest {
            nodes: self.nodes.iter().map(node).collect(),
            ..access.request().map_err(SystemError::Invalid)?
        };
        let state = State::new(
            format!("{} in {}", self.state.name, remote.host),
            &remote.log,
            None,
            RunClock::start(),
        );
        let mut stream = Some(remote.stream);
        let dial = move || std::future::ready(stream.take().ok_or(io::ErrorKind::NotConnected.into()));
        self.remotes.push(Self::configure(state, dial, request, access).await?);
        Ok(())
    }

    async fn configure<S, F>(
        state: Arc<State>,
        mut dial: impl FnMut() -> F + Send + 'static,
        request: ConfigureRequest,
        access: &Access,
    ) -> Result<Self, SystemError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        F: Future<Output = io::Result<S>> + Send + 'static,
    {
        let (executor, nodes) = (Executor::new(&state.clock)?, request.nodes.clone());
        let endpoint = Endpoint::from_static("http://localhost")
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        let connector = tower::service_fn(move |_| {
            let stream = dial();
            async { stream.await.map(TokioIo::new) }
        });
        let channel = executor.run(async move { endpoint.connect_with_connector_lazy(connector) });
        let mut rpc = DriverClient::new(channel.await?);
        let features = match tokio::time::timeout(START_TIMEOUT, rpc.configure(request)).await {
            Ok(Ok(features)) => Ok(features.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(DriverFeatures::default()),
            Ok(Err(status)) => Err(state.fail_after_exit(&call_failed("Configure", &status)).await),
            Err(_) => Err(state.fail(&format!("did not answer Configure within {START_TIMEOUT:?}"))),
        };
        let features = features.map_err(SystemError::Driver)?;
        if let Some(key) = access.ignored(&features) {
            return Err(SystemError::Driver(state.lacks(key)));
        }
        let driver = Self {
            features,
            state: Arc::clone(&state),
            rpc: rpc.clone(),
            nodes,
            shards: access.shards,
            remotes: Vec::new(),
            executor,
        };
        driver.executor.handle().spawn(async move {
            let problem = state.operations.run(rpc).await;
            state.fail_after_exit(&problem).await;
        });
        if driver.ping().await.is_none() {
            return Err(SystemError::Driver(driver.failure_soon().await));
        }
        Ok(driver)
    }

    /// Returns the first thing that the driver did wrong, with the end of its output.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        // The local copy is stopped when another fails.
        self.processes().rev().find_map(|it| it.state.failure.get().cloned())
    }

    fn processes(&self) -> impl DoubleEndedIterator<Item = &Self> {
        std::iter::once(self).chain(&self.remotes)
    }

    /// Returns the failure of a driver whose request was left unanswered. The cause may still be on its way.
    async fn failure_soon(&self) -> String {
        self.state.clock.sleep(EXIT_DELAY).await;
        self.state.fail_after_exit("stopped answering").await
    }

    /// Sets the stall under load at which the driver has failed. Only the first call has an effect.
    pub fn set_stall_limit(&self, limit: Duration) {
        self.state.stall_limit.get_or_init(|| limit);
    }

    /// Returns whether the driver reports the roles of nodes.
    #[must_use]
    pub const fn reports_status(&self) -> bool {
        self.features.reports_status
    }

    /// Returns the first feature that one of the `loads` needs and the driver lacks, with the remedy.
    #[must_use]
    pub fn missing_feature(&self, loads: &[LoadSpec]) -> Option<String> {
        let (feature, remedy) = loads.iter().find_map(|load| missing_feature(&self.features, load))?;
        let name = &self.state.name;
        Some(format!(
            "the driver {name} does not have the feature `{feature}`; {remedy}"
        ))
    }

    /// Returns a warning if the driver implements something that a load of these `classes` does not use. Its author may
    /// believe that the run checks it.
    #[must_use]
    pub fn unused_features(&self, classes: &[Class]) -> Option<String> {
        unused_features(&self.features, classes)
    }

    /// Returns whether it can read a log back.
    #[must_use]
    pub const fn reads(&self) -> bool {
        self.features.reads
    }

    /// Returns whether it has a consumer.
    #[must_use]
    pub const fn consumes(&self) -> bool {
        self.features.consumes
    }

    /// Returns the number of replica groups. The status of each takes a call.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.shards.unwrap_or(1)
    }

    /// Ends the driver's process.
    pub fn stop(&self) {
        lock(&self.state.process).take();
    }

    /// Returns the round trip of a ping, or `None` if the driver has failed.
    async fn ping(&self) -> Option<Duration> {
        let sent = self.state.clock.now();
        let request = PerformRequest {
            kind: Kind::Ping.into(),
            timeout_ms: PING_TIMEOUT_MS,
            ..PerformRequest::default()
        };
        self.state.operations.perform(request).await?;
        Some(self.state.clock.now().since(sent))
    }

    /// Like [`Driver::ping`], and fails a driver that takes `limit` under load.
    async fn ping_within(&self, limit: Duration) -> Option<Duration> {
        let load = self.state.operations.load();
        let round_trip = self.ping().await?;
        // Without load, as during the final read, a slow driver distorts nothing.
        if round_trip >= limit && self.state.operations.load() > load {
            self.state.fail(&format!(
                "stalled: it took {} ms to answer a ping; the limit is {} ms, the lower of `validity.driver_stall` \
                 and the load's `timeout`",
                round_trip.as_millis(),
                limit.as_millis()
            ));
        }
        Some(round_trip)
    }

    /// Records the driver's description, and then its delay for the error bounds, until it fails.
    pub async fn record_delays(&self, system: &str, recorder: &Recorder, clock: RunClock) {
        recorder.record(Event::Harness(HarnessEvent {
            at: clock.now(),
            kind: HarnessKind::Note,
            text: format!(
                "driver {} of {system}: {}",
                self.state.name,
                firedrill_core::base::log_text::redact(&self.features.description)
            ),
        }));
        let (mut from, mut longest) = (clock.now(), Duration::ZERO);
        loop {
            let limit = self.state.stall_limit.get().copied().unwrap_or(STALL_MIN);
            for round_trip in join_all(self.processes().map(|it| it.ping_within(limit))).await {
                let Some(round_trip) = round_trip else { return };
                longest = longest.max(round_trip);
            }
            let at = clock.now();
            if at.since(from) >= DELAY_INTERVAL {
                recorder.record(Event::custom(DriverDelay {
                    system: system.to_owned(),
                    from,
                    at,
                    round_trip_ns: Nanos::from_duration(longest).0,
                }));
                (from, longest) = (at, Duration::ZERO);
            }
            clock.sleep(PING_INTERVAL).await;
        }
    }

    /// Returns the status of `node`, or `None` if it does not answer. The caller enforces the deadline.
    pub async fn status(&self, node: &str) -> Option<NodeStatus> {
        if !self.reports_status() {
            return None;
        }
        let ask = |shard| async move {
            let node = node.to_owned();
            self.rpc
                .clone()
                .get_replica_status(GetReplicaStatusRequest { node, shard })
                .await
        };
        let answers = join_all((0..self.shards()).map(ask)).await;
        let has_answered = answers.iter().any(Result::is_ok);
        let (mut all, mut delay_ms) = (NodeStatus::default(), 0);
        for (group, status) in groups(self.shards).into_iter().zip(answers) {
            let unavailable = |status: &Status| self.state.expect_unavailable("GetReplicaStatus", status);
            let Ok(status) = status.inspect_err(unavailable).map(tonic::Response::into_inner) else {
                continue;
            };
            if status.role() == Role::Unspecified {
                self.state.fail(&format!("reported {node} without a valid `role`"));
                return None;
            }
            all.groups.extend((status.role() != Role::None).then(|| GroupStatus {
                group,
                leader: status.role() == Role::Leader,
                term: status.term,
                in_sync: status.in_sync,
                ..GroupStatus::default()
            }));
            (all.release, delay_ms) = (shorten(&status.version), status.delay_ms.max(delay_ms));
        }
        if delay_ms > 0 {
            all.gauges.insert(STATUS_DELAY_GAUGE.to_owned(), delay_ms.into());
        }
        has_answered.then_some(all)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_that_no_load_uses_gets_a_warning() {
        let mut features = DriverFeatures {
            reads: true,
            consumes: true,
            sessions: true,
            ..DriverFeatures::default()
        };
        let unused = |features: &DriverFeatures, class| unused_features(features, &[class]).unwrap_or_default();
        assert!(unused(&features, Class::Send).contains("implements `consume`, which"));
        assert!(unused(&features, Class::Request).contains("`read` and `consume` and `connect`"));
        assert_eq!(unused_features(&features, &[Class::Put, Class::Send]), None);
        features.reads_only_logs = true;
        assert!(unused(&features, Class::Send).contains("implements `read` and"));
        (features.reads_through_nodes, features.routes) = (true, true);
        assert!(unused(&features, Class::Put).contains("implements `read_through` and"));
        features.general_purpose = true;
        assert_eq!(unused(&features, Class::Request), "");
    }
}
