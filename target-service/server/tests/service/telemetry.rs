//! Tests what the processes export over OTLP, and that a bad collector does not affect them.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use firedrill_proto::chat::v1::SendRequest;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use target_service::{client::Client, env::Clock};
use tempfile::TempDir;

use crate::program::{PROGRAM, Running, client_of, free_address, sign_up};

/// A process of the service, with only the given `OTEL_*` variables.
struct Process {
    running: Running,
    address: String,
    dir: TempDir,
}

impl Process {
    /// Starts a single-node cluster.
    fn node(variables: &[(&str, &str)]) -> Self {
        let peer = free_address();
        let config =
            format!("node = 1\npeer_listen = {peer:?}\ndata_dir = \"data\"\nshards = 1\n[peers]\n1 = {peer:?}\n");
        Self::start("--bootstrap", &config, variables)
    }

    fn gateway(node: &Self, variables: &[(&str, &str)]) -> Self {
        let config = format!(
            "name = \"g1\"\npeer_listen = \"127.0.0.1:0\"\n[nodes]\n1 = {:?}\n",
            node.address
        );
        Self::start("gateway", &config, variables)
    }

    fn start(argument: &str, config: &str, variables: &[(&str, &str)]) -> Self {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
        fs::write(
            dir.path().join("config.toml"),
            format!("client_listen = {address:?}\n{config}"),
        )
        .unwrap();
        let mut command = Command::new(PROGRAM);
        command.current_dir(&dir).args([argument, "--config", "config.toml"]);
        command.env_clear().envs(variables.iter().copied());
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let running = Running(command.stdout(Stdio::piped()).stderr(log).spawn().unwrap());
        let mut process = Self { running, address, dir };
        assert!(process.running.line().starts_with("ready "), "{}", process.log());
        process
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    async fn until_logged(&self, text: &str) {
        for _ in 0..1000 {
            if self.log().contains(text) {
                return;
            }
            Clock::system().sleep(Duration::from_millis(30)).await;
        }
        panic!("no `{text}` in {}", self.log());
    }

    /// Returns a client once sign-ups succeed. Its calls are not sampled.
    async fn client(&self) -> Client {
        let client = client_of(&self.address).traced_under(None);
        sign_up(&client, "15550000").await;
        client
    }

    /// Stops the process gracefully and returns its log.
    fn stop(mut self) -> String {
        self.running.signal(Signal::SIGTERM);
        let (code, log) = (self.running.0.wait().unwrap().code(), self.log());
        assert_eq!(code, Some(0), "{log}");
        log
    }
}

/// Receives OTLP as JSON over HTTP.
struct Collector {
    endpoint: String,
    requests: mpsc::Receiver<Value>,
    /// Each has the additional field `resource`, as do the metrics.
    spans: Vec<Value>,
    metrics: Vec<Value>,
}

impl Collector {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let sender = sender.clone();
                thread::spawn(move || Self::serve(BufReader::new(stream), &sender));
            }
        });
        Self {
            endpoint,
            requests,
            spans: Vec::new(),
            metrics: Vec::new(),
        }
    }

    fn serve(mut stream: BufReader<TcpStream>, requests: &mpsc::Sender<Value>) -> Option<()> {
        loop {
            let headers = stream.by_ref().lines().map_while(Result::ok);
            let headers: Vec<String> = headers.take_while(|line| !line.is_empty()).collect();
            let length = headers.iter().find_map(|it| it.strip_prefix("content-length: "))?;
            let mut body = vec![0; length.parse().ok()?];
            stream.read_exact(&mut body).ok()?;
            requests.send(serde_json::from_slice(&body).ok()?).ok()?;
            let response = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{}";
            stream.get_mut().write_all(response).ok()?;
        }
    }

    fn variables(&self) -> Vec<(&str, &str)> {
        vec![
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &self.endpoint),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
        ]
    }

    /// Receives exports until `done` holds.
    fn until(&mut self, done: impl Fn(&Self) -> bool) {
        for _ in 0..100 {
            if done(self) {
                return;
            }
            let request = self.requests.recv_timeout(Duration::from_secs(30)).unwrap();
            self.spans
                .extend(flatten(&request, ["resourceSpans", "scopeSpans", "spans"]));
            self.metrics
                .extend(flatten(&request, ["resourceMetrics", "scopeMetrics", "metrics"]));
        }
        panic!("not exported; got {:#?}", self.spans);
    }

    /// Returns the first descendant of the caller's span `caller` along the span names in `path`.
    fn find(&self, caller: u64, path: &[&str]) -> Option<&Value> {
        let (trace, mut parent, mut found) = (format!("{caller:032x}"), json!(format!("{caller:016x}")), None);
        for name in path {
            let mut spans = self.spans.iter();
            let span =
                spans.find(|it| it["traceId"] == trace && it["parentSpanId"] == parent && it["name"] == *name)?;
            (parent, found) = (span["spanId"].clone(), Some(span));
        }
        found
    }
}

fn flatten(request: &Value, [resources, scopes, items]: [&str; 3]) -> Vec<Value> {
    let list = |value: &Value, key: &str| value[key].as_array().cloned().unwrap_or_default();
    let mut all = Vec::new();
    for resource in list(request, resources) {
        for mut item in list(&resource, scopes).iter().flat_map(|scope| list(scope, items)) {
            item["resource"] = resource["resource"].clone();
            all.push(item);
        }
    }
    all
}

