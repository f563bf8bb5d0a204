//! Tests the controller's gRPC API from a local client.

use std::{
    assert_matches,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Child, Stdio},
};

use firedrill_proto::firedrill::v1::{
    AbortRunRequest, FaultState, GetRunRequest, HealRequest, HealResponse, InjectRequest, InjectResponse,
    ListFaultsRequest, ListRunsRequest, Phase, RunEvent, RunState, StartRunRequest, WatchRunRequest,
    controller_client::ControllerClient, run_event::Event,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tonic::{
    Code, Request, Response, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};
use tonic_types::StatusExt as _;

use super::{
    cli::{Scenario, poll_until, processes_of, signal},
    rig::with_timeout,
    roles::program,
};
use crate::common::{Bench, assert_output, text};

/// A controller running in a child process.
pub(crate) struct Server {
    pub(crate) bench: Bench,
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

type Authorized = InterceptedService<Channel, Authorization>;
pub(crate) type Reply<T> = Result<Response<T>, Status>;

impl Server {
    pub(crate) fn start(options: &[&str]) -> Self {
        Self::start_in(Bench::new(), options)
    }

    /// It allows this test binary as a program.
    fn start_in(bench: Bench, options: &[&str]) -> Self {
        let mut command = bench.firedrill(&["serve", "--listen", "127.0.0.1:0", "--allow-program", &program()]);
        let mut child = command.args(options).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
        let address = line.unwrap().unwrap().replace("listening ", "");
        let url = format!("http://{address}");
        Self {
            channel: Channel::from_shared(url.clone()).unwrap().connect_lazy(),
            token_file: bench.path("state/tokens").join(address),
            bench,
            child,
            url,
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
        signal(self.child.id(), Signal::SIGTERM);
        poll_until(|| self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }

    pub(crate) async fn watch(&self, run: &str, after_sequence: u64) -> tonic::Streaming<RunEvent> {
        let run = run.to_owned();
        ok(self
            .controller()
            .watch_run(WatchRunRequest { run, after_sequence })
            .await)
    }

    pub(crate) async fn inject(&self, run: &str, step: &str, lease_ms: u32) -> Reply<InjectResponse> {
        let request = InjectRequest {
            run: run.to_owned(),
            step_yaml: step.to_owned(),
            lease_ms,
        };
        self.controller().inject(request).await
    }

    pub(crate) async fn heal(&self, run: &str, fault: &str) -> Reply<HealResponse> {
        let (run, fault) = (run.to_owned(), fault.to_owned());
        self.controller().heal(HealRequest { run, fault }).await
    }

    /// Starts a run, and follows its events until it accepts manual faults.
    async fn launch(&self) -> (String, tonic::Streaming<RunEvent>) {
        let run = ok(self.controller().start_run(start("runs/out")).await).run;
        let mut events = self.watch(&run, 0).await;
        events_until(&mut events, phase(Phase::Disturb)).await;
        (run, events)
    }

    pub(crate) fn assert_started_nothing(&self) {
        let entries = std::fs::read_dir(self.bench.path("runs")).unwrap();
        assert_eq!(entries.count(), 1, "only the audit log");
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
    while !received.last().is_some_and(&is_match) {
        let event = with_timeout(events.message()).await.unwrap();
        received.push(event.unwrap_or_else(|| panic!("only {received:#?}")).event.unwrap());
    }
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

#[track_caller]
pub(crate) fn ok<T>(reply: Reply<T>) -> T {
    reply.unwrap().into_inner()
}

/// Asserts that a call failed with `code`, and that `expected` is its machine-readable reason or part of its message.
#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(reply: Reply<T>, code: Code, expected: &str) {
    let status = reply.unwrap_err();
    let details = status.get_error_details();
    let is_explained =
        details.error_info().is_some_and(|it| it.reason == expected) || status.message().contains(expected);
    assert!(status.code() == code && is_explained, "{expected}: {status:?}");
}

fn start(out_dir: &str) -> StartRunRequest {
    StartRunRequest {
        scenario_yaml: Scenario::new(json!([{ "at": "10m", "restart": "all" }])).to_string(),
        scenario_path: "small.yaml".to_owned(),
        out_dir: out_dir.to_owned(),
        ..StartRunRequest::default()
    }
}

fn with_yaml(yaml: &str) -> StartRunRequest {
    StartRunRequest {
        scenario_yaml: yaml.to_owned(),
        ..start("runs/out")
    }
}

pub(super) async fn cli_runs_scenario_on_remote_controller() {
    let server = Server::start(&[]);
    let (bench, steps) = (&server.bench, json!([{ "at": "0s", "restart": { "node": "n1" } }]));
    bench.write("scenario.yaml", Scenario::new(steps).to_string());
    let ran = bench.output(&["run", "scenario.yaml", "--controller", &server.url, "--out", "runs/out"]);
    // The exit code matches the run's, whatever the verdict of such a short run.
    let code = bench.json("runs/out/run.json")["exit_code"].as_i64().unwrap();
    assert_output(&ran, code.try_into().unwrap(), &["1-restart"]);
    // The run was executed by the server process.
    assert_eq!(
        ok(server.controller().list_runs(ListRunsRequest {}).await).runs.len(),
        1
    );
}

pub(super) async fn run_can_be_started_watched_faulted_and_aborted() {
    let mut server = Server::start(&["--max-runs", "1"]);
    let (mut controller, (run, mut events)) = (server.controller(), server.launch().await);
    assert_refused(
        controller.start_run(start("runs/two")).await,
        Code::ResourceExhausted,
        "BUSY",
    );
    let runs = ok(controller.list_runs(ListRunsRequest {}).await).runs;
    let states = Vec::from_iter(runs.iter().map(|run| (run.state(), run.phase())));
    assert_eq!(states, [(RunState::Running, Phase::Disturb)]);

    // Unsupported keys are rejected by name. A lease is required and has a maximum.
    for (step, lease_ms, expected) in [
        ("freeze: all", 0, "lease_ms"),
        ("freeze: all", 600_001, "600000"),
        ("{ at: 1s, freeze: all }", 1000, "`at`"),
        ("{ when: { event: steady, timeout: 1s }, freeze: all }", 1000, "`when`"),
        ("{ freeze: all, heal_after: 2s }", 1000, "heal_after"),
        ("{ freeze: all, times: 2 }", 1000, "`times`"),
        ("freeze: { node: n9 }", 1000, "n9"),
        ("freezze: all", 1000, "freeze"),
    ] {
        let reply = server.inject(&run, step, lease_ms).await;
        assert_refused(reply, Code::InvalidArgument, expected);
    }
    let unknown = server.inject("77", "freeze: all", 1000).await;
    assert_refused(unknown, Code::NotFound, "NO_SUCH_RUN");

    // A fault can be healed on request, but only once.
    let manual = ok(server.inject(&run, "freeze: { node: n1 }", 600_000).await);
    assert_eq!(manual.state(), FaultState::Installed);
    assert!(
        manual.targets == ["n1"] && manual.evidence.contains("state T"),
        "{manual:?}"
    );
    assert_eq!(ok(server.heal(&run, &manual.fault).await).healed, [&*manual.fault]);
    assert_refused(server.heal(&run, &manual.fault).await, Code::NotFound, "NO_SUCH_FAULT");

    // A fault also heals when its lease or a shorter `heal_after` expires.
    let leased = ok(server.inject(&run, "freeze: { node: n2 }", 300).await).fault;
    events_until(&mut events, fault_is(&leased, FaultState::Healed)).await;
    let short = server.inject(&run, "{ freeze: { node: n3 }, heal_after: 300ms }", 600_000);
    events_until(&mut events, fault_is(&ok(short.await).fault, FaultState::Healed)).await;

    // An abort heals the active faults.
    let active = ok(server.inject(&run, "freeze: { node: n1 }", 600_000).await).fault;
    ok(controller.abort_run(AbortRunRequest { run: run.clone() }).await);
    let rest = events_until(&mut events, ended).await;
    assert!(rest.iter().any(fault_is(&active, FaultState::Healed)), "{rest:#?}");
    assert_matches!(&rest[..], [.., Event::Ended(end)] if end.exit_code == 130);
    let last = ok(controller.get_run(GetRunRequest { run: run.clone() }).await);
    assert_eq!((last.state(), last.result.unwrap().exit_code), (RunState::Aborted, 130));
    let late = server.inject(&run, "freeze: all", 1000).await;
    assert_refused(late, Code::FailedPrecondition, "NOT_NOW");

    // A late watcher receives all events.
    let replayed = events_until(&mut server.watch(&run, 0).await, ended).await;
    assert!(phase(Phase::Prepare)(&replayed[0]), "{:?}", replayed[0]);
    assert!(replayed.iter().any(fault_is(&active, FaultState::Installed)));
    assert!(replayed.iter().any(phase(Phase::TearDown)), "to the end");
    assert_eq!(replayed.last(), rest.last(), "with the same end");

    let log = server.bench.read("runs/audit.jsonl");
    let log: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let index = log.iter().position(|it| it["response"]["fault"] == *leased).unwrap();
    assert_eq!(log[index - 1]["request"]["step"], "freeze: { node: n2 }");
    assert!(log[index]["peer"].as_str().unwrap().starts_with("127.0.0.1:"));
    for method in ["StartRun", "Heal", "AbortRun"] {
        assert!(log.iter().any(|it| it["method"] == method), "{method}");
    }
    assert_eq!(server.end(), Some(0));
}

pub(super) async fn serves_faults_health_reflection_and_stops_runs_on_exit() {
    let mut server = Server::start(&[]);
    let faults = ok(server.controller().list_faults(ListFaultsRequest {}).await).faults;
    let freeze = faults.iter().find(|fault| fault.verb == "freeze").unwrap();
    assert!(freeze.backends.contains(&"process".to_owned()) && !freeze.example_yaml.is_empty());

    let mut health = HealthClient::new(server.channel.clone());
    let service = "firedrill.v1.Controller".to_owned();
    let status = ok(health.check(HealthCheckRequest { service }).await).status();
    assert_eq!(status, ServingStatus::Serving);
    for version in ["v1", "v1alpha"] {
        let listed = services(&server.channel, version).await;
        assert_eq!(listed, ["firedrill.v1.Controller", "grpc.health.v1.Health"]);
    }

    // On shutdown, the controller heals and ends its runs first.
    // A health watch needs no token and never ends, so it must not keep the controller alive.
    let _watch = ok(health.watch(HealthCheckRequest::default()).await);
    server.launch().await;
    assert_eq!(server.end(), Some(0));
    assert_eq!(server.bench.json("runs/out/run.json")["exit_code"], 130);
    assert!(!server.token_file.exists());
    assert_eq!(processes_of(&server.bench.path("runs/out")), [0; 0]);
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
    let answer: ServerReflectionResponse = ok(call(channel.clone(), &path, request).await);
    match answer.message_response {
        Some(MessageResponse::ListServicesResponse(list)) => list.service.into_iter().map(|it| it.name).collect(),
        other => panic!("not a list of services: {other:?}"),
    }
}

/// Sends any message to `path`, and returns the first response.
async fn call<S, Q, A>(service: S, path: &str, message: Q) -> Reply<A>
where
    S: tonic::client::GrpcService<tonic::body::Body, Error: std::fmt::Debug>,
    S::ResponseBody: hyper::body::Body<Error: Into<tonic::codegen::StdError>> + Send + 'static,
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = tonic::client::Grpc::new(service);
    client.ready().await.expect("it listens");
    let codec = tonic_prost::ProstCodec::default();
    client.unary(Request::new(message), path.parse().unwrap(), codec).await
}

const TOUCH: &str = "version: 2
name: touch
description: Starts a program that would leave a file behind.
system: { kind: command, nodes: 1, command: [touch, started], ready: { tcp: client }, client: tcp }
load: [{ request: {}, rate: 10/s }]
";

pub(super) async fn refused_requests_get_a_precise_status_and_start_nothing() {
    let server = Server::start(&[]);
    let mode = server.token_file.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let wrong = format!("Bearer {:064}", 0);
    for (header, expected) in [(String::new(), "MISSING_TOKEN"), (wrong, "WRONG_TOKEN")] {
        let mut client = ControllerClient::with_interceptor(server.channel.clone(), Authorization(header));
        assert_refused(
            client.start_run(start("runs/out")).await,
            Code::Unauthenticated,
            expected,
        );
    }
    for (request, code, expected) in [
        (with_yaml(TOUCH), Code::PermissionDenied, "NOT_ALLOWED"),
        (start("beside"), Code::PermissionDenied, "PATH_NOT_ALLOWED"),
        (with_yaml("["), Code::InvalidArgument, "INVALID_SCENARIO"),
        (
            with_yaml("version: 2\nnaame: x\n"),
            Code::InvalidArgument,
            "small.yaml:2:1",
        ),
        (with_yaml(&" ".repeat(3 << 20)), Code::OutOfRange, ""),
    ] {
        assert_refused(server.controller().start_run(request).await, code, expected);
    }
    // A number where the scenario's text belongs. gRPC prescribes INTERNAL for a request that cannot be parsed.
    let reply = call::<_, _, ()>(server.authorized(), "/firedrill.v1.Controller/StartRun", 7_u64).await;
    assert_refused(reply, Code::Internal, "scenario_yaml");

    assert_eq!(ok(server.controller().list_runs(ListRunsRequest {}).await).runs, []);
    server.assert_started_nothing();
    assert!(!server.bench.path("beside").exists());
}

pub(super) async fn tls_controller_needs_a_trusted_client_certificate() {
    let bench = Bench::new();
    let without_tls = bench.output(&["serve", "--listen", "0.0.0.0:0"]);
    assert_output(&without_tls, 2, &["not a loopback address", "--tls-cert"]);
    for name in ["server", "client", "other"] {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        bench.write(&format!("{name}.pem"), pair.cert.pem());
        bench.write(&format!("{name}.key"), pair.signing_key.serialize_pem());
    }
    bench.write("scenario.yaml", TOUCH);
    let options = "--tls-cert server.pem --tls-key server.key --tls-client-ca client.pem";
    let server = Server::start_in(bench, &Vec::from_iter(options.split(' ')));
    let url = server.url.replace("http:", "https:");
    // Only a caller that is admitted gets as far as the policy.
    for (options, admitted) in [
        ("--tls-ca server.pem --tls-cert client.pem --tls-key client.key", true),
        ("--tls-ca server.pem --tls-cert other.pem --tls-key other.key", false),
        ("--tls-ca other.pem --tls-cert client.pem --tls-key client.key", false),
        ("--tls-ca server.pem", false),
    ] {
        let mut command = server.bench.firedrill(&["run", "scenario.yaml", "--controller", &url]);
        let output = command.args(options.split(' ')).output().unwrap();
        assert!(!output.status.success());
        let text = text(&output);
        assert_eq!(text.contains("--allow-program touch"), admitted, "{options}: {text}");
    }
    let plain = server
        .bench
        .output(&["run", "scenario.yaml", "--controller", &server.url]);
    assert!(text(&plain).contains("serves TLS"), "{}", text(&plain));
}
