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
    dependents: Arc<BTreeMap<String, Vec<String>>>,
}

/// The members of a system and their statuses, by the system's name.
pub type SystemStates = BTreeMap<String, (Topology, Observations)>;

impl SharedNetwork {
    /// Creates the network of the systems on `backend`. Each joins with [`Engine::on_network`](crate::Engine::on_network).
    ///
    /// `dependents` lists, for each system, the other systems whose use of it the run measures. A fault on the system's clients must
    /// reach each of those. For example, cutting off an idle worker says nothing about the application beside it.
    #[must_use]
    pub fn new(backend: SharedBackend, dependents: BTreeMap<String, Vec<String>>) -> Self {
        Self {
            backend,
            dependents: Arc::new(dependents),
            rules: Arc::default(),
            systems: Arc::default(),
        }
    }

    /// Returns the backend of all its systems.
    #[must_use]
    pub const fn backend(&self) -> &SharedBackend {
        &self.backend
    }

    /// Returns the systems that a fault on the clients of `system` must reach.
    pub(crate) fn dependents(&self, system: &str) -> &[String] {
        self.dependents.get(system).map_or(&[], Vec::as_slice)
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
