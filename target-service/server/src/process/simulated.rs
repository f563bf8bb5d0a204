//! Runs a node or an edge process as a task of a simulated [`Host`](crate::host::Host).

use std::sync::Arc;

use chat_node::Observer;
use clap::Parser as _;
use tokio::sync::{oneshot, watch};

use super::{
    Args, Ended, StartError, edge,
    exit::{Failure, USAGE, usage},
    lifecycle,
    running::{NodeParts, Serving, open_disk},
    serve::Command,
};
use crate::{
    edge::signalled,
    host::{self, Listener},
};

/// Runs the process that `args` select, like [`run_from_args`](super::run_from_args), on the current host. It sends on
/// `ready` once it serves, and stops gracefully when `stop` is set. A node reports its Raft events to `observer`.
///
/// # Errors
/// Returns the exit code and the message with which the real process would fail.
pub async fn run_simulated(
    args: Vec<String>,
    ready: oneshot::Sender<()>,
    stop: watch::Receiver<bool>,
    observer: Arc<dyn Observer>,
) -> Result<(), (u8, String)> {
    match Command::try_parse_from(args).map_err(usage)? {
        Command { edge: Some(edge), .. } => {
            let (_, serving) = edge::start_serving(edge::prepare(&edge).map_err(usage)?, stop).map_err(usage)?;
            let _ = ready.send(());
            serving.await
        }
        Command { args: Some(args), .. } => run_node(args, ready, stop, observer).await,
        _ => Err((USAGE, "no configuration file was given".to_owned())),
    }
}

async fn run_node(
    args: Args,
    ready: oneshot::Sender<()>,
    stop: watch::Receiver<bool>,
    observer: Arc<dyn Observer>,
) -> Result<(), Failure> {
    let config = args.node_config().map_err(usage)?;
    let clients = Listener::bind(config.client_listen).map_err(usage)?;
    let peers = Listener::bind(config.peer_listen).map_err(usage)?;
    let disk = Box::new(open_disk(&config));
    let (parts, event_loop) = NodeParts::new(config, host::clock(), disk, Some(observer));
    let (exit, ended) = watch::channel(None);
    tokio::spawn(host::task(async move {
        exit.send_replace(Some(event_loop.await));
    }));
    let ended: Ended = match Serving::start(parts, ended, clients, peers).await {
        Ok(mut serving) => {
            let _ = ready.send(());
            tokio::select! {
                biased;
                ended = serving.ended() => ended,
                () = signalled(stop) => serving.stop().await,
            }
        }
        Err(StartError::Ended(ended)) => ended,
        Err(error) => return Err(usage(error)),
    };
    lifecycle::failure(&ended).map_or(Ok(()), Err)
}
