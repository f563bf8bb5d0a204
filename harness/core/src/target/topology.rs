//! The topology of a system: its nodes, replica groups and gateways.

use std::collections::{BTreeMap, BTreeSet};

use super::{NodeName, TargetError, group_of};

/// The members of a system, known before it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The nodes, in numeric order of their names.
    pub nodes: Vec<TopologyNode>,
    /// For each replica group, such as `shard:0`, the nodes that may hold it.
    pub groups: BTreeMap<String, BTreeSet<NodeName>>,
    /// The gateways in front of the nodes, if any.
    pub gateways: Vec<TopologyNode>,
    /// The members of the placement group, if any. They cannot be removed permanently.
    pub placement_members: BTreeSet<NodeName>,
    /// The releases that nodes can run, if the system has several.
    pub releases: Vec<String>,
    /// Set if the nodes are external programs, whose admin operations the harness runs with an operator's commands.
    pub external: Option<ExternalNodes>,
}

/// The state of an external system's nodes that the harness decides, and the nodes do not report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalNodes {
    /// The spares that have not been added.
    pub spares: BTreeSet<NodeName>,
    /// The release on which each node is started.
    pub releases: BTreeMap<NodeName, String>,
}

/// A node or gateway in a topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopologyNode {
    /// Its name.
    pub name: NodeName,
    /// Its zone, or empty if the system has no zones.
    pub zone: String,
}

impl Topology {
    pub(super) fn names(&self) -> Vec<NodeName> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    pub(super) fn node(&self, name: &str) -> Result<NodeName, TargetError> {
        self.nodes
            .iter()
            .find(|node| node.name == name)
            .map(|node| node.name.clone())
            .ok_or_else(|| TargetError::UnknownNode {
                name: name.to_owned(),
                known: self.names().join(", "),
            })
    }

    pub(super) fn gateway(&self, name: &str) -> Result<NodeName, TargetError> {
        let found = self.gateways.iter().find(|it| it.name == name);
        found.map(|it| it.name.clone()).ok_or_else(|| {
            let known: Vec<&str> = self.gateways.iter().map(|it| it.name.as_str()).collect();
            TargetError::UnknownGateway {
                name: name.to_owned(),
                known: if known.is_empty() {
                    "none".to_owned()
                } else {
                    known.join(", ")
                },
            }
        })
    }

    pub(super) fn holders(&self, shard: u32) -> Result<&BTreeSet<NodeName>, TargetError> {
        self.groups
            .get(&group_of(shard))
            .ok_or_else(|| TargetError::UnknownShard {
                shard,
                known: self.groups.keys().cloned().collect::<Vec<_>>().join(", "),
            })
    }
}
