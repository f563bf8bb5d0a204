//! A Compose project is started for a run, receives faults and is removed completely. Network faults between its
//! containers take effect inside them, traffic that escapes them is reported, and no rule outlives the harness.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use firedrill::backend::{self, Direction, LinkId, LinkRule, NodeLimits, NodeSignal};
use nix::sys::signal::Signal;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    cli::{Run, Running, docker, inspect, poll_until, signal},
    rig::{Rig, TIMEOUT, next_exit, with_timeout},
};
use crate::common::{Bench, text};

pub(crate) const IMAGE: &str = "firedrill-redis:local";
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Returns what this machine lacks to start a project.
pub(crate) fn missing() -> Option<String> {
    backend::docker::compose_lacks(&Path::new(ROOT).join("docker/redis/docker-compose.yml"), &[], &[])
}

pub(super) fn shipped_project_takes_faults_and_is_removed() {
    let (bench, scenario) = (Bench::new(), format!("{ROOT}/scenarios/containers/compose-file.yaml"));
    let output = bench.output(&["run", &scenario, "--backend", "existing", "--out", "out"]);
    for fault in Run::of(bench, &output, 0, &[]).json["faults"].as_array().unwrap() {
        let was_healed = fault["outcome"] == "installed" && fault["healed_ms"].is_number();
        assert!(was_healed, "{fault:#}");
    }
    assert_eq!(resources_named("firedrill-compose-file-"), 0);
}

/// Counts the containers, networks and volumes whose names contain `name`.
pub(super) fn resources_named(name: &str) -> usize {
    let filter = format!("--filter=name={name}");
    let lists = [["ps", "--all"], ["network", "ls"], ["volume", "ls"]];
    let lists = lists.map(|[command, list]| docker(&[command, list, "--quiet", &filter]));
    lists.iter().map(|list| list.lines().count()).sum()
}

impl Rig {
    /// Starts the project of `yaml` for a run that lists `nodes`.
    pub(super) async fn compose(&self, yaml: &str, nodes: &[&str], use_existing: &[String]) {
        let file = self.dir.join("compose.yml");
        std::fs::write(&file, yaml).unwrap();
        let containers = self.backend.existing_containers().unwrap();
        containers.compose(&file, nodes, use_existing, TIMEOUT).await.unwrap();
    }

    pub(super) fn project(&self) -> String {
        format!("firedrill-{}-main", self.journal.run())
    }

    /// Starts a project of Redis servers. `services` are names with further keys.
    async fn of_servers(services: &[(&str, &str)], nodes: &[&str]) -> Self {
        let server = format!("image: '{IMAGE}', command: redis-server --protected-mode no");
        let service = |(name, keys): &(&str, &str)| format!("  {name}: {{ {server}, {keys} }}\n");
        let yaml = format!("services:\n{}", String::from_iter(services.iter().map(service)));
        let rig = Self::on("existing").await;
        rig.compose(&yaml, nodes, &[]).await;
        rig
    }

