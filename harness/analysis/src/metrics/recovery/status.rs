//! Metrics derived from status reports and session events: elections and reconnected sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::{LookupSet, Nanos},
    history::{FaultWindow, GroupStatus, Observed, STATUS_DELAY_GAUGE, SessionChange, min_recovered_sessions},
};

use crate::{
    metrics::{
        Measurement,
        recovery::{
            episode::{Episode, REACTION, RUN, start},
            harness_lag::HarnessLag,
            sample::Members,
        },
    },
    window::{History, SystemView},
};

/// A node's status is recorded at least this often.
const OBSERVED_EVERY: Duration = Duration::from_secs(1);

/// A group's state before a fault.
#[derive(Clone, Debug, Default)]
struct GroupState {
    term: u64,
    leaders: BTreeSet<String>,
    /// When a leader last reported itself as such.
    led_at: Nanos,
}

/// The reports on each replica group, for finding the elections of successive episodes.
pub(crate) struct Elections<'a>(BTreeMap<&'a str, GroupReports<'a>>);

#[derive(Default)]
struct GroupReports<'a> {
    /// In time order.
    reports: Vec<(&'a Observed, &'a GroupStatus)>,
    /// When a leader last reported each term under load.
    last_led: BTreeMap<u64, Nanos>,
    /// The state after the first `applied` reports. Episodes come in time order, so it usually only moves forward.
    state: GroupState,
    applied: usize,
}

impl<'a> Elections<'a> {
    pub(crate) fn of(context: &StatusContext<'a>) -> Self {
        let mut groups: BTreeMap<&str, GroupReports<'_>> = BTreeMap::new();
        for observed in &context.system.observed {
            for group in observed.groups() {
                let known = groups.entry(&group.group).or_default();
                known.reports.push((observed, group));
                if group.leader && observed.at < context.history.load_end() {
                    known.last_led.insert(group.term, observed.at);
                }
            }
        }
        Self(groups)
    }
}

impl GroupReports<'_> {
    /// Sets `state` to that just before `at`.
    fn seek(&mut self, at: Nanos) {
        let end = self.reports.partition_point(|(observed, _)| observed.at < at);
        if end < self.applied {
            (self.state, self.applied) = Default::default();
        }
        for (observed, group) in &self.reports[std::mem::replace(&mut self.applied, end)..end] {
            let known = &mut self.state;
            if group.term > known.term {
                *known = GroupState {
                    term: group.term,
                    ..GroupState::default()
                };
            }
            if group.term == known.term && group.leader {
                known.leaders.insert(observed.node.clone());
                known.led_at = observed.requested.unwrap_or(observed.at);
            }
        }
    }
}

/// A system's history together with the harness's lag, for computing the error bounds of status changes.
pub(crate) struct StatusContext<'a> {
    pub(crate) history: &'a History,
    pub(crate) system: &'a SystemView,
    pub(crate) harness_lag: &'a HarnessLag,
}

impl StatusContext<'_> {
    /// Returns the error bound of a change of term or leader, which is recorded as soon as it is polled. The change
    /// occurred since the previous poll, so the bound is the poll interval plus response time and harness lag, capped
    /// by the time since the node's last recorded sample. The delay that a driver declares comes on top.
    fn change_bound(&self, at: &Observed) -> u64 {
        let since_last = self.since_last_sample(at);
        let planned = self.history.plan().status_interval.map(|every| {
            let every = every.get();
            let requested = at.requested.unwrap_or(at.at);
            let (before, response_time) = (requested.minus(every), at.at.since(requested));
            let harness_lag = self.harness_lag.at(at.at).saturating_add(self.harness_lag.at(before));
            Nanos::from_duration(every + 2 * response_time)
                .0
                .saturating_add(harness_lag)
        });
        let polling = planned
            .unwrap_or(Nanos::from_duration(OBSERVED_EVERY).0)
            .min(since_last);
        let delay_ms = at.status.as_ref().and_then(|it| it.gauges.get(STATUS_DELAY_GAUGE));
        let delay = delay_ms.and_then(|ms| Duration::try_from_secs_f64(ms / 1e3).ok());
        polling.saturating_add(Nanos::from_duration(delay.unwrap_or_default()).0)
    }

    /// Returns the time since the node's previous recorded sample.
    fn since_last_sample(&self, at: &Observed) -> u64 {
        let before = self.system.observed[..self.system.observed.partition_point(|o| o.at < at.at)]
            .iter()
            .rev()
            .find(|o| o.node == at.node);
        before.map_or(u64::MAX, |before| {
            Nanos::from_duration(at.at.since(before.requested.unwrap_or(before.at))).0
        })
    }
}

