//! Link tests for every backend: a fault affects only the requested link and direction.

use std::net::SocketAddr;

use firedrill::backend::{Direction, LinkId, LinkRule};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::rig::{QUIET_PERIOD, Rig, TIMEOUT, assert_echo, assert_held, receive, with_timeout};

/// Connects to the echo server at `far` through the node at `relay`.
async fn connect_via(relay: SocketAddr, far: SocketAddr) -> TcpStream {
    let mut client = with_timeout(TcpStream::connect(relay)).await.unwrap();
    client.write_all(format!("{far}\n").as_bytes()).await.unwrap();
    assert_echo(&mut client).await;
    client
}

pub(super) async fn faults_affect_only_their_link_and_direction(backend: &str) {
    let (rig, link) = (Rig::on(backend).await, LinkId::between("n1", "n2"));
    let (n1, n2) = (rig.relay("n1").await, rig.relay("n2").await);
    let n1 = rig.open_link(&LinkId::clients("all", "n1"), n1.listens[0]).await;
    // A shared proxy must identify the dialling node.
    let shared = rig.network().open_shared_proxy("n2", n2.listens[1]).await.unwrap();
    let own = rig.open_link(&link, n2.listens[1]).await;
    let mut clients = [connect_via(n1, own).await, connect_via(n1, shared).await];
    // Open the probe connection first, because it cannot be opened through a cut.
    rig.probe(&link, TIMEOUT).await;
    for direction in Direction::BOTH {
        rig.set_rule(&link, direction, LinkRule::CUT).await;
        let expected = Direction::BOTH.map(|half| half != direction);
        assert_eq!(rig.probe(&link, QUIET_PERIOD).await, expected);
        for client in &mut clients {
            assert_held(client).await;
        }
        rig.set_rule(&link, direction, LinkRule::default()).await;
        for client in &mut clients {
            receive(client).await;
        }
    }

    let slow = LinkRule {
        delay: QUIET_PERIOD,
        ..LinkRule::default()
    };
    for direction in Direction::BOTH {
        rig.set_rule(&link, direction, slow).await;
    }
    let began = rig.clock.now();
    assert_echo(&mut clients[0]).await;
    assert!(rig.clock.now().since(began) >= QUIET_PERIOD * 2);

    assert!(rig.links().reset(&link).await.unwrap() >= 1);
    let after = with_timeout(clients[0].read_u8()).await;
    assert!(after.is_err(), "{after:?} after a reset");
}

pub(super) async fn link_enforces_connection_limit(backend: &str) {
    let rig = Rig::on(backend).await;
    let n2 = rig.node("n2", "relay").await;
    let links = [LinkId::clients("all", "n2"), LinkId::between("n1", "n2")];
    for (link, own) in links.iter().zip(n2.listens) {
        rig.open_link(link, own).await;
        for (connections_max, expected) in [(Some(2), 2), (None, 5)] {
            let rule = LinkRule {
                connections_max,
                ..LinkRule::default()
            };
            rig.set_rule(link, Direction::Forward, rule).await;
            let admitted = with_timeout(rig.links().probe_connections(link, 5)).await;
            assert_eq!(admitted.unwrap(), expected, "{link}");
        }
    }
}

#[cfg(feature = "docker")]
pub(super) async fn direct_connection_between_containers_is_a_bypass() {
    let (rig, link) = (Rig::on("docker").await, LinkId::between("n1", "n2"));
    rig.network().prepare_network(None).await.unwrap();
    let (n1, n2) = (rig.relay("n1").await.listens[0], rig.relay("n2").await.listens[1]);
    let _open = connect_via(n1, rig.open_link(&link, n2).await).await;
    assert_eq!(rig.bypass(&link).await, None);

    rig.set_rule(&link, Direction::Forward, LinkRule::CUT).await;
    let _open = connect_via(n1, n2).await;
    let text = rig.bypass(&link).await.unwrap().text;
    assert!(text.starts_with("n1 and n2 use the direct connection"), "{text}");
    assert!(text.ends_with(&format!("-> {n2}")), "{text}");
}

/// The packet is sent before the address exists, and leaves an ARP lookup pending that is about to fail.
#[cfg(feature = "docker")]
pub(super) async fn new_address_is_reachable_after_a_stray_packet() {
    use std::net::{IpAddr, Ipv4Addr, UdpSocket};

    let rig = Rig::on("docker").await;
    let IpAddr::V4(first) = rig.node("n1", "relay").await.listens[1].ip() else {
        panic!("Docker's networks use IPv4 by default");
    };
    let next = Ipv4Addr::from_bits(first.to_bits() + 1);
    UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"x", (next, 9)).unwrap();
    // Linux sends its last ARP request after 2 s, and gives up after 3 s.
    rig.clock.sleep(std::time::Duration::from_millis(2050)).await;
    let second = rig.node("n2", "relay").await.listens[1];
    assert_eq!(second.ip(), next);
    let error = with_timeout(TcpStream::connect(second)).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
}
