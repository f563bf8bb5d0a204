//! Checks the blast radius of faults: clients that no fault targeted must not lose more operations than allowed
//! (Principles of Chaos Engineering, 2019).
//!
//! The affected set follows from each fault's declared scope. A node that dies or freezes affects the operations that are
//! sent to it, the sessions that use it, the shards that it leads and those that lose their majority. A client link affects
//! the clients at its end, and a client fault the sessions that it selects. Any other fault affects the whole system. For the
//! remaining clients, only losses above the rate before the first fault count.
//!
//! The run is judged in episodes. A fault begins a new episode if all earlier faults have ended and nothing was lost for
//! `settle.stable_for`. A client is affected from the fault's request to the end of that episode.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{
        Class, FaultOutcome, FaultScope, FaultWindow, History, Item, LogicalOp, Observed, Outcome, Phase,
        SessionsSetUp, SystemView,
    },
};

use crate::{CheckAccumulator, Checker, Policy, describe};

/// Minimum number of operations per shard and client group for a result.
const OPERATIONS_MIN: u64 = 20;
/// A node that reported leadership this recently before a fault may still have been the leader.
const LEADER_REPORT_MAX_AGE: Duration = Duration::from_secs(5);
/// A report that was sent before a fault can arrive this long after it.
const REPORT_IN_FLIGHT: Duration = Duration::from_millis(100);

const NEVER: Nanos = Nanos(u64::MAX);

pub(crate) struct BlastRadius;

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

/// The shards and clients affected by a system's faults.
#[derive(Default)]
struct Affected<'a> {
    /// The first fault that affected all clients.
    all: Option<&'a FaultWindow>,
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

impl Affected<'_> {
    /// Returns since when a fault has affected the shard or one of the session's client groups.
    fn since(&self, system: &SystemView, session: u64, shard: &str) -> Nanos {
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

/// The operations or deliveries of one shard and client group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Traffic<'a> {
    is_delivery: bool,
    shard: &'a str,
    clients: &'a str,
}

impl<'a> Traffic<'a> {
    fn new(system: &'a SystemView, is_delivery: bool, session: u64, shard: &'a str) -> Self {
        let group = system.session_groups.get(&session).and_then(BTreeSet::first);
        Self {
            is_delivery,
            shard,
            clients: group.map_or("", String::as_str),
        }
    }
}

/// An operation or a delivery.
struct Work<'a> {
    traffic: Traffic<'a>,
    operation: u64,
    intended: Nanos,
    /// When it succeeded or was lost.
    decided: Nanos,
    /// The same, except for a late delivery, which ends when it arrives.
    ended: Nanos,
    is_lost: bool,
    /// When the first fault that targeted it was requested.
    targeted_since: Nanos,
}

/// Operation counts for one shard and client group, in one episode or before the first fault.
#[derive(Clone, Copy, Default)]
struct LossCounts {
    all: u64,
    lost: u64,
    /// The operations of the first moments of a later fault that targeted them. They count as not lost, as the settle phase
    /// would have without that fault. Otherwise a few losses would be a large share of a short time between two faults.
    padding: u64,
    /// The time and id of the first lost operation.
    first: Option<(Nanos, u64)>,
}

impl Checker for BlastRadius {
    fn name(&self) -> &'static str {
        "blast-radius"
    }

    fn description(&self) -> &'static str {
        "clients that no fault targeted lose at most `expect.bystander_loss_percent` (default 5) percent more operations than before"
    }

    fn policy(&self) -> Policy {
        Policy {
            depends_on_speed: true,
            attributes_outages: true,
            ..Policy::default()
        }
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        let first_fault = history.faults.iter().filter_map(|fault| fault.effective).min();
        let (Some(first_fault), Some(steady)) = (first_fault, history.phases.start(Phase::Steady)) else {
            tally.if_not_exercised("no fault took effect after the steady state was reached");
            return;
        };
        tally.if_not_exercised("every shard or session with enough operations was affected by a fault");
        let starts = Vec::from_iter([steady].into_iter().chain(later_episodes(history, system, steady)));
        note_unjudged(history, system, &starts, tally);
        let ends = starts[1..].iter().copied().chain([history.load_end()]);
        let (logins, mut baseline) = (logins(system), BTreeMap::<Traffic<'_>, LossCounts>::new());
        for episode in starts.iter().zip(ends).map(|(start, end)| *start..end) {
            let (affected, began) = (
                affected(history, system, &logins, &episode),
                episode.start.max(first_fault),
            );
            if let Some(fault) = affected.all {
                tally.if_not_exercised(&format!("fault {} affected all clients", fault.id));
                if starts.len() == 1 && requested_at(fault) <= began {
                    return;
                }
            }
            let mut bystanders = BTreeMap::<Traffic<'_>, LossCounts>::new();
            let judges_deliveries = affected.has_client_fault || knows_whose_deliveries_a_node_serves(system);
            let deliveries = judges_deliveries.then(|| deliveries(history, system, &affected, episode.clone()));
            let work = operations(system, &affected, episode.clone()).chain(deliveries.into_iter().flatten());
            // The next episode's faults may have hit what was still in flight.
            for it in work.filter(|it| it.decided < episode.end || episode.end == history.load_end()) {
                let counts = bystanders.entry(it.traffic).or_default();
                if it.decided >= it.targeted_since {
                    let is_early = it.intended < it.targeted_since.plus(2 * history.stable_for());
                    counts.padding += u64::from(it.targeted_since > began && is_early);
                } else if it.intended < first_fault {
                    baseline.entry(it.traffic).or_default().add(&it);
                } else {
                    counts.add(&it);
                }
            }
            for (traffic, counts) in bystanders.into_iter().filter(|(_, it)| it.all >= OPERATIONS_MIN) {
                let baseline = baseline.get(&traffic).copied().unwrap_or_default();
                judge(history, traffic, counts, baseline, began, tally);
            }
        }
    }
}

