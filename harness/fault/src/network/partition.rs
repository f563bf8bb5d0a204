//! `partition`: blocks traffic between parts of the system.

use std::collections::BTreeMap;

use firedrill_backend::Endpoint;
use rand::seq::SliceRandom as _;

use super::rules::SetRules;
use crate::prelude::*;

/// A network partition. Set exactly one of `groups`, `from` with `to`, `all_nodes`, `bridge` and `ring`.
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
    /// Splits the other nodes into two halves that cannot reach each other. This target still reaches both.
    pub bridge: Option<Target>,
    /// Puts four or more nodes in a ring, in a random order. Each reaches only enough neighbours for a majority, and no
    /// two see the same one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ring: bool,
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
    /// Two halves that only this target connects.
    Bridge(&'a Target),
    /// Overlapping majorities.
    Ring,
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
            PartitionShape::Bridge(bridge) => {
                let (bridge, mut others) = (context.nodes(bridge)?, context.all_nodes());
                others.retain(|it| !bridge.contains(it));
                let half = others.len() / 2;
                (
                    cut_places(context, rule, others, |a, b| (a < half) != (b < half))?,
                    Vec::new(),
                )
            }
            PartitionShape::Ring => {
                let nodes = context.all_nodes();
                let (count, reach) = (nodes.len(), (nodes.len() / 2).div_ceil(2));
                (
                    cut_places(context, rule, nodes, |a, b| {
                        a.abs_diff(b).min(count - a.abs_diff(b)) > reach
                    })?,
                    Vec::new(),
                )
            }
        };
        Ok((rules, Footprint { affected, ..footprint }))
    }

    /// Returns the shape of the partition.
    ///
    /// # Errors
    /// Fails unless exactly one shape is specified and it is valid.
    fn shape(&self) -> Result<PartitionShape<'_>, SpecError> {
        let named = self
            .bridge
            .as_ref()
            .map(PartitionShape::Bridge)
            .or(self.ring.then_some(PartitionShape::Ring));
        if let Some(shape) = named {
            let alone = Self {
                bridge: self.bridge.clone(),
                ring: self.bridge.is_none(),
                reject: self.reject,
                ..Self::default()
            };
            return match *self == alone {
                true => Ok(shape),
                false => SpecError::invalid("`bridge` and `ring` combine only with `reject`; remove the other keys"),
            };
        }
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
                "a partition needs exactly one of `groups: [..]`, `from` with `to`, `all_nodes`, `bridge` and `ring`",
            ),
        }
    }
}

/// Shuffles `nodes`, and cuts each pair whose places satisfy `is_cut`.
fn cut_places(
    context: &mut ResolveContext<'_>,
    rule: LinkRule,
    mut nodes: Vec<NodeName>,
    is_cut: impl Fn(usize, usize) -> bool,
) -> Result<(SetRules, Footprint), SpecError> {
    nodes.shuffle(context.rng);
    let place = |end: &Endpoint| {
        nodes
            .iter()
            .position(|it| matches!(end, Endpoint::Node(name) if name == it))
    };
    context.rules(Plane::Peer, rule, |from, to| {
        place(from).zip(place(to)).is_some_and(|(a, b)| is_cut(a, b))
    })
}

register_fault!(Partition);

impl FaultKind for Partition {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "partition",
        group: FaultGroup::Network,
        summary: "blocks traffic between groups of nodes, in one direction, between all, or as a bridge or ring",
        evidence: "a probe byte is blocked in each cut direction while one on an open path arrives; after the heal it \
         arrives",
        example: "partition: { groups: [minority, all] }",
        needs: &[],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Partition.variant(4, "{ groups: [minority, all] }"),
        Impact::Partition.variant(2, "{ from: $node, to: all }"),
        Impact::Partition.variant(2, "{ from: all, to: $node }"),
        Impact::Partition.variant(2, "{ all_nodes: true }"),
        Impact::Partition.variant(1, "{ bridge: $node }"),
        Impact::Partition.variant(2, "{ ring: true }"),
        Impact::Partition.variant(4, "{ groups: [all, $dependency] }"),
    ];
    const LABEL: Option<&'static str> = Some("network partition");

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let (count, needed) = (
            topology.nodes.len(),
            match self.shape()? {
                PartitionShape::Bridge(_) => 3,
                PartitionShape::Ring => 4,
                _ => 0,
            },
        );
        if count < needed {
            return SpecError::invalid(format!(
                "this partition needs {needed} nodes, but there are {count}; use `isolate`"
            ));
        }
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
        groups.chain(&self.from).chain(&self.to).chain(&self.bridge).collect()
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
