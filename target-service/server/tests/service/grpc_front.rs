//! Tests the gRPC server and the client library against a stub node: what crosses the wire, and how the client
//! classifies outcomes.

use std::{
    assert_matches,
    net::{SocketAddr, TcpListener as StdListener},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_proto::chat::v1::{
    Delivery, FenceRequest, HistoryRequest, Position, Route, RoutesResponse, SendRequest, SendResponse, StatusResponse,
    SubscribeEvent, SubscribeRequest, TransferLeaderResponse, messaging_client::MessagingClient,
    subscribe_event::Event,
};
use target_service::{
    client::{CallError, Client, StreamEnd, UnknownCause},
    edge::{GatewayConfig, serve_gateway},
    env::Clock,
    grpc::{CALLS_MAX, serve_clients},
    node::{Answer, Call, ClientApi, Reason, Refusal, Request, Response},
};
use tokio::{
    net::TcpListener,
    sync::{Notify, Semaphore, mpsc, watch},
};

use crate::program::client_of;

/// A stub node that records sends and chooses its response by the recipient id.
#[derive(Default)]
struct StubNode {
    received: Mutex<Vec<(SendRequest, Call)>>,
    /// Sends to `HOLD` block on this.
    release: Latch,
    arrived: Notify,
    streams: Mutex<Vec<mpsc::Sender<Answer<SubscribeEvent>>>>,
}

struct Latch(Semaphore);

impl Default for Latch {
    fn default() -> Self {
        Self(Semaphore::new(0))
    }
}

const HOLD: u64 = 1;
const MAYBE: u64 = 2;
const SESSION_ENDED: u64 = 3;

#[tonic::async_trait]
impl ClientApi for StubNode {
    async fn call(&self, request: Request, call: Call) -> Answer<Response> {
        let after = Duration::from_millis;
        match request {
            Request::SignUp(request) => Err(Refusal {
                shard: Some(0),
                leader: Some(2),
                term: 7,
                epoch: 1,
                ..Refusal::new(Reason::NotLeader, format!("no leader of {}", request.phone))
            }),
            Request::OpenSession(_) => Err(Refusal::new(Reason::Overloaded, "log-ins").with_retry_after(after(1250))),
            Request::History(_) => Err(Refusal::new(Reason::NoQuorum, "alone").with_retry_after(after(50))),
            Request::Send(request) => {
                let position = request.recipient;
                self.received.lock().unwrap().push((request, call));
                self.arrived.notify_one();
                match position {
                    HOLD => self.release.0.acquire().await.expect("never closed").forget(),
                    MAYBE => return Err(Refusal::new(Reason::Maybe, "outcome unknown")),
                    SESSION_ENDED => return Err(Refusal::new(Reason::SessionEnded, "fenced")),
                    _ => {}
                }
                Ok(Response::of(&SendResponse {
                    position,
                    ..SendResponse::default()
                }))
            }
            Request::Subscribe(_) => {
                let (to, stream) = mpsc::channel(4);
                self.streams.lock().unwrap().push(to);
                Ok(Response::Stream(stream))
            }
            Request::Routes(_) => Ok(Response::of(&RoutesResponse {
                epoch: 1,
                shards: 1,
                routes: vec![Route {
                    shard: 0,
                    nodes: vec![1],
                    leader: 1,
                }],
                ..RoutesResponse::default()
            })),
            Request::Status(_) => Ok(Response::of(&StatusResponse {
                node: 1,
                ..StatusResponse::default()
            })),
            Request::TransferLeader(request) => Ok(Response::of(&TransferLeaderResponse { to: request.to })),
            _ => Err(Refusal::new(Reason::StaleRoute, "an old map")),
        }
    }
}

/// Serves a [`StubNode`] on its own runtime, so that dropping it simulates a crash.
struct StubServer {
    node: Arc<StubNode>,
    address: SocketAddr,
    runtime: Option<tokio::runtime::Runtime>,
}

impl StubServer {
    fn start(calls_max: usize) -> Self {
        let node = Arc::new(StubNode::default());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = StdListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let api = node.clone();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            serve_clients(listener.into(), api, calls_max, std::future::pending())
                .await
                .unwrap();
        });
        Self {
            node,
            address,
            runtime: Some(runtime),
        }
    }

    async fn client(&self) -> Client {
        let client = client_of(self.address);
        client.refresh_routes().await.unwrap();
        client
    }

    fn stream(&self) -> mpsc::Sender<Answer<SubscribeEvent>> {
        self.node
            .streams
            .lock()
            .unwrap()
            .last()
            .expect("a stream was opened")
            .clone()
    }
}

