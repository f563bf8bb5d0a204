//! Runs a node in this process, with its event-loop and gRPC runtimes.

use std::{
    any::Any,
    fmt, fs, io,
    net::{SocketAddr, TcpListener as StdListener},
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

use chat_node as node;
use chat_node::{BackupDirError, Call, ClientApi as _, Identity, NodeConfig, NodeDeps, NodeHandle, Observer};
use chat_state::env::{Clock, Disk, DiskError, RealDisk, Streams, Transport, UnreliableTransport, VolatileDisk};
use firedrill_proto::chat::v1::StatusRequest;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{oneshot, watch},
    task::JoinHandle,
};

use crate::{
    edge::signalled,
    grpc::{ClientPlaneOptions, PeerFileError, PeerOptions, PeerTransport, PeerValidator, serve_clients, serve_peers},
    host::{self, BoxFuture, Listener},
};

/// Maximum gRPC worker threads. They get half of the processors, because more would only wake each other.
const GRPC_THREADS_MAX: usize = 2;
/// Time allowed for a graceful stop. After its leader transfers, the loop must persist every shard's state, possibly on
/// a busy disk.
const STOP_DEADLINE: Duration = node::STOP_TIMEOUT.saturating_add(Duration::from_secs(15));
/// How long shutdown waits for outbound peer messages, and then again for in-flight client calls.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

/// How a node's event loop ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It stopped on request.
    Stopped,
    /// The storage failed, or its contents are unusable.
    Failed(String),
    /// It panicked, so its state cannot be trusted.
    Panicked(String),
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped => f.write_str("stopped"),
            Self::Failed(why) => f.write_str(why),
            Self::Panicked(why) => write!(f, "the node's loop panicked: {why}"),
        }
    }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listener could not be bound.
    #[error("{key} is {address}: {source}; choose a free address on this machine")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// Its value.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A runtime or thread could not be created.
    #[error("failed to start a runtime: {0}")]
    Runtime(io::Error),
    /// The event loop ended before the node was serving.
    #[error("{0}")]
    Ended(Ended),
}

/// Why a node's thread failed.
#[derive(Debug, thiserror::Error)]
enum LoopError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Identity(#[from] node::IdentityError),
    #[error(transparent)]
    Peers(#[from] PeerFileError),
    #[error(transparent)]
    Node(node::NodeError),
    #[error("bootstrap_permit {}: {source}", .permit.display())]
    ReadPermit { permit: PathBuf, source: io::Error },
    #[error(
    "failed to remove bootstrap_permit {}: {source}; while it exists, losing the data directory would bootstrap \
     a new cluster",
    .permit.display()
)]
    RemovePermit { permit: PathBuf, source: io::Error },
}

/// A node that serves on its own threads. Dropping it simulates a crash: its connections break and its loop stops
/// immediately.
#[derive(Debug)]
pub struct RunningNode {
    serving: Serving,
    client_address: SocketAddr,
    peer_address: SocketAddr,
    /// Dropping this stops the loop immediately.
    kill_switch: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
    grpc: Option<Runtime>,
}

type OpenDisk = Box<dyn FnOnce() -> Result<Arc<dyn Disk>, DiskError> + Send>;

/// What a node's servers share with its event loop.
pub(super) struct NodeParts {
    config: NodeConfig,
    clock: Clock,
    handle: NodeHandle,
    transport: PeerTransport,
}

impl NodeParts {
    /// Also returns the event loop, which opens the disk and runs until the node stops.
    pub(super) fn new(
        config: NodeConfig,
        clock: Clock,
        disk: OpenDisk,
        observer: Option<Arc<dyn Observer>>,
    ) -> (Self, BoxFuture<'static, Ended>) {
        let addresses = config.peers.iter().map(|(id, at)| (*id, at.to_string())).collect();
        let transport = PeerTransport::new(config.node, &addresses);
        let (handle, inbox) = node::channel(&config, clock.clone());
        let run = event_loop(config.clone(), clock.clone(), transport.clone(), disk, observer, inbox);
        let run = async {
            run.await
                .map_or_else(|error| Ended::Failed(error.to_string()), |()| Ended::Stopped)
        };
        let parts = Self {
            config,
            clock,
            handle,
            transport,
        };
        (parts, Box::pin(run))
    }
}

