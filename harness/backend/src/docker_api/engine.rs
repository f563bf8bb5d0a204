//! Docker engine access: connecting, checking prerequisites, and finding and removing a run's labelled resources.

use std::{collections::BTreeSet, time::Duration};

use bollard::{
    Docker,
    errors::Error,
    models::{ContainerInspectResponse, ImageInspect, SystemInfo},
    query_parameters::{
        InspectContainerOptions, InspectImageOptions, ListContainersOptions, ListImagesOptions, ListNetworksOptions,
        ListVolumesOptions, RemoveContainerOptions, RemoveImageOptions, RemoveVolumeOptions,
    },
};
use firedrill_core::base::RunClock;
use tokio::sync::oneshot;

use super::{
    error::Requirement,
    image::{self, IMAGE},
};
use crate::{BackendError, BoxError};

/// Images that can be built locally, with the command that builds each.
const LOCAL_IMAGES: &[(&str, &str)] = &[
    (IMAGE, "docker/base-image.sh"),
    (
        "firedrill-redis:local",
        "`docker build --tag firedrill-redis:local docker/redis`",
    ),
];
/// Timeout for one Docker API request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for checking that the engine is reachable.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for removing a run's resources.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum delay before a resource appears whose creation was in flight when the harness died.
const CREATION_GRACE: Duration = Duration::from_secs(1);
/// Interval between polls during removal.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Label keys for the run, the system and the node.
const RUN: &str = "firedrill.run";
const SYSTEM: &str = "firedrill.system";
const NODE: &str = "firedrill.node";
/// Labels that Compose sets on its containers.
const COMPOSE_SERVICE: &str = "com.docker.compose.service";
const COMPOSE_PROJECT: &str = "com.docker.compose.project";

/// The run and system that own a container or network.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub(crate) run: String,
    pub(crate) system: String,
}

impl Owner {
    /// Returns the labels for a resource of `node`, or for a shared resource if `node` is `None`.
    pub(crate) fn labels(&self, node: Option<&str>) -> Vec<(String, String)> {
        let node = node.map(|node| (NODE, node));
        let own = [(RUN, self.run.as_str()), (SYSTEM, self.system.as_str())];
        let all = own.into_iter().chain(node);
        all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Returns the labels as Docker filter expressions.
    pub(crate) fn filters(&self) -> Vec<String> {
        let labels = self.labels(None).into_iter();
        labels.map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Returns a readable resource name that is unique to the run.
    pub(crate) fn name(&self, what: &str) -> String {
        let name = format!("firedrill-{}-{}-{what}", self.run, self.system);
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        name.chars().map(|c| if allowed(c) { c } else { '_' }).collect()
    }
}

/// Connects to the engine at `DOCKER_HOST`, or else to that of the Docker context, and negotiates the API version.
pub(crate) async fn connect(timeout: Duration) -> Result<Docker, Error> {
    let docker = Docker::connect_with_defaults()?.with_timeout(timeout);
    docker.negotiate_version().await
}

/// Returns what this machine lacks to run nodes with `images`. Blocks briefly.
pub(crate) fn missing(images: &[&str]) -> Option<String> {
    let base = image::base();
    let images: Vec<&str> = std::iter::once(base.as_str()).chain(images.iter().copied()).collect();
    lacks(&images).map(|why| format!("the backend `docker` needs {why}"))
}

/// Returns what this machine lacks for the `existing` backend.
pub(crate) fn missing_for_existing() -> Option<String> {
    let command = || {
        let asked = std::process::Command::new("docker").arg("--version").output();
        let why = "the `docker` command, which restores containers if firedrill is killed; install it";
        asked.is_err().then(|| why.to_owned())
    };
    let why = lacks(&[]).or_else(command)?;
    Some(format!("the backend `existing` needs {why}"))
}

/// Returns what is missing if there is no usable engine with these images.
fn lacks(images: &[&str]) -> Option<String> {
    block_on_thread(|| check(images))
        .err()
        .map(|requirement| requirement.to_string())
}

async fn check(images: &[&str]) -> Result<(), Requirement> {
    let docker = connect(PING_TIMEOUT)
        .await
        .map_err(|error| Requirement::Engine(error.into()))?;
    if let Some(why) = unreachable_reason(&docker).await {
        return Err(why);
    }
    for image in images {
        if docker.inspect_image(image, None::<InspectImageOptions>).await.is_err() {
            return Err(missing_image(image));
        }
    }
    Ok(())
}

/// Returns the unmet requirement if this machine cannot reach the engine's containers by IP address, which links need.
/// Returns `None` if it can, or if that is unknown.
pub(crate) async fn unreachable_reason(docker: &Docker) -> Option<Requirement> {
    let info = docker.info().await.ok()?;
    let place = remote_location(&info)?;
    Some(Requirement::ReachableContainers { place })
}

/// Describes where an engine runs its containers, or returns `None` if they are on this machine's network.
fn remote_location(info: &SystemInfo) -> Option<&'static str> {
    if info.operating_system.as_deref() == Some("Docker Desktop") {
        return Some("a virtual machine (Docker Desktop)");
    }
    let mut options = info.security_options.iter().flatten();
    let rootless = options.any(|option| option.starts_with("name=rootless"));
    rootless.then_some("a separate network namespace (rootless Docker)")
}

/// Runs an async check to completion on a new thread. The caller may be inside a runtime, where blocking on another
/// runtime is not allowed.
pub(crate) fn block_on_thread<F>(check: impl FnOnce() -> F + Send) -> Result<(), Requirement>
where
    F: Future<Output = Result<(), Requirement>>,
{
    let result = std::thread::scope(|scope| {
        let check = || -> Result<(), Requirement> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(Requirement::Runtime)?.block_on(check())
        };
        scope.spawn(check).join()
    });
    result.unwrap_or(Err(Requirement::WorkingClient))
}

