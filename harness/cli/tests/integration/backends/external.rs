//! An external container is restored after every kind of fault.

use std::{assert_matches, net::SocketAddr, time::Duration};

use firedrill::{
    backend::{NodeLimits, NodeSignal, journal::JournalAction},
    base::RunClock,
    drill::{Container, Error},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    cli::{docker, inspect, poll_until},
    drills::assert_rejected,
    nodes::LOW_LIMITS,
    rig::{Rig, assert_held, receive, with_timeout},
    roles::{FIXED_PORTS, ROLE, program, relay_on_fixed_ports},
};

const RELAY: u16 = FIXED_PORTS[0];
const ECHO: u16 = FIXED_PORTS[1];

/// The parts run in turn: all use Docker's default network, where one container could take over another's address.
pub(super) async fn container_is_restored_after_faults() {
    let server = Server::new(&["--cpus", "0.5", "--memory", "512m"]);
    faults_take_effect_and_heal(&server).await;
    limits_are_restored(&server).await;
    // `--stop-signal` is equivalent to STOPSIGNAL in an image.
    let other = Server::new(&["--init", "--stop-signal", "SIGUSR1", "--restart", "always"]);
    faults_apply_to_container_clients(&server, &other).await;
    stop_uses_container_stop_signal(&other).await;
    // The program is PID 1 and so ignores SIGTERM. Only Docker's stop timeout ends it.
    let server = Server::new(&["--stop-timeout", "2"]);
    cancelled_stop_restarts_container(&server).await;
    existing_backend_restores_container(&server).await;
}

/// A container such as a user's test would create. Dropping it removes it.
struct Server(String);

impl Server {
    /// Starts a container with extra `docker run` options.
    fn new(options: &[&str]) -> Self {
        let mount = format!("--volume={}:/server:ro", program());
        let role = format!("--env={ROLE}={}", relay_on_fixed_ports());
        let (run, image) = (["run", "--detach", &mount, &role], ["debian:bookworm-slim", "/server"]);
        Self(docker(&[&run, options, &image].concat()))
    }

    async fn container(&self) -> Container {
        Container::existing(&self.0).await.unwrap()
    }

    fn state(&self) -> String {
        inspect(&self.0, "State.Status")
    }

    fn started_at(&self) -> String {
        inspect(&self.0, "State.StartedAt")
    }

    fn cpu_quota(&self) -> String {
        inspect(&self.0, "HostConfig.CpuQuota")
    }

    fn resource_limits(&self) -> String {
        let of = "{{with .HostConfig}}{{.NanoCpus}} {{.CpuQuota}} {{.Memory}} {{.MemorySwap}}{{end}}";
        docker(&["inspect", "--format", of, &self.0])
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        docker(&["rm", "--force", "--volumes", &self.0]);
    }
}

/// Connects, sends `first` and verifies an echo, retrying while the container starts.
async fn dial(address: SocketAddr, first: &str) -> TcpStream {
    with_timeout(async {
        loop {
            if let Ok(mut stream) = TcpStream::connect(address).await
                && stream.write_all(format!("{first}x").as_bytes()).await.is_ok()
                && stream.read_u8().await.is_ok()
            {
                return stream;
            }
            RunClock::start().sleep(Duration::from_millis(10)).await;
        }
    })
    .await
}

async fn faults_take_effect_and_heal(server: &Server) {
    let container = server.container().await;
    let proxy = container.proxy(ECHO).await.unwrap();
    let first = dial(proxy.address(), "").await;
    assert_eq!(proxy.reset().await.unwrap(), 1, "one connection was open");
    drop(first);
    let mut stream = dial(proxy.address(), "").await;

    let slow = proxy.delay(Duration::from_millis(30)).await.unwrap();
    let replacing = proxy.cut().await;
    assert_matches!(replacing, Err(Error::Invalid(_)));
    slow.heal().await.unwrap();
    let cut = proxy.cut().await.unwrap();
    assert_held(&mut stream).await;
    cut.heal().await.unwrap();
    receive(&mut stream).await;

    let frozen = container.freeze().await.unwrap();
    assert!(frozen.evidence().contains("frozen"), "{frozen:?}");
    assert_eq!(server.state(), "paused");
    assert_held(&mut stream).await;
    frozen.heal().await.unwrap();
    receive(&mut stream).await;

    let dead = container.kill().await.unwrap();
    assert!(dead.evidence().contains("signal 9"), "{dead:?}");
    assert_matches!(container.freeze().await, Err(Error::Invalid(_)));
    dead.heal().await.unwrap();
    // The proxy address is unchanged, although Docker may now publish another port.
    dial(proxy.address(), "").await;

    // Dropping a fault heals it.
    drop(proxy.cut().await.unwrap());
    dial(proxy.address(), "").await;
    drop(container.freeze().await.unwrap());
    dial(proxy.address(), "").await;
    drop(container.kill().await.unwrap());
    dial(proxy.address(), "").await;
    assert_eq!(server.state(), "running");

    assert_rejected(Container::existing("no-such-container").await, "no-such-container");
}

