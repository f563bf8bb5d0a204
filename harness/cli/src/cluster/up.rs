//! `firedrill cluster up`: serves a controller with one cluster, until the cluster's run ends.

use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use firedrill::controller::{ClusterGuard, Controller, RUNS_DIR, RunError, StartRequest};
use firedrill_backend::journal::StateDir;
use firedrill_core::base::{Exit, RunClock};
use firedrill_proto::firedrill::v1 as wire;
use tonic::transport::server::TcpIncoming;

use super::{
    EXIT_TIMEOUT, POLL_INTERVAL, Which, answer,
    locator::{self, Claim, Connection, Locator},
    recorded, view,
};
use crate::{
    batch,
    error::{Ended, OrExit as _, fail},
    grpc::{self, Access, Token},
    output::{note, out},
    runtime::Signals,
    serve::RemoveOnDrop,
    spinner::spinner,
};

/// Set for the process that `--detach` starts.
const IS_DETACHED: &str = "FIREDRILL_CLUSTER_DETACHED";
/// How long callers that are still connected can delay the exit.
const CALLERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `cluster up`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A preset, a preset file, or a scenario. The steps and budgets of a scenario are left out
    #[arg(value_name = "SCENARIO_OR_PRESET")]
    source: String,
    /// Backend that runs the nodes
    #[arg(long, default_value = firedrill_backend::DEFAULT)]
    backend: String,
    /// Return once the load is steady, and keep the cluster running in the background until `down`
    #[arg(long)]
    detach: bool,
    /// Results go to a new DIR/cluster-N
    #[arg(long, value_name = "DIR", default_value = RUNS_DIR)]
    out: PathBuf,
    #[command(flatten)]
    which: Which,
}

pub(super) async fn main(args: &Args) -> Ended {
    let base = recorded::Base::of(&args.source)?;
    let mut claim = Claim::take(&args.which.name)?;
    if args.detach && std::env::var_os(IS_DETACHED).is_none() {
        drop(claim);
        return detach(args).await;
    }
    let mut signals = Signals::listen_or_report()?;
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).or_fail_to("listen on a free port", Exit::Internal)?;
    let address = incoming.local_addr().or_exit(Exit::Internal)?;
    let token_file = RemoveOnDrop(StateDir::of_user().or_exit(Exit::Usage)?.token_file(address));
    let token = Some(Token::generate(&token_file.0).or_exit(Exit::Usage)?);
    let controller = Controller::new();
    let router = grpc::router(
        controller.clone(),
        Access {
            token,
            ..Access::default()
        },
    )
    .await
    .or_exit(Exit::Internal)?;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = tokio::spawn(
        router.serve_with_incoming_shutdown(incoming.with_nodelay(Some(true)), async { drop(stopped.await) }),
    );

    let dir = std::path::absolute(batch::create_numbered_dir(&args.out, "cluster").or_exit(Exit::Internal)?)
        .or_exit(Exit::Internal)?;
    let request = StartRequest {
        yaml: base.yaml(),
        path: base.path.clone(),
        backend: args.backend.clone(),
        dir: Some(dir.clone()),
        reproduce: Some(format!(
            "firedrill run {} --backend {}",
            dir.join(recorded::FILE_NAME).display(),
            args.backend
        )),
        ..StartRequest::default()
    };
    let started = controller
        .start_cluster(request, EXIT_TIMEOUT)
        .or_else(|error| refused(&error, &dir))?;
    // The lease does not run out while this guard exists.
    let cluster = controller.cluster(&started.id).or_exit(Exit::Internal)?;
    let locator = Locator {
        address,
        run: started.id,
        dir,
    };
    let served = serve(&cluster, &locator, &mut claim, &mut signals).await;
    if served != Ok(Exit::Pass) {
        controller.shut_down().await;
    }
    let outcome = cluster.finish(None, &[]).await.or_exit(Exit::Internal)?;
    if let Some(results) = &outcome.results {
        base.write_with_steps(&cluster.injected_steps(), results, &locator.dir)?;
    }
    let finish = wire::FinishRequest {
        run: locator.run.clone(),
        read_back: None,
    };
    let ended = answer(Connection::to(locator.clone()).await?.client.finish(finish).await)?;
    drop(stop);
    let _ = tokio::time::timeout(CALLERS_TIMEOUT, server).await;
    Ok(super::report(&ended, &locator))
}

fn refused<T>(error: &RunError, dir: &Path) -> Ended<T> {
    // The directory is still empty.
    let _ = fs::remove_dir(dir);
    fail(
        if matches!(error, RunError::CapabilityMissing(_)) {
            Exit::Capability
        } else {
            Exit::Invalid
        },
        error,
    )
}

/// Shows the cluster until its run ends. The first Ctrl-C ends it as `down` does, and the second aborts it.
async fn serve(cluster: &ClusterGuard, locator: &Locator, claim: &mut Claim, signals: &mut Signals) -> Ended {
    let starting = spinner("starting the nodes, and waiting for a steady load".to_owned());
    tokio::select! {
        biased;
        _ = signals.next() => return Ok(Exit::Interrupted),
        // The run's result says why it did not become steady.
        steady = cluster.steady() => steady.map_err(|_| Exit::Inconclusive)?,
    }
    drop(starting);
    claim.publish(locator)?;
    note(
        "the cluster is ready; use `firedrill cluster inject`, `heal`, `exec` and `logs`, and end it with `down` or Ctrl-C",
    );
    let finish_at_signal = async {
        signals.next().await;
        note("healing and checking the data; press Ctrl-C again to abort");
        tokio::select! {
            biased;
            _ = signals.next() => Exit::Interrupted,
            _ = cluster.finish(None, &[]) => Exit::Pass,
        }
    };
    tokio::select! {
        biased;
        exit = finish_at_signal => Ok(exit),
        shown = view::status(Connection::to(locator.clone()).await?, true) => shown,
    }
}

/// Runs the same command again in the background, and waits until its cluster is ready.
async fn detach(args: &Args) -> Ended {
    let (name, clock) = (&args.which.name, RunClock::start());
    let log = locator::path_of(name)?.with_extension("log");
    let spawn = || {
        let (output, mut command) = (
            File::create(&log)?,
            std::process::Command::new(std::env::current_exe()?),
        );
        command
            .args(std::env::args_os().skip(1))
            .env(IS_DETACHED, "1")
            .process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
    };
    let mut child = spawn().or_fail_to("start the cluster in the background", Exit::Internal)?;
    let (mut signals, _starting) = (
        Signals::listen_or_report()?,
        spinner("starting the nodes, and waiting for a steady load".to_owned()),
    );
    // The run's own timeouts bound this wait.
    loop {
        if let Some(locator) = Locator::read(name)? {
            out(&format!(
                "the cluster is ready (pid {}); its results go to {}\n",
                child.id(),
                locator.dir.display()
            ));
            return Ok(Exit::Pass);
        }
        if let Some(status) = child.try_wait().or_exit(Exit::Internal)? {
            let exit = status
                .code()
                .and_then(|code| Exit::from_code(code as u8))
                .unwrap_or(Exit::Internal);
            return fail(exit, fs::read_to_string(&log).unwrap_or_default().trim_end());
        }
        if signals.any_received() {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(child.id().cast_signed()),
                nix::sys::signal::SIGTERM,
            );
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}
