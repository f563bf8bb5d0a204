//! Runs on the containers of a running Compose project.

use firedrill::backend::{BackendError, BackendInfo, Plane, journal::unique_run};
use libtest_mimic::Trial;

use super::{
    common::{Bench, poll_until, text},
    compose,
    external::docker,
    peer_faults::existing,
    runtime, trial,
};

pub(super) fn trials(info: &BackendInfo) -> [Trial; 2] {
    let missing = compose::missing(info);
    [
        trial(
            "existing::project_confines_and_admits_one_run".to_owned(),
            missing.as_ref(),
            || runtime().block_on(confines()),
        ),
        trial(
            "existing::project_fault_that_something_else_ends_is_inconclusive".to_owned(),
            missing.as_ref(),
            ended_early,
        ),
    ]
}

/// A Redis container that is the service `store` of a project. The container, its network and the project share a name.
struct Project(String);

impl Project {
    fn up() -> Self {
        let name = unique_run("attached");
        docker(&["network", "create", &name]);
        let run = format!(
            "run --detach --name {name} --network {name} --restart unless-stopped \
             --label com.docker.compose.project={name} --label com.docker.compose.service=store \
             firedrill-redis:local redis-server --protected-mode no"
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

async fn confines() {
    let (project, outsider) = (Project::up(), Project::up());
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (first, _) = super::start(existing(), dirs[0].path()).await;
    let (second, _) = super::start(existing(), dirs[1].path()).await;
    first.existing_containers().unwrap().attach_project(&project.0).unwrap();
    first
        .network()
        .unwrap()
        .reserve("store", &[Plane::Client])
        .await
        .unwrap();
    let refused = first.network().unwrap().reserve(&outsider.0, &[Plane::Client]).await;
    assert!(matches!(refused, Err(BackendError::NotRunning { .. })), "{refused:?}");

    let busy = second
        .existing_containers()
        .unwrap()
        .attach_project(&project.0)
        .unwrap_err()
        .to_string();
    assert!(busy.contains("another run"), "{busy}");
    first.tear_down().await.unwrap();
    // A process that another test is spawning holds a copy of the claim until it calls exec.
    assert!(poll_until(|| second
        .existing_containers()
        .unwrap()
        .attach_project(&project.0)
        .is_ok()));
}

fn ended_early() {
    let project = Project::up();
    let name = &project.0;
    let scenario = format!(
        r#"version: 2
name: ended-early
description: Something else ends two faults.
system: {{ kind: command, project: {name}, nodes: [store], attach: {{ store: 6379 }}, ready: {{ tcp: client }}, client: tcp }}
load:
  - {{ request: {{ send: "PING\r\n", expect: "+PONG" }}, rate: 20/s, timeout: 500ms }}
steady_state: {{ for: 1s, timeout: 60s }}
steps:
  - {{ at: 0s, freeze: all, heal_after: 5s }}
  - {{ at: 6s, kill: all, heal_after: 8s }}
settle: {{ stable_for: 1s, timeout: 30s }}
validity: {{ lag_p99: 250ms }}
"#
    );
    let bench = Bench::new();
    let run = std::thread::scope(|scope| {
        let run = scope.spawn(|| bench.run_on("existing", &scenario));
        for (state, undo) in [("paused", "unpause"), ("exited", "start")] {
            let is_reached = || docker(&["inspect", "--format", "{{.State.Status}}", name]) == state;
            if poll_until(|| run.is_finished() || is_reached()) && !run.is_finished() {
                docker(&[undo, name]);
            }
        }
        run.join().unwrap()
    });
    assert_eq!(run.status.code(), Some(5), "{}", text(&run));
    let json = bench.run_json().to_string();
    for reason in ["1-freeze ended early", "`store` was restarted by something else"] {
        assert!(json.contains(reason), "{reason}: {}", text(&run));
    }
}
