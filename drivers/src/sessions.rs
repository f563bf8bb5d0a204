//! Serves `firedrill.v1.Driver` for a [`Messaging`] system, whose users hold connections.
//!
//! Each connection is one future that owns its socket. Dropping the future closes the connection.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use firedrill_proto::firedrill::v1::{
    connection_event::Event, driver_server::Driver, perform_request::Kind, perform_response::Outcome, *,
};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, ready},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::{sleep_until, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait, codegen::BoxStream};

use crate::{
    access,
    queue::{self, Queued},
    serve::{self, BUFFER, deadline, within},
    system::Failure,
};

/// Creating thousands of accounts takes a while.
const SET_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Sends that may wait for one connection to take them.
const OUTBOX: usize = 1024;

/// A system under test that takes a `send` load. Any call may be cancelled.
#[async_trait]
pub trait Messaging: Send + Sync + 'static {
    /// Returns an error if the system can never serve this session.
    fn check(&self, _session: &Session) -> Result<()> {
        Ok(())
    }

    /// Creates the accounts through `node`. Succeeds if they exist. After an error it is called with the next node.
    async fn set_up(&self, _node: &DriverNode, _sessions: &[Session]) -> Result<()> {
        Ok(())
    }

    /// Runs one connection until it ends, and returns a short reason without ids or addresses.
    ///
    /// Dropping it must close the socket.
    async fn run(&self, address: &str, session: &Session, link: Link) -> Result<Infallible, String>;
}

/// A connection's link to firedrill.
pub struct Link {
    pub ready: Ready,
    pub inbox: Inbox,
    pub outbox: Outbox,
}

pub struct Ready(oneshot::Sender<()>);

impl Ready {
    /// Reports that a message sent from now on will reach the session.
    pub fn report(self) {
        self.0.send(()).ok();
    }
}

pub struct Inbox {
    connection: u64,
    paused: watch::Receiver<bool>,
    events: mpsc::Sender<Queued<ConnectionEvent>>,
}

impl Inbox {
    /// Passes a message on, also before [`Ready::report`]. Acknowledge it to the system only after this succeeds.
    ///
    /// Waits during a pause, so keep sends and keepalives going meanwhile. If cancelled, it has passed nothing on.
    pub async fn deliver(&self, message: ReceivedMessage) -> Result<(), String> {
        let mut paused = self.paused.clone();
        loop {
            paused.wait_for(|paused| !paused).await.map_err(|_| "disconnected")?;
            let permit = self.events.reserve().await.map_err(|_| "firedrill stopped listening")?;
            // The borrow delays a new pause until the message is on the stream.
            let paused = paused.borrow();
            if !*paused {
                permit.send(Queued::Event(ConnectionEvent {
                    connection: self.connection,
                    event: Some(Event::Message(message)),
                }));
                return Ok(());
            }
        }
    }
}

pub struct Outbox(mpsc::Receiver<(Outgoing, Arc<AtomicBool>)>);

impl Outbox {
    /// Returns the next message to send, in firedrill's order. From then on it may take effect. Cancel safe.
    pub async fn next(&mut self) -> Outgoing {
        while let Some((message, claimed)) = self.0.recv().await {
            if !claimed.swap(true, Ordering::SeqCst) {
                return message;
            }
        }
        std::future::pending().await
    }
}

pub struct Outgoing {
    /// The recipient's `Session.inbox`.
    pub to: String,
    /// The same for all attempts of a message.
    pub item: u64,
    pub body: Vec<u8>,
    /// Takes the system's answer. If dropped, the outcome is unknown. It is closed once the send has timed out.
    pub answer: oneshot::Sender<Result<(), Failure>>,
}

/// Prints the address, and serves until standard input ends.
pub async fn run(system: impl Messaging, features: DriverFeatures) -> Result<()> {
    serve::listen(Service::new(Box::new(system), features)).await
}

struct Connection {
    outbox: mpsc::Sender<(Outgoing, Arc<AtomicBool>)>,
    paused: watch::Sender<bool>,
    task: JoinHandle<()>,
}

struct Connections {
    system: Box<dyn Messaging>,
    listening: AtomicBool,
    open: Mutex<HashMap<u64, Connection>>,
    events: mpsc::Sender<Queued<ConnectionEvent>>,
}

type Answer = BoxFuture<'static, Result<(), Failure>>;

fn failed(reason: &str) -> Result<(), Failure> {
    Err(Failure::Failed(reason.to_owned()))
}

