//! Checks Raft safety from the nodes' status reports: at most one leader per term, the commit index never decreases,
//! and replicas with the same applied index have the same state (election safety, leader completeness and state machine
//! safety: Ongaro and Ousterhout, In Search of an Understandable Consensus Algorithm, 2014).
//!
//! The result is inconclusive if the replicas report no digests at a common index after the load.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::Nanos,
    history::{History, Observed, Phase, ProcessChange, SystemView},
};

use crate::{
    CheckAccumulator, Checker,
    cluster::{group_reports, ownership},
    describe,
};

pub(crate) struct Consensus;

impl Checker for Consensus {
    fn name(&self) -> &'static str {
        "consensus"
    }

    fn description(&self) -> &'static str {
        "each term has one leader, commit indexes never decrease, and replicas agree"
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no node reported its term");
        check_one_leader_per_term(history, system, tally);
        check_commit_monotonic(history, system, tally);
        check_final_commit(history, system, tally);
        check_digests_match(system, tally);
        check_all_replicas_compared(history, system, tally);
    }
}

/// Checks that each term has one leader. A restore reuses terms from the backup, so each incarnation is checked
/// separately.
fn check_one_leader_per_term(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let restores = history.restores(system);
    let mut leaders: BTreeMap<(usize, &str, u64), (&str, Nanos)> = BTreeMap::new();
    for (observed, group) in group_reports(system).filter(|(_, g)| g.leader) {
        tally.add_assertions(1);
        let (first, since) = *leaders
            .entry((incarnation(&restores, observed.at), &group.group, group.term))
            .or_insert((&observed.node, observed.at));
        if first != observed.node {
            tally.violated(observed.at, || {
                format!(
                    "{} and {} both led {} in term {} ({} and {})",
                    first,
                    observed.node,
                    group.group,
                    group.term,
                    describe::timestamp(since),
                    describe::timestamp(observed.at)
                )
            });
        }
    }
}

/// Returns the number of restores that had begun by `at`.
fn incarnation(restores: &[(Nanos, Option<Nanos>)], at: Nanos) -> usize {
    restores.partition_point(|(began, _)| *began <= at)
}

/// A reported commit index: the incarnations of the process and the replica, the index, and the status sample.
type CommitReport<'a> = ((usize, usize), u64, &'a Observed);

/// Checks that the commit index never decreases within one incarnation. A restarted process may report less until it
/// catches up, and a replica that moves back to a node starts empty.
fn check_commit_monotonic(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let mut restarts: BTreeMap<&str, Vec<Nanos>> = BTreeMap::new();
    for process in &system.processes {
        match process.change {
            ProcessChange::Started | ProcessChange::Ended { .. } => {
                restarts.entry(&process.node).or_default().push(process.at);
            }
            ProcessChange::Stopped { .. } | ProcessChange::Continued => {}
        }
    }
    let arrivals = ownership::arrivals(history, system);
    let mut reports: BTreeMap<(&str, &str), Vec<CommitReport<'_>>> = BTreeMap::new();
    for (observed, group) in group_reports(system) {
        let (node, name) = (observed.node.as_str(), group.group.as_str());
        let before =
            |edges: Option<&Vec<Nanos>>| edges.map_or(0, |edges| edges.partition_point(|at| *at <= observed.at));
        let incarnation = (before(restarts.get(node)), before(arrivals.get(&(node, name))));
        let known = reports.entry((&observed.node, &group.group)).or_default();
        tally.add_assertions(1);
        // Status requests can overlap, so an older report may be recorded later.
        let before = known.iter().rev().find(|(_, _, earlier)| observed.is_after(earlier));
        if let Some((_, before, earlier)) = before.filter(|(l, commit, _)| *l == incarnation && group.commit < *commit)
        {
            tally.violated(observed.at, || {
                format!(
                    "{} reported commit index {} for {} at {}, but {} at {}",
                    observed.node,
                    before,
                    group.group,
                    describe::timestamp(earlier.at),
                    group.commit,
                    describe::timestamp(observed.at)
                )
            });
        }
        known.push((incarnation, group.commit, observed));
    }
}

