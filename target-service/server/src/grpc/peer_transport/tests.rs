//! Tests of the transport over real sockets, with peers that start, die and go silent.

use std::{collections::BTreeSet, sync::Mutex};

use chat_node::{Identity, Protocols};
use chat_state::env::SimDisk;
use firedrill_proto::chat::v1::{PeerFrame, ShutdownNotice, peer_message::Message};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};

use super::*;
use crate::grpc::serve_peers;

#[derive(Debug, PartialEq, Eq)]
enum SinkEvent {
    From(u64, Vec<u64>),
    Reset(u64),
}

#[derive(Clone)]
struct ChannelSink(mpsc::UnboundedSender<SinkEvent>);

impl PeerSink for ChannelSink {
    fn deliver(&self, from: u64, messages: Vec<PeerMessage>) {
        let term = |message: PeerMessage| match message.message {
            Some(Message::ShutdownNotice(shutdown_notice)) => shutdown_notice.term,
            other => panic!("unexpected message: {other:?}"),
        };
        let _ = self
            .0
            .send(SinkEvent::From(from, messages.into_iter().map(term).collect()));
    }

    fn peer_reset(&self, peer: u64) {
        let _ = self.0.send(SinkEvent::Reset(peer));
    }
}

fn message(term: u64) -> PeerMessage {
    PeerMessage {
        shard: 0,
        message: Some(Message::ShutdownNotice(ShutdownNotice {
            term,
            ..ShutdownNotice::default()
        })),
        traces: Vec::new(),
    }
}

/// A node that has only a transport, on its own runtime. Dropping it simulates a crash.
struct TestNode {
    transport: PeerTransport,
    runtime: Option<tokio::runtime::Runtime>,
    received: Mutex<mpsc::UnboundedReceiver<SinkEvent>>,
}

impl TestNode {
    fn start(node: u64, listener: std::net::TcpListener, peers: &BTreeMap<u64, String>) -> Self {
        let (sender, received) = mpsc::unbounded_channel();
        let transport = PeerTransport::new(node, peers);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let options = PeerOptions {
            // Long timeouts, so that a busy machine does not end connections.
            connect_timeout: Duration::from_secs(5),
            keepalive_timeout: Duration::from_secs(20),
            ..PeerOptions::default()
        };
        let guard = runtime.enter();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let served = serve_peers(
            listener.into(),
            transport.clone(),
            options,
            ChannelSink(sender.clone()),
            std::future::pending(),
        );
        runtime.spawn(served);
        runtime.spawn(
            transport
                .clone()
                .run(options, Streams::new(node), Clock::system(), ChannelSink(sender)),
        );
        drop(guard);
        Self {
            transport,
            runtime: Some(runtime),
            received: Mutex::new(received),
        }
    }

    fn next(&self) -> SinkEvent {
        let mut received = self.received.lock().unwrap();
        let runtime = self.runtime.as_ref().unwrap();
        runtime.block_on(async {
            let bounded = tokio::time::timeout(Duration::from_secs(30), received.recv());
            bounded
                .await
                .expect("within thirty seconds")
                .expect("the node is running")
        })
    }

    /// Sends `term` repeatedly, since the transport may drop messages, until `other` receives it.
    fn send_until_received(&self, other: &Self, from: u64, to: u64, term: u64) {
        for _ in 0..3000 {
            self.transport.send(to, vec![message(term)]);
            let mut received = other.received.lock().unwrap();
            let runtime = other.runtime.as_ref().unwrap();
            let event =
                runtime.block_on(async { tokio::time::timeout(Duration::from_millis(10), received.recv()).await });
            if let Ok(Some(SinkEvent::From(node, terms))) = event
                && node == from
                && terms.contains(&term)
            {
                return;
            }
        }
        panic!("term {term} from node {from} never arrived");
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }
}

fn listeners(count: u64) -> (Vec<std::net::TcpListener>, BTreeMap<u64, String>) {
    let listeners: Vec<_> = (0..count)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    let address = |at: &std::net::TcpListener| at.local_addr().unwrap().to_string();
    let peers = (1..).zip(&listeners).map(|(id, at)| (id, address(at))).collect();
    (listeners, peers)
}

