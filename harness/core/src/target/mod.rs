//! Fault targets: selectors such as `leader` or `majority`, resolved to nodes from the cluster's state at injection
//! time.

mod systems;
mod topology;

use std::collections::{BTreeMap, BTreeSet};

use rand::{
    Rng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use systems::{SystemTarget, qualified, split_qualified};
pub use topology::{ExternalNodes, Topology, TopologyNode};

use crate::history::NodeStatus;

/// A node's name within its system: `n1`, `n2`, ...
pub type NodeName = String;

/// The latest status of each node. A node that did not respond has no entry.
pub type Observations = BTreeMap<NodeName, NodeStatus>;

/// The nodes that a fault targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", rename_all = "snake_case", deny_unknown_fields)]
#[schemars(!remote, transform = systems::add_to_schema)]
pub enum Target {
    /// The node that leads the most shards. Ties go to the first by name.
    Leader,
    /// Every node.
    All,
    /// The largest minority of nodes, including the node that leads the most shards.
    Minority,
    /// The smallest majority of nodes, including the node that leads the most shards.
    Majority,
    /// A random node other than the one that leads the most shards. Responsive nodes are preferred.
    AnyFollower,
    /// As `leader` if the system reports roles, and otherwise a random node.
    LeaderOrRandom,
    /// As `any_follower` if the system reports roles, and otherwise a random node.
    FollowerOrRandom,
    /// The node that leads one shard.
    LeaderOf(ShardRef),
    /// The nodes that hold a replica of one shard and do not lead it.
    FollowersOf(ShardRef),
    /// Every node in a zone. Process and network faults also target the zone's gateways.
    Zone(String),
    /// One node by name.
    Node(NodeName),
    /// Nodes by name.
    Nodes(Vec<NodeName>),
    /// This many nodes, chosen at random.
    Random(u32),
    /// One gateway by name. Gateways are not nodes, and `zone` is the only other target that includes them.
    Gateway(NodeName),
    /// Nodes of the named system, for a network fault between systems.
    #[serde(skip)]
    System(SystemTarget),
}

/// One shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardRef {
    /// The shard number, starting at 0.
    pub shard: u32,
}

/// Documentation of one target form, for `list targets` and `explain`.
#[derive(Clone, Copy, Debug)]
pub struct TargetInfo {
    /// The target's keyword.
    pub name: &'static str,
    /// A one-line summary.
    pub summary: &'static str,
    /// An example in scenario syntax.
    pub example: &'static str,
    /// Whether resolving it requires the system to report its leaders.
    pub needs_observation: bool,
}

/// All target forms.
pub const ALL: &[TargetInfo] = &[
    TargetInfo {
        name: "leader",
        summary: "the node that leads the most shards",
        example: "leader",
        needs_observation: true,
    },
    TargetInfo {
        name: "all",
        summary: "every node",
        example: "all",
        needs_observation: false,
    },
    TargetInfo {
        name: "minority",
        summary: "the largest minority of nodes, including the busiest leader",
        example: "minority",
        needs_observation: true,
    },
    TargetInfo {
        name: "majority",
        summary: "the smallest majority of nodes, including the busiest leader",
        example: "majority",
        needs_observation: true,
    },
    TargetInfo {
        name: "any_follower",
        summary: "a random node other than the busiest leader",
        example: "any_follower",
        needs_observation: true,
    },
    TargetInfo {
        name: "leader_or_random",
        summary: "the leader if the system reports roles, and otherwise a random node",
        example: "leader_or_random",
        needs_observation: false,
    },
    TargetInfo {
        name: "follower_or_random",
        summary: "a follower if the system reports roles, and otherwise a random node",
        example: "follower_or_random",
        needs_observation: false,
    },
    TargetInfo {
        name: "leader_of",
        summary: "the node that leads one shard",
        example: "{ leader_of: { shard: 0 } }",
        needs_observation: true,
    },
    TargetInfo {
        name: "followers_of",
        summary: "the nodes that hold one shard and do not lead it",
        example: "{ followers_of: { shard: 0 } }",
        needs_observation: true,
    },
    TargetInfo {
        name: "zone",
        summary: "every node in a zone; process and network faults also target its gateways",
        example: "{ zone: a }",
        needs_observation: false,
    },
    TargetInfo {
        name: "node",
        summary: "one node by name",
        example: "{ node: n2 }",
        needs_observation: false,
    },
    TargetInfo {
        name: "nodes",
        summary: "nodes by name",
        example: "{ nodes: [n1, n3] }",
        needs_observation: false,
    },
    TargetInfo {
        name: "random",
        summary: "this many nodes, chosen at random from the run's seed",
        example: "{ random: 2 }",
        needs_observation: false,
    },
    TargetInfo {
        name: "gateway",
        summary: "one gateway by name, such as gw-a-1 (the first in zone a), or gw-1 if there are no zones",
        example: "{ gateway: gw-a-1 }",
        needs_observation: false,
    },
];

