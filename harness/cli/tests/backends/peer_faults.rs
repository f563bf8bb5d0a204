//! Network faults between directly connected containers: they take effect inside the containers, and no rule outlives
//! its lease or the harness.

use std::{path::Path, process::Command, sync::Arc, time::Duration};

use firedrill::{
    backend::{self, Backend, BackendInfo, Direction, LinkId, LinkRule, NodeSignal, NodeSpec, Ready},
    base::RunClock,
};
use libtest_mimic::Trial;

use super::{
    TIMEOUT,
    common::{Bench, Running, poll_until},
    compose, runtime, trial,
};

pub(super) fn trials(docker: &BackendInfo) -> [Trial; 2] {
    let missing = compose::missing(docker).or_else(existing().missing_for_links);
    [
        trial(
            "existing::peer_cut_survives_restart_and_expires".to_owned(),
            missing.as_ref(),
            || runtime().block_on(cut()),
        ),
        trial(
            "existing::killed_harness_leaves_no_filter_rules".to_owned(),
            missing.as_ref(),
            || runtime().block_on(killed()),
        ),
    ]
}

pub(super) fn existing() -> &'static BackendInfo {
    backend::find("existing").unwrap()
}

/// The two services of the compose file, `one` and `other`.
pub(super) struct Pair {
    pub(super) backend: Arc<dyn Backend>,
    /// Started no later than the backend's clock.
    clock: RunClock,
    project: String,
    pub(super) other: NodeSpec,
    _dir: tempfile::TempDir,
}

impl Pair {
    async fn up() -> Self {
        Self::of(Path::new(compose::FILE)).await
    }

    pub(super) async fn of(file: &Path) -> Self {
        let (dir, clock) = (tempfile::tempdir().unwrap(), RunClock::start());
        let (backend, journal) = super::start(existing(), dir.path()).await;
        backend
            .existing_containers()
            .unwrap()
            .compose(file, &[], &[], crate::TIMEOUT)
            .await
            .unwrap();
        let started = async |name| {
            let mut spec = super::node(backend.as_ref(), dir.path(), name, "").await;
            spec.ready = Ready::Started;
            backend.start(&spec).await.unwrap();
            spec
        };
        started("one").await;
        let other = started("other").await;
        let project = format!("firedrill-{}-main", journal.run());
        Self {
            backend,
            clock,
            project,
            other,
            _dir: dir,
        }
    }

    pub(super) async fn one_to_other(&self, rule: LinkRule) -> Result<(), backend::BackendError> {
        let rules = [(LinkId::between("one", "other"), Direction::Forward, rule)];
        self.backend.links().unwrap().set_rules(&rules).await.map(drop)
    }

    /// Returns whether probes arrive from `one` to `other`, and in the reverse direction.
    async fn probe(&self, timeout: Duration) -> [bool; 2] {
        let results = self
            .backend
            .links()
            .unwrap()
            .probe(&self.backend.links().unwrap().all(), 1, timeout)
            .await
            .unwrap();
        Direction::BOTH.map(|half| results[0].half(half).arrived.is_some())
    }

    pub(super) fn container(&self, service: &str) -> String {
        let [project, service] = [("project", self.project.as_str()), ("service", service)]
            .map(|(key, value)| format!("label=com.docker.compose.{key}={value}"));
        stdout_of("docker", &["ps", "--quiet", "--filter", &project, "--filter", &service])
    }

    /// Returns whether `other` answers a client in `one`, independently of the harness.
    pub(super) fn can_ping(&self) -> bool {
        let one = self.container("one");
        stdout_of(
            "docker",
            &["exec", &one, "timeout", "2", "redis-cli", "-h", "other", "ping"],
        ) == "PONG"
    }

    fn has_filter_table(&self, service: &str) -> bool {
        let pid = stdout_of(
            "docker",
            &["inspect", "--format", "{{.State.Pid}}", &self.container(service)],
        );
        stdout_of("nsenter", &["--net", "--target", &pid, "nft", "list", "tables"]).contains("firedrill")
    }
}

fn stdout_of(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

async fn cut() {
    let pair = Pair::up().await;
    let (open, moment) = (LinkRule::default(), Duration::from_millis(100));
    assert!(poll_until(|| pair.can_ping()) && !pair.has_filter_table("other"));
    assert_eq!(pair.probe(TIMEOUT).await, [true, true]);
    let slow = pair.one_to_other(LinkRule { delay: moment, ..open }).await.unwrap_err();
    assert!(slow.to_string().contains("only cuts and packet loss"), "{slow}");

    pair.one_to_other(LinkRule {
        loss_percent: 50,
        ..open
    })
    .await
    .unwrap();
    let mut arrived = 0;
    for _ in 0..60 {
        arrived += u32::from(pair.probe(moment).await[0]);
    }
    assert!((8..=52).contains(&arrived), "{arrived} of 60");

    pair.one_to_other(LinkRule { cut: true, ..open }).await.unwrap();
    assert_eq!((pair.probe(moment * 5).await, pair.can_ping()), ([false, true], false));
    pair.backend
        .signal(&["other".to_owned()], NodeSignal::Kill)
        .await
        .unwrap();
    pair.backend.start(&pair.other).await.unwrap();
    assert_eq!(
        pair.probe(moment * 5).await,
        [false, true],
        "the cut survives a restart"
    );

    let lease = LinkRule::cut_until(pair.clock.now().plus(Duration::from_secs(5)));
    pair.one_to_other(lease).await.unwrap();
    assert!(!pair.probe(moment).await[0]);
    assert!(poll_until(|| pair.can_ping()), "the kernel expires the cut");
    assert_eq!(pair.backend.tear_down().await.unwrap().left, [""; 0]);
}

const SCENARIO: &str = r#"version: 2
name: apart
description: Two external containers are cut off from each other for long.
system: { kind: command, nodes: [one, other], attach: { one: 6379 }, ready: { tcp: client }, client: tcp }
load:
  - request: { send: "PING\r\n", expect: "+PONG" }
    rate: 30/s
steady_state: { for: 1s, timeout: 60s }
steps:
  - at: 0s
    partition: { all_nodes: true }
    heal_after: 10m
"#;

async fn killed() {
    let (pair, bench) = (Pair::up().await, Bench::new());
    bench.scenario(SCENARIO);
    let mut command = bench.firedrill(&["run", "scenario.yaml", "--backend", "existing", "--out", "out"]);
    let mut run = Running::of(command.env("COMPOSE_PROJECT_NAME", &pair.project));
    run.until("1-partition installed");
    assert!(!pair.can_ping() && pair.has_filter_table("one") && pair.has_filter_table("other"));
    run.child.kill().unwrap();
    assert!(poll_until(|| pair.can_ping()
        && !pair.has_filter_table("one")
        && !pair.has_filter_table("other")));
    assert_eq!(pair.backend.tear_down().await.unwrap().left, [""; 0]);
}