impl Connections {
    fn open(&self) -> MutexGuard<'_, HashMap<u64, Connection>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(self: &Arc<Self>, request: PerformRequest) -> Answer {
        match request.kind() {
            Kind::Ping if self.listening.load(Ordering::SeqCst) => {
                let events = self.events.clone();
                async move { queue::flush(&events).await }.map(Ok).boxed()
            }
            Kind::Ping => ready(Ok(())).boxed(),
            Kind::Connect => self.connect(request),
            Kind::Send => self.send(request),
            Kind::Disconnect => self.disconnect(request.connection),
            kind @ (Kind::Pause | Kind::Resume) => {
                if let Some(connection) = self.open().get(&request.connection) {
                    connection.paused.send_replace(kind == Kind::Pause);
                }
                ready(Ok(())).boxed()
            }
            Kind::Put | Kind::Request | Kind::Get | Kind::Set | Kind::CompareAndSet | Kind::Unspecified => {
                ready(failed("this driver takes only a `send` load")).boxed()
            }
        }
    }

    fn connect(self: &Arc<Self>, request: PerformRequest) -> Answer {
        let (id, deadline) = (request.connection, deadline(&request));
        let Some(session) = request.session else {
            return ready(failed("no session")).boxed();
        };
        let (report, reported) = oneshot::channel();
        let (outbox, outgoing) = mpsc::channel(OUTBOX);
        let (paused, pauses) = watch::channel(false);
        let link = Link {
            ready: Ready(report),
            inbox: Inbox {
                connection: id,
                paused: pauses,
                events: self.events.clone(),
            },
            outbox: Outbox(outgoing),
        };
        let (answer, answered) = oneshot::channel();
        let this = Arc::clone(self);
        // Locked first, so that the task cannot remove the entry before it exists.
        let mut open = self.open();
        let task = tokio::spawn(async move {
            let mut running = this.system.run(&request.address, &session, link);
            let opened = tokio::select! {
                Err(reason) = &mut running => Err(reason),
                Ok(()) = reported => Ok(()),
                () = sleep_until(deadline) => Err("timeout".to_owned()),
            };
            if let Err(reason) = opened {
                drop(running);
                this.open().remove(&id);
                answer.send(Err(Failure::Failed(reason))).ok();
                return;
            }
            answer.send(Ok(())).ok();
            let Err(reason) = running.await;
            let closed = ConnectionEvent {
                connection: id,
                event: Some(Event::Closed(reason)),
            };
            this.events.send(Queued::Event(closed)).await.ok();
            this.open().remove(&id);
        });
        open.insert(id, Connection { outbox, paused, task });
        answered.map(|answer| answer.unwrap_or(failed("disconnected"))).boxed()
    }

    fn disconnect(&self, id: u64) -> Answer {
        let connection = self.open().remove(&id);
        connection.iter().for_each(|connection| connection.task.abort());
        Box::pin(async move {
            if let Some(mut connection) = connection {
                // The socket is closed once the task has ended.
                (&mut connection.task).await.ok();
            }
            Ok(())
        })
    }

    fn send(&self, request: PerformRequest) -> Answer {
        let deadline = deadline(&request);
        let (answer, answered) = oneshot::channel();
        let (to, item, body) = (request.log, request.item, request.body);
        // Set by the connection when it takes the message, or below to withdraw it, whichever comes first.
        let claimed = Arc::new(AtomicBool::new(false));
        let queued = (Outgoing { to, item, body, answer }, Arc::clone(&claimed));
        if let Some(connection) = self.open().get(&request.connection)
            && let Err(mpsc::error::TrySendError::Full(_)) = connection.outbox.try_send(queued)
        {
            return ready(failed("too many sends waiting")).boxed();
        }
        Box::pin(async move {
            let (sent, unsent) = match timeout_at(deadline, answered).await {
                Ok(Ok(result)) => return result,
                Ok(Err(_)) => ("connection lost", "not connected"),
                Err(_) => ("timeout", "timeout before sending"),
            };
            if claimed.swap(true, Ordering::SeqCst) {
                return Err(Failure::Unknown(sent.to_owned()));
            }
            failed(unsent)
        })
    }
}

/// Returns a name that exactly the sessions that compete for the same messages share.
pub fn subscription(session: &Session) -> String {
    match session.group.as_str() {
        "" => format!("{}-{}", session.user, session.device),
        group => group.to_owned(),
    }
}

pub struct Service {
    features: DriverFeatures,
    connections: Arc<Connections>,
    /// Events wait here until Listen is called.
    events: Mutex<Option<mpsc::Receiver<Queued<ConnectionEvent>>>>,
    nodes: OnceLock<Vec<DriverNode>>,
    /// The number of SetUp calls. Each uses the next node.
    set_ups: AtomicUsize,
}

impl Service {
    /// Starts an operation before it returns, so that those of one connection take effect in order.
    pub fn start(&self, request: PerformRequest) -> impl Future<Output = PerformResponse> + use<> {
        let id = request.id;
        self.connections.start(request).map(move |result| response(id, result))
    }