/// The first status that shows a new term of a replica group, or its leader.
pub(crate) struct TermChange<'a> {
    pub(crate) sample: &'a Observed,
    pub(crate) group: &'a str,
    /// Whether the node leads in that term.
    pub(crate) is_leader: bool,
    /// The earliest time at which the change may have happened.
    pub(crate) earliest: Nanos,
}

/// The changes of each system, in time order.
pub(crate) type TermChanges<'a> = BTreeMap<&'a str, Vec<TermChange<'a>>>;

pub(crate) fn term_changes<'a>(history: &'a History, harness_lag: &HarnessLag) -> TermChanges<'a> {
    let of_system = |system: &'a SystemView| {
        let context = StatusContext {
            history,
            system,
            harness_lag,
        };
        let (mut highest, mut changes) = (BTreeMap::new(), Vec::new());
        for (sample, group) in system
            .observed
            .iter()
            .flat_map(|it| it.groups().iter().map(move |group| (it, group)))
        {
            let reported = (group.term, group.leader);
            let known = highest.entry(&group.group).or_insert(reported);
            if reported > *known && (group.leader || !group.term_inferred) {
                *known = reported;
                let earliest = Nanos(sample.at.0.saturating_sub(context.change_bound(sample)));
                changes.push(TermChange {
                    sample,
                    group: &group.group,
                    is_leader: group.leader,
                    earliest,
                });
            }
        }
        (system.name.as_str(), changes)
    };
    history.systems.values().map(of_system).collect()
}

fn in_scope(episode: &Episode, group: &str) -> bool {
    episode.shards.is_empty() || episode.shards.iter().any(|n| n == group)
}

/// Returns whether another fault explains the election first seen `at`: it hit the leader and this one did not, or
/// targets do not decide and the election directly followed it.
fn caused_by_other(context: &StatusContext<'_>, episode: &Episode, known: &GroupState, at: Nanos) -> bool {
    let faults = || context.history.faults_of(&context.system.name);
    let hit_leader = |fault: &FaultWindow| fault.targets.iter().any(|node| known.leaders.contains(node));
    if episode.fault == RUN {
        return false;
    }
    let other_hit = faults().filter(|fault| fault.id != episode.fault).any(|fault| {
        hit_leader(fault)
            && fault.effective.is_some_and(|effective| effective >= known.led_at)
            && start(fault) <= at
            && fault.ended().is_none_or(|ended| at <= ended.plus(REACTION))
    });
    let later = episode.caused_by_later(at, at);
    if faults().any(|fault| fault.id == episode.fault && hit_leader(fault)) {
        other_hit && later
    } else {
        other_hit || later
    }
}

/// Returns the times from the effect to the first new term or leader (`detect`), and until every group that lost its
/// leader has a new one (`failover`). Both are `None` without an election. Failover is `Never` if a group stays
/// leaderless, and `Unresolved` if no node reports on a group any more.
pub(crate) fn elections(
    context: &StatusContext<'_>,
    groups: &mut Elections<'_>,
    episode: &Episode,
) -> (Measurement, Measurement) {
    let time = |sample: &Observed| Measurement::between(episode.effective, sample.at, context.change_bound(sample));
    let (mut reactions, mut failover) = (Vec::new(), Measurement::None);
    let load_end = context.history.load_end();
    for (name, group) in &mut groups.0 {
        group.seek(episode.effective);
        let known = &group.state;
        // Without a leader, the election was already under way.
        if !in_scope(episode, name) || known.leaders.is_empty() {
            continue;
        }
        let after = &group.reports[group.applied..];
        let after = &after[..after.partition_point(|(o, _)| o.at < load_end)];
        let own = || after.iter().take_while(|(o, _)| o.at < episode.horizon);
        let reaction = own().find(|(o, g)| {
            g.term > known.term || (g.leader && g.term == known.term && !known.leaders.contains(&o.node))
        });
        if reaction.is_some_and(|(o, _)| caused_by_other(context, episode, known, o.at)) {
            continue;
        }
        // An inferred term changes only with the leader, so it does not show when the failure was detected.
        reactions.extend(reaction.filter(|(_, g)| !g.term_inferred).map(|(o, _)| *o));
        let still_led = group
            .last_led
            .get(&known.term)
            .is_some_and(|at| *at >= episode.effective);
        if own().next().is_none() {
            failover = failover.longer(Measurement::Unresolved);
        } else if own().any(|(_, g)| g.term > known.term) || (!still_led && !episode.shards.is_empty()) {
            let elected = after.iter().find(|(_, g)| g.leader && g.term > known.term);
            failover = failover.longer(elected.map_or(Measurement::Never, |(o, _)| time(o)));
        }
    }
    let detect = reactions
        .into_iter()
        .min_by_key(|o| o.at)
        .map_or(Measurement::None, time);
    (detect, episode.widen(Some(episode.effective), failover))
}

