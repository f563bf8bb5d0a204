//! Tests of client links to nodes in namespaces, where each group of clients is a host on the nodes' network.

use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use firedrill::backend::{Direction, Effect, LinkId, LinkRule, NodeSignal, NodeSpec, dial};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{
    isolation::{Mode, prepare},
    rig::{QUIET_PERIOD, Rig, assert_echo, assert_held, receive, with_timeout},
    roles::{ROLE, print_line},
};

/// Where the nodes listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listen {
    AssignedPort,
    /// On the same port of 127.0.0.1.
    FixedLoopback,
    /// On the same port of their own addresses.
    FixedOwnAddress,
}

/// Two agents, and links to their servers.
struct Hosts {
    rig: Rig,
    nodes: [NodeSpec; 2],
    /// From group `a` to n1. Rules are set on this one.
    a_n1: SocketAddr,
    a_n2: SocketAddr,
    b_n1: SocketAddr,
}

fn link() -> LinkId {
    LinkId::clients("a", "n1")
}

impl Hosts {
    async fn start(listen: Listen) -> Self {
        let mode = if listen == Listen::AssignedPort {
            Mode::Loopback
        } else {
            Mode::OwnAddress
        };
        let (rig, mut nodes) = prepare(mode, Vec::new()).await;
        for node in &mut nodes {
            if listen == Listen::FixedLoopback {
                node.env
                    .insert(ROLE.to_owned(), "agent 127.0.0.1:80 127.0.0.1:7000".to_owned());
            }
            rig.start(node).await;
        }
        let [n1, n2] = nodes.each_ref().map(|node| node.listens[1]);
        Self {
            a_n1: rig.open_link(&link(), n1).await,
            a_n2: rig.open_link(&LinkId::clients("a", "n2"), n2).await,
            b_n1: rig.open_link(&LinkId::clients("b", "n1"), n1).await,
            rig,
            nodes,
        }
    }

    async fn packets(&self, direction: Direction, effect: Effect) -> u64 {
        let traffic = self.rig.links().traffic(&[(link(), direction)]).await;
        traffic.unwrap().count(effect).packets
    }

    async fn admitted(&self, times: u32) -> u32 {
        self.rig.links().probe_connections(&link(), times).await.unwrap()
    }
}

/// Makes an agent echo on a new connection.
async fn echo(connecting: impl Future<Output = io::Result<TcpStream>>) -> TcpStream {
    let mut stream = with_timeout(connecting).await.unwrap();
    stream.write_u8(b'e').await.unwrap();
    assert_echo(&mut stream).await;
    stream
}

async fn ask(address: SocketAddr, question: &str) -> String {
    let (mut stream, mut answer) = (with_timeout(dial(address)).await.unwrap(), String::new());
    stream.write_all(question.as_bytes()).await.unwrap();
    with_timeout(stream.read_to_string(&mut answer)).await.unwrap();
    answer
}

async fn assert_refused(connecting: impl Future<Output = io::Result<TcpStream>>) {
    assert_eq!(
        with_timeout(connecting).await.unwrap_err().kind(),
        ErrorKind::ConnectionRefused
    );
}

pub(super) async fn clients_reach_their_node_without_a_hop(listen: Listen) {
    let it = Hosts::start(listen).await;
    let mut stream = echo(dial(it.a_n1)).await;
    assert_eq!(stream.peer_addr().unwrap().port(), it.nodes[0].listens[1].port());
    let source = ask(it.a_n1, "a").await;
    assert_eq!(source, stream.local_addr().unwrap().ip().to_string());
    assert_eq!(
        source,
        if listen == Listen::FixedOwnAddress {
            "10.77.0.13"
        } else {
            "127.0.0.1"
        }
    );

    it.rig.signal("n1", NodeSignal::Kill).await;
    assert!(with_timeout(stream.read_u8()).await.is_err());
    assert_refused(dial(it.a_n1)).await;
    assert_refused(TcpStream::connect(it.a_n1)).await;
    echo(dial(it.a_n2)).await;
    it.rig.start(&it.nodes[0]).await;
    echo(dial(it.a_n1)).await;
    echo(TcpStream::connect(it.a_n1)).await;
}

