//! `firedrill cluster exec`: runs a program in the namespaces of a node, through `nsenter` of util-linux.
//!
//! The program joins the node's PID namespace too, so it ends with the node, and a fault on the node's network applies to it.

use std::{
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt as _, process::ExitStatusExt as _},
};

use firedrill_core::base::{Exit, did_you_mean};
use firedrill_proto::firedrill::v1 as wire;

use super::{Which, answer, locator::Connection};
use crate::{
    error::{Ended, OrExit as _, fail},
    runtime::Signals,
};

/// The name of each kind of namespace in /proc, and its option.
const NAMESPACES: [(&str, &str); 6] = [
    ("user", "--user"),
    ("net", "--net"),
    ("uts", "--uts"),
    ("ipc", "--ipc"),
    ("mnt", "--mount"),
    ("pid", "--pid"),
];

const SHELL: [&str; 3] = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];

/// Arguments of `cluster exec`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The node, as `status` names it
    node: String,
    /// The program and its arguments [default: bash, or else sh]
    #[arg(last = true)]
    command: Vec<String>,
    #[command(flatten)]
    which: Which,
}

/// Exits with the status of the program.
pub(super) async fn main(args: &Args) -> Ended {
    let mut connection = Connection::open(&args.which.name).await?;
    let nodes = answer(connection.nodes().await)?.nodes;
    let pid = match nodes.iter().find(|it| it.name == args.node) {
        None => {
            let hint = did_you_mean(&args.node, nodes.iter().map(|it| it.name.as_str()));
            return fail(Exit::Usage, format!("there is no node `{}`; {hint}", args.node));
        }
        Some(node) if node.pid == 0 => {
            return fail(Exit::Usage, format!("{} is not running; heal it first", node.name));
        }
        Some(node) => node.pid,
    };
    let environment = fs::read(format!("/proc/{pid}/environ"));
    let environment = environment.or_fail_to(
        format!("read the environment of {} (pid {pid})", args.node),
        Exit::Capability,
    )?;
    let variables = environment.split(|byte| *byte == 0).filter_map(|entry| {
        let (name, value) = entry.split_at(entry.iter().position(|byte| *byte == b'=').filter(|at| *at > 0)?);
        Some((OsStr::from_bytes(name), OsStr::from_bytes(&value[1..])))
    });
    let namespace = |pid: &str, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let foreign = NAMESPACES
        .iter()
        .filter(|(kind, _)| namespace(&pid.to_string(), kind) != namespace("self", kind));
    let mut command = tokio::process::Command::new("nsenter");
    command
        .args(["--target", &pid.to_string(), "--preserve-credentials", "--wd"])
        .args(foreign.map(|it| it.1))
        .arg("--");
    command
        .args(&args.command)
        .args(SHELL.iter().filter(|_| args.command.is_empty()))
        .envs(variables)
        .kill_on_drop(true);
    // Ctrl-C is for the program.
    let _signals = Signals::listen_or_report()?;
    let mut child = command
        .spawn()
        .or_fail_to("start `nsenter`, which is part of util-linux", Exit::Capability)?;
    let request = wire::WatchRunRequest {
        run: connection.locator.run,
        after_sequence: 0,
    };
    let mut events = answer(connection.client.watch_run(request).await)?;
    let status = tokio::select! {
        biased;
        status = child.wait() => status.or_exit(Exit::Internal)?,
        () = async { while let Ok(Some(_)) = events.message().await {} } => return fail(Exit::Interrupted, "the cluster has ended"),
    };
    std::process::exit(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
}