/// Returns the number of open sessions after each change, counting those that `member` accepts.
#[must_use]
pub fn sessions_series(system: &SystemView, member: &dyn Fn(u64) -> bool) -> Vec<(Nanos, usize)> {
    let mut open = BTreeSet::new();
    system
        .sessions
        .iter()
        .filter(|e| member(e.session))
        .map(|event| {
            match event.change {
                SessionChange::Connected { .. } => open.insert(event.session),
                SessionChange::Lost { .. } | SessionChange::Fenced => open.remove(&event.session),
                _ => false,
            };
            (event.at, open.len())
        })
        .collect()
}

/// The open sessions of one client group after the first `applied` session events.
pub(crate) struct OpenSessions<'a> {
    members: &'a Members,
    open: LookupSet<u64>,
    applied: usize,
}

impl<'a> OpenSessions<'a> {
    pub(crate) fn new(members: &'a Members) -> Self {
        Self {
            members,
            open: LookupSet::default(),
            applied: 0,
        }
    }

    /// Moves to just before `at`.
    fn seek(&mut self, system: &SystemView, at: Nanos) {
        let end = system.sessions.partition_point(|e| e.at < at);
        if end < self.applied {
            *self = Self::new(self.members);
        }
        let events = &system.sessions[std::mem::replace(&mut self.applied, end)..end];
        for event in events.iter().filter(|e| self.members.contains(e.session)) {
            match event.change {
                SessionChange::Connected { .. } => self.open.insert(event.session),
                SessionChange::Lost { .. } | SessionChange::Fenced => self.open.remove(&event.session),
                _ => false,
            };
        }
    }
}

/// Returns the time from the heal until 99% of the sessions open before the fault have reconnected and stay connected.
/// Zero if they stayed open, `None` if there were none.
pub(crate) fn sessions_back(
    context: &StatusContext<'_>,
    sessions: &mut OpenSessions<'_>,
    episode: &Episode,
    heal: Option<Nanos>,
) -> Measurement {
    if !episode.heals {
        return Measurement::None;
    }
    sessions.seek(context.system, episode.effective);
    let (events, mut open) = (
        context.system.sessions[sessions.applied..].iter(),
        sessions.open.clone(),
    );
    let (before, wanted) = (&sessions.open, min_recovered_sessions(open.len()));
    if before.is_empty() {
        return Measurement::None;
    }
    let mut recovered = heal;
    // Devices can still reconnect during the drain, until the fence closes their sessions.
    let end = context.history.fenced_from();
    for event in events
        .take_while(|e| e.at < end)
        .filter(|e| before.contains(&e.session))
    {
        // A loss after the horizon belongs to a later episode.
        if event.at >= episode.horizon && open.len() >= wanted {
            break;
        }
        match event.change {
            SessionChange::Connected { .. } => open.insert(event.session),
            SessionChange::Lost { .. } => open.remove(&event.session),
            _ => continue,
        };
        if open.len() < wanted {
            recovered = None;
        } else if recovered.is_none() {
            recovered = Some(heal.map_or(event.at, |healed| event.at.max(healed)));
        }
    }
    match (heal, recovered) {
        (Some(healed), Some(recovered)) => {
            let recovered = recovered.max(healed);
            Measurement::between(healed, recovered, context.harness_lag.at(recovered))
        }
        _ => Measurement::Never,
    }
}
