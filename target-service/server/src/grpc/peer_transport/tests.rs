//! Tests of the transport over real sockets, with peers that start, die and go silent.

use std::{io::Write as _, net::TcpListener};

use chat_node::{Identity, Protocols};
use chat_state::env::SimDisk;
use firedrill_proto::chat::v1::PeerFrame;
use tokio::{runtime::Runtime, sync::mpsc, task::JoinHandle, time::timeout};

use super::*;
use crate::grpc::serve_peers;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than [`TIMEOUT`], so that a busy machine does not end connections.
const PATIENT: Duration = Duration::from_secs(60);

/// Messages are identified by their shard.
#[derive(Debug, PartialEq, Eq)]
enum SinkEvent {
    Message { from: u64, shard: u32 },
    Reset(u64),
}

impl PeerSink for mpsc::UnboundedSender<SinkEvent> {
    fn deliver(&self, from: u64, messages: Vec<PeerMessage>) {
        for PeerMessage { shard, .. } in messages {
            let _ = self.send(SinkEvent::Message { from, shard });
        }
    }

    fn peer_reset(&self, peer: u64) {
        let _ = self.send(SinkEvent::Reset(peer));
    }
}

fn message(shard: u32) -> Vec<PeerMessage> {
    vec![PeerMessage {
        shard,
        ..PeerMessage::default()
    }]
}

/// A node that has only a transport, on its own runtime. Dropping it simulates a crash.
struct TestNode {
    transport: PeerTransport,
    runtime: Runtime,
    dialler: JoinHandle<()>,
    received: mpsc::UnboundedReceiver<SinkEvent>,
}

impl TestNode {
    fn start(node: u64, listener: TcpListener, peers: &BTreeMap<u64, String>, connect_timeout: Duration) -> Self {
        let (sink, received) = mpsc::unbounded_channel();
        let (transport, runtime) = (PeerTransport::new(node, peers), Runtime::new().unwrap());
        let options = PeerOptions {
            connect_timeout,
            keepalive_timeout: PATIENT,
            ..PeerOptions::default()
        };
        let guard = runtime.enter();
        let (listener, never) = (host::Listener::from_std(listener).unwrap(), std::future::pending());
        runtime.spawn(serve_peers(listener, transport.clone(), options, sink.clone(), never));
        let run = transport
            .clone()
            .run(options, Streams::new(node), Clock::system(), sink);
        let dialler = runtime.spawn(run);
        drop(guard);
        Self {
            transport,
            runtime,
            dialler,
            received,
        }
    }

    fn next(&mut self, within: Duration) -> Option<SinkEvent> {
        let next = async { timeout(within, self.received.recv()).await.ok()? };
        self.runtime.block_on(next)
    }

    /// Returns the next event other than a repetition of [`TestNode::reach`].
    fn expect(&mut self) -> SinkEvent {
        let mut events = std::iter::from_fn(|| self.next(TIMEOUT));
        events
            .find(|it| !matches!(it, SinkEvent::Message { shard: 0, .. }))
            .unwrap()
    }

    /// Sends for shard 0 repeatedly, since the transport may drop messages, until `other` receives something.
    fn reach(&self, other: &mut Self) {
        let first = (0..3000).find_map(|_| {
            self.transport.send(other.transport.node, message(0));
            other.next(Duration::from_millis(10))
        });
        let from = self.transport.node;
        assert_eq!(first, Some(SinkEvent::Message { from, shard: 0 }));
    }