    /// Returns the ID of the running container of `service`, or nothing.
    fn container(&self, service: &str) -> String {
        let [project, service] = [("project", &*self.project()), ("service", service)]
            .map(|(key, value)| format!("--filter=label=com.docker.compose.{key}={value}"));
        docker(&["ps", "--quiet", &project, &service])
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

pub(super) async fn listed_services_start_and_are_restarted_after_kills() {
    let tools = "profiles: [tools], depends_on: [front]";
    let services = [("web", ""), ("front", ""), ("admin", tools), ("reset", tools)];
    let rig = Rig::of_servers(&services, &["front", "admin"]).await;
    let has_started = services.map(|(name, _)| !rig.container(name).is_empty());
    assert_eq!(has_started, [true, true, true, false], "not the rest of a profile");

    // `front` started first and has the lower address, which Docker gives to the next container that starts.
    let ((to_front, front), (to_admin, admin)) = (rig.adopt("front", 6379).await, rig.adopt("admin", 6379).await);
    until_serving(to_front).await;
    rig.signal("front", NodeSignal::Kill).await;
    rig.signal("admin", NodeSignal::Kill).await;
    rig.start(&admin).await;
    until_serving(to_admin).await;
    assert!(!replies(to_front, "PING").await, "the link reaches no other container");
    rig.start(&front).await;
    until_serving(to_front).await;

    let mut events = rig.backend.process_events();
    let limits = NodeLimits {
        memory_bytes: Some(64 << 20),
        ..NodeLimits::default()
    };
    rig.limit("front", limits).await;
    assert!(!replies(to_front, "SETRANGE key 400000000 x").await);
    let (how, asked_for) = next_exit(&mut events).await;
    assert!(how.contains("out of memory") && !asked_for, "{how}");
    rig.limit("front", NodeLimits::default()).await;
    rig.start(&front).await;
    until_serving(to_front).await;

    rig.backend.tear_down().await.unwrap();
    assert_eq!(resources_named(&rig.project()), 0);
}

fn link() -> LinkId {
    LinkId::between("one", "other")
}

/// Returns whether Redis at `address` answers a client in the container `from`, independently of the harness.
fn can_ping(from: &str, address: &str, timeout_s: u32) -> bool {
    let ping = format!("exec {from} timeout {timeout_s} redis-cli -u redis://{address} ping");
    text(&Command::new("docker").args(ping.split(' ')).output().unwrap()).contains("PONG")
}

fn has_filter_table(container: &str) -> bool {
    let list = format!("--net --target {} nft list tables", inspect(container, "State.Pid"));
    text(&Command::new("nsenter").args(list.split(' ')).output().unwrap()).contains("firedrill")
}

const APART: &str = r#"version: 2
name: apart
description: Two external containers are cut off from each other for long.
system: { kind: command, nodes: [one, other], attach: { one: 6379 }, ready: { tcp: client }, client: tcp }
load: [{ request: { send: "PING\r\n", expect: "+PONG" }, rate: 30/s }]
steady_state: { for: 1s, timeout: 60s, require: ["request.success >= 99%", "request.p99 < 1s"] }
steps: [{ at: 0s, partition: { all_nodes: true }, heal_after: 10m }]
"#;

pub(super) async fn peer_faults_take_effect_and_leave_no_rules() {
    let rig = Rig::of_servers(&[("one", ""), ("other", "ports: ['6379']")], &[]).await;
    let (_, (_, spec)) = (rig.adopt("one", 6379).await, rig.adopt("other", 6379).await);
    let (one, other, link) = (rig.container("one"), rig.container("other"), link());
    let is_connected = || can_ping(&one, "other", 1);
    poll_until(is_connected);
    assert!(!has_filter_table(&other));

    let bench = Bench::new();
    let mut command = bench.command(APART, &["--backend", "existing"]);
    let mut run = Running::of(command.env("COMPOSE_PROJECT_NAME", rig.project()));
    run.until("1-partition installed");
    assert!(!is_connected() && has_filter_table(&one) && has_filter_table(&other));
    run.signal(Signal::SIGKILL);
    poll_until(|| is_connected() && !has_filter_table(&one) && !has_filter_table(&other));

    let (open, moment) = (LinkRule::default(), Duration::from_millis(100));
    assert_eq!(rig.probe(&link, TIMEOUT).await, [true, true]);
    let slow = [(link.clone(), Direction::Forward, LinkRule { delay: moment, ..open })];
    let slow = rig.links().set_rules(&slow).await.unwrap_err();
    assert!(slow.to_string().contains("only cuts and packet loss"), "{slow}");

    let loss_percent = 50;
    let lossy = LinkRule { loss_percent, ..open };
    rig.set_rule(&link, Direction::Forward, lossy).await;
    let mut arrived = 0;
    for _ in 0..60 {
        arrived += u32::from(rig.probe(&link, moment).await[0]);
    }
    assert!((8..=52).contains(&arrived), "{arrived} of 60");

    rig.set_rule(&link, Direction::Forward, LinkRule::CUT).await;
    assert!(!is_connected());
    assert_eq!(rig.probe(&link, moment * 5).await, [false, true]);
    assert_eq!(rig.bypass(&link).await, None);

    let gateway = "--format={{range .NetworkSettings.Networks}}{{.Gateway}}{{end}}";
    let published = docker(&["port", &other, "6379"]);
    let port = published.lines().next().unwrap().rsplit_once(':').unwrap().1;
    let published = format!("{}:{port}", docker(&["inspect", gateway, &one]));
    assert!(can_ping(&one, &published, 30));
    let text = rig.bypass(&link).await.unwrap().text;
    assert!(text.starts_with("one reaches other through a published port"), "{text}");
    assert!(text.contains(&format!("-> {published}")), "{text}");

    rig.signal("other", NodeSignal::Kill).await;
    rig.start(&spec).await;
    let after_restart = rig.probe(&link, moment * 5).await;
    assert_eq!(after_restart, [false, true]);

    let lease = LinkRule::cut_until(rig.clock.now().plus(Duration::from_secs(3)));
    rig.set_rule(&link, Direction::Forward, lease).await;
    assert!(!rig.probe(&link, moment).await[0]);
    // The kernel expires the cut.
    poll_until(is_connected);
}

pub(super) async fn self_restart_is_followed_and_is_a_bypass() {
    let rig = Rig::of_servers(&[("one", ""), ("other", "restart: always")], &[]).await;
    let (_, (_, spec)) = (rig.adopt("one", 6379).await, rig.adopt("other", 6379).await);
    let (one, other, link) = (rig.container("one"), rig.container("other"), link());
    let is_connected = || can_ping(&one, "other", 1);
    poll_until(is_connected);
    rig.set_rule(&link, Direction::Forward, LinkRule::CUT).await;
    rig.signal("other", NodeSignal::Kill).await;
    rig.start(&spec).await;
    assert_eq!(rig.bypass(&link).await, None, "a requested restart keeps the filter");

    signal(inspect(&other, "State.Pid").parse().unwrap(), Signal::SIGKILL);
    // The new network namespace has no filter.
    poll_until(|| is_connected() && rig.backend.running().contains("other"));

    // Another fault reinstalls the filter, which must not hide the gap.
    rig.set_rule(&link, Direction::Forward, LinkRule::CUT).await;
    assert!(!is_connected());
    let found = rig.bypass(&link).await.unwrap();
    let expected = "the container of other restarted by itself";
    assert!(found.text.starts_with(expected), "{found:?}");
    assert_eq!(
        rig.bypass(&link).await,
        Some(found),
        "later faults ignore it by its time"
    );

    rig.signal("other", NodeSignal::Kill).await;
    assert_eq!(inspect(&other, "State.Status"), "exited");
}
