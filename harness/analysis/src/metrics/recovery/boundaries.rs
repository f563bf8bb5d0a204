//! Finds the evidence that ends each stage of one outage.
//!
//! The servers' steps come first: detection, heal, restart and election, in the order in which they were seen. The clients' steps follow
//! from the last of those: reconnecting, back-off and backlog. Whatever remains is unexplained.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, log_text},
    history::{Class, FaultScope, FaultWindow, LogLine, Phase, ProcessChange, ProcessEvent, SessionChange},
    plan::LogMilestone,
    target::qualified,
};

use super::{
    episode::{REACTION, start},
    harness_lag::HarnessLag,
    stage::StageKind,
    status::{TermChange, TermChanges},
};
use crate::{
    metrics::{Bucket, Series},
    window::{FailurePeriod, History, SystemView},
};

/// The fewest operations that count as a backlog.
const BACKLOG_MIN: i64 = 5;
/// A node that is silent about its backlog for longer than this is not shown to work on it.
const BACKLOG_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The end of a stage.
#[derive(Clone, Debug)]
pub(super) struct Boundary {
    pub(super) kind: StageKind,
    /// The best estimate of when the evidence came about, and the limits of its error.
    pub(super) at: Nanos,
    pub(super) earliest: Nanos,
    pub(super) latest: Nanos,
    /// When the step began, if it may overlap the stages before it. For example, a restart can begin before a detection ends.
    pub(super) began: Option<Nanos>,
    pub(super) evidence: String,
}

impl Boundary {
    /// Creates a boundary for something that was seen `at`, and happened no earlier than `earliest`.
    fn seen(kind: StageKind, earliest: Nanos, at: Nanos, evidence: String) -> Self {
        let (earliest, latest) = (earliest.min(at), at);
        Self {
            kind,
            at,
            earliest,
            latest,
            began: None,
            evidence,
        }
    }

    fn begun_at(self, began: Option<Nanos>) -> Self {
        Self { began, ..self }
    }
}

/// A new leader.
struct Elected<'a> {
    boundary: Boundary,
    system: &'a str,
    node: &'a str,
}

/// What is known about one outage of one class.
pub(super) struct OutageEvidence<'a> {
    pub(super) history: &'a History,
    /// The system whose clients had the outage.
    pub(super) system: &'a SystemView,
    pub(super) class: Class,
    /// The fault that the outage follows.
    pub(super) fault: &'a FaultWindow,
    pub(super) series: &'a Series,
    pub(super) harness_lag: &'a HarnessLag,
    pub(super) term_changes: &'a TermChanges<'a>,
    /// Evidence before this time belongs to something else.
    pub(super) from: Nanos,
    /// The scheduled time of the first operation after the outage.
    pub(super) to: Nanos,
    /// That operation may itself have waited for the recovery, so evidence counts until this later time.
    pub(super) until: Nanos,
    /// An operation that takes longer than this is part of an outage.
    pub(super) latency_limit: Duration,
}

impl<'a> OutageEvidence<'a> {
    /// Returns the boundaries in time order.
    pub(super) fn boundaries(&self) -> Vec<Boundary> {
        let elected = self.election();
        let is_needed = |fault: &&FaultWindow| elected.as_ref().is_none_or(|it| self.election_waited_for(it, fault));
        let awaited = self.heals().filter(is_needed).max_by_key(|it| it.heal_requested);
        let ignored = Vec::from_iter(self.heals().filter(|it| !is_needed(it)));
        let mut found = self.heal_and_restart(awaited, &ignored);
        // A node that is elected before it is ready, as in etcd, holds the election as a part of its restart.
        let is_part_of_restart = |new: &Elected<'_>| {
            let is_own = |it: &&ProcessEvent| (it.system.as_str(), it.node.as_str()) == (new.system, new.node);
            self.starts(&ignored).filter(is_own).any(|it| it.at <= new.boundary.at)
                && found
                    .iter()
                    .any(|it| it.kind == StageKind::Restart && it.at >= new.boundary.at)
        };
        let election = elected.as_ref().filter(|it| !is_part_of_restart(it));
        // If only the heal ended the outage, it does not matter when the nodes noticed the fault.
        let detection = (election.is_some() || found.is_empty())
            .then(|| self.detection(election))
            .flatten();
        let detected = detection.as_ref().map(|it| it.earliest);
        found.extend(detection.map(|it| it.begun_at(Some(self.from))));
        found.extend(election.map(|it| Boundary {
            kind: detected.map_or(StageKind::Failover, |_| StageKind::Election),
            ..it.boundary.clone().begun_at(detected)
        }));
        found.sort_by_key(|it| it.at);
        // A detection after the last election begins another one, whose end is not known.
        let is_after_election = |it: &LogLine| election.is_some_and(|new| it.since > new.boundary.at);
        if self.milestones(LogMilestone::Detection).any(is_after_election) {
            found.iter_mut().for_each(|it| it.latest = it.latest.max(self.until));
        }

