//! Finds whom the faults of an episode target.
//!
//! That follows from each fault's declared scope. A node that dies or freezes affects the operations that are sent to it, the
//! sessions that use it, the shards that it leads and those that lose their majority. A client link affects the clients at its
//! end, and a client fault the sessions that it selects. Any other fault affects the whole system, as does one on a system
//! that it depends on.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{FaultOutcome, FaultScope, FaultWindow, Observed, SessionsSetUp},
};

use super::work::{CheckedSystem, Login, NEVER, Work, requested_at};
use crate::window::{History, Item, SystemView};

/// A node that reported leadership this recently before a fault may still have been the leader.
const LEADER_REPORT_MAX_AGE: Duration = Duration::from_secs(5);
/// A report that was sent before a fault can arrive this long after it.
const REPORT_IN_FLIGHT: Duration = Duration::from_millis(100);

/// For each affected key, when the first fault that affected it was requested.
struct Since<K>(BTreeMap<K, Nanos>);

impl<K> Default for Since<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Since<K> {
    fn add(&mut self, keys: impl IntoIterator<Item = K>, at: Nanos) {
        for key in keys {
            let since = self.0.entry(key).or_insert(at);
            *since = at.min(*since);
        }
    }

    fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Nanos
    where
        K: Borrow<Q>,
    {
        self.0.get(key).copied().unwrap_or(NEVER)
    }
}

/// The shards and clients that a system's faults affect during one episode.
#[derive(Default)]
pub(super) struct Affected<'a> {
    /// When the episode begins.
    pub(super) start: Nanos,
    /// The same, except in the first episode, where it is when the first fault took effect.
    pub(super) began: Nanos,
    /// Whether any deliveries can be bystanders.
    pub(super) judges_deliveries: bool,
    /// From then on, all deliveries are affected.
    deliveries: Nanos,
    /// The first fault that affected all clients.
    pub(super) all: Option<&'a FaultWindow>,
    /// Shards, named as in an operation's `needs`. The empty name stands for an unknown shard, which may be any.
    shards: Since<String>,
    /// Client groups, such as `zone:europe`.
    clients: Since<String>,
    nodes: Since<String>,
    /// The sessions that used one of the `nodes` during its fault, and those that a client fault selected.
    sessions: Since<u64>,
    /// The same sessions as recipients. A consumer group is affected if any of its members is.
    recipients: Since<u64>,
    has_client_fault: bool,
}

impl<'a> Affected<'a> {
    /// Returns what is affected in the episodes that begin at `starts`.
    pub(super) fn by_episode(run: CheckedSystem<'a>, starts: &[Nanos]) -> Vec<Self> {
        let history = run.history;
        let first_effect = history.faults.iter().filter_map(|fault| fault.effective).min();
        let episode = |(index, &start): (usize, &Nanos)| {
            // The first episode also has any fault from before the steady state.
            let from = if index == 0 { Nanos(0) } else { start };
            let until = starts.get(index + 1).copied().unwrap_or_else(|| history.load_end());
            Self {
                start,
                began: start.max(first_effect.unwrap_or_default()),
                ..affected(run, from..until)
            }
        };
        starts.iter().enumerate().map(episode).collect()
    }

    pub(super) fn has_no_bystanders(&self) -> bool {
        self.all.is_some_and(|fault| requested_at(fault) <= self.began)
    }

    /// Returns when the first fault that targets `work` was requested, or [`NEVER`].
    pub(super) fn since(&self, system: &SystemView, work: &Work<'_>) -> Nanos {
        let shard = work.traffic.shard;
        let sender = (self.sessions.get(&work.sender)).min(self.shard_or_group_since(system, work.sender, shard));
        if let Some(session) = work.recipient {
            let recipient = (self.recipients.get(&session)).min(self.shard_or_group_since(system, session, shard));
            return sender.min(recipient).min(self.deliveries);
        }
        let node = work.node.map_or(NEVER, |node| self.nodes.get(node));
        let refused = (work.is_lost && self.has_client_fault).then(|| system.item(work.operation));
        let recipients = refused.flatten().map(|item| self.all_recipients_since(system, &item));
        sender.min(node).min(recipients.unwrap_or(NEVER))
    }