#[test]
fn delivers_in_order_reports_crash_once_and_reconnects() {
    let (mut at, peers) = listeners(2);
    let second_at = at.pop().unwrap();
    let first = TestNode::start(1, at.pop().unwrap(), &peers);
    let second = TestNode::start(2, second_at, &peers);

    first.send_until_received(&second, 1, 2, 1);
    let terms: Vec<u64> = (100..400).collect();
    for term in &terms {
        first.transport.send(2, vec![message(*term)]);
    }
    let mut received = Vec::new();
    while received.len() < terms.len() {
        if let SinkEvent::From(1, said) = second.next() {
            received.extend(said.into_iter().filter(|term| *term >= 100));
        }
    }
    assert_eq!(received, terms);

    second.send_until_received(&first, 2, 1, 7);
    drop(second);
    let first_event = loop {
        match first.next() {
            SinkEvent::From(2, _) => {}
            other => break other,
        }
    };
    assert_eq!(first_event, SinkEvent::Reset(2));

    let address = &peers[&2];
    let listener = std::net::TcpListener::bind(address).expect("the port of the dead node is free again");
    let second = TestNode::start(2, listener, &peers);
    first.send_until_received(&second, 1, 2, 9);
    second.send_until_received(&first, 2, 1, 9);
    let resets: BTreeSet<_> = std::iter::from_fn(|| first.received.lock().unwrap().try_recv().ok())
        .filter(|event| matches!(event, SinkEvent::Reset(_)))
        .map(|event| format!("{event:?}"))
        .collect();
    assert!(resets.is_empty(), "one crash was reported more than once: {resets:?}");
}

#[test]
fn peer_that_never_started_is_not_reported_dead() {
    let (mut at, peers) = listeners(2);
    drop(at.pop());
    let first = TestNode::start(1, at.pop().unwrap(), &peers);
    let runtime = first.runtime.as_ref().unwrap();
    // With the default backoff, about ten dials are refused during this wait.
    let mut received = first.received.lock().unwrap();
    let quiet = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(2), received.recv()).await });
    assert!(quiet.is_err(), "unexpected event {quiet:?}");
}

#[test]
fn silent_peer_is_not_reported_dead() {
    let (mut at, peers) = listeners(2);
    // A listener that never accepts or sends looks like a partition or a frozen process.
    let mute = at.pop().unwrap();
    let transport = PeerTransport::new(1, &peers);
    let (sender, mut received) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let options = PeerOptions {
            connect_timeout: Duration::from_millis(20),
            ..PeerOptions::default()
        };
        // Simulate an inbound stream from the peer that has ended.
        drop(transport.incoming(2));
        let run = transport
            .clone()
            .run(options, Streams::new(1), Clock::system(), ChannelSink(sender));
        let _ = tokio::time::timeout(Duration::from_secs(1), run).await;
        assert!(received.try_recv().is_err());
    });
    drop(mute);
}

#[test]
fn close_flushes_queue_and_stops() {
    let (mut at, peers) = listeners(2);
    let second = TestNode::start(2, at.pop().unwrap(), &peers);
    let transport = PeerTransport::new(1, &peers);
    let (sender, _received) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (ended, has_ended) = oneshot::channel();
    runtime.block_on(async {
        let options = PeerOptions {
            connect_timeout: Duration::from_secs(5),
            ..PeerOptions::default()
        };
        let run = transport
            .clone()
            .run(options, Streams::new(1), Clock::system(), ChannelSink(sender));
        let task = tokio::spawn(async move {
            run.await;
            let _ = ended.send(());
        });
        transport.send(2, vec![message(5)]);
        while transport.counts()[&2].sent == 0 {
            tokio::task::yield_now().await;
        }
        transport.send(2, vec![message(6)]);
        transport.close();
        transport.send(2, vec![message(7)]);
        tokio::time::timeout(Duration::from_secs(30), has_ended)
            .await
            .expect("the transport stops")
            .unwrap();
        task.await.unwrap();
    });
    let mut terms = Vec::new();
    while terms.len() < 2 {
        if let SinkEvent::From(1, said) = second.next() {
            terms.extend(said);
        }
    }
    assert_eq!(terms, [5, 6]);
    assert_eq!(transport.counts()[&2], PeerCounts { dropped: 1, sent: 2 });
}

