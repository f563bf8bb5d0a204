//! Builds clusters whose nodes come from testcontainers: images that firedrill starts, or containers that the test runs.

use std::fmt::Debug;

use firedrill_backend::ContainerTemplate;
use serde_json::{Value, json};

use super::{Builder, Cluster, builder::set, container_nodes::CLIENT};
use crate::testcontainers::{ContainerAsync, ContainerRequest, Image};

impl Cluster {
    /// Returns a builder for nodes that each run a testcontainers [`Image`] or [`ContainerRequest`]. Defaults to three
    /// nodes. A missing image is pulled.
    ///
    /// The load goes to the request's first exposed port, or else to the only one in the image's Dockerfile;
    /// [`Builder::listens`] selects another. Further exposed ports are named like `port-9090`.
    ///
    /// A node keeps its container, and thus its data, across restarts. The image's ready conditions and commands apply
    /// to the first start. After them, and after each restart, the node is ready once its client port accepts
    /// connections, unless another check is set.
    ///
    /// [`Builder::start`] rejects settings that nodes cannot have, such as networks and mapped ports. Log consumers
    /// are not called, because testcontainers does not reveal them; the output is in the run's `logs` directory.
    pub fn containers<I: Image + Debug + 'static>(image: impl Into<ContainerRequest<I>>) -> Builder {
        let request = image.into();
        let mut builder = Builder::image(&request.descriptor()).ready_tcp(CLIENT);
        if let Some(timeout) = request.startup_timeout() {
            builder = builder.start_timeout(timeout);
        }
        builder.containers.template = Some(ContainerTemplate::new(request));
        builder
    }

    /// Returns a builder for a cluster of running containers, with `container` as its first node. See
    /// [`Builder::attach`].
    pub fn attach<I: Image>(node: &str, container: &ContainerAsync<I>, port: impl Into<Option<u16>>) -> Builder {
        let mut builder = Builder::image("").backend("existing").ready_tcp(CLIENT);
        builder.system.remove("image");
        builder.attach(node, container, port)
    }
}

impl Builder {
    /// Adds a running container as the node named `node`, to a cluster from [`Cluster::attach`]. `port` is the port in
    /// the container that receives load, or `None` if the node gets no load and needs no address.
    ///
    /// The test keeps the container and must drop it after the cluster, which heals its faults. Its host ports change
    /// when it restarts; [`Cluster::addresses`] do not.
    pub fn attach<I: Image>(mut self, node: &str, container: &ContainerAsync<I>, port: impl Into<Option<u16>>) -> Self {
        self.containers.ids.insert(node.to_owned(), container.id().to_owned());
        self.system.entry("attach").or_insert_with(|| json!({}));
        if let Some(port) = port.into() {
            set(&mut self.system, "attach", node, port.into());
        }
        // A repeated name stays in the list, so that validation reports it.
        let nodes = self.system.get("nodes").and_then(Value::as_array);
        let nodes: Vec<Value> = nodes.into_iter().flatten().cloned().chain([node.into()]).collect();
        self.field("nodes", nodes)
    }
}
