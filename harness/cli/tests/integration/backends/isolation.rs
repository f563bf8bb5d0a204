//! Tests of external nodes on the process backend, in namespaces and behind proxies. Nodes report what they observe.

use std::{
    collections::BTreeMap,
    net::{Ipv6Addr, SocketAddr},
    time::Duration,
};

use firedrill::backend::{
    self, Direction, Effect, Egress, IsolationSpec, LinkId, LinkRule, NodeSignal, NodeSpec, Traffic, procfs,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    agent,
    rig::{Rig, next_exit, with_timeout},
    roles::ROLE,
};

/// How the nodes are separated and addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Namespaces, with the same fixed port on each node's own address.
    OwnAddress,
    /// Namespaces, with reserved loopback ports.
    Loopback,
    Proxy,
}

/// Two agents. n1 makes the observations.
struct Pair {
    rig: Rig,
    control: SocketAddr,
    /// Where n1 reaches n2's peer port.
    n2: String,
    /// Where n1 reaches a port of n2 on which nothing listens.
    closed: String,
}

pub(super) async fn prepare(mode: Mode, egress: Vec<Egress>) -> (Rig, [NodeSpec; 2]) {
    let rig = Rig::on("process").await;
    let isolation = IsolationSpec {
        nodes: vec!["n1".to_owned(), "n2".to_owned()],
        clients: vec!["a".to_owned(), "b".to_owned()],
        shared_loopback: mode == Mode::Loopback,
        egress,
    };
    let isolation = (mode != Mode::Proxy).then_some(&isolation);
    rig.network().prepare_network(isolation).await.unwrap();
    let mut nodes = [rig.node("n1", "agent").await, rig.node("n2", "agent").await];
    for node in nodes.iter_mut().filter(|_| mode == Mode::OwnAddress) {
        let ip = rig.network().node_ip(&node.name).unwrap();
        node.listens = vec![(ip, 80).into(), (ip, 7000).into()];
        node.env.insert(ROLE.to_owned(), format!("agent {ip}:80 {ip}:7000"));
    }
    (rig, nodes)
}

impl Pair {
    async fn start(mode: Mode, egress: Vec<Egress>) -> Self {
        let (rig, [n1, n2]) = prepare(mode, egress).await;
        let network = rig.network();
        let mut unused = network.reserve("n2", &[backend::Plane::Peer]).await.unwrap()[0];
        unused.set_ip(n2.listens[1].ip());
        let address = network.open_shared_proxy("n2", n2.listens[1]).await.unwrap();
        let closed = network.open_shared_proxy("n2", unused).await.unwrap();
        rig.open_link(&link(), n2.listens[1]).await;
        rig.start(&n1).await;
        rig.start(&n2).await;
        Self {
            control: network.expose("n1", n1.listens[0]).await.unwrap(),
            n2: address.to_string(),
            closed: closed.to_string(),
            rig,
        }
    }

    async fn observe_at(&self, behaviour: &str, peer: &str) -> String {
        let (mut stream, mut result) = (TcpStream::connect(self.control).await.unwrap(), String::new());
        stream
            .write_all(format!("{behaviour} {peer}\n").as_bytes())
            .await
            .unwrap();
        with_timeout(stream.read_to_string(&mut result)).await.unwrap();
        result
    }

    async fn observe(&self, behaviour: &str) -> String {
        self.observe_at(behaviour, &self.n2).await
    }

    /// Returns the numbers of the 50 datagrams' echoes.
    async fn burst(&self) -> Vec<u8> {
        serde_json::from_str(&self.observe("udp-burst").await).unwrap()
    }

    /// Sets the rule from n1 to n2.
    async fn set(&self, change: impl FnOnce(&mut LinkRule)) {
        let mut rule = LinkRule::default();
        change(&mut rule);
        self.rig.set_rule(&link(), Direction::Forward, rule).await;
    }

    async fn traffic(&self) -> Traffic {
        self.rig.links().traffic(&[(link(), Direction::Forward)]).await.unwrap()
    }
}

fn link() -> LinkId {
    LinkId::between("n1", "n2")
}