impl Drop for StubServer {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn send(recipient: u64) -> SendRequest {
    SendRequest {
        sender: 9,
        recipient,
        client_id: 4,
        ..SendRequest::default()
    }
}

#[tokio::test]
async fn refusal_details_reach_the_client() {
    let server = StubServer::start(CALLS_MAX);
    let client = server.client().await;

    let refused = client.sign_up("+4930123").await.outcome.unwrap_err();
    let CallError::Refused(refusal) = &refused else {
        panic!("{refused:?}")
    };
    assert_eq!(refusal.reason, Reason::NotLeader);
    assert_eq!(
        (refusal.shard, refusal.leader, refusal.term, refusal.epoch),
        (Some(0), Some(2), 7, 1)
    );
    assert_eq!(refusal.message, "no leader of +4930123");

    // The first client now routes to the hinted leader, which does not exist, so use a new one.
    let client = server.client().await;
    let full = client.open_session(9, 1, 5).await.outcome.unwrap_err();
    assert_eq!(
        (full.code(), full.retry_after()),
        ("OVERLOADED", Some(Duration::from_millis(1250)))
    );
    let no_quorum = client.call(HistoryRequest::default()).await.outcome.unwrap_err();
    assert_eq!((no_quorum.code(), no_quorum.surely_not_done()), ("NO_QUORUM", true));
    let ended = client.call(send(SESSION_ENDED)).await.outcome.unwrap_err();
    assert_eq!((ended.code(), ended.may_retry()), ("SESSION_ENDED", false));
    let maybe = client.call(send(MAYBE)).await.outcome.unwrap_err();
    assert_eq!(maybe.code(), UnknownCause::Maybe.as_str(), "{maybe:?}");
    assert_eq!(
        client.call(FenceRequest::default()).await.outcome.unwrap_err().code(),
        "STALE_ROUTE"
    );
}

#[tokio::test]
async fn responses_and_deadlines_pass_through() {
    let server = StubServer::start(CALLS_MAX);
    let client = server.client().await;
    let sent = client.call(send(77)).await;
    assert_eq!(sent.outcome.unwrap().position, 77);
    assert_eq!(sent.target.unwrap().node, 1);
    let (request, call) = server.node.received.lock().unwrap()[0].clone();
    assert_eq!((request.timeout_ms, request.epoch), (30_000, 1));
    assert_eq!(call.timeout, Some(Duration::from_secs(30)));
    assert_eq!(client.status(1).await.unwrap().node, 1);
    assert_eq!(client.transfer_leader(0, 5).await.outcome.unwrap().to, 5);
    assert_eq!(
        client.status(8).await.unwrap_err().code(),
        "NOT_SENT",
        "node 8 has no address"
    );
}

/// A gateway has its own call timeout. It must forward the caller's deadline if that is shorter.
#[tokio::test]
async fn gateway_propagates_deadline() {
    const CALLER_TIMEOUT: Duration = Duration::from_secs(8);
    let server = StubServer::start(CALLS_MAX);
    let (clients, peers) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    );
    let (client, peer) = (clients.local_addr().unwrap(), peers.local_addr().unwrap());
    let text = format!(
        "name = \"gw\"\nclient_listen = \"{client}\"\npeer_listen = \"{peer}\"\n\
         [nodes]\n1 = \"{}\"\n",
        server.address
    );
    let config = GatewayConfig::parse(&text).unwrap();
    let (_stop, stops) = watch::channel(false);
    tokio::spawn(async move {
        let ended = serve_gateway(clients.into(), peers.into(), &config, Clock::system(), stops).await;
        ended.unwrap();
    });
    let client = client_of(client).with_timeout(CALLER_TIMEOUT);
    // The gateway's first connection to the node may exceed its connect timeout.
    let sent = async {
        loop {
            let mapped = client.refresh_routes().await.is_ok();
            if mapped && client.call(send(77)).await.outcome.is_ok() {
                return;
            }
        }
    };
    tokio::time::timeout(3 * CALLER_TIMEOUT, sent)
        .await
        .expect("the send succeeds");
    let (request, call) = server.node.received.lock().unwrap().last().unwrap().clone();
    let left = call.timeout.unwrap();
    assert!(!left.is_zero() && left <= CALLER_TIMEOUT, "{left:?}");
    assert!((1..=8000).contains(&request.timeout_ms), "{request:?}");
}

