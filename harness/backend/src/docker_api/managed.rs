//! Creates and removes the containers of a run through testcontainers.
//!
//! Several of its defaults do not suit a run:
//!
//! - It pulls a missing image, so the image is looked up first.
//! - It publishes all ports on the host's interfaces, and creates unlabelled networks. Both are avoided by editing the
//!   host configuration.
//! - Dropping a `ContainerAsync` blocks, panics outside a runtime and obeys `TESTCONTAINERS_COMMAND=keep`. Handles are
//!   therefore never dropped. A container that is not removed explicitly is removed by its labels.

use std::{
    collections::BTreeMap,
    mem::ManuallyDrop,
    sync::{Arc, Mutex},
};

use bollard::{
    Docker,
    models::{HostConfig, ImageInspect},
    query_parameters::InspectNetworkOptions,
};
use firedrill_core::base::lock;
use testcontainers::{
    ContainerAsync, ContainerRequest, CopyToContainer, ImageExt as _,
    core::{ImageSelection, WaitFor, client::docker_client_instance},
    runners::AsyncRunner as _,
};

use super::engine::{self, Owner, REQUEST_TIMEOUT, failed, on_own_thread};
use crate::BackendError;

/// A container that testcontainers created.
pub(crate) type Handle = Arc<ManuallyDrop<ContainerAsync<RunImage>>>;

/// The parts of a container request that only an image can set. It has no ready conditions, so that a node is watched
/// from its start, and no ports, which Docker refuses in another container's network namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunImage {
    name: String,
    tag: String,
    pub(crate) entrypoint: Option<String>,
    pub(crate) files: Vec<CopyToContainer>,
}

impl testcontainers::Image for RunImage {
    fn name(&self) -> &str {
        &self.name
    }

    fn image_selection(&self) -> ImageSelection {
        ImageSelection::Tag(self.tag.clone())
    }

    fn ready_conditions(&self) -> Vec<WaitFor> {
        Vec::new()
    }

    fn entrypoint(&self) -> Option<&str> {
        self.entrypoint.as_deref()
    }

    fn copy_to_sources(&self) -> impl IntoIterator<Item = &CopyToContainer> {
        &self.files
    }
}

/// An image on this machine.
#[derive(Clone, Debug)]
pub(crate) struct LocalImage {
    pub(crate) image: RunImage,
    /// The variables that it sets.
    pub(crate) env: Vec<(String, String)>,
}

impl LocalImage {
    fn new(name: &str, inspected: ImageInspect) -> Self {
        // testcontainers joins both parts with a colon. A name without one may be a short id, so use the full id.
        let id = inspected.id.unwrap_or_default();
        let (name, tag) = name.rsplit_once(':').or(id.split_once(':')).unwrap_or((name, "latest"));
        let env = inspected.config.and_then(|config| config.env).unwrap_or_default();
        let env = env.iter().filter_map(|pair| pair.split_once('='));
        Self {
            image: RunImage {
                name: name.to_owned(),
                tag: tag.to_owned(),
                ..RunImage::default()
            },
            env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }
}

/// The containers of one system, by their name within it.
#[derive(Clone, Debug)]
pub(crate) struct Containers {
    pub(crate) docker: Docker,
    pub(crate) owner: Owner,
    handles: Arc<Mutex<BTreeMap<String, Handle>>>,
    images: Arc<Mutex<BTreeMap<String, LocalImage>>>,
}

impl Containers {
    pub(crate) fn new(docker: Docker, owner: Owner) -> Self {
        Self {
            docker,
            owner,
            handles: Arc::default(),
            images: Arc::default(),
        }
    }

    /// Looks up an image, once per run.
    pub(crate) async fn image(&self, name: &str) -> Result<LocalImage, BackendError> {
        if let Some(known) = lock(&self.images).get(name) {
            return Ok(known.clone());
        }
        let inspected = engine::local_image(&self.docker, name).await?;
        let image = LocalImage::new(name, inspected.ok_or_else(|| engine::missing_image(name))?);
        lock(&self.images).insert(name.to_owned(), image.clone());
        Ok(image)
    }

