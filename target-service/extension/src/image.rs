//! The chat service as a testcontainers image.

use std::borrow::Cow;

use firedrill::testcontainers::{
    CopyToContainer, Image,
    core::{ContainerPort, ImageSelection, WaitFor},
};

use crate::system::{CLIENT_PORT, SHARDS};

const CONFIG: &str = "/etc/firedrill/node.toml";

/// A node of the chat service in a container of `firedrill:local`, which `docker/image.sh` builds. The default is a
/// cluster of one node, with ID 1.
///
/// It is ready once it accepts calls. Until it has elected itself, it refuses writes with a retryable error. Use
/// [`ImageExt`](firedrill::testcontainers::ImageExt) to change the image's name or tag.
#[derive(Clone, Debug)]
pub struct ChatNode {
    config: CopyToContainer,
}

impl ChatNode {
    /// The port for clients and admin calls: gRPC without TLS or authentication.
    pub const PORT: ContainerPort = ContainerPort::Tcp(CLIENT_PORT);

    /// Creates a node from the text of its configuration file. Its `client_listen` must be `0.0.0.0:7420`, and its
    /// `data_dir` below `/data`.
    pub fn from_config(toml: impl Into<String>) -> Self {
        Self {
            config: CopyToContainer::new(toml.into().into_bytes(), CONFIG),
        }
    }
}

impl Default for ChatNode {
    fn default() -> Self {
        Self::from_config(format!(
            r#"node = 1
shards = {SHARDS}
data_dir = "/data/node"
client_listen = "0.0.0.0:{CLIENT_PORT}"
peer_listen = "127.0.0.1:7421"
peers = {{ 1 = "127.0.0.1:7421" }}
"#
        ))
    }
}

impl Image for ChatNode {
    fn name(&self) -> &'static str {
        "firedrill"
    }

    fn image_selection(&self) -> ImageSelection {
        ImageSelection::from_tag("local")
    }

    fn ready_conditions(&self) -> Vec<WaitFor> {
        vec![WaitFor::message_on_stdout("ready client=")]
    }

    fn copy_to_sources(&self) -> impl IntoIterator<Item = &CopyToContainer> {
        [&self.config]
    }

    fn cmd(&self) -> impl IntoIterator<Item = impl Into<Cow<'_, str>>> {
        ["target-service", "--config", CONFIG, "--bootstrap"]
    }

    fn expose_ports(&self) -> &[ContainerPort] {
        &[Self::PORT]
    }
}
