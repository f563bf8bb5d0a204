//! `firedrill serve`: runs a standalone gRPC controller.

use std::{
    net::SocketAddr,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::Duration,
};

use firedrill::controller::{Controller, Policy, RUNS_DIR};
use firedrill_backend::journal::{JournalError, StateDir};
use firedrill_core::base::{Exit, RunClock};
use tokio::sync::oneshot;
use tonic::transport::{Certificate, Identity, ServerTlsConfig, server::TcpIncoming};

use crate::{
    error::{Ended, FileError},
    grpc::{self, Access, ServeError, Token, TokenError, audit},
    metrics,
    output::{note, out},
    runtime::{self, Signals},
};

const EXAMPLES: &str = "\
Examples:
  firedrill serve                                 listen on 127.0.0.1:7414 until Ctrl-C
  firedrill serve --listen 127.0.0.1:0            listen on a free port and print the address on standard output
  firedrill serve --allow-program etcd            also let scenarios start etcd
  firedrill serve --listen 0.0.0.0:7414 --tls-cert cert.pem --tls-key key.pem --token-file token
                                                  accept callers from other machines
  grpcurl -plaintext 127.0.0.1:7414 list          gRPC reflection and health checks need no token

  firedrill run --controller http://127.0.0.1:7414 scenarios/chat/fault/leader-kill.yaml
                                                  run a scenario on this controller

Callers need a bearer token. They can start the chat service and what the --allow options name. Runs are written below
./runs, and runs/audit.jsonl records who started, injected and healed what. Stopping the controller heals and ends all runs.";

/// How long open streams may delay the exit. A health watch never ends by itself.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Address to listen on; any but a loopback address needs --tls-cert
    #[arg(long, default_value = "127.0.0.1:7414", value_name = "ADDRESS")]
    listen: SocketAddr,
    /// File with the token that callers must send; defaults to a new token that only you can read
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// PEM certificate chain, to serve TLS
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM key of the certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Also require a client certificate that one of these PEM certificates issued
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_client_ca: Option<PathBuf>,
    /// Let scenarios start this program, with any arguments; spell it as they do; repeatable
    #[arg(long, value_name = "PROGRAM")]
    allow_program: Vec<String>,
    /// Let scenarios start containers of this image; repeatable
    #[arg(long, value_name = "IMAGE")]
    allow_image: Vec<String>,
    /// Let scenarios attack the running containers of this Compose project, except the controller's own; repeatable
    #[arg(long, value_name = "NAME")]
    allow_project: Vec<String>,
    /// Let scenarios use any program, image, mount or existing container; a caller can then do whatever you can
    #[arg(long)]
    allow_any: bool,
    /// Maximum number of runs at a time; they share the processors, which can make them inconclusive
    #[arg(long, default_value = "4", value_name = "N")]
    max_runs: NonZeroUsize,
    /// Stop when standard input is closed, so that the controller cannot outlive the program that started it
    #[arg(long)]
    until_stdin_closes: bool,
    /// Serve the runs' metrics to Prometheus at http://ADDRESS/metrics
    #[arg(long, value_name = "ADDRESS")]
    metrics_listen: Option<SocketAddr>,
}

/// Why the controller could not start or continue.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0} is not a loopback address, so the token needs encryption; pass --tls-cert and --tls-key")]
    NeedsTls(SocketAddr),
    #[error("failed to listen on {0}: {1}")]
    Listen(SocketAddr, #[source] std::io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    StateDir(#[from] JournalError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[cfg(feature = "kubernetes")]
    #[error("failed to clean up after an earlier controller: {0}")]
    Orphans(#[from] firedrill_kubernetes::Error),
}

pub(crate) fn main(args: &Args) -> Ended {
    metrics::listen(args.metrics_listen)?;
    runtime::try_block_on(async {
        match serve(args, Signals::listen_or_report()?).await.inspect_err(note) {
            Ok(()) => Ok(Exit::Pass),
            Err(Error::Serve(ServeError::Transport(_) | ServeError::Reflection(_))) => Err(Exit::Internal),
            Err(_) => Err(Exit::Usage),
        }
    })
}

async fn serve(args: &Args, mut signals: Signals) -> Result<(), Error> {
    let tls = tls(args)?;
    if tls.is_none() && !args.listen.ip().is_loopback() {
        return Err(Error::NeedsTls(args.listen));
    }
    #[cfg(feature = "kubernetes")]
    firedrill_kubernetes::clean_up_orphans().await?;
    let listen_error = |error| Error::Listen(args.listen, error);
    let incoming = TcpIncoming::bind(args.listen).map_err(listen_error)?;
    let address = incoming.local_addr().map_err(listen_error)?;
    // A new token for every start is worthless to a program that later takes over the port.
    let (token, token_file, _generated) = match &args.token_file {
        Some(path) => (Token::read(path)?, path.clone(), None),
        None => {
            let path = StateDir::of_user()?.token_file(address);
            (Token::generate(&path)?, path.clone(), Some(RemoveOnDrop(path)))
        }
    };
    let log = Path::new(RUNS_DIR).join(audit::FILE_NAME);
    let audit = std::fs::create_dir_all(RUNS_DIR).and_then(|()| audit::AuditLog::open(&log));
    let access = Access {
        token: Some(token),
        tls,
        audit: audit.map_err(FileError::of("open", &log))?,
    };
    let policy = Policy {
        programs: args.allow_program.clone(),
        images: args.allow_image.clone(),
        projects: args.allow_project.clone(),
        any: args.allow_any,
    };
    let controller = Controller::with_policy(policy, args.max_runs);
    let router = grpc::router(controller.clone(), access).await?;
    note(&format!("token file: {}", token_file.display()));
    out(&format!("listening {address}\n"));
    let (stop, stopped) = oneshot::channel();
    let served = router.serve_with_incoming_shutdown(incoming.with_nodelay(Some(true)), async {
        let _ = stopped.await;
    });
    // End the runs first: the server waits for its streams, and a watch stream ends only with its run.
    let shutdown = async {
        tokio::select! {
            biased;
            _ = signals.next() => {}
            () = stdin_closed(), if args.until_stdin_closes => {}
        }
        controller.shut_down().await;
        let _ = stop.send(());
        RunClock::start().sleep(STREAMS_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        served = served => Ok(served.map_err(ServeError::Transport)?),
        () = shutdown => Ok(()),
    }
}

async fn stdin_closed() {
    let (closed, wait) = oneshot::channel::<()>();
    // Not a blocking task: the runtime would wait for it at the exit.
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(closed);
    });
    let _ = wait.await;
}

fn tls(args: &Args) -> Result<Option<ServerTlsConfig>, FileError> {
    let read = |path: &PathBuf| std::fs::read(path).map_err(FileError::of("read", path));
    let Some((certificate, key)) = args.tls_cert.as_ref().zip(args.tls_key.as_ref()) else {
        return Ok(None);
    };
    let tls = ServerTlsConfig::new().identity(Identity::from_pem(read(certificate)?, read(key)?));
    Ok(Some(match &args.tls_client_ca {
        Some(path) => tls.client_ca_root(Certificate::from_pem(read(path)?)),
        None => tls,
    }))
}

/// Removes a token file.
pub(crate) struct RemoveOnDrop(pub(crate) PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        // A token that stays behind admits to nothing.
        let _ = std::fs::remove_file(&self.0);
    }
}
