//! Draws schedules from the faults that a system supports, within its fault model.
//!
//! A schedule is a sequence of rounds, each on a system that has recovered. A round is one fault, or two: the second
//! overlaps the first, or starts at an election or at the first one's end. First faults are drawn without replacement, so
//! a search covers them all before it repeats one.

use std::collections::BTreeSet;

use firedrill::scenario::{FaultModel, LoadedScenario, Scenario, WhenEvent};
use firedrill_backend::{Capability, Plane};
use firedrill_core::{base::RngStreams, history::Class, target::Target};
use firedrill_fault::{Impact, RegisteredFault, Variant};
use rand::{Rng, RngExt as _, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::schedule::{LastingFault, Schedule, duration, millis};

/// The timeout of the longest migration among the variants.
const MIGRATION_MS: u64 = 300_000;

const NO_LASTING_FAULT: &str = "`progress_within` needs a system of three nodes or more, of which one may be down";

/// How long the links of a [`LinkSet`] are watched for traffic.
const TRAFFIC_PROBE_MS: u64 = 3000;

/// The links among the nodes of one system, or those from one system to its dependency.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkSet {
    pub(super) from: String,
    pub(super) to: String,
}

/// A variant of a fault with its target.
#[derive(Clone)]
struct Choice {
    kind: &'static RegisteredFault,
    variant: Variant,
    /// `None` if the variant takes none.
    target: Option<Target>,
    /// The number of nodes in its system.
    nodes: usize,
    /// What its system promises to survive.
    model: FaultModel,
    /// The step without its times.
    step: Value,
    /// The links that it acts on, unless they certainly carry traffic.
    doubtful_links: Option<LinkSet>,
}

impl Choice {
    fn hits(&self) -> usize {
        match self.target {
            Some(Target::All) => self.nodes,
            Some(Target::Majority) => self.nodes / 2 + 1,
            Some(Target::Minority) => (self.nodes - 1) / 2,
            _ => 1,
        }
    }

    const fn stops_nodes(&self) -> bool {
        !matches!(self.variant.impact, Impact::Partition | Impact::Degradation)
    }

    /// Returns whether it takes out a minority, and the system promises progress despite that.
    fn can_last(&self) -> bool {
        let takes_one_out = matches!(self.variant.impact, Impact::Down | Impact::Partition)
            && self.target.is_some()
            && self.hits() == 1;
        self.model.progress_within.is_some() && self.kind.heals && takes_one_out && self.nodes >= 3
    }

    const fn needs_leader(&self) -> bool {
        matches!(self.target, Some(Target::Leader | Target::AnyFollower))
    }

    /// Returns whether it is likely to find its target, and to meet traffic, at `event` after `first`.
    fn can_follow(&self, first: &Self, event: WhenEvent) -> bool {
        let leaves_a_pair = first.kind.heals && (!first.stops_nodes() || first.hits() + 2 <= first.nodes);
        let is_sharp = |it: &Self| matches!(it.variant.impact, Impact::Down | Impact::PowerLoss | Impact::Partition);
        let fits = match event {
            WhenEvent::LeaderElected => {
                leaves_a_pair
                    && [first, self]
                        .into_iter()
                        .all(|it| it.target == Some(Target::Leader) && is_sharp(it))
            }
            WhenEvent::Injected if first.stops_nodes() => {
                leaves_a_pair && self.target.is_none() && self.variant.impact == Impact::Degradation
            }
            WhenEvent::Injected => is_sharp(self) && self.stops_nodes() && !self.needs_leader(),
            _ => is_sharp(self) && !self.needs_leader(),
        };
        fits && self.kind.heals && self.step["system"] == first.step["system"]
    }
}

#[derive(Clone)]
pub(super) struct Generator {
    base: Schedule,
    model: FaultModel,
    settle_ms: u64,
    /// When the scenario's own steps end, and whether all are migrations.
    own_end_ms: u64,
    only_migrates: bool,
    choices: Vec<Choice>,
    /// The indexes of the choices that have not begun a round lately.
    undrawn: Vec<usize>,
    /// The classes of operations that must make progress during a lasting fault.
    classes: BTreeSet<String>,
}