    pub fn new(system: Box<dyn Messaging>, features: DriverFeatures) -> Self {
        let (events, receiver) = mpsc::channel(BUFFER);
        let open = Mutex::default();
        Self {
            features,
            connections: Arc::new(Connections {
                system,
                listening: AtomicBool::new(false),
                open,
                events,
            }),
            events: Mutex::new(Some(receiver)),
            nodes: OnceLock::new(),
            set_ups: AtomicUsize::new(0),
        }
    }
}

#[async_trait]
impl Driver for Service {
    type PerformStream = ReceiverStream<Result<PerformResponse, Status>>;
    type ListenStream = BoxStream<ConnectionEvent>;
    type ConsumeStream = BoxStream<ConsumedMessage>;
    type ReadLogStream = BoxStream<StoredItem>;

    async fn configure(&self, request: Request<ConfigureRequest>) -> Result<Response<DriverFeatures>, Status> {
        access::configure(request.get_ref())?;
        let nodes = request.into_inner().nodes;
        if nodes.is_empty() {
            return Err(Status::invalid_argument("there are no nodes"));
        }
        let first = self.nodes.set(nodes);
        first.map_err(|_| Status::failed_precondition("Configure was already called"))?;
        Ok(Response::new(self.features.clone()))
    }

    async fn set_up(&self, request: Request<SetUpRequest>) -> Result<Response<SetUpResponse>, Status> {
        let nodes = self.nodes.get();
        let nodes = nodes.ok_or_else(|| Status::failed_precondition("call Configure first"))?;
        let (system, sessions) = (&self.connections.system, &request.get_ref().sessions);
        if sessions.is_empty() {
            return Err(Status::invalid_argument("this driver takes only a `send` load"));
        }
        let checked = sessions.iter().try_for_each(|session| system.check(session));
        checked.map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
        let node = &nodes[self.set_ups.fetch_add(1, Ordering::Relaxed) % nodes.len()];
        within(SET_UP_TIMEOUT, system.set_up(node, sessions)).await?;
        Ok(Response::new(SetUpResponse {}))
    }

    async fn perform(
        &self,
        request: Request<Streaming<PerformRequest>>,
    ) -> Result<Response<Self::PerformStream>, Status> {
        let connections = Arc::clone(&self.connections);
        let mut requests = request.into_inner();
        let (sender, answers) = mpsc::channel(BUFFER);
        tokio::spawn(async move {
            while let Some(Ok(request)) = requests.next().await {
                let (id, sender) = (request.id, sender.clone());
                let answer = connections.start(request);
                tokio::spawn(async move { sender.send(Ok(response(id, answer.await))).await.is_ok() });
            }
        });
        Ok(Response::new(answers.into()))
    }

    async fn listen(&self, _: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner).take();
        let events = events.ok_or_else(|| Status::failed_precondition("Listen was already called"))?;
        self.connections.listening.store(true, Ordering::SeqCst);
        Ok(Response::new(queue::stream(events)))
    }

    async fn consume(&self, _: Request<ConsumeRequest>) -> Result<Response<Self::ConsumeStream>, Status> {
        Err(serve::missing_feature())
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
        Err(serve::missing_feature())
    }

    async fn read_log(&self, _: Request<ReadLogRequest>) -> Result<Response<Self::ReadLogStream>, Status> {
        Err(serve::missing_feature())
    }

    async fn get_replica_status(&self, _: Request<GetReplicaStatusRequest>) -> Result<Response<ReplicaStatus>, Status> {
        Err(serve::missing_feature())
    }
}

