//! Ownership checks for conversations handed off between shards: the destination has the source's data, and its leader
//! serves them.
//!
//! Three status reports prove that a node was not the leader: it reported the same term just before the request and
//! just after the response, and another node reported leading that term. This works because a term has one leader and
//! terms never decrease.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::Nanos,
    history::{Migration, MigrationEnd, Outcome},
};

use crate::{
    checks::{
        CheckAccumulator,
        cluster::{group_reports, placements, served::check_any_served},
        describe,
    },
    window::{Attempt, History, SystemView},
};

/// A handoff with its source and destination shards, and the time by which it had ended.
struct Handoff<'a> {
    it: &'a Migration,
    from: &'a str,
    to: &'a str,
    ended: Nanos,
}

/// A node's term for one shard, with the times of the status request and response.
#[derive(Clone, Copy)]
struct TermReport {
    requested: Nanos,
    answered: Nanos,
    term: u64,
}

/// Checks that the source and destination checksums match. A mismatch is a violation even if the service detected it
/// and aborted the handoff.
pub(crate) fn check_checksums(system: &SystemView, tally: &mut CheckAccumulator) {
    // Ids can be reused after a restore, so the key includes the checksums.
    let mut checked = BTreeSet::new();
    for (observed, placement) in placements(system) {
        for it in &placement.hand_overs {
            if !checked.insert((it.id, &it.from, &it.to, it.records, it.source, it.target)) {
                continue;
            }
            tally.add_assertions(1);
            if it.source != it.target {
                tally.violated(observed.at, || {
                    format!(
                        "the data handed off to {} from {} differs: {} records have checksum {:#x} at the \
                         destination and {:#x} at the source",
                        it.to, it.from, it.records, it.target, it.source
                    )
                });
            }
        }
    }
}

/// Checks that after a handoff, every response for the destination shard came from its leader.
pub(crate) fn check_served_by_leader(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let all = handoffs(history, system);
    if all.is_empty() {
        return;
    }
    let (term_reports, leaders) = term_reports(system);
    let restores = history.restores(system);
    for handoff in all.iter().filter(|handoff| completed(handoff.it)) {
        let requested = system
            .attempts_in(handoff.ended..Nanos(u64::MAX))
            .filter(|op| op.shard == handoff.to && op.outcome == Outcome::Ok && op.class.info().requires_owner)
            // An operation that overlaps a handoff may be served by a different shard.
            .filter(|op| op.intended > handoff.ended && !all.iter().any(|other| other.overlaps(op)))
            .filter(|op| {
                !restores
                    .iter()
                    .any(|(began, _)| *began > handoff.ended && *began <= op.done)
            });
        for op in requested {
            let Some(responder) = op.answered_by.as_deref() else {
                continue;
            };
            let Some(term) = term_reports
                .get(&(responder, handoff.to))
                .and_then(|term_reports| term_throughout(term_reports, &op))
            else {
                continue;
            };
            let Some(leader) = leaders.get(&(handoff.to, term)) else {
                continue;
            };
            tally.add_assertions(1);
            if *leader != responder {
                tally.violated(op.done, || {
                    format!(
                        "{responder} answered a {} of {} sent at {}, although {leader} led it in term {term}: {} had \
                         taken over conversations from {} by {}",
                        op.class.name(),
                        handoff.to,
                        describe::timestamp(op.sent),
                        handoff.to,
                        handoff.from,
                        describe::timestamp(handoff.ended)
                    )
                });
            }
        }
    }
}

/// Checks that some node serves the handed-off conversations until the next handoff.
pub(crate) fn check_available(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let all = handoffs(history, system);
    for handoff in all.iter().filter(|handoff| completed(handoff.it)) {
        let later = all.iter().filter_map(|other| other.it.began());
        let next = later.filter(|began| *began > handoff.ended).min();
        let until = next.unwrap_or(Nanos(u64::MAX)).min(history.load_end());
        let writes = |op: &Attempt<'_>| op.subject.log().is_some();
        let before = system.attempts().filter(writes);
        let before =
            before.filter(|op| op.shard == handoff.from && handoff.it.began().is_some_and(|at| op.intended < at));
        let held: BTreeSet<_> = before.filter_map(|op| op.subject.log()).collect();
        let moved_writes = system.attempts_between(handoff.ended, until).filter(writes);
        let moved_writes =
            moved_writes.filter(|op| op.shard == handoff.to && op.subject.log().is_some_and(|log| held.contains(log)));
        check_any_served(history, system, moved_writes, (handoff.ended, until), tally, || {
            let what = format!("the conversations handed off to {}", handoff.to);
            let why = format!(
                "{} had handed them off by {}",
                handoff.from,
                describe::timestamp(handoff.ended)
            );
            (what, why)
        });
    }
}

impl Handoff<'_> {
    /// Returns whether the operation overlapped this handoff and used its source or destination shard.
    fn overlaps(&self, op: &Attempt<'_>) -> bool {
        let concerned = [self.from, self.to].contains(&op.shard.as_str());
        let began = self.it.began().unwrap_or_default();
        concerned && op.intended <= self.ended && op.done >= began
    }
}

fn completed(it: &Migration) -> bool {
    matches!(it.ended, Some((MigrationEnd::Completed, ..)))
}

fn handoffs<'a>(history: &'a History, system: &'a SystemView) -> Vec<Handoff<'a>> {
    let own = history.migrations.iter();
    let own = own.filter(|it| it.system == system.name);
    let handoff = |it: &'a Migration| {
        let fault = history
            .faults_of(&system.name)
            .find(|fault| fault.id == it.id && fault.effects.moves_keys)?;
        let [from, to] = fault.shards.as_slice() else {
            return None;
        };
        let ended = match &it.ended {
            Some((MigrationEnd::Completed | MigrationEnd::Aborted, at, _)) => *at,
            // Without a known end, treat it as running until the end of the history.
            _ => Nanos(u64::MAX),
        };
        Some(Handoff { it, from, to, ended })
    };
    own.filter_map(handoff).collect()
}

type TermReports<'a> = BTreeMap<(&'a str, &'a str), Vec<TermReport>>;
type Leaders<'a> = BTreeMap<(&'a str, u64), &'a str>;

/// Returns the term reports per node and shard in time order, and the leader per shard and term.
fn term_reports(system: &SystemView) -> (TermReports<'_>, Leaders<'_>) {
    let (mut term_reports, mut leaders) = (TermReports::new(), Leaders::new());
    for (observed, group) in group_reports(system) {
        let report = TermReport {
            requested: observed.requested.unwrap_or(observed.at),
            answered: observed.at,
            term: group.term,
        };
        term_reports
            .entry((&observed.node, &group.group))
            .or_default()
            .push(report);
        if group.leader {
            leaders.insert((&group.group, group.term), &observed.node);
        }
    }
    term_reports
        .values_mut()
        .for_each(|words| words.sort_by_key(|report| report.answered));
    (term_reports, leaders)
}

/// Returns the node's term if it was the same before the operation was sent and after it completed.
fn term_throughout(term_reports: &[TermReport], op: &Attempt<'_>) -> Option<u64> {
    let (earlier, later) = term_reports.split_at(term_reports.partition_point(|report| report.answered <= op.sent));
    let (before, after) = (
        earlier.last()?,
        later.iter().find(|report| report.requested >= op.done)?,
    );
    (before.term == after.term).then_some(before.term)
}
