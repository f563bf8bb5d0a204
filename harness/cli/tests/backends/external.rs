//! An external container is restored after every kind of fault.

use std::{process::Command, time::Duration};

use firedrill::{
    backend::{self, LinkId, NodeLimits, NodeSignal, NodeSpec, Plane, Ready, journal::JournalAction},
    base::RunClock,
    drill::{Container, Error},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{roles, runtime, with_timeout};

/// Tests for external containers.
pub(super) const ALL: &[(&str, fn())] = &[
    // Run sequentially: all use Docker's default network, where one container could take over another's address.
    ("external_container_is_restored_after_faults", || {
        runtime().block_on(async {
            faults_take_effect_and_heal().await;
            dropping_fault_heals_it().await;
            cancelled_stop_restarts_container().await;
            stop_uses_container_stop_signal().await;
            faults_apply_to_container_clients().await;
            limits_are_restored().await;
            existing_backend_restores_container().await;
        });
    }),
];

/// The container's echo port and relay port.
const PORTS: [u16; 2] = [7001, 7000];
/// How long to wait for events that must not happen.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// Limits below the container's own that still let the echo server run.
const LOW_LIMITS: NodeLimits = NodeLimits {
    cpu_percent: Some(20),
    memory_bytes: Some(128 << 20),
};

/// A container such as a user's test would create. Dropping it removes it.
struct Server {
    id: String,
}

pub(super) fn docker(args: &[&str]) -> String {
    let output = Command::new("docker")
        .args(args)
        .output()
        .expect("there is a docker command");
    assert!(
        output.status.success(),
        "docker {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

impl Server {
    fn new() -> Self {
        Self::with_options(&[])
    }

    /// Starts a container with extra `docker run` options.
    fn with_options(options: &[&str]) -> Self {
        let program = std::env::current_exe().unwrap();
        let [nodes, clients] = PORTS;
        let mount = format!("{}:/server:ro", program.display());
        let role = format!("{}=relay 0.0.0.0:{clients} 0.0.0.0:{nodes}", roles::ROLE);
        let image = "debian:bookworm-slim";
        let mut run = vec!["run", "--detach", "--volume", &mount, "--env", &role];
        run.extend(options);
        run.extend([image, "/server"]);
        Self { id: docker(&run) }
    }

    fn state(&self) -> String {
        docker(&["inspect", "--format", "{{.State.Status}}", &self.id])
    }

    /// Returns its latest start time, as reported by Docker.
    fn started_at(&self) -> String {
        docker(&["inspect", "--format", "{{.State.StartedAt}}", &self.id])
    }

    /// Returns its resource limits, as reported by Docker.
    fn resource_limits(&self) -> String {
        let of = "{{with .HostConfig}}{{.NanoCpus}} {{.CpuQuota}} {{.Memory}} {{.MemorySwap}}{{end}}";
        docker(&["inspect", "--format", of, &self.id])
    }

    /// Returns whether Docker has sent it a signal.
    fn was_signalled(&self) -> bool {
        let of = format!("--filter=container={}", self.id);
        !docker(&["events", "--since=5m", "--until=0s", "--filter=event=kill", &of]).is_empty()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        docker(&["rm", "--force", "--volumes", &self.id]);
    }
}

/// Polls until `condition` holds.
async fn until(condition: impl Fn() -> bool) {
    with_timeout(async {
        while !condition() {
            RunClock::start().sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

/// Connects and verifies an echo, retrying while the container starts.
async fn dial(address: std::net::SocketAddr) -> TcpStream {
    dial_with_preamble(address, "").await
}

/// Like `dial`, but sends `first` before verifying the echo.
async fn dial_with_preamble(address: std::net::SocketAddr, first: &str) -> TcpStream {
    with_timeout(async {
        loop {
            if let Ok(mut stream) = TcpStream::connect(address).await
                && stream.write_all(first.as_bytes()).await.is_ok()
                && echoes(&mut stream).await
            {
                return stream;
            }
            RunClock::start().sleep(Duration::from_millis(10)).await;
        }
    })
    .await
}

async fn echoes(stream: &mut TcpStream) -> bool {
    let mut byte = [0];
    stream.write_all(b"x").await.is_ok() && stream.read_exact(&mut byte).await.is_ok()
}

/// Returns whether no echo arrives within the quiet period.
async fn is_silent(stream: &mut TcpStream) -> bool {
    let clock = RunClock::start();
    tokio::select! {
        biased;
        _ = echoes(stream) => false,
        () = clock.sleep(QUIET_PERIOD) => true,
    }
}

async fn faults_take_effect_and_heal() {
    let server = Server::new();
    let container = Container::existing(&server.id).await.unwrap();
    let way = container.proxy(PORTS[0]).await.unwrap();
    let first = dial(way.address()).await;
    assert_eq!(way.reset().await.unwrap(), 1, "one connection was open");
    drop(first);
    let mut stream = dial(way.address()).await;

    let slow = way.delay(Duration::from_millis(30)).await.unwrap();
    assert!(
        matches!(way.cut().await, Err(Error::Invalid(_))),
        "a cut would replace the delay"
    );
    slow.heal().await.unwrap();
    let cut = way.cut().await.unwrap();
    assert!(is_silent(&mut stream).await);
    cut.heal().await.unwrap();
    let mut late = [0];
    with_timeout(stream.read_exact(&mut late)).await.unwrap();

    let frozen = container.freeze().await.unwrap();
    assert!(frozen.evidence().contains("frozen"), "{frozen:?}");
    assert_eq!(server.state(), "paused");
    assert!(is_silent(&mut stream).await);
    frozen.heal().await.unwrap();
    with_timeout(stream.read_exact(&mut late)).await.unwrap();

    let dead = container.kill().await.unwrap();
    assert!(dead.evidence().contains("signal 9"), "{dead:?}");
    assert!(matches!(container.freeze().await, Err(Error::Invalid(_))));
    dead.heal().await.unwrap();
    // The proxy address is unchanged, although Docker may now publish another port.
    dial(way.address()).await;
    assert_eq!(server.state(), "running");

    let unknown = Container::existing("no-such-container").await;
    assert!(matches!(unknown, Err(Error::Missing(_))));
}

async fn dropping_fault_heals_it() {
    let server = Server::new();
    let container = Container::existing(&server.id).await.unwrap();
    let way = container.proxy(PORTS[0]).await.unwrap();
    dial(way.address()).await;
    drop(way.cut().await.unwrap());
    dial(way.address()).await;
    drop(container.freeze().await.unwrap());
    dial(way.address()).await;
    drop(container.kill().await.unwrap());
    dial(way.address()).await;
    assert_eq!(server.state(), "running");
}

/// `docker start` does nothing to a container that is still shutting down, and would leave it stopped.
async fn cancelled_stop_restarts_container() {
    // The program is PID 1 and so ignores SIGTERM. Only Docker's stop timeout ends it.
    let server = Server::with_options(&["--stop-timeout", "1"]);
    let container = Container::existing(&server.id).await.unwrap();
    let started_at = server.started_at();
    tokio::select! {
        biased;
        stopped = container.stop() => panic!("the stop finished before it could be cancelled: {stopped:?}"),
        () = until(|| server.was_signalled()) => {}
    }
    until(|| server.started_at() != started_at).await;
    assert_eq!(server.state(), "running");
}

/// After any other signal, Docker treats the exit as a crash and restarts the container.
async fn stop_uses_container_stop_signal() {
    // `--stop-signal` is equivalent to STOPSIGNAL in an image.
    let server = Server::with_options(&["--init", "--stop-signal", "SIGUSR1", "--restart", "always"]);
    let container = Container::existing(&server.id).await.unwrap();
    // Wait until the program runs, because an earlier signal would be lost.
    dial(container.proxy(PORTS[0]).await.unwrap().address()).await;
    let stopped = container.stop().await.unwrap();
    // Docker decides whether to restart the container at the moment it exits.
    assert_eq!(server.state(), "exited", "{stopped:?}");
    stopped.heal().await.unwrap();
    assert_eq!(server.state(), "running");
}

/// Other containers reach the proxy at a different address and see the same faults.
async fn faults_apply_to_container_clients() {
    let (server, other) = (Server::new(), Server::new());
    let container = Container::existing(&server.id).await.unwrap();
    let way = container.proxy(PORTS[0]).await.unwrap();
    dial(way.address()).await;
    let proxy_address = way.address_for_containers().await.unwrap();
    assert_eq!(way.address_for_containers().await.unwrap(), proxy_address);

    // The other container relays to the address in the first line.
    let other = Container::existing(&other.id).await.unwrap();
    let to_other = other.proxy(PORTS[1]).await.unwrap();
    let mut stream = dial_with_preamble(to_other.address(), &format!("{proxy_address}\n")).await;
    let cut = way.cut().await.unwrap();
    assert!(is_silent(&mut stream).await);
    cut.heal().await.unwrap();
    with_timeout(stream.read_exact(&mut [0])).await.unwrap();

    let alone = Server::with_options(&["--network", "none"]);
    let refused = Container::existing(&alone.id).await.unwrap_err();
    assert!(
        matches!(refused, Error::Missing(_)) && refused.to_string().contains("`none`"),
        "{refused}"
    );
}

/// The container ends up with its original limits.
async fn limits_are_restored() {
    let server = Server::with_options(&["--cpus", "0.5", "--memory", "256m"]);
    let container = Container::existing(&server.id).await.unwrap();
    let original = server.resource_limits();
    let limited = container.limit(LOW_LIMITS).await.unwrap();
    assert!(limited.evidence().contains(&LOW_LIMITS.to_string()), "{limited:?}");
    let again = container.limit(LOW_LIMITS).await;
    assert!(
        matches!(again, Err(Error::Invalid(_))),
        "a second limit would replace the first"
    );
    limited.heal().await.unwrap();
    assert_eq!(server.resource_limits(), original);
    drop(container.limit(LOW_LIMITS).await.unwrap());
    until(|| server.resource_limits() == original).await;
}

/// The same faults through the `existing` backend.
async fn existing_backend_restores_container() {
    let server = Server::new();
    let dir = tempfile::tempdir().unwrap();
    let existing = backend::find("existing").unwrap();
    let (backend, journal) = super::start(existing, dir.path()).await;
    let name = server.id.clone();
    let own = backend
        .network()
        .unwrap()
        .reserve(&name, &[Plane::Client])
        .await
        .unwrap()[0];
    let link = LinkId::clients("all", &name);
    let address = backend
        .network()
        .unwrap()
        .open_link(link, (own.ip(), PORTS[0]).into())
        .await
        .unwrap();
    let spec = NodeSpec {
        name: name.clone(),
        zone: String::new(),
        image: None,
        program: "".into(),
        args: Vec::new(),
        env: Default::default(),
        dir: dir.path().to_owned(),
        disk: None,
        listens: Vec::new(),
        ready: Ready::Started,
        start_timeout: super::TIMEOUT,
        stop: Default::default(),
    };
    backend.start(&spec).await.unwrap();
    dial(address).await;
    assert!(backend.start(&spec).await.is_err(), "it is already running");
    let limited = backend
        .resource_limits()
        .unwrap()
        .limit(&name, LOW_LIMITS)
        .await
        .unwrap()
        .text;
    assert!(limited.contains(&LOW_LIMITS.to_string()), "{limited}");

    let name = [name];
    let dead = backend.signal(&name, NodeSignal::Kill).await.unwrap().remove(0);
    assert!(dead.text.contains("signal 9"), "{dead:?}");
    assert!(backend.running().is_empty());
    // As when one of two limit faults heals while the node is down: the other applies after the restart.
    let half = NodeLimits {
        cpu_percent: Some(50),
        memory_bytes: None,
    };
    let later = backend
        .resource_limits()
        .unwrap()
        .limit(&name[0], half)
        .await
        .unwrap()
        .text;
    assert!(later.contains("is not running"), "{later}");
    backend.start(&spec).await.unwrap();
    assert!(
        server.resource_limits().starts_with("0 50000 "),
        "{}",
        server.resource_limits()
    );
    dial(address).await;
    backend.signal(&name, NodeSignal::Stop).await.unwrap();
    assert_eq!(server.state(), "paused");
    backend.signal(&name, NodeSignal::Cont).await.unwrap();
    dial(address).await;

    // Teardown heals outstanding faults and leaves the container running.
    backend.signal(&name, NodeSignal::Stop).await.unwrap();
    let report = backend.tear_down().await.unwrap();
    assert_eq!((report.stopped, report.killed, report.left), (vec![], vec![], vec![]));
    assert_eq!(server.state(), "running");
    assert!(
        server.resource_limits().starts_with("0 -1 "),
        "{}",
        server.resource_limits()
    );
    assert_eq!(
        journal.on_disk().unwrap().outstanding,
        [],
        "the journal has no outstanding actions"
    );

    // A sweep undoes the actions that a dead harness journalled.
    let action = JournalAction::Disturb {
        container: server.id.clone(),
        frozen: false,
        since: Some(server.started_at()),
        limits: None,
    };
    for wanted in ["running", "exited"] {
        // The second kill counts as the owner's, because the container has restarted since the recorded start time.
        docker(&["kill", &server.id]);
        let ended = backend::clean_up_run(journal.run(), Some(vec![action.clone()]), RunClock::start()).await;
        assert_eq!((ended.left, server.state()), (vec![], wanted.to_owned()));
    }
    let action = JournalAction::Disturb {
        container: server.id.clone(),
        frozen: false,
        since: None,
        limits: Some([20_000, -1].map(|quota| serde_json::json!({ "CpuQuota": quota }))),
    };
    // Likewise, a sweep restores limits only if the owner has not changed them.
    for (quota, wanted) in [("20000", "0 -1 "), ("30000", "0 30000 ")] {
        docker(&["update", "--cpu-quota", quota, &server.id]);
        let ended = backend::clean_up_run(journal.run(), Some(vec![action.clone()]), RunClock::start()).await;
        assert_eq!(ended.left, Vec::<String>::new());
        assert!(
            server.resource_limits().starts_with(wanted),
            "{}",
            server.resource_limits()
        );
    }
}
