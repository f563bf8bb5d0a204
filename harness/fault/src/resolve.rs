//! Resolves a fault's targets against the current cluster state.

use std::collections::BTreeSet;

use firedrill_backend::LinkId;
use firedrill_core::{
    history::FaultScope,
    target::{self, NodeName, Observations, Target, Topology},
};
use rand_chacha::ChaCha8Rng;

use crate::{footprint::Footprint, shared_network::SystemStates, spec_error::SpecError};

/// The cluster state used to resolve a fault's targets.
#[derive(Debug)]
pub struct ResolveContext<'a> {
    /// The fault's ID within the run.
    pub id: &'a str,
    /// The system's nodes, zones and replica groups.
    pub topology: &'a Topology,
    /// The status reported by each node.
    pub statuses: &'a Observations,
    /// Nodes that are running.
    pub running: &'a BTreeSet<NodeName>,
    /// Links that are open.
    pub links: &'a [LinkId],
    /// Set if the fault names another system.
    pub others: Option<OtherSystems<'a>>,
    /// The fault's own random stream.
    pub rng: &'a mut ChaCha8Rng,
}

/// The systems that a fault between systems can name. Such a fault knows all nodes and links by their qualified names, such as
/// `n1.db`.
#[derive(Clone, Copy, Debug)]
pub struct OtherSystems<'a> {
    /// The name of the system that the fault belongs to.
    pub own: &'a str,
    /// The state of the others.
    pub states: &'a SystemStates,
}

impl ResolveContext<'_> {
    /// Returns the nodes that `target` currently selects.
    ///
    /// # Errors
    /// Fails if the target does not exist, or needs a leader and there is none.
    pub fn nodes(&mut self, target: &Target) -> Result<Vec<NodeName>, SpecError> {
        let (system, target) = match target {
            Target::System(it) => (Some(it.system.as_str()), &*it.nodes),
            own => (None, own),
        };
        let other = self
            .others
            .and_then(|it| it.states.get(system.filter(|name| *name != it.own)?));
        let (topology, statuses) = other.map_or((self.topology, self.statuses), |it| (&it.0, &it.1));
        let nodes = target::resolve(target, topology, statuses, self.rng)?;
        Ok(nodes.iter().map(|node| self.name_of(node, system)).collect())
    }

    /// Returns the name by which the fault knows a node of `system`, which defaults to its own.
    fn name_of(&self, node: &str, system: Option<&str>) -> NodeName {
        let qualify = |it: OtherSystems<'_>| target::qualified(node, system.unwrap_or(it.own));
        self.others.map_or_else(|| node.to_owned(), qualify)
    }

    /// Returns the nodes of `target`, plus the gateways if it is a zone. Used by process and network faults; data moves
    /// apply only to nodes.
    ///
    /// # Errors
    /// Same as [`ResolveContext::nodes`].
    pub fn nodes_and_gateways(&mut self, target: &Target) -> Result<Vec<NodeName>, SpecError> {
        let mut found = self.nodes(target)?;
        found.extend(target::gateways_of(target, self.topology));
        Ok(found)
    }

    /// Returns all nodes.
    #[must_use]
    pub fn all_nodes(&self) -> Vec<NodeName> {
        self.topology
            .nodes
            .iter()
            .map(|node| self.name_of(&node.name, None))
            .collect()
    }

    /// Returns the footprint of a fault on the running nodes and gateways of `target`, which affects clients only
    /// through them.
    ///
    /// # Errors
    /// Fails if none of them is running.
    pub fn on_running(&mut self, target: &Target) -> Result<Footprint, SpecError> {
        let named = self.nodes_and_gateways(target)?;
        Ok(Footprint {
            scope: FaultScope::Nodes,
            ..self.running_of(named)?
        })
    }

    /// Returns the footprint of a fault that makes the running ones of `named` unavailable.
    pub(crate) fn running_of(&self, named: Vec<NodeName>) -> Result<Footprint, SpecError> {
        let (running, not_running): (Vec<_>, Vec<_>) = named.into_iter().partition(|it| self.running.contains(it));
        if running.is_empty() {
            return Err(SpecError::NoMatch(format!(
                "none of {} is running",
                not_running.join(", ")
            )));
        }
        Ok(Footprint {
            affected: running.clone(),
            not_running,
            ..Footprint::of(running)
        })
    }

    /// Returns whether `node` reports a replica of `group`.
    pub(crate) fn has_replica(&self, node: &str, group: &str) -> bool {
        let status = self.statuses.get(node);
        status.is_some_and(|status| status.groups.iter().any(|it| it.group == group))
    }
}
