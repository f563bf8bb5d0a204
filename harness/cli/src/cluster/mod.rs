//! `firedrill cluster`: keeps systems and their load running, and acts on them by hand. See docs/live-cluster.md.
//!
//! `up` serves a controller with one cluster. The other commands find it through a [`Locator`] and call it over gRPC.

mod exec;
mod locator;
mod logs;
mod recorded;
mod up;
mod view;

use std::time::Duration;

use firedrill_core::base::{Exit, Name, RunClock};
use firedrill_proto::firedrill::v1 as wire;

use self::locator::{Connection, Locator};
use crate::{
    error::{Ended, fail},
    output::{colour, out},
    runtime,
    spinner::spinner,
};

pub(crate) const EXAMPLES: &str = "\
Examples:
  firedrill cluster up etcd                          start a preset and its load, and watch it; use another terminal for the rest
  firedrill cluster up shop.yaml --detach            start a scenario's systems in the background
  firedrill cluster inject 'kill: leader'
  firedrill cluster inject '{ freeze: db.n2, heal_after: 5s }'
  firedrill cluster heal
  firedrill cluster exec n1 -- etcdctl member list   without a command, open a shell
  firedrill cluster logs --follow n1 n2
  firedrill cluster down                             print the verdict, and write the faults as a scenario";

/// The longest lease that a controller grants. A fault without `heal_after` is healed after this time.
const LEASE_MS: u32 = 600_000;
/// How long `up` may take to exit after its run has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ENDED_EARLY: &str = "the cluster's controller ended without a verdict; it may have been killed";

/// Selects a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct Which {
    /// Name of the cluster, if you run several
    #[arg(long, default_value = "default")]
    name: Name,
}

/// Subcommands of `cluster`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Start the systems and the load of a scenario or preset, and show them until `down` or Ctrl-C
    Up(up::Args),
    /// Show the nodes, their roles, the active faults and the throughput
    Status {
        /// Keep the view up to date until Ctrl-C
        #[arg(long)]
        watch: bool,
        #[command(flatten)]
        which: Which,
    },
    /// Inject a fault. Without `heal_after`, it lasts until `heal`, and at most 10 minutes
    Inject {
        /// A step of a scenario, without `at`, such as 'kill: leader'
        step: String,
        #[command(flatten)]
        which: Which,
    },
    /// Heal one fault, or all
    Heal {
        /// The id that `inject` printed [default: all faults]
        fault: Option<String>,
        #[command(flatten)]
        which: Which,
    },
    /// Run a command or a shell with a node's network, files and environment
    Exec(exec::Args),
    /// Print the nodes' logs
    Logs(logs::Args),
    /// Heal, check the data, print the verdict, and write the injected faults as a scenario
    Down(Which),
}

pub(crate) fn main(command: Command) -> Ended {
    runtime::try_block_on(async {
        match command {
            Command::Up(args) => up::main(&args).await,
            Command::Status { watch, which } => view::status(Connection::open(&which.name).await?, watch).await,
            Command::Inject { step, which } => inject(Connection::open(&which.name).await?, step).await,
            Command::Heal { fault, which } => heal(Connection::open(&which.name).await?, fault).await,
            Command::Exec(args) => exec::main(&args).await,
            Command::Logs(args) => logs::main(&args).await,
            Command::Down(which) => down(&which.name).await,
        }
    })
}

/// Returns the response to a call, or prints why the controller refused it.
fn answer<T>(result: Result<tonic::Response<T>, tonic::Status>) -> Ended<T> {
    use tonic::Code;
    result.map(tonic::Response::into_inner).or_else(|status| {
        let exit = match status.code() {
            Code::InvalidArgument => Exit::Invalid,
            Code::NotFound | Code::FailedPrecondition | Code::Aborted => Exit::Usage,
            Code::Unavailable | Code::Unknown => {
                return fail(
                    Exit::Internal,
                    format!("the cluster does not answer: {}", status.message()),
                );
            }
            _ => Exit::Internal,
        };
        fail(exit, status.message())
    })
}

async fn inject(Connection { mut client, locator }: Connection, step_yaml: String) -> Ended {
    let _spinner = spinner(format!("injecting {step_yaml}"));
    let request = wire::InjectRequest {
        run: locator.run,
        step_yaml,
        lease_ms: LEASE_MS,
    };
    let injected = answer(client.inject(request).await)?;
    let (id, targets, evidence) = (&injected.fault, injected.targets.join(" "), &injected.evidence);
    match injected.state() {
        wire::FaultState::Skipped => fail(Exit::Inconclusive, format!("{id} was skipped: {evidence}")),
        wire::FaultState::Indeterminate => fail(
            Exit::Inconclusive,
            format!("{id} may not have taken effect: {evidence}"),
        ),
        _ => {
            out(&format!("{id} on {targets}: {evidence}\n"));
            Ok(Exit::Pass)
        }
    }
}

async fn heal(Connection { mut client, locator }: Connection, fault: Option<String>) -> Ended {
    let _spinner = spinner("healing".to_owned());
    let request = wire::HealRequest {
        run: locator.run,
        fault: fault.unwrap_or_default(),
    };
    match answer(client.heal(request).await)?.healed.as_slice() {
        [] => out("no fault is active\n"),
        healed => out(&format!("healed {}\n", healed.join(", "))),
    }
    Ok(Exit::Pass)
}

async fn down(name: &Name) -> Ended {
    let Connection { mut client, locator } = Connection::open(name).await?;
    let spinner = spinner("healing, and checking the data".to_owned());
    let ended = answer(
        client
            .finish(wire::FinishRequest {
                run: locator.run.clone(),
                read_back: None,
            })
            .await,
    )?;
    // `up` writes the scenario before it exits, and waits for its callers to leave.
    drop(client);
    let clock = RunClock::start();
    while Locator::read(name)?.is_some_and(|it| it.run == locator.run)
        && clock.now().since(Default::default()) < EXIT_TIMEOUT
    {
        clock.sleep(POLL_INTERVAL).await;
    }
    drop(spinner);
    Ok(report(&ended, &locator))
}

/// Prints the result of a cluster's run, and returns its exit code.
fn report(ended: &wire::RunEnded, locator: &Locator) -> Exit {
    match (&ended.summary, colour()) {
        (summary, _) if summary.is_empty() => out(&format!("{}\n", ended.reasons.join("\n"))),
        (_, true) => out(&ended.summary_coloured),
        (summary, false) => out(summary),
    }
    for (label, file) in [("report", "report.html"), ("scenario", recorded::FILE_NAME)] {
        let path = locator.dir.join(file);
        if path.exists() {
            out(&format!("  {label}: {}\n", path.display()));
        }
    }
    u8::try_from(ended.exit_code)
        .ok()
        .and_then(Exit::from_code)
        .unwrap_or(Exit::Internal)
}
