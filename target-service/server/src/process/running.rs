//! Runs a node: its event loop, its servers and its peer transport.
//!
//! The event loop, which also syncs the disk, has its own thread, so that gRPC responds while it waits for the disk.

use std::{fs, io, path::PathBuf, sync::Arc, thread, time::Duration};

use chat_node as node;
use chat_node::{BackupDirError, Call, ClientApi as _, Identity, NodeConfig, NodeDeps, Observer};
use chat_state::env::{Clock, Disk, DiskError, RealDisk, Streams, Transport, UnreliableTransport, VolatileDisk};
use firedrill_proto::chat::v1::StatusRequest;
use tokio::{
    runtime::Builder,
    sync::{oneshot, watch},
};

use super::{FAILED, Failure, PANIC, usage};
use crate::{
    edge::signalled,
    grpc::{CALLS_MAX, PeerFileError, PeerOptions, PeerTransport, PeerValidator, serve_clients, serve_peers},
    host::{self, BoxFuture, Listener},
};

/// Time allowed for a graceful stop. After its leader transfers, the loop must persist every shard's state, possibly on
/// a busy disk.
const STOP_DEADLINE: Duration = node::STOP_TIMEOUT.saturating_add(Duration::from_secs(15));
/// How long shutdown waits for outbound peer messages, and then again for in-flight client calls.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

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

/// Runs a node, calls `ready` once it serves, and stops it gracefully within a bounded time when `stop` is set. `disk`
/// opens the data directory. Dropping the future stops the event loop immediately.
///
/// # Errors
/// Fails if the storage fails or is unusable, or if the event loop panics or does not stop.
pub async fn serve_node(
    config: NodeConfig,
    [clients, peers]: [Listener; 2],
    disk: OpenDisk,
    observer: Option<Arc<dyn Observer>>,
    ready: Box<dyn FnOnce() + Send>,
    stop: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let (clock, streams) = (host::clock(), Streams::new(config.seed));
    let addresses = config.peers.iter().map(|(id, at)| (*id, at.to_string())).collect();
    let transport = PeerTransport::new(config.node, &addresses);
    let (handle, inbox) = node::channel(&config, clock.clone());
    let name = format!("node-{}", config.node);
    let run = event_loop(config, clock.clone(), transport.clone(), disk, observer, inbox);
    let mut ended = spawn_loop(name, Box::pin(run))?;
    tokio::select! {
        biased;
        ended = &mut ended => return ended,
        Ok(_) = handle.call(StatusRequest {}.into(), Call::default()) => {}
    }

    let (shutdown, flag) = watch::channel(false);
    let options = PeerOptions::default();
    let dialling = transport.clone().run(options, streams, clock, handle.clone());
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
    let served = serve_clients(clients, Arc::new(handle.clone()), CALLS_MAX, signalled(flag));
    let clients_done = tokio::spawn(host::task(async move {
        if let Err(error) = served.await {
            tracing::error!(%error, "the client plane's listener failed");
        }
    }));
    ready();
    tracing::info!("serving");
    tokio::select! {
        biased;
        ended = &mut ended => return ended,
        () = signalled(stop) => {}
    }

    let stopped = tokio::time::timeout(STOP_DEADLINE, async {
        handle.stop().await;
        ended.await
    })
    .await;
    transport.close();
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, peers_done).await;
    shutdown.send_replace(true);
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, clients_done).await;
    stopped.map_err(|_| (FAILED, format!("the node's loop did not stop within {STOP_DEADLINE:?}")))?
}

/// Runs the event loop on its own thread, or as a task in a simulation. It stops if the returned future is dropped.
fn spawn_loop(
    name: String,
    event_loop: BoxFuture<'static, Result<(), LoopError>>,
) -> Result<BoxFuture<'static, Result<(), Failure>>, Failure> {
    let (mut exit, ended) = oneshot::channel();
    let run = async move {
        let result = tokio::select! {
            biased;
            () = exit.closed() => return,
            result = event_loop => result,
        };
        let _ = exit.send(result.map_err(|error| (FAILED, error.to_string())));
    };
    if host::current().is_some() {
        tokio::spawn(host::task(run));
    } else {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(usage)?;
        thread::Builder::new()
            .name(name)
            .spawn(move || runtime.block_on(run))
            .map_err(usage)?;
    }
    Ok(Box::pin(async {
        ended
            .await
            .map_err(|_| (PANIC, "the node's loop panicked".to_owned()))?
    }))
}

type OpenDisk = Box<dyn FnOnce() -> Result<Arc<dyn Disk>, DiskError> + Send>;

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
