//! `firedrill serve`: runs a standalone gRPC controller, on loopback by default.

use std::net::SocketAddr;

use firedrill::controller::Controller;
use firedrill_core::base::Exit;

use crate::{
    grpc, metrics,
    output::{note, out},
    runtime::{self, Signals},
};

const EXAMPLES: &str = "\
Examples:
  firedrill serve                                 listen on 127.0.0.1:7414 until Ctrl-C
  firedrill serve --listen 127.0.0.1:0            listen on a free port and print the address on standard output
  grpcurl -plaintext 127.0.0.1:7414 list          gRPC reflection and health checks are available

  firedrill run --controller http://127.0.0.1:7414 scenarios/fault/leader-kill.yaml
                                                  run a scenario on this controller

Any client that can connect can start runs and inject faults into them, so the controller listens on loopback only. Use
an SSH tunnel for remote access. In a container, pass --anywhere and publish the port on the host's loopback, as
docker-compose.yml does. Stopping the controller heals and ends all runs.";

/// Arguments of `serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Address to listen on; must be a loopback address unless --anywhere is given
    #[arg(long, default_value = "127.0.0.1:7414", value_name = "ADDRESS")]
    listen: SocketAddr,
    /// Allow a non-loopback address; any client that can connect can then start programs on this machine
    #[arg(long)]
    anywhere: bool,
    /// Serve the runs' metrics to Prometheus at http://ADDRESS/metrics
    #[arg(long, value_name = "ADDRESS")]
    metrics_listen: Option<SocketAddr>,
}

pub(crate) fn main(args: &Args) -> Exit {
    let scope = match args.anywhere {
        true => grpc::ListenScope::Anywhere,
        false => grpc::ListenScope::Loopback,
    };
    match metrics::listen(args.metrics_listen) {
        Ok(_) => runtime::block_on(serve(args.listen, scope)),
        Err(exit) => exit,
    }
}

async fn serve(address: SocketAddr, scope: grpc::ListenScope) -> Exit {
    let Some(mut signals) = Signals::listen_or_report() else {
        return Exit::Internal;
    };
    let controller = Controller::new();
    let shutdown_handle = controller.clone();
    // End the runs first: the server waits for its streams, and a watch stream ends only with its run.
    let shutdown = async move {
        signals.next().await;
        shutdown_handle.shut_down().await;
    };
    let on_bound = |bound| out(&format!("listening {bound}\n"));
    let Err(error) = grpc::serve(controller, address, scope, on_bound, shutdown).await else {
        return Exit::Pass;
    };
    note(&format!("failed to {error}"));
    match error {
        grpc::ServeError::NotLoopback(_) => Exit::Usage,
        _ => Exit::Internal,
    }
}
