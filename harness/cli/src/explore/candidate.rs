//! Scenarios that `explore` runs: how they are generated and how they are simplified.

use firedrill::scenario::LoadedScenario;
use firedrill_core::base::{HumanDuration, RngStreams};
use rand::{Rng, RngExt as _, seq::IndexedRandom as _};
use serde_json::{Value, json};

/// The keys that a candidate keeps, in the order in which they are written.
const KEYS: &[&str] = &[
    "version",
    "name",
    "description",
    "seed",
    "system",
    "systems",
    "load",
    "steady_state",
    "steps",
    "settle",
    "drain_timeout",
    "status_interval",
    "validity",
    "expect",
];

/// Minimum time to recover and to drain. The scenario's own timeouts were chosen for its own steps.
const TIMEOUT_MIN: HumanDuration = HumanDuration::from_secs(60);
/// Durations are not halved below this, which is less than an election timeout.
const SHORTEST_MS: u64 = 200;

/// A scenario document.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Candidate(Value);

impl Candidate {
    /// Returns the scenario without its thresholds and expected outcomes.
    pub(super) fn new(loaded: &LoadedScenario) -> Result<Self, serde_saphyr::Error> {
        let scenario = &loaded.scenario;
        let mut document: Value = serde_saphyr::from_str(&loaded.standalone_text())?;
        document["description"] = format!("A fault schedule for {}.", scenario.name.as_str()).into();
        document["expect"] = json!({ "checks": scenario.expect.checks });
        document["settle"]["timeout"] = json!(scenario.settle.timeout.max(TIMEOUT_MIN));
        document["drain_timeout"] = json!(scenario.drain_timeout.max(TIMEOUT_MIN));
        let steps = document["steps"].as_array_mut().into_iter().flatten();
        for parameters in steps.filter_map(Value::as_object_mut).flat_map(|it| it.values_mut()) {
            if let Some(outcome) = parameters.get_mut("expect_outcome") {
                *outcome = "completed_or_aborted".into();
            }
        }
        Ok(Self(document))
    }

    pub(super) fn seed(&self) -> u64 {
        self.0["seed"].as_u64().unwrap_or(1)
    }

    pub(super) fn step_count(&self) -> usize {
        self.list("steps").len()
    }

    fn list(&self, key: &str) -> &[Value] {
        self.0[key].as_array().map_or(&[], Vec::as_slice)
    }

    pub(super) fn yaml(&self) -> String {
        let present = KEYS.iter().filter_map(|key| Some(json!({ *key: self.0.get(key)? })));
        // Serialising a `Value` cannot fail.
        present
            .map(|entry| serde_saphyr::to_string(&entry).unwrap_or_default())
            .collect()
    }

    /// Returns the scenario with `count` random faults among its own steps.
    ///
    /// A random node fault may overlap a network fault or one of the scenario's steps, but not another random node fault.
    pub(super) fn with_random_faults(&self, seed: u64, count: u32) -> Self {
        let mut rng = RngStreams::new(seed).stream("explore");
        let systems: Vec<&String> = self.0["systems"]
            .as_object()
            .into_iter()
            .flat_map(|it| it.keys())
            .collect();
        // A step that waits for an event stays behind its predecessor.
        let mut previous_ms = 0;
        let own = self.list("steps").iter().map(|step| {
            previous_ms = millis(&step["at"]).unwrap_or(previous_ms);
            (previous_ms, step.clone())
        });
        let mut steps: Vec<(u64, Value)> = own.collect();
        let mut free_at_ms = [0, 0];
        for _ in 0..count {
            let lane = rng.random_range(0..free_at_ms.len());
            let mut step = if lane == 0 {
                node_fault(&mut rng)
            } else {
                network_fault(&mut rng)
            };
            let at_ms = free_at_ms[lane] + 100 * rng.random_range(5..=30);
            let lasts_ms = 100 * rng.random_range(2..=50);
            free_at_ms[lane] = at_ms + lasts_ms;
            step["at"] = duration(at_ms);
            step["heal_after"] = duration(lasts_ms);
            if let Some(system) = systems.choose(&mut rng) {
                step["system"] = json!(system);
            }
            steps.push((at_ms, step));
        }
        steps.sort_by_key(|(at_ms, _)| *at_ms);
        let mut document = self.0.clone();
        document["seed"] = seed.into();
        document["steps"] = steps.into_iter().map(|(_, step)| step).collect();
        Self(document)
    }

    /// Returns the scenarios that are one change simpler, the largest changes first. Some may be invalid.
    pub(super) fn simplifications(&self) -> Vec<Self> {
        let mut simpler = Vec::new();
        let mut add = |change: &dyn Fn(&mut Value) -> Option<()>| {
            let mut document = self.0.clone();
            simpler.extend(change(&mut document).map(|()| Self(document)));
        };
        let (steps, loads) = (self.step_count(), self.list("load").len());
        for (key, count) in [("steps", steps), ("load", if loads > 1 { loads } else { 0 })] {
            for index in 0..count {
                add(&|it| it[key].as_array_mut().map(|list| drop(list.remove(index))));
            }
        }
        for index in 0..loads {
            add(&|it| halve_rate(&mut it["load"][index]["rate"]));
            add(&|it| halve_users(&mut it["load"][index]));
        }
        for index in 0..steps {
            add(&|it| halve_duration(it["steps"][index].get_mut("heal_after")?));
            add(&|it| halve_pause(it["steps"].as_array_mut()?, index));
        }
        simpler
    }
}

