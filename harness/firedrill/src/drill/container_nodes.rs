//! Clusters whose nodes come from testcontainers: images that firedrill starts, or containers that the test runs.

use std::{collections::BTreeMap, fmt::Debug};

use firedrill_backend::ContainerTemplate;
use firedrill_system::SystemKind;
use serde_json::{Value, json};

use super::{Builder, Cluster, Error, Result, builder::set};
use crate::{
    plan::Plan,
    testcontainers::{ContainerAsync, ContainerRequest, Image},
};

/// The port that receives the load.
const CLIENT: &str = "client";

/// What a builder knows about its containers and a scenario cannot express.
#[derive(Clone, Debug, Default)]
pub(super) struct ContainerNodes {
    template: Option<ContainerTemplate>,
    /// The ids of running containers, by node.
    ids: BTreeMap<String, String>,
}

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

    /// Fetches the template's image and adds its ports to the system. Returns what must be added to the plan.
    pub(super) async fn resolve_containers(&mut self) -> Result<ContainerNodes> {
        let containers = std::mem::take(&mut self.containers);
        if let Some(template) = &containers.template {
            let built_in = template.fetch().await;
            let built_in = built_in.map_err(|error| Error::Missing(error.to_string()))?;
            self.add_ports(&template.declared_ports(), &built_in)?;
        }
        Ok(containers)
    }

    /// Names the ports that a request declares and those in its Dockerfile, unless they have a name.
    fn add_ports(&mut self, declared: &[u16], built_in: &[u16]) -> Result {
        let listens = self.system.get("listens").and_then(Value::as_object);
        let mut listens = listens.cloned().unwrap_or_default();
        if !listens.contains_key(CLIENT) {
            let (([port, ..], _) | ([], [port])) = (declared, built_in) else {
                return Err(Error::Invalid(format!(
                    "the port for the load is unknown, as the image exposes the TCP ports {built_in:?}; set it with \
                     `.listens(\"client\", PORT)`"
                )));
            };
            listens.insert(CLIENT.to_owned(), json!(port));
        }
        for port in declared.iter().chain(built_in) {
            if listens.values().all(|named| named != port) {
                listens.insert(format!("port-{port}"), json!(port));
            }
        }
        if let Some(ports) = self.system.entry("ports").or_insert_with(|| json!([])).as_array_mut() {
            let new: Vec<Value> = listens
                .keys()
                .map(|name| json!(name))
                .filter(|it| !ports.contains(it))
                .collect();
            ports.extend(new);
        }
        self.system.insert("listens".to_owned(), listens.into());
        Ok(())
    }
}

impl ContainerNodes {
    /// Adds the template or the container ids to the system of `plan`.
    pub(super) fn add_to(self, plan: &mut Plan) -> Result {
        let Some(SystemKind::Command(system)) = plan.systems.first_mut().map(|system| &mut system.kind) else {
            return Ok(());
        };
        if let Some(template) = &self.template {
            let checked = template.check(system.nodes.len());
            checked.map_err(|error| Error::Invalid(error.to_string()))?;
            if !system.command.is_empty() {
                let message = "`command` would replace the command of the testcontainers image; use `with_cmd`, and \
                               pass placeholders with `Builder::env`";
                return Err(Error::Invalid(message.to_owned()));
            }
        }
        // A node without an id would be looked up by name, among containers that the test does not own.
        if !self.ids.is_empty() && !self.ids.keys().eq(system.nodes.keys()) {
            let message = "the attached containers are the nodes; remove the call to `nodes`";
            return Err(Error::Invalid(message.to_owned()));
        }
        for (node, id) in &self.ids {
            if let Some((other, _)) = self.ids.iter().find(|other| other.0 != node && other.1 == id) {
                return Err(Error::Invalid(format!(
                    "the nodes `{node}` and `{other}` are the same container; attach it once"
                )));
            }
        }
        (system.template, system.container_ids) = (self.template, self.ids);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listens(mut builder: Builder, declared: &[u16], built_in: &[u16]) -> Result<Value> {
        builder.add_ports(declared, built_in)?;
        Ok(builder.system["listens"].clone())
    }

    #[test]
    fn load_goes_to_the_chosen_or_first_declared_or_only_port() {
        let image = || Builder::image("store:1");
        let both = json!({ "client": 90, "port-80": 80 });
        assert_eq!(listens(image().listens(CLIENT, 90), &[80, 90], &[]).unwrap(), both);
        assert_eq!(listens(image(), &[90], &[80, 90]).unwrap(), both);
        assert_eq!(listens(image(), &[], &[80]).unwrap(), json!({ "client": 80 }));
        for built_in in [&[][..], &[80, 90]] {
            let error = listens(image(), &[], built_in).unwrap_err();
            assert!(error.to_string().contains(".listens("), "{error}");
        }
    }
}