async fn event_loop(
    mut config: NodeConfig,
    clock: Clock,
    transport: PeerTransport,
    disk: OpenDisk,
    observer: Option<Arc<dyn Observer>>,
    inbox: node::Inbox,
) -> Result<(), LoopError> {
    let disk = disk()?;
    config.bootstrap |= has_bootstrap_permit(&config)?;
    let own = Identity::open(&config, &*disk, &clock)?;
    consume_permit(&config)?;
    let mut agreed = config.cluster_wide_settings();
    if !own.origin.is_empty() {
        // Restored and empty initial members must not form one cluster.
        agreed.insert("origin".to_owned(), own.origin.clone());
    }
    let backups = backup_disk(&config);
    transport.set_validator(PeerValidator::open(
        own,
        agreed,
        config.versions.speaks(),
        Arc::clone(&disk),
    )?);
    let transport: Arc<dyn Transport> = match config.message_fault_percent {
        0 => Arc::new(transport),
        percent => {
            let rng = Streams::new(config.seed).stream(&format!("message faults/{}", config.node));
            Arc::new(UnreliableTransport::new(transport, percent, rng))
        }
    };
    let deps = NodeDeps {
        clock,
        disk,
        backups,
        transport,
        observer,
    };
    node::run(config, deps, inbox).await.map_err(LoopError::Node)
}

/// The servers and the peer transport of a node whose event loop runs.
#[derive(Debug)]
pub(super) struct Serving {
    handle: NodeHandle,
    transport: PeerTransport,
    ended: watch::Receiver<Option<Ended>>,
    shutdown: watch::Sender<bool>,
    peers_done: JoinHandle<()>,
    clients_done: JoinHandle<()>,
}

impl Serving {
    /// Waits until the loop responds, then starts both planes. `ended` is set when the loop ends.
    pub(super) async fn start(
        parts: NodeParts,
        ended: watch::Receiver<Option<Ended>>,
        clients: Listener,
        peers: Listener,
    ) -> Result<Self, StartError> {
        let NodeParts {
            config,
            clock,
            handle,
            transport,
        } = parts;
        tokio::select! {
            biased;
            outcome = wait_for_end(ended.clone()) => return Err(StartError::Ended(outcome)),
            _ = handle.status(StatusRequest {}, Call::default()) => {}
        }
        let (shutdown, flag) = watch::channel(false);
        let options = PeerOptions::default();
        let dialling = transport
            .clone()
            .run(options, Streams::new(config.seed), clock, handle.clone());
        let peers_done = tokio::spawn(host::task(dialling));
        let served = serve_peers(
            peers,
            transport.clone(),
            options,
            handle.clone(),
            signalled(flag.clone()),
        );
        tokio::spawn(host::task(async move {
            if let Err(error) = served.await {
                tracing::error!(%error, "the peer plane's listener failed");
            }
        }));
        let served = serve_clients(
            clients,
            Arc::new(handle.clone()),
            ClientPlaneOptions::default(),
            signalled(flag),
        );
        let clients_done = tokio::spawn(host::task(async move {
            if let Err(error) = served.await {
                tracing::error!(%error, "the client plane's listener failed");
            }
        }));
        Ok(Self {
            handle,
            transport,
            ended,
            shutdown,
            peers_done,
            clients_done,
        })
    }

    pub(super) fn ended(&self) -> impl Future<Output = Ended> + Send + use<> {
        wait_for_end(self.ended.clone())
    }

