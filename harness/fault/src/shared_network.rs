//! What the fault engines of several systems on one network have in common.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use firedrill_backend::SharedBackend;
use firedrill_core::{
    base::lock,
    target::{self, Observations, SystemTarget, Topology},
};

use crate::{links::ActiveRules, nodes::Nodes};

/// The network of several systems. The faults of two of them can meet on one link, so they keep their rules together.
#[derive(Clone)]
pub struct SharedNetwork {
    pub(crate) backend: SharedBackend,
    pub(crate) rules: Arc<Mutex<ActiveRules>>,
    systems: Arc<Mutex<BTreeMap<String, Nodes>>>,
    pub(crate) applications: Arc<[Application]>,
}

/// A system with a load, and the systems that serve that load with it.
///
/// A fault says something about the application only if it meets the traffic of one of these systems. For example, cutting off a worker
/// that merely shares the application's database does not.
#[derive(Clone, Debug)]
pub struct Application {
    /// The name of the system with the load.
    pub name: String,
    /// The systems that it depends on, directly or through others.
    pub depends_on: Vec<String>,
}

impl Application {
    /// Returns whether the node with the qualified name `node` belongs to one of its systems.
    pub(crate) fn has_node(&self, node: &str) -> bool {
        target::split_qualified(node)
            .is_some_and(|(_, system)| system == self.name || self.depends_on.iter().any(|it| it == system))
    }
}

/// The members of a system and their statuses, by the system's name.
pub type SystemStates = BTreeMap<String, (Topology, Observations)>;

impl SharedNetwork {
    /// Creates the network of the systems on `backend`. Each joins with [`Engine::on_network`](crate::Engine::on_network).
    #[must_use]
    pub fn new(backend: SharedBackend, applications: Vec<Application>) -> Self {
        Self {
            backend,
            applications: applications.into(),
            rules: Arc::default(),
            systems: Arc::default(),
        }
    }

    /// Returns the backend of all its systems.
    #[must_use]
    pub const fn backend(&self) -> &SharedBackend {
        &self.backend
    }

    pub(crate) fn join(&self, nodes: &Nodes) {
        lock(&self.systems).insert(nodes.system.name().to_owned(), nodes.clone());
    }

    pub(crate) fn topologies(&self) -> BTreeMap<String, Topology> {
        let systems = lock(&self.systems);
        let topology = |(name, nodes): (&String, &Nodes)| (name.clone(), nodes.system.topology().clone());
        systems.iter().map(topology).collect()
    }

    /// Returns the state of the systems that `targets` name. It polls only those whose target depends on the nodes' roles.
    pub(crate) async fn states(&self, targets: &[&SystemTarget]) -> SystemStates {
        let (systems, mut states) = (lock(&self.systems).clone(), SystemStates::new());
        for (name, nodes) in systems {
            let needs_roles = |it: &&SystemTarget| it.system == name && target::needs_observation(&it.nodes);
            let statuses = match targets.iter().any(needs_roles) {
                true => nodes.observe().await,
                false => Observations::new(),
            };
            states.insert(name, (nodes.system.current_topology(), statuses));
        }
        states
    }
}
