//! A system without processes, whose behaviour is all in its client.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use async_trait::async_trait;
use firedrill::{
    backend::{Backend, Capability, NodeSpec},
    base::RunClock,
    controller::{Controller, RunOutcome, StartRequest},
    history::NodeStatus,
    system::{System, SystemError, SystemSpec, WorkloadContext},
    target::Topology,
    workload::{LoadSpec, Workload, WorkloadError, client::OpClient, items::ItemConfig},
};
use serde::de::DeserializeOwned;

/// The settings of such a system.
pub(crate) trait Model: DeserializeOwned + Send + Sync + 'static {
    const KIND: &'static str;

    fn client(&self, clock: RunClock) -> Arc<dyn OpClient>;

    fn workload(config: ItemConfig) -> Result<Box<dyn Workload>, WorkloadError>;

    fn capabilities() -> Vec<Capability> {
        Vec::new()
    }

    fn topology(&self) -> Topology {
        Topology::default()
    }

    fn status(&self, _node: &str) -> Option<NodeStatus> {
        None
    }
}

pub(crate) struct InMemory<M> {
    pub(crate) model: M,
    name: String,
    topology: Topology,
}

impl<M: Model> InMemory<M> {
    pub(crate) fn boxed(spec: &SystemSpec) -> Box<dyn System> {
        let model: M = spec.kind.settings().expect("the plan has them");
        let (name, topology) = (spec.name.clone(), model.topology());
        Box::new(Self { model, name, topology })
    }
}

#[async_trait]
impl<M: Model> System for InMemory<M> {
    fn name(&self) -> &str {
        &self.name
    }

    fn kind(&self) -> &'static str {
        M::KIND
    }

    fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The nodes are no processes, so the controller has none to start.
    fn current_topology(&self) -> Topology {
        Topology::default()
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        self.model.status(node)
    }

    async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
        Ok(())
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        Err(SystemError::Invalid(format!("{node} is not a process")))
    }

    fn extra_capabilities(&self) -> Vec<Capability> {
        M::capabilities()
    }

    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        Ok(M::workload(ItemConfig {
            system: self.name.clone(),
            number: context.number,
            loads: loads.to_vec(),
            client: self.model.client(context.clock),
            labels: BTreeMap::new(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        })?)
    }
}

pub(crate) async fn run_scenario(yaml: String, dir: &Path) -> RunOutcome {
    let controller = Controller::new();
    let started = controller.start(StartRequest {
        yaml,
        backend: "memory".to_owned(),
        dir: Some(dir.join("run")),
        ..StartRequest::default()
    });
    let id = started.unwrap_or_else(|error| panic!("{error}")).id;
    controller.feed(&id).unwrap().outcome().await
}