    /// Stops the node gracefully. Call it once.
    pub(super) async fn stop(&mut self) -> Ended {
        let stopped = tokio::time::timeout(STOP_DEADLINE, async {
            self.handle.stop().await;
            self.ended().await
        });
        let ended = stopped.await.unwrap_or_else(|_| {
            let waited = STOP_DEADLINE.as_millis();
            Ended::Failed(format!("the node's loop did not stop within {waited} ms"))
        });
        self.transport.close();
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, &mut self.peers_done).await;
        self.shutdown.send_replace(true);
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, &mut self.clients_done).await;
        ended
    }
}

/// Creates the gRPC runtime.
pub(super) fn grpc_runtime() -> Result<Runtime, StartError> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Builder::new_multi_thread()
        .worker_threads((processors / 2).clamp(1, GRPC_THREADS_MAX))
        .thread_name("grpc")
        .enable_all()
        .build()
        .map_err(StartError::Runtime)
}

/// Returns a function that opens the data directory, behind a volatile write cache if one is configured.
pub(super) fn open_disk(config: &NodeConfig) -> impl FnOnce() -> Result<Arc<dyn Disk>, DiskError> + Send + use<> {
    let (data_dir, volatile) = (config.data_dir.clone(), config.volatile_write_cache);
    move || {
        let disk = host::fenced(RealDisk::open(data_dir)?);
        if !volatile {
            return Ok(disk);
        }
        let disk = VolatileDisk::open(disk)?;
        Ok(Arc::new(disk))
    }
}

/// Opens the node's own subdirectory of `backup_dir`, so that nodes can share the parent. An error disables backups but
/// does not stop the node.
fn backup_disk(config: &NodeConfig) -> Result<Option<Arc<dyn Disk>>, BackupDirError> {
    let Some(dir) = &config.backup_dir else { return Ok(None) };
    let disk = RealDisk::open(dir.join(format!("node-{}", config.node)));
    let disk = disk.map_err(|error| {
        let why = BackupDirError(error.into());
        tracing::warn!(%why, "backups are disabled on this node");
        why
    })?;
    Ok(Some(host::fenced(disk)))
}

