//! Plans a migration's next move from the map, the goal and which nodes are up.
//!
//! A node never holds two replicas of a shard. Zone spread takes priority over balance: a replica goes to the zone with
//! the fewest replicas of its shard, and there to the least loaded node. Ties are broken by id, so all nodes reach the
//! same choice.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{
    LeaderTransfer, MoveShards, NodeSelector, NodeState, PlacementMap, migration_goal::Goal,
};

use super::{
    goals::{goal, migration_is_active},
    nodes::{Layout, is_leaving, nodes_of_place, was_sole_initial_member, zone},
};

/// The move of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relocation {
    /// The shard.
    pub shard: u32,
    /// The source node.
    pub from: u64,
    /// The target node.
    pub to: u64,
}

/// A migration's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextMove {
    /// Move this replica.
    Move(Relocation),
    /// Wait for a running operation to finish.
    Wait,
    /// The goal is reached.
    Nothing,
}

/// A description of what blocks a move.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Obstacle(pub String);

/// Predicate for the nodes known to be up.
pub(super) type IsUp<'a> = &'a dyn Fn(u64) -> bool;

/// Returns the next replica move for `goal`, given the layout after all running moves. `nodes` are the nodes whose
/// state the migration changed.
///
/// # Errors
/// Fails if a replica must move but cannot.
pub fn next_relocation(
    map: &PlacementMap,
    layout: &Layout,
    goal: &Goal,
    nodes: &[u64],
    up: IsUp<'_>,
) -> Result<NextMove, Obstacle> {
    match goal {
        Goal::MoveShards(it) => {
            let to = it
                .to
                .as_ref()
                .map(|place| nodes_of_place(map, place))
                .unwrap_or_default();
            let must_move = |node| is_emptied(map, it, node);
            // An explicitly named spare needs no entry in the map.
            let targets = to.iter().copied().filter(|node| !is_leaving(map, *node)).collect();
            let shards: Vec<u32> = match it.shards.is_empty() {
                true => layout.shards().collect(),
                false => it.shards.clone(),
            };
            evacuate(map, layout, &shards, (&must_move, &targets), true, up)
        }
        Goal::DrainNodes(_) | Goal::DrainZone(_) | Goal::RemoveNodes(_) => {
            let any_zone = match goal {
                Goal::DrainNodes(it) => it.any_zone,
                Goal::DrainZone(it) => it.any_zone,
                Goal::RemoveNodes(it) => it.any_zone,
                _ => false,
            };
            let must_move = |node| nodes.contains(&node);
            let placeable = map.nodes.iter().filter(|it| it.state() == NodeState::Placeable);
            let targets = placeable.map(|it| it.node).collect();
            let shards: Vec<u32> = layout.shards().collect();
            evacuate(map, layout, &shards, (&must_move, &targets), any_zone, up)
        }
        Goal::AddNodes(_) | Goal::ReturnZone(_) | Goal::Rebalance(_) => fill(map, layout, nodes, up),
        Goal::SpreadLeaders(_) | Goal::MoveLeader(_) | Goal::RollOut(_) => Ok(NextMove::Nothing),
    }
}

/// Returns whether `moving` takes replicas off `node`.
fn is_emptied(map: &PlacementMap, moving: &MoveShards, node: u64) -> bool {
    let in_place = |place: &NodeSelector| nodes_of_place(map, place).contains(&node);
    moving.from.as_ref().is_none_or(in_place) && !moving.to.as_ref().is_some_and(in_place)
}

/// Returns whether a node's replica of a shard is due to move, or the node must not lead. Leadership transferred there
/// would have to be transferred again.
#[must_use]
pub fn will_leave(map: &PlacementMap, shard: u32, node: u64) -> bool {
    let goals = map
        .migrations
        .iter()
        .filter(|it| migration_is_active(it))
        .filter_map(goal);
    let mut moving = goals.filter_map(|goal| match goal {
        Goal::MoveShards(it) if it.shards.is_empty() || it.shards.contains(&shard) => Some(it),
        _ => None,
    });
    is_leaving(map, node) || moving.any(|it| is_emptied(map, it, node))
}

/// The nodes to move replicas off, and the allowed targets.
type Rule<'a> = (&'a dyn Fn(u64) -> bool, &'a BTreeSet<u64>);