        let last = |found: &[Boundary]| found.last().map_or(self.from, |it| it.at);
        if !found.is_empty() {
            let reconnection = self.reconnection(last(&found), elected.as_ref());
            found.extend(reconnection.map(|it| it.begun_at(election.map(|new| new.boundary.earliest))));
        }
        found.extend(self.sessions_back(last(&found)));
        found.extend(self.client_timeouts(last(&found)));
        // The new leader was not enough if the outage went on until the heal.
        let ended_outage = |it: &&FaultWindow| {
            it.heal_requested > Some(last(&found)) && it.healed.is_some_and(|at| self.to <= at.plus(REACTION))
        };
        if let Some(fault) = ignored
            .iter()
            .copied()
            .filter(ended_outage)
            .max_by_key(|it| it.heal_requested)
        {
            let since = last(&found);
            found.extend(
                self.heal_and_restart(Some(fault), &[])
                    .into_iter()
                    .filter(|it| it.at > since),
            );
        }
        found.extend(self.logged_backlog(found.last()));
        // A queue also shrinks when the load ends.
        if self.to < self.history.load_end() {
            found.extend(self.backlog(last(&found)));
        }
        // If the clients may not have needed the heal, their own steps may have begun with the outage.
        let is_doubtful = |it| self.heals().count() > 1 || !heal_was_needed(self.history, it, self.until);
        if awaited.is_some_and(is_doubtful) && elected.is_none() {
            let is_of_clients =
                |it: &&mut Boundary| matches!(it.kind, StageKind::Reconnect | StageKind::Backoff | StageKind::Backlog);
            found
                .iter_mut()
                .filter(is_of_clients)
                .for_each(|it| it.began = Some(self.from));
        }
        found
    }

    fn covers(&self, at: Nanos) -> bool {
        (self.from..=self.until).contains(&at)
    }

    /// Returns the system, its dependencies, and the system that the fault hit.
    fn systems(&self) -> impl Iterator<Item = &'a SystemView> + use<'a> {
        let (own, fault) = (self.system, self.fault);
        let systems = self.history.systems.values();
        systems.filter(move |it| it.name == own.name || it.name == fault.system || own.depends_on.contains(&it.name))
    }

    fn name(&self, system: &str, node: &str) -> String {
        match self.history.systems.len() {
            1 => node.to_owned(),
            _ => qualified(node, system),
        }
    }

    /// Returns the lines of the outage that match `milestone`.
    fn milestones(&self, milestone: LogMilestone) -> impl Iterator<Item = &'a LogLine> {
        self.milestones_of_run(milestone).filter(|it| self.covers(it.at))
    }

    fn milestones_of_run(&self, milestone: LogMilestone) -> impl Iterator<Item = &'a LogLine> {
        let lines = self.systems().flat_map(|it| &it.clues.milestones);
        let lines = Vec::from_iter(lines.filter(|it| it.milestone == Some(milestone)));
        // A line that a healthy system writes too says nothing about the fault. But nodes do open connections all the time.
        let steady_began = self.history.phases.start(Phase::Steady);
        let first_fault = self
            .history
            .faults
            .iter()
            .filter_map(|it| it.requested.or(it.effective))
            .min();
        let is_routine = |it: &&&LogLine| {
            milestone != LogMilestone::Reconnect
                && steady_began.is_some()
                && (steady_began..first_fault).contains(&Some(it.at))
        };
        let template = |it: &LogLine| log_text::template_id(&it.text);
        let routine = BTreeSet::from_iter(lines.iter().filter(is_routine).map(|it| template(it)));
        let lines = lines.into_iter();
        lines.filter(move |it| !routine.contains(&template(it)))
    }

    /// Returns the earliest time of something that the harness thinks happened no earlier than `since`.
    fn with_lag(&self, since: Nanos) -> Nanos {
        Nanos(since.0.saturating_sub(self.harness_lag.at(since)))
    }

    fn logged(&self, kind: StageKind, line: &LogLine) -> Boundary {
        let (node, message) = (self.name(&line.system, &line.node), log_text::message(&line.text));
        Boundary::seen(
            kind,
            self.with_lag(line.since),
            line.at,
            format!("{node} logged: {message}"),
        )
    }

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
    fn election(&self) -> Option<Elected<'a>> {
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
    fn detection(&self, elected: Option<&Elected<'_>>) -> Option<Boundary> {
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
        // A node that another fault has cut off campaigns all the time, so the line of the node that won is the better estimate.
        let is_shared = self.has_overlapping_fault();
        let is_of_winner = |it: &&&LogLine| elected.is_some_and(|new| (new.system, new.node) == (&it.system, &it.node));
        let best = lines.iter().find(is_of_winner).filter(|_| is_shared);
        let has_rounds = self
            .milestones(LogMilestone::Election)
            .any(|it| (first.at..last.since).contains(&it.at));
        let precedes_outage = self
            .milestones_of_run(LogMilestone::Detection)
            .any(|it| (start(self.fault)..self.from).contains(&it.at));
        let boundary = self.logged(StageKind::Detection, best.map_or(first, |it| it));
        Some(Boundary {
            earliest: if precedes_outage {
                self.from
            } else {
                self.with_lag(first.since)
            },
            latest: if is_shared || has_rounds {
                last.at
            } else {
                boundary.latest
            },
            ..boundary
        })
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
    fn heals(&self) -> impl Iterator<Item = &'a FaultWindow> {
        let faults = self.systems().flat_map(|it| self.history.faults_of(&it.name));
        let lasted = |it: &FaultWindow| it.effective.is_some() && (it.healed.is_none() || it.healed > it.effective);
        faults.filter(move |it| it.bursts == 0 && lasted(it) && it.heal_requested.is_some_and(|at| self.covers(at)))
    }

    /// Returns whether the heal of `fault` came before the election, and the other nodes could not have held it alone.
    fn election_waited_for(&self, elected: &Elected<'_>, fault: &FaultWindow) -> bool {
        let processes = self
            .history
            .systems
            .get(&fault.system)
            .into_iter()
            .flat_map(|it| &it.processes);
        let nodes = BTreeSet::from_iter(processes.map(|it| &it.node)).len();
        let left_majority = fault.effects.scope == FaultScope::Nodes && 2 * fault.targets.len() <= nodes;
        let is_target = fault.system == elected.system && fault.targets.iter().any(|it| it == elected.node);
        fault.heal_requested <= Some(elected.boundary.at) && (is_target || !left_majority)
    }

    /// Returns the starts of nodes during the outage, apart from those that heal the faults `ignored`.
    fn starts(&self, ignored: &[&FaultWindow]) -> impl Iterator<Item = &'a ProcessEvent> {
        self.systems().flat_map(|it| &it.processes).filter(move |it| {
            it.change == ProcessChange::Started && self.covers(it.at) && !ignored.iter().any(|fault| heals(fault, it))
        })
    }

    /// Returns the heal of `awaited`, and the end of the last restart.
    fn heal_and_restart(&self, awaited: Option<&FaultWindow>, ignored: &[&FaultWindow]) -> Vec<Boundary> {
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
        let first_start = self.starts(ignored).map(|it| it.at).min();
        let last_restart = restarts.reduce(|a, b| Boundary {
            latest: a.latest.max(b.latest),
            ..if a.at > b.at { a } else { b }
        });
        let restart = last_restart.map(|it| it.begun_at(first_start));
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

    /// Returns when the last node that connects to a dependency after `since` did so for the first time.
    fn reconnection(&self, since: Nanos, elected: Option<&Elected<'_>>) -> Option<Boundary> {
        let lines = self.milestones(LogMilestone::Reconnect).filter(|it| it.at >= since);
        let logged = last_of_firsts(lines.map(|it| ((&it.system, &it.node), self.logged(StageKind::Reconnect, it))));
        logged.or_else(|| {
            let connections = self.systems().flat_map(|it| &it.clues.connections);
            let opened = connections.filter(|it| {
                let is_to_leader = |new: &Elected<'_>| (new.system, new.node) == (&it.to_system, &it.to_node);
                let is_affected = [&it.system, &it.to_system].contains(&&self.fault.system);
                !it.refused && (since..=self.until).contains(&it.at) && elected.map_or(is_affected, is_to_leader)
            });
            last_of_firsts(opened.map(|it| {
                let (from, to) = (qualified(&it.node, &it.system), qualified(&it.to_node, &it.to_system));
                // Of several connections, the first ends the stage.
                let (earliest, evidence) = (self.with_lag(it.since), format!("{from} opened a connection to {to}"));
                let at = if it.count > 1 { it.since.max(since) } else { it.at };
                let boundary = Boundary::seen(StageKind::Reconnect, earliest, at, evidence);
                (
                    (&it.system, &it.node),
                    Boundary {
                        latest: it.at,
                        ..boundary
                    },
                )
            }))
        })
    }

    fn failures_after(&self, since: Nanos) -> impl Iterator<Item = &'a FailurePeriod> {
        let failures = self.system.clues.failures.iter();
        failures.filter(move |it| it.last_sent > since && it.first_sent <= self.to)
    }

    /// Returns when the last session that the outage disconnected was back, if that was after `since`.
    fn sessions_back(&self, since: Nanos) -> Option<Boundary> {
        let sessions = &self.system.sessions;
        let during = sessions[sessions.partition_point(|it| it.at < self.from)..]
            .iter()
            .take_while(|it| it.at <= self.until);
        let (mut lost, mut back) = (BTreeSet::new(), None);
        for update in during {
            match update.change {
                SessionChange::Lost { .. } => drop(lost.insert(update.session)),
                SessionChange::Connected { .. } if lost.remove(&update.session) => back = Some(update.at),
                _ => {}
            }
        }
        let at = back.filter(|at| *at > since)?;
        // With no step of the servers before it, the last login only repeats that the outage ended.
        let (kind, why) = match self.failures_after(since).any(|it| it.class == Class::LogIn) {
            _ if since == self.from => return None,
            true => (StageKind::Reconnect, ""),
            false => (StageKind::Backoff, ", and no login had failed in this stage"),
        };
        Some(Boundary::seen(
            kind,
            self.with_lag(at),
            at,
            format!("the last session was connected again{why}"),
        ))
    }

    /// Returns the time after `since` in which attempts timed out only on nodes that the fault held, while the other nodes served.
    fn client_timeouts(&self, since: Nanos) -> Vec<Boundary> {
        let fault = self.fault;
        let is_held = |it: &&FailurePeriod| {
            // An attempt that is refused at once goes on to another node, so only one that waits costs time.
            it.longest >= self.until.since(self.to)
                && fault.system == self.system.name
                && it.node.as_ref().is_some_and(|node| fault.targets.contains(node))
        };
        let of_class = self
            .failures_after(since)
            .filter(|it| it.class == self.class || self.class == Class::Deliver);
        let (held, others): (Vec<_>, Vec<_>) = of_class.partition(is_held);
        let held_until = fault.heal_requested.map_or(self.to, |at| at.min(self.to));
        let Some(last) = held
            .iter()
            .max_by_key(|it| it.last_sent)
            .filter(|it| it.last_sent.min(held_until) > since)
        else {
            return Vec::new();
        };
        let (at, slack) = (last.last_sent.min(held_until), self.until.since(self.to));
        let others_until = others
            .iter()
            .map(|it| it.last_sent)
            .max()
            .filter(|it| *it > since.plus(slack));
        let Some(served) = self.served_since(others_until.unwrap_or(since), at) else {
            return Vec::new();
        };
        let others_until = Some(served)
            .filter(|it| *it > since.plus(slack.max(2 * self.series.width)))
            .or(others_until);
        let node = last.node.as_deref().unwrap_or_default();
        let evidence = format!(
            "the load kept sending to {node} ({}), and nothing failed elsewhere",
            last.error
        );
        let unexplained = others_until.map(|at| Boundary::seen(StageKind::Unexplained, at, at, String::new()));
        unexplained
            .into_iter()
            .chain([Boundary::seen(StageKind::Backoff, at, at, evidence)])
            .collect()
    }

    fn buckets(&self) -> impl Iterator<Item = (Nanos, &'a Bucket)> + use<'a> {
        let (width, buckets) = (self.series.width, self.series.classes.get(&self.class));
        (1..)
            .map(move |number| Nanos::from_duration(width * number))
            .zip(buckets.into_iter().flatten())
    }

    /// Returns the time from which most successful operations were within their latency limit, until `to`.
    fn served_since(&self, from: Nanos, to: Nanos) -> Option<Nanos> {
        let limit_ms = self.latency_limit.as_secs_f64() * 1e3;
        let buckets = self.buckets().filter(|(end, _)| from < *end && *end <= to);
        let is_fast = Vec::from_iter(buckets.filter_map(|(end, it)| Some((end, it.p50_ms? <= limit_ms))));
        // By chance, most operations of one or two buckets can go to the node that the fault holds.
        let last_slow = is_fast
            .windows(3)
            .rposition(|it| it.iter().all(|(_, is_fast)| !is_fast));
        let (end, _) = is_fast[last_slow.unwrap_or(0)..].iter().find(|it| it.1)?;
        Some(end.minus(self.series.width).max(from))
    }

    /// Returns the time after the `previous` boundary in which a node says that it works off a queue.
    fn logged_backlog(&self, previous: Option<&Boundary>) -> Vec<Boundary> {
        let mut lines = Vec::from_iter(self.milestones(LogMilestone::Backlog));
        lines.sort_by_key(|it| it.at);
        let count: i64 = lines.iter().map(|it| it.count.cast_signed()).sum();
        let Some(&last) = lines.last().filter(|_| count >= BACKLOG_MIN) else {
            return Vec::new();
        };
        let began = lines.iter().map(|it| self.with_lag(it.since)).min();
        let backlog = self.logged(StageKind::Backlog, last).begun_at(began);
        if let Some(previous) = previous.filter(|it| it.at >= last.at) {
            // The work overlapped the earlier stages, so only the upper limit has it.
            let Boundary {
                at, earliest, latest, ..
            } = *previous;
            return vec![Boundary {
                at,
                earliest,
                latest,
                ..backlog
            }];
        }
        let unbroken_since = lines.iter().rev().fold(last.since, |since, it| {
            if it.at.plus(BACKLOG_PAUSE_MAX) >= since {
                since.min(it.since)
            } else {
                since
            }
        });
        let is_late = unbroken_since > previous.map_or(self.from, |it| it.at).plus(2 * self.series.width);
        let earliest = self.with_lag(unbroken_since);
        let unexplained =
            is_late.then(|| Boundary::seen(StageKind::Unexplained, earliest, unbroken_since, String::new()));
        unexplained.into_iter().chain([backlog]).collect()
    }

    /// Returns the time after `since` in which the number of waiting operations fell steadily from its peak to at most half of it.
    fn backlog(&self, since: Nanos) -> Vec<Boundary> {
        let (width, mut waiting, mut queue) = (self.series.width, 0, Vec::new());
        for (end, it) in self.buckets().take_while(|(end, _)| *end <= self.to) {
            // Only operations that succeed in the end are in the queue.
            waiting += it
                .offered
                .saturating_sub(it.failed + it.unknown + it.shed)
                .cast_signed()
                - it.done_ok.cast_signed();
            queue.extend((end.plus(width) > since).then_some((waiting, end)));
        }
        let Some(&(most, peaked)) = queue.iter().max() else {
            return Vec::new();
        };
        let (mut least, mut ended) = (most, self.to);
        for &(waiting, end) in queue.iter().filter(|(_, end)| *end > peaked) {
            least = least.min(waiting);
            if waiting <= most / 10 || waiting > least + most / 4 {
                ended = end;
                break;
            }
        }
        // Operations that a server holds and then answers all at once are no backlog.
        if most < BACKLOG_MIN || 2 * least > most || peaked.max(since).plus(3 * width) >= ended {
            return Vec::new();
        }
        // New operations wait behind a backlog. If they do not, the number fell only because a constant delay had ended.
        let is_above_half = |(waiting, end): &&(i64, Nanos)| *end <= ended && 2 * waiting > most + least;
        let halfway = queue.iter().rfind(is_above_half).map_or(peaked, |it| it.1);
        let latency = |from: Nanos| self.buckets().filter(|it| it.0 >= from).find_map(|it| it.1.p99_ms);
        if latency(halfway).map(|ms| 4.0 * ms) < latency(peaked) {
            return Vec::new();
        }
        let around = |kind, at: Nanos, evidence| Boundary {
            latest: at.plus(width),
            ..Boundary::seen(kind, at.minus(width), at, evidence)
        };
        let unexplained =
            (peaked > since.plus(2 * width)).then(|| around(StageKind::Unexplained, peaked, String::new()));
        let backlog = around(
            StageKind::Backlog,
            ended,
            format!("{most} operations had queued up, and were worked off"),
        );
        unexplained.into_iter().chain([backlog]).collect()
    }
}