fn target(rng: &mut impl Rng) -> Value {
    match rng.random_range(0..6) {
        0 | 1 => json!("leader"),
        2 => json!("any_follower"),
        3 => json!("majority"),
        _ => json!({ "random": 1 }),
    }
}

fn node_fault(rng: &mut impl Rng) -> Value {
    match rng.random_range(0..7) {
        0 | 1 => json!({ "kill": target(rng) }),
        2 => json!({ "freeze": target(rng) }),
        3 => json!({ "stop": target(rng) }),
        4 => json!({ "power_loss": target(rng) }),
        5 => json!({ "power_loss": "all" }),
        _ => {
            let offset = if rng.random() { "+5m" } else { "-5m" };
            json!({ "clock_skew": { "target": target(rng), "offset": offset } })
        }
    }
}

fn network_fault(rng: &mut impl Rng) -> Value {
    match rng.random_range(0..6) {
        0 => json!({ "isolate": { "target": target(rng), "plane": "all" } }),
        1 | 2 => json!({ "isolate": { "target": target(rng), "plane": "peer" } }),
        3 => json!({ "partition": { "from": target(rng), "to": "all" } }),
        4 => json!({ "partition": { "all_nodes": true, "plane": "peer" } }),
        _ => json!({ "delay": { "from": target(rng), "to": "all", "delay": "200ms", "jitter": "100ms" } }),
    }
}

fn millis(value: &Value) -> Option<u64> {
    Some(value.as_str()?.parse::<HumanDuration>().ok()?.as_millis())
}

fn duration(ms: u64) -> Value {
    json!(HumanDuration::from_millis(ms))
}

/// Returns half of `ms`, rounded down to 100 ms, unless that is too short.
fn half(ms: u64) -> Option<u64> {
    Some(ms / 200 * 100).filter(|half| *half >= SHORTEST_MS)
}

fn halve_duration(value: &mut Value) -> Option<()> {
    *value = duration(half(millis(value)?)?);
    Some(())
}

/// Halves the pause before step `index`, and moves the later steps along.
fn halve_pause(steps: &mut [Value], index: usize) -> Option<()> {
    let previous_ms = steps[..index].iter().rev().find_map(|step| millis(&step["at"]));
    let pause_ms = millis(&steps[index]["at"])?.checked_sub(previous_ms.unwrap_or(0))?;
    let saved_ms = pause_ms - half(pause_ms)?;
    for step in &mut steps[index..] {
        if let Some(at_ms) = millis(&step["at"]) {
            step["at"] = duration(at_ms.saturating_sub(saved_ms));
        }
    }
    Some(())
}

fn halve_rate(rate: &mut Value) -> Option<()> {
    let per_second: u64 = rate.as_str()?.strip_suffix("/s")?.parse().ok()?;
    (per_second >= 20).then(|| *rate = format!("{}/s", per_second / 2).into())
}

fn halve_users(load: &mut Value) -> Option<()> {
    let users = load.as_object_mut()?.values_mut().find_map(|it| it.get_mut("users"))?;
    let count = users.as_u64()?;
    (count >= 4).then(|| *users = (count / 2).into())
}

#[cfg(all(test, feature = "messaging"))]
mod tests {
    use firedrill::{plan, scenario};

    use super::*;

    const FILE: &str = "\
version: 2
name: x
description: A leader dies.
system: { kind: messaging, nodes: 3, shards: 1 }
load: [{ send: { users: 8, devices: 1, size: 256B }, rate: 40/s }]
steps:
  - { at: 4s, kill: leader, heal_after: 1s }
  - { at: 10s, freeze: leader, heal_after: 300ms }
expect: { recovery: [send.worst_gap < 1s] }
";

    fn base() -> Candidate {
        Candidate::new(&scenario::read("x.yaml", FILE).unwrap()).unwrap()
    }

    #[test]
    fn schedules_are_valid_and_depend_only_on_the_seed() {
        for seed in 0..100 {
            let candidate = base().with_random_faults(seed, 6);
            assert_eq!(candidate, base().with_random_faults(seed, 6));
            let next = base().with_random_faults(seed + 1, 6);
            assert_ne!(candidate.list("steps"), next.list("steps"));
            let yaml = candidate.yaml();
            let loaded = scenario::read("x.yaml", &yaml).unwrap_or_else(|error| panic!("{error}\n{yaml}"));
            let plan = plan::plan(&loaded, None, "sim").unwrap_or_else(|error| panic!("{error}\n{yaml}"));
            assert_eq!((plan.seed, plan.steps.len()), (seed, 8));
            assert!(loaded.scenario.expect.recovery.is_empty());
        }
    }

    #[test]
    fn simplifications_remove_or_halve_one_thing() {
        let summary = |it: &Candidate| {
            let steps = it.list("steps").iter();
            let times = steps.map(|step| format!(" {}+{}", step["at"], step["heal_after"]));
            let load = &it.list("load")[0];
            format!(
                "{} {}{}",
                load["send"]["users"],
                load["rate"],
                times.collect::<String>()
            )
            .replace('"', "")
        };
        let simpler: Vec<String> = base().simplifications().iter().map(summary).collect();
        let expected = [
            "8 40/s 10s+300ms",
            "8 40/s 4s+1s",
            "8 20/s 4s+1s 10s+300ms",
            "4 40/s 4s+1s 10s+300ms",
            "8 40/s 4s+500ms 10s+300ms",
            "8 40/s 2s+1s 8s+300ms",
            "8 40/s 4s+1s 7s+300ms",
        ];
        assert_eq!(simpler, expected);
    }
}
