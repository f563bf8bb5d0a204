//! `firedrill driver test`: checks a driver program against the protocol, or against a running system.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use firedrill::system::{
    TlsSpec,
    driver::{
        Access, Credentials, DriverNode,
        conformance::{self, CheckResult},
        find_program, live_checks,
    },
};
use firedrill_core::base::Exit;

use crate::{
    error::{Ended, OrExit as _, fail},
    output::out,
    runtime::try_block_on,
};

pub(crate) const EXAMPLES: &str = "\
Examples:
  firedrill driver test -- python3 my_driver.py
  firedrill driver test --port monitor -- firedrill-driver nats
  firedrill driver test --address 127.0.0.1:1883 -- firedrill-driver mqtt
Exits with 7 if a check fails. See docs/drivers.md.";

/// Subcommands of `driver`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Check a driver against the protocol, or against a running system
    #[command(after_help = EXAMPLES)]
    Test {
        /// The name of a port, besides `client`, that the driver expects each node to have
        #[arg(long = "port", value_name = "NAME", conflicts_with = "addresses")]
        ports: Vec<String>,
        #[command(flatten)]
        live: LiveSystem,
        /// The driver's program and arguments
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<String>,
    },
}

/// A system that is already running.
#[derive(Debug, clap::Args)]
pub(crate) struct LiveSystem {
    /// Test against a running system with a node at this address; repeat it for each node. A few messages stay there
    #[arg(long = "address", value_name = "IP:PORT")]
    addresses: Vec<SocketAddr>,
    /// The account that the driver logs in with
    #[arg(long, value_name = "NAME", requires_all = ["addresses", "password_env"])]
    username: Option<String>,
    /// The environment variable that holds its password
    #[arg(long, value_name = "VARIABLE", requires = "username")]
    password_env: Option<String>,
    /// Use TLS, and require a certificate for this name
    #[arg(long, value_name = "NAME", requires = "addresses")]
    tls_server_name: Option<String>,
    /// A PEM file of trusted certificates, instead of the system's trust store
    #[arg(long, value_name = "FILE", requires = "tls_server_name")]
    tls_ca: Option<PathBuf>,
}

impl LiveSystem {
    fn into_parts(self) -> (Vec<DriverNode>, Access) {
        let node = |(number, address): (u32, SocketAddr)| {
            let ports = BTreeMap::from([("client".to_owned(), address.to_string())]);
            DriverNode {
                name: format!("n{number}"),
                address: address.to_string(),
                direct: ports.clone(),
                advertised: ports,
            }
        };
        let ca = self.tls_ca.map(|file| file.display().to_string());
        let server_name = self.tls_server_name;
        let account = self.username.zip(self.password_env);
        let access = Access {
            shards: None,
            tls: server_name.is_some().then_some(TlsSpec { ca, server_name }),
            credentials: account.map(|(username, password_env)| Credentials { username, password_env }),
        };
        ((1..).zip(self.addresses).map(node).collect(), access)
    }
}

pub(crate) fn main(Command::Test { ports, live, command }: Command) -> Ended {
    if find_program(&command[0]).is_none() {
        let why = format!(
            "the program `{}` was not found; install it, or give its path",
            command[0]
        );
        return fail(Exit::Capability, why);
    }
    let (nodes, access) = live.into_parts();
    if let Err(problem) = access.request() {
        return fail(Exit::Usage, problem);
    }
    try_block_on(async move {
        let (mut failed, is_live) = (false, !nodes.is_empty());
        let mut report = |check: &str, result| {
            failed |= matches!(result, CheckResult::Failed(_));
            out(&match result {
                CheckResult::Passed => format!("passed   {check}\n"),
                CheckResult::Skipped(why) => format!("skipped  {check}: {why}\n"),
                CheckResult::Failed(problem) => format!("FAILED   {check}: {problem}\n"),
            });
        };
        let run = async {
            let log = tempfile::NamedTempFile::new()?;
            if !is_live {
                return conformance::run(&command, &ports, log.path(), &mut report).await;
            }
            let id = getrandom::u32().map_err(|error| std::io::Error::other(error.to_string()))?;
            live_checks::run(&command, nodes, &access, id, log.path(), &mut report).await;
            Ok(())
        };
        run.await.or_fail_to("run the checks", Exit::Internal)?;
        if failed {
            return Ok(Exit::Violation);
        }
        out(match is_live {
            true => "next: run a scenario without steps; it must pass and lose nothing\n",
            false => "next: add `--address IP:PORT` to test it against a running system\n",
        });
        Ok(Exit::Pass)
    })
}
