//! `firedrill serve` as a testcontainers image.

use std::borrow::Cow;

use crate::testcontainers::{
    CopyToContainer, Image,
    core::{ContainerPort, ImageSelection, WaitFor},
};

/// The option that names each credential, and its path in the container.
const FILES: [(&str, &str); 3] = [
    ("--token-file", "/etc/firedrill/token"),
    ("--tls-cert", "/etc/firedrill/cert.pem"),
    ("--tls-key", "/etc/firedrill/key.pem"),
];

/// A controller in a container of `firedrill:local`, which `docker/image.sh` builds. It runs a scenario's nodes inside
/// that container, and writes its runs below `/data/runs`.
///
/// Use [`ImageExt`](crate::testcontainers::ImageExt) to change the image's name or tag.
#[derive(Clone)]
pub struct ControllerImage {
    files: Vec<CopyToContainer>,
    options: Vec<String>,
}

impl ControllerImage {
    /// The port of the gRPC API, which uses TLS.
    pub const PORT: ContainerPort = ContainerPort::Tcp(7700);

    /// Creates a controller that requires the bearer `token`. The certificate chain and its key are PEM. The
    /// certificate must be valid for the host that clients connect to, usually `localhost`.
    pub fn new(token: impl Into<Vec<u8>>, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        let contents = [token.into(), certificate.into(), key.into()];
        let files = contents.into_iter().zip(FILES);
        Self {
            files: files
                .map(|(data, (_, path))| CopyToContainer::new(data, path))
                .collect(),
            options: Vec::new(),
        }
    }

    /// Adds options of `firedrill serve`, such as `["--allow-program", "etcd"]`.
    #[must_use]
    pub fn with_options(mut self, options: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.options.extend(options.into_iter().map(Into::into));
        self
    }
}

/// Omits the credentials.
impl std::fmt::Debug for ControllerImage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ControllerImage")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl Image for ControllerImage {
    fn name(&self) -> &'static str {
        "firedrill"
    }

    fn image_selection(&self) -> ImageSelection {
        ImageSelection::from_tag("local")
    }

    fn ready_conditions(&self) -> Vec<WaitFor> {
        vec![WaitFor::message_on_stdout("listening ")]
    }

    fn env_vars(&self) -> impl IntoIterator<Item = (impl Into<Cow<'_, str>>, impl Into<Cow<'_, str>>)> {
        // The image's user has no home directory.
        [("FIREDRILL_STATE_DIR", "/data/state")]
    }

    fn copy_to_sources(&self) -> impl IntoIterator<Item = &CopyToContainer> {
        &self.files
    }

    fn cmd(&self) -> impl IntoIterator<Item = impl Into<Cow<'_, str>>> {
        let listen = format!("--listen=0.0.0.0:{}", Self::PORT.as_u16());
        let files = FILES.map(|(option, path)| format!("{option}={path}"));
        let serve = ["firedrill".to_owned(), "serve".to_owned(), listen];
        serve.into_iter().chain(files).chain(self.options.clone())
    }

    fn expose_ports(&self) -> &[ContainerPort] {
        &[Self::PORT]
    }
}
