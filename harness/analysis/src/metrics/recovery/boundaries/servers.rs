//! The evidence for the servers' steps: detection, election, heal and restart.

use std::{collections::BTreeSet, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{FaultScope, FaultWindow, LogLine, ProcessChange, ProcessEvent},
    plan::LogMilestone,
};

use super::{Boundary, Elected, OutageEvidence, is_hit};
use crate::metrics::recovery::{episode::start, stage::StageKind, status::TermChange};

/// How long a node can be ready before its probe succeeds. A readiness command is repeated at this interval.
const READY_PROBE_DELAY: Duration = Duration::from_millis(100);

impl<'a> OutageEvidence<'a> {
    fn term_changes(&self) -> impl Iterator<Item = &'a TermChange<'a>> {
        let is_affected = |it: &TermChange<'_>| {
            let shards = &self.fault.shards;
            it.sample.system != self.fault.system || shards.is_empty() || shards.iter().any(|shard| shard == it.group)
        };
        let changes = self
            .systems()
            .filter_map(|it| self.term_changes.get(it.name.as_str()))
            .flatten();
        changes.filter(move |it| self.covers(it.sample.at) && is_affected(it))
    }

    fn reported(&self, change: &TermChange<'_>, what: &str) -> Boundary {
        let (sample, kind) = (change.sample, StageKind::Detection);
        let evidence = format!("{} reported {what}", self.name(&sample.system, &sample.node));
        Boundary::seen(kind, change.earliest, sample.at, evidence)
    }

    /// Returns the last new leader. A log line is more exact than a status, so it is preferred.
    pub(super) fn election(&self) -> Option<Elected<'a>> {
        let logged = self
            .milestones(LogMilestone::Election)
            .max_by_key(|it| it.at)
            .map(|line| Elected {
                boundary: self.logged(StageKind::Election, line),
                system: &line.system,
                node: &line.node,
            });
        logged.or_else(|| {
            let change = self
                .term_changes()
                .filter(|it| it.is_leader)
                .max_by_key(|it| it.sample.at)?;
            Some(Elected {
                boundary: self.reported(change, &format!("that it leads {}", change.group)),
                system: &change.sample.system,
                node: &change.sample.node,
            })
        })
    }

    /// Returns the first sign that the failure was noticed.
    pub(super) fn detection(&self, elected: Option<&Elected<'_>>) -> Option<Boundary> {
        self.logged_detection(elected).or_else(|| {
            // A follower also reports the new term, but only after the election.
            let is_campaign =
                |it: &&TermChange<'_>| !it.is_leader && elected.is_some_and(|new| it.sample.at < new.boundary.earliest);
            let change = self.term_changes().filter(is_campaign).min_by_key(|it| it.sample.at)?;
            let boundary = self.reported(change, &format!("a new term of {} without a leader", change.group));
            let latest = elected
                .filter(|_| self.has_overlapping_fault())
                .map(|it| it.boundary.at);
            Some(Boundary {
                latest: latest.unwrap_or(boundary.latest),
                ..boundary
            })
        })
    }

    /// Returns the first `detection` line, with bounds that cover each other line that may be the decisive one.
    fn logged_detection(&self, elected: Option<&Elected<'_>>) -> Option<Boundary> {
        let is_in_time = |it: &&LogLine| elected.is_none_or(|new| it.at <= new.boundary.at);
        let mut lines = Vec::from_iter(self.milestones(LogMilestone::Detection).filter(is_in_time));
        lines.sort_by_key(|it| it.at);
        let (first, last) = (*lines.first()?, *lines.last()?);
        // A node that a fault has cut off campaigns all the time, so the line of the node that won is the better estimate.
        let is_shared = self.has_overlapping_fault() || is_hit(self.fault, &first.system, &first.node);
        let is_of_winner = |it: &&&LogLine| elected.is_some_and(|new| (new.system, new.node) == (&it.system, &it.node));
        let best = lines.iter().find(is_of_winner).filter(|_| is_shared);
        let has_rounds = self
            .milestones(LogMilestone::Election)
            .any(|it| (first.at..last.since).contains(&it.at));
        let precedes_outage = self
            .milestones_of_run(LogMilestone::Detection)
            .any(|it| (start(self.fault)..self.from).contains(&it.at));
        let boundary = self.logged(StageKind::Detection, best.map_or(first, |it| it));
        let latest = if is_shared || has_rounds {
            last.at
        } else {
            boundary.latest
        };
        Some(Boundary {
            earliest: if precedes_outage {
                self.from
            } else {
                self.with_lag(first.since)
            },
            latest: latest.plus(self.time_between_elections(latest)),
            ..boundary
        })
    }

    /// Returns the time from the first to the last `election` line after `since`. Any two lines may belong to two elections, and
    /// the second election may have had a detection without a line.
    fn time_between_elections(&self, since: Nanos) -> Duration {
        let lines = || self.milestones(LogMilestone::Election).filter(|it| it.at >= since);
        let first = lines().map(|it| if it.count > 1 { it.since.max(since) } else { it.at });
        let span = first.min().zip(lines().map(|it| it.at).max());
        span.map(|(first, last)| last.since(first)).unwrap_or_default()
    }

    /// Returns whether another fault was active during the outage.
    fn has_overlapping_fault(&self) -> bool {
        let mut faults = self.systems().flat_map(|it| self.history.faults_of(&it.name));
        faults.any(|it| {
            it.id != self.fault.id
                && it.bursts == 0
                && it.effective.is_some_and(|at| at <= self.to)
                && it.ended().is_none_or(|at| at > self.from)
        })
    }

    /// Returns the faults whose heal began during the outage.
    pub(super) fn heals(&self) -> impl Iterator<Item = &'a FaultWindow> {
        let faults = self.systems().flat_map(|it| self.history.faults_of(&it.name));
        let lasted = |it: &FaultWindow| it.effective.is_some() && (it.healed.is_none() || it.healed > it.effective);
        faults.filter(move |it| it.bursts == 0 && lasted(it) && it.heal_requested.is_some_and(|at| self.covers(at)))
    }

    /// Returns the start and the end of each pause between two faults from `since` until `next`. The later fault may have caused
    /// `next`, which then explains nothing before that fault. A flap is active between its bursts too.
    pub(super) fn pauses_between_faults(&self, since: Nanos, next: &Boundary) -> Vec<Boundary> {
        let to = next.at;
        // Nobody waited for the heal of a fault that outlasts the outage. But such a fault can have caused an election.
        let may_be_cause = |it: &&FaultWindow| {
            it.heal_requested
                .or(it.ended())
                .is_some_and(|at| at <= self.evidence_until)
                || self.fault.parent.as_ref() == Some(&it.id)
                || (next.kind != StageKind::Fault && start(it) >= start(self.fault))
        };
        let faults = self.systems().flat_map(|it| self.history.faults_of(&it.name));
        let begun = faults.filter(|it| it.effective.is_some() && start(it) < to);
        let mut faults = Vec::from_iter(begun.filter(may_be_cause));
        faults.sort_by_key(|it| start(it));
        let (mut found, mut active_until, mut last_ended) = (Vec::new(), since, None);
        for fault in faults {
            let (began, ended) = (start(fault), fault.ended().unwrap_or(to));
            if began > active_until {
                let evidence = last_ended.take().map(|id| format!("fault {id} ended"));
                found.extend(evidence.map(|it| Boundary::seen(StageKind::Fault, active_until, active_until, it)));
                found.push(Boundary::seen(StageKind::Unexplained, began, began, String::new()));
            }
            if ended > active_until {
                (active_until, last_ended) = (ended, Some(&fault.id));
            }
        }
        found
    }

    /// Returns whether the heal of `fault` came before the election, and the other nodes could not have held it alone.
    pub(super) fn election_waited_for(&self, elected: &Elected<'_>, fault: &FaultWindow) -> bool {
        let processes = self
            .history
            .systems
            .get(&fault.system)
            .into_iter()
            .flat_map(|it| &it.processes);
        let nodes = BTreeSet::from_iter(processes.map(|it| &it.node)).len();
        let is_concurrent = |it: &&FaultWindow| {
            it.bursts == 0 && it.effective <= fault.heal_requested && it.ended().is_none_or(|at| at > self.from)
        };
        let others = self
            .history
            .faults_of(&fault.system)
            .filter(|it| it.effective.is_some());
        let faults = Vec::from_iter(others.filter(is_concurrent).chain([fault]));
        let targets = BTreeSet::from_iter(faults.iter().flat_map(|it| &it.targets));
        let left_majority = faults.iter().all(|it| it.effects.scope == FaultScope::Nodes) && 2 * targets.len() < nodes;
        let is_target = fault.system == elected.system && fault.targets.iter().any(|it| it == elected.node);
        fault.heal_requested <= Some(elected.boundary.at) && (is_target || !left_majority)
    }

    /// Returns the starts of nodes during the outage, apart from those that heal the faults `ignored`.
    pub(super) fn starts(&self, ignored: &[&FaultWindow]) -> impl Iterator<Item = &'a ProcessEvent> {
        self.systems().flat_map(|it| &it.processes).filter(move |it| {
            it.change == ProcessChange::Started && self.covers(it.at) && !ignored.iter().any(|fault| heals(fault, it))
        })
    }

    /// Returns the heal of `awaited`, and the end of the last restart.
    pub(super) fn heal_and_restart(&self, awaited: Option<&FaultWindow>, ignored: &[&FaultWindow]) -> Vec<Boundary> {
        let restarts = self.starts(ignored).map(|start| {
            let (kind, node) = (StageKind::Restart, self.name(&start.system, &start.node));
            let is_own = |it: &&LogLine| (&it.system, &it.node) == (&start.system, &start.node) && it.at > start.at;
            let logged = self
                .milestones(LogMilestone::Restart)
                .filter(is_own)
                .min_by_key(|it| it.at);
            let ready = awaited.filter(|it| heals(it, start)).and_then(|it| it.healed);
            let supervisor = LogLine::supervisor_of(&start.node);
            let mut lines = self.systems().flat_map(|it| &it.clues.milestones);
            let supervised = lines.find(|it| it.system == start.system && it.node == supervisor && it.at > start.at);
            match (logged, ready.filter(|at| *at > start.at).or(supervised.map(|it| it.at))) {
                (Some(line), _) => self.logged(kind, line),
                // A probe can be slower than the clients, who then show when the node was ready.
                (None, Some(at)) if at > self.until => {
                    Boundary::seen(kind, start.at, self.to, format!("{node} was started again"))
                }
                (None, Some(at)) => Boundary::seen(
                    kind,
                    self.with_lag(at.minus(READY_PROBE_DELAY)).max(start.at),
                    at,
                    format!("{node} was ready again"),
                ),
                // Nothing shows when the node was ready.
                (None, None) => Boundary {
                    latest: self.until,
                    ..Boundary::seen(kind, start.at, start.at, format!("{node} was started again"))
                },
            }
        });
        let first_start = self.starts(&[]).map(|it| it.at).min();
        let last_restart = restarts.reduce(|a, b| Boundary {
            latest: a.latest.max(b.latest),
            ..if a.at > b.at { a } else { b }
        });
        // Nothing proves that the clients did not wait for the restarts that are left out.
        let has_others = self.starts(&[]).count() > self.starts(ignored).count();
        let restart = last_restart.map(|it| Boundary {
            latest: if has_others {
                it.latest.max(self.until)
            } else {
                it.latest
            },
            ..it.begun_at(first_start)
        });
        let heal = awaited.and_then(|fault| {
            let requested = fault.heal_requested?;
            Some(Boundary {
                // The heal of a node that was down lasts until the node is ready.
                latest: if restart.is_some() { requested } else { fault.healed? },
                ..Boundary::seen(
                    StageKind::Fault,
                    requested,
                    requested,
                    format!("fault {} was healed", fault.id),
                )
            })
        });
        heal.into_iter().chain(restart).collect()
    }
}

fn heals(fault: &FaultWindow, start: &ProcessEvent) -> bool {
    fault.system == start.system && fault.targets.contains(&start.node)
}