async fn limits_are_restored(server: &Server) {
    let (container, original) = (server.container().await, server.resource_limits());
    let limited = container.limit(LOW_LIMITS).await.unwrap();
    assert!(limited.evidence().contains(&LOW_LIMITS.to_string()), "{limited:?}");
    let replacing = container.limit(LOW_LIMITS).await;
    assert_matches!(replacing, Err(Error::Invalid(_)));
    limited.heal().await.unwrap();
    assert_eq!(server.resource_limits(), original);
    drop(container.limit(LOW_LIMITS).await.unwrap());
    poll_until(|| server.resource_limits() == original);
}

/// Other containers reach the proxy at a different address and see the same faults.
async fn faults_apply_to_container_clients(server: &Server, client: &Server) {
    let (server, client) = (server.container().await, client.container().await);
    let (proxy, relay) = (server.proxy(ECHO).await.unwrap(), client.proxy(RELAY).await.unwrap());
    let address = proxy.address_for_containers().await.unwrap();
    assert_eq!(proxy.address_for_containers().await.unwrap(), address);
    let mut stream = dial(relay.address(), &format!("{address}\n")).await;
    let cut = proxy.cut().await.unwrap();
    assert_held(&mut stream).await;
    cut.heal().await.unwrap();
    receive(&mut stream).await;

    let alone = Server::new(&["--network", "none"]);
    assert_rejected(Container::existing(&alone.0).await, "`none`");
}

/// After any other signal, Docker treats the exit as a crash and restarts the container.
async fn stop_uses_container_stop_signal(server: &Server) {
    let container = server.container().await;
    let stopped = container.stop().await.unwrap();
    // Docker decides whether to restart the container at the moment it exits.
    assert_eq!(server.state(), "exited", "{stopped:?}");
    stopped.heal().await.unwrap();
    assert_eq!(server.state(), "running");
}

/// `docker start` does nothing to a container that is still shutting down, and would leave it stopped.
async fn cancelled_stop_restarts_container(server: &Server) {
    let (container, started_at) = (server.container().await, server.started_at());
    let of = format!("--filter=container={}", server.0);
    let signalled = async {
        while docker(&["events", "--since=5m", "--until=0s", "--filter=event=kill", &of]).is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        stopped = container.stop() => panic!("the stop finished before it could be cancelled: {stopped:?}"),
        () = with_timeout(signalled) => {}
    }
    poll_until(|| server.started_at() != started_at);
    assert_eq!(server.state(), "running");
}

/// The same faults through the `existing` backend.
async fn existing_backend_restores_container(server: &Server) {
    let (rig, name) = (Rig::on("existing").await, &server.0);
    let (address, spec) = rig.adopt(name, ECHO).await;
    dial(address, "").await;
    assert!(rig.backend.start(&spec).await.is_err(), "it is already running");
    let limited = rig.limit(name, LOW_LIMITS).await;
    assert!(limited.contains(&LOW_LIMITS.to_string()), "{limited}");

    let dead = rig.signal(name, NodeSignal::Kill).await;
    assert!(dead.text.contains("signal 9"), "{dead:?}");
    assert!(rig.backend.running().is_empty());
    // As when one of two limit faults heals while the node is down: the other applies after the restart.
    let half = NodeLimits {
        cpu_percent: Some(50),
        memory_bytes: None,
    };
    let later = rig.limit(name, half).await;
    assert!(later.contains("is not running"), "{later}");
    rig.start(&spec).await;
    assert_eq!(server.cpu_quota(), "50000");
    dial(address, "").await;
    rig.signal(name, NodeSignal::Stop).await;
    assert_eq!(server.state(), "paused");
    rig.signal(name, NodeSignal::Cont).await;
    dial(address, "").await;

    // Teardown heals outstanding faults and leaves the container running.
    rig.signal(name, NodeSignal::Stop).await;
    let report = rig.backend.tear_down().await.unwrap();
    assert_eq!((report.stopped, report.killed, report.left), (vec![], vec![], vec![]));
    assert_eq!([server.state(), server.cpu_quota()], ["running", "-1"]);

    // A sweep undoes the actions that a dead harness journalled.
    let disturbed = |since, limits| JournalAction::Disturb {
        container: name.clone(),
        frozen: false,
        since,
        limits,
    };
    let killed = disturbed(Some(server.started_at()), None);
    for wanted in ["running", "exited"] {
        // The second kill counts as the owner's, because the container has restarted since the recorded start time.
        docker(&["kill", name]);
        rig.sweep(vec![killed.clone()]).await;
        assert_eq!(server.state(), wanted);
    }
    // Likewise, a sweep restores limits only if the owner has not changed them.
    let quotas = [20_000, -1].map(|quota| serde_json::json!({ "CpuQuota": quota }));
    for (quota, wanted) in [("20000", "-1"), ("30000", "30000")] {
        docker(&["update", "--cpu-quota", quota, name]);
        rig.sweep(vec![disturbed(None, Some(quotas.clone()))]).await;
        assert_eq!(server.cpu_quota(), wanted);
    }
}