#[tokio::test]
async fn call_limit_rejects_clients_but_not_admin_calls() {
    let server = StubServer::start(2);
    let client = server.client().await;
    let held: Vec<_> = (0..2)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.call(send(HOLD)).await.outcome })
        })
        .collect();
    while server.node.received.lock().unwrap().len() < 2 {
        server.node.arrived.notified().await;
    }
    let refused = client.call(send(5)).await.outcome.unwrap_err();
    assert_eq!(refused.code(), "OVERLOADED");
    assert!(refused.retry_after().is_some());
    assert_eq!(
        server.node.received.lock().unwrap().len(),
        2,
        "the refused call must not reach the node"
    );
    assert_eq!(client.status(1).await.unwrap().node, 1);
    server.node.release.0.add_permits(2);
    for call in held {
        call.await.unwrap().unwrap();
    }
    assert_eq!(client.call(send(5)).await.outcome.unwrap().position, 5);
}

#[tokio::test]
async fn expired_call_is_unknown_and_releases_its_slot() {
    let server = StubServer::start(1);
    let client = server.client().await;
    let short_timeout = client.with_timeout(Duration::from_millis(50));
    let error = short_timeout.call(send(HOLD)).await.outcome.unwrap_err();
    assert_eq!(error.code(), UnknownCause::Deadline.as_str(), "{error:?}");
    // The slot is released once the server also sees the deadline.
    let bounded = tokio::time::timeout(Duration::from_secs(30), async {
        while client.call(send(5)).await.outcome.is_err() {
            tokio::task::yield_now().await;
        }
    });
    bounded.await.expect("the slot is released");
}

#[tokio::test]
async fn crash_is_unknown_mid_call_and_not_sent_afterwards() {
    let server = StubServer::start(CALLS_MAX);
    let client = server.client().await;
    let address = server.address;
    let held = {
        let client = client.clone();
        tokio::spawn(async move { client.call(send(HOLD)).await.outcome })
    };
    server.node.arrived.notified().await;
    drop(server);
    let lost = held.await.unwrap().unwrap_err();
    assert_eq!(lost.code(), UnknownCause::Lost.as_str(), "{lost:?}");
    // A call that races with the disconnect may be unknown. Later calls are definitely not sent.
    let mut codes = Vec::new();
    for _ in 0..3 {
        codes.push(client.call(send(5)).await.outcome.unwrap_err().code());
    }
    assert_eq!(codes[1..], ["NOT_SENT", "NOT_SENT"], "{codes:?}");
    let fresh = client_of(address);
    assert_eq!(fresh.refresh_routes().await.unwrap_err().code(), "NOT_SENT");
    assert_eq!(fresh.call(send(5)).await.target, None);
}

#[tokio::test]
async fn accept_then_close_is_not_sent() {
    // A proxy whose upstream is down accepts the connection and closes it.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client_of(listener.local_addr().unwrap());
    let (outcome, ()) = tokio::join!(client.refresh_routes(), async {
        drop(listener.accept().await.unwrap());
    });
    assert_eq!(outcome.unwrap_err().code(), "NOT_SENT");
}