/// An error in resolving a target. If `is_static` is true the scenario is invalid; otherwise the cause is the system's
/// current state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// The word is neither a target nor a system.
    #[error("unknown target `{name}`; {hint}")]
    Unknown {
        /// The word.
        name: String,
        /// What may have been meant.
        hint: String,
    },
    /// No node of that name.
    #[error("there is no node `{name}`; the nodes are {known}")]
    UnknownNode {
        /// The requested name.
        name: String,
        /// The existing nodes.
        known: String,
    },
    /// No gateway of that name.
    #[error("there is no gateway `{name}`; the gateways are {known}")]
    UnknownGateway {
        /// The requested name.
        name: String,
        /// The existing gateways.
        known: String,
    },
    /// No zone of that name.
    #[error("there is no zone `{name}`; the zones are {known}")]
    UnknownZone {
        /// The requested name.
        name: String,
        /// The existing zones.
        known: String,
    },
    /// No shard of that number.
    #[error("there is no shard {shard}; the groups are {known}")]
    UnknownShard {
        /// The requested shard.
        shard: u32,
        /// The existing groups.
        known: String,
    },
    /// The requested count is zero or exceeds the number of nodes.
    #[error("`random: {asked}` is out of range: choose from 1 to {nodes} nodes")]
    BadCount {
        /// The requested count.
        asked: u32,
        /// The number of nodes.
        nodes: usize,
    },
    /// The target selects no node, such as a minority of one or two nodes.
    #[error("`{target}` selects none of the {nodes} nodes; it needs at least {needs}")]
    NoNodes {
        /// The requested target.
        target: &'static str,
        /// The number of nodes.
        nodes: usize,
        /// The minimum number of nodes.
        needs: usize,
    },
    /// No node reports being the leader.
    #[error("no node currently reports that it leads {what}")]
    NoLeader {
        /// `any shard`, or the group.
        what: String,
    },
}

impl TargetError {
    /// Returns whether the error is independent of the system's state, meaning an invalid scenario rather than a fault
    /// to skip.
    #[must_use]
    pub const fn is_static(&self) -> bool {
        !matches!(self, Self::NoLeader { .. })
    }
}

/// Returns the group name of a shard, as used in observations and `needs`.
#[must_use]
pub fn group_of(shard: u32) -> String {
    format!("shard:{shard}")
}

/// Returns the leader of `group`. If several nodes claim leadership, the highest term wins.
#[must_use]
pub fn leader_of(group: &str, observations: &Observations) -> Option<NodeName> {
    observations
        .iter()
        .flat_map(|(node, status)| status.groups.iter().map(move |group| (node, group)))
        .filter(|(_, status)| status.group == group && status.leader)
        .max_by(|(a, x), (b, y)| x.term.cmp(&y.term).then_with(|| b.cmp(a)))
        .map(|(node, _)| node.clone())
}

/// Returns the node that leads the most groups. Ties go to the first by name.
#[must_use]
pub fn busiest_leader(topology: &Topology, observations: &Observations) -> Option<NodeName> {
    let groups: BTreeSet<&str> = observations
        .values()
        .flat_map(|status| status.groups.iter().map(|group| group.group.as_str()))
        .collect();
    let mut led: BTreeMap<NodeName, usize> = BTreeMap::new();
    for group in groups {
        if let Some(node) = leader_of(group, observations) {
            *led.entry(node).or_default() += 1;
        }
    }
    let most = led.values().copied().max()?;
    topology
        .nodes
        .iter()
        .map(|node| &node.name)
        .find(|name| led.get(*name) == Some(&most))
        .cloned()
}

