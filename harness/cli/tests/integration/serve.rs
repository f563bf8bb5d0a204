//! Tests the controller's gRPC API from a local client.

#![cfg(target_os = "linux")]

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Stdio},
};

use firedrill::base::RunClock;
use firedrill_proto::firedrill::v1::{
    AbortRunRequest, GetRunRequest, HealRequest, InjectRequest, InjectResponse, ListFaultsRequest, ListRunsRequest,
    RunEvent, StartRunRequest, WatchRunRequest, controller_client::ControllerClient, run_event::Event,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tonic::{Code, Status, transport::Channel};
use tonic_types::StatusExt as _;

use crate::common::{Bench, WAIT_TIMEOUT, assert_output, poll_until, small, text};

/// A controller running in a child process.
struct Server {
    child: Child,
    url: String,
    channel: Channel,
}

impl Server {
    async fn start(bench: &Bench) -> Self {
        let mut command = bench.firedrill(&["serve", "--listen", "127.0.0.1:0"]);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the command starts");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("it is piped"))
            .read_line(&mut line)
            .expect("it prints its address");
        let address = line.trim().strip_prefix("listening ").expect("it prints its address");
        let url = format!("http://{address}");
        let channel = Channel::from_shared(url.clone()).expect("an address");
        Self {
            child,
            url,
            channel: channel.connect().await.expect("it listens"),
        }
    }

    fn controller(&self) -> ControllerClient<Channel> {
        ControllerClient::new(self.channel.clone()).max_decoding_message_size(64 << 20)
    }

    /// Sends SIGTERM and returns the exit code.
    fn end(&mut self) -> Option<i32> {
        kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGTERM).expect("it is ours");
        assert!(poll_until(|| self.child.try_wait().expect("it is our child").is_some()));
        self.child.wait().expect("it is our child").code()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both calls fail if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Collects events up to and including the first one that matches.
async fn events_until(events: &mut tonic::Streaming<RunEvent>, is_match: impl Fn(&Event) -> bool) -> Vec<Event> {
    let mut received = Vec::new();
    let all = async {
        while let Some(event) = events.message().await.expect("the stream has no error") {
            let event = event.event.expect("the event has a payload");
            let it = is_match(&event);
            received.push(event);
            if it {
                return true;
            }
        }
        false
    };
    let clock = RunClock::start();
    let found = tokio::select! {
        biased;
        found = all => found,
        () = clock.sleep(WAIT_TIMEOUT) => false,
    };
    assert!(found, "no matching event; received: {received:#?}");
    received
}

fn phase(name: &'static str) -> impl Fn(&Event) -> bool {
    move |event| matches!(event, Event::Phase(phase) if phase.phase == name)
}

fn ended(event: &Event) -> bool {
    matches!(event, Event::Ended(_))
}

fn fault_is(id: &str, change: &'static str) -> impl Fn(&Event) -> bool {
    move |event| matches!(event, Event::Fault(fault) if fault.id == id && fault.change == change)
}

/// Returns the machine-readable reason from the error details.
fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    details.error_info().map(|info| info.reason.clone()).unwrap_or_default()
}

fn start(out: &Path) -> StartRunRequest {
    StartRunRequest {
        scenario_yaml: small("  - at: 10m\n    transfer_leader: { shard: 0, to: any_follower }"),
        scenario_path: "small.yaml".to_owned(),
        out_dir: out.display().to_string(),
        ..StartRunRequest::default()
    }
}

/// A run that has reached the disturb phase and accepts manual faults.
struct LiveRun {
    controller: ControllerClient<Channel>,
    run: String,
    events: tonic::Streaming<RunEvent>,
}

impl LiveRun {
    async fn launch(server: &Server, bench: &Bench) -> Self {
        let mut controller = server.controller();
        let started = controller
            .start_run(start(&bench.path("out")))
            .await
            .expect("it starts")
            .into_inner();
        let request = WatchRunRequest {
            run: started.run.clone(),
        };
        let mut events = controller
            .watch_run(request)
            .await
            .expect("it can be watched")
            .into_inner();
        events_until(&mut events, phase("disturb")).await;
        Self {
            controller,
            run: started.run,
            events,
        }
    }

    async fn inject(&mut self, step: &str, lease_ms: u32) -> Result<InjectResponse, Status> {
        let request = InjectRequest {
            run: self.run.clone(),
            step_yaml: step.to_owned(),
            lease_ms,
        };
        self.controller.inject(request).await.map(tonic::Response::into_inner)
    }

    async fn heal(&mut self, fault: &str) -> Result<Vec<String>, Status> {
        let request = HealRequest {
            run: self.run.clone(),
            fault: fault.to_owned(),
        };
        let healed = self.controller.heal(request).await?;
        Ok(healed.into_inner().healed)
    }

    async fn refused(&mut self, step: &str, lease_ms: u32, expected: &str) {
        let status = self.inject(step, lease_ms).await.expect_err(step);
        assert_eq!(status.code(), Code::InvalidArgument, "{step}: {status}");
        assert!(status.message().contains(expected), "{step}: {status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_runs_scenario_on_remote_controller() {
    let bench = Bench::new();
    let server = Server::start(&bench).await;
    let scenario = bench.scenario(&small(
        "  - at: 0s\n    transfer_leader: { shard: 0, to: any_follower }",
    ));
    let (scenario, out) = (scenario.display().to_string(), bench.path("out"));
    let args = [
        "run",
        &scenario,
        "--controller",
        &server.url,
        "--out",
        &out.display().to_string(),
    ];
    let mut command = bench.firedrill(&args);
    let ran = tokio::task::spawn_blocking(move || command.output());
    let ran = ran.await.expect("no panic").expect("the command runs");
    let output = text(&ran);
    // The exit code matches the run's, whatever the verdict of such a short run.
    let run = std::fs::read(out.join("run.json")).unwrap_or_else(|error| panic!("{error}: {output}"));
    let run: serde_json::Value = serde_json::from_slice(&run).expect("run.json is JSON");
    assert_eq!(
        run["exit_code"],
        ran.status.code().expect("it ended by itself"),
        "{output}"
    );
    assert!(output.contains("transfer_leader"), "{output}");
    // The run was executed by the server process.
    let runs = server.controller().list_runs(ListRunsRequest {}).await.expect("a list");
    assert_eq!(runs.into_inner().runs.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_can_be_started_watched_faulted_and_aborted() {
    let bench = Bench::new();
    let mut server = Server::start(&bench).await;
    let mut live = LiveRun::launch(&server, &bench).await;

    let busy = live
        .controller
        .start_run(start(&bench.path("two")))
        .await
        .expect_err("one at a time");
    assert_eq!(
        (busy.code(), reason(&busy).as_str()),
        (Code::ResourceExhausted, "BUSY"),
        "{busy}"
    );
    let runs = live
        .controller
        .list_runs(ListRunsRequest {})
        .await
        .expect("a list")
        .into_inner()
        .runs;
    assert_eq!(runs.len(), 1);
    assert_eq!((runs[0].state.as_str(), runs[0].phase.as_str()), ("running", "disturb"));

    // Unsupported keys are rejected by name. A lease is required and has a maximum.
    live.refused("freeze: leader", 0, "lease_ms").await;
    live.refused("freeze: leader", 600_001, "600000").await;
    live.refused("{ at: 1s, freeze: leader }", 1000, "`at`").await;
    let when = "{ when: { event: steady, timeout: 1s }, freeze: leader }";
    live.refused(when, 1000, "`when`").await;
    live.refused("{ freeze: leader, heal_after: 2s }", 1000, "heal_after")
        .await;
    live.refused("freeze: { node: n9 }", 1000, "n9").await;
    live.refused("freezze: leader", 1000, "freeze").await;
    let unknown_run = InjectRequest {
        run: "77".to_owned(),
        step_yaml: "freeze: leader".to_owned(),
        lease_ms: 1000,
    };
    let unknown_run = live.controller.inject(unknown_run).await.expect_err("not started here");
    assert_eq!(
        (unknown_run.code(), reason(&unknown_run).as_str()),
        (Code::NotFound, "NO_SUCH_RUN")
    );

    // A fault can be healed on request, but only once.
    let manual = live
        .inject("freeze: { node: n1 }", 600_000)
        .await
        .expect("the fault takes effect");
    assert_eq!(
        (manual.outcome.as_str(), manual.targets),
        ("installed", vec!["n1".to_owned()])
    );
    assert!(manual.evidence.contains("state T"), "{}", manual.evidence);
    assert_eq!(
        live.heal(&manual.fault).await.expect("it heals"),
        [manual.fault.as_str()]
    );
    let again = live.heal(&manual.fault).await.expect_err("it is no longer active");
    assert_eq!(
        (again.code(), reason(&again).as_str()),
        (Code::NotFound, "NO_SUCH_FAULT")
    );

    // A fault also heals when its lease or a shorter `heal_after` expires.
    let leased = live
        .inject("freeze: { node: n2 }", 300)
        .await
        .expect("the fault takes effect");
    events_until(&mut live.events, fault_is(&leased.fault, "healed")).await;
    let short = live
        .inject("{ freeze: { node: n3 }, heal_after: 300ms }", 600_000)
        .await
        .expect("the fault takes effect");
    events_until(&mut live.events, fault_is(&short.fault, "healed")).await;

    // An abort heals the active faults.
    let active = live
        .inject("freeze: { node: n1 }", 600_000)
        .await
        .expect("the fault takes effect");
    let run = live.run.clone();
    let abort = AbortRunRequest { run: run.clone() };
    live.controller.abort_run(abort).await.expect("it is aborted");
    let rest = events_until(&mut live.events, ended).await;
    assert!(rest.iter().any(fault_is(&active.fault, "healed")), "{rest:#?}");
    let Some(Event::Ended(end)) = rest.last() else {
        panic!("the last event should be `Ended`")
    };
    assert_eq!(end.exit_code, 130, "{:?}", end.reasons);
    let request = GetRunRequest { run: run.clone() };
    let ended_run = live
        .controller
        .get_run(request)
        .await
        .expect("it is known")
        .into_inner();
    assert_eq!((ended_run.state.as_str(), ended_run.exit_code), ("aborted", 130));
    let late = live.inject("freeze: leader", 1000).await.expect_err("it has ended");
    assert_eq!(
        (late.code(), reason(&late).as_str()),
        (Code::FailedPrecondition, "NOT_NOW")
    );

    // A late watcher receives all events.
    let request = WatchRunRequest { run };
    let mut late = live
        .controller
        .watch_run(request)
        .await
        .expect("it is known")
        .into_inner();
    let replayed = events_until(&mut late, ended).await;
    assert!(phase("prepare")(&replayed[0]), "from the beginning: {:?}", replayed[0]);
    assert!(
        replayed.iter().any(fault_is(&active.fault, "installed")),
        "fault events are replayed"
    );
    assert!(replayed.iter().any(phase("tear_down")), "to the end");
    assert_eq!(replayed.last(), rest.last(), "with the same end");
    assert_eq!(server.end(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_faults_health_reflection_and_stops_runs_on_exit() {
    let bench = Bench::new();
    let mut server = Server::start(&bench).await;
    let request = ListFaultsRequest {};
    let faults = server
        .controller()
        .list_faults(request)
        .await
        .expect("a list")
        .into_inner()
        .faults;
    let freeze = faults
        .iter()
        .find(|fault| fault.verb == "freeze")
        .expect("freeze is a fault kind");
    assert!(freeze.backends.contains(&"process".to_owned()) && !freeze.example_yaml.is_empty());

    let mut health = tonic_health::pb::health_client::HealthClient::new(server.channel.clone());
    let request = tonic_health::pb::HealthCheckRequest {
        service: "firedrill.v1.Controller".to_owned(),
    };
    let status = health
        .check(request)
        .await
        .expect("health is served")
        .into_inner()
        .status;
    assert_eq!(
        status,
        i32::from(tonic_health::pb::health_check_response::ServingStatus::Serving)
    );
    assert!(
        services(&server.channel)
            .await
            .contains(&"firedrill.v1.Controller".to_owned())
    );

    let wrong = StartRunRequest {
        scenario_yaml: "version: 2\nnaame: x\n".to_owned(),
        ..start(&bench.path("wrong"))
    };
    let wrong = server.controller().start_run(wrong).await.expect_err("not a scenario");
    assert_eq!(
        (wrong.code(), reason(&wrong).as_str()),
        (Code::InvalidArgument, "INVALID_SCENARIO")
    );
    assert!(wrong.message().contains("small.yaml:2:1"), "{wrong}");

    // On shutdown, the controller heals and ends its runs first.
    let live = LiveRun::launch(&server, &bench).await;
    drop(live);
    assert_eq!(server.end(), Some(0));
    assert_eq!(bench.run_json()["exit_code"], 130);
    assert_eq!(crate::common::processes_of(&bench.path("out")), Vec::<u32>::new());
}

/// Returns the service names from gRPC reflection.
async fn services(channel: &Channel) -> Vec<String> {
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(channel.clone());
    let answers = client.server_reflection_info(tokio_stream::once(request)).await;
    let answer = answers.expect("reflection is served").into_inner().message().await;
    match answer.expect("an answer").and_then(|answer| answer.message_response) {
        Some(MessageResponse::ListServicesResponse(list)) => {
            list.service.into_iter().map(|service| service.name).collect()
        }
        other => panic!("not a list of services: {other:?}"),
    }
}

#[test]
fn only_loopback_is_served() {
    let bench = Bench::new();
    let refused = bench.output(&["serve", "--listen", "0.0.0.0:0"]);
    assert_output(&refused, 2, &["not a loopback address"]);
}