fn attribute<'a>(owner: &'a Value, key: &str) -> &'a Value {
    let found = owner["attributes"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["key"] == key);
    &found.unwrap_or_else(|| panic!("no {key} in {owner:#}"))["value"]
}

fn text<'a>(owner: &'a Value, key: &str) -> &'a str {
    attribute(owner, key)["stringValue"].as_str().unwrap()
}

/// Returns a client whose calls are children of span `id` in trace `id`.
fn in_trace(client: &Client, id: u64, sampled: bool) -> Client {
    client.with_traceparent(&format!("00-{id:032x}-{id:016x}-0{}", u8::from(sampled)))
}

const SIGN_UP: &str = "chat.v1.Messaging/SignUp";
const SEND: &str = "chat.v1.Messaging/Send";

#[tokio::test]
async fn sampled_calls_are_traced_through_the_gateway() {
    let mut collector = Collector::start();
    let mut variables = collector.variables();
    let node = Process::node(&variables);
    variables.push((
        "OTEL_RESOURCE_ATTRIBUTES",
        "service.instance.id=edge,firedrill.run.id=7",
    ));
    let gateway = Process::gateway(&node, &variables);
    let client = gateway.client().await;
    let mut users = Vec::new();
    for id in 1..=30 {
        let signed_up = in_trace(&client, id, true).sign_up(&format!("155501{id:02}")).await;
        users.push(signed_up.outcome.unwrap().user);
    }
    let request = SendRequest {
        sender: users[0],
        device: 1,
        session: client.open_session(users[0], 1, 1).await.outcome.unwrap().session,
        recipient: users[1],
        client_id: 1,
        body: "hello".into(),
        ..SendRequest::default()
    };
    let sent = in_trace(&client, 31, true).call(request).await.outcome.unwrap();
    in_trace(&client, 32, true).sign_up("x").await.outcome.unwrap_err();
    let has_duration = |metric: &Value| metric["name"] == "rpc.server.call.duration" && metric["unit"] == "s";
    collector.until(|it| it.find(32, &[SIGN_UP; 3]).is_some() && it.metrics.iter().any(has_duration));

    for id in 1..=30 {
        let path = [SIGN_UP, SIGN_UP, SIGN_UP, "chat.replicate", "chat.fsync"];
        assert!(collector.find(id, &path).is_some(), "trace {id}");
    }
    let is_sampled = |span: &Value| (1..=32).any(|id| span["traceId"] == format!("{id:032x}"));
    assert!(collector.spans.iter().all(is_sampled), "{:#?}", collector.spans);
    for (depth, instance) in [(1, "edge"), (3, "n1")] {
        let span = collector.find(31, &[SEND; 3][..depth]).unwrap();
        assert_eq!(text(&span["resource"], "service.instance.id"), instance);
        assert_eq!(text(&span["resource"], "service.version"), env!("CARGO_PKG_VERSION"));
        assert_eq!((text(span, "rpc.method"), text(span, "rpc.status_code")), (SEND, "OK"));
        assert_eq!(text(span, "messaging.message.id"), format!("{}:1", sent.conversation));
        assert_eq!(
            attribute(span, "messaging.message.body.size"),
            &json!({ "intValue": "5" })
        );
    }
    for depth in 1..=3 {
        let span = collector.find(32, &[SIGN_UP; 3][..depth]).unwrap();
        assert_eq!(
            (text(span, "error.type"), text(span, "rpc.status_code")),
            ("INVALID", "INVALID_ARGUMENT")
        );
        assert_eq!(span["status"]["code"], 2);
    }
}

#[tokio::test]
async fn sampler_variable_overrides_the_caller() {
    let mut collector = Collector::start();
    let mut variables = collector.variables();
    variables.push(("OTEL_TRACES_SAMPLER", "always_on"));
    let node = Process::node(&variables);
    let client = in_trace(&node.client().await, 1, false);
    client.sign_up("15550001").await.outcome.unwrap();
    collector.until(|it| it.find(1, &[SIGN_UP, "chat.replicate"]).is_some());
}

#[tokio::test]
async fn bad_settings_and_collectors_cost_one_warning() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = [
        (
            "collector:4317".to_owned(),
            "OTEL_EXPORTER_OTLP_ENDPOINT is `collector:4317`",
        ),
        (format!("https://{}", free_address()), "export"),
        (format!("http://{}", silent.local_addr().unwrap()), "export is failing"),
    ];
    let nodes = endpoints.map(|(endpoint, warning)| {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint),
            ("OTEL_METRIC_EXPORT_INTERVAL", "50"),
        ];
        (Process::node(&variables), warning)
    });
    for (node, warning) in nodes {
        let client = in_trace(&node.client().await, 1, true);
        node.until_logged(warning).await;
        client.sign_up("15550001").await.outcome.unwrap();
        let log = node.stop();
        let warnings = log
            .lines()
            .filter(|line| line.contains("WARN") || line.contains("ERROR"));
        assert_eq!(warnings.count(), 1, "{log}");
    }
}