/// Checks that the highest commit index ever reported is covered by some node's final report. Only reports since the
/// last restore count; earlier data is checked through its acknowledgements.
fn check_final_commit(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let tear_down = history.tear_down();
    let left = ownership::left(system);
    let mut highest: BTreeMap<&str, (u64, Nanos, &str)> = BTreeMap::new();
    let mut last: BTreeMap<(&str, &str), (u64, &Observed)> = BTreeMap::new();
    let restores = history.restores(system);
    let in_last_incarnation = |at: Nanos| at < tear_down && incarnation(&restores, at) == restores.len();
    for (observed, group) in group_reports(system).filter(|(o, _)| in_last_incarnation(o.at)) {
        let known = highest
            .entry(&group.group)
            .or_insert((group.commit, observed.at, &observed.node));
        if group.commit > known.0 {
            *known = (group.commit, observed.at, &observed.node);
        }
        // If two requests overlap, their order is unknown, so keep the higher commit index.
        let report = last
            .entry((&group.group, &observed.node))
            .or_insert((group.commit, observed));
        if observed.is_after(report.1) || (!report.1.is_after(observed) && group.commit > report.0) {
            *report = (group.commit, observed);
        }
    }
    let load_end = history.load_end();
    for (name, (commit, at, node)) in highest {
        let finals: Vec<_> = last
            .iter()
            .filter(|((group, node), _)| *group == name && !left.contains(&(*group, *node)))
            .map(|(_, report)| *report)
            .collect();
        // Only reports after the load are final, and a node that is down has none. A minority may lag, but any majority
        // includes every committed entry.
        let after_load: Vec<u64> = finals
            .iter()
            .filter(|(_, observed)| observed.at > load_end)
            .map(|(commit, _)| *commit)
            .collect();
        let Some(end) = after_load
            .iter()
            .max()
            .copied()
            .filter(|_| after_load.len() * 2 > finals.len())
        else {
            continue;
        };
        tally.add_assertions(1);
        if end < commit {
            tally.violated(at, || {
                format!(
                    "{node} reported commit index {commit} for {name} at {}, but the highest final commit \
                     index is {end}",
                    describe::timestamp(at)
                )
            });
        }
    }
}

/// Checks that replicas report the same digest at the same applied index, whenever they report it.
fn check_digests_match(system: &SystemView, tally: &mut CheckAccumulator) {
    let mut digests: BTreeMap<(&str, u64), (u64, &str)> = BTreeMap::new();
    for (observed, group) in group_reports(system).filter(|(_, g)| g.digest != 0) {
        tally.add_assertions(1);
        let (digest, node) = *digests
            .entry((&group.group, group.applied))
            .or_insert((group.digest, &observed.node));
        if digest != group.digest {
            tally.violated(observed.at, || {
                format!(
                    "{node} and {} differ in {} at index {}: digest {digest:016x} and {:016x}",
                    observed.node, group.group, group.applied, group.digest
                )
            });
        }
    }
}

/// For each applied index, the nodes that reported a digest after the load.
type DigestReports<'a> = BTreeMap<u64, BTreeSet<&'a str>>;

/// Checks that all replicas of each group reported a digest at a common index after the load.
fn check_all_replicas_compared(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let Some(load_end) = history.phases.start(Phase::Drain) else {
        return;
    };
    let tear_down = history.tear_down();
    let mut holders: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut reports: BTreeMap<&str, DigestReports> = BTreeMap::new();
    for (observed, group) in group_reports(system).filter(|(o, _)| o.at < tear_down) {
        holders.entry(&group.group).or_default().insert(&observed.node);
        if group.digest != 0 && observed.at >= load_end {
            let at_index = reports
                .entry(&group.group)
                .or_default()
                .entry(group.applied)
                .or_default();
            at_index.insert(&observed.node);
        }
    }
    // Skip this for systems that do not support digests.
    if reports.is_empty() && !system.reports_digests {
        return;
    }
    // A status without any groups still counts as a response.
    let responded = system.observed.iter().filter(|o| o.status.is_some());
    let responded: BTreeSet<&str> = responded.map(|o| o.node.as_str()).collect();
    let known = system.observed.iter().map(|o| o.node.as_str());
    if let Some(silent_node) = known.into_iter().find(|node| !responded.contains(node)) {
        tally.inconclusive(|| {
            format!("{silent_node} never reported its replica groups, so its replicas were not compared")
        });
    }
    let left = ownership::left(system);
    for (group, mut holders) in holders {
        holders.retain(|node| !left.contains(&(group, *node)));
        let reports = reports.remove(group).unwrap_or_default();
        if reports.values().any(|nodes| nodes.is_superset(&holders)) {
            tally.add_assertions(1);
        } else {
            tally.inconclusive(|| {
                let nodes: Vec<String> = holders
                    .iter()
                    .map(|node| describe_replica(history, system, node, &reports))
                    .collect();
                format!(
                    "the replicas of {group} reported no digests at a common index after the load: {}",
                    nodes.join(", ")
                )
            });
        }
    }
}

/// Describes the last index at which a node reported a digest, or why it reported none.
fn describe_replica(history: &History, system: &SystemView, node: &str, reports: &DigestReports) -> String {
    let last = reports.iter().rev().find(|(_, nodes)| nodes.contains(node));
    if let Some((index, _)) = last {
        return format!("{node} was at {index}");
    }
    let tear_down = history.tear_down();
    let mut process_events = system.processes.iter().rev();
    let incarnation = process_events.find(|process| {
        let frozen = matches!(process.change, ProcessChange::Stopped { .. } | ProcessChange::Continued);
        process.node == node && process.at < tear_down && !frozen
    });
    if let Some(ProcessChange::Ended { how, asked_for: true }) = incarnation.map(|process| &process.change) {
        return format!("{node} was terminated by the run ({how}) and not restarted");
    }
    let active_fault = history
        .faults_of(&system.name)
        .find(|fault| fault.effective.is_some() && fault.ended().is_none() && fault.targets.iter().any(|t| t == node));
    match active_fault {
        Some(fault) => format!("{node} reported no digest while fault {} was still active", fault.id),
        None => format!("{node} reported no digest"),
    }
}
