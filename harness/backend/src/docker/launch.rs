//! Starts one incarnation of a node in a container, and waits until it is ready.
//!
//! A node that is given a program keeps its data in mounts, and gets a new container on every start. A node that runs
//! its image's command may write anywhere, so its container is started again.

use std::{path::Path, sync::Arc, time::Duration};

use bollard::models::HostConfig;
use firedrill_core::{base::Nanos, history::ProcessEvent};
use testcontainers::{
    ContainerRequest, ImageExt as _,
    core::{AccessMode, Mount, RawContainer},
};
use tokio::sync::broadcast;

use super::{
    container::Container,
    limits,
    output::{self, Output},
};
use crate::{
    BackendConfig, BackendError, Commands, NodeLimits, NodeSpec,
    connect::Dialer,
    docker_api::{
        engine::{self, failed},
        managed::{Containers, Handle, RunImage},
    },
    node_log::NodeLog,
    ready::{Probes, StartFailure, until_ready},
};

/// Maximum wait for the exit of a node that may be the reason why its image's conditions failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// What is needed to start a node.
pub(super) struct Launch {
    pub(super) containers: Containers,
    pub(super) spec: NodeSpec,
    pub(super) image: RunImage,
    /// Id of the container whose network namespace the node joins.
    pub(super) addresses: String,
    /// `None` if the node was never limited.
    pub(super) limits: Option<NodeLimits>,
    /// The node's stopped container, if that is to be started again.
    pub(super) stopped: Option<Handle>,
    pub(super) log: NodeLog,
    pub(super) config: BackendConfig,
    pub(super) events: broadcast::Sender<ProcessEvent>,
}

/// A container that was started.
pub(super) struct Launched {
    pub(super) container: Arc<Container>,
    /// Set if the container is new.
    pub(super) created: Option<Handle>,
    pub(super) at: Nanos,
    pub(super) output: Output,
    pub(super) log: NodeLog,
    /// Where this incarnation's output starts in the log.
    pub(super) log_from: u64,
}

impl Launch {
    /// Starts the container, without waiting for readiness. `what` describes the action in errors.
    pub(super) async fn run(self, what: String) -> Result<Launched, BackendError> {
        let (docker, name) = (&self.containers.docker, &*self.spec.name);
        let (at, log_from) = (self.config.clock.now(), self.log.len());
        let (handle, stream) = match &self.stopped {
            Some(handle) => (Arc::clone(handle), self.restart(handle, &what).await?),
            None => {
                let handle = self.create(&what).await?;
                let stream = output::so_far_and_later(docker, handle.id());
                (handle, stream)
            }
        };
        let watched = async {
            let output = output::follow(stream, &self.log, &self.spec.ready).map_err(BackendError::os(&what))?;
            let (id, names) = (handle.id().to_owned(), self.config.locate(name));
            let container = Container::watch(docker, id, names, (self.config.clock, at), self.events.clone()).await;
            Ok::<_, BackendError>((container.map_err(failed(&*what))?, output))
        };
        let watched = watched.await;
        if watched.is_err() && self.stopped.is_none() {
            self.containers.remove(name).await;
        }
        let (container, output) = watched?;
        container.set_stop_policy(self.spec.stop);
        Ok(Launched {
            container,
            created: self.stopped.is_none().then_some(handle),
            at,
            output,
            log: self.log,
            log_from,
        })
    }

    async fn create(&self, what: &str) -> Result<Handle, BackendError> {
        let (network, limits) = (format!("container:{}", self.addresses), self.limits.unwrap_or_default());
        let has_template = self.spec.template().is_some();
        let configure = move |host: &mut HostConfig| {
            host.network_mode = Some(network.clone());
            // PID 1 has no default signal handlers, so use an init process unless the test configures the container.
            if !has_template {
                host.init = Some(true);
            }
            *host = limits::with_limits(limits, std::mem::take(host));
        };
        let (name, request) = (&*self.spec.name, request(&self.spec, self.image.clone()));
        self.containers.create((name, name), request, configure, what).await
    }

    async fn restart(&self, handle: &Handle, what: &str) -> Result<output::Chunks, BackendError> {
        let docker = &self.containers.docker;
        if let Some(limits) = self.limits {
            let updated = docker.update_container(handle.id(), limits::update(None, limits)).await;
            updated.map_err(failed(what))?;
        }
        let stream = output::from_next_start(docker, handle.id()).await;
        let stream = stream.map_err(failed(what))?;
        RawContainer::start(handle).await.map_err(failed(what))?;
        Ok(stream)
    }
}

/// Returns the request for a node's container, without its name, labels and network.
pub(super) fn request(spec: &NodeSpec, mut image: RunImage) -> ContainerRequest<RunImage> {
    let mut request = match spec.template() {
        Some(template) => template.request(image),
        // An image's default command keeps the image's user and working directory, as it may not work with others.
        None if spec.runs_image_command() => image.into(),
        None => {
            image.entrypoint = Some(spec.program.display().to_string());
            let request = image.with_cmd(&spec.args).with_user(engine::user());
            request.with_working_dir(spec.dir.display().to_string())
        }
    };
    for (name, value) in &spec.env {
        request = request.with_env_var(name, value);
    }
    let mut mounts = vec![bind(&spec.dir, &spec.dir, true)];
    match &spec.image {
        None => mounts.push(bind(&spec.program, &spec.program, false)),
        Some(image) => {
            let volumes = image.volumes.iter();
            mounts.extend(volumes.map(|(target, source)| bind(source, target, image.writable.contains(target))));
        }
    }
    mounts
        .into_iter()
        .fold(request, |request, mount| request.with_mount(mount))
}

fn bind(source: &Path, target: &Path, writable: bool) -> Mount {
    let mode = if writable {
        AccessMode::ReadWrite
    } else {
        AccessMode::ReadOnly
    };
    Mount::bind_mount(source.display().to_string(), target.display().to_string()).with_access_mode(mode)
}

impl Launched {
    /// Waits for the conditions of a new container's template, and then for those of `spec`. Returns the time and the
    /// readiness line, if any.
    pub(super) async fn until_ready(
        &mut self,
        spec: &NodeSpec,
        dialer: &Dialer,
        commands: &dyn Commands,
    ) -> Result<(Nanos, Option<String>), StartFailure> {
        let (container, clock) = (&self.container, self.container.clock);
        let began = clock.now();
        if let (Some(template), Some(handle)) = (spec.template(), &self.created) {
            let initialised = async {
                let error = template.initialise(handle).await.err()?;
                clock.sleep(EXIT_TIMEOUT).await;
                Some(error)
            };
            tokio::select! {
                biased;
                error = initialised => error.map_or(Ok(()), |error| Err(StartFailure::Ended(error.to_string())))?,
                how = container.until_ended() => return Err(StartFailure::Ended(format!("it exited: {how}"))),
                () = clock.sleep(spec.start_timeout) => {
                    let note = " (waiting for the ready conditions and commands of its image)";
                    return Err(StartFailure::TimedOut(note.to_owned()));
                }
            }
        }
        let rest = NodeSpec {
            start_timeout: spec.start_timeout.saturating_sub(clock.now().since(began)),
            ..spec.clone()
        };
        let probes = Probes {
            dialer,
            log: Some((&self.log, self.log_from)),
            commands: Some(commands),
        };
        until_ready(&rest, probes, clock, &mut self.output.line, container.until_ended()).await
    }
}