impl Generator {
    /// `with_leader` names the systems whose nodes report a leader.
    pub(super) fn new(base: &Schedule, backend: &str, with_leader: &BTreeSet<String>) -> Result<Self, String> {
        let LoadedScenario { scenario, .. } = base.load()?;
        let plan = base.plan(backend)?;
        let mut generator = Self {
            base: base.clone(),
            model: model_of(&scenario, base.hit.as_deref()),
            settle_ms: scenario.settle.timeout.as_millis(),
            own_end_ms: plan.steps_end_ms(),
            only_migrates: scenario.steps.iter().all(|it| !it.fault.info().heals),
            choices: Vec::new(),
            undrawn: Vec::new(),
            classes: plan
                .steady_state
                .require
                .iter()
                .map(|it| it.class.to_string())
                .chain(
                    plan.loads
                        .iter()
                        .map(|it| it.class.info().mostly.unwrap_or(it.class).to_string()),
                )
                .collect(),
        };
        for (name, system) in scenario.systems() {
            let (model, is_hit) = (model_of(&scenario, Some(name)), |it: &str| {
                base.hit.as_ref().is_none_or(|hit| hit == it)
            });
            let kinds = firedrill_fault::all()
                .iter()
                .filter(|kind| !model.exclude.iter().any(|it| it == kind.name));
            let (mut variants, first_choice) = (Vec::new(), generator.choices.len());
            for (kind, variant) in kinds.flat_map(|kind| kind.variants.iter().map(move |it| (kind, *it))) {
                // A fault on the way to a dependency counts as hitting that dependency.
                let dependencies = system.depends_on.iter().filter(|it| is_hit(it));
                match variant.parameters.contains("$dependency") {
                    true => variants.extend(dependencies.map(|it| (kind, variant, Some(it)))),
                    false => variants.extend(is_hit(name).then_some((kind, variant, None))),
                }
            }
            let spares = system.spare_names();
            let nodes = system.topology().nodes.len() - spares.len();
            // The scenario's own steps may have a use for them.
            let spare = spares.first().filter(|_| scenario.steps.is_empty());
            for &(kind, variant, dependency) in variants
                .iter()
                .filter(|it| spare.is_some() || !it.1.parameters.contains("$spare"))
            {
                for target in targets(variant, nodes, with_leader.contains(name)) {
                    let parameters = variant
                        .parameters
                        .replace("$dependency", &json!(dependency).to_string())
                        .replace("$nodes", "$node")
                        .replace("$node", &json!(target).to_string());
                    let parameters =
                        serde_saphyr::from_str::<Value>(&parameters.replace("$spare", &json!(spare).to_string()));
                    let mut step = json!({ kind.name: parameters.map_err(|error| format!("`{}` has an invalid variant: {error}", kind.name))? });
                    if scenario.systems.is_some() {
                        step["system"] = name.into();
                    }
                    let mut choice = Choice {
                        kind,
                        variant,
                        target,
                        nodes,
                        model: model.clone(),
                        step: step.clone(),
                        doubtful_links: None,
                    };
                    step["at"] = duration(0);
                    let is_allowed = generator.allows(&[], &[&choice]);
                    let Some(Ok(plan)) = is_allowed.then(|| base.with_steps(vec![step]).plan(backend)) else {
                        continue;
                    };
                    let fault = &plan.steps[0].fault;
                    // No client connects to a worker.
                    if fault.plane() == Some(Plane::Client) && system.command().is_some_and(|it| it.is_worker()) {
                        continue;
                    }
                    // Nodes that elect a leader talk to each other.
                    if fault.plane() == Some(Plane::Peer) && (dependency.is_some() || !with_leader.contains(name)) {
                        let (from, to) = (name.to_owned(), dependency.map_or(name, String::as_str).to_owned());
                        choice.doubtful_links = Some(LinkSet { from, to });
                    }
                    if nodes > 1 || dependency.is_some() || !fault.needs().contains(&Capability::LINKS) {
                        generator.choices.push(choice);
                    }
                }
            }
            // A model of the whole scenario does not say that each dependency has those releases.
            let owns_model = system.fault_model.is_some() || scenario.system_named(None).is_some_and(|it| it.0 == name);
            let promises_progress = model.progress_within.is_some() && is_hit(name) && system.fault_model.is_some();
            if promises_progress && !generator.choices[first_choice..].iter().any(Choice::can_last) {
                return Err(format!("system `{name}`: {NO_LASTING_FAULT}"));
            }
            for release in model.upgrades.iter().filter(|_| is_hit(name) && owns_model) {
                generator.add_upgrades(name, nodes, &model, release, backend)?;
            }
        }
        if generator.model.progress_within.is_some() && !generator.choices.iter().any(Choice::can_last) {
            return Err(NO_LASTING_FAULT.to_owned());
        }
        match generator.choices.is_empty() {
            true => Err(format!(
                "no fault fits this system, its `fault_model` and the backend `{backend}`"
            )),
            false => Ok(generator),
        }
    }

