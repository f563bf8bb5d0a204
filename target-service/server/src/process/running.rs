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
use chat_node::{BackupDirError, Call, ClientApi as _, Identity, NodeConfig, NodeDeps, NodeHandle};
use chat_state::env::{Clock, Disk, DiskError, RealDisk, Streams, VolatileDisk};
use firedrill_proto::chat::v1::StatusRequest;
use tokio::{
    net::TcpListener,
    runtime::{Builder, Runtime},
    sync::{oneshot, watch},
    task::JoinHandle,
};

use crate::{
    edge::signalled,
    grpc::{ClientPlaneOptions, PeerFileError, PeerOptions, PeerTransport, PeerValidator, serve_clients, serve_peers},
};

/// Number of gRPC worker threads.
const GRPC_THREADS: usize = 2;
/// Time allowed for a graceful stop beyond the configured leader transfer time. The loop must persist every shard's
/// state, possibly on a busy disk.
const STOP_SLACK: Duration = Duration::from_secs(15);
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
    Runtime(io::Error),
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
    handle: NodeHandle,
    transport: PeerTransport,
    client_address: SocketAddr,
    peer_address: SocketAddr,
    ended: watch::Receiver<Option<Ended>>,
    /// Dropping this stops the loop immediately.
    kill_switch: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
    shutdown: watch::Sender<bool>,
    peers_done: Option<JoinHandle<()>>,
    clients_done: Option<JoinHandle<()>>,
    stop_timeout: Duration,
    grpc: Option<Runtime>,
}

/// Creates the gRPC runtime.
pub(super) fn grpc_runtime() -> Result<Runtime, StartError> {
    Builder::new_multi_thread()
        .worker_threads(GRPC_THREADS)
        .thread_name("grpc")
        .enable_all()
        .build()
        .map_err(StartError::Runtime)
}