/// Adds a violation if the bystanders lost too much in the episode whose first fault `began` then.
fn judge(
    history: &History,
    traffic: Traffic<'_>,
    counts: LossCounts,
    baseline: LossCounts,
    began: Nanos,
    tally: &mut CheckAccumulator,
) {
    let tolerance = u64::from(history.plan().expect.bystander_loss_percent);
    tally.add_assertions(1);
    let Some((at, first)) = counts.first.filter(|_| counts.exceeds(baseline, tolerance)) else {
        return;
    };
    tally.violated(at, || {
        let LossCounts { all, lost, .. } = counts;
        let shard = if traffic.shard.is_empty() {
            "the service"
        } else {
            traffic.shard
        };
        let by = match traffic.clients {
            "" => String::new(),
            clients => format!(" by clients of {clients}"),
        };
        let (what, fate) = match traffic.is_delivery {
            true => ("deliveries", "lost or later than the load's timeout"),
            false => ("operations", "lost"),
        };
        format!(
            "{lost} of {all} {what} on {shard}{by} were {fate} since {}, although no fault targeted them; the first \
             was operation {first} at {} (`expect.bystander_loss_percent` is {tolerance})",
            describe::timestamp(began),
            describe::timestamp(at)
        )
    });
}

/// Warns of a fault among a driver's sessions whose bystanders cannot be told from its targets.
fn note_unjudged(history: &History, system: &SystemView, starts: &[Nanos], tally: &mut CheckAccumulator) {
    if system.events::<SessionsSetUp>().next().is_none() {
        return;
    }
    let (has_several_nodes, mut first_end) = (!system.health_checks.is_empty(), NEVER);
    let mut faults = Vec::from_iter(history.faults_of(&system.name).filter(|it| it.effective.is_some()));
    faults.sort_by_key(|it| requested_at(it));
    for fault in faults {
        let (id, at, scope) = (&fault.id, requested_at(fault), &fault.effects.scope);
        if *scope == FaultScope::Nodes
            && has_several_nodes
            && !fault.targets.iter().all(|it| holds_replicas(system, it))
        {
            tally.warn(|| format!("blast-radius does not judge fault {id}: without a `status` from the driver, its target may be a leader that all clients need"));
        } else if *scope != FaultScope::System && at > first_end && !starts.contains(&at) {
            tally.warn(|| format!("blast-radius does not judge fault {id} for the clients that an earlier fault targeted: the system was not calm for `settle.stable_for` between the faults"));
        }
        let earlier = if starts.contains(&at) { NEVER } else { first_end };
        first_end = earlier.min(fault.ended().unwrap_or(NEVER));
    }
}

