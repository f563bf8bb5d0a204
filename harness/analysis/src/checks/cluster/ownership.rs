//! Checks that a shard is served only by its current owners (fencing tokens: Kleppmann, Designing Data-Intensive
//! Applications, chapter 8).
//!
//! Ownership comes from the service's placement map. After a move, the old node must stop serving the shard and another
//! node must serve it. The new replica must also match the source; the service compares their checksums at one log
//! index before promoting it.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::Nanos,
    history::{Migration, Move, MovePhase, Outcome, ReplicaChecksums},
};

use crate::{
    checks::{
        CheckAccumulator, Checker, Review,
        cluster::{
            handoff::{self, Handoffs},
            placements,
            served::Served,
        },
        describe,
    },
    window::{Attempt, History, SystemView},
};

pub(crate) struct Ownership;

impl Checker for Ownership {
    fn name(&self) -> &'static str {
        "ownership"
    }

    fn description(&self) -> &'static str {
        "a moved shard keeps its data, is served by its new owner, and is no longer served by the old one"
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no move completed");
        check_checksums(system, tally);
        handoff::check_checksums(system, tally);
        for moved in completed_moves(history, system) {
            check_old_owner_stops_leading(system, &moved, tally);
        }
    }

    /// Judges who answered the requests after each move. A move is known only some time after it has completed.
    fn review<'a>(&self, history: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let mut moves_by_shard = BTreeMap::<&str, Vec<_>>::new();
        for moved in completed_moves(history, system) {
            let (shard, period) = (&moved.it.group, moved.done..history.load_end().min(moved.back));
            let served = Served::expected(history, system, period, shard.clone(), moved.describe());
            moves_by_shard.entry(shard).or_default().push((moved, served));
        }
        let (replaced, handoffs) = (replaced_clusters(system), Handoffs::of(history, system));
        if moves_by_shard.is_empty() && replaced.is_empty() && handoffs.is_none() {
            return None;
        }
        Some(Review::of_operations(
            (moves_by_shard, handoffs),
            move |(moves_by_shard, handoffs), finished, tally| {
                for attempt in system.attempts_of(&finished.operation) {
                    handoffs.iter_mut().for_each(|it| it.add(&attempt, tally));
                    if !attempt.class.info().requires_owner {
                        continue;
                    }
                    replaced
                        .iter()
                        .for_each(|it| check_old_cluster_stops_serving(it, &attempt, tally));
                    for (moved, served) in moves_by_shard.get_mut(attempt.shard.as_str()).into_iter().flatten() {
                        check_old_owner_stops_serving(moved, &attempt, tally);
                        served.iter_mut().for_each(|it| it.add(&attempt));
                    }
                }
            },
            |(moves_by_shard, handoffs), tally| {
                let served = moves_by_shard.into_values().flatten().filter_map(|(_, served)| served);
                served.for_each(|it| it.finish(tally));
                handoffs.into_iter().for_each(|it| it.finish(tally));
            },
        ))
    }
}

/// A completed replica move.
struct CompletedMove<'a> {
    it: &'a Move,
    /// When a node first reported the move as done.
    done: Nanos,
    /// The placement epoch in that report.
    epoch: u64,
    /// When the shard may have started to return to the old node.
    back: Nanos,
}

impl CompletedMove<'_> {
    fn describe(&self) -> String {
        let Move { group, from, to, .. } = self.it;
        format!(
            "{group} had moved from {from} to {to} by {} (epoch {})",
            describe::timestamp(self.done),
            self.epoch
        )
    }
}

/// Returns the system's restores from backup. Each resets the placement and restarts the numbering of moves.
fn restores<'a>(history: &'a History, system: &'a SystemView) -> impl Iterator<Item = &'a Migration> {
    let all = history.migrations.iter();
    all.filter(move |it| it.system == system.name && it.begins_from.is_some())
}

/// Returns the number of restores that had finished by `at`.
fn incarnation(history: &History, system: &SystemView, at: Nanos) -> usize {
    let over = |it: &&Migration| it.until().is_some_and(|until| until <= at);
    restores(history, system).filter(over).count()
}