/// How long a node can be ready before its probe succeeds. A readiness command is repeated at this interval.
const READY_PROBE_DELAY: Duration = Duration::from_millis(100);

/// Returns whether there is evidence that clients had to wait for the heal of `fault`: it hit all nodes of its system, or a
/// dependent node connected to one of its targets between the heal and `until`.
pub(crate) fn heal_was_needed(history: &History, fault: &FaultWindow, until: Nanos) -> bool {
    let is_hit = |system: &str, node: &str| {
        let (name, mut ends) = (
            qualified(node, system),
            fault
                .targets
                .iter()
                .flat_map(|it| it.trim_end_matches("/peer").split("->")),
        );
        ends.any(|it| it == name || (it == node && system == fault.system))
    };
    let mut processes = history
        .systems
        .get(&fault.system)
        .into_iter()
        .flat_map(|it| &it.processes);
    let connections = history.systems.values().flat_map(|it| &it.clues.connections);
    let mut opened = connections.filter(|it| !it.refused && Some(it.at) >= fault.heal_requested && it.since <= until);
    processes.all(|it| fault.targets.contains(&it.node)) || opened.any(|it| is_hit(&it.to_system, &it.to_node))
}

fn heals(fault: &FaultWindow, start: &ProcessEvent) -> bool {
    fault.system == start.system && fault.targets.contains(&start.node)
}

/// Takes the first boundary of each node, and returns the last of those.
fn last_of_firsts<K: Ord>(boundaries: impl Iterator<Item = (K, Boundary)>) -> Option<Boundary> {
    let mut firsts: BTreeMap<K, Boundary> = BTreeMap::new();
    for (node, boundary) in boundaries {
        if firsts.get(&node).is_none_or(|first| boundary.at < first.at) {
            firsts.insert(node, boundary);
        }
    }
    firsts.into_values().max_by_key(|it| it.at)
}
