//! Tests of links over real sockets: cuts hold data back, resets propagate, and nothing is lost or reordered.

use std::{
    assert_matches,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use firedrill_core::base::{RngStreams, RunClock};
use proptest::prelude::*;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::LinkNet;
use crate::{BackendError, Direction, LinkId, LinkRule};

/// Timeout for expected events, long enough for a machine that is busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for events that must not happen. A busy machine can cause a false pass but not a false failure.
const QUIET_PERIOD: Duration = Duration::from_millis(60);

const CUT: LinkRule = LinkRule::CUT;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

struct Fixture {
    net: LinkNet,
    id: LinkId,
    clock: RunClock,
    address: SocketAddr,
    server: TcpListener,
}

impl Fixture {
    async fn new() -> Self {
        let clock = RunClock::start();
        let net = LinkNet::start(clock, RngStreams::new(7)).await.unwrap();
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let id = LinkId::between("n1", "n2");
        let address = net
            .open(id.clone(), LOOPBACK, server.local_addr().unwrap())
            .await
            .unwrap();
        Self {
            net,
            id,
            clock,
            address,
            server,
        }
    }

    async fn pair(&self) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(self.address).await.unwrap();
        let (server, _) = with_timeout(self.clock, self.server.accept()).await.unwrap();
        (client, server)
    }

    async fn set(&self, direction: Direction, rule: LinkRule) {
        self.net.set_rules(&[(self.id.clone(), direction, rule)]).await.unwrap();
    }

    async fn nothing_within(&self, wait: Duration, what: impl Future) -> bool {
        tokio::select! {
            biased;
            _ = what => false,
            () = self.clock.sleep(wait) => true,
        }
    }
}

async fn with_timeout<T>(clock: RunClock, what: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        done = what => done,
        () = clock.sleep(TIMEOUT) => panic!("did not happen in {TIMEOUT:?}"),
    }
}

