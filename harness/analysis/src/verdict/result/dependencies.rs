//! Compares the recovery of each system with that of the system that it depends on.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{Nanos, millis},
    history::{FaultWindow, Observed},
    plan::LogMilestone,
    target::split_qualified,
};
use serde::{Deserialize, Serialize};

use crate::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, Row, heal_was_needed},
    },
    window::{History, SystemView},
};

/// How a system came through one fault on a dependency, or on the way to it. Times count from the fault's effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct DependencyRecovery {
    /// The fault's id.
    pub fault: String,
    /// The system that depends on the other.
    pub system: String,
    /// The system that the fault hit.
    pub dependency: String,
    /// The other dependencies of the system that use the same one, such as a proxy. `added_ms` includes what they added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub through: Vec<String>,
    /// What `dependency_ms` is measured by.
    pub measured_by: RecoverySign,
    /// The time until the dependency was usable again.
    pub dependency_ms: Measurement,
    /// The longest time to recover of the system's own operations.
    pub system_ms: Measurement,
    /// How much longer the system took than its dependency. It is 0 if the system was back first.
    pub added_ms: Measurement,
    /// The smallest and the largest value that each of these times may have.
    pub intervals_ms: BTreeMap<String, [f64; 2]>,
}

/// What shows that a dependency is usable again. The first that applies is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoverySign {
    /// Its own load recovered.
    Clients,
    /// A new leader reported itself.
    NewLeader,
    /// The fault ended, and any nodes that it stopped were ready.
    Heal,
}

pub(super) fn recoveries(history: &History, rows: &[Row]) -> Vec<DependencyRecovery> {
    let mut all = Vec::new();
    for system in history.systems.values() {
        let dependencies = system.depends_on.iter().filter_map(|name| history.systems.get(name));
        for dependency in dependencies {
            // `isolate` on the system itself names its own nodes without their system.
            let is_on_link = |fault: &FaultWindow| {
                let mut ends = fault
                    .targets
                    .iter()
                    .flat_map(|it| it.strip_suffix("/peer"))
                    .flat_map(|it| it.split("->"));
                ends.any(|end| split_qualified(end).is_some_and(|it| it.1 == dependency.name))
                    && fault.linked_systems().all(|(from, to)| {
                        ![(from, to), (to, from)]
                            .iter()
                            .any(|it| it.0 == dependency.name && dependency.depends_on.iter().any(|name| name == it.1))
                    })
            };
            let is_relevant = |it: &&FaultWindow| match it.linked_systems().next() {
                None => it.system == dependency.name || (it.system == system.name && is_on_link(it)),
                Some(_) => is_on_link(it),
            };
            let uses_it = |name: &&String| {
                history
                    .systems
                    .get(*name)
                    .is_some_and(|it| it.depends_on.contains(&dependency.name))
            };
            for fault in history.own_and_dependency_faults(system).filter(is_relevant) {
                let Some((effective, system_ms)) = fault.effective.zip(time_to_recover(rows, &system.name, fault))
                else {
                    continue;
                };
                // A fault on a link leaves the dependency's own clients and its leader alone.
                let own = (!is_on_link(fault)).then_some(dependency);
                let by_clients = own.and_then(|it| time_to_recover(rows, &it.name, fault));
                let by_leader = || Some((RecoverySign::NewLeader, new_leader(history, own?, fault, effective)?));
                let by_heal = fault
                    .ended()
                    .map_or(Measurement::Never, |at| Measurement::between(effective, at, 0));
                // The dependency's other nodes may have been usable all along.
                let is_doubtful = own.is_some() && !heal_was_needed(history, fault, history.load_end());
                let by_heal = by_heal
                    .value()
                    .filter(|_| is_doubtful)
                    .map_or(by_heal, |ms| Measurement::interval(ms, ms, 0.0));
                let (measured_by, dependency_ms) = (by_clients.map(|it| (RecoverySign::Clients, it)))
                    .or_else(by_leader)
                    .unwrap_or((RecoverySign::Heal, by_heal));
                // The system may have been waiting for the heal of another fault.
                let after = |time: Measurement| effective.as_millis_f64() + time.value().unwrap_or(0.0);
                let is_shared = history.own_and_dependency_faults(system).any(|it| {
                    it.id != fault.id
                        && it.effective.is_some_and(|at| at.as_millis_f64() < after(system_ms))
                        && it.ended().is_none_or(|at| at.as_millis_f64() > after(dependency_ms))
                });
                let added_ms = added(system_ms, dependency_ms, is_shared);
                let times = [
                    ("dependency_ms", dependency_ms),
                    ("system_ms", system_ms),
                    ("added_ms", added_ms),
                ];
                let interval = |(name, time): (&str, Measurement)| Some((name.to_owned(), [time.low()?, time.high()?]));
                all.push(DependencyRecovery {
                    fault: fault.id.clone(),
                    system: system.name.clone(),
                    dependency: dependency.name.clone(),
                    through: system.depends_on.iter().filter(uses_it).cloned().collect(),
                    measured_by,
                    dependency_ms,
                    system_ms,
                    added_ms,
                    intervals_ms: times.into_iter().filter_map(interval).collect(),
                });
            }
        }
    }
    all
}

