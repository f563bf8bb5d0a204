//! Checks Raft safety from the nodes' status reports: at most one leader per term, the commit index never decreases,
//! and replicas with the same applied index have the same state (election safety, leader completeness and state machine
//! safety: Ongaro and Ousterhout, In Search of an Understandable Consensus Algorithm, 2014).
//!
//! The result is inconclusive if the replicas report no digests at a common index after the load.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{GroupStatus, Observed, Phase, ProcessChange},
};

use crate::{
    checks::{
        CheckAccumulator, Checker, Monitor,
        cluster::{group_reports, ownership},
        describe,
    },
    window::{History, Input, SystemView},
};

/// More status requests than this are never in flight to one node.
const OVERLAP_MAX: usize = 32;

pub(crate) struct Consensus;

impl Checker for Consensus {
    fn name(&self) -> &'static str {
        "consensus"
    }

    fn description(&self) -> &'static str {
        "each term has one leader, commit indexes never decrease, and replicas agree"
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut groups: LookupMap<String, GroupReports> = LookupMap::default();
        // A restart can be recorded long after it happened, so these are judged at the end.
        let mut decreases = Vec::new();
        Some(Monitor::new(move |input, history, system, tally| {
            let observed = match input {
                Input::Observed(observed) => observed,
                Input::End => {
                    return decreases
                        .iter()
                        .for_each(|it| check_decrease(history, system, it, tally));
                }
                _ => return,
            };
            for group in observed.groups().iter().filter(|it| !it.term_inferred) {
                let known = groups.entry(group.group.clone()).or_default();
                let incarnation = incarnation(&history.restores(system), observed.at);
                known.check_one_leader_per_term(incarnation, observed, group, tally);
                tally.add_assertions(1);
                decreases.extend(known.decrease(observed, group));
                known.check_digests_match(observed, group, tally);
            }
        }))
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no node reported its term");
        check_final_commit(history, system, tally);
        check_all_replicas_compared(history, system, tally);
    }
}

/// What the nodes have reported about one replica group.
#[derive(Default)]
struct GroupReports {
    /// The first leader of each incarnation and term, and when it reported that.
    leaders: BTreeMap<(usize, u64), (String, Nanos)>,
    /// The time and commit index of each node's latest reports.
    commits: BTreeMap<String, VecDeque<(Nanos, u64)>>,
    /// The first digest at each applied index, with its node.
    digests: BTreeMap<u64, (u64, String)>,
}

impl GroupReports {
    /// Checks that each term has one leader. A restore reuses terms from the backup, so each incarnation is checked
    /// separately.
    fn check_one_leader_per_term(
        &mut self,
        incarnation: usize,
        observed: &Observed,
        group: &GroupStatus,
        tally: &mut CheckAccumulator,
    ) {
        if !group.leader {
            return;
        }
        tally.add_assertions(1);
        let leader = self.leaders.entry((incarnation, group.term));
        let (first, since) = leader.or_insert_with(|| (observed.node.clone(), observed.at));
        if *first != observed.node {
            tally.violated(observed.at, || {
                let [since, at] = [*since, observed.at].map(describe::timestamp);
                format!(
                    "{first} and {} both led {} in term {} ({since} and {at})",
                    observed.node, group.group, group.term
                )
            });
        }
    }

    /// Notes a node's commit index, and returns how it fell if it did.
    fn decrease(&mut self, observed: &Observed, group: &GroupStatus) -> Option<Decrease> {
        let known = self.commits.entry(observed.node.clone()).or_default();
        // Status requests can overlap, so an older report may be recorded later.
        let earlier = known
            .iter()
            .rfind(|(at, _)| *at <= observed.requested.unwrap_or(observed.at))
            .copied();
        let to = (observed.at, group.commit);
        known.push_back(to);
        known.drain(..known.len().saturating_sub(OVERLAP_MAX));
        earlier.filter(|from| to.1 < from.1).map(|from| Decrease {
            node: observed.node.clone(),
            group: group.group.clone(),
            from,
            to,
        })
    }

    /// Checks that replicas report the same digest at the same applied index, whenever they report it.
    fn check_digests_match(&mut self, observed: &Observed, group: &GroupStatus, tally: &mut CheckAccumulator) {
        if group.digest == 0 {
            return;
        }
        tally.add_assertions(1);
        let (digest, node) = self
            .digests
            .entry(group.applied)
            .or_insert_with(|| (group.digest, observed.node.clone()));
        if *digest != group.digest {
            tally.violated(observed.at, || {
                format!(
                    "{node} and {} differ in {} at index {}: digest {digest:016x} and {:016x}",
                    observed.node, group.group, group.applied, group.digest
                )
            });
        }
    }
}

/// Two reports of a node, each with its time and commit index.
struct Decrease {
    node: String,
    group: String,
    from: (Nanos, u64),
    to: (Nanos, u64),
}

/// Checks that the commit index never decreases. A restarted process may report less until it catches up, and a replica
/// that moves back to a node starts empty.
fn check_decrease(history: &History, system: &SystemView, decrease: &Decrease, tally: &mut CheckAccumulator) {
    let Decrease {
        node,
        group,
        from: (earlier, before),
        to: (at, after),
    } = decrease;
    let is_between = |time: &Nanos| earlier < time && time <= at;
    let mut processes = system
        .processes
        .iter()
        .filter(|it| it.node == *node && is_between(&it.at));
    let has_restarted = processes.any(|it| matches!(it.change, ProcessChange::Started | ProcessChange::Ended { .. }));
    let has_moved_in = || {
        ownership::arrivals(history, system)
            .get(&(node.as_str(), group.as_str()))
            .is_some_and(|it| it.iter().any(is_between))
    };
    if !has_restarted && !has_moved_in() {
        tally.violated(*at, || {
            let [earlier, at] = [*earlier, *at].map(describe::timestamp);
            format!("{node} reported commit index {before} for {group} at {earlier}, but {after} at {at}")
        });
    }
}

/// Returns the number of restores that had begun by `at`.
fn incarnation(restores: &[(Nanos, Option<Nanos>)], at: Nanos) -> usize {
    restores.partition_point(|(began, _)| *began <= at)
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
