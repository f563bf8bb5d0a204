//! A backend for tests that call it directly.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use firedrill::{
    backend::{
        self, Backend, BackendConfig, Bypass, Direction, LinkId, LinkRule, Links, Network, NodeLimits, NodeSignal,
        NodeSpec, Plane, Ready, SignalEvidence,
        journal::{Journal, JournalAction, StateDir, unique_run},
    },
    base::{RngStreams, RunClock},
    history::{ProcessChange, ProcessEvent},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::broadcast::Receiver,
};

use super::roles::{ROLE, program};

/// Timeout for expected events. Containers are slow on a machine that is busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for events that must not happen. A busy machine can cause a false pass but not a false failure.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(200);

/// Awaits `what`, and panics on timeout.
pub(crate) async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, what).await.expect("it happens in time")
}

/// Sends a byte to an echo server, and asserts that it is held back. [`receive`] then gets its echo.
pub(crate) async fn assert_held(stream: &mut TcpStream) {
    stream.write_u8(b'x').await.unwrap();
    let echo = tokio::time::timeout(QUIET_PERIOD, stream.read_u8()).await;
    assert!(echo.is_err(), "{echo:?}");
}

pub(crate) async fn receive(stream: &mut TcpStream) {
    assert_eq!(with_timeout(stream.read_u8()).await.unwrap(), b'x');
}

pub(crate) async fn assert_echo(stream: &mut TcpStream) {
    stream.write_u8(b'x').await.unwrap();
    receive(stream).await;
}

/// Returns how the next node exited, and whether that was requested.
pub(crate) async fn next_exit(events: &mut Receiver<ProcessEvent>) -> (String, bool) {
    loop {
        if let ProcessChange::Ended { how, asked_for } = with_timeout(events.recv()).await.unwrap().change {
            return (how, asked_for);
        }
    }
}

/// Dropping it tears the backend down, which must leave nothing behind.
pub(crate) struct Rig {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) journal: Journal,
    pub(crate) clock: RunClock,
    pub(crate) dir: PathBuf,
    temporary: Option<tempfile::TempDir>,
}

impl Rig {
    pub(crate) async fn on(backend: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut rig = Self::at(backend, dir.path()).await;
        rig.temporary = Some(dir);
        rig
    }

    pub(crate) async fn at(backend: &str, dir: &Path) -> Self {
        let journal = Journal::create(dir, &unique_run("backends"), &StateDir::at(&dir.join("state"))).unwrap();
        let clock = RunClock::start();
        let config = BackendConfig {
            system: "main".to_owned(),
            scenario: "test".to_owned(),
            logs: dir.join("logs"),
            clock,
            streams: RngStreams::new(1),
            journal: journal.clone(),
        };
        Self {
            backend: (backend::find(backend).unwrap().start)(config).await.unwrap(),
            journal,
            clock,
            dir: dir.to_owned(),
            temporary: None,
        }
    }

    pub(crate) fn network(&self) -> &dyn Network {
        self.backend.network().unwrap()
    }

    pub(crate) fn links(&self) -> &dyn Links {
        self.backend.links().unwrap()
    }

    /// Returns the specification of a node in `role`, with a client address followed by a peer address.
    pub(crate) async fn node(&self, name: &str, role: &str) -> NodeSpec {
        let listens = self.network().reserve(name, &[Plane::Client, Plane::Peer]).await;
        let listens = listens.unwrap();
        NodeSpec {
            name: name.to_owned(),
            zone: String::new(),
            image: None,
            program: program().into(),
            args: Vec::new(),
            env: BTreeMap::from([(ROLE.to_owned(), format!("{role} {} {}", listens[0], listens[1]))]),
            dir: self.dir.join(name),
            disk: None,
            listens,
            ready: Ready::Line("ready".to_owned()),
            start_timeout: TIMEOUT,
            stop: Default::default(),
        }
    }

    /// Starts a node in the role `relay`.
    pub(crate) async fn relay(&self, name: &str) -> NodeSpec {
        let spec = self.node(name, "relay").await;
        self.start(&spec).await;
        spec
    }

    /// Adopts a running container. The first address of the result is that of a link to its `port`.
    #[cfg(feature = "docker")]
    pub(crate) async fn adopt(&self, name: &str, port: u16) -> (SocketAddr, NodeSpec) {
        let mut spec = self.node(name, "").await;
        spec.ready = Ready::Started;
        self.start(&spec).await;
        let upstream = SocketAddr::new(spec.listens[0].ip(), port);
        (self.open_link(&LinkId::clients("all", name), upstream).await, spec)
    }

    /// Starts a node and returns its pid.
    pub(crate) async fn start(&self, node: &NodeSpec) -> u32 {
        with_timeout(self.backend.start(node)).await.unwrap().pid
    }

    /// Returns the evidence.
    pub(crate) async fn signal(&self, node: &str, signal: NodeSignal) -> SignalEvidence {
        self.backend.signal(&[node.to_owned()], signal).await.unwrap().remove(0)
    }

    /// Returns the evidence.
    pub(crate) async fn limit(&self, node: &str, limits: NodeLimits) -> String {
        let backend = self.backend.resource_limits().unwrap();
        backend.limit(node, limits).await.unwrap().text
    }

    pub(crate) async fn open_link(&self, link: &LinkId, upstream: SocketAddr) -> SocketAddr {
        self.network().open_link(link.clone(), upstream).await.unwrap()
    }

    pub(crate) async fn set_rule(&self, link: &LinkId, half: Direction, rule: LinkRule) {
        self.links().set_rules(&[(link.clone(), half, rule)]).await.unwrap();
    }

    /// Returns whether a probe arrives in the forward and in the backward direction.
    pub(crate) async fn probe(&self, link: &LinkId, timeout: Duration) -> [bool; 2] {
        let results = self.links().probe(std::slice::from_ref(link), 1, timeout).await;
        let result = results.unwrap()[0];
        Direction::BOTH.map(|half| result.half(half).arrived.is_some())
    }

    pub(crate) async fn bypass(&self, link: &LinkId) -> Option<Bypass> {
        let halves = [(link.clone(), Direction::Forward)];
        self.links().traffic(&halves).await.unwrap().bypass
    }

    /// Undoes `actions` as the sweep after a dead harness does.
    #[cfg(feature = "docker")]
    pub(crate) async fn sweep(&self, actions: Vec<JournalAction>) {
        let report = backend::clean_up_run(self.journal.run(), Some(actions), self.clock).await;
        assert_eq!(report.left, [""; 0]);
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        let tear_down = || tokio::task::block_in_place(|| crate::runner::block_on(self.backend.tear_down()));
        let report = tear_down();
        if std::thread::panicking() {
            // The directory is about to be removed.
            for log in std::fs::read_dir(self.dir.join("logs")).into_iter().flatten().flatten() {
                let text = std::fs::read_to_string(log.path()).unwrap_or_default();
                eprintln!("{}:\n{text}", log.file_name().display());
            }
            return;
        }
        assert_eq!(report.unwrap().left, [""; 0]);
        assert_eq!(tear_down().unwrap(), Default::default(), "teardown is idempotent");
        let mut outstanding = self.journal.on_disk().unwrap().outstanding;
        // Those belong to the fault engine.
        outstanding.retain(|action| !matches!(action, JournalAction::Fault { .. }));
        assert_eq!(outstanding, []);
    }
}
