//! The scenarios that `explore` runs, and how they are simplified.

use std::collections::BTreeSet;

use firedrill::{
    plan,
    scenario::{self, Grid, LoadedScenario, Preset},
};
use firedrill_backend::Capability;
use firedrill_core::base::{Exit, HumanDuration, expr::Metric};
use rand::{Rng, RngExt as _};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    error::{Ended, OrExit as _, fail},
    output::colour,
    scenarios,
};

/// The keys that a schedule keeps, in the order in which they are written.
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
    "fault_model",
    "sweep",
];
/// Minimum time to recover and to drain. The scenario's own timeouts were chosen for its own steps.
const TIMEOUT_MIN: HumanDuration = HumanDuration::from_secs(60);
/// A search does not report `detect` and `failover`, for which runs poll faster at some cost to the nodes.
const STATUS_INTERVAL: HumanDuration = HumanDuration::from_millis(100);
/// Durations are not halved below this, which is less than an election timeout.
const SHORTEST_MS: u64 = 200;

/// A scenario document that is valid in any directory.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Schedule {
    pub(super) document: Value,
    /// The systems to which `disk: volatile` is added when a step needs it. Without it, a system runs faster.
    adds_disk: BTreeSet<String>,
    /// The only system that faults are drawn for. `None` means all.
    pub(super) hit: Option<String>,
    /// The values from which settings are drawn. The document's `sweep` has one value for each path.
    grid: Grid,
    pub(super) lasting: Option<LastingFault>,
    /// Whether this machine must be able to run it.
    pub(super) is_local: bool,
}

/// Returns the value of a setting. A number stays text, which keeps its spelling.
fn value_of(text: &str) -> Value {
    let parsed = text
        .starts_with(['{', '[', '"', '\''])
        .then(|| serde_saphyr::from_str(text).ok());
    parsed.flatten().unwrap_or_else(|| json!(text))
}

/// A last fault during which the system must make progress.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct LastingFault {
    pub(super) kind: &'static str,
    /// The step without its start.
    pub(super) step: Value,
    /// The classes of operations that may have no gap as long as `within`.
    pub(super) classes: BTreeSet<String>,
    pub(super) within: HumanDuration,
}

impl Schedule {
    /// Returns a schedule without steps for a preset, a preset file or the system of a scenario.
    pub(super) fn of_system(name: &str) -> Ended<Self> {
        let file = scenarios::find(name).filter(|_| Preset::named(name).is_err());
        let preset = match file {
            None => json!(
                Preset::named(name)
                    .or_else(|why| fail(Exit::Usage, format!("there is no such file, and {why}")))?
                    .name
            ),
            Some(file) if scenario::load_preset(&file).is_some() => {
                json!(std::path::absolute(file).or_exit(Exit::Usage)?.display().to_string())
            }
            Some(file) => {
                return Ok(
                    Self::of_scenario(&scenarios::load_variant(&file, scenario::SCALED, None)?).with_steps(Vec::new()),
                );
            }
        };
        let document = json!({
            "version": scenario::VERSION,
            "name": "explored",
            "description": format!("A fault schedule for {name}."),
            "system": { "preset": preset },
        });
        let loaded = scenario::read("--system", &format!("{document:#}"))
            .or_else(|error| fail(Exit::Invalid, error.render(colour())))?;
        Ok(Self::new(document, &loaded))
    }

    pub(super) fn of_scenario(loaded: &LoadedScenario) -> Self {
        let mut document = json!(loaded.scenario);
        document["description"] = format!("A fault schedule for {}.", loaded.scenario.name).into();
        scenarios::make_paths_absolute(&mut document, loaded);
        for (index, own) in loaded.scenario.steps.iter().enumerate() {
            let step = &mut document["steps"][index];
            let keys = &mut step[own.fault.kind()];
            if let Some(outcome) = keys.get_mut("expect_outcome") {
                *outcome = "completed_or_aborted".into();
            }
            // A drawn fault may delay the operation, and an operation that times out counts as a hang.
            if own.fault.info().group == firedrill_fault::FaultGroup::Migration
                && let Some(timeout_ms) = keys.get("timeout").and_then(millis)
            {
                keys["timeout"] = duration(timeout_ms + TIMEOUT_MIN.as_millis());
            }
            // Later faults wait for the system to recover.
            if own.fault.info().heals && own.heal_after.is_none() && own.fault.duration().is_none() {
                step["heal_after"] = json!(loaded.scenario.fault_model.clone().unwrap_or_default().longest);
            }
        }
        Self::new(document, loaded)
    }