fn evacuate(
    map: &PlacementMap,
    layout: &Layout,
    shards: &[u32],
    (must_move, targets): Rule<'_>,
    any_zone: bool,
    up: IsUp<'_>,
) -> Result<NextMove, Obstacle> {
    let mut must_wait = false;
    for &shard in shards {
        let members = layout.members(shard);
        let Some(from) = members.iter().copied().find(|node| must_move(*node)) else {
            continue;
        };
        if layout.is_busy(shard) {
            must_wait = true;
            continue;
        }
        check_quorum(shard, members, up)?;
        let to = choose_target(map, layout, (shard, from), targets, up)?;
        if !any_zone {
            check_zone_spread(map, members, (shard, from, to))?;
        }
        return Ok(NextMove::Move(Relocation { shard, from, to }));
    }
    Ok(if must_wait { NextMove::Wait } else { NextMove::Nothing })
}

fn check_quorum(shard: u32, members: &[u64], up: IsUp<'_>) -> Result<(), Obstacle> {
    let live: Vec<u64> = members.iter().copied().filter(|node| up(*node)).collect();
    if live.len() > members.len() / 2 {
        return Ok(());
    }
    Err(Obstacle(format!(
        "shard {shard} would lose its quorum: of its nodes {members:?} only {live:?} reported recently"
    )))
}

fn choose_target(
    map: &PlacementMap,
    layout: &Layout,
    (shard, from): (u32, u64),
    targets: &BTreeSet<u64>,
    up: IsUp<'_>,
) -> Result<u64, Obstacle> {
    let members = layout.members(shard);
    let counts = layout.counts();
    let targets = targets.iter().copied();
    let free = |node: &u64| !members.contains(node) && !was_sole_initial_member(map, shard, *node);
    let free: Vec<u64> = targets.filter(free).collect();
    let replicas_in_zone = |node: u64| {
        let others = members.iter().filter(|it| **it != from);
        others.filter(|it| zone(map, **it) == zone(map, node)).count()
    };
    let eligible = free.iter().copied().filter(|node| up(*node));
    eligible
        .min_by_key(|node| (replicas_in_zone(*node), counts.get(node).copied().unwrap_or(0), *node))
        .ok_or_else(|| {
            Obstacle(match free.is_empty() {
                true => format!(
                    "shard {shard} has no target for its replica on node {from}: no eligible node is outside \
                     its current members {members:?}"
                ),
                false => format!(
                    "shard {shard} has no target for its replica on node {from}: nodes {free:?} have not \
                     reported recently"
                ),
            })
        })
}

fn zones(map: &PlacementMap, nodes: impl Iterator<Item = u64>) -> BTreeSet<&str> {
    nodes.map(|node| zone(map, node)).collect()
}

fn check_zone_spread(map: &PlacementMap, members: &[u64], (shard, from, to): (u32, u64, u64)) -> Result<(), Obstacle> {
    let before = zones(map, members.iter().copied());
    let after = zones(map, after_move(members, from, to));
    match after.first() {
        Some(zone) if after.len() == 1 && before.len() > 1 => Err(Obstacle(format!(
            "shard {shard} would have all its replicas in zone {zone:?} even with the best move, from node \
             {from} to {to}: set any_zone to allow this"
        ))),
        _ => Ok(()),
    }
}

fn after_move(members: &[u64], from: u64, to: u64) -> impl Iterator<Item = u64> {
    members.iter().copied().filter(move |node| *node != from).chain([to])
}

/// Balances the nodes that are up. Then fails if one of `nodes` is down and still due a share; reporting success would
/// leave it empty.
fn fill(map: &PlacementMap, layout: &Layout, nodes: &[u64], up: IsUp<'_>) -> Result<NextMove, Obstacle> {
    let if_they_were_up = |node| up(node) || nodes.contains(&node);
    let next = match balance(map, layout, up) {
        NextMove::Nothing => balance(map, layout, &if_they_were_up),
        next => return Ok(next),
    };
    let NextMove::Move(Relocation { shard, to, .. }) = next else {
        return Ok(next);
    };
    check_quorum(shard, layout.members(shard), up)?;
    Err(Obstacle(format!(
        "node {to} should receive shard {shard} but has not reported recently: start it"
    )))
}

