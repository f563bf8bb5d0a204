//! Tests the controller's gRPC API from a local client.

#![cfg(target_os = "linux")]

use std::{
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use firedrill::base::RunClock;
use firedrill_proto::firedrill::v1::{
    AbortRunRequest, FaultState, GetRunRequest, HealRequest, InjectRequest, InjectResponse, ListFaultsRequest,
    ListRunsRequest, Phase, RunEvent, RunState, StartRunRequest, WatchRunRequest, controller_client::ControllerClient,
    run_event::Event,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tonic::{
    Code, Request, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};
use tonic_types::StatusExt as _;

use crate::common::{Bench, WAIT_TIMEOUT, assert_output, poll_until, small, text};

/// A controller running in a child process.
pub(crate) struct Server {
    child: Child,
    url: String,
    channel: Channel,
    token_file: PathBuf,
}

/// Sends this `authorization` header, unless it is empty.
#[derive(Clone)]
pub(crate) struct Authorization(String);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if !self.0.is_empty() {
            request.metadata_mut().insert("authorization", self.0.parse().unwrap());
        }
        Ok(request)
    }
}

pub(crate) type Authorized = InterceptedService<Channel, Authorization>;

impl Server {
    pub(crate) fn start(bench: &Bench, options: &[&str]) -> Self {
        let mut command = bench.firedrill(&["serve", "--listen", "127.0.0.1:0"]);
        let mut child = command
            .args(options)
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(bench.path("serve.log")).expect("the directory is writable"))
            .spawn()
            .expect("the command starts");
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
            channel: channel.connect_lazy(),
            token_file: bench.path("state/tokens").join(address),
        }
    }

    fn authorized(&self) -> Authorized {
        let token = std::fs::read_to_string(&self.token_file).expect("the token file");
        InterceptedService::new(self.channel.clone(), Authorization(format!("Bearer {}", token.trim())))
    }

    pub(crate) fn controller(&self) -> ControllerClient<Authorized> {
        ControllerClient::new(self.authorized()).max_decoding_message_size(64 << 20)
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
pub(crate) async fn events_until(
    events: &mut tonic::Streaming<RunEvent>,
    is_match: impl Fn(&Event) -> bool,
) -> Vec<Event> {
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

fn phase(name: Phase) -> impl Fn(&Event) -> bool {
    move |event| matches!(event, Event::Phase(phase) if phase.phase() == name)
}

pub(crate) fn ended(event: &Event) -> bool {
    matches!(event, Event::Ended(_))
}

fn fault_is(id: &str, state: FaultState) -> impl Fn(&Event) -> bool {
    move |event| matches!(event, Event::Fault(fault) if fault.id == id && fault.state() == state)
}

/// Returns the machine-readable reason from the error details.
pub(crate) fn reason(status: &Status) -> String {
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
    controller: ControllerClient<Authorized>,
    run: String,
    events: tonic::Streaming<RunEvent>,
}

impl LiveRun {
    async fn launch(server: &Server, bench: &Bench) -> Self {
        let mut controller = server.controller();
        let started = controller
            .start_run(start(&bench.path("runs/out")))
            .await
            .expect("it starts")
            .into_inner();
        let request = WatchRunRequest {
            run: started.run.clone(),
            after_sequence: 0,
        };
        let mut events = controller
            .watch_run(request)
            .await
            .expect("it can be watched")
            .into_inner();
        events_until(&mut events, phase(Phase::Disturb)).await;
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
    let server = Server::start(&bench, &[]);
    let scenario = bench.scenario(&small(
        "  - at: 0s\n    transfer_leader: { shard: 0, to: any_follower }",
    ));
    let (scenario, out) = (scenario.display().to_string(), bench.path("runs/out"));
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
    let mut server = Server::start(&bench, &["--max-runs", "1"]);
    let mut live = LiveRun::launch(&server, &bench).await;

    let busy = live
        .controller
        .start_run(start(&bench.path("runs/two")))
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
    assert_eq!((runs[0].state(), runs[0].phase()), (RunState::Running, Phase::Disturb));

    // Unsupported keys are rejected by name. A lease is required and has a maximum.
    live.refused("freeze: leader", 0, "lease_ms").await;
    live.refused("freeze: leader", 600_001, "600000").await;
    live.refused("{ at: 1s, freeze: leader }", 1000, "`at`").await;
    let when = "{ when: { event: steady, timeout: 1s }, freeze: leader }";
    live.refused(when, 1000, "`when`").await;
    live.refused("{ freeze: leader, heal_after: 2s }", 1000, "heal_after")
        .await;
    live.refused("{ freeze: leader, times: 2 }", 1000, "`times`").await;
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
        (manual.state(), manual.targets.clone()),
        (FaultState::Installed, vec!["n1".to_owned()])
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
    events_until(&mut live.events, fault_is(&leased.fault, FaultState::Healed)).await;
    let short = live
        .inject("{ freeze: { node: n3 }, heal_after: 300ms }", 600_000)
        .await
        .expect("the fault takes effect");
    events_until(&mut live.events, fault_is(&short.fault, FaultState::Healed)).await;

    // An abort heals the active faults.
    let active = live
        .inject("freeze: { node: n1 }", 600_000)
        .await
        .expect("the fault takes effect");
    let run = live.run.clone();
    let abort = AbortRunRequest { run: run.clone() };
    live.controller.abort_run(abort).await.expect("it is aborted");
    let rest = events_until(&mut live.events, ended).await;
    assert!(
        rest.iter().any(fault_is(&active.fault, FaultState::Healed)),
        "{rest:#?}"
    );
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
    assert_eq!(
        (ended_run.state(), ended_run.result.unwrap().exit_code),
        (RunState::Aborted, 130)
    );
    let late = live.inject("freeze: leader", 1000).await.expect_err("it has ended");
    assert_eq!(
        (late.code(), reason(&late).as_str()),
        (Code::FailedPrecondition, "NOT_NOW")
    );

    // A late watcher receives all events.
    let request = WatchRunRequest { run, after_sequence: 0 };
    let mut late = live
        .controller
        .watch_run(request)
        .await
        .expect("it is known")
        .into_inner();
    let replayed = events_until(&mut late, ended).await;
    assert!(
        phase(Phase::Prepare)(&replayed[0]),
        "from the beginning: {:?}",
        replayed[0]
    );
    assert!(
        replayed.iter().any(fault_is(&active.fault, FaultState::Installed)),
        "fault events are replayed"
    );
    assert!(replayed.iter().any(phase(Phase::TearDown)), "to the end");
    assert_eq!(replayed.last(), rest.last(), "with the same end");

    let log = std::fs::read_to_string(bench.path("runs/audit.jsonl")).unwrap();
    let log: Vec<serde_json::Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let index = log
        .iter()
        .position(|it| it["response"]["fault"] == leased.fault.as_str())
        .unwrap();
    assert_eq!(log[index - 1]["request"]["step"], "freeze: { node: n2 }");
    assert!(log[index]["peer"].as_str().unwrap().starts_with("127.0.0.1:"));
    for method in ["StartRun", "Heal", "AbortRun"] {
        assert!(log.iter().any(|it| it["method"] == method), "{method}");
    }
    assert_eq!(server.end(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_faults_health_reflection_and_stops_runs_on_exit() {
    let bench = Bench::new();
    let mut server = Server::start(&bench, &[]);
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
    for version in ["v1", "v1alpha"] {
        let listed = services(&server.channel, version).await;
        assert_eq!(listed, ["firedrill.v1.Controller", "grpc.health.v1.Health"]);
    }

    let wrong = StartRunRequest {
        scenario_yaml: "version: 2\nnaame: x\n".to_owned(),
        ..start(&bench.path("runs/wrong"))
    };
    let wrong = server.controller().start_run(wrong).await.expect_err("not a scenario");
    assert_eq!(
        (wrong.code(), reason(&wrong).as_str()),
        (Code::InvalidArgument, "INVALID_SCENARIO")
    );
    assert!(wrong.message().contains("small.yaml:2:1"), "{wrong}");

    // On shutdown, the controller heals and ends its runs first.
    // A health watch needs no token and never ends, so it must not keep the controller alive.
    let _watch = health
        .watch(tonic_health::pb::HealthCheckRequest::default())
        .await
        .unwrap();
    let live = LiveRun::launch(&server, &bench).await;
    drop(live);
    assert_eq!(server.end(), Some(0));
    let run = std::fs::read(bench.path("runs/out/run.json")).unwrap();
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(&run).unwrap()["exit_code"],
        130
    );
    assert!(!server.token_file.exists());
    assert_eq!(crate::common::processes_of(&bench.path("runs/out")), Vec::<u32>::new());
}

/// Returns the service names from gRPC reflection.
async fn services(channel: &Channel, version: &str) -> Vec<String> {
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, ServerReflectionResponse, server_reflection_request::MessageRequest,
        server_reflection_response::MessageResponse,
    };
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    // Both versions have the same messages.
    let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
    let answer: ServerReflectionResponse = call(channel.clone(), &path, request)
        .await
        .expect("reflection is served");
    match answer.message_response {
        Some(MessageResponse::ListServicesResponse(list)) => {
            list.service.into_iter().map(|service| service.name).collect()
        }
        other => panic!("not a list of services: {other:?}"),
    }
}

/// Sends any message to `path`, and returns the first response.
async fn call<S, Q, A>(service: S, path: &str, message: Q) -> Result<A, Status>
where
    S: tonic::client::GrpcService<tonic::body::Body, Error: std::fmt::Debug>,
    S::ResponseBody: hyper::body::Body<Error: Into<tonic::codegen::StdError>> + Send + 'static,
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = tonic::client::Grpc::new(service);
    client.ready().await.expect("it listens");
    let response = client.unary(
        Request::new(message),
        path.parse().unwrap(),
        tonic_prost::ProstCodec::default(),
    );
    response.await.map(tonic::Response::into_inner)
}

const TOUCH: &str = "version: 2
name: touch
description: Starts a program that would leave a file behind.
system: { kind: command, nodes: 1, command: [touch, started], ready: { tcp: client }, client: tcp }
load: [{ request: {}, rate: 10/s }]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_requests_get_a_precise_status_and_start_nothing() {
    let bench = Bench::new();
    let server = Server::start(&bench, &["--allow-program", "true"]);
    assert_eq!(
        server.token_file.metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    let valid = start(Path::new("runs/out"));
    for (header, expected) in [
        (String::new(), "MISSING_TOKEN"),
        (format!("Bearer {:064}", 0), "WRONG_TOKEN"),
    ] {
        let mut client = ControllerClient::with_interceptor(server.channel.clone(), Authorization(header));
        let status = client.start_run(valid.clone()).await.unwrap_err();
        assert_eq!(
            (status.code(), reason(&status).as_str()),
            (Code::Unauthenticated, expected)
        );
    }
    let with_yaml = |yaml: String| StartRunRequest {
        scenario_yaml: yaml,
        ..valid.clone()
    };
    for (request, code, expected) in [
        (with_yaml(TOUCH.to_owned()), Code::PermissionDenied, "NOT_ALLOWED"),
        (start(&bench.path("beside")), Code::PermissionDenied, "PATH_NOT_ALLOWED"),
        (with_yaml("[".to_owned()), Code::InvalidArgument, "INVALID_SCENARIO"),
        (with_yaml(" ".repeat(3 << 20)), Code::OutOfRange, ""),
    ] {
        let status = server.controller().start_run(request).await.unwrap_err();
        assert_eq!((status.code(), reason(&status).as_str()), (code, expected), "{status}");
    }
    // A number where the scenario's text belongs. gRPC prescribes INTERNAL for a request that cannot be parsed.
    let status = call::<_, _, ()>(server.authorized(), "/firedrill.v1.Controller/StartRun", 7_u64).await;
    let status = status.unwrap_err();
    assert!(
        status.code() == Code::Internal && status.message().contains("scenario_yaml"),
        "{status}"
    );

    let runs = server.controller().list_runs(ListRunsRequest {}).await.unwrap();
    assert_eq!(runs.into_inner().runs, []);
    assert_eq!(
        std::fs::read_dir(bench.path("runs")).unwrap().count(),
        1,
        "only the audit log"
    );
    assert!(!bench.path("beside").exists());
    let allowed = with_yaml(TOUCH.replace("[touch, started]", "['true']"));
    server
        .controller()
        .start_run(allowed)
        .await
        .expect("an allowed program");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_controller_needs_a_trusted_client_certificate() {
    let bench = Bench::new();
    for name in ["server", "client", "other"] {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(bench.path(&format!("{name}.pem")), pair.cert.pem()).unwrap();
        std::fs::write(bench.path(&format!("{name}.key")), pair.signing_key.serialize_pem()).unwrap();
    }
    let options = "--tls-cert server.pem --tls-key server.key --tls-client-ca client.pem";
    let server = Server::start(&bench, &Vec::from_iter(options.split(' ')));
    bench.scenario(TOUCH);
    let url = server.url.replace("http:", "https:");
    // Only a caller that is admitted gets as far as the policy.
    for (options, admitted) in [
        ("--tls-ca server.pem --tls-cert client.pem --tls-key client.key", true),
        ("--tls-ca server.pem --tls-cert other.pem --tls-key other.key", false),
        ("--tls-ca other.pem --tls-cert client.pem --tls-key client.key", false),
        ("--tls-ca server.pem", false),
    ] {
        let mut command = bench.firedrill(&["run", "scenario.yaml", "--controller", &url]);
        let output = command.args(options.split(' ')).output().unwrap();
        assert!(!output.status.success());
        assert_eq!(
            text(&output).contains("--allow-program touch"),
            admitted,
            "{options}: {}",
            text(&output)
        );
    }
}

#[test]
fn other_addresses_than_loopback_need_tls() {
    let bench = Bench::new();
    let refused = bench.output(&["serve", "--listen", "0.0.0.0:0"]);
    assert_output(&refused, 2, &["not a loopback address", "--tls-cert"]);
}