async fn read(stream: &mut TcpStream, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn rules_apply_on_every_listen_address() {
    let fixture = Fixture::new().await;
    let other = fixture.net.listen_on(&fixture.id, LOOPBACK).await.unwrap();
    let mut client = TcpStream::connect(other).await.unwrap();
    let (mut server, _) = with_timeout(fixture.clock, fixture.server.accept()).await.unwrap();
    fixture.set(Direction::Forward, CUT).await;
    client.write_all(b"there").await.unwrap();
    let mut one = [0; 1];
    assert!(fixture.nothing_within(QUIET_PERIOD, server.peek(&mut one)).await);
    fixture.set(Direction::Forward, LinkRule::default()).await;
    assert_eq!(with_timeout(fixture.clock, read(&mut server, 5)).await, b"there");
    fixture.net.close().await;
    let refused = async { while TcpStream::connect(other).await.is_ok() {} };
    with_timeout(fixture.clock, refused).await;
}

#[tokio::test]
async fn cut_holds_one_direction_without_loss() {
    let fixture = Fixture::new().await;
    let (mut client, mut server) = fixture.pair().await;
    fixture.set(Direction::Forward, CUT).await;
    client.write_all(b"there").await.unwrap();
    server.write_all(b"back").await.unwrap();
    assert_eq!(with_timeout(fixture.clock, read(&mut client, 4)).await, b"back");
    let mut one = [0; 1];
    assert!(fixture.nothing_within(QUIET_PERIOD, server.peek(&mut one)).await);
    fixture.set(Direction::Forward, LinkRule::default()).await;
    assert_eq!(with_timeout(fixture.clock, read(&mut server, 5)).await, b"there");
    // One more transfer through the link thread ensures that the counter is updated.
    server.write_all(b"x").await.unwrap();
    with_timeout(fixture.clock, read(&mut client, 1)).await;
    assert_eq!(
        fixture.net.delivered_bytes(&fixture.id, Direction::Forward).unwrap(),
        5,
        "delivered bytes are counted"
    );
}

#[tokio::test]
async fn eof_with_or_without_data_waits_for_heal() {
    for data in [&b"last words"[..], b""] {
        let fixture = Fixture::new().await;
        let (mut client, mut server) = fixture.pair().await;
        fixture.set(Direction::Forward, CUT).await;
        client.write_all(data).await.unwrap();
        client.shutdown().await.unwrap();
        let mut all = Vec::new();
        assert!(fixture.nothing_within(QUIET_PERIOD, server.read_to_end(&mut all)).await);
        fixture.set(Direction::Forward, LinkRule::default()).await;
        with_timeout(fixture.clock, server.read_to_end(&mut all)).await.unwrap();
        assert_eq!(all, data);
        server.write_all(b"still open").await.unwrap();
        assert_eq!(with_timeout(fixture.clock, read(&mut client, 10)).await, b"still open");
    }
}

#[tokio::test]
async fn reset_propagates_after_heal() {
    let fixture = Fixture::new().await;
    let (client, mut server) = fixture.pair().await;
    fixture.set(Direction::Forward, CUT).await;
    super::connection::reset(&client);
    drop(client);
    let mut one = [0; 1];
    assert!(fixture.nothing_within(QUIET_PERIOD, server.read(&mut one)).await);
    // The backward half also detects the reset, but must report it through the cut direction.
    server.write_all(b"anybody?").await.unwrap();
    assert!(fixture.nothing_within(QUIET_PERIOD, server.read(&mut one)).await);
    fixture.set(Direction::Forward, LinkRule::default()).await;
    let error = with_timeout(fixture.clock, server.read(&mut one)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn dead_upstream_resets_immediately() {
    let fixture = Fixture::new().await;
    let Fixture {
        net, address, server, ..
    } = fixture;
    drop(server);
    // The reset may arrive before `connect` returns.
    let error = match TcpStream::connect(address).await {
        Ok(mut client) => with_timeout(RunClock::start(), client.read(&mut [0; 1]))
            .await
            .unwrap_err(),
        Err(error) => error,
    };
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    drop(net);
}

#[tokio::test]
async fn upstream_reset_reaches_client() {
    let fixture = Fixture::new().await;
    let (mut client, server) = fixture.pair().await;
    super::connection::reset(&server);
    drop(server);
    let error = with_timeout(fixture.clock, client.read(&mut [0; 1])).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn new_connection_waits_for_heal_unless_abandoned() {
    let fixture = Fixture::new().await;
    fixture.set(Direction::Backward, CUT).await;
    let mut patient = TcpStream::connect(fixture.address).await.unwrap();
    patient.write_all(b"hello").await.unwrap();
    let mut hasty = TcpStream::connect(fixture.address).await.unwrap();
    hasty.write_all(b"never mind").await.unwrap();
    drop(hasty);
    assert!(fixture.nothing_within(QUIET_PERIOD, fixture.server.accept()).await);
    fixture.set(Direction::Backward, LinkRule::default()).await;
    let (mut server, _) = with_timeout(fixture.clock, fixture.server.accept()).await.unwrap();
    assert_eq!(with_timeout(fixture.clock, read(&mut server, 5)).await, b"hello");
    assert!(
        fixture.nothing_within(QUIET_PERIOD, fixture.server.accept()).await,
        "an abandoned connection never reaches the server"
    );
}

#[tokio::test]
async fn half_closed_connection_survives_a_delayed_or_cut_handshake() {
    let delay = LinkRule {
        delay: Duration::from_millis(20),
        ..LinkRule::default()
    };
    for rule in [delay, CUT] {
        let fixture = Fixture::new().await;
        fixture.set(Direction::Forward, rule).await;
        let mut client = TcpStream::connect(fixture.address).await.unwrap();
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        fixture.clock.sleep(QUIET_PERIOD).await;
        fixture.set(Direction::Forward, LinkRule::default()).await;
        let (mut server, _) = with_timeout(fixture.clock, fixture.server.accept()).await.unwrap();
        assert_eq!(with_timeout(fixture.clock, read(&mut server, 7)).await, b"request");
        server.write_all(b"response").await.unwrap();
        assert_eq!(with_timeout(fixture.clock, read(&mut client, 8)).await, b"response");
    }
}

#[tokio::test]
async fn rule_expires_unless_renewed() {
    let fixture = Fixture::new().await;
    let (mut client, mut server) = fixture.pair().await;
    let short = LinkRule::cut_until(fixture.clock.now().plus(Duration::from_millis(40)));
    fixture.set(Direction::Forward, short).await;
    fixture.set(Direction::Backward, short).await;
    fixture.set(Direction::Backward, CUT).await;
    client.write_all(b"a").await.unwrap();
    server.write_all(b"b").await.unwrap();
    assert_eq!(with_timeout(fixture.clock, read(&mut server, 1)).await, b"a");
    assert!(fixture.nothing_within(QUIET_PERIOD, client.peek(&mut [0; 1])).await);
}

#[tokio::test]
async fn delay_is_at_least_configured_value() {
    let fixture = Fixture::new().await;
    let (mut client, mut server) = fixture.pair().await;
    let late = LinkRule {
        delay: Duration::from_millis(30),
        jitter: Duration::from_millis(5),
        ..LinkRule::default()
    };
    fixture.set(Direction::Forward, late).await;
    let sent = fixture.clock.now();
    client.write_all(b"x").await.unwrap();
    with_timeout(fixture.clock, read(&mut server, 1)).await;
    assert!(fixture.clock.now().since(sent) >= late.delay);
    let probe = &fixture
        .net
        .probe(std::slice::from_ref(&fixture.id), 1, TIMEOUT)
        .await
        .unwrap()[0];
    let took = probe.forward.arrived.unwrap().since(probe.forward.sent);
    assert!(took >= late.delay, "{took:?}");
}

#[tokio::test]
async fn loss_adds_retransmit_delay_and_keeps_order() {
    let fixture = Fixture::new().await;
    let lossy = LinkRule {
        loss_percent: 50,
        ..LinkRule::default()
    };
    fixture.set(Direction::Forward, lossy).await;
    let (mut slow, mut fast) = (0, 0);
    while slow == 0 || fast == 0 {
        assert!(slow + fast < 100, "{slow} slow, {fast} fast");
        let (mut client, mut server) = fixture.pair().await;
        let sent = fixture.clock.now();
        client.write_all(b"one").await.unwrap();
        client.shutdown().await.unwrap();
        let mut all = Vec::new();
        with_timeout(fixture.clock, server.read_to_end(&mut all)).await.unwrap();
        assert_eq!(all, b"one");
        if fixture.clock.now().since(sent) >= LinkRule::RETRANSMIT_TIMEOUT {
            slow += 1;
        } else {
            fast += 1;
        }
    }
}

#[tokio::test]
async fn bandwidth_is_bounded() {
    let fixture = Fixture::new().await;
    let (mut client, mut server) = fixture.pair().await;
    let narrow = LinkRule {
        bytes_per_s: Some(100_000),
        ..LinkRule::default()
    };
    fixture.set(Direction::Forward, narrow).await;
    let began = fixture.clock.now();
    client.write_all(&[7; 10_000]).await.unwrap();
    with_timeout(fixture.clock, read(&mut server, 10_000)).await;
    // The first slice leaves immediately, so this takes at least (10 000 - 2 000) / 100 000 s.
    assert!(fixture.clock.now().since(began) >= Duration::from_millis(80));
}

#[tokio::test]
async fn connections_share_bandwidth_fairly() {
    let fixture = Fixture::new().await;
    let (mut one, mut one_end) = fixture.pair().await;
    let (mut other, mut other_end) = fixture.pair().await;
    let narrow = LinkRule {
        bytes_per_s: Some(50_000),
        ..LinkRule::default()
    };
    fixture.set(Direction::Forward, narrow).await;
    let began = fixture.clock.now();
    one.write_all(&[7; 10_000]).await.unwrap();
    other.write_all(&[8; 5000]).await.unwrap();
    let first = async {
        read(&mut one_end, 10_000).await;
        fixture.clock.now().since(began)
    };
    let second = async {
        read(&mut other_end, 5000).await;
        fixture.clock.now().since(began)
    };
    let (long, short) = with_timeout(fixture.clock, async { tokio::join!(first, second) }).await;
    // 15 slices of 20 ms, of which the first leaves immediately. Alone, the long transfer would take 180 ms.
    assert!(long >= Duration::from_millis(260), "{long:?}");
    assert!(short < long, "{short:?}, {long:?}");
    let probe = fixture
        .net
        .probe(std::slice::from_ref(&fixture.id), 10_000, TIMEOUT)
        .await
        .unwrap()[0];
    let took = |half: crate::HalfProbe| half.arrived.unwrap().since(half.sent);
    assert!(took(probe.forward) >= narrow.min_transit_time(10_000), "{probe:?}");
}

#[tokio::test]
async fn connections_over_limit_are_reset() {
    let fixture = Fixture::new().await;
    let (_mine, _end) = fixture.pair().await;
    let few = LinkRule {
        connections_max: Some(3),
        ..LinkRule::default()
    };
    fixture.set(Direction::Forward, few).await;
    assert_eq!(
        fixture.net.probe_connections(&fixture.id, 5).await.unwrap(),
        2,
        "one connection is already open"
    );
    // The previous probe connections may still be closing.
    with_timeout(fixture.clock, async {
        while fixture.net.probe_connections(&fixture.id, 2).await.unwrap() < 2 {}
    })
    .await;
    fixture.set(Direction::Forward, LinkRule::default()).await;
    assert_eq!(fixture.net.probe_connections(&fixture.id, 5).await.unwrap(), 5);
    assert!(
        fixture.nothing_within(QUIET_PERIOD, fixture.server.accept()).await,
        "probe connections never reach the node"
    );
}

#[tokio::test]
async fn probe_detects_one_way_cut_and_heal() {
    let fixture = Fixture::new().await;
    let ids = [fixture.id.clone()];
    let healthy = fixture.net.probe(&ids, 1, TIMEOUT).await.unwrap()[0];
    assert!(healthy.forward.arrived.is_some() && healthy.backward.arrived.is_some());
    fixture.set(Direction::Backward, CUT).await;
    let cut = fixture.net.probe(&ids, 1, QUIET_PERIOD).await.unwrap()[0];
    assert!(cut.forward.arrived.is_some() && cut.backward.arrived.is_none());
    fixture.set(Direction::Backward, LinkRule::default()).await;
    let healed = fixture.net.probe(&ids, 1, TIMEOUT).await.unwrap()[0];
    assert!(healed.forward.arrived.is_some() && healed.backward.arrived.is_some());
    assert!(
        fixture.nothing_within(QUIET_PERIOD, fixture.server.accept()).await,
        "a probe never reaches the node"
    );
}

#[tokio::test]
async fn first_probe_of_cut_link_fails_both_ways() {
    let fixture = Fixture::new().await;
    fixture.set(Direction::Forward, CUT).await;
    let ids = [fixture.id.clone()];
    let cut = fixture.net.probe(&ids, 1, QUIET_PERIOD).await.unwrap()[0];
    assert_eq!((cut.forward.arrived, cut.backward.arrived), (None, None));
    fixture.set(Direction::Forward, LinkRule::default()).await;
    let healed = fixture.net.probe(&ids, 1, TIMEOUT).await.unwrap()[0];
    assert!(healed.forward.arrived.is_some());
}

#[tokio::test]
async fn reset_closes_connections_and_accepts_new_ones() {
    let fixture = Fixture::new().await;
    let (mut client, mut server) = fixture.pair().await;
    fixture
        .net
        .probe(std::slice::from_ref(&fixture.id), 1, TIMEOUT)
        .await
        .unwrap();
    assert_eq!(
        fixture.net.reset(&fixture.id).await.unwrap(),
        1,
        "the probe connection is not counted"
    );
    for stream in [&mut client, &mut server] {
        let error = with_timeout(fixture.clock, stream.read(&mut [0; 1])).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    let (mut client, mut server) = fixture.pair().await;
    client.write_all(b"x").await.unwrap();
    with_timeout(fixture.clock, read(&mut server, 1)).await;
    let probe = fixture
        .net
        .probe(std::slice::from_ref(&fixture.id), 1, TIMEOUT)
        .await
        .unwrap()[0];
    assert!(probe.forward.arrived.is_some(), "the probe reconnects");
}

#[tokio::test]
async fn rejects_unknown_and_duplicate_links() {
    let fixture = Fixture::new().await;
    let unknown = LinkId::between("n1", "n9");
    let rules = [
        (fixture.id.clone(), Direction::Forward, CUT),
        (unknown.clone(), Direction::Forward, CUT),
    ];
    assert_matches!(fixture.net.set_rules(&rules).await,
        Err(BackendError::UnknownLink(id)) if id == unknown);
    let probe = fixture
        .net
        .probe(std::slice::from_ref(&fixture.id), 1, TIMEOUT)
        .await
        .unwrap()[0];
    assert!(probe.forward.arrived.is_some());
    assert!(
        fixture
            .net
            .open(fixture.id.clone(), LOOPBACK, fixture.address)
            .await
            .is_err()
    );
    fixture.net.close().await;
    assert!(fixture.net.names().is_empty());
}

#[derive(Clone, Debug)]
enum Step {
    Send(bool, usize),
    Rule(bool, LinkRule),
}

fn step() -> impl Strategy<Value = Step> {
    let rule = (any::<bool>(), 0u64..4, 0u64..4).prop_map(|(cut, delay, jitter)| LinkRule {
        cut,
        delay: Duration::from_millis(delay),
        jitter: Duration::from_millis(jitter),
        ..LinkRule::default()
    });
    prop_oneof![
        3 => (any::<bool>(), 1usize..100_000).prop_map(|(forward, count)| Step::Send(forward, count)),
        2 => (any::<bool>(), rule).prop_map(|(forward, rule)| Step::Rule(forward, rule)),
    ]
}

/// Writes the data from `outgoing` while reading. Returns everything read once the peer closes.
async fn side(stream: TcpStream, mut outgoing: tokio::sync::mpsc::UnboundedReceiver<Vec<u8>>) -> Vec<u8> {
    let (mut reader, mut writer) = stream.into_split();
    let write = async move {
        while let Some(bytes) = outgoing.recv().await {
            writer.write_all(&bytes).await.unwrap();
        }
        writer.shutdown().await.unwrap();
        writer
    };
    let mut all = Vec::new();
    let (_writer, read) = tokio::join!(write, reader.read_to_end(&mut all));
    read.unwrap();
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn bytes_arrive_intact_and_in_order_under_any_rules(steps in prop::collection::vec(step(), 1..24)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let fixture = Fixture::new().await;
            let (client, server) = fixture.pair().await;
            let (to_client, client_outgoing) = tokio::sync::mpsc::unbounded_channel();
            let (to_server, server_outgoing) = tokio::sync::mpsc::unbounded_channel();
            let client = tokio::spawn(side(client, client_outgoing));
            let server = tokio::spawn(side(server, server_outgoing));
            let mut expected = [Vec::new(), Vec::new()];
            for step in steps {
                match step {
                    Step::Send(forward, count) => {
                        let half = usize::from(!forward);
                        let start = expected[half].len();
                        let bytes: Vec<u8> = (start..start + count).map(|n| (n / 7 % 251) as u8).collect();
                        expected[half].extend_from_slice(&bytes);
                        let side = if forward { &to_client } else { &to_server };
                        side.send(bytes).unwrap();
                    }
                    Step::Rule(forward, rule) => {
                        let direction = if forward { Direction::Forward } else { Direction::Backward };
                        fixture.set(direction, rule).await;
                        tokio::task::yield_now().await;
                    }
                }
            }
            for direction in Direction::BOTH {
                fixture.set(direction, LinkRule::default()).await;
            }
            drop((to_client, to_server));
            let (at_client, at_server) = with_timeout(fixture.clock, async { tokio::join!(client, server) }).await;
            assert!(at_server.unwrap() == expected[0], "forward bytes differ");
            assert!(at_client.unwrap() == expected[1], "backward bytes differ");
        });
    }
}

/// Opens a shared proxy that attributes every connection to node `from`, or to no node if that is empty.
async fn shared_proxy(fixture: &Fixture, from: &'static str) -> SocketAddr {
    let upstream = fixture.server.local_addr().unwrap();
    let resolver = move |_, _| (!from.is_empty()).then(|| from.to_owned());
    fixture
        .net
        .open_shared_proxy("n2", LOOPBACK, upstream, Some(std::sync::Arc::new(resolver)))
        .await
        .unwrap()
}

#[tokio::test]
async fn shared_proxy_applies_rules_of_dialling_node() {
    let fixture = Fixture::new().await;
    let third = LinkId::between("n3", "n2");
    fixture
        .net
        .open(third, LOOPBACK, fixture.server.local_addr().unwrap())
        .await
        .unwrap();
    let (first, other) = (shared_proxy(&fixture, "n1").await, shared_proxy(&fixture, "n3").await);
    let mut from_first = TcpStream::connect(first).await.unwrap();
    let (mut at_first, _) = with_timeout(fixture.clock, fixture.server.accept()).await.unwrap();
    let mut from_other = TcpStream::connect(other).await.unwrap();
    let (mut at_other, _) = with_timeout(fixture.clock, fixture.server.accept()).await.unwrap();

    fixture.set(Direction::Forward, CUT).await;
    from_first.write_all(b"one").await.unwrap();
    from_other.write_all(b"two").await.unwrap();
    assert_eq!(
        with_timeout(fixture.clock, read(&mut at_other, 3)).await,
        b"two",
        "another pair is not cut"
    );
    assert!(
        fixture.nothing_within(QUIET_PERIOD, at_first.peek(&mut [0])).await,
        "n1 to n2 is cut"
    );
    at_first.write_all(b"back").await.unwrap();
    assert_eq!(
        with_timeout(fixture.clock, read(&mut from_first, 4)).await,
        b"back",
        "the reverse direction is not cut"
    );

    fixture.set(Direction::Forward, LinkRule::default()).await;
    assert_eq!(
        with_timeout(fixture.clock, read(&mut at_first, 3)).await,
        b"one",
        "held data arrives after the heal"
    );
}

#[tokio::test]
async fn shared_proxy_relays_connections_without_a_link() {
    let fixture = Fixture::new().await;
    fixture.set(Direction::Forward, CUT).await;
    for dialler in ["n2", "n9", ""] {
        let mut client = TcpStream::connect(shared_proxy(&fixture, dialler).await).await.unwrap();
        let (mut server, _) = with_timeout(fixture.clock, fixture.server.accept()).await.unwrap();
        client.write_all(b"data").await.unwrap();
        assert_eq!(with_timeout(fixture.clock, read(&mut server, 4)).await, b"data");
        let traffic = fixture
            .net
            .traffic(&[(LinkId::between("n1", "n2"), Direction::Forward)]);
        assert_eq!(
            traffic.unwrap().bypass.is_some(),
            dialler.is_empty(),
            "it could have been n1"
        );
    }
    fixture.net.close().await;
    assert!(fixture.net.names().is_empty());
}
