//! Tests a node that runs its image's default command on fixed ports.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, process::Command};

use firedrill::backend::{self, Image, NodeLimits, NodeSignal, NodeSpec, Plane, Ready};

use super::{Bench, TIMEOUT, external::docker, roles, runtime};

/// Tests for the `docker` backend only.
pub(super) const ALL: &[(&str, fn())] = &[("node_runs_image_default_command", || {
    runtime().block_on(runs_default_command());
})];

/// The fixed ports on which the image's program listens.
pub(super) const PORTS: [u16; 2] = [7000, 7001];

/// An image with a default command. Dropping it removes the image.
pub(super) struct TestImage(pub(super) String);

impl TestImage {
    pub(super) fn new() -> Self {
        let [clients, nodes] = PORTS;
        let program = r#"ENTRYPOINT ["/server"]"#;
        let role = format!("ENV {}=\"relay 0.0.0.0:{clients} 0.0.0.0:{nodes}\"", roles::ROLE);
        let plain = docker(&["create", "debian:bookworm-slim"]);
        let image = docker(&["commit", "--change", program, "--change", &role, &plain]);
        docker(&["rm", &plain]);
        Self(image)
    }
}

impl Drop for TestImage {
    /// Removes containers first, because one may still be running after a failed test. Errors are ignored, since a
    /// second panic would abort all tests.
    fn drop(&mut self) {
        let remove = r#"docker ps --all --quiet --filter "ancestor=$0" | xargs --no-run-if-empty docker rm --force
            docker rmi --force "$0""#;
        let _ = Command::new("sh").args(["-c", remove, &self.0]).output();
    }
}

async fn runs_default_command() {
    let image = TestImage::new();
    let bench = Bench::new(backend::find("docker").unwrap()).await;
    let own = bench
        .backend
        .network()
        .unwrap()
        .reserve("n1", &[Plane::Client])
        .await
        .unwrap()[0];
    let listens = PORTS.map(|port| SocketAddr::new(own.ip(), port));
    let spec = NodeSpec {
        name: "n1".to_owned(),
        zone: String::new(),
        image: Some(Image {
            name: image.0.clone(),
            volumes: BTreeMap::from([("/server".into(), std::env::current_exe().unwrap())]),
            writable: [].into(),
            template: None,
        }),
        program: PathBuf::new(),
        args: Vec::new(),
        env: BTreeMap::new(),
        dir: bench.dir.path().join("n1"),
        disk: None,
        listens: listens.to_vec(),
        ready: Ready::Line("ready".to_owned()),
        start_timeout: TIMEOUT,
        stop: Default::default(),
    };
    let first = bench.backend.start(&spec).await.unwrap();
    let cgroup = |pid| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let first = cgroup(first.pid);
    let dead = bench
        .backend
        .signal(&["n1".to_owned()], NodeSignal::Kill)
        .await
        .unwrap()
        .remove(0);
    assert!(dead.text.contains(&format!("{} refuses", listens[1])), "{dead:?}");

    // The same container starts again, with limits that were set meanwhile and without repeating its output.
    let limits = NodeLimits {
        cpu_percent: Some(50),
        memory_bytes: None,
    };
    bench
        .backend
        .resource_limits()
        .unwrap()
        .limit("n1", limits)
        .await
        .unwrap();
    let second = bench.backend.start(&spec).await.unwrap();
    assert_eq!(cgroup(second.pid), first);
    bench
        .backend
        .resource_limits()
        .unwrap()
        .limit("n1", limits)
        .await
        .unwrap();

    let mut absent = NodeSpec {
        name: "n2".to_owned(),
        ..spec
    };
    absent.image.as_mut().unwrap().name = "127.0.0.1:1/absent:1".to_owned();
    let error = bench.backend.start(&absent).await.unwrap_err().to_string();
    assert!(error.contains("run `docker pull"), "it is not pulled: {error}");

    let report = bench.backend.tear_down().await.unwrap();
    assert!(report.left.is_empty(), "{report:?}");
    let log = std::fs::read_to_string(bench.dir.path().join("logs/n1.log")).unwrap();
    assert_eq!(log, "ready\nready\n");
}