/// The differences are those that docs/isolation.md lists.
pub(super) async fn sockets_behave_as_without_the_harness(mode: Mode) {
    let pair = Pair::start(mode, Vec::new()).await;
    let server = agent::serve("127.0.0.1:0").to_string();
    let mut differences = BTreeMap::new();
    let mut compare = async |name: &str, behaviour: &str, direct: &str, peer: &str| {
        let observed = pair.observe_at(behaviour, peer).await;
        if agent::observe(behaviour, direct) != observed {
            differences.insert(name.to_owned(), observed);
        }
    };
    let tcp = "connect half-close bulk many server-close server-reset send-and-close client-reset from-child source";
    for behaviour in tcp.split(' ').chain(["udp", "udp-fragments", "udp-burst"]) {
        compare(behaviour, behaviour, &server, &pair.n2).await;
    }
    // Nothing listens on port 1.
    compare("closed port", "source", "127.0.0.1:1", &pair.closed).await;
    compare("closed UDP port", "udp", "127.0.0.1:1", &pair.closed).await;
    pair.rig.signal("n2", NodeSignal::Kill).await;
    compare("dead node", "connect", "127.0.0.1:1", &pair.n2).await;

    let expected: &[&str] = match mode {
        Mode::OwnAddress => &["source"],
        Mode::Loopback => &["closed UDP port"],
        Mode::Proxy => &["closed port", "udp", "udp-burst", "udp-fragments"],
    };
    assert_eq!(Vec::from_iter(differences.keys()), expected, "{differences:?}");
    assert_eq!(pair.traffic().await.affected.values().find(|it| !it.is_zero()), None);
}

