//! Runs a command on a node, in a container that has the node's image, network and mounts.
//!
//! Unlike `docker exec`, this works while the node is stopped, and removing the container ends all its processes.

use std::{
    io::Write as _,
    sync::atomic::{AtomicU64, Ordering},
};

use bollard::{errors::Error, models::HostConfig, query_parameters::WaitContainerOptions};
use firedrill_core::base::RunClock;
use tokio::sync::oneshot;
use tokio_stream::StreamExt as _;

use super::{launch::request, output};
use crate::{
    BackendError, ExecSpec,
    docker_api::{engine::failed, image, managed::Containers},
    node::Exit,
    node_log::NodeLog,
};

/// Makes the containers' names unique.
static STARTED: AtomicU64 = AtomicU64::new(0);

/// What is needed to run one command.
pub(super) struct Exec {
    pub(super) containers: Containers,
    pub(super) command: ExecSpec,
    /// Id of the container that holds the node's network namespace.
    pub(super) addresses: String,
    pub(super) log: NodeLog,
    pub(super) clock: RunClock,
}

impl Exec {
    /// Runs the command until it exits, times out or the sender of `cancel` is dropped, and removes its container.
    pub(super) async fn run(self, cancel: oneshot::Receiver<()>) -> Result<String, BackendError> {
        let (spec, what) = (&self.command.process, self.command.action());
        let image = spec.image.as_ref().map_or_else(image::base, |image| image.name.clone());
        let request = request(spec, self.containers.image(&image).await?.image);
        let network = format!("container:{}", self.addresses);
        let configure = move |host: &mut HostConfig| host.network_mode = Some(network.clone());
        let name = format!("{}.exec-{}", spec.name, STARTED.fetch_add(1, Ordering::Relaxed));
        let created = self.containers.create((&name, &spec.name), request, configure, &what);
        let (id, log_from) = (created.await?.id().to_owned(), self.log.len());
        let exit = tokio::select! {
            biased;
            exit = self.follow(&id, &what) => exit.map(Some),
            () = self.clock.sleep(self.command.timeout) => Ok(None),
            _ = cancel => Err(BackendError::Closed),
        };
        self.containers.remove(&name).await;
        self.command.result(exit?, self.log.tail(log_from))
    }

    /// Copies the output of container `id` to the log, and returns its exit status.
    async fn follow(&self, id: &str, what: &str) -> Result<Exit, BackendError> {
        let docker = &self.containers.docker;
        let mut log = self.log.append().map_err(BackendError::os(what))?;
        let mut output = output::so_far_and_later(docker, id);
        while let Some(Ok(chunk)) = output.next().await {
            log.write_all(&chunk.into_bytes()).map_err(BackendError::os(what))?;
        }
        match docker.wait_container(id, None::<WaitContainerOptions>).next().await {
            Some(Ok(exit)) => Ok(Exit::Code(exit.status_code)),
            Some(Err(Error::DockerContainerWaitError { code, .. })) => Ok(Exit::Code(code)),
            Some(Err(error)) => Err(failed(what)(error)),
            None => Ok(Exit::Unknown),
        }
    }
}