/// Returns the longest time to recover from `fault` of any class of `system`, or `None` if the system has no load.
fn time_to_recover(rows: &[Row], system: &str, fault: &FaultWindow) -> Option<Measurement> {
    let own = rows
        .iter()
        .filter(|it| it.system == system && it.fault == fault.id && it.group == ALL_CLIENTS);
    own.map(|it| it.time_to_recover_ms).reduce(Measurement::longer)
}

/// Returns the time until the last group that changed its leader had the new one. The change must come before the next fault that
/// follows the heal.
fn new_leader(history: &History, system: &SystemView, fault: &FaultWindow, effective: Nanos) -> Option<Measurement> {
    let starts = history.faults_of(&system.name).filter_map(|it| it.effective);
    let next = starts
        .filter(|at| *at > effective && fault.ended().is_some_and(|end| *at >= end))
        .min();
    let (before, after) = system
        .observed
        .split_at(system.observed.partition_point(|it| it.at < effective));
    let leaders = |it: &'_ Observed| {
        Vec::from_iter(
            it.groups()
                .iter()
                .filter(|it| it.leader)
                .map(|it| (it.group.clone(), it.term)),
        )
    };
    let mut terms = BTreeMap::from_iter(before.iter().flat_map(leaders));
    let mut last = None;
    for sample in after.iter().take_while(|it| it.at < next.unwrap_or(history.load_end())) {
        for (group, term) in leaders(sample) {
            if terms.get(&group).is_some_and(|old| term > *old) {
                terms.remove(&group);
                last = Some(sample);
            }
        }
    }
    let Some(sample) = last else {
        // Without a status, only the log can show a new leader.
        let period = effective..fault.ended().unwrap_or(history.load_end());
        let mut lines = system.clues.milestones.iter().filter(|_| terms.is_empty());
        let line = lines.find(|it| it.milestone == Some(LogMilestone::Election) && period.contains(&it.at))?;
        return Some(Measurement::interval(
            millis(line.at.since(effective)),
            millis(line.at.since(line.since.max(effective))),
            0.0,
        ));
    };
    let previous = system
        .observed
        .iter()
        .rfind(|it| it.node == sample.node && it.at < sample.at);
    let since = previous.map_or(effective, |it| it.requested.unwrap_or(it.at).max(effective));
    Some(Measurement::interval(
        millis(sample.at.since(effective)),
        millis(sample.at.since(since)),
        0.0,
    ))
}

/// If the outage `is_shared` with another fault, the system may have added nothing.
fn added(system: Measurement, dependency: Measurement, is_shared: bool) -> Measurement {
    let parts = |it: Measurement| match it {
        Measurement::None => Some((0.0, 0.0, 0.0)),
        _ => Some((it.value()?, it.low()?, it.high()?)),
    };
    match (parts(system), parts(dependency)) {
        (Some(own), Some(other)) => {
            let [value, low, high] = [own.0 - other.0, own.1 - other.2, own.2 - other.1].map(|it| it.max(0.0));
            Measurement::interval(value, if is_shared { value } else { value - low }, high - value)
        }
        (None, Some(_)) => system,
        _ => Measurement::Unresolved,
    }
}
