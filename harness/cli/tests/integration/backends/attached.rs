//! Runs on the containers of a running Compose project.

use std::assert_matches;

use firedrill::backend::{BackendError, Plane, journal::unique_run};

use super::{
    cli::{Run, docker, inspect, poll_until},
    compose::IMAGE,
    rig::Rig,
};

/// A Redis container that is the service `store` of a project. The container, its network and the project share a name.
struct Project(String);

impl Project {
    fn up() -> Self {
        let name = unique_run("attached");
        docker(&["network", "create", &name]);
        let run = format!(
            "run --detach --name {name} --network {name} --restart unless-stopped \
             --label com.docker.compose.project={name} --label com.docker.compose.service=store \
             {IMAGE} redis-server --protected-mode no"
        );
        docker(&Vec::from_iter(run.split(' ')));
        Self(name)
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        docker(&["rm", "--force", "--volumes", &self.0]);
        docker(&["network", "rm", &self.0]);
    }
}

pub(super) async fn project_confines_and_admits_one_run() {
    let (project, outsider) = (Project::up(), Project::up());
    let (first, second) = (Rig::on("existing").await, Rig::on("existing").await);
    let attach = |rig: &Rig| rig.backend.existing_containers().unwrap().attach_project(&project.0);
    attach(&first).unwrap();
    first.network().reserve("store", &[Plane::Client]).await.unwrap();
    let refused = first.network().reserve(&outsider.0, &[Plane::Client]).await;
    assert_matches!(refused, Err(BackendError::NotRunning { .. }));

    let busy = attach(&second).unwrap_err().to_string();
    assert!(busy.contains("another run"), "{busy}");
    first.backend.tear_down().await.unwrap();
    attach(&second).unwrap();
}

pub(super) fn fault_that_something_else_ends_is_inconclusive() {
    let project = Project::up();
    let name = &project.0;
    let scenario = format!(
        r#"version: 2
name: ended-early
description: Something else ends two faults.
system: {{ kind: command, project: {name}, nodes: [store], attach: {{ store: 6379 }}, ready: {{ tcp: client }}, client: tcp }}
load:
  - {{ request: {{ send: "PING\r\n", expect: "+PONG" }}, rate: 20/s, timeout: 500ms }}
steady_state: {{ for: 1s, timeout: 60s, require: ["request.success >= 99%", "request.p99 < 400ms"] }}
steps:
  - {{ at: 0s, freeze: all, heal_after: 4s }}
  - {{ at: 5s, kill: all, heal_after: 7s }}
settle: {{ stable_for: 1s, timeout: 30s }}
validity: {{ lag_p99: 250ms }}
"#
    );
    let reasons = ["1-freeze ended early", "`store` was restarted by something else"];
    let run = std::thread::scope(|scope| {
        let run = scope.spawn(|| Run::expect(&scenario, "existing", 5, &[]));
        for (state, undo) in [("paused", "unpause"), ("exited", "start")] {
            poll_until(|| run.is_finished() || inspect(name, "State.Status") == state);
            docker(&[undo, name]);
        }
        run.join().unwrap()
    });
    let json = run.json.to_string();
    assert!(reasons.iter().all(|it| json.contains(it)), "{}", run.text);
}
