//! Serves `firedrill.v1.Driver` for a [`System`].

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use firedrill_proto::firedrill::v1::{
    driver_server::{Driver, DriverServer},
    perform_request::Kind,
    perform_response::Outcome,
    *,
};
use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Response, Status, Streaming, async_trait,
    codegen::BoxStream,
    transport::{Server, server::TcpIncoming},
};

use crate::{
    access,
    queue::{self, Queued},
    sessions, shards,
    system::{Failure, OWN_LOG, Sink, System},
};

/// Answers and messages that may wait for firedrill to read them.
pub const BUFFER: usize = 4096;
/// The longest that one call may take. firedrill repeats SetUp and Drain.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// firedrill cancels a read sooner, after a time that grows with the log.
const READ_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The pause before the consumer tries the next node.
const FAILOVER_PAUSE: Duration = Duration::from_millis(50);

/// Prints the address, and serves until standard input ends.
pub async fn run<S: System>() -> Result<()> {
    let service = Service::<S> {
        configured: OnceLock::new(),
        sessions: Arc::default(),
        consumed: Arc::default(),
        messages: Arc::default(),
        set_ups: AtomicUsize::new(0),
        idle_writes: OnceLock::new(),
    };
    listen(service).await
}

pub async fn listen(driver: impl Driver) -> Result<()> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).context("cannot listen on 127.0.0.1")?;
    println!("{}", incoming.local_addr()?);
    let (ended, input_ended) = oneshot::channel();
    std::thread::spawn(move || ended.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let service = DriverServer::new(driver);
    let server = Server::builder().add_service(service.max_decoding_message_size(usize::MAX));
    tokio::select! {
        served = server.serve_with_incoming(incoming.with_nodelay(Some(true))) => Ok(served?),
        _ = input_ended => Ok(()),
    }
}

struct Service<S> {
    /// A driver for each shard, and the nodes.
    configured: OnceLock<(Vec<Arc<S>>, Vec<DriverNode>)>,
    /// Set by Configure, if the system has sessions.
    sessions: Arc<OnceLock<sessions::Service>>,
    consumed: Arc<AtomicU64>,
    /// Set by Consume.
    messages: Arc<OnceLock<mpsc::Sender<Queued<ConsumedMessage>>>>,
    /// The number of SetUp calls. Each uses the next node.
    set_ups: AtomicUsize,
    /// The task that writes if no load does. It is `None` if the first set-up had logs or registers.
    idle_writes: OnceLock<Option<tokio::task::JoinHandle<()>>>,
}

impl<S> Service<S> {
    fn configured(&self) -> Result<&(Vec<Arc<S>>, Vec<DriverNode>), Status> {
        let configured = self.configured.get();
        configured.ok_or_else(|| Status::failed_precondition("call Configure first"))
    }
}

#[async_trait]
impl<S: System> Driver for Service<S> {
    type PerformStream = ReceiverStream<Result<PerformResponse, Status>>;
    type ConsumeStream = BoxStream<ConsumedMessage>;
    type ReadLogStream = BoxStream<StoredItem>;
    type ListenStream = BoxStream<ConnectionEvent>;

    async fn configure(&self, request: Request<ConfigureRequest>) -> Result<Response<DriverFeatures>, Status> {
        access::configure(request.get_ref())?;
        let nodes = request.get_ref().nodes.clone();
        if nodes.is_empty() {
            return Err(Status::invalid_argument("there are no nodes"));
        }
        let shards = (0..request.get_ref().shards.max(1) as usize).map(|shard| Arc::new(S::new(nodes.clone(), shard)));
        let first = self.configured.set((shards.collect(), nodes));
        first.map_err(|_| Status::failed_precondition("Configure was already called"))?;
        if let Some(system) = self.configured()?.0[0].sessions() {
            let sessions = self
                .sessions
                .get_or_init(|| sessions::Service::new(system, S::features()));
            sessions.configure(request).await?;
        }
        Ok(Response::new(S::features()))
    }

    async fn set_up(&self, request: Request<SetUpRequest>) -> Result<Response<SetUpResponse>, Status> {
        let (systems, nodes) = self.configured()?;
        let node = &nodes[self.set_ups.fetch_add(1, Ordering::Relaxed) % nodes.len()];
        shards::assign(request.get_ref().shards.clone());
        for system in systems {
            within(CALL_TIMEOUT, system.set_up(&node.address)).await?;
            if let SetUpRequest {
                registers: true, logs, ..
            } = request.get_ref()
            {
                within(CALL_TIMEOUT, system.set_up_registers(&node.address, !logs.is_empty())).await?;
            }
        }
        if S::STATUS_NEEDS_WRITES {
            // Sessions have queues of their own, so a `send` load leaves the log that has the status idle.
            let is_idle = request.get_ref().logs.is_empty() && !request.get_ref().registers;
            let start = || is_idle.then(|| tokio::spawn(write_while_idle(systems.clone(), nodes.clone())));
            if let Some(task) = self.idle_writes.get_or_init(start).as_ref().filter(|_| !is_idle) {
                task.abort();
            }
        }
        match self.sessions.get().filter(|_| !request.get_ref().sessions.is_empty()) {
            Some(sessions) => sessions.set_up(request).await,
            None => Ok(Response::new(SetUpResponse {})),
        }
    }

