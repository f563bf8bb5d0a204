//! `partition`: blocks traffic between parts of the system.

use std::collections::BTreeMap;

use firedrill_backend::Endpoint;

use super::rules::SetRules;
use crate::prelude::*;

/// A network partition. Set exactly one of `groups`, `from` with `to`, and `all_nodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Partition {
    /// Nodes in different groups cannot reach each other. Nodes in no group are unaffected. A node that matches two
    /// targets belongs to the first. On the client plane, clients are in the first group.
    pub groups: Option<Vec<Target>>,
    /// Senders of a one-way partition. Their traffic to `to` is blocked, and the reverse direction stays open.
    pub from: Option<Target>,
    /// Receivers of a one-way partition. Traffic from `from` to them is blocked.
    pub to: Option<Target>,
    /// Cuts every node off from every other. On the client plane, cuts clients off from every node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_nodes: bool,
    /// Network plane to affect.
    #[serde(default)]
    pub plane: Plane,
    /// Answers blocked packets with a TCP reset or ICMP "port unreachable", so that senders fail at once instead of
    /// timing out. Only between nodes in their own namespaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reject: bool,
}

/// The validated shape of a partition.
#[derive(Clone, Copy, Debug)]
enum PartitionShape<'a> {
    /// Groups that cannot reach each other.
    Groups(&'a [Target]),
    /// Traffic from the first target to the second is blocked.
    OneWay(&'a Target, &'a Target),
    /// Every node is isolated.
    AllNodes,
}

impl Partition {
    /// Returns the rules that cut the links.
    pub(super) fn cut(&self, context: &mut ResolveContext<'_>) -> Result<(SetRules, Footprint), SpecError> {
        let rule = LinkRule {
            reject: self.reject,
            ..LinkRule::CUT
        };
        let ((rules, footprint), affected) = match self.shape()? {
            PartitionShape::Groups(targets) => {
                let groups: Result<Vec<_>, _> = targets.iter().map(|it| context.nodes_and_gateways(it)).collect();
                let sides = Sides::of(&groups?);
                let is_cut = |from: &Endpoint, to: &Endpoint| {
                    sides
                        .of_endpoint(from)
                        .zip(sides.of_endpoint(to))
                        .is_some_and(|(from, to)| from != to)
                };
                (context.rules(self.plane, rule, is_cut)?, sides.affected(self.plane))
            }
            PartitionShape::OneWay(from, to) => {
                let (from, to) = (context.nodes_and_gateways(from)?, context.nodes_and_gateways(to)?);
                let is_in =
                    |end: &Endpoint, names: &[NodeName]| matches!(end, Endpoint::Node(it) if names.contains(it));
                let is_cut = |sender: &Endpoint, receiver: &Endpoint| is_in(sender, &from) && is_in(receiver, &to);
                (context.rules(self.plane, rule, is_cut)?, from)
            }
            PartitionShape::AllNodes => (context.rules(self.plane, rule, |_, _| true)?, context.all_nodes()),
        };
        Ok((rules, Footprint { affected, ..footprint }))
    }

    /// Returns the shape of the partition.
    ///
    /// # Errors
    /// Fails unless exactly one shape is specified and it is valid.
    fn shape(&self) -> Result<PartitionShape<'_>, SpecError> {
        match (&self.groups, &self.from, &self.to, self.all_nodes) {
            (Some(groups), None, None, false)
                if groups.contains(&Target::Minority) && groups.contains(&Target::Majority) =>
            {
                SpecError::invalid(
                    "`minority` and `majority` are chosen independently and may overlap: use `all` for the \
                     remaining nodes, as in `groups: [minority, all]`",
                )
            }
            (Some(groups), None, None, false) if groups.len() >= 2 => Ok(PartitionShape::Groups(groups)),
            (Some(groups), None, None, false) => SpecError::invalid(format!(
                "a partition needs at least two groups, but `groups` has {}: add the other side, or use `isolate`",
                groups.len()
            )),
            (None, Some(from), Some(to), false) => match self.plane {
                Plane::Peer => Ok(PartitionShape::OneWay(from, to)),
                plane => SpecError::invalid(format!(
                    "`from` and `to` are nodes, so `plane: {}` does not apply: remove `plane`, or use \
                     `isolate` to cut off clients",
                    plane.name()
                )),
            },
            (None, None, None, true) => Ok(PartitionShape::AllNodes),
            _ => SpecError::invalid(
                "a partition needs exactly one of `groups: [..]`, `from` with `to`, and `all_nodes: true`",
            ),
        }
    }
}

register_fault!(Partition);

impl FaultKind for Partition {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "partition",
        group: FaultGroup::Network,
        summary: "blocks traffic between groups of nodes, in one direction, or between all nodes",
        evidence: "a probe byte is blocked in each cut direction while one on an open path arrives; after the heal it \
         arrives",
        example: "partition: { groups: [minority, all] }",
        needs: &[],
        heals: true,
    };
    const LABEL: Option<&'static str> = Some("network partition");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.shape()?;
        if self.reject && self.plane != Plane::Peer {
            return SpecError::invalid(format!(
                "`reject` works only between nodes: remove `plane: {}`, or use `reset` for clients",
                self.plane.name()
            ));
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (rules, footprint) = self.cut(context)?;
        Ok(ResolvedFault::new(rules, footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        let groups = self.groups.iter().flatten();
        groups.chain(&self.from).chain(&self.to).collect()
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.plane)
    }

    fn needs_packets(&self) -> bool {
        self.reject
    }
}

/// The side that each node is on. A node listed twice is on the first.
struct Sides {
    of: BTreeMap<NodeName, usize>,
}

impl Sides {
    fn of(groups: &[Vec<NodeName>]) -> Self {
        let mut of = BTreeMap::new();
        for (side, nodes) in groups.iter().enumerate() {
            for node in nodes {
                of.entry(node.clone()).or_insert(side);
            }
        }
        Self { of }
    }

    /// Returns the side of `endpoint`. Clients are in the first group.
    fn of_endpoint(&self, endpoint: &Endpoint) -> Option<usize> {
        match endpoint {
            Endpoint::Node(name) => self.of.get(name).copied(),
            Endpoint::Clients(_) => Some(0),
        }
    }

    /// Returns the nodes that become unavailable: on the peer plane all but the largest side, and on the client plane
    /// all but the first.
    fn affected(&self, plane: Plane) -> Vec<NodeName> {
        let size = |side: usize| self.of.values().filter(|it| **it == side).count();
        // The last side wins a tie.
        let largest = self.of.values().copied().max_by_key(|side| (size(*side), *side));
        let is_affected =
            |side| (plane.covers(Plane::Peer) && Some(side) != largest) || (plane.covers(Plane::Client) && side != 0);
        let affected = self.of.iter().filter(|(_, side)| is_affected(**side));
        affected.map(|(node, _)| node.clone()).collect()
    }
}