    /// Opens a stream to this node as a peer would, and returns the number of frames that it accepted.
    fn deliver(&self, address: &str, headers: &[(&'static str, &str)], frames: Vec<PeerFrame>) -> tonic::Result<u64> {
        let mut request = Request::new(tokio_stream::iter(frames));
        for (name, value) in headers {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        self.runtime.block_on(async {
            let mut client = ReplicationClient::connect(format!("http://{address}")).await.unwrap();
            Ok(client.deliver(request).await?.into_inner().frames)
        })
    }
}

/// Starts node 1. Also returns the listener of node 2, and both addresses.
fn first_of_two(connect_timeout: Duration) -> (TestNode, TcpListener, BTreeMap<u64, String>) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.iter().map(|it| it.local_addr().unwrap().to_string());
    let peers = (1..).zip(addresses).collect();
    let [first, second] = listeners;
    (TestNode::start(1, first, &peers, connect_timeout), second, peers)
}

#[test]
fn delivers_in_order_reports_crash_once_and_reconnects() {
    let (mut first, listener, peers) = first_of_two(PATIENT);
    let mut second = TestNode::start(2, listener, &peers, PATIENT);
    first.reach(&mut second);
    (1..300).for_each(|shard| first.transport.send(2, message(shard)));
    (1..300).for_each(|shard| assert_eq!(second.expect(), SinkEvent::Message { from: 1, shard }));

    second.reach(&mut first);
    drop(second);
    assert_eq!(first.expect(), SinkEvent::Reset(2));
    assert_eq!(
        first.next(Duration::from_millis(200)),
        None,
        "one crash is reported once"
    );

    let mut second = TestNode::start(2, TcpListener::bind(&peers[&2]).unwrap(), &peers, PATIENT);
    first.reach(&mut second);
    second.reach(&mut first);
}

#[test]
fn crash_is_reported_once_if_the_inbound_stream_ends_first() {
    let (mut first, listener, _) = first_of_two(PATIENT);
    let (mut outbound, _) = listener.accept().unwrap();
    let empty_http2_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    outbound.write_all(&empty_http2_settings).unwrap();
    drop(listener);
    drop(first.transport.incoming(2));
    assert_eq!(first.expect(), SinkEvent::Reset(2));
    assert_eq!(first.next(Duration::from_millis(200)), None);
}

#[test]
fn peer_that_never_started_or_is_silent_is_not_reported_dead() {
    // A listener that never accepts or sends looks like a partition or a frozen process.
    let (mut silent, _listener, _) = first_of_two(Duration::from_millis(20));
    drop(silent.transport.incoming(2));
    let (mut refused, listener, _) = first_of_two(PATIENT);
    drop(listener);
    // With the default backoff, about seven dials are refused during this wait.
    assert_eq!(refused.next(Duration::from_secs(1)), None);
    assert_eq!(silent.next(Duration::ZERO), None);
}

#[test]
fn close_flushes_queue_and_stops() {
    let (mut first, listener, peers) = first_of_two(PATIENT);
    let mut second = TestNode::start(2, listener, &peers, PATIENT);
    first.reach(&mut second);
    let PeerCounts { dropped, .. } = first.transport.counts()[&2];
    first.transport.send(2, message(6));
    first.transport.close();
    first.transport.send(2, message(7));
    let stopped = async { timeout(TIMEOUT, &mut first.dialler).await };
    first.runtime.block_on(stopped).unwrap().unwrap();
    assert_eq!(second.expect(), SinkEvent::Message { from: 1, shard: 6 });
    assert_eq!(first.transport.counts()[&2].dropped, dropped + 1);
}

#[test]
fn rejects_changed_identity_or_settings() {
    let (first, _listener, peers) = first_of_two(PATIENT);
    let own = Identity {
        node: 1,
        cluster: "c".to_owned(),
        incarnation: 10,
        origin: String::new(),
    };
    let agreed = BTreeMap::from([("state.outbox_max".to_owned(), "1000".to_owned())]);
    let validator = PeerValidator::open(own, agreed, Protocols::ALL, Arc::new(SimDisk::new()));
    first.transport.set_validator(validator.unwrap());
    let same = "shards=4 state.outbox_max=1000";
    for (incarnation, cluster, agreed, error) in [
        ("", "c", same, Some("must hold the incarnation")),
        ("20", "other", same, Some("other")),
        ("20", "c", same, None),
        ("21", "c", same, Some("node 2")),
        (
            "20",
            "c",
            "state.outbox_max=10",
            Some("is 10 at node 2 and 1000 at node 1"),
        ),
        ("20", "c", same, None),
    ] {
        let headers = [
            (NODE_HEADER, "2"),
            (INCARNATION_HEADER, incarnation),
            (CLUSTER_HEADER, cluster),
            (AGREED_HEADER, agreed),
        ];
        let status = first.deliver(&peers[&1], &headers, Vec::new()).err();
        assert_eq!(
            status.as_ref().map(|it| it.code()),
            error.map(|_| Code::FailedPrecondition)
        );
        assert!(
            status.iter().zip(error).all(|(it, text)| it.message().contains(text)),
            "{status:?}"
        );
    }
}

#[test]
fn rejects_unknown_peers_and_misaddressed_frames() {
    let (mut first, _listener, peers) = first_of_two(PATIENT);
    let send = |header, from, to, shard| {
        let messages = message(shard);
        first.deliver(
            &peers[&1],
            &[(NODE_HEADER, header)],
            vec![PeerFrame { from, to, messages }],
        )
    };
    let (invalid, denied) = (Code::InvalidArgument, Code::PermissionDenied);
    for (header, from, to, code, why) in [
        ("", 2, 1, invalid, "must hold the sender's node id"),
        ("second", 2, 1, invalid, "must hold the sender's node id"),
        ("9", 9, 1, denied, "node 9 is not a peer of node 1"),
        ("1", 1, 1, denied, "node 1 is not a peer of node 1"),
        ("2", 3, 1, invalid, "a frame from node 3 on the stream of node 2"),
        ("2", 2, 3, invalid, "a frame to node 3 reached node 1"),
    ] {
        let status = send(header, from, to, 1).unwrap_err();
        assert!(status.code() == code && status.message().contains(why), "{status:?}");
    }
    assert_eq!(send("2", 2, 1, 9).unwrap(), 1);
    assert_eq!(first.expect(), SinkEvent::Message { from: 2, shard: 9 });
}
