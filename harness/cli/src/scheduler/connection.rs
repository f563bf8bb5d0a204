//! Runs one job on a controller, through the same gRPC API whether the controller is in this process or not.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
};

use firedrill::controller::{Controller, create_run_dir};
use firedrill_backend::{
    journal::{self, JournalAction, StateDir},
    procfs,
};
use firedrill_core::base::Exit;
use firedrill_proto::firedrill::v1::{AbortRunRequest, RunEnded, StartRunRequest, WatchRunRequest, run_event::Event};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tonic_types::StatusExt as _;

use super::job::{Job, exit_of};
use crate::{
    error::{Ended, OrExit as _},
    grpc, kubernetes,
    output::note,
    runtime::Signals,
    watch::{ProgressDisplay, violation_line},
};

/// Counts the requests to end a run. The first heals and aborts the run, and the second exits without healing.
pub(super) type Stop = watch::Receiver<u32>;
/// The directory and the last event of a run.
pub(super) type Ran = Result<(PathBuf, RunEnded), JobError>;

/// What is shown while a run goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Display {
    Live,
    Violations,
    Nothing,
}

/// What all runs of a command have in common.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunOptions {
    pub(crate) backend: String,
    pub(crate) keep_data: bool,
    pub(crate) fail_fast: bool,
    pub(crate) display: Display,
}

impl RunOptions {
    pub(crate) fn silent(backend: &str) -> Self {
        Self {
            backend: backend.to_owned(),
            keep_data: false,
            fail_fast: false,
            display: Display::Nothing,
        }
    }
}

/// One attempt at a job.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) job: Job,
    /// With `None`, the controller chooses the directory.
    pub(crate) dir: Option<PathBuf>,
    pub(crate) options: RunOptions,
}

/// Why a job could not be run.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct JobError {
    pub(crate) exit: Exit,
    message: String,
    /// Whether the job's pod was lost before the run had shown any failure.
    pub(super) may_repeat: bool,
}

impl JobError {
    pub(super) fn new(exit: Exit, job: &Job, why: impl std::fmt::Display) -> Self {
        let message = format!("failed to run {} seed {}: {why}", job.path, job.seed);
        Self {
            exit,
            message,
            may_repeat: false,
        }
    }
}

enum Place {
    Embedded(Controller),
    Remote,
    /// In Kubernetes, from where the runs are downloaded. The Helm chart's controller has the default namespace of `pods`,
    /// and a pod of `--pods` has none.
    Cluster(Option<String>),
}

/// A client of a controller.
pub(crate) struct Connection {
    client: grpc::Client,
    place: Place,
}

impl Connection {
    pub(super) async fn embedded() -> Ended<Self> {
        let controller = Controller::new();
        let client = grpc::embed(controller.clone())
            .await
            .or_fail_to("start the controller", Exit::Internal)?;
        Ok(Self {
            client,
            place: Place::Embedded(controller),
        })
    }

    pub(crate) async fn remote(url: &str, credentials: &grpc::Credentials) -> Ended<Self> {
        let client = grpc::connect(url, credentials).await.or_exit(Exit::Usage)?;
        Ok(Self {
            client,
            place: Place::Remote,
        })
    }

    /// Connects to the cluster's controller if the nodes of `backend` are pods, and otherwise starts one.
    pub(crate) async fn for_backend(backend: &str, cluster: &kubernetes::Options) -> Ended<Self> {
        if !kubernetes::runs_pods(backend) {
            return Self::embedded().await;
        }
        let (client, namespace) = Box::pin(cluster.connect()).await.or_exit(Exit::Capability)?;
        Ok(Self {
            client,
            place: Place::Cluster(Some(namespace)),
        })
    }

    #[cfg(feature = "kubernetes")]
    pub(super) const fn in_pod(client: grpc::Client) -> Self {
        Self {
            client,
            place: Place::Cluster(None),
        }
    }

    pub(crate) async fn close(&self) {
        if let Place::Embedded(controller) = &self.place {
            controller.shut_down().await;
        }
    }

