//! Lifecycle of a node process: startup, signals, shutdown and exit codes.

use std::{
    io::{self, Write as _},
    process::ExitCode,
};

use nix::unistd::getppid;
use tokio::signal::unix::{SignalKind, signal};

use super::{
    args::Args,
    exit::{Failure, USAGE, fail},
    logs,
    running::{Ended, RunningNode, StartError, grpc_runtime},
    setup::SetupError,
    telemetry::{Instance, Telemetry},
};

/// Exit code for a storage failure.
const STORAGE: u8 = 70;
/// Exit code for a panic of the event loop, the same as Rust's own.
const PANIC: u8 = 101;

/// Runs a node until it fails or is stopped gracefully by SIGTERM or SIGINT. Once serving, it prints `ready client=ADDR
/// peer=ADDR node=ID`. Must be called from the main thread, outside any runtime.
#[must_use]
pub fn run(args: &Args) -> ExitCode {
    if let Some(parent) = args.die_with_parent
        && let Err(why) = die_with(parent)
    {
        return fail(USAGE, &why);
    }
    let config = match args.node_config() {
        Ok(config) => config,
        Err(why) => return fail(USAGE, &why),
    };
    let grpc = match grpc_runtime() {
        Ok(grpc) => grpc,
        Err(error) => return fail(USAGE, &error),
    };
    if let Err(why) = logs::start() {
        return fail(USAGE, &why);
    }
    let guard = grpc.enter();
    let telemetry = Telemetry::start(Instance {
        service: "target-service",
        name: format!("n{}", config.node),
        zone: config.zone.clone(),
    });
    // From here on, signals are queued until they are handled.
    let signals =
        signal(SignalKind::terminate()).and_then(|terminate| Ok((terminate, signal(SignalKind::interrupt())?)));
    let (mut terminate, mut interrupt) = match signals {
        Ok(signals) => signals,
        Err(error) => return fail(USAGE, &format!("failed to install signal handlers: {error}")),
    };
    drop(guard);

    let number = config.node;
    let handle = grpc.handle().clone();
    let node = match RunningNode::start_in(config, grpc) {
        Ok(node) => node,
        Err(StartError::Ended(ended)) => return finish(&ended),
        Err(error) => return fail(USAGE, &error),
    };
    let (client, peer) = (node.client_address(), node.peer_address());
    let mut out = io::stdout();
    // Ignore a closed standard output.
    let _ = writeln!(out, "ready client={client} peer={peer} node={number}").and_then(|()| out.flush());
    tracing::info!(node = number, %client, %peer, "serving");

    let ended = handle.block_on(async {
        tokio::select! {
            biased;
            ended = node.ended() => Some(ended),
            _ = terminate.recv() => None,
            _ = interrupt.recv() => None,
        }
    });
    if let Some(ended) = ended {
        return finish(&ended);
    }
    tracing::info!(node = number, "stopping");
    let (ended, grpc) = node.halt();
    // Flush before shutting down the gRPC runtime, which the exporter uses.
    telemetry.shutdown();
    if let Some(grpc) = grpc {
        grpc.shutdown_background();
    }
    finish(&ended)
}

fn finish(ended: &Ended) -> ExitCode {
    failure(ended).map_or(ExitCode::SUCCESS, |(code, why)| fail(code, &why))
}

/// Returns the exit code and message, unless the node stopped on request.
pub(super) fn failure(ended: &Ended) -> Option<Failure> {
    match ended {
        Ended::Stopped => None,
        Ended::Failed(_) => Some((STORAGE, ended.to_string())),
        Ended::Panicked(_) => Some((PANIC, ended.to_string())),
    }
}

/// Asks the kernel to kill this process when its parent dies, and checks that the parent is still alive.
#[cfg(target_os = "linux")]
pub(super) fn die_with(parent: i32) -> Result<(), SetupError> {
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)
        .map_err(|error| SetupError::WatchParent(parent, error.into()))?;
    still_child_of(parent)
}

/// Polls the parent from a thread, because this platform has no parent-death signal.
#[cfg(not(target_os = "linux"))]
pub(super) fn die_with(parent: i32) -> Result<(), SetupError> {
    use std::{process, sync::mpsc, thread, time::Duration};
    still_child_of(parent)?;
    let watch = move || {
        // Nothing is ever sent, so `recv_timeout` acts as a sleep.
        let (_keep, never) = mpsc::channel::<()>();
        while never.recv_timeout(Duration::from_millis(200)).is_err() {
            if still_child_of(parent).is_err() {
                process::exit(i32::from(USAGE));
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
