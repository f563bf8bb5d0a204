//! Entry points of the edge processes: configuration, listeners, signals and exit codes.

use std::{
    io::{self, Write as _},
    net::SocketAddr,
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use chat_state::env::{Disk, RealDisk};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

use super::{
    exit::{Failure, fail, usage},
    lifecycle::die_with,
    logs,
    running::grpc_runtime,
    setup::{SetupError, load_config},
    telemetry::{Instance, Telemetry},
};
use crate::{
    edge::{DiscoveryConfig, GatewayConfig, PageConfig, serve_discovery, serve_gateway, serve_page},
    grpc::ServeError,
    host::{self, BoxFuture, Listener},
};

/// Exit code for a listener that failed while serving.
const LISTENER_FAILED: u8 = 70;

/// Arguments of an edge process.
#[derive(Clone, Debug, clap::Args)]
pub struct EdgeArgs {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Exit immediately when this parent process dies (Linux)
    #[arg(long, value_name = "PID")]
    pub die_with_parent: Option<i32>,
}

/// The edge processes that this binary can run instead of a node.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Edge {
    /// Run a gateway, which holds client connections and forwards calls to shard leaders
    Gateway(EdgeArgs),
    /// Run the discovery service, where gateways register and clients look them up
    Directory(EdgeArgs),
    /// Run the status page, which reports whether the service is healthy
    StatusPage(EdgeArgs),
}

/// A parsed configuration with its bound listeners.
pub(super) enum Prepared {
    Gateway(Box<GatewayConfig>, [Listener; 2]),
    Directory(DiscoveryConfig, Listener),
    Page(Box<PageConfig>, Option<Arc<dyn Disk>>, Listener),
}

impl Prepared {
    fn instance(&self) -> Instance {
        let (service, name, zone) = match self {
            Self::Gateway(config, _) => ("target-service-gateway", &*config.name, &*config.zone),
            Self::Directory(..) => ("target-service-discovery", "directory", ""),
            Self::Page(..) => ("target-service-status-page", "status-page", ""),
        };
        let (name, zone) = (name.to_owned(), zone.to_owned());
        Instance { service, name, zone }
    }
}

/// Runs an edge process until it fails or is stopped gracefully by SIGTERM or SIGINT. Once serving, it prints `ready
/// listen=ADDR`, or `ready client=ADDR peer=ADDR name=NAME` for a gateway. Must be called from the main thread, outside
/// any runtime.
#[must_use]
pub(super) fn run(edge: &Edge) -> ExitCode {
    match start(edge) {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, why)) => fail(code, &why),
    }
}

fn start(edge: &Edge) -> Result<(), Failure> {
    let (Edge::Gateway(args) | Edge::Directory(args) | Edge::StatusPage(args)) = edge;
    if let Some(parent) = args.die_with_parent {
        die_with(parent).map_err(usage)?;
    }
    let runtime = grpc_runtime().map_err(usage)?;
    let prepared = runtime.block_on(async { prepare(edge) }).map_err(usage)?;
    logs::start().map_err(usage)?;
    let telemetry = runtime.block_on(async { Telemetry::start(prepared.instance()) });
    let result = runtime.block_on(serve(prepared));
    telemetry.shutdown();
    runtime.shutdown_background();
    result
}

/// Must be called within a runtime.
pub(super) fn prepare(edge: &Edge) -> Result<Prepared, SetupError> {
    Ok(match edge {
        Edge::Gateway(args) => {
            let config = load_config(&args.config, GatewayConfig::parse)?;
            let clients = listen("client_listen", config.client_listen)?;
            let peers = listen("peer_listen", config.peer_listen)?;
            Prepared::Gateway(Box::new(config), [clients, peers])
        }
        Edge::Directory(args) => {
            let config = load_config(&args.config, DiscoveryConfig::parse)?;
            let listener = listen("listen", config.listen)?;
            Prepared::Directory(config, listener)
        }
        Edge::StatusPage(args) => {
            let config = load_config(&args.config, PageConfig::parse)?;
            let disk = config.data_dir.as_ref().map(|dir| {
                let disk = RealDisk::open(dir).map_err(|error| SetupError::DataDir(dir.clone(), error.into()));
                disk.map_err(|error| SetupError::Config(args.config.clone(), error.into()))
            });
            let disk = disk.transpose()?.map(host::fenced);
            let listener = listen("listen", config.listen)?;
            Prepared::Page(Box::new(config), disk, listener)
        }
    })
}

fn listen(key: &'static str, address: SocketAddr) -> Result<Listener, SetupError> {
    Listener::bind(address).map_err(|error| SetupError::Listen(key, address, error))
}

async fn serve(prepared: Prepared) -> Result<(), Failure> {
    let (stop_sender, stop) = watch::channel(false);
    let mut terminate = signal(SignalKind::terminate()).map_err(usage)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(usage)?;
    let (ready, served) = start_serving(prepared, stop).map_err(usage)?;
    print_ready(&ready);
    let on_signal = async {
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
        stop_sender.send_replace(true);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        result = served => result,
        () = on_signal => Ok(()),
    }
}

/// Returns the ready line, and a future that serves until `stop` is set.
pub(super) fn start_serving(
    prepared: Prepared,
    stop: watch::Receiver<bool>,
) -> io::Result<(String, impl Future<Output = Result<(), Failure>> + Send)> {
    let clock = host::clock();
    let (ready, served): (_, BoxFuture<'static, Result<(), ServeError>>) = match prepared {
        Prepared::Gateway(config, [clients, peers]) => {
            let (client, peer) = (clients.local_addr()?, peers.local_addr()?);
            (
                format!("ready client={client} peer={peer} name={}", config.name),
                Box::pin(async move { serve_gateway(clients, peers, &config, clock, stop).await }),
            )
        }
        Prepared::Directory(config, listener) => (
            format!("ready listen={}", listener.local_addr()?),
            Box::pin(async move { serve_discovery(listener, &config, clock, stop).await }),
        ),
        Prepared::Page(config, disk, listener) => (
            format!("ready listen={}", listener.local_addr()?),
            Box::pin(async move { serve_page(listener, &config, disk, clock, stop).await }),
        ),
    };
    let failure = |error| (LISTENER_FAILED, format!("a listener failed: {error}"));
    Ok((ready, async move { served.await.map_err(failure) }))
}

/// Prints the ready line, ignoring a closed standard output. Connections that arrive before the server runs wait in the
/// accept queue.
fn print_ready(line: &str) {
    let mut out = io::stdout();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
