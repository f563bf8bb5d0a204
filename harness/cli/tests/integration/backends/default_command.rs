//! Tests nodes that run their image's default command on fixed ports.

use std::{collections::BTreeMap, path::PathBuf, process::Command};

use firedrill::{
    backend::{Image, NodeLimits, NodeSignal},
    drill::{Cluster, Result},
};

use super::{
    cli::docker,
    drills::{isolate_from_closure, kill_during_closure, two_nodes},
    rig::Rig,
    roles::{FIXED_PORTS, ROLE, program, relay_on_fixed_ports},
};

/// An image with a default command. Dropping it removes the image.
struct TestImage(String);

impl TestImage {
    fn new() -> Self {
        let program = r#"ENTRYPOINT ["/server"]"#;
        let role = format!("ENV {ROLE}=\"{}\"", relay_on_fixed_ports());
        let plain = docker(&["create", "debian:bookworm-slim"]);
        let image = docker(&["commit", "--change", program, "--change", &role, &plain]);
        docker(&["rm", &plain]);
        Self(image)
    }
}

impl Drop for TestImage {
    /// Removes containers first, because one may still be running after a failed test.
    fn drop(&mut self) {
        let remove = r#"docker ps --all --quiet --filter "ancestor=$0" | xargs --no-run-if-empty docker rm --force
            docker rmi --force "$0""#;
        let _ = Command::new("sh").args(["-c", remove, &self.0]).output();
    }
}

pub(super) async fn drill_faults_work_on_an_image() -> Result {
    let image = TestImage::new();
    let system = two_nodes(Cluster::image(&image.0)).listens("client", FIXED_PORTS[1]);
    let system = system.field("volumes", serde_json::json!({ "/server": program() }));
    let (killed, isolated) = tokio::join!(kill_during_closure(system.clone()), isolate_from_closure(system));
    killed.and(isolated)
}

pub(super) async fn node_runs_image_default_command() {
    let image = TestImage::new();
    let rig = Rig::on("docker").await;
    let mut spec = rig.node("n1", "").await;
    spec.image = Some(Image {
        name: image.0.clone(),
        volumes: BTreeMap::from([("/server".into(), program().into())]),
        writable: [].into(),
        template: None,
    });
    (spec.program, spec.env) = (PathBuf::new(), BTreeMap::new());
    spec.listens = FIXED_PORTS.map(|port| (spec.listens[0].ip(), port).into()).into();
    let cgroup = |pid| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let first = cgroup(rig.start(&spec).await);
    let dead = rig.signal("n1", NodeSignal::Kill).await.text;
    assert!(dead.contains(&format!("{} refuses", spec.listens[1])), "{dead}");

    // The same container starts again, with limits that were set meanwhile and without repeating its output.
    let limits = NodeLimits {
        cpu_percent: Some(50),
        memory_bytes: None,
    };
    rig.limit("n1", limits).await;
    assert_eq!(cgroup(rig.start(&spec).await), first);
    rig.limit("n1", limits).await;

    spec.name = "n2".to_owned();
    spec.image.as_mut().unwrap().name = "127.0.0.1:1/absent:1".to_owned();
    let error = rig.backend.start(&spec).await.unwrap_err().to_string();
    assert!(error.contains("run `docker pull"), "it is not pulled: {error}");

    assert_eq!(rig.backend.tear_down().await.unwrap().left, [""; 0]);
    let log = std::fs::read_to_string(rig.dir.join("logs/n1.log")).unwrap();
    assert_eq!(log, "ready\nready\n");
}