/// Returns when each episode after the first one begins.
fn later_episodes(history: &History, system: &SystemView, steady: Nanos) -> Vec<Nanos> {
    let mut faults = Vec::from_iter(history.faults.iter().filter(|it| it.outcome != FaultOutcome::Skipped));
    faults.sort_by_key(|it| requested_at(it));
    let (mut starts, mut last_end) = (Vec::new(), None::<Nanos>);
    for fault in faults {
        let at = requested_at(fault);
        if at < history.load_end() && last_end.is_some_and(|end| end < at && at.since(end) >= history.stable_for()) {
            starts.push(at);
        }
        last_end = last_end.max(Some(fault.ended().unwrap_or(NEVER)));
    }
    let Some(&last) = starts.last() else {
        return starts;
    };
    let nobody = Affected::default();
    let has_deliveries = !system.sessions.is_empty();
    let deliveries = has_deliveries.then(|| deliveries(history, system, &nobody, steady..last));
    let work = operations(system, &nobody, steady..last).chain(deliveries.into_iter().flatten());
    for lost in work.filter(|it| it.is_lost) {
        let not_calm = lost.decided..lost.ended.plus(history.stable_for());
        starts.retain(|start| !not_calm.contains(start));
    }
    starts
}

/// Returns whether a node serves only the deliveries to its own sessions and those of the shards that it leads.
///
/// That is unknown for the one consumer of a `put` load, which chooses its own node, and for the chat service, whose
/// deliveries pass through a second shard.
fn knows_whose_deliveries_a_node_serves(system: &SystemView) -> bool {
    system.events::<SessionsSetUp>().any(|it| !it.has_subscription_leaders)
}

/// Returns the users' operations.
fn operations<'a>(
    system: &'a SystemView,
    affected: &Affected<'a>,
    load: Range<Nanos>,
) -> impl Iterator<Item = Work<'a>> {
    system.operations_in(load).filter(is_by_user).map(move |it| {
        let is_lost = it.outcome != Outcome::Ok;
        let item = (is_lost && affected.has_client_fault)
            .then(|| system.item(it.id))
            .flatten();
        let times = [
            Some(affected.sessions.get(&it.session)),
            it.node.map(|node| affected.nodes.get(node.as_str())),
            item.map(|item| affected.all_recipients_since(system, &item)),
        ];
        Work {
            traffic: Traffic::new(system, false, it.session, it.shard),
            operation: it.id,
            intended: it.intended,
            decided: it.done,
            ended: it.done,
            is_lost,
            targeted_since: times
                .into_iter()
                .flatten()
                .fold(affected.since(system, it.session, it.shard), Nanos::min),
        }
    })
}

/// Returns the deliveries of acknowledged messages. A slow consumer can hold them up while every send is acknowledged, so a
/// delivery counts as lost once it is later than the load's timeout.
fn deliveries<'a, 'b>(
    history: &History,
    system: &'a SystemView,
    affected: &'b Affected<'a>,
    load: Range<Nanos>,
) -> impl Iterator<Item = Work<'a>> + use<'a, 'b> {
    let loads = history.plan().loads.iter().filter(|it| it.system == system.name);
    let longest = loads.map(|it| it.timeout_ms).max().unwrap_or_default();
    let timeouts = system
        .events::<SessionsSetUp>()
        .next()
        .map_or(&[][..], |it| &it.timeouts_ms);
    let timeout = move |author| {
        let own = timeouts.iter().find(|(users, _)| users.contains(&author));
        Duration::from_millis(own.map_or(longest, |(_, timeout)| *timeout))
    };
    let all_since = match knows_whose_deliveries_a_node_serves(system) {
        true => NEVER,
        false => affected.nodes.0.values().copied().fold(NEVER, Nanos::min),
    };
    system.deliveries_in(load).filter_map(move |it| {
        let (item, due) = (it.item, it.item.acked?.plus(timeout(it.item.author)));
        let times = [
            affected.sessions.get(&item.session),
            affected.since(system, item.session, item.shard),
            affected.recipients.get(&it.session),
            affected.since(system, it.session, item.shard),
        ];
        Some(Work {
            traffic: Traffic::new(system, true, it.session, item.shard),
            operation: item.operation,
            intended: item.intended,
            decided: it.delivered.map_or(due, |at| at.min(due)),
            ended: it.delivered.unwrap_or(due),
            is_lost: it.delivered.is_none_or(|at| at > due),
            targeted_since: times.into_iter().fold(all_since, Nanos::min),
        })
    })
}

impl LossCounts {
    fn add(&mut self, work: &Work<'_>) {
        self.all += 1;
        if work.is_lost {
            self.lost += 1;
            self.first.get_or_insert((work.intended, work.operation));
        }
    }

    /// Returns whether the losses exceed the loss rate of the `baseline` by more than the tolerance, and by more than three
    /// standard deviations of a random loss at that rate.
    fn exceeds(&self, baseline: Self, tolerance_percent: u64) -> bool {
        let expected = (self.all * baseline.lost).checked_div(baseline.all).unwrap_or(0);
        // The baseline's rate is itself an estimate.
        let variance = expected + (expected * self.all).checked_div(baseline.all).unwrap_or(0);
        let tolerated = (self.all + self.padding) * tolerance_percent / 100;
        self.lost > expected + tolerated.max((9 * variance).isqrt())
    }
}

