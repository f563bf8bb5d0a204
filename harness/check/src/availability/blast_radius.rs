//! Checks the blast radius of faults: clients that no fault targeted must not lose more operations than allowed
//! (Principles of Chaos Engineering, 2019).
//!
//! The affected set follows from each fault's declared scope. A node that dies or freezes affects the shards that it leads and
//! those that lose their majority. A client link affects the clients at its end. Any other fault affects the whole
//! system. For the remaining clients, only losses above the rate before the first fault count.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{FaultOutcome, FaultScope, FaultWindow, History, LogicalOp, Observed, Outcome, Phase, SystemView},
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
        tally.if_not_exercised("every shard with enough operations was affected by a fault");
        let mut bystanders: BTreeMap<(&str, &str), LossCounts> = BTreeMap::new();
        for operation in system.operations_in(steady..history.load_end()).filter(is_by_user) {
            let groups = system.session_groups.get(&operation.session);
            let mut groups = groups.into_iter().flatten();
            let unknown = operation.shard.is_empty() && !affected.shards.is_empty();
            if unknown
                || affected.shards.contains(operation.shard.as_str())
                || groups.clone().any(|it| affected.clients.contains(it))
            {
                continue;
            }
            let clients = groups.next().map_or("", String::as_str);
            let counts = bystanders.entry((operation.shard, clients)).or_default();
            let lost = operation.outcome != Outcome::Ok;
            let count = if operation.intended < first_fault {
                &mut counts.before
            } else {
                &mut counts.since
            };
            count.0 += 1;
            count.1 += u64::from(lost);
            if lost && operation.intended >= first_fault {
                counts.first.get_or_insert((operation.intended, operation.id));
            }
        }
        let tolerance = u64::from(history.plan().expect.bystander_loss_percent);
        for ((shard, clients), counts) in bystanders {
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
                format!(
                    "{lost} of {all} operations on {shard}{by} were lost since {}, although no fault targeted \
                     them; the first was operation {first} at {} (`expect.bystander_loss_percent` is \
                     {tolerance})",
                    describe::timestamp(first_fault),
                    describe::timestamp(at)
                )
            });
        }
    }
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
    let mut affected = Affected::default();
    let faults = history.faults_of(&system.name);
    for fault in faults.filter(|fault| fault.outcome != FaultOutcome::Skipped) {
        match &fault.effects.scope {
            FaultScope::Nodes if fault.targets.iter().all(|it| holds_replicas(system, it)) => {
                affected.shards.extend(led_shards(system, fault));
                affected.shards.extend(without_majority(history, system, fault));
            }
            FaultScope::Clients(groups) => affected.clients.extend(groups.iter().cloned()),
            FaultScope::Nodes | FaultScope::System => return Err(fault),
        }
        affected.shards.extend(fault.shards.iter().cloned());
    }
    Ok(affected)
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
