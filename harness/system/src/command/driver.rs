//! Connects an external system to its driver.

use std::{path::Path, sync::Arc, time::Duration};

use firedrill_backend::{Backend, START_TIMEOUT};
use firedrill_workload::{
    LoadSpec,
    client::{OpClient, SUBSCRIBE_TIMEOUT},
};

use super::{
    Command,
    layout::{ALL_CLIENTS, CLIENT},
};
use crate::{
    CommandSpec, DriverNetwork, GuaranteeEntry, SystemError,
    driver::{Access, ClientSettings, Driver, DriverNode, conformance::refusing_nodes},
};

/// The driver's output, in the system's directory.
const LOG: &str = "driver.log";
/// Its /etc/hosts on the nodes' network, in the same directory.
const HOSTS: &str = "driver.hosts";

fn access(spec: &CommandSpec) -> Access {
    Access {
        tls: spec.tls.clone(),
        credentials: spec.credentials.clone(),
        shards: spec.shards,
    }
}

/// Starts the driver of `spec` without any node, so that it can be asked for its features. Its output goes to the file
/// `log`. Returns `None` if the system has no driver.
///
/// # Errors
/// Fails as [`Driver::start`] does.
pub async fn start_driver_alone(spec: &CommandSpec, log: &Path) -> Result<Option<Driver>, SystemError> {
    let Some(command) = &spec.driver else { return Ok(None) };
    let (_socket, nodes) = refusing_nodes(spec.nodes.keys(), &spec.port_names()).map_err(SystemError::other)?;
    Ok(Some(Driver::start(command, nodes, log, &access(spec), None).await?))
}

impl Command {
    /// Starts the driver, if the system has one. The system must be laid out.
    pub(super) async fn start_driver(&mut self, backend: &dyn Backend, dir: &Path) -> Result<(), SystemError> {
        let Some(command) = &self.spec.driver else {
            return Ok(());
        };
        let layout = self.layout_state()?;
        let mut namespace = None;
        if self.spec.driver_network == Some(DriverNetwork::Nodes) {
            let unsupported = || SystemError::Invalid("`driver_network: nodes` needs namespaces".to_owned());
            let found = backend.network()?.client_namespace(ALL_CLIENTS, &dir.join(HOSTS))?;
            namespace = Some(found.ok_or_else(unsupported)?);
        }
        let mut nodes = Vec::new();
        for name in self.topology.nodes.iter().map(|node| &node.name) {
            let (Some(link), Some(laid_out)) = (layout.client_links.get(name), layout.nodes.get(name)) else {
                continue;
            };
            let mut direct = vec![(CLIENT.to_owned(), laid_out.client_listen)];
            let mut node = DriverNode {
                name: name.clone(),
                address: namespace
                    .as_ref()
                    .map_or(*link, |_| laid_out.client_address)
                    .to_string(),
                direct: [].into(),
                advertised: [(CLIENT.to_owned(), laid_out.client_address.to_string())].into(),
            };
            for (port, (listen, advertised)) in laid_out.ports.iter().filter(|(port, _)| *port != CLIENT) {
                direct.push((port.clone(), backend.network()?.expose(name, *listen).await?));
                node.advertised.insert(port.clone(), advertised.to_string());
            }
            for (port, address) in direct {
                if let Some(namespace) = &mut namespace {
                    namespace.forward(address).await.map_err(SystemError::other)?;
                }
                node.direct.insert(port, address.to_string());
            }
            nodes.push(node);
        }
        let access = access(&self.spec);
        let mut driver = Driver::start(command, nodes, &dir.join(LOG), &access, namespace).await?;
        if let Some(count) = self.spec.generators {
            for remote in backend.orchestrator()?.start_drivers(command, count.into()).await? {
                driver.add_remote(remote, &access).await?;
            }
        }
        if !driver.reports_status() {
            self.topology.groups.clear();
        }
        self.driver = Some(Arc::new(driver));
        Ok(())
    }

    /// Returns the client that sends `loads` through the driver, if there is one.
    pub(super) fn driver_client(&self, loads: &[LoadSpec]) -> Option<Arc<dyn OpClient>> {
        let timeout_ms = loads.iter().map(|load| load.op_timeout_ms).max();
        let set_up_timeout = self.lifecycle.start_timeout_ms.map(Duration::from_millis);
        Some(self.driver.as_ref()?.client(ClientSettings {
            timeout: Duration::from_millis(timeout_ms.unwrap_or_default()),
            set_up_timeout: set_up_timeout.unwrap_or(START_TIMEOUT),
            subscribe_timeout: set_up_timeout.unwrap_or(SUBSCRIBE_TIMEOUT),
            guarantee: GuaranteeEntry::resolve(self.spec.guarantee.as_deref()),
        }))
    }
}