#[tokio::test]
async fn stream_yields_events_and_end_reason() {
    let server = StubServer::start(CALLS_MAX);
    let client = server.client().await;
    let request = SubscribeRequest {
        user: 9,
        device: 1,
        ..SubscribeRequest::default()
    };

    let mut stream = client.subscribe(request).await.outcome.unwrap();
    let to = server.stream();
    let delivery = |sequence| {
        Event::Delivery(Delivery {
            sequence,
            ..Delivery::default()
        })
    };
    for sequence in 1..=3 {
        let event = Some(delivery(sequence));
        to.send(Ok(SubscribeEvent { event })).await.unwrap();
    }
    let position = Event::Position(Position {
        last_sequence: 3,
        incarnation: 1,
        current: true,
    });
    let event = Some(position.clone());
    to.send(Ok(SubscribeEvent { event })).await.unwrap();
    for sequence in 1..=3 {
        assert_eq!(stream.next().await, Ok(delivery(sequence)));
    }
    assert_eq!(stream.next().await, Ok(position));
    to.send(Err(Refusal {
        leader: Some(2),
        term: 4,
        ..Refusal::new(Reason::NotLeader, "moved")
    }))
    .await
    .unwrap();
    let Err(StreamEnd::Refused(CallError::Refused(refusal))) = stream.next().await else {
        panic!("not refused")
    };
    assert_eq!((refusal.reason, refusal.leader), (Reason::NotLeader, Some(2)));

    // The first client now routes to the hinted leader, which does not exist, so use a new one.
    let client = server.client().await;
    let mut stream = client.subscribe(request).await.outcome.unwrap();
    server.node.streams.lock().unwrap().clear();
    assert_eq!(stream.next().await, Err(StreamEnd::Closed));

    let short_idle_timeout = client.with_silence_max(Duration::from_millis(50));
    let mut stream = short_idle_timeout.subscribe(request).await.outcome.unwrap();
    assert_eq!(stream.next().await, Err(StreamEnd::Silent(Duration::from_millis(50))));
    let to = server.stream();
    drop(stream);
    to.closed().await;

    let mut stream = client.subscribe(request).await.outcome.unwrap();
    drop(server);
    assert_matches!(stream.next().await, Err(StreamEnd::Lost(_)));
}

/// Paused devices stop reading, but share a connection with devices that keep reading.
#[tokio::test]
async fn unread_streams_do_not_block_shared_connection() {
    const SILENT: usize = 300;
    const BEATS: u64 = 150;
    let server = StubServer::start(CALLS_MAX);
    let client = server.client().await;
    let mut silent = Vec::new();
    for _ in 0..SILENT {
        silent.push(client.subscribe(SubscribeRequest::default()).await.outcome.unwrap());
    }
    let to_silent = server.node.streams.lock().unwrap().clone();
    let mut received = client.subscribe(SubscribeRequest::default()).await.outcome.unwrap();
    let to_active = server.stream();
    let beat = |last_sequence| {
        let position = Position {
            last_sequence,
            ..Position::default()
        };
        Event::Position(position)
    };
    // Send each heartbeat after the previous one has arrived, so that each is a separate small frame.
    for number in 1..=BEATS {
        for to in to_silent.iter().chain([&to_active]) {
            let event = Some(beat(number));
            to.send(Ok(SubscribeEvent { event }))
                .await
                .expect("the stream stays open");
        }
        assert_eq!(received.next().await, Ok(beat(number)));
    }
    for stream in &mut silent {
        for number in 1..=BEATS {
            assert_eq!(
                stream.next().await,
                Ok(beat(number)),
                "a paused reader must get every event when it resumes"
            );
        }
    }
}

#[tokio::test]
async fn serves_health_and_refuses_oversized_requests() {
    use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
    let server = StubServer::start(CALLS_MAX);
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", server.address)).unwrap();
    let channel = channel.connect().await.unwrap();
    for service in ["", "chat.v1.Messaging", "chat.v1.Admin"] {
        let request = HealthCheckRequest {
            service: service.to_owned(),
        };
        let health = HealthClient::new(channel.clone())
            .check(request)
            .await
            .unwrap()
            .into_inner();
        assert_eq!(health.status, 1, "{service:?} must be serving");
    }
    // A request over the bound is refused before it is read.
    let body = vec![0; 300 << 10];
    let mut messaging = MessagingClient::new(channel);
    let status = messaging
        .send(SendRequest {
            body: body.into(),
            ..SendRequest::default()
        })
        .await
        .unwrap_err();
    assert_eq!(status.code(), tonic::Code::InvalidArgument);
    assert!(server.node.received.lock().unwrap().is_empty());
}