/// Returns each move by incarnation and id, with the time of the first status request that reported it.
fn first_reported<'a>(history: &History, system: &'a SystemView) -> BTreeMap<(usize, u64), (Nanos, &'a Move)> {
    let mut first: BTreeMap<(usize, u64), (Nanos, &Move)> = BTreeMap::new();
    for (observed, placement) in placements(system) {
        let incarnation = incarnation(history, system, observed.at);
        for it in &placement.moves {
            let requested = observed.requested.unwrap_or(observed.at);
            let known = first.entry((incarnation, it.id)).or_insert((requested, it));
            known.0 = known.0.min(requested);
        }
    }
    first
}

/// Returns the sorted times at which a replica started moving to a node, by node and group. Earlier reports from that
/// node describe a different replica.
pub(crate) fn arrivals<'a>(history: &History, system: &'a SystemView) -> BTreeMap<(&'a str, &'a str), Vec<Nanos>> {
    let mut arrivals: BTreeMap<(&str, &str), Vec<Nanos>> = BTreeMap::new();
    for (at, it) in first_reported(history, system).into_values() {
        arrivals.entry((&it.to, &it.group)).or_default().push(at);
    }
    arrivals.values_mut().for_each(|at| at.sort_unstable());
    arrivals
}

fn completed_moves<'a>(history: &History, system: &'a SystemView) -> Vec<CompletedMove<'a>> {
    let mut done: BTreeMap<(usize, u64), CompletedMove<'_>> = BTreeMap::new();
    let first = first_reported(history, system);
    for (observed, placement) in placements(system) {
        let incarnation = incarnation(history, system, observed.at);
        for it in &placement.moves {
            if it.phase == MovePhase::Done {
                done.entry((incarnation, it.id)).or_insert(CompletedMove {
                    it,
                    done: observed.at,
                    epoch: placement.epoch,
                    back: Nanos(u64::MAX),
                });
            }
        }
    }
    for ((incarnation, _), ended) in &mut done {
        let later = first
            .iter()
            .filter(|(key, _)| key.0 == *incarnation)
            .map(|(_, report)| report);
        let later = later.filter(|(_, other)| other.id > ended.it.id);
        let back = later.filter(|(_, other)| other.group == ended.it.group && other.to == ended.it.from);
        let next_restore = restores(history, system).nth(*incarnation).and_then(Migration::began);
        if let Some(at) = back.map(|(at, _)| *at).chain(next_restore).min() {
            ended.back = at;
        }
    }
    done.into_values().collect()
}

/// Returns the (group, node) pairs that are no longer replicas: sources of completed moves, targets of aborted moves,
/// and nodes of a replaced cluster.
pub(crate) fn left(system: &SystemView) -> BTreeSet<(&str, &str)> {
    let over = placements(system).flat_map(|(_, placement)| &placement.moves);
    let over = over.filter(|it| matches!(it.phase, MovePhase::Done | MovePhase::Aborted));
    let by_number: BTreeMap<u64, &Move> = over.map(|it| (it.id, it)).collect();
    let mut left = BTreeSet::new();
    for it in by_number.into_values() {
        let (leaves, stays) = match it.phase {
            MovePhase::Aborted => (&it.to, &it.from),
            _ => (&it.from, &it.to),
        };
        left.insert((it.group.as_str(), leaves.as_str()));
        left.remove(&(it.group.as_str(), stays.as_str()));
    }
    // A replaced cluster holds no replicas.
    let clusters = replaced_clusters(system);
    let nodes: BTreeSet<&str> = clusters.iter().flat_map(|it| it.nodes.iter().copied()).collect();
    for observed in system.observed.iter().filter(|it| nodes.contains(it.node.as_str())) {
        let held = observed.groups().iter();
        left.extend(held.map(|group| (group.group.as_str(), observed.node.as_str())));
    }
    left
}

