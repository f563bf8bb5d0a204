//! Node states and zones, and the layout of replicas.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{NodeSelector, NodeState, OperationPhase, PlacementMap, PlacementNode};

use super::{active, is_active};

/// Returns a node's state. A node that is not in the map is a spare.
#[must_use]
pub fn state(map: &PlacementMap, node: u64) -> NodeState {
    let found = map.nodes.iter().find(|it| it.node == node).map(PlacementNode::state);
    match found {
        None | Some(NodeState::Unspecified) => NodeState::Spare,
        Some(state) => state,
    }
}

/// Returns whether a node is draining, drained or removed, and so must not lead.
#[must_use]
pub fn is_leaving(map: &PlacementMap, node: u64) -> bool {
    matches!(
        state(map, node),
        NodeState::Draining | NodeState::Drained | NodeState::Removed
    )
}

/// Returns whether a node was a shard's only initial member. It must not rejoin the shard: without a log it would
/// bootstrap itself as the only voter and become leader.
#[must_use]
pub(super) fn was_sole_initial_member(map: &PlacementMap, shard: u32, node: u64) -> bool {
    map.shards
        .get(shard as usize)
        .is_some_and(|placed| placed.initial_members == [node])
}

/// Returns a node's zone; empty if unknown.
#[must_use]
pub fn zone(map: &PlacementMap, node: u64) -> &str {
    map.nodes.iter().find(|it| it.node == node).map_or("", |it| &it.zone)
}

/// Returns a zone's nodes, except removed ones, in id order.
#[must_use]
pub(super) fn in_zone(map: &PlacementMap, zone: &str) -> Vec<u64> {
    let nodes = map
        .nodes
        .iter()
        .filter(|it| it.zone == zone && it.state() != NodeState::Removed);
    nodes.map(|it| it.node).collect()
}

/// Returns the nodes that `place` selects.
#[must_use]
pub(super) fn nodes_of_place(map: &PlacementMap, place: &NodeSelector) -> BTreeSet<u64> {
    let zone = (!place.zone.is_empty()).then(|| in_zone(map, &place.zone));
    place.nodes.iter().copied().chain(zone.into_iter().flatten()).collect()
}

/// Returns a node's entry, creating it if necessary.
pub(super) fn entry(map: &mut PlacementMap, node: u64) -> &mut PlacementNode {
    let at = map.nodes.partition_point(|it| it.node < node);
    if map.nodes.get(at).is_none_or(|it| it.node != node) {
        let fresh = PlacementNode {
            node,
            zone: String::new(),
            state: NodeState::Spare.into(),
        };
        map.nodes.insert(at, fresh);
    }
    &mut map.nodes[at]
}

/// The placement of replicas after all running moves have finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    members: Vec<Vec<u64>>,
    busy: BTreeSet<u32>,
}

impl Layout {
    /// Computes the layout from the map.
    #[must_use]
    pub fn of(map: &PlacementMap) -> Self {
        let mut layout = Self {
            members: map.shards.iter().map(|placed| placed.members.clone()).collect(),
            busy: BTreeSet::new(),
        };
        for operation in map.operations.iter().filter(|it| is_active(it)) {
            layout.busy.insert(operation.shard);
            if operation.phase() != OperationPhase::Aborting {
                layout.relocate(operation.shard, operation.from, operation.to);
            }
        }
        layout
    }

    /// Moves one replica.
    pub fn relocate(&mut self, shard: u32, from: u64, to: u64) {
        if let Some(members) = self.members.get_mut(shard as usize) {
            members.retain(|node| *node != from && *node != to);
            members.push(to);
            members.sort_unstable();
        }
    }

    /// Returns the nodes that hold a shard.
    #[must_use]
    pub fn members(&self, shard: u32) -> &[u64] {
        self.members.get(shard as usize).map_or(&[], Vec::as_slice)
    }

    /// Returns all shard numbers.
    pub fn shards(&self) -> impl Iterator<Item = u32> + use<> {
        0..u32::try_from(self.members.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether a shard has a running move, which blocks other moves.
    #[must_use]
    pub fn is_busy(&self, shard: u32) -> bool {
        self.busy.contains(&shard)
    }

    /// Returns whether a node holds any replica.
    #[must_use]
    pub fn holds_any(&self, node: u64) -> bool {
        self.members.iter().any(|members| members.contains(&node))
    }

    /// Returns the number of replicas on each node.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<u64, usize> {
        let mut counts = BTreeMap::new();
        for node in self.members.iter().flatten() {
            *counts.entry(*node).or_default() += 1;
        }
        counts
    }
}

/// Returns whether a node holds or is receiving a replica.
#[must_use]
pub(super) fn is_used(map: &PlacementMap, node: u64) -> bool {
    let shards = 0..u32::try_from(map.shards.len()).unwrap_or(u32::MAX);
    let held = map.shards.iter().any(|placed| placed.members.contains(&node));
    held || shards
        .into_iter()
        .any(|shard| active(map, shard).is_some_and(|it| it.to == node))
}