pub(super) async fn faults_hit_daemonised_descendants(mode: Mode) {
    let (rig, [mut node, _]) = prepare(mode, Vec::new()).await;
    let program = std::mem::replace(&mut node.program, "/bin/sh".into());
    // The shell exits at once. The server is the child of an orphan in another session.
    let script = r#"setsid sh -c '"$0"; true' "$0" &"#;
    // The marker in their environment finds the processes independently of the process tree.
    let states = || {
        let marked = procfs::marked(rig.journal.run());
        String::from_iter(marked.iter().map(|process| procfs::thread_states(process.pid)))
    };
    for (script, ending) in [
        (script, NodeSignal::Kill),
        (script, NodeSignal::Term),
        (r#""$0" &"#, NodeSignal::Term),
    ] {
        node.args = vec!["-c".to_owned(), script.to_owned(), program.display().to_string()];
        rig.start(&node).await;
        rig.signal("n1", NodeSignal::Stop).await;
        let frozen = states();
        assert!(frozen.len() >= 2 && frozen.chars().all(|it| it == 'T'), "{frozen}");
        rig.signal("n1", NodeSignal::Cont).await;
        assert!(!states().contains('T'), "{}", states());
        assert!(rig.backend.running().contains("n1"));
        rig.signal("n1", ending).await;
        assert_eq!(states(), "");
    }
}

pub(super) async fn server_exit_ends_node_despite_helper(mode: Mode) {
    let (rig, [mut node, _]) = prepare(mode, Vec::new()).await;
    let program = std::mem::replace(&mut node.program, "/bin/sh".into());
    let script = r#"sleep 600 & "$0" &"#;
    node.args = vec!["-c".to_owned(), script.to_owned(), program.display().to_string()];
    let mut events = rig.backend.process_events();
    rig.start(&node).await;
    let control = rig.network().expose("n1", node.listens[0]).await.unwrap();
    let mut stream = TcpStream::connect(control).await.unwrap();
    stream.write_all(b"exit 127.0.0.1:1\n").await.unwrap();
    assert!(!next_exit(&mut events).await.1, "the exit was not requested");
    assert_eq!(procfs::marked(rig.journal.run()), []);
}

pub(super) async fn power_loss_discards_unsent_data() {
    let pair = Pair::start(Mode::Loopback, Vec::new()).await;
    assert_eq!(pair.observe("hold").await, "held");
    pair.set(|rule| rule.cut = true).await;
    assert_eq!(pair.observe("write-held").await, "written");
    pair.rig.signal("n1", NodeSignal::PowerLoss).await;
    // After a plain kill, n1's kernel retransmits the data within 250 ms.
    pair.rig.clock.sleep(Duration::from_millis(50)).await;
    let before = pair.traffic().await;
    pair.rig.clock.sleep(Duration::from_secs(1)).await;
    assert_eq!(pair.traffic().await, before);
}

pub(super) async fn rules_act_on_tcp_and_udp_packets(mode: Mode) {
    let pair = Pair::start(mode, Vec::new()).await;
    let packets = async |effect| pair.traffic().await.count(effect).packets;
    let all = Vec::from_iter(0..50);

    pair.set(|rule| rule.loss_percent = 30).await;
    let echoes = pair.burst().await.len() as u64;
    assert!(echoes < 50 && echoes + packets(Effect::Lost).await == 50, "{echoes}");

    pair.set(|rule| rule.duplicate_percent = 100).await;
    assert_eq!(pair.burst().await, Vec::from_iter(all.iter().flat_map(|it| [*it; 2])));

    pair.set(|rule| (rule.reorder_percent, rule.reorder_delay) = (30, Duration::from_millis(300)))
        .await;
    let mut echoes = pair.burst().await;
    assert!(!echoes.is_sorted() && packets(Effect::Reordered).await > 0);
    echoes.sort_unstable();
    assert_eq!(echoes, all);

    let delay = Duration::from_millis(100);
    pair.set(|rule| rule.delay = delay).await;
    let began = pair.rig.clock.now();
    assert_eq!(pair.observe("server-close").await, "bye");
    assert!(
        pair.rig.clock.now().since(began) >= 2 * delay,
        "the handshake is delayed too"
    );

    pair.set(|rule| rule.bytes_per_s = Some(8_000_000)).await;
    let began = pair.rig.clock.now();
    assert_eq!(pair.observe("bulk").await, "intact: true");
    assert!(pair.rig.clock.now().since(began) >= Duration::from_millis(500));

    pair.set(|rule| rule.reset = true).await;
    assert_eq!(pair.observe("connect").await, "connected");
    assert_eq!(pair.observe("server-close").await, "ConnectionReset");

    pair.set(|rule| rule.cut = true).await;
    assert_eq!(pair.observe("udp").await, "[]");
    assert_eq!(pair.observe("connect").await, "TimedOut");
    assert!(packets(Effect::Blocked).await >= 2);
    assert_eq!(pair.rig.probe(&link(), delay * 5).await, [false, true]);

    pair.set(|rule| (rule.cut, rule.reject) = (true, true)).await;
    assert_eq!(pair.observe("udp").await, "ConnectionRefused");
    assert_eq!(pair.observe("connect").await, "ConnectionRefused");

    pair.set(|_| {}).await;
    assert_eq!(pair.burst().await, all);
}

pub(super) async fn nodes_have_host_names_and_reach_listed_services() {
    let [address, unlisted] = [(); 2].map(|()| agent::serve("127.0.0.1:0"));
    let ipv6 = SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
    let egress = [address, ipv6].map(|address| Egress {
        host: "localhost".to_owned(),
        address,
    });
    let pair = Pair::start(Mode::OwnAddress, egress.into()).await;
    // The host's kernel may have no IPv6.
    if std::fs::exists("/proc/net/if_inet6").unwrap() {
        assert_eq!(pair.observe_at("server-close", &ipv6.to_string()).await, "bye");
    }
    assert_eq!(pair.observe("hostname").await, "n1");
    let own = pair.rig.network().node_ip("n1").unwrap().to_string();
    assert_eq!(pair.observe_at("source", "n2:7000").await, own);
    assert_eq!(pair.observe_at("bulk", &address.to_string()).await, "intact: true");
    // The second is an address for documentation, which the gateway rejects.
    for outside in [&unlisted.to_string(), "192.0.2.1:80"] {
        assert_eq!(pair.observe_at("connect", outside).await, "ConnectionRefused");
    }
}

pub(super) async fn start_failure_names_what_the_namespaces_hid() {
    let (rig, [mut exits, mut hangs]) = prepare(Mode::Loopback, Vec::new()).await;
    exits
        .env
        .insert(ROLE.to_owned(), "observe connect 192.0.2.1:80".to_owned());
    let error = rig.backend.start(&exits).await.unwrap_err().to_string();
    assert!(
        error.contains("192.0.2.1:80 was refused; if it needs that service, list it in `egress`"),
        "{error}"
    );
    assert!(!error.contains("isolation: proxy"), "{error}");

    (hangs.ready, hangs.start_timeout) = (backend::Ready::Line("never".to_owned()), Duration::from_millis(100));
    let error = rig.backend.start(&hangs).await.unwrap_err().to_string();
    assert!(
        error.contains("`isolation: proxy`") && !error.contains("was refused"),
        "{error}"
    );
}

pub(super) async fn connect_check_during_a_cut_is_a_bypass() {
    let pair = Pair::start(Mode::Proxy, Vec::new()).await;
    pair.set(|rule| rule.cut = true).await;
    assert_eq!(pair.observe("connect").await, "connected", "a proxy cannot prevent it");
    let deadline = pair.rig.clock.now().plus(super::rig::TIMEOUT);
    while pair.rig.bypass(&link()).await.is_none() {
        assert!(pair.rig.clock.now() < deadline);
        pair.rig.clock.sleep(Duration::from_millis(5)).await;
    }
}

pub(super) async fn rules_act_on_ipv6() {
    let pair = Pair::start(Mode::OwnAddress, Vec::new()).await;
    let mut n2 = pair.rig.node("n2", "agent").await;
    pair.rig.signal("n2", NodeSignal::Kill).await;
    n2.env
        .insert(ROLE.to_owned(), format!("agent {} [::]:7000", n2.listens[0]));
    pair.rig.start(&n2).await;
    for (peer, own) in [("[fd77::2]:7000", "fd77::1"), ("[fe80::2%100]:7000", "fe80::1")] {
        pair.set(|rule| (rule.cut, rule.reject) = (true, true)).await;
        assert_eq!(pair.observe_at("source", peer).await, "ConnectionRefused");
        for delay in [1, 0] {
            pair.set(|rule| rule.delay = Duration::from_millis(delay)).await;
            assert_eq!(pair.observe_at("source", peer).await, own);
        }
    }
}