    async fn perform(
        &self,
        request: Request<Streaming<PerformRequest>>,
    ) -> Result<Response<Self::PerformStream>, Status> {
        let systems = self.configured()?.0.clone();
        let (messages, sessions) = (Arc::clone(&self.messages), Arc::clone(&self.sessions));
        let mut requests = request.into_inner();
        let (sender, answers) = mpsc::channel(BUFFER);
        tokio::spawn(async move {
            while let Some(Ok(request)) = requests.next().await {
                let shard = match request.kind() {
                    Kind::Request => request.id as usize % systems.len(),
                    _ => shards::of(&request.log),
                };
                let (system, sender) = (Arc::clone(&systems[shard]), sender.clone());
                let backlog = messages.get().filter(|_| request.kind() == Kind::Ping).cloned();
                // The sessions answer a ping too, once their own events are written.
                let is_for_store = matches!(
                    request.kind(),
                    Kind::Put | Kind::Request | Kind::Get | Kind::Set | Kind::CompareAndSet
                );
                let started = match sessions.get().filter(|_| !is_for_store) {
                    Some(sessions) => sessions.start(request).left_future(),
                    None => async move { perform(&*system, request).await }.right_future(),
                };
                tokio::spawn(async move {
                    if let Some(backlog) = backlog {
                        queue::flush(&backlog).await;
                    }
                    sender.send(Ok(started.await)).await.is_ok()
                });
            }
        });
        Ok(Response::new(answers.into()))
    }

    async fn consume(&self, _: Request<ConsumeRequest>) -> Result<Response<Self::ConsumeStream>, Status> {
        require(S::features().consumes)?;
        let (systems, nodes) = self.configured()?.clone();
        let (sender, messages) = mpsc::channel(BUFFER);
        self.messages.get_or_init(|| sender.clone());
        let count = Arc::clone(&self.consumed);
        let sink = Sink { sender, count };
        for system in systems {
            let (nodes, sink) = (nodes.clone(), sink.clone());
            tokio::spawn(async move {
                for node in nodes.iter().cycle().take_while(|_| !sink.sender.is_closed()) {
                    if let Err(error) = system.consume(&node.address, &sink).await {
                        eprintln!("the consumer left {}: {error:#}", node.name);
                    }
                    sleep(FAILOVER_PAUSE).await;
                }
            });
        }
        Ok(Response::new(queue::stream(messages)))
    }

    async fn listen(&self, request: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        self.sessions.get().ok_or_else(missing_feature)?.listen(request).await
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
        require(S::features().consumes)?;
        for system in &self.configured()?.0 {
            within(CALL_TIMEOUT, system.drain()).await?;
        }
        let consumed = self.consumed.load(Ordering::SeqCst);
        Ok(Response::new(DrainResponse { consumed }))
    }

    async fn read_log(&self, request: Request<ReadLogRequest>) -> Result<Response<Self::ReadLogStream>, Status> {
        require(S::features().reads)?;
        let log = &request.get_ref().log;
        let items = within(READ_TIMEOUT, self.configured()?.0[shards::of(log)].read(log)).await?;
        Ok(Response::new(stream::iter(items).map(Ok).boxed()))
    }

    async fn get_replica_status(
        &self,
        request: Request<GetReplicaStatusRequest>,
    ) -> Result<Response<ReplicaStatus>, Status> {
        let (systems, nodes) = self.configured()?;
        let name = &request.get_ref().node;
        let node = nodes.iter().find(|node| node.name == *name);
        let node = node.ok_or_else(|| Status::invalid_argument(format!("there is no node `{name}`")))?;
        let system = systems
            .get(request.get_ref().shard as usize)
            .ok_or_else(|| Status::invalid_argument("there is no such shard"))?;
        Ok(Response::new(within(CALL_TIMEOUT, system.status(node)).await?))
    }
}

fn require(feature: bool) -> Result<(), Status> {
    feature.then_some(()).ok_or_else(missing_feature)
}

pub fn missing_feature() -> Status {
    Status::unimplemented("this driver does not have that feature")
}

pub fn deadline(request: &PerformRequest) -> Instant {
    // Timers round up to a millisecond, and the answer needs time to reach firedrill.
    Instant::now() + Duration::from_millis(request.timeout_ms.saturating_sub(2).into())
}

/// Turns an error or a timeout into UNAVAILABLE.
pub async fn within<T>(limit: Duration, call: impl Future<Output = Result<T>>) -> Result<T, Status> {
    let result = timeout(limit, call).await;
    let result = result.unwrap_or_else(|_| Err(anyhow!("no answer within {limit:?}")));
    result.map_err(|error| Status::unavailable(format!("{error:#}")))
}

