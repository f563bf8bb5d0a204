//! The top-level data model of a scenario file.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::HumanDuration,
    plan::{Expect, Incident, Scope, Settle, SteadyState, Validity},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Name, fault_model::FaultModel, load::LoadEntry, step::Step, system::SystemEntry};

/// The version of the scenario format that this build reads.
pub const VERSION: u32 = 2;

/// Maximum faults per scenario, counting each repetition.
pub(super) const FAULTS_MAX: u32 = 1000;

/// A scenario: a system, a load, the faults to inject and the expectations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Format version. Must be 2.
    #[schemars(range(min = 2, max = 2))]
    pub version: u32,
    /// The scenario's name.
    pub name: Name,
    /// One sentence that describes what the scenario tests.
    pub description: String,
    /// Seed for all randomness. Defaults to 1. `--seed` overrides it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Narrative of the real outage that the scenario reproduces, with its sources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub background: Option<String>,
    /// Timeline and sources of the real incident, shown for comparison with the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<Incident>,
    /// What the scenario models and what it omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// The system under test, which is called `main`. Required unless `systems` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemEntry>,
    /// Further systems, by name, such as the database in `depends_on`. Those of kind command share one network. A load or step
    /// that names no system goes to `main`, or else to the only system that no other depends on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub systems: Option<BTreeMap<String, SystemEntry>>,
    /// The operations that clients issue. Required unless a preset provides them.
    #[serde(default)]
    pub load: Vec<LoadEntry>,
    /// The steady-state conditions. They must hold before the first step, and set the baseline for measuring recovery.
    #[serde(default)]
    pub steady_state: SteadyState,
    /// The faults to inject, in chronological order.
    #[serde(default)]
    pub steps: Vec<Step>,
    /// What the system promises to survive, for `firedrill explore`. It does not limit `steps`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault_model: Option<FaultModel>,
    /// When the system counts as recovered, and how long to wait for that.
    #[serde(default)]
    pub settle: Settle,
    /// How long to wait for pending deliveries after the load ends. Defaults to 30s.
    #[serde(default = "drain")]
    pub drain_timeout: HumanDuration,
    /// Pause between two status polls of a node, from 25ms (the default) to 1s. A longer one widens the error bounds of
    /// `detect` and `failover`, and makes long simulated runs faster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_interval: Option<HumanDuration>,
    /// The checks and thresholds that the system must pass.
    #[serde(default)]
    pub expect: Expect,
    /// Load-generator thresholds beyond which the run is inconclusive.
    #[serde(default)]
    pub validity: Validity,
    /// Number of runs, with consecutive seeds. Defaults to 1.
    #[serde(default = "once")]
    #[schemars(range(min = 1, max = 1000))]
    pub repeat: u32,
    /// The values to try for each path, such as `load[0].rate: [100/s, 200/s]`. Every combination runs `repeat` times.
    /// `--set` replaces the values of a path. Defaults to none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sweep: BTreeMap<String, Vec<Value>>,
    /// The applied values of a sweep. `firedrill run` sets it; do not set it in a file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// The timeline for other systems, which `--system` selects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub portable: Option<PortableEntry>,
    /// Variants at other scales, by name, selected with `--profile NAME`. The file as written is the `scaled` profile.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub profiles: BTreeMap<String, ProfileEntry>,
    /// The applied profile. `--profile` sets it; do not set it in a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The file or preset whose system is used. `--system` sets it; do not set it in a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_system: Option<String>,
}

/// The name of the system under the key `system`.
pub const MAIN: &str = "main";

/// Returns the system that users reach: `main`, or else the only one that no other depends on. Each of `systems` is a name with
/// its dependencies.
pub(crate) fn entry_system<'a>(systems: impl Iterator<Item = (&'a str, &'a [String])> + Clone) -> Option<&'a str> {
    let is_dependency = |name: &str| systems.clone().any(|it| it.1.iter().any(|it| it == name));
    let mut names = systems.clone().map(|it| it.0);
    match Vec::from_iter(names.clone().filter(|name| !is_dependency(name)))[..] {
        _ if names.any(|name| name == MAIN) => Some(MAIN),
        [only] => Some(only),
        _ => None,
    }
}

const fn drain() -> HumanDuration {
    HumanDuration::from_secs(30)
}

const fn once() -> u32 {
    1
}