/// Validates the names, zones, shards and counts in `target` before the run starts.
///
/// # Errors
/// Fails if the target refers to something that does not exist. The error lists the valid values.
pub fn check(target: &Target, topology: &Topology) -> Result<(), TargetError> {
    let nodes = topology.nodes.len();
    match target {
        Target::Leader | Target::LeaderOrRandom | Target::All | Target::Majority => require_nodes(nodes, 1, "majority"),
        Target::Minority => require_nodes(nodes, 3, "minority"),
        Target::AnyFollower => require_nodes(nodes, 2, "any_follower"),
        Target::FollowerOrRandom => require_nodes(nodes, 2, "follower_or_random"),
        Target::LeaderOf(shard) | Target::FollowersOf(shard) => topology.holders(shard.shard).map(|_| ()),
        Target::Zone(zone) => in_zone(topology, zone).map(|_| ()),
        Target::Node(name) => topology.node(name).map(|_| ()),
        Target::Nodes(names) if names.is_empty() => Err(TargetError::NoNodes {
            target: "nodes",
            nodes,
            needs: 1,
        }),
        Target::Nodes(names) => names.iter().try_for_each(|name| topology.node(name).map(|_| ())),
        Target::Random(count) => random_count(*count, nodes).map(|_| ()),
        Target::Gateway(name) => topology.gateway(name).map(|_| ()),
        Target::System(target) => target.check(&BTreeMap::new()),
    }
}

/// Returns whether resolving `target` requires the system to report its leaders.
#[must_use]
pub const fn needs_observation(target: &Target) -> bool {
    match target {
        Target::Leader
        | Target::Minority
        | Target::Majority
        | Target::AnyFollower
        | Target::LeaderOf(_)
        | Target::FollowersOf(_) => true,
        Target::All
        | Target::LeaderOrRandom
        | Target::FollowerOrRandom
        | Target::Zone(_)
        | Target::Node(_)
        | Target::Nodes(_)
        | Target::Random(_)
        | Target::Gateway(_)
        | Target::System(_) => false,
    }
}

/// Resolves `target` against the current observations. The result is non-empty, free of duplicates and in topology
/// order.
///
/// # Errors
/// Fails in the same cases as [`check`], and if a required leader does not exist.
pub fn resolve(
    target: &Target,
    topology: &Topology,
    observations: &Observations,
    rng: &mut impl Rng,
) -> Result<Vec<NodeName>, TargetError> {
    check(target, topology)?;
    let nodes = topology.nodes.len();
    let has_roles = observations.values().any(|it| !it.groups.is_empty());
    let chosen: Vec<NodeName> = match target {
        Target::All => topology.names(),
        Target::LeaderOrRandom | Target::FollowerOrRandom if !has_roles => sample(topology.names(), 1, rng),
        Target::Leader | Target::LeaderOrRandom => vec![busiest(topology, observations)?],
        Target::Minority => sample_with_leader(topology, observations, (nodes - 1) / 2, rng),
        Target::Majority => sample_with_leader(topology, observations, nodes / 2 + 1, rng),
        Target::AnyFollower | Target::FollowerOrRandom => {
            let leader = busiest(topology, observations)?;
            let mut others: Vec<_> = topology.names().into_iter().filter(|name| *name != leader).collect();
            if others.iter().any(|name| observations.contains_key(name)) {
                others.retain(|name| observations.contains_key(name));
            }
            // A node that holds no replica, like a sentinel, follows nothing.
            let has_replica = |name: &NodeName| observations.get(name).is_some_and(|it| !it.groups.is_empty());
            if topology.external.is_some() && others.iter().any(has_replica) {
                others.retain(has_replica);
            }
            others.choose(rng).cloned().into_iter().collect()
        }
        Target::LeaderOf(shard) => vec![leader(shard.shard, observations)?],
        Target::FollowersOf(shard) => {
            let leader = leader(shard.shard, observations)?;
            topology
                .holders(shard.shard)?
                .iter()
                .filter(|name| **name != leader)
                .cloned()
                .collect()
        }
        Target::Zone(zone) => in_zone(topology, zone)?,
        Target::Node(name) => vec![topology.node(name)?],
        Target::Nodes(names) => names.clone(),
        // Gateways are not among the nodes, by which the result is ordered below.
        Target::Gateway(name) => return Ok(vec![topology.gateway(name)?]),
        Target::Random(count) => sample(topology.names(), random_count(*count, nodes)?, rng),
        // `check` has refused it. The fault engine resolves its nodes within their own system.
        Target::System(_) => Vec::new(),
    };
    let chosen: BTreeSet<NodeName> = chosen.into_iter().collect();
    let ordered: Vec<NodeName> = topology
        .names()
        .into_iter()
        .filter(|name| chosen.contains(name))
        .collect();
    if ordered.is_empty() {
        return Err(TargetError::NoNodes {
            target: "this target",
            nodes,
            needs: 1,
        });
    }
    Ok(ordered)
}