    /// Drops the expected outcomes, and all thresholds except those on loss, which a guarantee may rest on.
    fn new(mut document: Value, loaded: &LoadedScenario) -> Self {
        let scenario = &loaded.scenario;
        document.as_object_mut().map(|it| it.remove("sweep"));
        let losses = scenario
            .expect
            .slo
            .iter()
            .filter(|it| it.metric.id == Metric::Lost && !it.select.contains_key("fault"));
        document["expect"]["slo"] = json!(Vec::from_iter(losses));
        for key in ["recovery", "operations", "violates"] {
            document["expect"][key] = json!([]);
        }
        document["expect"].as_object_mut().map(|it| it.remove("exit"));
        document["settle"]["timeout"] = json!(scenario.settle.timeout.max(TIMEOUT_MIN));
        document["drain_timeout"] = json!(scenario.drain_timeout.max(TIMEOUT_MIN));
        document["status_interval"] = json!(scenario.status_interval.unwrap_or(STATUS_INTERVAL));
        let can_have_disk = |it: Value| it["disk"].is_null() && it.to_string().contains("{disk}");
        let systems = scenario.systems().into_iter().filter(|it| can_have_disk(json!(it.1)));
        Self {
            document,
            adds_disk: systems.map(|it| it.0.to_owned()).collect(),
            hit: None,
            grid: loaded.grid(&Grid::new()),
            lasting: None,
            is_local: true,
        }
    }

    /// Takes over what the preset or scenario that is named by `--system` sets for a search, beyond its system, load and fault model.
    pub(super) fn add_sweep_and_loss_budgets(&mut self, system: Self) {
        self.grid = system.grid.into_iter().chain(self.grid.clone()).collect();
        let budgets = |it: &Value| it["expect"]["slo"].as_array().cloned().unwrap_or_default();
        let (mut all, mut added) = (budgets(&self.document), budgets(&system.document));
        added.retain(|it| !all.contains(it));
        all.extend(added);
        self.document["expect"]["slo"] = all.into();
    }

    /// Adds `more` to the values from which settings are drawn, checks them all, and applies the first of each path.
    pub(super) fn add_settings(&mut self, more: Grid) -> Ended<()> {
        self.grid.extend(more);
        let shapes_faults = |path: &&String| {
            let is_within = ["system.", "systems.", "load["].iter().any(|it| path.starts_with(it));
            let is_whole_system = path.strip_prefix("systems.").is_some_and(|name| !name.contains('.'));
            !is_within
                || is_whole_system
                || path
                    .split(['.', '['])
                    .any(|key| ["nodes", "spares", "preset", "fault_model"].contains(&key))
        };
        if let Some(path) = self.grid.keys().find(shapes_faults) {
            let why = "its faults or limits depend on that; vary another key of a system or load, or search once for each value";
            return fail(Exit::Usage, format!("a search cannot vary `{path}`, because {why}"));
        }
        self.load()
            .or_exit(Exit::Invalid)?
            .combinations(&self.grid)
            .or_exit(Exit::Invalid)?;
        *self = self.with_settings(|_| 0);
        Ok(())
    }

    /// Applies one value of each path. `choose` returns its index, given the number of values.
    pub(super) fn with_settings(&self, mut choose: impl FnMut(usize) -> usize) -> Self {
        let mut changed = self.clone();
        for (path, values) in &self.grid {
            changed.document["sweep"][path] = json!([value_of(&values[choose(values.len())])]);
        }
        changed
    }

    /// Returns each setting that can be drawn, as `PATH=VALUE`, and whether this schedule has it.
    pub(super) fn settings(&self) -> impl Iterator<Item = (String, bool)> {
        self.grid.iter().flat_map(|(path, values)| {
            let own = &self.document["sweep"][path][0];
            values
                .iter()
                .map(move |text| (format!("{path}={text}"), *own == value_of(text)))
        })
    }

    /// Returns the checks to which the scenario limits its runs. The list is empty if all checks run.
    pub(super) fn listed_checks(&self) -> Vec<String> {
        serde_json::from_value(self.document["expect"]["checks"].clone()).unwrap_or_default()
    }

    /// Returns the name of its directory, which only equal schedules share.
    pub(super) fn directory(&self) -> String {
        format!(
            "seed-{}-{:08x}",
            self.seed(),
            xxh3_64(self.complete().to_string().as_bytes()) >> 32
        )
    }

