//! What a run needs from Docker and Compose, and how a Compose command fails.

use std::{io, time::Duration};

use crate::{BackendError, BoxError};

/// An unmet requirement. The message completes the phrase "X needs ...".
#[derive(Debug, thiserror::Error)]
pub(crate) enum Requirement {
    #[error("a Docker engine, but none is reachable ({0}); install and start Docker, or set DOCKER_HOST to its socket")]
    Engine(#[source] Box<bollard::errors::Error>),
    #[error(
        "containers that this machine can reach by IP address, but this engine runs them in {place}; start an \
         engine as root on this machine and set DOCKER_HOST to its socket, such as unix:///var/run/docker.sock"
    )]
    ReachableContainers { place: &'static str },
    #[error(
        "the image {image}, which is not on this machine: run `docker pull {image}`{}",
        .build.map(|how| format!(", or build it with {how}")).unwrap_or_default()
    )]
    Image { image: String, build: Option<&'static str> },
    #[error(transparent)]
    Runtime(io::Error),
    #[error("a working Docker client, but it panicked")]
    WorkingClient,
    #[error("Docker Compose; install `docker-compose` or the `docker compose` plugin")]
    Compose,
    #[error("a valid compose file; correct {path}: {source}")]
    ValidFile { path: String, source: BoxError },
    #[error("{missing} in {path}")]
    Service { missing: String, path: String },
    #[error("permission for what {path} uses outside the run:\n{source}")]
    Permission { path: String, source: IsolationError },
}

impl From<Requirement> for BackendError {
    fn from(requirement: Requirement) -> Self {
        Self::Limit(format!("this needs {requirement}"))
    }
}

/// Why a Compose project cannot be isolated from existing resources.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IsolationError {
    #[error("Compose file format 1 cannot be isolated; move the services under a `services` key")]
    Format1,
    #[error("{}", .0.join("\n"))]
    Access(Vec<String>),
}

/// Why a Compose command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("`{command}` timed out after {timeout:?}")]
    TimedOut { command: String, timeout: Duration },
    #[error("`{command}`: {source}")]
    Spawn { command: String, source: io::Error },
    #[error("{stderr}")]
    Failed { stderr: String },
}
