//! Tests an external system made of helper processes on the real backend.

use std::collections::BTreeMap;

use firedrill_backend::{
    Direction, LinkId, LinkRule, NodeSignal,
    process::testing::{ROLE, ROLE_ARGS, backend, with_timeout},
};
use firedrill_core::{
    base::{Name, RngStreams, RunClock},
    history::{Class, Event, Header, Outcome, Recorder},
};
use firedrill_workload::{RequestSpec, RetrySpec, ScheduleSpec};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::*;
use crate::{ClientKind, Ready, clients};

fn port(name: &str) -> Name {
    name.parse().unwrap()
}

fn spec(client: &'static str) -> CommandSpec {
    let program = std::env::current_exe().expect("this test").display().to_string();
    let args = ROLE_ARGS.map(str::to_owned);
    CommandSpec {
        nodes: ["n1", "n2"].map(|name| (name.to_owned(), String::new())).into(),
        command: std::iter::once(program).chain(args).collect(),
        env: BTreeMap::from([
            (ROLE.to_owned(), "relay {port:client} {dir}".to_owned()),
            ("PEERS".to_owned(), "{index}:{peers}".to_owned()),
        ]),
        ports: vec![port("client"), port("peer")],
        peers: "{name}=http://{address:client}".to_owned(),
        ready: Some(Ready::Tcp(port("client"))),
        client: Some(ClientKind::named(client)),
        ..CommandSpec::default()
    }
}

fn load() -> LoadSpec {
    LoadSpec {
        system: "main".to_owned(),
        class: Class::Request,
        users: 2,
        devices: 1,
        topics: 0,
        consumer_groups: false,
        size_bytes: 0,
        schedule: ScheduleSpec::constant(100.0),
        retry: RetrySpec::default(),
        op_timeout_ms: 2000,
        in_flight_max: 1000,
        probe: None,
        request: Some(RequestSpec {
            send: Some("ping\n".to_owned()),
            expect: Some("pong".to_owned()),
            ..RequestSpec::default()
        }),
        settings: serde_json::Map::new(),
    }
}

async fn laid_out(spec: &CommandSpec) -> (tempfile::TempDir, impl Backend + use<>, Command) {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(dir.path(), "r1").await;
    let mut system = Command::new("main", spec).unwrap();
    system.layout(&backend, &dir.path().join("main")).await.unwrap();
    (dir, backend, system)
}