/// Returns whether a user initiated the operation. Excludes setup, automatic device operations, and probes, which do not
/// retry.
fn is_by_user(it: &LogicalOp<'_>) -> bool {
    it.class.is_load(it.session) && !it.probe && it.outcome != Outcome::Shed
}

/// Returns the shards and clients affected by the faults of one episode.
fn affected<'a>(
    history: &'a History,
    system: &'a SystemView,
    logins: &[Login<'_>],
    episode: &Range<Nanos>,
) -> Affected<'a> {
    let (mut affected, mut node_faults, mut client_faults) = (Affected::default(), Vec::new(), Vec::new());
    // The first episode also has any fault from before the steady state.
    let from = history
        .phases
        .start(Phase::Steady)
        .filter(|steady| *steady < episode.start)
        .map_or(Nanos(0), |_| episode.start);
    let is_within = |at: Nanos| (from..episode.end).contains(&at);
    let faults = history.faults_of(&system.name).filter(|it| is_within(requested_at(it)));
    for fault in faults.filter(|fault| fault.outcome != FaultOutcome::Skipped) {
        let (at, mut shards) = (requested_at(fault), fault.shards.clone());
        match &fault.effects.scope {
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
    for update in system
        .sessions
        .iter()
        .filter(|it| is_within(it.at) && it.change.is_requested())
    {
        let requested = client_faults.iter().copied().filter(|at| *at <= update.at).max();
        affected.sessions.add([update.session], requested.unwrap_or(update.at));
    }
    add_sessions_on_targets(logins, &node_faults, &mut affected.sessions);
    for update in &system.sessions {
        let since = affected.sessions.get(&update.session);
        affected.recipients.add([system.recipient_session(update)], since);
    }
    affected
}

/// An attempt to log in: the session, when it began, and the node.
type Login<'a> = (u64, Nanos, &'a str);

/// Returns the attempts to log in at a known node, sorted by session and time.
fn logins(system: &SystemView) -> Vec<Login<'_>> {
    let has_logins = system
        .attempt_counts()
        .any(|(it, _)| it.class == Class::LogIn && it.node.is_some());
    let logins = system
        .attempts()
        .take_while(|_| has_logins)
        .filter(|it| it.class == Class::LogIn);
    let mut logins = Vec::from_iter(logins.filter_map(|it| Some((it.session, it.sent, it.labels.node.as_deref()?))));
    logins.sort_unstable();
    logins
}

/// Adds the sessions that were connected to a target of one of the `faults` during that fault, or tried to be.
fn add_sessions_on_targets(logins: &[Login<'_>], faults: &[&FaultWindow], sessions: &mut Since<u64>) {
    for (index, &(session, from, node)) in logins.iter().enumerate() {
        // A session stays with a node until its next login.
        let until = logins
            .get(index + 1)
            .filter(|next| next.0 == session)
            .map_or(NEVER, |next| next.1);
        for fault in faults.iter().filter(|fault| fault.targets.iter().any(|it| it == node)) {
            if from <= fault.ended().unwrap_or(NEVER) && until >= requested_at(fault) {
                sessions.add([session], requested_at(fault));
            }
        }
    }
}

fn requested_at(fault: &FaultWindow) -> Nanos {
    fault.requested.or(fault.effective).unwrap_or_default()
}

/// Returns whether a node ever reported holding a replica. Other processes, such as gateways, route to all shards.
fn holds_replicas(system: &SystemView, node: &str) -> bool {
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

/// Returns the shards whose majority `fault` takes together with other active faults. Faults that start at the same time
/// do not see each other when they list their shards.
fn without_majority(history: &History, system: &SystemView, fault: &FaultWindow) -> Vec<String> {
    let hit = hit_at(fault);
    let active = history.faults_of(&system.name).filter(|it| {
        matches!(it.effects.scope, FaultScope::Nodes)
            && it.effective.is_some_and(|at| at <= hit)
            && it.healed.is_none_or(|at| at > hit)
    });
    let down = BTreeSet::from_iter(active.flat_map(|it| it.targets.iter().filter(|node| was_silent(system, it, node))));
    let mut holders: BTreeMap<&String, BTreeSet<&String>> = BTreeMap::new();
    for report in reports_before(system, fault).filter(|_| down.iter().any(|it| !fault.targets.contains(it))) {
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
