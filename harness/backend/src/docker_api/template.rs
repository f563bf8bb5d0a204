//! A testcontainers request as the template for the containers of a system's nodes.
//!
//! The request cannot be started as it is: it describes one container and exposes ports, whereas each node joins the
//! network namespace that holds its addresses. Its settings are therefore copied into a request per node.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use bollard::models::ImageInspect;
use testcontainers::{
    ContainerRequest, GenericImage, Image, ImageExt as _, TestcontainersError,
    core::{ContainerPort, ContainerState, ExecCommand, WaitFor, error::WaitContainerError},
    runners::AsyncRunner as _,
};

use super::{
    engine::{self, REQUEST_TIMEOUT, failed, on_own_thread},
    error::Requirement,
    image,
    managed::{Handle, RunImage},
    template_rules::{self, UnsupportedSetting},
};
use crate::BackendError;

/// Timeout for pulling one image.
const PULL_TIMEOUT: Duration = Duration::from_secs(600);

/// The settings of a testcontainers request, for any number of nodes. Only clones are equal.
#[derive(Clone)]
pub struct ContainerTemplate(Arc<dyn Source>);

/// A `ContainerRequest` of any image.
#[async_trait]
trait Source: Send + Sync {
    fn descriptor(&self) -> String;
    fn declared_ports(&self) -> &[ContainerPort];
    fn check(&self, nodes: usize) -> Result<(), UnsupportedSetting>;
    fn copy(&self, image: RunImage) -> ContainerRequest<RunImage>;
    fn conditions(&self) -> Vec<WaitFor>;
    fn before_ready(&self, state: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError>;
    async fn after_ready(&self, state: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError>;
}

/// Why the ready conditions or commands of an image failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error(
        "its image needs the host port of {0}, but nodes publish no ports; start the container in the test and use \
         `Cluster::attach`"
    )]
    HostPort(ContainerPort),
    // The source would repeat the whole log.
    #[error("its output ended before the message that its image waits for")]
    NoMessage,
    #[error("a ready condition or command of its image failed: {0}")]
    Other(#[source] Box<TestcontainersError>),
}

impl From<TestcontainersError> for InitError {
    fn from(error: TestcontainersError) -> Self {
        match error {
            TestcontainersError::PortNotExposed { port, .. } => Self::HostPort(port),
            TestcontainersError::WaitContainer(WaitContainerError::WaitLog(_)) => Self::NoMessage,
            other => Self::Other(other.into()),
        }
    }
}

impl ContainerTemplate {
    /// Creates a template from a request.
    pub fn new<I: Image + fmt::Debug + 'static>(request: ContainerRequest<I>) -> Self {
        Self(Arc::new(request))
    }

    /// Checks that every setting can be honoured for this many nodes.
    ///
    /// # Errors
    /// Returns the first setting that cannot.
    pub fn check(&self, nodes: usize) -> Result<(), UnsupportedSetting> {
        self.0.check(nodes)
    }

    /// Returns the ports that the request exposes, in its order.
    #[must_use]
    pub fn declared_ports(&self) -> Vec<u16> {
        self.0.declared_ports().iter().map(|port| port.as_u16()).collect()
    }

    /// Pulls the image and the base image if they are missing. Returns the TCP ports that the image's Dockerfile
    /// exposes, in ascending order. Works under any async runtime.
    ///
    /// # Errors
    /// Fails if Docker is unreachable or an image cannot be pulled.
    pub async fn fetch(&self) -> Result<Vec<u16>, BackendError> {
        let (name, platform) = (
            self.0.descriptor(),
            self.request(RunImage::default()).platform().clone(),
        );
        let inspected = on_own_thread(async move || {
            let inspected = fetch(&name, platform).await?;
            fetch(&image::base(), None).await.map(|_| inspected)
        });
        let exposed = inspected.await??.config.and_then(|config| config.exposed_ports);
        let exposed = exposed.iter().flatten().filter_map(|port| match port.parse() {
            Ok(ContainerPort::Tcp(port)) => Some(port),
            _ => None,
        });
        let mut ports: Vec<u16> = exposed.collect();
        ports.sort_unstable();
        Ok(ports)
    }

    /// Returns the variables that it sets.
    pub(crate) fn env(&self) -> Vec<(String, String)> {
        let request = self.request(RunImage::default());
        request
            .env_vars()
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    /// Returns a request for `image` with the template's settings.
    pub(crate) fn request(&self, image: RunImage) -> ContainerRequest<RunImage> {
        self.0.copy(image)
    }

    /// Runs the image's commands and waits for its ready conditions, in the order that testcontainers uses.
    pub(crate) async fn initialise(&self, container: &Handle) -> Result<(), InitError> {
        for command in self.0.before_ready(ContainerState::from_container(container).await?)? {
            container.exec(command).await?;
        }
        let conditions = self.0.conditions();
        if !conditions.is_empty() {
            // Only a command can wait for conditions on a running container. Its result does not matter.
            let wait = ExecCommand::new(["true"]).with_container_ready_conditions(conditions);
            container.exec(wait).await?;
        }
        let state = ContainerState::from_container(container).await?;
        for command in self.0.after_ready(state).await? {
            container.exec(command).await?;
        }
        Ok(())
    }
}