pub(super) async fn rules_affect_one_group_node_and_direction(listen: Listen) {
    let it = Hosts::start(listen).await;
    let (rig, n1) = (&it.rig, it.nodes[0].listens[1]);
    let direct = rig.network().expose("n1", n1).await.unwrap();
    let n2 = rig.network().expose("n2", it.nodes[1].listens[0]).await.unwrap();
    // The second passes the relay.
    let mut streams = [echo(dial(it.a_n1)).await, echo(TcpStream::connect(it.a_n1)).await];
    // Lets delayed acknowledgements pass.
    rig.clock.sleep(QUIET_PERIOD).await;
    for direction in Direction::BOTH {
        rig.set_rule(&link(), direction, LinkRule::CUT).await;
        let expected = Direction::BOTH.map(|half| half != direction);
        assert_eq!(rig.probe(&link(), QUIET_PERIOD).await, expected);
        for other in [it.a_n2, it.b_n1, direct] {
            echo(dial(other)).await;
        }
        if listen != Listen::FixedLoopback {
            assert_eq!(ask(n2, &format!("server-close {n1}\n")).await, "bye");
        }
        if direction == Direction::Forward {
            assert_eq!(
                it.packets(direction, Effect::Blocked).await,
                0,
                "probes and other links do not count"
            );
        }
        for stream in &mut streams {
            assert_held(stream).await;
        }
        assert!(
            timeout(QUIET_PERIOD, dial(it.a_n1)).await.is_err(),
            "a proxy would accept it"
        );
        assert!(it.packets(direction, Effect::Blocked).await >= 3);
        rig.set_rule(&link(), direction, LinkRule::default()).await;
        for stream in &mut streams {
            receive(stream).await;
        }
    }

    let peers = LinkId::between("n2", "n1");
    rig.open_link(&peers, n1).await;
    for direction in Direction::BOTH {
        rig.set_rule(&peers, direction, LinkRule::CUT).await;
    }
    echo(dial(it.a_n1)).await;
}