#[tokio::test]
async fn load_fails_over_when_a_node_dies() {
    let (_dir, backend, system) = laid_out(&spec("tcp")).await;
    for node in ["n1", "n2"] {
        backend.start(&system.node_spec(node).unwrap()).await.unwrap();
    }
    let clock = RunClock::start();
    let recorder = Recorder::in_memory(Header::default());
    let context = WorkloadContext {
        recorder: recorder.clone(),
        clock,
        streams: RngStreams::new(1),
        number: 0,
    };
    let mut workload = system.workload(&[load()], context).unwrap();
    let answered = || {
        let events = recorder.recorded().events;
        events
            .iter()
            .filter(|it| matches!(it, Event::Op(it) if it.outcome == Outcome::Ok))
            .count()
    };
    let more = async || {
        let wanted = answered() + 20;
        with_timeout(async {
            while answered() < wanted {
                clock.sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    };
    workload.start().await.unwrap();
    more().await;
    backend.signal(&["n1".to_owned()], NodeSignal::Kill).await.unwrap();
    more().await;
    workload.stop_sending().await;
    workload.fence().await.unwrap();
    workload.shut_down().await;

    let events = recorder.recorded().events;
    let ops = || {
        events.iter().filter_map(|event| match event {
            Event::Op(op) => Some(op),
            _ => None,
        })
    };
    let by = |node: &str| ops().filter(|op| op.answered_by.as_deref() == Some(node)).count();
    assert!(
        by("n1") > 0 && by("n2") > 0,
        "n1 answered {}, n2 {}",
        by("n1"),
        by("n2")
    );
    assert!(
        ops().any(|op| op.outcome != Outcome::Ok && op.error.is_some()),
        "the first attempt after the kill fails"
    );
    assert!(
        system.observe("n2").await.is_none(),
        "this system does not report leadership"
    );
    backend.tear_down().await.unwrap();
}

#[tokio::test]
async fn peer_traffic_obeys_link_rules() {
    let (_dir, backend, system) = laid_out(&spec("tcp")).await;
    let specs: Vec<NodeSpec> = ["n1", "n2"].map(|node| system.node_spec(node).unwrap()).into();
    let peer_lists: Vec<&str> = specs.iter().map(|spec| spec.env["PEERS"].as_str()).collect();
    assert_eq!(
        peer_lists[0].split_once(':').unwrap().1,
        peer_lists[1].split_once(':').unwrap().1,
        "all nodes get the same peer list"
    );
    assert!(
        peer_lists[0].starts_with("1:n1=http://127.0.0.1:") && peer_lists[1].starts_with("2:n1="),
        "{peer_lists:?}"
    );
    let peer = peer_lists[0].rsplit_once("n2=http://").unwrap().1.to_owned();
    for spec in &specs {
        backend.start(spec).await.unwrap();
    }
    let direct: Vec<SocketAddr> = ["n1", "n2"]
        .map(|node| system.layout_state().unwrap().nodes[node].client_listen)
        .into();

    // Relay to n2 through each node. From n1 this uses the link n1->n2; from n2 it uses no link.
    let ping_via = async |node: SocketAddr| {
        let mut stream = TcpStream::connect(node).await.unwrap();
        stream.write_all(format!("{peer}\nping\n").as_bytes()).await.unwrap();
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).await.map(|_| answer)
    };
    assert_eq!(with_timeout(ping_via(direct[0])).await.unwrap(), *b"pong");
    let set_cut = async |cut| {
        let rule = LinkRule {
            cut,
            ..LinkRule::default()
        };
        let rules = [(LinkId::between("n1", "n2"), Direction::Backward, rule)];
        backend.links().unwrap().set_rules(&rules).await.unwrap();
    };
    set_cut(true).await;
    let answer = tokio::time::timeout(Duration::from_millis(100), ping_via(direct[0])).await;
    assert!(answer.is_err(), "n1 receives nothing from n2");
    assert_eq!(
        with_timeout(ping_via(direct[1])).await.unwrap(),
        *b"pong",
        "n2 still reaches itself"
    );
    set_cut(false).await;
    assert_eq!(with_timeout(ping_via(direct[0])).await.unwrap(), *b"pong");
    backend.tear_down().await.unwrap();
}

#[test]
fn invalid_spec_is_rejected_with_remedy() {
    let refused = |change: &dyn Fn(&mut CommandSpec)| {
        let mut spec = spec("etcd");
        change(&mut spec);
        Command::new("main", &spec)
            .err()
            .map(|e| e.to_string())
            .unwrap_or_default()
    };
    assert_eq!(refused(&|_| {}), "");
    for (text, expected) in [
        (
            refused(&|s| s.client = Some(ClientKind::named("pigeon"))),
            "the clients are tcp",
        ),
        (refused(&|s| s.ports = vec![port("peer")]), "called `client`"),
        (refused(&|s| s.command.push("{prot:x}".to_owned())), "`{prot:x}`"),
        (refused(&|s| s.peers = "{port:peer}".to_owned()), "`{port:peer}`"),
        (refused(&|s| s.ready = None), "set `ready`"),
        (
            refused(&|s| s.ready = Some(Ready::Tcp(port("nowhere")))),
            "port `nowhere`",
        ),
        (refused(&|s| s.nodes.clear()), "needs a node"),
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn etcd_topology_is_one_group_in_numeric_order() {
    let mut spec = spec("etcd");
    spec.nodes = (1..=11).map(|i| (format!("n{i}"), String::new())).collect();
    let topology = Command::new("main", &spec).unwrap().topology().clone();
    assert_eq!(topology.nodes[1].name, "n2");
    assert_eq!(topology.nodes[10].name, "n11");
    assert_eq!(topology.groups[clients::ETCD_GROUP].len(), 11);
}

#[tokio::test]
async fn readiness_check_uses_configured_protocol() {
    let mut spec = spec("http");
    spec.ready = Some(Ready::Http("/health".to_owned()));
    let (_dir, backend, system) = laid_out(&spec).await;
    let ready = system.node_spec("n1").unwrap().ready;
    let firedrill_backend::Ready::Check(check) = ready else {
        panic!("{ready:?}")
    };
    assert!(with_timeout(check.attempt()).await.is_err(), "the node is not running");
    assert!(
        format!("{check:?}").starts_with("http:/health at 127.0.0.1:"),
        "{check:?}"
    );
    backend.tear_down().await.unwrap();
}