async fn fetch(name: &str, platform: Option<String>) -> Result<ImageInspect, BackendError> {
    let docker = engine::connect(REQUEST_TIMEOUT).await;
    let docker = docker.map_err(|error| Requirement::Engine(error.into()))?;
    if let Some(inspected) = engine::local_image(&docker, name).await? {
        return Ok(inspected);
    }
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let request = GenericImage::new(repository, tag).with_platform(platform.unwrap_or_default());
    let what = format!("pull the image {name}");
    let pulled = tokio::time::timeout(PULL_TIMEOUT, request.pull_image()).await;
    drop(pulled.map_err(failed(&*what))?.map_err(failed(what))?);
    let inspected = engine::local_image(&docker, name).await?;
    Ok(inspected.ok_or_else(|| engine::missing_image(name))?)
}

#[async_trait]
impl<I: Image + fmt::Debug> Source for ContainerRequest<I> {
    fn descriptor(&self) -> String {
        Self::descriptor(self)
    }

    fn declared_ports(&self) -> &[ContainerPort] {
        self.expose_ports()
    }

    fn check(&self, nodes: usize) -> Result<(), UnsupportedSetting> {
        template_rules::check(self, nodes)
    }

    fn copy(&self, mut image: RunImage) -> ContainerRequest<RunImage> {
        image.entrypoint = self.entrypoint().map(str::to_owned);
        image.files = self.copy_to_sources().cloned().collect();
        let mut copy = image
            .with_cmd(self.cmd())
            .with_labels(self.labels())
            .with_privileged(self.privileged())
            .with_readonly_rootfs(self.readonly_rootfs());
        macro_rules! copy_each {
            ($($setter:ident: $values:expr,)*) => { $(copy = $values.into_iter().fold(copy, |it, value| it.$setter(value));)* };
        }
        copy_each! {
            with_mount: self.mounts().cloned(),
            with_cap_add: self.cap_add().into_iter().flatten(),
            with_cap_drop: self.cap_drop().into_iter().flatten(),
            with_security_opt: self.security_opts().into_iter().flatten(),
            with_platform: self.platform().as_ref(),
            with_cgroupns_mode: self.cgroupns_mode(),
            with_userns_mode: self.userns_mode(),
            with_shm_size: self.shm_size(),
            with_working_dir: self.working_dir(),
            with_user: self.user(),
            with_health_check: self.health_check().cloned(),
            with_open_stdin: self.open_stdin(),
        }
        if let Some(modify) = self.host_config_modifier().cloned() {
            copy = copy.with_host_config_modifier(move |host| modify(host));
        }
        let variables = self.env_vars();
        variables.fold(copy, |copy, (name, value)| copy.with_env_var(name, value))
    }

    fn conditions(&self) -> Vec<WaitFor> {
        self.ready_conditions()
    }

    fn before_ready(&self, state: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError> {
        self.image().exec_before_ready(state)
    }

    async fn after_ready(&self, state: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError> {
        // It calls `exec_after_start`, unless the image overrides it.
        self.image().exec_after_start_async(state).await
    }
}

/// Shows only the image, because variables may hold secrets.
impl fmt::Debug for ContainerTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ContainerTemplate").field(&self.0.descriptor()).finish()
    }
}

impl PartialEq for ContainerTemplate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ContainerTemplate {}