/// Runs `work` to completion on a new thread with its own runtime, even if the caller or its runtime goes away.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> Result<T, BackendError> {
    let (sender, result) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // The caller may have stopped waiting.
        let _ = sender.send(runtime.map(|runtime| runtime.block_on(work())));
    };
    let what = "run a Docker request on its own thread";
    let thread = std::thread::Builder::new().name("docker".to_owned()).spawn(run);
    thread.map_err(BackendError::os(what))?;
    result.await.map_err(failed(what))?.map_err(BackendError::os(what))
}

/// Returns the label filter for the resources of a Compose project.
pub(crate) fn project(name: &str) -> String {
    format!("{COMPOSE_PROJECT}={name}")
}

/// Returns the running container of a Compose service or of one of its replicas, if any. `own` restricts the search to one project.
pub(crate) async fn service_container(
    service: &str,
    replica: Option<u64>,
    own: Option<&str>,
) -> Result<Option<String>, BackendError> {
    let mut labels = vec![format!("{COMPOSE_SERVICE}={service}")];
    labels.extend(replica.map(|number| format!("com.docker.compose.container-number={number}")));
    let from_env = std::env::var("COMPOSE_PROJECT_NAME").ok();
    labels.extend(own.or(from_env.as_deref()).map(project));
    let options = ListContainersOptions {
        filters: Some([("label".to_owned(), labels)].into()),
        ..ListContainersOptions::default()
    };
    let check = async {
        let docker = connect(REQUEST_TIMEOUT).await?;
        docker.list_containers(Some(options)).await
    };
    let asked = failed(format!("ask the Docker engine for the service `{service}`"));
    let mut found = check.await.map_err(asked)?;
    if found.len() > 1 {
        return Err(BackendError::Limit(format!(
            "{} containers belong to a service named `{service}`; list its replicas as the nodes `{service}-1`, \
             `{service}-2` and so on, or set COMPOSE_PROJECT_NAME",
            found.len()
        )));
    }
    Ok(found.pop().and_then(|container| container.id))
}

