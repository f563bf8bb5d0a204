//! A driver with a broker in its own memory and a selectable defect. Its nodes are HTTP servers, which only show
//! whether a node can be reached.

use std::{
    collections::BTreeMap,
    io::Read as _,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill::{
    base::{Nanos, RunClock, lock},
    workload::payload,
};
use firedrill_proto::firedrill::v1::{
    driver_server::{Driver, DriverServer},
    perform_request::Kind,
    perform_response::Outcome,
    replica_status::Role,
    *,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_stream::{Stream, StreamExt as _, wrappers::UnboundedReceiverStream};
use tonic::{Request, Response, Status, Streaming, transport::server::TcpIncoming};

use super::roles::{ROLE, program};

/// The put at which a defect strikes.
const VICTIM: u64 = 30;
/// How long a returning node is out of sync.
pub(crate) const SYNC_TIME: Duration = Duration::from_secs(2);
pub(crate) const STATUS_DELAY_MS: u32 = 5000;

type Reply<T> = Result<Response<T>, Status>;
type Items<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Returns the command of the driver with the comma-separated `traits`.
pub(crate) fn command(traits: &str) -> Vec<String> {
    vec!["env".to_owned(), format!("{ROLE}=driver {traits}"), program()]
}

pub(crate) fn serve(traits: &str) {
    let broker = Broker {
        traits: traits.split(',').map(str::to_owned).collect(),
        clock: RunClock::start(),
        state: Arc::default(),
    };
    if !broker.has("immortal") {
        std::thread::spawn(|| std::process::exit(std::io::stdin().read(&mut [0]).map_or(1, |_| 0)));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        println!("{}", listener.local_addr().unwrap());
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let mut server = tonic::transport::Server::builder();
        server
            .add_service(DriverServer::new(broker))
            .serve_with_incoming(incoming)
            .await
            .unwrap();
    });
}

#[derive(Clone)]
struct Broker {
    traits: Vec<String>,
    clock: RunClock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    nodes: Vec<DriverNode>,
    password: String,
    shards: BTreeMap<String, u32>,
    puts: u64,
    stored: Vec<ConsumedMessage>,
    held_back: Option<ConsumedMessage>,
    consumer: Option<mpsc::UnboundedSender<ConsumedMessage>>,
    /// A put can arrive before the call that subscribes the consumer.
    before_subscription: Vec<ConsumedMessage>,
    consumed: u64,
    /// By shard.
    leaders: BTreeMap<u32, String>,
    /// When each node last failed a status query.
    last_down: BTreeMap<String, Nanos>,
}

impl State {
    fn deliver(&mut self, message: ConsumedMessage) {
        match &self.consumer {
            Some(consumer) => consumer.send(message).unwrap(),
            None => self.before_subscription.push(message),
        }
        self.consumed += 1;
    }
}

/// Sends `body` to the server at `address` and waits for the first byte of its answer.
async fn touch(address: &str, body: &[u8]) -> std::io::Result<u8> {
    let mut stream = TcpStream::connect(address).await?;
    let head = format!("GET /healthz HTTP/1.1\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).await?;
    stream.read_u8().await
}

impl Broker {
    fn has(&self, name: &str) -> bool {
        self.traits.iter().any(|it| it == name)
    }

    /// With the trait `by-name`, replaces the IP address by the node's host name.
    fn address(&self, node: &str, address: &str) -> String {
        match address.rsplit_once(':').filter(|_| self.has("by-name")) {
            Some((_, port)) => format!("{node}:{port}"),
            None => address.to_owned(),
        }
    }

    async fn require_first_node(&self) -> Result<(), Status> {
        let address = lock(&self.state).nodes[0].direct["client"].clone();
        let reached = touch(&address, b"").await.is_ok() || self.has("optimistic");
        reached.then_some(()).ok_or_else(|| Status::unavailable("down"))
    }

    async fn answer(&self, request: PerformRequest) -> Option<PerformResponse> {
        let mut response = PerformResponse {
            id: request.id,
            outcome: Outcome::Ok.into(),
            ..PerformResponse::default()
        };
        if request.kind() == Kind::Ping {
            return Some(response);
        }
        let timeout = Duration::from_millis(request.timeout_ms.into());
        let attempt = async {
            let mut address = self.address(&request.node, &request.address);
            if self.has("bypasses") {
                let first = lock(&self.state).nodes[0].clone();
                // Some traffic still meets the fault.
                tokio::spawn(async move { tokio::time::timeout(timeout, touch(&first.address, b"")).await });
                address.clone_from(&first.direct["client"]);
            }
            let send = || touch(&address, &request.body);
            if self.has("retries") {
                tokio::join!(send(), send()).0
            } else {
                send().await
            }
        };
        if !matches!(tokio::time::timeout(timeout, attempt).await, Ok(Ok(_))) {
            response.set_outcome(Outcome::Unknown);
            return Some(response);
        }
        if request.kind() == Kind::Put {
            self.put(request, response)
        } else {
            Some(response)
        }
    }

    fn put(&self, request: PerformRequest, mut response: PerformResponse) -> Option<PerformResponse> {
        let mut state = lock(&self.state);
        state.puts += 1;
        let number = state.puts;
        let strikes = |defect| number == VICTIM && self.has(defect);
        if state.shards.get(&request.log) == Some(&1) && !state.last_down.is_empty() {
            response.set_outcome(Outcome::Failed);
            return Some(response);
        }
        if strikes("leaks") {
            response.set_outcome(Outcome::Failed);
            response.error = format!("denied for {}", state.password);
            println!("out: {}", state.password);
            eprintln!("error: {}", state.password);
            return Some(response);
        }
        let message = ConsumedMessage {
            log: request.log,
            body: request.body[usize::from(self.has("truncates"))..].to_vec(),
            position: Some(number),
        };
        response.position = message.position;
        if strikes("crashes") {
            eprintln!("out of luck");
            std::process::exit(3);
        } else if strikes("stalls") {
            super::cli::pause(900);
        } else if strikes("ignores") {
            return None;
        } else if strikes("garbles") {
            response.outcome = 9;
        }
        if !strikes("forgets") {
            state.stored.push(message.clone());
        }
        if strikes("duplicates") {
            state.deliver(message.clone());
        } else if strikes("invents") {
            let body = payload::encode(1 << 40, 64).to_vec();
            state.deliver(ConsumedMessage {
                body,
                ..message.clone()
            });
        } else if number == VICTIM + 20 {
            state.held_back.take().into_iter().for_each(|late| state.deliver(late));
        }
        if strikes("reorders") {
            state.held_back = Some(message);
        } else if !(number == VICTIM - 10 && self.has("drops")) {
            state.deliver(message);
        }
        Some(response)
    }
}

#[tonic::async_trait]
impl Driver for Broker {
    type PerformStream = Items<PerformResponse>;
    type ConsumeStream = Items<ConsumedMessage>;
    type ReadLogStream = Items<StoredItem>;
    type ListenStream = Items<ConnectionEvent>;

    async fn listen(&self, _: Request<ListenRequest>) -> Reply<Self::ListenStream> {
        Err(Status::unimplemented("there are no sessions"))
    }

    async fn configure(&self, request: Request<ConfigureRequest>) -> Reply<DriverFeatures> {
        let (request, mut state) = (request.into_inner(), lock(&self.state));
        (state.nodes, state.password) = (request.nodes, request.credentials.unwrap_or_default().password);
        state.leaders = (0..request.shards)
            .map(|shard| (shard, format!("n{}", shard + 1)))
            .collect();
        Ok(Response::new(DriverFeatures {
            credentials: self.has("leaks"),
            routes: self.has("routes"),
            shards: self.has("sharded"),
            consumes: !self.has("no-consumer"),
            // Only for loads that are refused before they use these two.
            sessions: self.has("announces-more"),
            registers: self.has("announces-more"),
            reads: !self.has("queue"),
            reports_status: !self.has("no-status"),
            ..DriverFeatures::default()
        }))
    }

    async fn set_up(&self, request: Request<SetUpRequest>) -> Reply<SetUpResponse> {
        lock(&self.state).shards.extend(request.into_inner().shards);
        self.require_first_node().await?;
        if self.has("by-name") {
            let address = self.address("n1", &lock(&self.state).nodes[0].address);
            let mut idle = TcpStream::connect(address).await?;
            tokio::spawn(async move { eprintln!("idle: {:?}", idle.read_u8().await.map_err(|it| it.kind())) });
        }
        Ok(Response::new(SetUpResponse {}))
    }

    async fn perform(&self, request: Request<Streaming<PerformRequest>>) -> Reply<Self::PerformStream> {
        let (broker, mut requests) = (self.clone(), request.into_inner());
        let (responses, stream) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let (broker, responses) = (broker.clone(), responses.clone());
                tokio::spawn(async move { broker.answer(request).await.map(|it| responses.send(it)) });
            }
        });
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(stream).map(Ok))))
    }

    async fn consume(&self, _: Request<ConsumeRequest>) -> Reply<Self::ConsumeStream> {
        let (messages, stream) = mpsc::unbounded_channel();
        let mut state = lock(&self.state);
        for message in state.before_subscription.drain(..) {
            messages.send(message).unwrap();
        }
        state.consumer = Some(messages);
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(stream).map(Ok))))
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Reply<DrainResponse> {
        self.require_first_node().await?;
        let consumed = lock(&self.state).consumed;
        Ok(Response::new(DrainResponse { consumed }))
    }

    async fn read_log(&self, request: Request<ReadLogRequest>) -> Reply<Self::ReadLogStream> {
        self.require_first_node().await?;
        let stored = lock(&self.state).stored.clone().into_iter();
        let items = stored
            .filter(move |it| it.log == request.get_ref().log)
            .map(|it| StoredItem {
                position: it.position(),
                body: it.body,
            });
        Ok(Response::new(Box::pin(tokio_stream::iter(items).map(Ok))))
    }

    /// Reports no terms. The first node to be asked while there is no leader becomes it.
    async fn get_replica_status(&self, request: Request<GetReplicaStatusRequest>) -> Reply<ReplicaStatus> {
        let GetReplicaStatusRequest { node: name, shard } = request.into_inner();
        let node = lock(&self.state).nodes.iter().find(|it| it.name == name).cloned();
        let is_up = touch(&node.unwrap().direct["client"], b"").await.is_ok();
        let (mut state, now) = (lock(&self.state), self.clock.now());
        if !is_up {
            state.leaders.retain(|_, leader| *leader != name);
            state.last_down.insert(name, now);
            return Err(Status::unavailable("down"));
        }
        let has_lost_it = self.has("loses-replica") && state.last_down.contains_key(&name);
        if has_lost_it || (self.has("one-replica") && name == "n2") {
            let role = Role::None.into();
            return Ok(Response::new(ReplicaStatus {
                role,
                ..ReplicaStatus::default()
            }));
        }
        let has_synced = |down: &Nanos| now.since(*down) >= SYNC_TIME && !self.has("diverges");
        let leads = *state.leaders.entry(shard).or_insert_with(|| name.clone()) == name;
        let in_sync = state.last_down.get(&name).is_none_or(has_synced);
        Ok(Response::new(ReplicaStatus {
            role: if leads { Role::Leader } else { Role::Follower }.into(),
            in_sync: (!(leads && self.has("silent-leader"))).then_some(in_sync),
            delay_ms: STATUS_DELAY_MS,
            ..ReplicaStatus::default()
        }))
    }
}