    /// Returns since when a fault has affected the shard or one of the session's client groups.
    fn shard_or_group_since(&self, system: &SystemView, session: u64, shard: &str) -> Nanos {
        let groups = system.session_groups.get(&session).into_iter().flatten();
        let times = groups.map(|it| self.clients.get(it)).chain(self.all.map(requested_at));
        times.fold(self.shards.get(shard), Nanos::min)
    }

    /// Returns since when faults have affected every recipient of a message. A system may refuse to queue more for them.
    fn all_recipients_since(&self, system: &SystemView, item: &Item<'_>) -> Nanos {
        let devices = item.recipients.iter().flat_map(|user| system.devices_of(*user));
        devices
            .map(|it| self.recipients.get(&it.session))
            .max()
            .unwrap_or(NEVER)
    }
}

/// Returns whether a node serves only the deliveries to its own sessions and those of the shards that it leads.
///
/// That is unknown for the one consumer of a `put` load, which chooses its own node, and for the chat service, whose
/// deliveries pass through a second shard.
fn knows_whose_deliveries_a_node_serves(system: &SystemView) -> bool {
    system.events::<SessionsSetUp>().any(|it| !it.has_subscription_leaders)
}

/// Returns the shards and clients affected by the faults that are active at any time during `period`.
pub(super) fn affected<'a>(
    CheckedSystem { history, system, log }: CheckedSystem<'a>,
    period: Range<Nanos>,
) -> Affected<'a> {
    let (mut affected, mut node_faults, mut client_faults) = (Affected::default(), Vec::new(), Vec::new());
    let is_active = |it: &&FaultWindow| requested_at(it) < period.end && it.ended().unwrap_or(NEVER) >= period.start;
    let faults = history.own_and_dependency_faults(system).filter(is_active);
    for fault in faults.filter(|fault| fault.outcome != FaultOutcome::Skipped) {
        let (at, mut shards) = (requested_at(fault), fault.shards.clone());
        // Which clients need which part of a dependency is unknown.
        let is_own = fault.system == system.name;
        match if is_own {
            &fault.effects.scope
        } else {
            &FaultScope::System
        } {
            FaultScope::Nodes if fault.targets.iter().all(|it| holds_replicas(system, it)) => {
                shards.extend(led_shards(system, fault).chain(without_majority(history, system, fault)));
                affected.nodes.add(fault.targets.iter().cloned(), at);
                node_faults.push(fault);
            }
            FaultScope::Sessions => client_faults.push(at),
            FaultScope::Clients(groups) => affected.clients.add(groups.iter().cloned(), at),
            FaultScope::Nodes | FaultScope::System => {
                affected.all = affected
                    .all
                    .into_iter()
                    .chain([fault])
                    .min_by_key(|it| requested_at(it));
            }
        }
        let unknown = (!shards.is_empty()).then(String::new);
        affected.shards.add(shards.into_iter().chain(unknown), at);
    }
    affected.has_client_fault = !client_faults.is_empty();
    let is_known = knows_whose_deliveries_a_node_serves(system);
    affected.judges_deliveries = is_known || affected.has_client_fault;
    let earliest = |faults: &mut dyn Iterator<Item = &FaultWindow>| faults.map(requested_at).fold(NEVER, Nanos::min);
    affected.deliveries = match (is_known, affected.has_client_fault) {
        (true, _) => NEVER,
        (false, true) => earliest(&mut node_faults.iter().copied()),
        (false, false) => earliest(&mut history.faults.iter().filter(is_active)),
    };
    for update in system
        .sessions
        .iter()
        .filter(|it| period.contains(&it.at) && it.change.is_requested())
    {
        let requested = client_faults.iter().copied().filter(|at| *at <= update.at).max();
        affected.sessions.add([update.session], requested.unwrap_or(update.at));
    }
    if let Some(at) = client_faults.iter().copied().min().filter(|at| *at < period.start) {
        let held = system.held_sessions().into_iter();
        let carried = held.filter(|(_, held)| held.contains(&period.start));
        affected.sessions.add(carried.map(|(it, _)| it.session), at);
    }
    add_sessions_on_targets(&log.logins, &node_faults, &mut affected.sessions);
    for update in &system.sessions {
        let since = affected.sessions.get(&update.session);
        affected.recipients.add([system.recipient_session(update)], since);
    }
    affected
}