/// Returns the gateways in the zone if `target` is a zone, and none otherwise.
#[must_use]
pub fn gateways_of(target: &Target, topology: &Topology) -> Vec<NodeName> {
    let Target::Zone(zone) = target else {
        return Vec::new();
    };
    let in_target_zone = topology.gateways.iter().filter(|gateway| gateway.zone == *zone);
    in_target_zone.map(|gateway| gateway.name.clone()).collect()
}

fn require_nodes(nodes: usize, needs: usize, target: &'static str) -> Result<(), TargetError> {
    if nodes < needs {
        return Err(TargetError::NoNodes { target, nodes, needs });
    }
    Ok(())
}

fn random_count(asked: u32, nodes: usize) -> Result<usize, TargetError> {
    usize::try_from(asked)
        .ok()
        .filter(|count| (1..=nodes).contains(count))
        .ok_or(TargetError::BadCount { asked, nodes })
}

fn in_zone(topology: &Topology, zone: &str) -> Result<Vec<NodeName>, TargetError> {
    let found: Vec<NodeName> = topology
        .nodes
        .iter()
        .filter(|node| node.zone == zone)
        .map(|node| node.name.clone())
        .collect();
    if found.is_empty() {
        let zones: BTreeSet<&str> = topology
            .nodes
            .iter()
            .map(|node| node.zone.as_str())
            .filter(|zone| !zone.is_empty())
            .collect();
        return Err(TargetError::UnknownZone {
            name: zone.to_owned(),
            known: zones.into_iter().collect::<Vec<_>>().join(", "),
        });
    }
    Ok(found)
}

fn leader(shard: u32, observations: &Observations) -> Result<NodeName, TargetError> {
    leader_of(&group_of(shard), observations).ok_or_else(|| TargetError::NoLeader { what: group_of(shard) })
}

fn busiest(topology: &Topology, observations: &Observations) -> Result<NodeName, TargetError> {
    busiest_leader(topology, observations).ok_or_else(|| TargetError::NoLeader {
        what: match topology.groups.is_empty() {
            true => "any shard, because the system has no roles; a driver reports them through `status`".to_owned(),
            false => "any shard".to_owned(),
        },
    })
}

/// Returns `count` nodes: the busiest leader, if there is one, and others at random.
fn sample_with_leader(
    topology: &Topology,
    observations: &Observations,
    count: usize,
    rng: &mut impl Rng,
) -> Vec<NodeName> {
    let mut chosen: Vec<NodeName> = busiest_leader(topology, observations).into_iter().take(count).collect();
    let others: Vec<NodeName> = topology
        .names()
        .into_iter()
        .filter(|name| !chosen.contains(name))
        .collect();
    let more = count - chosen.len();
    chosen.extend(sample(others, more, rng));
    chosen
}

fn sample(mut names: Vec<NodeName>, count: usize, rng: &mut impl Rng) -> Vec<NodeName> {
    names.shuffle(rng);
    names.truncate(count);
    names
}

#[cfg(test)]
mod tests;
