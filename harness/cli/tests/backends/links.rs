//! Link tests for every backend: a fault affects only the requested link and direction.

use std::{net::SocketAddr, time::Duration};

use firedrill::backend::{Direction, LinkId, LinkRule, NodeSpec};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{Bench, TIMEOUT, with_timeout};

/// How long to wait for events that must not happen. A busy machine can cause a false pass but not a false failure.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

const CUT: LinkRule = LinkRule::CUT;

/// Connects a client to n1, which relays the connection to `far`.
async fn connect_via(bench: &Bench, n1: &NodeSpec, far: SocketAddr) -> TcpStream {
    let link = LinkId::clients("all", "n1");
    let n1 = bench
        .backend
        .network()
        .unwrap()
        .open_link(link, n1.listens[0])
        .await
        .unwrap();
    let mut client = with_timeout(TcpStream::connect(n1)).await.unwrap();
    client.write_all(format!("{far}\n").as_bytes()).await.unwrap();
    client
}

pub(super) async fn assert_echo(client: &mut TcpStream, payload: &[u8; 4]) {
    client.write_all(payload).await.unwrap();
    let mut bytes = [0; 4];
    with_timeout(client.read_exact(&mut bytes)).await.unwrap();
    assert_eq!(&bytes, payload);
}

/// Cuts each direction between n1 and n2 in turn, and asserts that no echo returns during the cut.
async fn assert_cuts_hold_data(bench: &Bench, client: &mut TcpStream) {
    let backend = &bench.backend;
    let link = LinkId::between("n1", "n2");
    assert_echo(client, b"one.").await;
    // Open the probe connection first, because it cannot be opened through a cut.
    let links = std::slice::from_ref(&link);
    backend.links().unwrap().probe(links, 1, TIMEOUT).await.unwrap();
    for direction in Direction::BOTH {
        backend
            .links()
            .unwrap()
            .set_rules(&[(link.clone(), direction, CUT)])
            .await
            .unwrap();
        let probed = backend.links().unwrap().probe(links, 1, QUIET_PERIOD).await.unwrap();
        for half in Direction::BOTH {
            assert_eq!(probed[0].half(half).arrived.is_none(), half == direction, "{probed:?}");
        }
        client.write_all(b"two.").await.unwrap();
        let mut bytes = [0; 4];
        tokio::select! {
            biased;
            read = client.read_exact(&mut bytes) => panic!("{read:?} through a cut"),
            () = bench.clock.sleep(QUIET_PERIOD) => {}
        }
        let clear = (link.clone(), direction, LinkRule::default());
        backend.links().unwrap().set_rules(&[clear]).await.unwrap();
        // The cancelled read consumed nothing, and the cut held the bytes instead of dropping them.
        with_timeout(client.read_exact(&mut bytes)).await.unwrap();
        assert_eq!(&bytes, b"two.");
    }
}

pub(super) async fn peer_link_supports_one_way_cut_and_delay(bench: &Bench) {
    let backend = &bench.backend;
    let (n1, n2) = (bench.node("n1", "relay").await, bench.node("n2", "relay").await);
    let link = LinkId::between("n1", "n2");
    let far = backend
        .network()
        .unwrap()
        .open_link(link.clone(), n2.listens[1])
        .await
        .unwrap();
    for node in [&n1, &n2] {
        backend.start(node).await.unwrap();
    }
    let mut client = connect_via(bench, &n1, far).await;
    assert_cuts_hold_data(bench, &mut client).await;

    let slow = LinkRule {
        delay: QUIET_PERIOD,
        ..LinkRule::default()
    };
    let rules = Direction::BOTH.map(|direction| (link.clone(), direction, slow));
    backend.links().unwrap().set_rules(&rules).await.unwrap();
    let began = bench.clock.now();
    assert_echo(&mut client, b"slow").await;
    assert!(bench.clock.now().since(began) >= QUIET_PERIOD * 2);

    assert!(backend.links().unwrap().reset(&link).await.unwrap() >= 1);
    let mut byte = [0];
    let after = with_timeout(client.read(&mut byte)).await;
    assert!(matches!(after, Ok(0) | Err(_)), "{after:?} after a reset");
}

pub(super) async fn link_enforces_connection_limit(bench: &Bench) {
    let backend = &bench.backend;
    let n2 = bench.node("n2", "relay").await;
    let links = [LinkId::clients("all", "n2"), LinkId::between("n1", "n2")];
    for (link, own) in links.into_iter().zip(&n2.listens) {
        backend.network().unwrap().open_link(link.clone(), *own).await.unwrap();
        let few = LinkRule {
            connections_max: Some(2),
            ..LinkRule::default()
        };
        let rules = |rule| [(link.clone(), Direction::Forward, rule)];
        backend.links().unwrap().set_rules(&rules(few)).await.unwrap();
        assert_eq!(
            with_timeout(backend.links().unwrap().probe_connections(&link, 5))
                .await
                .unwrap(),
            2,
            "{link}"
        );
        backend
            .links()
            .unwrap()
            .set_rules(&rules(LinkRule::default()))
            .await
            .unwrap();
        assert_eq!(
            with_timeout(backend.links().unwrap().probe_connections(&link, 5))
                .await
                .unwrap(),
            5,
            "{link}"
        );
    }
}

pub(super) async fn shared_proxy_identifies_dialling_node(bench: &Bench) {
    let backend = &bench.backend;
    let (n1, n2) = (bench.node("n1", "relay").await, bench.node("n2", "relay").await);
    let proxy = backend
        .network()
        .unwrap()
        .open_shared_proxy("n2", n2.listens[1])
        .await
        .unwrap();
    let link = LinkId::between("n1", "n2");
    backend.network().unwrap().open_link(link, n2.listens[1]).await.unwrap();
    for node in [&n1, &n2] {
        backend.start(node).await.unwrap();
    }
    let mut client = connect_via(bench, &n1, proxy).await;
    assert_cuts_hold_data(bench, &mut client).await;
}