impl RunningNode {
    /// Starts a node and waits until it is serving. Must be called outside any runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(config: NodeConfig) -> Result<Self, StartError> {
        Self::start_in(config, grpc_runtime()?)
    }

    /// Like [`RunningNode::start`], on an existing gRPC runtime.
    pub(super) fn start_in(config: NodeConfig, grpc: Runtime) -> Result<Self, StartError> {
        let listen = |key, address| {
            let listener = StdListener::bind(address);
            listener.map_err(|source| StartError::Listen { key, address, source })
        };
        let clients = listen("client_listen", config.client_listen)?;
        let peers = listen("peer_listen", config.peer_listen)?;
        let disk = open_disk(&config);
        Self::start_with(config, clients, peers, Box::new(disk), grpc)
    }

    /// Like [`RunningNode::start`], but uses the given listeners and disk instead of the configured ones.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_on(
        config: NodeConfig,
        clients: StdListener,
        peers: StdListener,
        disk: Arc<dyn Disk>,
    ) -> Result<Self, StartError> {
        Self::start_with(config, clients, peers, Box::new(|| Ok(disk)), grpc_runtime()?)
    }

    fn start_with(
        config: NodeConfig,
        clients: StdListener,
        peers: StdListener,
        disk: OpenDisk,
        grpc: Runtime,
    ) -> Result<Self, StartError> {
        let (clients, client_address) = listener(&grpc, clients, "client_listen", config.client_listen)?;
        let (peers, peer_address) = listener(&grpc, peers, "peer_listen", config.peer_listen)?;
        let clock = grpc.block_on(async { Clock::system() });
        let name = format!("node-{}", config.node);
        let (parts, event_loop) = NodeParts::new(config, clock, disk, None);
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(StartError::Runtime)?;
        let (kill_switch, killed) = oneshot::channel::<()>();
        let (exit_sender, ended) = watch::channel(None);
        let run_loop = move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = killed => Ended::Stopped,
                    ended = event_loop => ended,
                }
            })
        };
        let thread = thread::Builder::new().name(name).spawn(move || {
            let outcome = catch_unwind(AssertUnwindSafe(run_loop));
            let outcome = outcome.unwrap_or_else(|panic| Ended::Panicked(panic_message(panic.as_ref())));
            exit_sender.send_replace(Some(outcome));
        });
        let thread = thread.map_err(StartError::Runtime)?;
        Ok(Self {
            serving: grpc.block_on(Serving::start(parts, ended, clients, peers))?,
            client_address,
            peer_address,
            kill_switch: Some(kill_switch),
            thread: Some(thread),
            grpc: Some(grpc),
        })
    }

    /// Returns the handle to the node.
    #[must_use]
    pub const fn handle(&self) -> &NodeHandle {
        &self.serving.handle
    }

    /// Returns the client listen address.
    #[must_use]
    pub const fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Returns the peer listen address.
    #[must_use]
    pub const fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// Waits for the event loop to end and returns the reason.
    pub fn ended(&self) -> impl Future<Output = Ended> + Send + use<> {
        self.serving.ended()
    }

    /// Stops gracefully within a bounded time: transfers leaderships, notifies peers, persists all state and finishes
    /// in-flight calls. Must be called outside any runtime.
    #[must_use]
    pub fn stop(self) -> Ended {
        let (ended, grpc) = self.halt();
        if let Some(grpc) = grpc {
            grpc.shutdown_background();
        }
        ended
    }

    /// Like [`RunningNode::stop`], but returns the gRPC runtime instead of shutting it down.
    pub(super) fn halt(mut self) -> (Ended, Option<Runtime>) {
        let Some(grpc) = self.grpc.take() else {
            return (Ended::Stopped, None);
        };
        let ended = grpc.block_on(self.serving.stop());
        (ended, Some(grpc))
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        drop(self.kill_switch.take());
        if let Some(grpc) = self.grpc.take() {
            grpc.shutdown_background();
        }
        if let Some(thread) = self.thread.take() {
            // A panic was already reported as the loop's exit reason.
            let _ = thread.join();
        }
    }
}

/// Returns whether the bootstrap permit file exists.
fn has_bootstrap_permit(config: &NodeConfig) -> Result<bool, LoopError> {
    let Some(permit) = &config.bootstrap_permit else {
        return Ok(false);
    };
    permit.try_exists().map_err(|source| LoopError::ReadPermit {
        permit: permit.clone(),
        source,
    })
}

/// Removes the bootstrap permit once the node's identity is durable, so that a lost data directory cannot bootstrap a
/// second cluster.
fn consume_permit(config: &NodeConfig) -> Result<(), LoopError> {
    let Some(permit) = config.bootstrap_permit.as_ref().filter(|_| config.bootstrap) else {
        return Ok(());
    };
    match fs::remove_file(permit) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(LoopError::RemovePermit {
            permit: permit.clone(),
            source,
        }),
        _ => Ok(()),
    }
}

fn listener(
    grpc: &Runtime,
    listener: StdListener,
    key: &'static str,
    address: SocketAddr,
) -> Result<(Listener, SocketAddr), StartError> {
    let _guard = grpc.enter();
    let adopt = || {
        let at = listener.local_addr()?;
        Ok((Listener::from_std(listener)?, at))
    };
    adopt().map_err(|source| StartError::Listen { key, address, source })
}

async fn wait_for_end(mut ended: watch::Receiver<Option<Ended>>) -> Ended {
    match ended.wait_for(Option::is_some).await {
        Ok(outcome) => outcome.clone().unwrap_or(Ended::Stopped),
        Err(_) => Ended::Panicked("it ended without a result".to_owned()),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no panic message".to_owned())
}