/// Returns a function that opens the data directory, behind a volatile write cache if one is configured.
fn real_disk(config: &NodeConfig) -> impl FnOnce() -> Result<Arc<dyn Disk>, DiskError> + Send + use<> {
    let (data_dir, volatile) = (config.data_dir.clone(), config.volatile_write_cache);
    move || {
        let disk = Arc::new(RealDisk::open(data_dir)?);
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
    Ok(Some(Arc::new(disk)))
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
        let disk = real_disk(&config);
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
        disk: Box<dyn FnOnce() -> Result<Arc<dyn Disk>, DiskError> + Send>,
        grpc: Runtime,
    ) -> Result<Self, StartError> {
        let (clients, client_address) = listener(&grpc, clients, "client_listen", config.client_listen)?;
        let (peers, peer_address) = listener(&grpc, peers, "peer_listen", config.peer_listen)?;
        let clock = grpc.block_on(async { Clock::system() });
        let addresses = config.peers.iter().map(|(id, at)| (*id, at.to_string())).collect();
        let transport = PeerTransport::new(config.node, &addresses);
        let (handle, inbox) = node::channel(&config, clock.clone());
        let stop_timeout = Duration::from_millis(config.timing.stop_ms_max) + STOP_SLACK;

        let (kill_switch, killed) = oneshot::channel::<()>();
        let (exit_sender, ended) = watch::channel(None);
        let run_loop = {
            let (config, clock, transport) = (config.clone(), clock.clone(), transport.clone());
            move || {
                let runtime = Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .map_err(LoopError::Runtime)?;
                runtime.block_on(async move {
                    let disk = disk()?;
                    let mut config = config;
                    config.bootstrap |= has_bootstrap_permit(&config)?;
                    let own = Identity::open(&config, &*disk, &clock)?;
                    consume_permit(&config)?;
                    let mut agreed = config.cluster_wide_settings();
                    if !own.origin.is_empty() {
                        // Restored and empty initial members must not form one cluster.
                        agreed.insert("origin".to_owned(), own.origin.clone());
                    }
                    let backups = backup_disk(&config);
                    let validator = PeerValidator::open(own, agreed, config.versions.speaks(), Arc::clone(&disk))?;
                    transport.set_validator(validator);
                    let parts = NodeDeps {
                        clock,
                        disk,
                        backups,
                        transport: Arc::new(transport),
                        observer: None,
                        ack_before_sync: false,
                    };
                    let run = node::run(config, parts, inbox);
                    tokio::select! {
                        biased;
                        _ = killed => Ok(()),
                        outcome = run => outcome.map_err(LoopError::Node),
                    }
                })
            }
        };
        let thread = thread::Builder::new()
            .name(format!("node-{}", config.node))
            .spawn(move || {
                let outcome = match catch_unwind(AssertUnwindSafe(run_loop)) {
                    Ok(Ok(())) => Ended::Stopped,
                    Ok(Err(error)) => Ended::Failed(error.to_string()),
                    Err(panic) => Ended::Panicked(panic_message(panic.as_ref())),
                };
                exit_sender.send_replace(Some(outcome));
            })
            .map_err(StartError::Runtime)?;

        let (shutdown, shutdown_flag) = watch::channel(false);
        let mut running = Self {
            handle,
            transport,
            client_address,
            peer_address,
            ended,
            kill_switch: Some(kill_switch),
            thread: Some(thread),
            shutdown,
            peers_done: None,
            clients_done: None,
            stop_timeout,
            grpc: Some(grpc),
        };
        running.serve(&config, clock, clients, peers, shutdown_flag)?;
        Ok(running)
    }

    /// Waits until the loop responds, then starts both planes.
    fn serve(
        &mut self,
        config: &NodeConfig,
        clock: Clock,
        clients: TcpListener,
        peers: TcpListener,
        shutdown_flag: watch::Receiver<bool>,
    ) -> Result<(), StartError> {
        let Some(grpc) = &self.grpc else {
            return Ok(());
        };
        let (handle, ended) = (&self.handle, self.ended.clone());
        grpc.block_on(async {
            tokio::select! {
                biased;
                outcome = wait_for_end(ended) => Err(StartError::Ended(outcome)),
                _ = handle.status(StatusRequest {}, Call::default()) => Ok(()),
            }
        })?;
        let options = PeerOptions::default();
        let streams = Streams::new(config.seed);
        let transport = self.transport.clone();
        self.peers_done = Some(grpc.spawn(transport.run(options, streams, clock, self.handle.clone())));
        let served = serve_peers(
            peers,
            self.transport.clone(),
            options,
            self.handle.clone(),
            signalled(shutdown_flag.clone()),
        );
        grpc.spawn(async move {
            if let Err(error) = served.await {
                tracing::error!(%error, "the peer plane's listener failed");
            }
        });
        let api = Arc::new(self.handle.clone());
        let served = serve_clients(clients, api, ClientPlaneOptions::default(), signalled(shutdown_flag));
        self.clients_done = Some(grpc.spawn(async move {
            if let Err(error) = served.await {
                tracing::error!(%error, "the client plane's listener failed");
            }
        }));
        Ok(())
    }

    /// Returns the handle to the node.
    #[must_use]
    pub const fn handle(&self) -> &NodeHandle {
        &self.handle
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
        wait_for_end(self.ended.clone())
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
        let (peers_done, clients_done) = (self.peers_done.take(), self.clients_done.take());
        let ended = grpc.block_on(async {
            let stopped = tokio::time::timeout(self.stop_timeout, async {
                self.handle.stop().await;
                wait_for_end(self.ended.clone()).await
            });
            let ended = stopped.await.unwrap_or_else(|_| {
                let waited = self.stop_timeout.as_millis();
                Ended::Failed(format!("the node's loop did not stop within {waited} ms"))
            });
            self.transport.close();
            if let Some(done) = peers_done {
                let _ = tokio::time::timeout(SHUTDOWN_GRACE, done).await;
            }
            self.shutdown.send_replace(true);
            if let Some(done) = clients_done {
                let _ = tokio::time::timeout(SHUTDOWN_GRACE, done).await;
            }
            ended
        });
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
) -> Result<(TcpListener, SocketAddr), StartError> {
    let _guard = grpc.enter();
    let adopt = || {
        let at = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        Ok((TcpListener::from_std(listener)?, at))
    };
    adopt().map_err(|source| StartError::Listen { key, address, source })
}

async fn wait_for_end(mut ended: watch::Receiver<Option<Ended>>) -> Ended {
    match ended.wait_for(Option::is_some).await {
        Ok(outcome) => outcome.clone().unwrap_or(Ended::Stopped),
        Err(_) => Ended::Panicked("its thread vanished".to_owned()),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no panic message".to_owned())
}
