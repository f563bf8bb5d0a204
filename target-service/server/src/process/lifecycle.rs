//! The lifecycle of a node or an edge process: listeners, signals and shutdown.

use std::sync::Arc;

use chat_node::{NodeConfig, Observer};
use chat_state::env::{Disk, RealDisk};
use nix::unistd::getppid;
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
    sync::watch,
};

use super::{
    Cli, Command, FAILED, Failure, logs, print_line,
    running::{open_disk, serve_node},
    setup::{SetupError, load_config},
    telemetry::{Instance, Telemetry},
    usage,
};
use crate::{
    edge::{DiscoveryConfig, GatewayConfig, PageConfig, serve_discovery, serve_gateway, serve_page},
    host::{self, BoxFuture, Listener},
};

/// Maximum gRPC worker threads. They get half of the processors, because more would only wake each other.
const GRPC_THREADS_MAX: usize = 2;

/// A parsed configuration with its bound listeners.
pub(super) enum Process {
    Node(Box<NodeConfig>, [Listener; 2]),
    Gateway(Box<GatewayConfig>, [Listener; 2]),
    Directory(DiscoveryConfig, Listener),
    Page(Box<PageConfig>, Option<Arc<dyn Disk>>, Listener),
}

impl Process {
    /// Must be called within a runtime.
    pub(super) fn prepare(cli: &Cli) -> Result<Self, SetupError> {
        let listen = |key, address| Listener::bind(address).map_err(|error| SetupError::Listen(key, address, error));
        let planes =
            |client, peer| Ok::<_, SetupError>([listen("client_listen", client)?, listen("peer_listen", peer)?]);
        Ok(match (&cli.command, &cli.node) {
            (Some(Command::Gateway(args)), _) => {
                let config = load_config(&args.config, GatewayConfig::parse)?;
                let listeners = planes(config.client_listen, config.peer_listen)?;
                Self::Gateway(Box::new(config), listeners)
            }
            (Some(Command::Directory(args)), _) => {
                let config = load_config(&args.config, DiscoveryConfig::parse)?;
                let listener = listen("listen", config.listen)?;
                Self::Directory(config, listener)
            }
            (Some(Command::StatusPage(args)), _) => {
                let config = load_config(&args.config, PageConfig::parse)?;
                let disk = config.data_dir.as_ref().map(RealDisk::open).transpose();
                let disk = disk.map_err(|error| SetupError::Config(args.config.clone(), error.into()))?;
                let listener = listen("listen", config.listen)?;
                Self::Page(Box::new(config), disk.map(host::fenced), listener)
            }
            (None, Some(args)) => {
                let mut config = load_config(&args.config, NodeConfig::parse)?;
                config.bootstrap = args.bootstrap;
                let listeners = planes(config.client_listen, config.peer_listen)?;
                Self::Node(Box::new(config), listeners)
            }
            _ => return Err(SetupError::NoServer),
        })
    }

    fn instance(&self) -> Instance {
        let (service, name, zone) = match self {
            Self::Node(config, _) => ("target-service", format!("n{}", config.node), &*config.zone),
            Self::Gateway(config, _) => ("target-service-gateway", config.name.clone(), &*config.zone),
            Self::Directory(..) => ("target-service-discovery", "directory".to_owned(), ""),
            Self::Page(..) => ("target-service-status-page", "status-page".to_owned(), ""),
        };
        let zone = zone.to_owned();
        Instance { service, name, zone }
    }

    fn ready_line(&self) -> std::io::Result<String> {
        let ([clients, peers], name) = match self {
            Self::Node(config, listeners) => (listeners, format!("node={}", config.node)),
            Self::Gateway(config, listeners) => (listeners, format!("name={}", config.name)),
            Self::Directory(_, it) | Self::Page(_, _, it) => return Ok(format!("ready listen={}", it.local_addr()?)),
        };
        let (client, peer) = (clients.local_addr()?, peers.local_addr()?);
        Ok(format!("ready client={client} peer={peer} {name}"))
    }

    /// Calls `ready` once the process serves, and serves until `stop` is set.
    pub(super) async fn serve(
        self,
        ready: Box<dyn FnOnce() + Send>,
        stop: watch::Receiver<bool>,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<(), Failure> {
        let clock = host::clock();
        let served: BoxFuture<'static, _> = match self {
            Self::Node(config, listeners) => {
                let disk = Box::new(open_disk(&config));
                return Box::pin(serve_node(*config, listeners, disk, observer, ready, stop)).await;
            }
            Self::Gateway(config, [clients, peers]) => {
                Box::pin(async move { serve_gateway(clients, peers, &config, clock, stop).await })
            }
            Self::Directory(config, it) => Box::pin(async move { serve_discovery(it, &config, clock, stop).await }),
            Self::Page(config, disk, it) => Box::pin(async move { serve_page(it, &config, disk, clock, stop).await }),
        };
        // Connections that arrive before the server runs wait in the accept queue.
        ready();
        served
            .await
            .map_err(|error| (FAILED, format!("a listener failed: {error}")))
    }
}

/// Runs a process until it fails or is stopped gracefully by SIGTERM or SIGINT. Once serving, it prints a line that starts
/// with `ready`.
pub(super) fn run(cli: &Cli) -> Result<(), Failure> {
    if let Some(parent) = cli.node.as_ref().and_then(|args| args.die_with_parent) {
        die_with(parent).map_err(usage)?;
    }
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads((processors / 2).clamp(1, GRPC_THREADS_MAX))
        .thread_name("grpc")
        .enable_all()
        .build()
        .map_err(usage)?;
    let result = runtime.block_on(async {
        let process = Process::prepare(cli).map_err(usage)?;
        logs::start().map_err(usage)?;
        let (telemetry, line) = (
            Telemetry::start(process.instance()),
            process.ready_line().map_err(usage)?,
        );
        let mut terminate = signal(SignalKind::terminate()).map_err(usage)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(usage)?;
        let (stop_sender, stop) = watch::channel(false);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            tracing::info!("stopping");
            stop_sender.send_replace(true);
        });
        process.serve(Box::new(move || print_line(&line)), stop, None).await?;
        Ok(telemetry)
    });
    // Flush before shutting down the runtime, which the exporter uses.
    let result = result.map(Telemetry::shutdown);
    runtime.shutdown_background();
    result
}

/// Asks the kernel to kill this process when its parent dies, and checks that the parent is still alive.
#[cfg(target_os = "linux")]
fn die_with(parent: i32) -> Result<(), SetupError> {
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)
        .map_err(|error| SetupError::WatchParent(parent, error.into()))?;
    still_child_of(parent)
}

/// Polls the parent from a thread, because this platform has no parent-death signal.
#[cfg(not(target_os = "linux"))]
fn die_with(parent: i32) -> Result<(), SetupError> {
    use std::{process, sync::mpsc, thread, time::Duration};
    still_child_of(parent)?;
    let watch = move || {
        // Nothing is ever sent, so `recv_timeout` acts as a sleep.
        let (_keep, never) = mpsc::channel::<()>();
        while never.recv_timeout(Duration::from_millis(200)).is_err() {
            if still_child_of(parent).is_err() {
                process::exit(i32::from(super::USAGE));
            }
        }
    };
    let started = thread::Builder::new().name("parent".to_owned()).spawn(watch);
    started
        .map(drop)
        .map_err(|error| SetupError::WatchParent(parent, error.into()))
}

fn still_child_of(parent: i32) -> Result<(), SetupError> {
    let now = getppid().as_raw();
    if now == parent {
        Ok(())
    } else {
        Err(SetupError::WrongParent(parent, now))
    }
}