/// Adds the sessions that were connected to a target of one of the `faults` during that fault, or tried to be.
fn add_sessions_on_targets(logins: &[Login], faults: &[&FaultWindow], sessions: &mut Since<u64>) {
    for (index, Login { session, sent, node }) in logins.iter().enumerate() {
        // A session stays with a node until its next login.
        let until = logins
            .get(index + 1)
            .filter(|next| next.session == *session)
            .map_or(NEVER, |next| next.sent);
        for fault in faults
            .iter()
            .filter(|fault| fault.targets.iter().any(|it| it == node.as_str()))
        {
            if *sent <= fault.ended().unwrap_or(NEVER) && until >= requested_at(fault) {
                sessions.add([*session], requested_at(fault));
            }
        }
    }
}

/// Returns whether a node ever reported holding a replica. Other processes, such as gateways, route to all shards.
pub(super) fn holds_replicas(system: &SystemView, node: &str) -> bool {
    let mut samples = system.observed.iter().filter(|it| it.node == node);
    samples.any(|it| !it.groups().is_empty())
}

fn hit_at(fault: &FaultWindow) -> Nanos {
    fault.effective.or(fault.requested).unwrap_or_default()
}

fn reports_before<'a>(system: &'a SystemView, fault: &FaultWindow) -> impl Iterator<Item = &'a Observed> + use<'a> {
    let hit = hit_at(fault);
    let before = system.observed[..system.observed.partition_point(|it| it.at <= hit)]
        .iter()
        .rev();
    before.take_while(move |it| hit.since(it.at) <= LEADER_REPORT_MAX_AGE)
}

/// Returns whether a node reported nothing during a fault, unlike one with a wrong clock or a slow disk.
fn was_silent(system: &SystemView, fault: &FaultWindow, node: &str) -> bool {
    let first = system
        .observed
        .partition_point(|it| it.at <= hit_at(fault).plus(REPORT_IN_FLIGHT));
    let mut during = system.observed[first..]
        .iter()
        .take_while(|it| fault.heal_requested.is_none_or(|end| it.at < end));
    during.all(|it| it.node != node || it.groups().is_empty())
}

/// Returns the shards whose majority `fault` takes, alone or together with other active faults.
///
/// The fault's own list of shards can lack them. Faults that start at the same time do not see each other, and only the
/// nodes' reports tell which nodes of an external system hold a shard.
fn without_majority(history: &History, system: &SystemView, fault: &FaultWindow) -> Vec<String> {
    let hit = hit_at(fault);
    let active = history.faults_of(&system.name).filter(|it| {
        matches!(it.effects.scope, FaultScope::Nodes)
            && it.effective.is_some_and(|at| at <= hit)
            && it.healed.is_none_or(|at| at > hit)
    });
    let down = BTreeSet::from_iter(active.flat_map(|it| it.targets.iter().filter(|node| was_silent(system, it, node))));
    let mut holders: BTreeMap<&String, BTreeSet<&String>> = BTreeMap::new();
    for report in reports_before(system, fault) {
        for group in report.groups() {
            holders.entry(&group.group).or_default().insert(&report.node);
        }
    }
    holders.retain(|_, nodes| 2 * nodes.intersection(&down).count() >= nodes.len());
    holders.into_keys().cloned().collect()
}

/// Returns the shards that the fault's targets may have led when it took effect.
fn led_shards<'a>(system: &'a SystemView, fault: &'a FaultWindow) -> impl Iterator<Item = String> + 'a {
    let samples = reports_before(system, fault).filter(|it| fault.targets.contains(&it.node));
    let groups = samples.flat_map(Observed::groups);
    groups.filter(|group| group.leader).map(|group| group.group.clone())
}
