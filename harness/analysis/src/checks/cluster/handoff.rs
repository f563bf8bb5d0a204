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
        cluster::{group_reports, placements, served::Served},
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

/// Judges the attempts after the handoffs of one system.
pub(super) struct Handoffs<'a> {
    all: Vec<Handoff<'a>>,
    term_reports: TermReports<'a>,
    leaders: Leaders<'a>,
    /// When each restore from a backup began.
    restores: Vec<Nanos>,
    /// Some node must serve the conversations of a completed handoff until the next handoff. Each entry has the index of a
    /// handoff, and the logs that its source held.
    must_be_served: Vec<(usize, BTreeSet<&'a str>, Served)>,
}

impl<'a> Handoffs<'a> {
    /// Returns `None` if the system had no handoff.
    pub(super) fn of(history: &'a History, system: &'a SystemView) -> Option<Self> {
        let all = Some(handoffs(history, system)).filter(|it| !it.is_empty())?;
        let must_be_served = |(index, handoff): (usize, &Handoff<'_>)| {
            let later = all
                .iter()
                .filter_map(|other| other.it.began())
                .filter(|began| *began > handoff.ended);
            let period = handoff.ended..later.fold(history.load_end(), Nanos::min);
            let what = format!("the conversations handed off to {}", handoff.to);
            let why = format!(
                "{} had handed them off by {}",
                handoff.from,
                describe::timestamp(handoff.ended)
            );
            Some((
                index,
                BTreeSet::new(),
                Served::expected(history, system, period, what, why)?,
            ))
        };
        let must_be_served = all
            .iter()
            .enumerate()
            .filter(|(_, handoff)| completed(handoff.it))
            .filter_map(must_be_served)
            .collect();
        let (term_reports, leaders) = term_reports(system);
        Some(Self {
            all,
            term_reports,
            leaders,
            restores: history.restores(system).into_iter().map(|(began, _)| began).collect(),
            must_be_served,
        })
    }

    /// Takes the next attempt, in the order of the scheduled times.
    pub(super) fn add(&mut self, attempt: &Attempt<'a>, tally: &mut CheckAccumulator) {
        if attempt.outcome == Outcome::Ok && attempt.class.info().requires_owner {
            let earlier = self
                .all
                .iter()
                .filter(|handoff| completed(handoff.it) && attempt.intended > handoff.ended);
            earlier.for_each(|handoff| self.check_served_by_leader(handoff, attempt, tally));
        }
        let Some(log) = attempt.subject.log() else { return };
        for (index, held, served) in &mut self.must_be_served {
            let handoff = &self.all[*index];
            if attempt.shard == handoff.from && handoff.it.began().is_some_and(|at| attempt.intended < at) {
                held.insert(log);
            }
            if attempt.shard == handoff.to && held.contains(log) {
                served.add(attempt);
            }
        }
    }

    pub(super) fn finish(self, tally: &mut CheckAccumulator) {
        self.must_be_served
            .into_iter()
            .for_each(|(.., served)| served.finish(tally));
    }

    /// Checks that a success after `handoff` came from the leader, if it is for the destination shard.
    fn check_served_by_leader(&self, handoff: &Handoff<'_>, attempt: &Attempt<'_>, tally: &mut CheckAccumulator) {
        // An operation that overlaps a handoff may be served by a different shard.
        if attempt.shard != handoff.to
            || self.all.iter().any(|other| other.overlaps(attempt))
            || self
                .restores
                .iter()
                .any(|began| *began > handoff.ended && *began <= attempt.done)
        {
            return;
        }
        if let Some(responder) = attempt.answered_by.as_deref()
            && let Some(reports) = self.term_reports.get(&(responder, handoff.to))
            && let Some(term) = term_throughout(reports, attempt)
            && let Some(leader) = self.leaders.get(&(handoff.to, term))
        {
            tally.add_assertions(1);
            if *leader != responder {
                tally.violated(attempt.done, || {
                    format!(
                        "{responder} answered a {} of {} sent at {}, although {leader} led it in term {term}: {} had \
                         taken over conversations from {} by {}",
                        attempt.class.name(),
                        handoff.to,
                        describe::timestamp(attempt.sent),
                        handoff.to,
                        handoff.from,
                        describe::timestamp(handoff.ended)
                    )
                });
            }
        }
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