async fn perform<S: System>(system: &S, request: PerformRequest) -> PerformResponse {
    let mut response = PerformResponse {
        id: request.id,
        ..PerformResponse::default()
    };
    let result = match request.kind() {
        Kind::Ping => Ok(None),
        Kind::Put | Kind::Get | Kind::Set | Kind::CompareAndSet => attempt(system, request, &mut response).await,
        Kind::Request => {
            let write = PerformRequest {
                log: OWN_LOG.to_owned(),
                item: request.id,
                body: Vec::new(),
                ..request
            };
            attempt(system, write, &mut response).await.map(|_| None)
        }
        _ => Err(Failure::Failed("unsupported kind of operation".to_owned())),
    };
    let (outcome, error);
    (outcome, response.position, error) = match result {
        Ok(position) => (Outcome::Ok, position, String::new()),
        Err(Failure::Failed(reason)) => (Outcome::Failed, None, reason),
        Err(Failure::Unknown(reason)) => (Outcome::Unknown, None, reason),
    };
    (response.error, response.error_detail) = crate::system::split_reason(&error);
    response.set_outcome(outcome);
    response
}

/// Writes through each node in turn until the task is aborted, so that a system without puts shows its leader. The writes bypass
/// network faults, where they would count as the traffic of clients.
async fn write_while_idle<S: System>(systems: Vec<Arc<S>>, nodes: Vec<DriverNode>) {
    const INTERVAL: Duration = Duration::from_millis(200);
    for (item, node) in (0..).zip(nodes.iter().cycle()) {
        for system in &systems {
            let write = PerformRequest {
                kind: Kind::Put.into(),
                log: OWN_LOG.to_owned(),
                item,
                address: node.direct.get("client").cloned().unwrap_or_default(),
                timeout_ms: 500,
                ..PerformRequest::default()
            };
            let _ = attempt(system.as_ref(), write, &mut PerformResponse::default()).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Makes one attempt within its timeout. If the system routes, names the node in `response`.
async fn attempt<S: System>(
    system: &S,
    put: PerformRequest,
    response: &mut PerformResponse,
) -> Result<Option<u64>, Failure> {
    let deadline = deadline(&put);
    let mut address = &put.address;
    if S::features().routes {
        let node = system.route().ok_or_else(|| Failure::Failed("no primary".to_owned()))?;
        response.node.clone_from(&node.name);
        address = &node.address;
    }
    let connection = match timeout_at(deadline, system.connect(address)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return Err(Failure::Failed(format!("{}\n{error:#}", connect_failure(&error)))),
        Err(_) => return Err(Failure::Failed("timeout before sending".to_owned())),
    };
    let answer = match put.kind() {
        Kind::Put | Kind::Request => timeout_at(deadline, system.put(connection, put)).await,
        _ => timeout_at(deadline, system.register(connection, put, response).map_ok(|()| None)).await,
    };
    answer.unwrap_or_else(|_| Err(Failure::Unknown("timeout".to_owned())))
}

pub fn connect_failure(error: &anyhow::Error) -> String {
    let cause = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    match cause.map(io::Error::kind) {
        Some(kind @ (io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)) => kind.to_string(),
        Some(io::ErrorKind::InvalidData) if access::tls().is_some() => format!("TLS: {}", error.root_cause()),
        _ => "cannot connect".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    /// Behaves as the address says.
    struct Scripted;

    #[async_trait]
    impl System for Scripted {
        type Connection = ();

        fn new(_: Vec<DriverNode>, _: usize) -> Self {
            Self
        }

        fn features() -> DriverFeatures {
            DriverFeatures::default()
        }

        async fn set_up(&self, _: &str) -> Result<()> {
            Ok(())
        }

        async fn connect(&self, address: &str) -> Result<()> {
            sleep(Duration::from_millis(60)).await;
            match address {
                "refuses" => Err(io::Error::from(io::ErrorKind::ConnectionRefused)).context("127.0.0.1:1"),
                "never accepts" => pending().await,
                _ => Ok(()),
            }
        }

        async fn put(&self, (): (), _: PerformRequest) -> Result<Option<u64>, Failure> {
            pending().await
        }

        async fn status(&self, _: &DriverNode) -> Result<ReplicaStatus> {
            pending().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_put_is_answered_in_time_and_fails_only_if_it_was_not_sent() {
        for (address, outcome, error) in [
            ("refuses", Outcome::Failed, "connection refused"),
            ("never accepts", Outcome::Failed, "timeout before sending"),
            ("never answers", Outcome::Unknown, "timeout"),
        ] {
            let request = PerformRequest {
                kind: Kind::Put.into(),
                address: address.to_owned(),
                timeout_ms: 100,
                ..PerformRequest::default()
            };
            let start = Instant::now();
            let response = perform(&Scripted, request).await;
            assert_eq!((response.outcome(), response.error.as_str()), (outcome, error));
            assert!(start.elapsed() < Duration::from_millis(100), "{address}");
        }
    }
}