    pub(crate) fn get(&self, name: &str) -> Option<Handle> {
        lock(&self.handles).get(name).cloned()
    }

    /// Creates and starts the container `name` for `node`, replacing an earlier one. `configure` runs after the
    /// request's own modifier and must select the network. `what` describes the action in errors.
    pub(crate) async fn create(
        &self,
        (name, node): (&str, &str),
        request: ContainerRequest<RunImage>,
        configure: impl Fn(&mut HostConfig) + Send + Sync + 'static,
        what: &str,
    ) -> Result<Handle, BackendError> {
        self.remove(name).await;
        let own_modifier = request.host_config_modifier().cloned();
        // An empty platform overrides `DOCKER_DEFAULT_PLATFORM`, which could cause a pull.
        let platform = request.platform().clone().unwrap_or_default();
        let request = request
            .with_container_name(self.owner.name(name))
            .with_labels(self.owner.labels(Some(node)))
            .with_platform(platform)
            .with_startup_timeout(REQUEST_TIMEOUT)
            .with_host_config_modifier(move |host| {
                if let Some(modify) = &own_modifier {
                    modify(host);
                }
                configure(host);
                host.publish_all_ports = Some(false);
            });
        let started = on_own_thread(async || request.start().await.map(ManuallyDrop::new)).await?;
        match started {
            Ok(container) => {
                let handle = Arc::new(container);
                lock(&self.handles).insert(name.to_owned(), Arc::clone(&handle));
                Ok(handle)
            }
            Err(error) => {
                // testcontainers removes the container only if it learned its id.
                engine::remove(&self.docker, &self.owner.name(name)).await;
                Err(failed(what)(error))
            }
        }
    }

    /// Removes the container `name`, if any. Errors are ignored, because teardown reports what is left.
    pub(crate) async fn remove(&self, name: &str) {
        let Some(handle) = lock(&self.handles).remove(name) else {
            return;
        };
        match Arc::try_unwrap(handle) {
            Ok(container) => drop(on_own_thread(async || ManuallyDrop::into_inner(container).rm().await).await),
            // A start is still waiting for it.
            Err(shared) => engine::remove(&self.docker, shared.id()).await,
        }
    }

    /// Removes all containers, one at a time for the reason given at [`engine::remove`].
    pub(crate) async fn remove_all(&self) {
        let names: Vec<String> = lock(&self.handles).keys().cloned().collect();
        for name in &names {
            self.remove(name).await;
        }
    }
}

/// Checks that testcontainers uses the engine that has `network`. Both follow `DOCKER_HOST`, but testcontainers ignores
/// Docker contexts, and may be built to read a file of properties.
pub(crate) async fn check_same_engine(network: &str) -> Result<(), BackendError> {
    let docker = docker_client_instance().await;
    let docker = docker.map_err(failed("configure testcontainers"))?;
    let found = docker.inspect_network(network, None::<InspectNetworkOptions>).await;
    found.map(drop).map_err(|error| {
        BackendError::Limit(format!(
            "testcontainers does not reach the Docker engine that firedrill uses ({error}); select the engine with \
             DOCKER_HOST instead of a Docker context, and remove `tc.host` from ~/.testcontainers.properties"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_names_the_inspected_image() {
        for (name, descriptor) in [
            ("redis:7", "redis:7"),
            ("registry:5000/redis", "registry:5000/redis"),
            ("redis@sha256:12ab", "redis@sha256:12ab"),
            ("redis", "sha256:86758a4d"),
            ("8675", "sha256:86758a4d"),
        ] {
            let inspected = ImageInspect {
                id: Some("sha256:86758a4d".to_owned()),
                ..ImageInspect::default()
            };
            let image = LocalImage::new(name, inspected).image;
            assert_eq!(ContainerRequest::from(image).descriptor(), descriptor);
        }
    }
}
