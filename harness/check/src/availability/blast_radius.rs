//! Checks the blast radius of faults: clients that no fault targeted must not lose more operations than allowed
//! (Principles of Chaos Engineering, 2019).
//!
//! The affected set follows from each fault's declared scope. A node that dies or freezes affects the operations that are
//! sent to it, the sessions that use it, the shards that it leads and those that lose their majority. A client link affects
//! the clients at its end, and a client fault the sessions that it selects. Any other fault affects the whole system. For the
//! remaining clients, only losses above the rate before the first fault count.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{
        Class, FaultOutcome, FaultScope, FaultWindow, History, Item, LogicalOp, Observed, Outcome, Phase, SystemView,
    },
};

use crate::{CheckAccumulator, Checker, Policy, describe};

/// Minimum number of operations per shard and client group for a result.
const OPERATIONS_MIN: u64 = 20;
/// A node that reported leadership this recently before a fault may still have been the leader.
const LEADER_REPORT_MAX_AGE: Duration = Duration::from_secs(5);
/// A report that was sent before a fault can arrive this long after it.
const REPORT_IN_FLIGHT: Duration = Duration::from_millis(100);

pub(crate) struct BlastRadius;

/// The shards and clients affected by a system's faults.
#[derive(Default)]
struct Affected {
    /// Shards, named as in an operation's `needs`.
    shards: BTreeSet<String>,
    /// Client groups, such as `zone:europe`.
    clients: BTreeSet<String>,
    nodes: BTreeSet<String>,
    /// The sessions that used one of the `nodes` during its fault, and those that a client fault selected.
    sessions: BTreeSet<u64>,
    has_client_fault: bool,
}

impl Affected {
    /// Returns the client group of a session, or `None` if a fault targeted the session or the shard.
    fn bystander<'a>(&self, system: &'a SystemView, session: u64, shard: &str) -> Option<&'a str> {
        let mut groups = system.session_groups.get(&session).into_iter().flatten();
        let is_targeted = (shard.is_empty() && !self.shards.is_empty())
            || self.shards.contains(shard)
            || self.sessions.contains(&session)
            || groups.clone().any(|it| self.clients.contains(it));
        (!is_targeted).then(|| groups.next().map_or("", String::as_str))
    }

    /// Returns whether a fault targeted every recipient of a message. A system may refuse to queue more for them.
    fn has_all_recipients(&self, system: &SystemView, item: &Item<'_>) -> bool {
        let mut devices = item.recipients.iter().flat_map(|user| system.devices_of(*user));
        !item.recipients.is_empty() && devices.all(|it| self.sessions.contains(&it.session))
    }
}

/// The operations or deliveries of one shard and client group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Traffic<'a> {
    is_delivery: bool,
    shard: &'a str,
    clients: &'a str,
}

/// An operation or a delivery that no fault targeted.
struct Bystander<'a> {
    traffic: Traffic<'a>,
    operation: u64,
    intended: Nanos,
    is_lost: bool,
}

/// Operation counts for one shard and client group.
#[derive(Default)]
struct LossCounts {
    /// Total and lost operations before the first fault.
    before: (u64, u64),
    /// Total and lost operations since the first fault.
    since: (u64, u64),
    /// The time and id of the first operation lost since the first fault.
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
        let affected = match affected(history, system) {
            Ok(affected) => affected,
            Err(fault) => {
                tally.if_not_exercised(&format!("fault {} affected all clients", fault.id));
                return;
            }
        };
        tally.if_not_exercised("every shard or session with enough operations was affected by a fault");
        let mut bystanders: BTreeMap<Traffic<'_>, LossCounts> = BTreeMap::new();
        let load = steady..history.load_end();
        let deliveries = affected
            .has_client_fault
            .then(|| deliveries(history, system, &affected, load.clone()));
        for it in operations(system, &affected, load).chain(deliveries.into_iter().flatten()) {
            let counts = bystanders.entry(it.traffic).or_default();
            let count = if it.intended < first_fault {
                &mut counts.before
            } else {
                &mut counts.since
            };
            count.0 += 1;
            count.1 += u64::from(it.is_lost);
            if it.is_lost && it.intended >= first_fault {
                counts.first.get_or_insert((it.intended, it.operation));
            }
        }
        let tolerance = u64::from(history.plan().expect.bystander_loss_percent);
        for (
            Traffic {
                is_delivery,
                shard,
                clients,
            },
            counts,
        ) in bystanders
        {
            if counts.since.0 < OPERATIONS_MIN {
                continue;
            }
            tally.add_assertions(1);
            let Some((at, first)) = counts.first.filter(|_| counts.exceeds_tolerance(tolerance)) else {
                continue;
            };
            tally.violated(at, || {
                let (all, lost) = counts.since;
                let shard = if shard.is_empty() { "the service" } else { shard };
                let by = if clients.is_empty() {
                    String::new()
                } else {
                    format!(" by clients of {clients}")
                };
                let (what, fate) = match is_delivery {
                    true => ("deliveries", "lost or later than the load's timeout"),
                    false => ("operations", "lost"),
                };
                format!(
                    "{lost} of {all} {what} on {shard}{by} were {fate} since {}, although no fault targeted \
                     them; the first was operation {first} at {} (`expect.bystander_loss_percent` is \
                     {tolerance})",
                    describe::timestamp(first_fault),
                    describe::timestamp(at)
                )
            });
        }
    }
}