    /// Identifies the search that starts from this schedule.
    pub(super) fn identity(&self) -> String {
        format!(
            "{:016x}",
            xxh3_64(json!([self.document, self.grid, self.hit]).to_string().as_bytes())
        )
    }

    pub(super) fn load(&self) -> Result<LoadedScenario, String> {
        let loaded = scenario::read("schedule.yaml", &self.yaml()).and_then(|it| it.combinations(&Grid::new()));
        loaded.map(|mut only| only.remove(0)).map_err(|error| error.to_string())
    }

    /// Fails if the system, the backend or this machine cannot run it.
    pub(super) fn plan(&self, backend: &str) -> Result<plan::Plan, String> {
        let plan = plan::plan(&self.load()?, None, backend).map_err(|error| error.to_string())?;
        let missing = self.is_local.then(|| plan::missing(&plan));
        missing.flatten().map_or(Ok(plan), Err)
    }

    pub(super) fn seed(&self) -> u64 {
        self.document["seed"].as_u64().unwrap_or(1)
    }

    pub(super) fn steps(&self) -> &[Value] {
        self.document["steps"].as_array().map_or(&[], Vec::as_slice)
    }

    pub(super) fn with_steps(&self, steps: Vec<Value>) -> Self {
        self.with("steps", steps.into())
    }

    pub(super) fn with(&self, key: &str, value: Value) -> Self {
        let mut changed = self.clone();
        changed.document[key] = value;
        changed
    }

    /// Returns the kind and the parameters of each step.
    fn faults(&self) -> impl Iterator<Item = (&'static firedrill_fault::RegisteredFault, &Value)> {
        let keys = self.steps().iter().filter_map(Value::as_object).flatten();
        keys.filter_map(|(key, parameters)| Some((firedrill_fault::find(key)?, parameters)))
    }