    /// Like [`Self::run`], with each signal as a request to stop.
    pub(crate) async fn run_until_signal(&self, order: &Order, signals: &mut Signals) -> Ran {
        let (stop, stopped) = watch::channel(0);
        let mut run = Box::pin(self.run(order, stopped));
        loop {
            tokio::select! {
                biased;
                count = signals.next() => {
                    if order.options.display != Display::Nothing {
                        note_signal(count);
                    }
                    stop.send_replace(count);
                }
                ran = &mut run => return ran,
            }
        }
    }

    /// Starts a run, and watches it until it ends.
    pub(super) async fn run(&self, order: &Order, stop: Stop) -> Ran {
        let mut failure = None;
        let ran = self.watch(order, stop, &mut failure).await;
        ran.map_err(|status| {
            // Only a failure of the transport has a cause. The controller's own answers have none.
            let hint = match (&self.place, std::error::Error::source(&status), &failure) {
                (.., Some((_, failure))) => format!("; the run had reported: {failure}"),
                (Place::Remote, Some(_), _) => {
                    "; if the controller serves TLS, use https:// and any client certificate that it requires"
                        .to_owned()
                }
                _ => String::new(),
            };
            let exit = failure.as_ref().map_or_else(|| exit_for_rejection(&status), |it| it.0);
            JobError {
                may_repeat: matches!(self.place, Place::Cluster(None)) && exit == Exit::Internal && failure.is_none(),
                ..JobError::new(exit, &order.job, format!("{}{hint}", status.message()))
            }
        })
    }

    /// `failure` gets the first sign that the run does not pass.
    async fn watch(
        &self,
        order: &Order,
        mut stop: Stop,
        failure: &mut Option<(Exit, String)>,
    ) -> tonic::Result<(PathBuf, RunEnded)> {
        let (Order { job, options, .. }, mut client) = (order, self.client.clone());
        let (out_dir, namespace) = match &self.place {
            Place::Cluster(namespace) => (None, namespace.clone()),
            Place::Embedded(_) | Place::Remote => (order.dir.as_ref(), None),
        };
        let mut request = tonic::Request::new(StartRunRequest {
            scenario_yaml: job.yaml.clone(),
            scenario_path: job.path.clone(),
            seed: Some(job.seed),
            backend: options.backend.clone(),
            keep_data: options.keep_data,
            fail_fast: options.fail_fast,
            namespace,
            out_dir: out_dir.map(|dir| dir.display().to_string()).unwrap_or_default(),
        });
        if let Some(parent) = std::env::var("TRACEPARENT").ok().and_then(|it| it.parse().ok()) {
            request.metadata_mut().insert("traceparent", parent);
        }
        let started = client.start_run(request).await?.into_inner();
        let (run, dir) = (started.run, PathBuf::from(started.dir));
        let mut events = client
            .watch_run(WatchRunRequest {
                run: run.clone(),
                after_sequence: 0,
            })
            .await?
            .into_inner();
        let mut display = match options.display {
            Display::Live => ProgressDisplay::new(std::io::stderr().is_terminal()),
            Display::Violations | Display::Nothing => ProgressDisplay::silent(),
        };
        let ended = loop {
            tokio::select! {
                biased;
                Ok(()) = stop.changed() => {}
                event = events.message() => {
                    let event = event?.ok_or_else(|| tonic::Status::internal("the event stream closed before the run ended"))?;
                    display.on_event(&event);
                    match event.event {
                        Some(Event::Ended(ended)) => break ended,
                        Some(Event::Violation(violation)) => {
                            let line = violation_line(&violation);
                            if options.display == Display::Violations {
                                note(&line);
                            }
                            failure.get_or_insert((Exit::Violation, line));
                        }
                        _ => {}
                    }
                    continue;
                }
            }
            if *stop.borrow() > 1 {
                display.close();
                note(&match self.place {
                    Place::Embedded(_) => describe_unhealed(&dir),
                    _ => format!("exiting without waiting; the controller will heal and end run {run}"),
                });
                // Not 130, which means that everything was healed.
                std::process::exit(i32::from(Exit::HealFailed.code()));
            }
            client.abort_run(AbortRunRequest { run: run.clone() }).await?;
        };
        if !matches!(self.place, Place::Cluster(_)) {
            return Ok((dir, ended));
        }
        *failure = ended.reasons.first().map(|why| (exit_of(&ended), why.clone()));
        let fetch = async {
            let local = create_run_dir(order.dir.clone(), &job.scenario, job.seed)?;
            grpc::download(&mut client, &run, &local).await.map(|()| local)
        };
        match fetch.await {
            Ok(local) => Ok((local, ended)),
            Err(error) => Err(tonic::Status::internal(format!(
                "the run ended with exit code {}, but its files could not be fetched from {} in the controller's pod: {error}",
                ended.exit_code,
                dir.display()
            ))),
        }
    }
}