/// Inspects an image. Returns `None` if it is not on this machine.
pub(crate) async fn local_image(docker: &Docker, name: &str) -> Result<Option<ImageInspect>, BackendError> {
    match docker.inspect_image(name, None::<InspectImageOptions>).await {
        Err(Error::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
        response => response.map(Some).map_err(failed(format!("inspect the image {name}"))),
    }
}

pub(crate) fn missing_image(image: &str) -> Requirement {
    let local = LOCAL_IMAGES.iter().find(|(name, _)| *name == image);
    Requirement::Image {
        image: image.to_owned(),
        build: local.map(|(_, how)| *how),
    }
}

/// Returns a function that wraps a Docker error as "failed to `what`".
pub(crate) fn failed<E: Into<BoxError>>(what: impl Into<String>) -> impl FnOnce(E) -> BackendError {
    let what = what.into();
    move |error| BackendError::Os {
        what,
        source: std::io::Error::other(error),
    }
}

/// Ids of containers and networks, and names of volumes.
struct Resources {
    containers: Vec<String>,
    /// The engine can list a network twice.
    networks: BTreeSet<String>,
    volumes: Vec<String>,
}

async fn owned(docker: &Docker, labels: &[String]) -> Result<Resources, Error> {
    let filters = || Some([("label".to_owned(), labels.to_vec())].into());
    let containers = ListContainersOptions {
        all: true,
        filters: filters(),
        ..ListContainersOptions::default()
    };
    let containers = docker.list_containers(Some(containers)).await?;
    let networks = docker
        .list_networks(Some(ListNetworksOptions { filters: filters() }))
        .await?;
    let volumes = docker
        .list_volumes(Some(ListVolumesOptions { filters: filters() }))
        .await?;
    Ok(Resources {
        containers: containers.into_iter().filter_map(|it| it.id).collect(),
        networks: networks.into_iter().filter_map(|it| it.id).collect(),
        volumes: volumes.volumes.into_iter().flatten().map(|it| it.name).collect(),
    })
}

/// Describes the Docker resources that carry the label of `run`.
///
/// # Errors
/// Fails if the engine cannot be queried.
pub async fn left_by(run: &str) -> Result<Vec<String>, BackendError> {
    let asked = failed("list the Docker resources of a run");
    let check = async {
        let docker = connect(REQUEST_TIMEOUT).await?;
        owned(&docker, &[format!("{RUN}={run}")]).await
    };
    Ok(describe(&check.await.map_err(asked)?))
}

fn describe(owned: &Resources) -> Vec<String> {
    let containers = owned.containers.iter().map(|id| format!("container {}", short(id)));
    let networks = owned.networks.iter().map(|id| format!("network {}", short(id)));
    let volumes = owned.volumes.iter().map(|name| format!("volume {name}"));
    containers.chain(networks).chain(volumes).collect()
}

/// Returns the usual 12-character form of an id.
pub(crate) fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// Removes the resources labelled with `run`, and returns those that remain after the timeout. If `system` is given,
/// only its resources are removed, and none may still be under creation.
///
/// # Errors
/// Fails if the engine cannot be queried.
pub(crate) async fn remove_run(run: &str, system: Option<&str>, clock: RunClock) -> Result<Vec<String>, BackendError> {
    let mut labels = vec![format!("{RUN}={run}")];
    labels.extend(system.map(|system| format!("{SYSTEM}={system}")));
    remove_labelled(&labels, system.is_some(), clock).await
}

/// Removes the resources that carry all `labels`, and returns those that remain after the timeout. `settled` means that
/// none is still being created. If the engine refuses to remove a network, the list ends with the engine's reason.
pub(crate) async fn remove_labelled(
    labels: &[String],
    mut settled: bool,
    clock: RunClock,
) -> Result<Vec<String>, BackendError> {
    let asked = || failed("remove the Docker resources of a run");
    let docker = connect(REQUEST_TIMEOUT).await.map_err(asked())?;
    let until = clock.now().plus(REMOVE_TIMEOUT);
    let mut refusals = Vec::new();
    loop {
        let owned = owned(&docker, labels).await.map_err(asked())?;
        let left = describe(&owned);
        if left.is_empty() {
            if settled {
                return Ok(left);
            }
            clock.sleep(CREATION_GRACE).await;
            settled = true;
            continue;
        }
        if clock.now() >= until {
            return Ok([left, refusals].concat());
        }
        for id in &owned.containers {
            remove(&docker, id).await;
        }
        refusals.clear();
        for id in owned.networks {
            // The next poll shows the outcome. Another process may be removing it too.
            if let Err(error) = docker.remove_network(&id).await {
                refusals.push(describe_refusal(&error));
            }
        }
        for name in owned.volumes {
            let _ = docker.remove_volume(&name, None::<RemoveVolumeOptions>).await;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

fn describe_refusal(error: &Error) -> String {
    format!("{error} (if `docker network inspect` lists no container, restart the Docker engine)")
}

/// Removes the image tags in `repository`. An image with another tag stays, and so do parent layers, as a build cache.
pub(crate) async fn remove_tags(repository: &str) -> Result<(), BackendError> {
    let remove = async {
        let docker = connect(REQUEST_TIMEOUT).await?;
        let images = docker.list_images(None::<ListImagesOptions>).await?;
        let tags = images.iter().flat_map(|image| &image.repo_tags);
        for tag in tags.filter(|tag| tag.rsplit_once(':').is_some_and(|(name, _)| name == repository)) {
            let options = RemoveImageOptions {
                noprune: true,
                ..RemoveImageOptions::default()
            };
            match docker.remove_image(tag, Some(options), None).await {
                // 404: a concurrent sweep removed it. 409: another run built the same image from cache and still uses it.
                Ok(_)
                | Err(Error::DockerResponseServerError {
                    status_code: 404 | 409, ..
                }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    };
    remove
        .await
        .map_err(failed(format!("remove the images of {repository}")))
}

/// Inspects a container. Returns `None` if it no longer exists.
pub(crate) async fn inspected(docker: &Docker, id: &str) -> Result<Option<ContainerInspectResponse>, Error> {
    match docker.inspect_container(id, None::<InspectContainerOptions>).await {
        Err(Error::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
        response => response.map(Some),
    }
}

/// Unpauses or restarts a container that a fault froze or stopped. `since` is its start time before the fault; later
/// changes by its owner are left alone. Succeeds if it is running or no longer exists.
pub(crate) async fn restore_container(id: &str, frozen: bool, since: Option<&str>) -> Result<(), Error> {
    let docker = connect(REQUEST_TIMEOUT).await?;
    let Some(response) = inspected(&docker, id).await? else {
        return Ok(());
    };
    let state = response.state.unwrap_or_default();
    let status = state.status.map(|status| status.to_string()).unwrap_or_default();
    let started_since = since.is_some() && state.started_at.as_deref() != since;
    match status.as_str() {
        "paused" if frozen => docker.unpause_container(id).await,
        "running" | "paused" => Ok(()),
        _ if frozen || started_since => Ok(()),
        // The guard or another sweep may have started it already.
        _ => docker.start_container(id, None).await.map(drop),
    }
}

/// Force-removes a container and its anonymous volumes. Errors are ignored.
///
/// Remove the containers of a network one at a time. If several leave at once, Docker 20.10 can miscount the network's
/// endpoints, and then refuses to remove the network until the engine restarts (moby/moby#43286).
pub(crate) async fn remove(docker: &Docker, id: &str) {
    let options = RemoveContainerOptions {
        force: true,
        v: true,
        link: false,
    };
    let _ = docker.remove_container(id, Some(options)).await;
}

/// Returns the harness's `uid:gid`. Containers run as this user, so that files have the same owner on both sides.
pub(crate) fn user() -> String {
    format!("{}:{}", nix::unistd::getuid(), nix::unistd::getgid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_docker_desktop_and_rootless() {
        let engine = |system: &str, option: &str| {
            remote_location(&SystemInfo {
                operating_system: Some(system.to_owned()),
                security_options: Some(vec!["name=seccomp,profile=default".to_owned(), option.to_owned()]),
                ..SystemInfo::default()
            })
        };
        assert_eq!(engine("Debian GNU/Linux 12 (bookworm)", "name=cgroupns"), None);
        assert!(
            engine("Debian GNU/Linux 12 (bookworm)", "name=rootless")
                .unwrap()
                .contains("rootless")
        );
        assert!(engine("Docker Desktop", "name=cgroupns").unwrap().contains("Desktop"));
    }
}