/// Checks that each new replica's checksum matches the source's. A mismatch is a violation even if the service detected
/// it and aborted the move.
fn check_checksums(system: &SystemView, tally: &mut CheckAccumulator) {
    // Ids can be reused after a restore, so the key includes the checksums.
    let mut checked = BTreeSet::new();
    for (observed, placement) in placements(system) {
        for it in &placement.moves {
            let Some(ReplicaChecksums { index, source, target }) = it.compared else {
                continue;
            };
            if !checked.insert((it.id, &it.group, &it.to, index, source, target)) {
                continue;
            }
            tally.add_assertions(1);
            if source != target {
                tally.violated(observed.at, || {
                    format!(
                        "the copy of {} on {} differs from the leader: at entry {index} its checksum is \
                         {target:#x} instead of {source:#x}",
                        it.group, it.to
                    )
                });
            }
        }
    }
}

/// A cluster that another cluster has replaced.
struct ReplacedCluster<'a> {
    /// When a node first reported the replacement.
    at: Nanos,
    /// The nodes of the old cluster that reported it.
    nodes: BTreeSet<&'a str>,
    successors: &'a [String],
}

fn replaced_clusters(system: &SystemView) -> Vec<ReplacedCluster<'_>> {
    let mut left: BTreeMap<&[String], ReplacedCluster<'_>> = BTreeMap::new();
    for (observed, placement) in placements(system) {
        let successors = placement.successors.as_slice();
        if successors.is_empty() {
            continue;
        }
        let known = left.entry(successors).or_insert(ReplacedCluster {
            at: observed.at,
            nodes: BTreeSet::new(),
            successors,
        });
        known.at = known.at.min(observed.at);
        // The successors may have been standby nodes of the old cluster.
        if !successors.contains(&observed.node) {
            known.nodes.insert(&observed.node);
        }
    }
    left.into_values().collect()
}

/// Checks that a replaced cluster serves no more requests.
fn check_old_cluster_stops_serving(left: &ReplacedCluster<'_>, attempt: &Attempt<'_>, tally: &mut CheckAccumulator) {
    if attempt.sent > left.at
        && attempt.outcome == Outcome::Ok
        && let Some(responder) = attempt.answered_by.as_deref()
    {
        tally.add_assertions(1);
        if left.nodes.contains(responder) {
            tally.violated(attempt.done, || {
                format!(
                    "{responder} answered a {} sent at {}, although by {} its cluster had been replaced by the \
                     cluster of {}",
                    attempt.class.name(),
                    describe::timestamp(attempt.sent),
                    describe::timestamp(left.at),
                    left.successors.join(", ")
                )
            });
        }
    }
}

/// Checks that the old node does not answer an attempt on the shard that has moved.
fn check_old_owner_stops_serving(moved: &CompletedMove<'_>, attempt: &Attempt<'_>, tally: &mut CheckAccumulator) {
    if attempt.sent > moved.done && attempt.done < moved.back && attempt.outcome == Outcome::Ok {
        tally.add_assertions(1);
        if attempt.answered_by.as_deref() == Some(&moved.it.from) {
            tally.violated(attempt.done, || {
                format!(
                    "{} answered a {} of {} sent at {}, although {}",
                    moved.it.from,
                    attempt.class.name(),
                    moved.it.group,
                    describe::timestamp(attempt.sent),
                    moved.describe()
                )
            });
        }
    }
}

/// Checks that the old node does not claim leadership once its own placement map shows the move as done.
fn check_old_owner_stops_leading(system: &SystemView, moved: &CompletedMove<'_>, tally: &mut CheckAccumulator) {
    for observed in system.observed.iter().filter(|it| it.node == moved.it.from) {
        let Some(status) = &observed.status else { continue };
        let knows = status.placement.as_ref().is_some_and(|placement| {
            let own = placement.moves.iter().find(|it| it.id == moved.it.id);
            own.is_some_and(|it| it.phase == MovePhase::Done)
        });
        if !knows || observed.at >= moved.back {
            continue;
        }
        let leads = status
            .groups
            .iter()
            .find(|group| group.group == moved.it.group && group.leader);
        tally.add_assertions(1);
        if let Some(group) = leads {
            tally.violated(observed.at, || {
                format!(
                    "{} reported at {} that it leads {} in term {}, although it knew that {}",
                    moved.it.from,
                    describe::timestamp(observed.at),
                    group.group,
                    group.term,
                    moved.describe()
                )
            });
        }
    }
}