/// Returns the best move. Adding a zone to a shard ranks first, then evening out replica counts, then staying in the
/// same zone to keep data near its users. No move costs a shard a zone, and each adds a zone or evens the counts, so
/// the process terminates.
fn balance(map: &PlacementMap, layout: &Layout, up: IsUp<'_>) -> NextMove {
    let counts = layout.counts();
    let placeable = map.nodes.iter().filter(|it| it.state() == NodeState::Placeable);
    let targets: Vec<u64> = placeable.map(|it| it.node).filter(|node| up(*node)).collect();
    let held = |node: u64| counts.get(&node).copied().unwrap_or(0);
    let mut best: Option<((usize, usize, bool), Relocation)> = None;
    let mut must_wait = false;
    for shard in layout.shards() {
        let members = layout.members(shard);
        let before = zones(map, members.iter().copied()).len();
        for &from in members {
            let free = |to: &&u64| !members.contains(to) && !was_sole_initial_member(map, shard, **to);
            for &to in targets.iter().filter(free) {
                let after = zones(map, after_move(members, from, to)).len();
                let imbalance = held(from).saturating_sub(held(to));
                if after < before || (after == before && imbalance < 2) {
                    continue;
                }
                if layout.is_busy(shard) {
                    must_wait = true;
                    continue;
                }
                if check_quorum(shard, members, up).is_err() {
                    continue;
                }
                let gain = (after - before, imbalance, zone(map, from) == zone(map, to));
                if best.is_none_or(|(best_gain, _)| gain > best_gain) {
                    best = Some((gain, Relocation { shard, from, to }));
                }
            }
        }
    }
    match best {
        Some((_, relocation)) => NextMove::Move(relocation),
        None if must_wait => NextMove::Wait,
        None => NextMove::Nothing,
    }
}

/// Returns the next leader transfer that evens out leaders across zones, and across nodes within a zone.
#[must_use]
pub fn next_leader(map: &PlacementMap, leaders: &BTreeMap<u32, u64>, up: IsUp<'_>) -> Option<LeaderTransfer> {
    let (mut by_zone, mut by_node) = (BTreeMap::<&str, usize>::new(), BTreeMap::<u64, usize>::new());
    for leader in leaders.values() {
        *by_zone.entry(zone(map, *leader)).or_default() += 1;
        *by_node.entry(*leader).or_default() += 1;
    }
    let mut best = None;
    for (&shard, &leader) in leaders {
        let Some(placed) = map.shards.get(shard as usize) else {
            continue;
        };
        if super::active(map, shard).is_some() {
            continue;
        }
        let eligible = |node: &&u64| **node != leader && !is_leaving(map, **node) && up(**node);
        for &to in placed.members.iter().filter(eligible) {
            let (home, away) = (zone(map, leader), zone(map, to));
            let zones = match home == away {
                true => 0,
                false => imbalance(&by_zone, home, away),
            };
            let nodes = imbalance(&by_node, leader, to);
            if zones < 2 && (home != away || nodes < 2) {
                continue;
            }
            if best.is_none_or(|(best_gain, _)| (zones, nodes) > best_gain) {
                best = Some(((zones, nodes), LeaderTransfer { shard, to }));
            }
        }
    }
    best.map(|(_, transfer)| transfer)
}

fn imbalance<K: Ord>(counts: &BTreeMap<K, usize>, more: K, less: K) -> usize {
    let of = |key: &K| counts.get(key).copied().unwrap_or(0);
    of(&more).saturating_sub(of(&less))
}

/// The number of moves that a migration needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlannedMoves {
    /// Replicas to move.
    pub replicas: usize,
    /// Leaderships to transfer.
    pub leaders: usize,
}

/// Counts the moves that a migration would make from the current state.
///
/// # Errors
/// Fails if a replica must move but cannot.
pub fn plan_migration(
    map: &PlacementMap,
    goal: &Goal,
    nodes: &[u64],
    leaders: &BTreeMap<u32, u64>,
    up: IsUp<'_>,
) -> Result<PlannedMoves, Obstacle> {
    let mut map = map.clone();
    let mut leaders = leaders.clone();
    let mut moves = PlannedMoves::default();
    // Assume that running operations have finished.
    let layout = Layout::of(&map);
    map.operations.clear();
    for shard in layout.shards() {
        map.shards[shard as usize].members = layout.members(shard).to_vec();
    }
    let moves_max = map.shards.len() * (map.nodes.len() + 8);
    while let NextMove::Move(it) = next_relocation(&map, &Layout::of(&map), goal, nodes, up)? {
        if moves.replicas >= moves_max {
            return Err(Obstacle(format!("it would take more than {moves_max} moves")));
        }
        let members = &mut map.shards[it.shard as usize].members;
        *members = after_move(members, it.from, it.to).collect();
        members.sort_unstable();
        if leaders.get(&it.shard) == Some(&it.from) {
            leaders.remove(&it.shard);
        }
        moves.replicas += 1;
    }
    if matches!(goal, Goal::SpreadLeaders(_) | Goal::AddNodes(_) | Goal::ReturnZone(_)) {
        for _ in 0..moves_max {
            let Some(transfer) = next_leader(&map, &leaders, up) else {
                break;
            };
            leaders.insert(transfer.shard, transfer.to);
            moves.leaders += 1;
        }
    }
    moves.leaders += usize::from(matches!(goal, Goal::MoveLeader(_)));
    Ok(moves)
}