pub(super) async fn connection_limit_acts_on_packets(listen: Listen) {
    let it = Hosts::start(listen).await;
    let (mut idle, mut other) = (echo(dial(it.a_n1)).await, echo(dial(it.a_n2)).await);
    let limit = LinkRule {
        connections_max: Some(2),
        ..LinkRule::default()
    };
    it.rig.set_rule(&link(), Direction::Forward, limit).await;
    assert_eq!(it.rig.links().reset(&link()).await.unwrap(), 1);
    assert_eq!(
        with_timeout(idle.read_u8()).await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
    assert_echo(&mut other).await;
    assert_eq!(it.admitted(5).await, 2);
    assert_eq!(
        it.packets(Direction::Forward, Effect::Reset).await,
        0,
        "probes do not count"
    );

    let (_first, second) = (echo(dial(it.a_n1)).await, echo(dial(it.a_n1)).await);
    assert_refused(dial(it.a_n1)).await;
    assert_eq!(it.packets(Direction::Forward, Effect::Reset).await, 1);
    echo(dial(it.b_n1)).await;
    drop(second);
    let until_a_slot_is_free = async || with_timeout(async { while it.admitted(1).await == 0 {} }).await;
    until_a_slot_is_free().await;

    // The client gives up before the answer to its SYN arrives. Only its kernel's reset can free the slot.
    it.rig.set_rule(&link(), Direction::Backward, LinkRule::CUT).await;
    assert!(timeout(QUIET_PERIOD, dial(it.a_n1)).await.is_err());
    it.rig.set_rule(&link(), Direction::Backward, LinkRule::default()).await;
    until_a_slot_is_free().await;

    it.rig.set_rule(&link(), Direction::Forward, LinkRule::default()).await;
    assert_eq!(it.admitted(5).await, 5);
}

/// TCP retransmits about 3.4 s into the fault, and next after more than 6.4 s.
pub(super) async fn connections_resume_at_the_heal(fault: &str) {
    let it = Hosts::start(Listen::AssignedPort).await;
    let mut stream = echo(dial(it.a_n1)).await;
    let rule = LinkRule {
        cut: fault == "cut",
        loss_percent: if fault == "loss" { 100 } else { 0 },
        ..LinkRule::default()
    };
    it.rig.set_rule(&link(), Direction::Forward, rule).await;
    assert_held(&mut stream).await;
    it.rig.clock.sleep(Duration::from_millis(3700)).await;
    it.rig.set_rule(&link(), Direction::Forward, LinkRule::default()).await;
    timeout(Duration::from_secs(2), receive(&mut stream)).await.unwrap();
}

pub(super) async fn relay_drops_a_request_that_was_abandoned_during_a_cut() {
    let it = Hosts::start(Listen::AssignedPort).await;
    it.rig.set_rule(&link(), Direction::Forward, LinkRule::CUT).await;
    let mut abandoned = TcpStream::connect(it.a_n1).await.unwrap();
    abandoned.write_all(&[b'e'; 10_000]).await.unwrap();
    with_timeout(async {
        while it.packets(Direction::Forward, Effect::Blocked).await == 0 {
            it.rig.clock.sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    drop(abandoned);
    it.rig.clock.sleep(Duration::from_millis(1100)).await;
    // A delay makes the switch count what passes.
    let delay = LinkRule {
        delay: Duration::from_millis(1),
        ..LinkRule::default()
    };
    it.rig.set_rule(&link(), Direction::Forward, delay).await;
    echo(TcpStream::connect(it.a_n1)).await;
    it.rig.clock.sleep(QUIET_PERIOD).await;
    let traffic = it.rig.links().traffic(&[(link(), Direction::Forward)]).await;
    let bytes = traffic.unwrap().count(Effect::Delayed).bytes;
    assert!((1..5000).contains(&bytes), "{bytes}");
}

/// Echoes one byte on each connection, and keeps it open.
pub(super) fn keep_connections(address: &str) {
    let (listener, mut kept) = (TcpListener::bind(address).unwrap(), Vec::new());
    print_line("ready");
    for stream in listener.incoming() {
        let (mut stream, mut byte) = (stream.unwrap(), [0]);
        stream.read_exact(&mut byte).unwrap();
        stream.write_all(&byte).unwrap();
        kept.push(stream);
    }
}

pub(super) async fn many_connections_stay_open(mode: Mode) {
    let (count, descriptors_each) = if mode == Mode::Proxy { (3000, 3) } else { (10_000, 1) };
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, count * descriptors_each + 500, hard).unwrap();
    let (rig, _) = prepare(mode, Vec::new()).await;
    let node = rig.node("n1", "keeper").await;
    rig.start(&node).await;
    let (address, mut streams) = (rig.open_link(&link(), node.listens[0]).await, Vec::new());
    for _ in 0..count {
        let mut stream = dial(address).await.unwrap();
        assert_echo(&mut stream).await;
        streams.push(stream);
    }
    let is_open = |stream: &TcpStream| {
        stream
            .try_read(&mut [0])
            .is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
    };
    assert!(streams.iter().all(is_open));

    // Running out of descriptors is an error of that attempt only.
    if mode != Mode::Proxy {
        let error = loop {
            match dial(address).await {
                Ok(mut stream) => {
                    assert_echo(&mut stream).await;
                    streams.push(stream);
                }
                Err(error) => break error,
            }
        };
        assert_eq!(error.raw_os_error(), Some(nix::libc::EMFILE));
        streams.truncate(100);
        assert_echo(&mut dial(address).await.unwrap()).await;
    }
}