impl Scenario {
    /// Returns the systems by name. A single system is called `main`.
    #[must_use]
    pub fn systems(&self) -> Vec<(&str, &SystemEntry)> {
        let single = self.system.iter().map(|system| (MAIN, system));
        let several = self
            .systems
            .iter()
            .flatten()
            .map(|(name, system)| (name.as_str(), system));
        single.chain(several).collect()
    }

    /// Returns the system called `name`. The default is the one that users reach: see [`entry_system`].
    #[must_use]
    pub fn system_named(&self, name: Option<&str>) -> Option<(&str, &SystemEntry)> {
        let systems = self.systems();
        let name = name.or_else(|| entry_system(systems.iter().map(|(name, it)| (*name, &it.depends_on[..]))))?;
        systems.into_iter().find(|(known, _)| *known == name)
    }

    /// Returns the name of the system that `step` names, by its key `system` or by its targets.
    #[must_use]
    pub fn system_of_step<'a>(&self, step: &'a Step) -> Option<&'a str> {
        let implied = step
            .fault
            .implied_system()
            .filter(|name| self.system_named(Some(name)).is_some());
        step.system.as_deref().or(implied)
    }

    /// Returns the systems that `name` depends on, directly or through others. In a cycle, they include `name`.
    #[must_use]
    pub fn dependencies_of(&self, name: &str) -> BTreeSet<&str> {
        let (mut found, mut pending) = (BTreeSet::new(), vec![name]);
        while let Some(name) = pending.pop() {
            let direct = self
                .system_named(Some(name))
                .into_iter()
                .flat_map(|it| &it.1.depends_on);
            for name in direct {
                pending.extend(found.insert(name.as_str()).then_some(name.as_str()));
            }
        }
        found
    }

    /// Returns whether a load goes to the system called `name`.
    #[must_use]
    pub fn has_load_on(&self, name: &str) -> bool {
        let mut systems = self
            .load
            .iter()
            .filter_map(|it| self.system_named(it.system.as_deref()));
        systems.any(|it| it.0 == name)
    }

    /// Returns each fault's ID, its step, and the number of earlier repetitions of that step. An ID is the step number,
    /// starting at 1, and the fault kind, such as `2-kill`. A repeated step has one for each repetition: `2-kill-3`.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (String, &Step, u32)> {
        (1..).zip(&self.steps).flat_map(|(number, step): (u32, _)| {
            let id = format!("{number}-{}", step.fault.kind());
            // Validation also calls this, before `times` is known to be in range.
            (0..step.times.unwrap_or(1).min(FAULTS_MAX)).map(move |earlier| match step.times {
                Some(_) => (format!("{id}-{}", earlier + 1), step, earlier),
                None => (id.clone(), step, earlier),
            })
        })
    }
}

/// The scenario's timeline in steps that apply to external systems. `--system` runs it with that system's load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PortableEntry {
    /// One sentence that describes what the replay tests.
    pub description: String,
    /// The parts of the original mechanism that the replay lacks. `firedrill plan` prints them.
    pub not_carried_over: Vec<String>,
    /// The fewest nodes on which the mechanism exists, without spares. Defaults to 1.
    #[serde(default = "once")]
    pub min_nodes: u32,
    /// Overrides the system's `settle`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settle: Option<Settle>,
    /// Alternative timelines. The first whose `needs` the system meets is run.
    pub timelines: Vec<TimelineEntry>,
}

/// One way to replay a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimelineEntry {
    /// The keys that the system must have, such as `system.releases.bad`. `system.kind=messaging` also requires a value,
    /// and `system.nodes=1` a single node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// What this timeline omits or substitutes, in addition to the section's list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_carried_over: Vec<String>,
    /// Keys that are merged into the system, such as `spares`.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub system: Map<String, Value>,
    /// The steps. `$release` stands for the release on which the system starts, and `$spare` for its first spare.
    #[schemars(with = "Vec<Step>")]
    pub steps: Vec<Value>,
}

/// A variant of a scenario at another scale.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileEntry {
    /// Description of the scale and the machine that it needs.
    pub description: String,
    /// Overrides by path, such as `load[0].rate`. Each path must exist in the file.
    pub set: BTreeMap<String, Value>,
}

/// The name of the default profile, which is the file as written.
pub const SCALED: &str = "scaled";
