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
pub mod live_checks;
mod operations;
mod process;
mod sessions;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use firedrill_backend::ClientNamespace;
use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{DriverDelay, Event, GroupStatus, HarnessEvent, HarnessKind, NodeStatus, Recorder, STATUS_DELAY_GAUGE},
};
pub use firedrill_proto::firedrill::v1::DriverNode;
use firedrill_proto::firedrill::v1::{
    ConfigureRequest, DriverFeatures, GetReplicaStatusRequest, PerformRequest, driver_client::DriverClient,
    perform_request::Kind, replica_status::Role,
};
use firedrill_workload::{STALL_MIN, dispatcher::Executor};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

pub use self::{
    access::{Access, Credentials},
    client::ClientSettings,
};
use self::{operations::Operations, process::DriverProcess};
use crate::SystemError;
pub use crate::executable::find_program;

/// The name of the one replica group that a driver reports on.
pub const GROUP: &str = "cluster";
/// Time for a driver to print its address, and to answer `Configure`.
const START_TIMEOUT: Duration = Duration::from_secs(30);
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

/// A connection to a running driver. Dropping it ends the driver.
pub struct Driver {
    state: Arc<State>,
    rpc: DriverClient<Channel>,
    features: DriverFeatures,
    nodes: Vec<DriverNode>,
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
    /// Records that the driver did `what`, unless it has failed before, and returns its first failure.
    fn fail(&self, what: &str) -> String {
        let failure = self.failure.get_or_init(|| {
            let exit = lock(&self.process).as_ref().and_then(DriverProcess::exit_status);
            let output = process::output_tail(&self.log);
            format!("the driver `{}` {}{output}", self.name, exit.as_deref().unwrap_or(what))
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

fn shorten(text: &str) -> String {
    access::redact(text).chars().take(TEXT_MAX).collect()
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
        let request = ConfigureRequest {
            nodes: nodes.clone(),
            ..access.request().map_err(SystemError::Invalid)?
        };
        let (name, clock) = (shorten(&command.join(" ")), RunClock::start());
        let not_started = |error| SystemError::Driver(format!("the driver `{name}` did not start: {error}"));
        let (process, address) = DriverProcess::spawn(command, log, namespace.as_ref()).map_err(not_started)?;
        let (operations, queue) = Operations::new(clock);
        let state = Arc::new(State {
            name,
            log: log.to_owned(),
            clock,
            process: Mutex::new(Some(process)),
            operations,
            failure: OnceLock::new(),
            stall_limit: OnceLock::new(),
        });
        let Ok(Ok(address)) = tokio::time::timeout(START_TIMEOUT, address).await else {
            let what = format!("did not print its address, as `127.0.0.1:PORT`, within {START_TIMEOUT:?}");
            return Err(SystemError::Driver(state.fail_after_exit(&what).await));
        };
        let executor = Executor::new(&clock)?;
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(SystemError::other)?;
        let endpoint = endpoint
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        // The channel keeps the namespace's relays open.
        let namespace = Arc::new(namespace);
        let connector = tower::service_fn(move |_| {
            let namespace = Arc::clone(&namespace);
            async move {
                let stream = match &*namespace {
                    Some(namespace) => namespace.connect(address).await?,
                    None => TcpStream::connect(address).await?,
                };
                stream.set_nodelay(true)?;
                std::io::Result::Ok(TokioIo::new(stream))
            }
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
            let what = format!("does not support `{key}`; remove that setting, or use another driver");
            return Err(SystemError::Driver(state.fail(&what)));
        }
        let driver = Self {
            features,
            state: Arc::clone(&state),
            rpc: rpc.clone(),
            nodes,
            executor,
        };
        driver.executor.handle().spawn(async move {
            let problem = state.operations.run(rpc, queue).await;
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
        self.state.failure.get().cloned()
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

    /// Records the driver's description, and then its delay for the error bounds, until it fails.
    pub async fn record_delays(&self, system: &str, recorder: &Recorder, clock: RunClock) {
        recorder.record(Event::Harness(HarnessEvent {
            at: clock.now(),
            kind: HarnessKind::Note,
            text: format!(
                "driver `{}` of {system}: {}",
                self.state.name,
                access::redact(&self.features.description)
            ),
        }));
        let (mut from, mut longest) = (clock.now(), Duration::ZERO);
        loop {
            let load = self.state.operations.load();
            let Some(round_trip) = self.ping().await else { return };
            // Without load, as during the final read, a slow driver distorts nothing.
            let limit = self.state.stall_limit.get().copied().unwrap_or(STALL_MIN);
            if round_trip >= limit && self.state.operations.load() > load {
                self.state.fail(&format!(
                    "stalled: it took {} ms to answer a ping; the limit is {} ms, the lower of `validity.driver_stall` \
                     and the load's `timeout`",
                    round_trip.as_millis(),
                    limit.as_millis()
                ));
            }
            longest = longest.max(round_trip);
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
        let request = GetReplicaStatusRequest { node: node.to_owned() };
        let status = self.rpc.clone().get_replica_status(request).await;
        let unavailable = |status: &Status| self.state.expect_unavailable("GetReplicaStatus", status);
        let status = status.inspect_err(unavailable).ok()?.into_inner();
        if status.role() == Role::Unspecified {
            self.state.fail(&format!("reported {node} without a valid `role`"));
            return None;
        }
        let group = (status.role() != Role::None).then(|| GroupStatus {
            group: GROUP.to_owned(),
            leader: status.role() == Role::Leader,
            term: status.term,
            in_sync: status.in_sync,
            ..GroupStatus::default()
        });
        let delay = (status.delay_ms > 0).then(|| (STATUS_DELAY_GAUGE.to_owned(), status.delay_ms.into()));
        Some(NodeStatus {
            groups: Vec::from_iter(group),
            release: shorten(&status.version),
            gauges: delay.into_iter().collect(),
            ..NodeStatus::default()
        })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.stop();
    }
}
