//! A compose project is started for a run, receives faults and is removed completely, by teardown or by a sweep.

use std::{net::SocketAddr, path::Path, process::Command, sync::Arc};

use firedrill::{
    backend::{self, Backend, BackendInfo, LinkId, NodeLimits, NodeSignal, NodeSpec, Ready, docker},
    base::RunClock,
    history::ProcessChange,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    common::{conclusive, text},
    runtime, with_timeout,
};

pub(super) const NAME: &str = "existing::compose_project_takes_faults_and_is_removed";

pub(super) const ALL: &[(&str, fn())] = &[
    ("link_to_a_dead_container_reaches_no_other", || {
        runtime().block_on(link_to_a_dead_container_reaches_no_other());
    }),
    ("listed_service_starts_without_the_rest_of_its_profile", || {
        runtime().block_on(listed_service_starts_without_the_rest_of_its_profile());
    }),
    ("memory_kill_is_named_and_the_node_restarts", || {
        runtime().block_on(memory_kill_is_named_and_the_node_restarts());
    }),
];

const SCENARIO: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../scenarios/containers/compose-file.yaml"
);
pub(super) const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docker/redis/docker-compose.yml");

/// Returns what this machine lacks to run the test.
pub(super) fn missing(info: &BackendInfo) -> Option<String> {
    let image = (info.missing)(&["firedrill-redis:local"]);
    image.or_else(|| docker::compose_lacks(Path::new(FILE), &["one", "other"], &[]))
}

pub(super) fn test() {
    let args = ["run", SCENARIO, "--backend", "existing", "--out", "out"];
    let (bench, run) = conclusive(|bench| bench.firedrill(&args).output().unwrap());
    assert_eq!(run.status.code(), Some(0), "{}", text(&run));
    let json = bench.run_json();
    for fault in json["faults"].as_array().unwrap() {
        assert!(
            fault["outcome"] == "installed" && fault["healed_ms"].is_number(),
            "{fault:#}"
        );
    }
    assert_eq!(resources_named("firedrill-compose-file-"), "");
    runtime().block_on(sweep_removes_project());
}

/// Lists the containers, networks and volumes whose names contain `name`.
pub(super) fn resources_named(name: &str) -> String {
    let mut all = String::new();
    for list in [&["ps", "--all"][..], &["network", "ls"], &["volume", "ls"]] {
        let mut docker = Command::new("docker");
        docker.args(list).args(["--quiet", "--filter", &format!("name={name}")]);
        all += &String::from_utf8(docker.output().unwrap().stdout).unwrap();
    }
    all
}

/// A sweep removes the project that is recorded in the journal.
async fn sweep_removes_project() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, journal) = super::start(backend::find("existing").unwrap(), dir.path()).await;
    backend
        .existing_containers()
        .unwrap()
        .compose(Path::new(FILE), &[], &[], crate::TIMEOUT)
        .await
        .unwrap();
    let name = format!("firedrill-{}", journal.run());
    // Two containers, a network and a volume.
    assert_eq!(resources_named(&name).lines().count(), 4);
    let report = backend::clean_up_run(journal.run(), Some(journal.outstanding()), RunClock::start()).await;
    assert_eq!((report.left, resources_named(&name)), (vec![], String::new()));
}

/// A project of Redis servers.
struct Servers {
    backend: Arc<dyn Backend>,
    project: String,
    /// Each node, and the address of a link to it.
    nodes: Vec<(NodeSpec, SocketAddr)>,
    _dir: tempfile::TempDir,
}

impl Servers {
    /// `services` are names with further keys, and `nodes` those that the run lists.
    async fn up(services: &[(&str, &str)], nodes: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let server = "image: 'firedrill-redis:local', command: redis-server --protected-mode no";
        let services = services
            .iter()
            .map(|(name, keys)| format!("  {name}: {{ {server}, {keys} }}\n"));
        let file = dir.path().join("compose.yml");
        std::fs::write(&file, format!("services:\n{}", String::from_iter(services))).unwrap();
        let (backend, journal) = super::start(backend::find("existing").unwrap(), dir.path()).await;
        backend
            .existing_containers()
            .unwrap()
            .compose(&file, nodes, &[], crate::TIMEOUT)
            .await
            .unwrap();
        let mut started = Vec::new();
        for name in nodes {
            let mut spec = super::node(backend.as_ref(), dir.path(), name, "").await;
            let address = SocketAddr::new(spec.listens[0].ip(), 6379);
            spec.ready = Ready::Started;
            backend.start(&spec).await.unwrap();
            let link = backend
                .network()
                .unwrap()
                .open_link(LinkId::clients("all", name), address)
                .await
                .unwrap();
            until_serving(link).await;
            started.push((spec, link));
        }
        Self {
            backend,
            project: format!("firedrill-{}-main", journal.run()),
            nodes: started,
            _dir: dir,
        }
    }
}

/// Returns whether a command gets any reply.
async fn replies(address: SocketAddr, command: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(address).await else {
        return false;
    };
    let sent = stream.write_all(format!("{command}\r\n").as_bytes()).await;
    sent.is_ok() && with_timeout(stream.read_u8()).await.is_ok()
}

async fn until_serving(address: SocketAddr) {
    with_timeout(async { while !replies(address, "PING").await {} }).await;
}

async fn link_to_a_dead_container_reaches_no_other() {
    // `front` starts first and gets the lower address, which Docker gives to the next container that starts.
    let servers = Servers::up(&[("front", ""), ("other", "depends_on: [front]")], &["front", "other"]).await;
    let (backend, [(front, to_front), (other, to_other)]) = (&servers.backend, &servers.nodes[..]) else {
        unreachable!()
    };
    let both = ["front", "other"].map(str::to_owned);
    backend.signal(&both, NodeSignal::Kill).await.unwrap();
    backend.start(other).await.unwrap();
    until_serving(*to_other).await;
    assert!(!replies(*to_front, "PING").await);
    backend.start(front).await.unwrap();
    until_serving(*to_front).await;
    backend.tear_down().await.unwrap();
}

async fn listed_service_starts_without_the_rest_of_its_profile() {
    let tools = "profiles: [tools]";
    let servers = Servers::up(&[("web", ""), ("admin", tools), ("reset", tools)], &["admin"]).await;
    let count = |service: &str| {
        let names = ['-', '_'].map(|separator| format!("{}{separator}{service}", servers.project));
        names
            .iter()
            .map(|it| resources_named(it).lines().count())
            .sum::<usize>()
    };
    assert_eq!(["web", "admin", "reset"].map(count), [1, 1, 0]);
    servers.backend.tear_down().await.unwrap();
    assert_eq!(resources_named(&servers.project), "");
}

async fn memory_kill_is_named_and_the_node_restarts() {
    let servers = Servers::up(&[("web", "")], &["web"]).await;
    let (backend, (spec, link)) = (&servers.backend, &servers.nodes[0]);
    let mut events = backend.process_events();
    let limits = NodeLimits {
        memory_bytes: Some(64 << 20),
        ..NodeLimits::default()
    };
    backend.resource_limits().unwrap().limit("web", limits).await.unwrap();
    assert!(!replies(*link, "SETRANGE key 400000000 x").await);
    let change = with_timeout(events.recv()).await.unwrap().change;
    assert!(
        matches!(&change, ProcessChange::Ended { how, asked_for: false } if how.contains("out of memory")),
        "{change:?}"
    );
    backend
        .resource_limits()
        .unwrap()
        .limit("web", NodeLimits::default())
        .await
        .unwrap();
    backend.start(spec).await.unwrap();
    until_serving(*link).await;
    backend.tear_down().await.unwrap();
}