/// Returns the users' operations that no fault targeted.
fn operations<'a>(
    system: &'a SystemView,
    affected: &'a Affected,
    load: Range<Nanos>,
) -> impl Iterator<Item = Bystander<'a>> {
    system.operations_in(load).filter(is_by_user).filter_map(move |it| {
        let clients = affected.bystander(system, it.session, it.shard)?;
        let is_lost = it.outcome != Outcome::Ok;
        let is_to_targets = || {
            system
                .item(it.id)
                .is_some_and(|item| affected.has_all_recipients(system, &item))
        };
        let is_targeted = it.node.is_some_and(|node| affected.nodes.contains(node.as_str()))
            || (is_lost && affected.has_client_fault && is_to_targets());
        (!is_targeted).then_some(Bystander {
            traffic: Traffic {
                is_delivery: false,
                shard: it.shard,
                clients,
            },
            operation: it.id,
            intended: it.intended,
            is_lost,
        })
    })
}

/// Returns the deliveries between sessions that no fault targeted. A slow consumer can hold them up while every send is
/// acknowledged, so a delivery counts as lost once it is later than the load's timeout.
fn deliveries<'a>(
    history: &History,
    system: &'a SystemView,
    affected: &'a Affected,
    load: Range<Nanos>,
) -> impl Iterator<Item = Bystander<'a>> + use<'a> {
    let loads = history.plan().loads.iter().filter(|it| it.system == system.name);
    let timeout = Duration::from_millis(loads.map(|it| it.timeout_ms).max().unwrap_or_default());
    system.deliveries_in(load).filter_map(move |it| {
        let (item, acked) = (it.item, it.item.acked?);
        affected.bystander(system, item.session, item.shard)?;
        let clients = affected.bystander(system, it.session, item.shard)?;
        Some(Bystander {
            traffic: Traffic {
                is_delivery: true,
                shard: item.shard,
                clients,
            },
            operation: item.operation,
            intended: item.intended,
            is_lost: it.delivered.is_none_or(|at| at.since(acked) > timeout),
        })
    })
}

impl LossCounts {
    /// Returns whether losses since the first fault exceed the earlier loss rate by more than the tolerance.
    fn exceeds_tolerance(&self, tolerance_percent: u64) -> bool {
        let (all, lost) = self.since;
        let (all_before, lost_before) = self.before;
        let baseline_loss = (all * lost_before).checked_div(all_before).unwrap_or(0);
        lost > baseline_loss + all * tolerance_percent / 100
    }
}

/// Returns whether a user initiated the operation. Excludes setup, automatic device operations, and probes, which do not
/// retry.
fn is_by_user(it: &LogicalOp<'_>) -> bool {
    it.class.is_load(it.session) && !it.probe && it.outcome != Outcome::Shed
}

/// Returns the shards and clients affected by the faults, or `Err` with a fault that affected all clients.
fn affected<'a>(history: &'a History, system: &'a SystemView) -> Result<Affected, &'a FaultWindow> {
    let (mut affected, mut node_faults) = (Affected::default(), Vec::new());
    let faults = history.faults_of(&system.name);
    for fault in faults.filter(|fault| fault.outcome != FaultOutcome::Skipped) {
        match &fault.effects.scope {
            FaultScope::Nodes if fault.targets.iter().all(|it| holds_replicas(system, it)) => {
                affected.shards.extend(led_shards(system, fault));
                affected.shards.extend(without_majority(history, system, fault));
                affected.nodes.extend(fault.targets.iter().cloned());
                node_faults.push(fault);
            }
            FaultScope::Sessions => affected.has_client_fault = true,
            FaultScope::Clients(groups) => affected.clients.extend(groups.iter().cloned()),
            FaultScope::Nodes | FaultScope::System => return Err(fault),
        }
        affected.shards.extend(fault.shards.iter().cloned());
    }
    // Sessions also log in again after the load, which is no fault.
    let selected = system
        .sessions
        .iter()
        .filter(|it| it.at < history.load_end() && it.change.is_requested());
    affected.sessions.extend(selected.map(|it| it.session));
    affected.sessions.extend(sessions_on_targets(system, &node_faults));
    Ok(affected)
}

/// Returns the sessions that were connected to a target of one of the `faults` during that fault, or tried to be.
fn sessions_on_targets(system: &SystemView, faults: &[&FaultWindow]) -> BTreeSet<u64> {
    let has_logins = system
        .attempt_counts()
        .any(|(it, _)| it.class == Class::LogIn && it.node.is_some());
    let logins = system
        .attempts()
        .take_while(|_| has_logins)
        .filter(|it| it.class == Class::LogIn);
    let mut logins = Vec::from_iter(logins.filter_map(|it| Some((it.session, it.sent, it.labels.node.as_deref()?))));
    logins.sort_unstable();
    let mut found = BTreeSet::new();
    for (index, &(session, from, node)) in logins.iter().enumerate() {
        // A session stays with a node until its next login.
        let until = logins
            .get(index + 1)
            .filter(|next| next.0 == session)
            .map(|next| next.1);
        let overlaps = |fault: &&FaultWindow| {
            fault.targets.iter().any(|it| it == node)
                && fault.ended().is_none_or(|ended| from <= ended)
                && until.is_none_or(|until| Some(until) >= fault.requested)
        };
        found.extend(faults.iter().any(overlaps).then_some(session));
    }
    found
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
