//! Finds the evidence that ends each stage of one outage.
//!
//! The servers' steps come first: detection, heal, restart and election, in the order in which they were seen. The clients' steps follow
//! from the last of those: reconnecting, back-off and backlog. Whatever remains is unexplained.

mod clients;
mod servers;

use std::{collections::BTreeSet, time::Duration};

use firedrill_core::{
    base::{Nanos, log_text},
    history::{Class, FaultWindow, LogLine, Phase, ProcessEvent},
    plan::LogMilestone,
    target::qualified,
};

use super::{
    episode::{REACTION, start},
    harness_lag::HarnessLag,
    stage::StageKind,
    status::TermChanges,
};
use crate::{
    metrics::Series,
    window::{History, SystemView},
};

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

    /// Returns a stage of no length after `previous`. The step overlapped the earlier stages, so only its upper limit has it.
    fn hidden_by(self, previous: &Self) -> Self {
        Self {
            at: previous.at,
            earliest: previous.earliest,
            latest: previous.latest,
            ..self
        }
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
    /// That operation may itself have waited for the recovery, so the recovery happened by this later time.
    pub(super) until: Nanos,
    /// Evidence counts until `until`, or until a fault that begins after `to`. Anything later may be the work of that fault.
    pub(super) evidence_until: Nanos,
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
        let first_elected = self
            .milestones(LogMilestone::Election)
            .map(|it| self.with_lag(it.since))
            .min();
        // An election before the first detection, such as a hand-over, may have begun at any time.
        let detected = detection.as_ref().map(|it| match first_elected {
            Some(at) if at < it.earliest => self.from,
            _ => it.earliest,
        });
        // The nodes have had time to notice the fault since it began, even while clients were still served.
        found.extend(detection.map(|it| it.begun_at(Some(start(self.fault)))));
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
            let began = election.map(|new| first_elected.unwrap_or(new.boundary.earliest));
            found.extend(reconnection.map(|it| it.begun_at(began)));
        }
        found.extend(self.sessions_back(last(&found)));
        self.add_overlapping(&mut found, Self::client_timeouts);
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
            self.add_overlapping(&mut found, Self::backlog);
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
        let mut split = Vec::new();
        for boundary in found {
            use StageKind::{Detection, Election, Failover, Fault, Restart};
            if matches!(boundary.kind, Fault | Restart | Detection | Election | Failover) {
                split.extend(self.pauses_between_faults(last(&split), &boundary));
            }
            split.push(boundary);
        }
        split
    }

    /// Adds the step that `find` sees after the last boundary. `find` returns the step last, after any unexplained time before it.
    ///
    /// The earlier stages may have hidden the start of the step, so its upper limit comes from a search of the whole outage.
    fn add_overlapping(&self, found: &mut Vec<Boundary>, find: fn(&Self, Nanos) -> Vec<Boundary>) {
        let mut whole = find(self, self.from);
        let Some(previous) = found.last() else {
            return found.extend(whole);
        };
        let mut later = find(self, previous.at);
        if let Some(step) = whole.pop() {
            let began = whole.last().map_or(self.from, |unexplained| unexplained.earliest);
            let step = later.pop().unwrap_or_else(|| step.hidden_by(previous));
            later.push(step.begun_at(Some(began)));
        }
        found.extend(later);
    }

    fn covers(&self, at: Nanos) -> bool {
        (self.from..=self.evidence_until).contains(&at)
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
}

/// Returns whether there is evidence that clients had to wait for the heal of `fault`: it hit all nodes of its system, or a
/// dependent node connected to one of its targets between the heal and `until`.
pub(crate) fn heal_was_needed(history: &History, fault: &FaultWindow, until: Nanos) -> bool {
    let mut processes = history
        .systems
        .get(&fault.system)
        .into_iter()
        .flat_map(|it| &it.processes);
    let connections = history.systems.values().flat_map(|it| &it.clues.connections);
    let mut opened = connections.filter(|it| !it.refused && Some(it.at) >= fault.heal_requested && it.since <= until);
    processes.all(|it| fault.targets.contains(&it.node)) || opened.any(|it| is_hit(fault, &it.to_system, &it.to_node))
}

/// Returns whether a node is a target of `fault`, or an end of a link that is.
fn is_hit(fault: &FaultWindow, system: &str, node: &str) -> bool {
    let name = qualified(node, system);
    let mut ends = fault
        .targets
        .iter()
        .flat_map(|it| it.trim_end_matches("/peer").split("->"));
    ends.any(|it| it == name || (it == node && system == fault.system))
}