fn response(id: u64, result: Result<(), Failure>) -> PerformResponse {
    let (outcome, error) = match result {
        Ok(()) => (Outcome::Ok, String::new()),
        Err(Failure::Failed(reason)) => (Outcome::Failed, reason),
        Err(Failure::Unknown(reason)) => (Outcome::Unknown, reason),
    };
    PerformResponse {
        id,
        outcome: outcome.into(),
        error,
        ..PerformResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    /// Behaves as the address says. Each open connection holds a clone of the `Arc`.
    #[derive(Default)]
    struct Fake(Arc<()>);

    #[async_trait]
    impl Messaging for Fake {
        async fn run(&self, address: &str, _: &Session, mut link: Link) -> Result<Infallible, String> {
            let _socket = Arc::clone(&self.0);
            match address {
                "refuses" => return Err("refused".to_owned()),
                "never accepts" => pending().await,
                "has a backlog" => link.inbox.deliver(message("old")).await?,
                _ => {}
            }
            link.ready.report();
            if address == "is slow" {
                sleep(Duration::from_millis(150)).await;
            }
            loop {
                let Outgoing { to, body, answer, .. } = link.outbox.next().await;
                match to.as_str() {
                    "closes" => return Err("reset".to_owned()),
                    "never answers" => pending().await,
                    _ => answer.send(Ok(())).ok(),
                };
                link.inbox.deliver(ReceivedMessage { body, sender: to }).await?;
            }
        }
    }

    fn message(text: &str) -> ReceivedMessage {
        let (body, sender) = (text.into(), text.into());
        ReceivedMessage { body, sender }
    }

    impl Service {
        pub fn of(system: impl Messaging) -> Self {
            Self::new(Box::new(system), DriverFeatures::default())
        }

        pub fn perform_one(&self, request: PerformRequest) -> Answer {
            self.connections.start(request)
        }

        pub async fn events(&mut self) -> Vec<Event> {
            let receiver = self.events.get_mut().unwrap().as_mut().unwrap();
            let mut events = Vec::new();
            while let Ok(Some(Queued::Event(event))) = timeout(Duration::from_secs(1), receiver.recv()).await {
                events.extend(event.event);
            }
            events
        }
    }

    impl Service {
        /// `text` is the address, the recipient and the body.
        fn begin(&self, kind: Kind, text: &str) -> Answer {
            self.perform_one(PerformRequest {
                kind: kind.into(),
                address: text.into(),
                log: text.into(),
                body: text.into(),
                timeout_ms: 100,
                session: Some(Session::default()),
                ..PerformRequest::default()
            })
        }
    }

    async fn connected(address: &str) -> Service {
        let service = Service::of(Fake::default());
        assert_eq!(service.begin(Kind::Connect, address).await, Ok(()));
        service
    }

    fn unknown(reason: &str) -> Result<(), Failure> {
        Err(Failure::Unknown(reason.to_owned()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_connect_is_answered_in_time_and_leaves_nothing_open() {
        for (address, reason) in [("refuses", "refused"), ("never accepts", "timeout")] {
            let sockets = Arc::new(());
            let mut service = Service::of(Fake(Arc::clone(&sockets)));
            let start = Instant::now();
            assert_eq!(service.begin(Kind::Connect, address).await, failed(reason));
            assert!(start.elapsed() < Duration::from_millis(100));
            assert_eq!(
                (Arc::strong_count(&sockets) - 2, service.connections.open().len()),
                (0, 0)
            );
            assert_eq!(service.events().await, []);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_disconnect_closes_the_socket_without_an_event() {
        for (address, answer) in [("accepts", Ok(())), ("never accepts", failed("disconnected"))] {
            let sockets = Arc::new(());
            let mut service = Service::of(Fake(Arc::clone(&sockets)));
            let connect = service.begin(Kind::Connect, address);
            sleep(Duration::from_millis(10)).await;
            assert_eq!(Arc::strong_count(&sockets) - 2, 1);
            assert_eq!(service.begin(Kind::Disconnect, "").await, Ok(()));
            assert_eq!(Arc::strong_count(&sockets) - 2, 0);
            assert_eq!(connect.await, answer);
            assert_eq!(service.begin(Kind::Send, "a").await, failed("not connected"));
            assert_eq!(service.events().await, []);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn messages_come_in_order_and_before_the_end() {
        let mut service = connected("has a backlog").await;
        let [a, closes, b] = ["a", "closes", "b"].map(|to| service.begin(Kind::Send, to));
        assert_eq!(b.await, failed("not connected"));
        assert_eq!(closes.await, unknown("connection lost"));
        assert_eq!(a.await, Ok(()));
        let [old, a] = ["old", "a"].map(message).map(Event::Message);
        assert_eq!(service.events().await, [old, a, Event::Closed("reset".to_owned())]);
        assert!(service.connections.open().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_send_that_times_out_fails_only_if_it_will_never_be_sent() {
        let mut service = connected("is slow").await;
        assert_eq!(service.begin(Kind::Send, "a").await, failed("timeout before sending"));
        assert_eq!(service.begin(Kind::Send, "never answers").await, unknown("timeout"));
        assert_eq!(service.events().await, []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_waits_behind_the_events_once_firedrill_listens() {
        let service = connected("has a backlog").await;
        assert_eq!(service.begin(Kind::Ping, "").await, Ok(()));
        let events = service.listen(Request::new(ListenRequest {})).await.unwrap();
        let mut ping = service.begin(Kind::Ping, "");
        assert!(timeout(Duration::from_secs(1), &mut ping).await.is_err());
        tokio::spawn(events.into_inner().count());
        assert_eq!(timeout(Duration::from_secs(1), ping).await, Ok(Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_holds_messages_back() {
        let mut service = connected("accepts").await;
        assert_eq!(service.begin(Kind::Pause, "").await, Ok(()));
        assert_eq!(service.begin(Kind::Send, "a").await, Ok(()));
        assert_eq!(service.events().await, []);
        assert_eq!(service.begin(Kind::Resume, "").await, Ok(()));
        assert_eq!(service.events().await, [Event::Message(message("a"))]);
    }
}