fn validator(node: u64, incarnation: u64) -> PeerValidator {
    let own = Identity {
        node,
        cluster: "c".to_owned(),
        incarnation,
        origin: String::new(),
    };
    let agreed = BTreeMap::from([("state.outbox_max".to_owned(), "1000".to_owned())]);
    PeerValidator::open(own, agreed, Protocols::ALL, Arc::new(SimDisk::new())).unwrap()
}

#[test]
fn rejects_changed_identity_or_settings() {
    let (mut at, peers) = listeners(2);
    let second_at = at.pop().unwrap();
    let first = TestNode::start(1, at.pop().unwrap(), &peers);
    first.transport.set_validator(validator(1, 10));
    let open = |incarnation: Option<u64>, cluster: &str, outbox_max: &str| {
        first.runtime.as_ref().unwrap().block_on(async {
            let mut client = ReplicationClient::connect(format!("http://{}", peers[&1]))
                .await
                .unwrap();
            let mut request = Request::new(tokio_stream::empty());
            let headers = request.metadata_mut();
            headers.insert(NODE_HEADER, 2.into());
            headers.insert(CLUSTER_HEADER, cluster.parse().unwrap());
            let agreed = format!("shards=4 state.outbox_max={outbox_max}");
            headers.insert(AGREED_HEADER, agreed.parse().unwrap());
            if let Some(incarnation) = incarnation {
                headers.insert(INCARNATION_HEADER, incarnation.into());
            }
            let refused = |status: tonic::Status| (status.code(), status.message().to_owned());
            client.deliver(request).await.map(drop).map_err(refused)
        })
    };
    let precondition = |opened: Result<(), (Code, String)>| {
        let (code, why) = opened.unwrap_err();
        assert_eq!(code, Code::FailedPrecondition, "{why}");
        why
    };
    precondition(open(None, "c", "1000"));
    precondition(open(Some(20), "other", "1000"));
    let second = TestNode::start(2, second_at, &peers);
    second.transport.set_validator(validator(2, 20));
    second.send_until_received(&first, 2, 1, 5);
    precondition(open(Some(21), "c", "1000"));
    let why = precondition(open(Some(20), "c", "10"));
    assert!(
        why.contains("state.outbox_max is 10 at node 2 and 1000 at node 1"),
        "{why}"
    );
    assert_eq!(open(Some(20), "c", "1000"), Ok(()));
}

#[test]
fn rejects_unknown_peers_and_misaddressed_frames() {
    let (mut at, peers) = listeners(2);
    // No server runs on this listener, so node 2 sends only what this test sends.
    let _second_at = at.pop().unwrap();
    let first = TestNode::start(1, at.pop().unwrap(), &peers);
    let send_frame = |header: Option<&str>, from: u64, to: u64, term: u64| {
        first.runtime.as_ref().unwrap().block_on(async {
            let mut client = ReplicationClient::connect(format!("http://{}", peers[&1]))
                .await
                .unwrap();
            let messages = vec![message(term)];
            let mut request = Request::new(tokio_stream::once(PeerFrame { from, to, messages }));
            if let Some(header) = header {
                request.metadata_mut().insert(NODE_HEADER, header.parse().unwrap());
            }
            let refused = |status: tonic::Status| (status.code(), status.message().to_owned());
            let answer = client.deliver(request).await;
            answer.map(|taken| taken.into_inner().frames).map_err(refused)
        })
    };
    let (invalid, denied) = (Code::InvalidArgument, Code::PermissionDenied);
    let refused = [
        (None, 2, 1, invalid, "must hold the sender's node id"),
        (Some("second"), 2, 1, invalid, "must hold the sender's node id"),
        (Some("9"), 9, 1, denied, "node 9 is not a peer of node 1"),
        (Some("1"), 1, 1, denied, "node 1 is not a peer of node 1"),
        (Some("2"), 3, 1, invalid, "a frame from node 3 on the stream of node 2"),
        (Some("2"), 2, 3, invalid, "a frame to node 3 reached node 1"),
    ];
    for (term, (header, from, to, code, why)) in (1..).zip(refused) {
        let (said, message_text) = send_frame(header, from, to, term).unwrap_err();
        assert_eq!(said, code, "{message_text}");
        assert!(message_text.contains(why), "{message_text}");
    }
    assert_eq!(send_frame(Some("2"), 2, 1, 9), Ok(1));
    assert_eq!(
        first.next(),
        SinkEvent::From(2, vec![9]),
        "no rejected frame was delivered"
    );
}