    /// Adds an upgrade of all nodes, and one of a single node, which leaves mixed versions for the later faults.
    fn add_upgrades(
        &mut self,
        system: &str,
        nodes: usize,
        model: &FaultModel,
        release: &str,
        backend: &str,
    ) -> Result<(), String> {
        let kind = firedrill_fault::find("upgrade").ok_or("this build has no upgrades")?;
        for on in [Target::All, Target::Random(1)] {
            let step =
                json!({ "system": system, "upgrade": { "to": release, "on": on, "gate": "none", "timeout": "5m" } });
            let mut timed = step.clone();
            timed["at"] = duration(0);
            self.base
                .with_steps(vec![timed])
                .plan(backend)
                .map_err(|why| format!("`fault_model.upgrades` has `{release}`: {why}"))?;
            let (variant, model) = (Impact::Migration.variant(4, ""), model.clone());
            self.choices.push(Choice {
                kind,
                variant,
                target: None,
                nodes,
                model,
                step,
                doubtful_links: None,
            });
        }
        Ok(())
    }

    pub(super) fn demand_progress_of(&mut self, class: Class) {
        self.classes.insert(class.to_string());
    }

    pub(super) fn kinds(&self) -> BTreeSet<&'static str> {
        self.choices.iter().map(|it| it.kind.name).collect()
    }

    /// Returns the links that may carry no traffic, such as those between the nodes of a stateless service.
    pub(super) fn doubtful_links(&self) -> BTreeSet<LinkSet> {
        self.choices.iter().filter_map(|it| it.doubtful_links.clone()).collect()
    }

    /// Returns a harmless schedule, which misses the traffic if any of `links` carries none.
    pub(super) fn traffic_probe<'a>(&self, links: impl IntoIterator<Item = &'a LinkSet>) -> Schedule {
        let step = |LinkSet { from, to }: &LinkSet| {
            let delay = json!({ "from": "all", "to": if from == to { "all" } else { to }, "delay": "1ms" });
            json!({ "at": duration(0), "system": from, "delay": delay, "heal_after": duration(TRAFFIC_PROBE_MS) })
        };
        self.base.with_steps(links.into_iter().map(step).collect())
    }

    /// Stops drawing faults on `links`. Call it before the first draw.
    /// Fails if that leaves a system without a fault to test its `progress_within`.
    pub(super) fn leave_out(&mut self, links: &LinkSet) -> Result<(), &'static str> {
        let can_last = |all: &[Choice]| {
            let lasting = all.iter().filter(|it| it.can_last());
            BTreeSet::from_iter(lasting.map(|it| it.step["system"].to_string()))
        };
        let before = can_last(&self.choices);
        self.choices.retain(|it| it.doubtful_links.as_ref() != Some(links));
        (can_last(&self.choices) == before)
            .then_some(())
            .ok_or(NO_LASTING_FAULT)
    }

    /// Returns whether the fault model allows `round` after the `earlier` rounds.
    fn allows(&self, earlier: &[&Choice], round: &[&Choice]) -> bool {
        let count = |all: &[&Choice], impact| {
            all.iter()
                .filter(|it| it.variant.impact == impact)
                .map(|it| it.hits())
                .sum::<usize>()
        };
        let (model, nodes, all) = (&round[0].model, round[0].nodes, [earlier, round].concat());
        // Damage can stay unnoticed, so it adds up, also with a disk that is lost meanwhile.
        let damaged = count(&all, Impact::Corruption);
        let repeats_migration =
            |it: &&Choice| !it.kind.heals && earlier.iter().any(|other| other.kind.name == it.kind.name);
        model.down.allows(
            round.iter().filter(|it| it.stops_nodes()).map(|it| it.hits()).sum(),
            nodes,
        ) && model.power_loss.allows(count(round, Impact::PowerLoss), nodes)
            && model.disk_loss.allows(count(round, Impact::DiskLoss), nodes)
            && (damaged == 0 || model.corruption.allows(damaged + count(&all, Impact::DiskLoss), nodes))
            && !round.iter().any(repeats_migration)
    }

    /// Returns the index of a random choice that `fits`, by weight.
    fn pick(&self, rng: &mut impl Rng, fits: impl Fn(usize, &Choice) -> bool) -> Option<usize> {
        let fitting = self.choices.iter().enumerate().filter(|(index, it)| fits(*index, it));
        let lots = fitting.flat_map(|(index, it)| std::iter::repeat_n(index, it.variant.weight.pow(2) as usize));
        Vec::from_iter(lots).choose(rng).copied()
    }

    /// Returns a step that begins at `start`. Most last long enough for a failover.
    fn step(choice: &Choice, start: (&str, Value), rng: &mut impl Rng) -> Value {
        let (mut step, longest) = (choice.step.clone(), choice.model.longest.as_millis() / 100);
        step[start.0] = start.1;
        if choice.kind.heals {
            let range = if rng.random_ratio(2, 3) {
                longest * 3 / 4..=longest
            } else {
                10..=longest / 2
            };
            step["heal_after"] = duration(100 * rng.random_range(range));
        }
        step
    }

    /// Returns a variation of a schedule, to see whether its recovery can be slower still.
    pub(super) fn vary(&self, schedule: &Schedule, seed: u64) -> Schedule {
        let longest_ms = |step: &Value| {
            let of_system = self.choices.iter().find(|it| it.step["system"] == step["system"]);
            of_system.map_or(&self.model, |it| &it.model).longest.as_millis()
        };
        schedule
            .varied(longest_ms, &mut RngStreams::new(seed).stream("explore"))
            .with("seed", seed.into())
    }

    /// Returns the scenario's own steps with up to `count` random faults. The first may fall among those steps.
    pub(super) fn draw(&mut self, seed: u64, count: usize) -> Schedule {
        let rng = &mut RngStreams::new(seed).stream("explore");
        let (mut steps, mut drawn, mut undrawn) = (self.base.steps().to_vec(), Vec::new(), self.undrawn.clone());
        let can_interfere = |_, it: &Choice| {
            it.kind.heals && it.hits() == 1 && !it.needs_leader() && (self.only_migrates || !it.stops_nodes())
        };
        if !steps.is_empty()
            && (self.only_migrates || rng.random())
            && let Some(index) = self.pick(rng, can_interfere)
        {
            let at_ms = 100 * rng.random_range(0..=self.own_end_ms / 100 + 10);
            let is_later = |it: &Value| millis(&it["at"]).is_none_or(|own| own > at_ms);
            let place = steps.iter().position(is_later).unwrap_or(steps.len());
            // Timed steps must be in order, also those that follow a step with `when`.
            let next_ms = steps[place..].iter().find_map(|it| millis(&it["at"]));
            let start = ("at", duration(at_ms.min(next_ms.unwrap_or(at_ms))));
            steps.insert(place, Self::step(&self.choices[index], start, rng));
            drawn.push(&self.choices[index]);
        }
        let mut lasts_ms = self.own_end_ms + MIGRATION_MS;
        while drawn.len() < count {
            if !undrawn.iter().any(|it| self.allows(&drawn, &[&self.choices[*it]])) {
                // `minority` only stands in for a leader that may not exist.
                undrawn = (0..self.choices.len())
                    .filter(|it| self.choices[*it].target != Some(Target::Minority))
                    .collect();
            }
            let Some(index) = self.pick(rng, |index, it| undrawn.contains(&index) && self.allows(&drawn, &[it])) else {
                break;
            };
            undrawn.retain(|it| *it != index);
            let first = &self.choices[index];
            let start = match steps.is_empty() {
                true => ("at", duration(1000)),
                false => (
                    "when",
                    json!({ "event": WhenEvent::Recovered, "timeout": duration(lasts_ms + self.settle_ms) }),
                ),
            };
            let step = Self::step(first, start, rng);
            let first_ms = millis(&step["heal_after"]).unwrap_or(MIGRATION_MS);
            let longest_ms = first.model.longest.as_millis();
            lasts_ms = first_ms.max(longest_ms);
            steps.push(step);

            let event = [WhenEvent::Injected, WhenEvent::LeaderElected, WhenEvent::Healed][rng.random_range(0..3)];
            let second = self.pick(rng, |_, it| {
                it.can_follow(first, event) && self.allows(&drawn, &[first, it])
            });
            drawn.push(first);
            if let Some(second) = second.filter(|_| drawn.len() < count && rng.random_ratio(2, 3)) {
                let mut when = json!({ "event": event, "timeout": duration(lasts_ms + self.settle_ms) });
                match event {
                    // A fault that takes effect only after the first has ended would leave the run without a verdict.
                    WhenEvent::Injected => when["delay"] = duration(100 * rng.random_range(5..=first_ms / 200)),
                    // The leader may keep its place.
                    WhenEvent::LeaderElected => {
                        (when["timeout"], when["start_on_timeout"]) = (duration(2 * longest_ms), true.into())
                    }
                    _ => {}
                }
                steps.push(Self::step(&self.choices[second], ("when", when), rng));
                drawn.push(&self.choices[second]);
            }
        }
        self.undrawn = undrawn;
        let mut schedule = self.base.with_settings(|count| rng.random_range(0..count));
        if let Some(choice) = self.pick(rng, |_, it| it.can_last()).map(|it| &self.choices[it])
            && let Some(within) = choice.model.progress_within
        {
            let mut step = choice.step.clone();
            step["heal_after"] = duration(2 * within.as_millis());
            schedule.lasting = Some(LastingFault {
                kind: choice.kind.name,
                step: step.clone(),
                classes: self.classes.clone(),
                within,
            });
            step["when"] = json!({ "event": WhenEvent::Recovered, "timeout": duration(lasts_ms + self.settle_ms) });
            steps.push(step);
        }
        schedule.with_steps(steps).with("seed", seed.into())
    }
}

/// Returns the fault model of a system, which defaults to the one that users reach.
fn model_of(scenario: &Scenario, system: Option<&str>) -> FaultModel {
    let own = scenario.system_named(system).and_then(|it| it.1.fault_model.as_ref());
    own.or(scenario.fault_model.as_ref()).cloned().unwrap_or_default()
}

fn targets(variant: Variant, nodes: usize, has_leader: bool) -> Vec<Option<Target>> {
    if !variant.parameters.contains("$node") {
        return vec![None];
    }
    let mut targets = match has_leader {
        true if nodes > 2 => vec![Target::Leader, Target::AnyFollower, Target::Minority],
        true if nodes == 2 => vec![Target::Leader, Target::AnyFollower],
        _ => vec![Target::Random(1)],
    };
    if variant.parameters.contains("$nodes") {
        targets.extend(
            [Target::All, Target::Majority]
                .into_iter()
                .take(nodes.saturating_sub(1)),
        );
    }
    targets.into_iter().map(Some).collect()
}