    pub(super) fn kinds(&self) -> BTreeSet<&'static str> {
        self.faults().map(|it| it.0.name).collect()
    }

    /// Returns a line such as `kill leader, partition`.
    pub(super) fn outline(&self) -> String {
        let faults =
            self.faults().map(
                |(kind, parameters)| match parameters.get("target").unwrap_or(parameters).as_str() {
                    Some(target) => format!("{} {target}", kind.name),
                    None => kind.name.to_owned(),
                },
            );
        let faults = faults.reduce(|all, next| format!("{all}, {next}"));
        let settings = self.document["sweep"].as_object().into_iter().flatten();
        let settings = settings.map(|(path, values)| format!(" with {path}={}", values[0]));
        faults.unwrap_or_else(|| "no faults".to_owned()) + &String::from_iter(settings)
    }

    fn with_disk(&self) -> Self {
        let mut changed = self.clone();
        for step in self.steps() {
            let kinds = step
                .as_object()
                .into_iter()
                .flatten()
                .filter_map(|it| firedrill_fault::find(it.0));
            let mut needs = kinds.flat_map(|kind| kind.needs);
            let name = step["system"].as_str().unwrap_or(scenario::MAIN);
            if self.adds_disk.contains(name)
                && needs.any(|it| [Capability::VOLATILE_DISK, Capability::FUSE_DISK].contains(it))
            {
                match name == scenario::MAIN && self.document["system"].is_object() {
                    true => changed.document["system"]["disk"] = "volatile".into(),
                    false => changed.document["systems"][name]["disk"] = "volatile".into(),
                }
            }
        }
        changed
    }

    /// Returns the document with the disks and the budgets that its steps need.
    fn complete(&self) -> Value {
        let (mut document, number) = (self.with_disk().document, self.steps().len());
        // Shrinking may have removed or shortened that step.
        if let Some((
            LastingFault {
                kind,
                step,
                classes,
                within,
            },
            last,
        )) = self.lasting.as_ref().zip(self.steps().last())
            && step
                .as_object()
                .into_iter()
                .flatten()
                .all(|(key, value)| last[key] == *value)
        {
            let budget = |class| format!("{class}[fault:{number}-{kind}].worst_gap < {within}");
            document["expect"]["recovery"] = classes.iter().map(budget).collect();
        }
        document
    }

    pub(super) fn yaml(&self) -> String {
        let document = self.complete();
        let present = KEYS.iter().filter_map(|key| Some(json!({ *key: document.get(key)? })));
        // Serialising a `Value` cannot fail.
        present
            .map(|entry| serde_saphyr::to_string(&entry).unwrap_or_default())
            .collect()
    }

    /// Returns the same system, disks and load without faults. It stays steady for as long as they would last.
    pub(super) fn control(&self) -> Self {
        let mut control = self.with_disk().with_steps(Vec::new());
        let steady = self.load().map(|it| it.scenario.steady_state).unwrap_or_default();
        let faults_ms: u64 = self.steps().iter().filter_map(|it| millis(&it["heal_after"])).sum();
        control.document["steady_state"]["for"] = duration(steady.lasts.as_millis() + faults_ms);
        control.document["steady_state"]["timeout"] = duration(steady.timeout.as_millis() + faults_ms);
        control
    }

    /// Returns the same faults with other durations, from half to twice their own and up to `longest_ms` of their step.
    pub(super) fn varied(&self, longest_ms: impl Fn(&Value) -> u64, rng: &mut impl Rng) -> Self {
        let mut steps = self.steps().to_vec();
        // Other steps may count on the end of one that has a fixed time.
        let last_timed = steps.iter().rposition(|it| it.get("at").is_some()).unwrap_or(0);
        let end = steps.len() - usize::from(self.lasting.is_some());
        for step in steps[last_timed..end].iter_mut().filter(|it| it.get("every").is_none()) {
            if let Some(ms) = millis(&step["heal_after"]) {
                let ms = ms * rng.random_range(5..=20) / 1000 * 100;
                step["heal_after"] = duration(ms.clamp(1000, longest_ms(step)));
            }
        }
        self.with_steps(steps)
    }

    /// Returns the steps whose indexes `is_kept` accepts. A wait for recovery passes to the next one that stays, so that
    /// faults which the fault model keeps apart never meet.
    fn only(&self, is_kept: impl Fn(usize) -> bool) -> Self {
        let (mut steps, mut wait) = (Vec::new(), None);
        for (index, step) in self.steps().iter().enumerate() {
            if waits_for_recovery(step) {
                wait = wait.or(Some(step["when"].clone()));
            }
            let Some(mut step) = step.as_object().filter(|_| is_kept(index)).cloned() else {
                continue;
            };
            match (step.remove("when"), wait.take()) {
                (Some(_), _) if steps.is_empty() => step.insert("at".to_owned(), duration(1000)),
                (Some(own), wait) => step.insert("when".to_owned(), wait.unwrap_or(own)),
                (None, _) => None,
            };
            steps.push(step.into());
        }
        self.with_steps(steps)
    }

    /// Returns schedules with fewer steps: each part between two recoveries alone, and then all but one step.
    pub(super) fn reductions(&self) -> Vec<Self> {
        let count = self.steps().len();
        let edges =
            Vec::from_iter((0..=count).filter(|it| *it == 0 || self.steps().get(*it).is_none_or(waits_for_recovery)));
        let parts = edges
            .windows(2)
            .map(|edges| self.only(|it| (edges[0]..edges[1]).contains(&it)));
        let all = parts.chain((0..count).rev().map(|index| self.only(|it| it != index)));
        all.filter(|it| (1..count).contains(&it.steps().len())).collect()
    }

    /// Returns schedules with one load less, or with one rate, user count or time halved. Some may be invalid.
    pub(super) fn refinements(&self) -> Vec<Self> {
        let mut simpler = Vec::new();
        let mut add = |change: &dyn Fn(&mut Value) -> Option<()>| {
            let mut changed = self.clone();
            simpler.extend(change(&mut changed.document).map(|()| changed));
        };
        for index in 0..self.document["load"].as_array().map_or(0, Vec::len) {
            add(&|it| {
                it["load"]
                    .as_array_mut()
                    .filter(|all| all.len() > 1)
                    .map(|all| drop(all.remove(index)))
            });
            add(&|it| halve_rate(&mut it["load"][index]["rate"]));
            add(&|it| halve_users(&mut it["load"][index]));
        }
        for index in 0..self.steps().len() {
            for key in ["/heal_after", "/at", "/when/delay"] {
                add(&|it| halve_duration(it["steps"][index].pointer_mut(key)?));
            }
        }
        simpler
    }
}

pub(super) fn waits_for_recovery(step: &Value) -> bool {
    step["when"]["event"] == json!(scenario::WhenEvent::Recovered)
}

pub(super) fn millis(value: &Value) -> Option<u64> {
    Some(value.as_str()?.parse::<HumanDuration>().ok()?.as_millis())
}

pub(super) fn duration(ms: u64) -> Value {
    json!(HumanDuration::from_millis(ms))
}

fn halve_duration(value: &mut Value) -> Option<()> {
    let half = millis(value)? / 200 * 100;
    (half >= SHORTEST_MS).then(|| *value = duration(half))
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