pub(super) fn note_signal(count: u32) {
    if count == 1 {
        note("healing and stopping; interrupt again to exit immediately without healing");
    }
}

/// Returns the exit code for a run that the controller rejected. A remote controller can reject a scenario that passed
/// local validation.
fn exit_for_rejection(status: &tonic::Status) -> Exit {
    match status.get_error_details().error_info().map(|info| info.reason.as_str()) {
        Some(grpc::CAPABILITY_MISSING) => Exit::Capability,
        Some(grpc::INVALID_SCENARIO) => Exit::Invalid,
        _ if matches!(
            status.code(),
            tonic::Code::Unauthenticated | tonic::Code::PermissionDenied | tonic::Code::InvalidArgument
        ) =>
        {
            Exit::Usage
        }
        _ => Exit::Internal,
    }
}

/// Describes what the run in `dir` leaves behind if it exits without healing, and the remedy.
fn describe_unhealed(dir: &Path) -> String {
    let pointers = StateDir::of_user()
        .and_then(|state| state.pointers())
        .unwrap_or_default();
    let mut text = "ended without healing".to_owned();
    for pointer in pointers.iter().filter(|pointer| pointer.journal.starts_with(dir)) {
        let processes: Vec<String> = procfs::marked(&pointer.run)
            .iter()
            .map(|process| process.pid.to_string())
            .collect();
        text.push_str(&format!(
            "\n  run {}: the kernel kills its processes when this process exits ({})",
            pointer.run,
            processes.join(", ")
        ));
        for act in journal::read(&pointer.journal)
            .map(|read| read.outstanding)
            .unwrap_or_default()
        {
            let line = match act {
                JournalAction::Fault { id, targets, .. } => {
                    format!("fault {id} on {} was not healed", targets.join(", "))
                }
                JournalAction::Mount { at, .. } => format!("{} stays mounted but is no longer usable", at.display()),
                JournalAction::Containers { system } => {
                    format!("the containers of system {system} are removed after this process exits")
                }
                JournalAction::Compose { file, .. } => format!(
                    "the resources defined in {} are removed after this process exits",
                    file.display()
                ),
                JournalAction::Disturb { container, .. } => {
                    format!("container {container} is restored after this process exits")
                }
                _ => continue,
            };
            text.push_str(&format!("\n  {line}"));
        }
    }
    text + &format!(
        "\n  {} was not analyzed; run `firedrill check` on it for partial results\nrun `firedrill heal` to \
         clean up what is left",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_rejections_map_to_exit_codes() {
        let status = |reason: &str| {
            let none = <[(String, String); 0]>::default();
            let details = tonic_types::ErrorDetails::with_error_info(reason, "firedrill.v1", none);
            tonic::Status::with_error_details(tonic::Code::FailedPrecondition, "", details)
        };
        assert_eq!(exit_for_rejection(&status(grpc::CAPABILITY_MISSING)), Exit::Capability);
        assert_eq!(exit_for_rejection(&status(grpc::INVALID_SCENARIO)), Exit::Invalid);
        assert_eq!(exit_for_rejection(&status("BUSY")), Exit::Internal);
        assert_eq!(
            exit_for_rejection(&tonic::Status::internal("unexpected error")),
            Exit::Internal
        );
    }
}
