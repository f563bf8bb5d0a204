//! Draws a scenario and its script from a seed, and computes the true metrics. It uses no code of the harness.
//!
//! All times are in milliseconds.

use std::fmt::Write as _;

use rand::{RngExt as _, SeedableRng as _, seq::IndexedRandom as _};
use rand_chacha::ChaCha8Rng;

use crate::election::Election;

/// The time that a healthy target takes to answer, and then to deliver.
pub(crate) const SERVICE: f64 = 2.0;
/// About the latency limit that the harness derives from that, if the scenario sets none.
const DEFAULT_LIMIT: f64 = 25.0;
/// Timers in virtual time fire on whole milliseconds, and a success takes the service time.
const RESOLUTION: f64 = 8.0;
/// Allows only for floating-point rounding.
const EXACT: f64 = 1e-6;
/// The longest time between two recorded statuses of a replica: 200 ms, one poll interval and two responses.
const STATUS_GAP: f64 = 200.0 + 25.0 + 4.0 * SERVICE;
/// For this long after a stall, the harness may still be recording what the stall delayed.
const CATCH_UP: f64 = 20.0;
/// A timeout that no effect reaches.
const PATIENT: f64 = 60_000.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    /// Under [`Effect::Lose`], its reads find nothing.
    Registers,
    Server,
    Store,
    Broker,
}

/// The traffic that an effect applies to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scope {
    All,
    /// Every key, but not the probe's.
    Load,
    Key(u32),
    /// The keys below this one.
    Range(u32),
    Node(u32),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Effect {
    Nothing,
    Refuse,
    /// Refuses this many of every ten operations.
    Errors(u32),
    /// Holds operations until the window ends.
    Hold,
    Delay(f64),
    /// Holds deliveries, and then makes one per this interval until it has caught up.
    Backlog(f64),
    /// Acknowledges writes and drops them.
    Lose,
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    /// Since the start of the disturb phase.
    pub(crate) at: f64,
    pub(crate) lasts: f64,
    pub(crate) effect: Effect,
    pub(crate) scope: Scope,
    /// Whether it acts on the way to the consumer, after the acknowledgement.
    pub(crate) on_delivery: bool,
    /// When the effect applies, since the injection. It may begin late, outlast the heal and relapse.
    pub(crate) windows: Vec<(f64, f64)>,
    /// `None` if the system has no replicas.
    pub(crate) election: Option<Election>,
    /// When the harness stalls, since the injection, and for how long. The stall delays its sends and timestamps.
    pub(crate) stall: Option<(f64, f64)>,
    /// Whether the stall delays every operation that exceeds the latency limit, so that none of them proves the outage.
    is_masked: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Budget {
    pub(crate) class: &'static str,
    /// `run`, `every` or a fault's id.
    pub(crate) fault: String,
    pub(crate) metric: &'static str,
    pub(crate) limit: f64,
}

#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) seed: u64,
    pub(crate) kind: Kind,
    pub(crate) nodes: u32,
    pub(crate) keys: u32,
    rate: f64,
    poisson: bool,
    probe: Option<f64>,
    timeout: f64,
    attempts: u32,
    /// The time that the healthy target takes. [`Script::truth`] assumes [`SERVICE`].
    pub(crate) service: f64,
    /// How much longer every operation takes once a fault has been injected. [`Script::truth`] assumes zero.
    pub(crate) slowdown: f64,
    /// When the harness stalls before the first fault, since the start of the run, and for how long.
    pub(crate) steady_stall: Option<(f64, f64)>,
    success_percent: f64,
    p99: Option<f64>,
    stable_for: f64,
    settle_timeout: f64,
    pub(crate) faults: Vec<Fault>,
    pub(crate) budgets: Vec<Budget>,
    /// Whether the faults hit `db`, which has no load and holds any replicas, while their effects show in `main`.
    pub(crate) on_dependency: bool,
}

/// An operation in the target's own log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served {
    pub(crate) arrived: f64,
    /// `None` for a request or a probe.
    pub(crate) key: Option<u32>,
    pub(crate) node: u32,
    pub(crate) acknowledged: Option<f64>,
    pub(crate) is_lost: bool,
    pub(crate) delivered: Option<f64>,
}

/// What the target saw of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    /// When each fault was injected.
    pub(crate) injected: Vec<f64>,
    /// The start and the end of the steady phase, which the controller chooses.
    pub(crate) steady: (f64, f64),
    /// When each fault was healed.
    pub(crate) healed: Vec<f64>,
    pub(crate) served: Vec<Served>,
}

/// The values that a metric's definition allows, and the widest interval that is still useful.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Truth {
    pub(crate) low: f64,
    pub(crate) high: f64,
    pub(crate) width_max: f64,
    /// How far a measured interval may miss these values.
    pub(crate) resolution: f64,
}

impl Truth {
    fn exactly(value: f64, width_max: f64) -> Self {
        Self {
            low: value,
            high: value,
            width_max,
            resolution: EXACT,
        }
    }
}

/// The first four never fall under a stricter setting, and the first five get budgets.
pub(crate) const METRICS: [&str; 14] = [
    "downtime",
    "worst_gap",
    "time_to_recover",
    "time_to_recover_after_heal",
    "time_to_first_success",
    "time_to_first_success_after_heal",
    "time_to_impact",
    "drained",
    "detect",
    "failover",
    "replica_catch_up",
    "relapses",
    "goodput",
    "lost_user_seconds",
];

pub(crate) fn fault_id(index: usize) -> String {
    format!("{}-misbehave", index + 1)
}

fn pick<T: Copy>(rng: &mut ChaCha8Rng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there are choices")
}

fn between(rng: &mut ChaCha8Rng, low: u32, high: u32) -> f64 {
    f64::from(rng.random_range(low..high))
}

impl Script {
    pub(crate) fn new(seed: u64) -> Self {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut script = Self {
            seed,
            kind: pick(rng, &[Kind::Server, Kind::Store, Kind::Broker, Kind::Broker]),
            nodes: pick(rng, &[1, 2, 3, 4]),
            keys: pick(rng, &[1, 2, 3, 4, 6, 12, 30]),
            rate: between(rng, 30, 70),
            poisson: rng.random_bool(0.2),
            probe: pick(rng, &[None, None, Some(10.0), Some(40.0)]),
            timeout: pick(rng, &[1500.0, PATIENT]),
            attempts: 1,
            service: SERVICE,
            slowdown: 0.0,
            steady_stall: None,
            success_percent: pick(rng, &[50.0, 80.0, 95.0, 99.0, 99.9]),
            p99: pick(rng, &[None, Some(100.0), Some(250.0), Some(1000.0)]),
            stable_for: pick(rng, &[1000.0, 2000.0, 2000.0, 5000.0]),
            settle_timeout: pick(rng, &[12_000.0, 60_000.0]),
            faults: Vec::new(),
            budgets: Vec::new(),
            on_dependency: false,
        };
        if seed.is_multiple_of(8) {
            script.kind = Kind::Registers;
        }
        let (count, mut at) = (pick(rng, &[1, 1, 2, 3]), between(rng, 100, 900));
        for index in 0..count {
            let fault = script.draw_fault(rng, at, index + 1 == count);
            at += fault.lasts.max(fault.end()) + between(rng, 3000, 4000);
            script.faults.push(fault);
        }
        for _ in 0..pick(rng, &[1, 2, 4]) {
            let class = pick(rng, script.classes());
            let selectors = [
                "run".to_owned(),
                "every".to_owned(),
                fault_id(rng.random_range(0..count)),
            ];
            script.budgets.push(Budget {
                class,
                fault: selectors[rng.random_range(0..3)].clone(),
                metric: pick(rng, &METRICS[..5]),
                limit: pick(rng, &[300.0, 1000.0, 3000.0, 10_000.0, 100_000.0]),
            });
        }
        script
    }

    fn draw_fault(&self, rng: &mut ChaCha8Rng, at: f64, is_last: bool) -> Fault {
        let on_delivery = self.kind == Kind::Broker && rng.random_bool(0.6);
        let (key, node) = (rng.random_range(0..self.keys), rng.random_range(0..self.nodes));
        let mut scope = match self.kind {
            Kind::Registers => Scope::All,
            Kind::Server => pick(rng, &[Scope::All, Scope::All, Scope::Node(node)]),
            _ => pick(rng, &[Scope::All, Scope::Load, Scope::Key(key), Scope::Node(node)]),
        };
        if scope == Scope::Key(key) && key > 1 && self.seed % 2 == 1 {
            scope = Scope::Range(key.min(self.keys * 2 / 3));
        }
        let (delay, errors) = (self.limit() + between(rng, 300, 700), pick(rng, &[1, 3, 5, 9]));
        let mut effects = vec![Effect::Nothing, Effect::Hold, Effect::Hold];
        if on_delivery || self.timeout == PATIENT {
            effects.push(Effect::Delay(delay));
        } else if matches!(scope, Scope::Node(_)) {
            // After a failure, clients avoid the node, so the script alone would not give the truth.
            scope = Scope::All;
        }
        if on_delivery && is_last {
            // Faster than the messages of all affected keys arrive, or it would never catch up.
            let keys = if let Scope::Range(keys) = scope { keys } else { 1 };
            let spacing = self.spacing(scope) / f64::from(keys);
            effects.push(Effect::Backlog(spacing * pick(rng, &[0.3, 0.5, 0.8])));
        }
        if !on_delivery && !matches!(scope, Scope::Node(_)) {
            effects.extend([Effect::Refuse; 2]);
        }
        if !on_delivery && scope == Scope::All {
            effects.extend([Effect::Errors(errors); 2]);
        }
        if is_last && (on_delivery || self.kind == Kind::Store) {
            effects.push(Effect::Lose);
        }
        if is_last && self.kind == Kind::Registers {
            effects.extend([Effect::Lose; 3]);
        }
        let effect = pick(rng, &effects);
        // Long enough to meet several operations, beyond those that wait within the latency limit.
        let least = match effect {
            Effect::Errors(_) => 2000.0,
            Effect::Delay(delay) => delay + 200.0,
            _ => self.limit() + 300.0,
        } + self.spacing(scope) * if self.poisson { 16.0 } else { 6.0 };
        let begins = pick(rng, &[0.0, 0.0, 700.0, 1500.0]);
        let length = least + between(rng, 0, 2000);
        let mut windows = vec![(begins, begins + length)];
        if effect == Effect::Refuse && scope == Scope::All && rng.random_bool(0.4) {
            // A lenient success ratio tolerates so short an outage.
            windows = vec![(0.0, between(rng, 30, 400))];
        } else if !matches!(effect, Effect::Backlog(_) | Effect::Errors(_)) && rng.random_bool(0.25) {
            let relapse = begins + length + between(rng, 1400, 1800) + 2.0 * self.spacing(scope);
            windows.push((relapse, relapse + least));
        }
        let lasts = (windows[0].1 * pick(rng, &[0.5, 1.0, 1.0, 1.5])).round();
        if on_delivery && is_last && effect == Effect::Hold && windows.len() == 1 && self.seed.is_multiple_of(2) {
            // The stall outlasts the time that a healthy system takes to settle.
            windows[0].1 = windows[0].1.max(lasts) + 3.0 * self.stable_for;
        }
        Fault {
            at,
            lasts,
            effect,
            scope,
            on_delivery,
            windows,
            election: None,
            stall: None,
            is_masked: false,
        }
    }

    /// Returns the script for the second run of this seed, unless [`Self::stricter`] gives it.
    ///
    /// The system has replicas that elect a new leader after each fault, or its faults are three short bursts. For every
    /// second such seed, the harness also stalls near the start or the end of each outage. Some of those stalls mask the
    /// last outage.
    pub(crate) fn variant(&self) -> Self {
        let (mut variant, rng) = (self.clone(), &mut ChaCha8Rng::seed_from_u64(!self.seed));
        if self.seed.is_multiple_of(5) {
            let (on, off) = (between(rng, 150, 500), between(rng, 150, 500));
            let burst = |index: u8| Fault {
                at: self.faults[0].at + f64::from(index) * (on + off),
                lasts: on,
                effect: Effect::Refuse,
                scope: Scope::All,
                on_delivery: false,
                windows: vec![(0.0, on)],
                election: None,
                stall: None,
                is_masked: false,
            };
            variant.faults = (0..3).map(burst).collect();
            (variant.rate, variant.probe) = (between(rng, 80, 250), Some(50.0));
            (variant.success_percent, variant.p99) = (99.9, Some(50.0));
        } else {
            for fault in &mut variant.faults {
                let detect = between(rng, 20, 400);
                fault.election = Some(Election {
                    detect,
                    failover: detect + between(rng, 1, 500),
                    replica_catch_up: between(rng, 10, 900),
                });
            }
        }
        if self.seed % 3 == 2 {
            // A stall in an earlier burst could move the next one.
            let skipped = if variant.has_replicas() { 0 } else { 2 };
            for fault in &mut variant.faults[skipped..] {
                let edge = pick(rng, &[fault.windows[0].0, fault.end()]);
                fault.stall = Some(((edge - between(rng, 0, 150)).max(1.0), between(rng, 20, 200)));
            }
        }
        if self.seed % 3 == 1 && variant.p99.is_none() {
            variant.steady_stall = Some((between(rng, 1000, 1500), between(rng, 40, 400)));
        }
        if self.seed % 12 == 5 && variant.has_replicas() && self.p99.is_some() && !self.poisson {
            let (begin, excess) = (pick(rng, &[2.0, 700.0]), between(rng, 150, 250));
            let (last, end) = (variant.faults.last_mut().unwrap(), begin + self.limit() + excess);
            (last.effect, last.scope, last.on_delivery) = (Effect::Hold, Scope::All, false);
            (last.windows, last.lasts) = (vec![(begin, end)], end);
            // The stall comes first, or an operation could still be sent on time in the same millisecond.
            (last.stall, last.is_masked) = (Some((begin - 1.0, excess + between(rng, 10, 50))), true);
        }
        variant
    }

    /// Returns a script whose target may be slow, and whose one fault refuses all operations twice. A stall of the harness
    /// covers the second time, so that no operation meets it.
    pub(crate) fn with_hidden_relapse(seed: u64) -> Self {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let (begin, length) = (between(rng, 1800, 2400), between(rng, 260, 400));
        let fault = Fault {
            at: 500.0,
            lasts: 3000.0,
            effect: Effect::Refuse,
            scope: Scope::All,
            on_delivery: false,
            windows: vec![(0.0, 500.0 * f64::from(seed % 4 != 3)), (begin, begin + length)],
            election: None,
            stall: Some((begin - 20.0, length + 40.0)),
            is_masked: false,
        };
        Self {
            kind: pick(rng, &[Kind::Server, Kind::Store]),
            nodes: 1,
            keys: 4,
            rate: 60.0,
            poisson: false,
            timeout: 1500.0,
            attempts: pick(rng, &[1, 4]),
            service: [SERVICE, 110.0, 160.0][seed as usize % 3],
            success_percent: 99.9,
            p99: Some(1000.0),
            faults: vec![fault],
            budgets: Vec::new(),
            ..Self::new(seed)
        }
    }

    /// Returns a script whose one fault refuses the operations of some keys, and makes those of all others slower than normal.
    pub(crate) fn with_slow_neighbours(seed: u64) -> Self {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut script = Self::with_hidden_relapse(seed);
        (script.kind, script.keys, script.attempts) = (Kind::Store, pick(rng, &[3, 6, 12]), 1);
        (script.service, script.slowdown) = (SERVICE, between(rng, 30, 400));
        let (fault, begin) = (&mut script.faults[0], pick(rng, &[0.0, 1500.0]));
        fault.scope = pick(rng, &[Scope::Key(1), Scope::Range(2)]);
        (fault.windows, fault.stall) = (vec![(begin, begin + between(rng, 3000, 5000))], None);
        fault.lasts = fault.end();
        script
    }

    /// Returns the script for a third run of some seeds, in which the faults hit a dependency. Their effects still begin late,
    /// outlast the heal and relapse.
    pub(crate) fn on_dependency(&self) -> Self {
        let mut script = if self.seed % 8 == 3 {
            self.variant()
        } else {
            self.clone()
        };
        for fault in &mut script.faults {
            (fault.stall, fault.is_masked) = (None, false);
        }
        Self {
            on_dependency: true,
            ..script
        }
    }

    /// Returns when the dependency was usable again after the fault with this index, and how much later `main` recovered.
    pub(crate) fn dependency_truth(&self, log: &Log, index: usize) -> (Truth, Option<Truth>) {
        let own = match self.faults[index].election {
            Some(election) => Truth::exactly(election.failover, 2.0 * STATUS_GAP),
            None => Truth {
                resolution: RESOLUTION,
                ..Truth::exactly(log.healed[index] - log.injected[index], RESOLUTION)
            },
        };
        let classes = self
            .classes()
            .iter()
            .map(|class| self.truth_of(log, class, index, "time_to_recover"));
        let added = classes.collect::<Option<Vec<_>>>().map(|all| {
            let largest = |part: fn(&Truth) -> f64| all.iter().map(part).fold(0.0, f64::max);
            Truth {
                low: (largest(|it| it.low) - own.high).max(0.0),
                high: (largest(|it| it.high) - own.low).max(0.0),
                width_max: largest(|it| it.width_max) + own.width_max,
                resolution: 2.0 * RESOLUTION,
            }
        });
        (own, added)
    }

    /// Returns whether a stall masks the outage of the last fault.
    pub(crate) fn is_masked(&self) -> bool {
        self.faults.last().is_some_and(|fault| fault.is_masked)
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.faults[0].election.is_some()
    }

    /// Returns the same script with one setting made stricter.
    pub(crate) fn stricter(&self) -> Self {
        let mut stricter = self.clone();
        match (self.seed / 3 % 3, self.p99) {
            (0, Some(p99)) => stricter.p99 = Some(p99 / 2.0),
            (1, _) => stricter.success_percent = 100.0 - (100.0 - self.success_percent) / 5.0,
            _ => (stricter.stable_for, stricter.settle_timeout) = (self.stable_for * 5.0, 60_000.0),
        }
        stricter
    }

    pub(crate) const fn classes(&self) -> &'static [&'static str] {
        match self.kind {
            Kind::Server => &["request"],
            Kind::Registers => &["register"],
            Kind::Store => &["put"],
            Kind::Broker => &["put", "deliver"],
        }
    }

    /// Returns the scenario. Its one SLO measures the success ratio during the first fault, and always holds.
    pub(crate) fn yaml(&self, target: u64) -> String {
        let class = self.classes()[0];
        let load = match self.kind {
            Kind::Server => format!("request: {{ sessions: {} }}", self.keys),
            Kind::Registers => format!("register: {{ keys: {} }}", self.keys),
            _ => format!("put: {{ keys: {} }}", self.keys),
        };
        let rate = match self.poisson {
            true => format!("{{ poisson: {}/s }}", self.rate),
            false => format!("{}/s", self.rate),
        };
        let probe = self.probe.map(|rate| format!(", probe: {rate}/s")).unwrap_or_default();
        let (mut require, mut steps, mut budgets) = (String::new(), String::new(), String::new());
        let (hit, depends_on, systems) = match self.on_dependency {
            true => (
                ", system: db",
                ", depends_on: [db]",
                format!("systems: {{ db: {{ kind: known_truth, nodes: 1, target: {target} }} }}\n"),
            ),
            false => Default::default(),
        };
        for class in self.classes() {
            write!(require, "'{class}.success >= {:.3}%', ", self.success_percent).unwrap();
            require.extend(self.p99.map(|p99| format!("'{class}.p99 < {p99}ms', ")));
        }
        for (index, Fault { at, lasts, .. }) in self.faults.iter().enumerate() {
            writeln!(
                steps,
                "  - {{ at: {at:.0}ms, misbehave: {index}, heal_after: {lasts}ms{hit} }}"
            )
            .unwrap();
        }
        for it in &self.budgets {
            write!(
                budgets,
                "'{}[fault:{}].{} < {}ms', ",
                it.class, it.fault, it.metric, it.limit
            )
            .unwrap();
        }
        format!(
            "version: 2
name: known-truth
description: A generated scenario.
seed: {}
system: {{ kind: known_truth, nodes: 1, target: {target}{depends_on} }}
{systems}load:
  - {{ {load}, rate: {rate}, timeout: {}ms, retry: {{ attempts: {}, base: 1ms, cap: 1ms }}{probe} }}
steady_state: {{ for: 2s, require: [{require}] }}
steps:
{steps}settle: {{ stable_for: {}ms, timeout: {}ms }}
drain_timeout: 2m
validity: {{ min_operations: 1 }}
expect:
  recovery: [{budgets}]
  slo: ['{class}[system:main,fault:1-misbehave].success >= 0%']
",
            self.seed, self.timeout, self.attempts, self.stable_for, self.settle_timeout
        )
    }

    pub(crate) fn limit(&self) -> f64 {
        self.p99.unwrap_or(DEFAULT_LIMIT)
    }

    /// Returns the mean interval between the operations in `scope`.
    fn spacing(&self, scope: Scope) -> f64 {
        let all = self.rate + self.probe.unwrap_or(0.0);
        1000.0
            / match scope {
                Scope::All => all,
                Scope::Load => self.rate,
                Scope::Key(_) | Scope::Range(_) => self.rate / f64::from(self.keys),
                // A node may have only one of the sessions.
                Scope::Node(_) if self.kind == Kind::Server => self.rate / f64::from(2 * self.nodes),
                Scope::Node(_) => all / f64::from(self.nodes),
            }
    }

    /// Returns whether the load went on long enough to show the end of every effect, and a stable time after it.
    pub(crate) fn is_complete(&self, log: &Log) -> bool {
        let load_end = log.served.last().map_or(0.0, |it| it.arrived);
        let late = log
            .served
            .iter()
            .filter_map(|it| it.delivered.filter(|at| at - it.arrived > self.limit()));
        let ends = self
            .faults
            .iter()
            .zip(&log.injected)
            .map(|(fault, at)| at + fault.end());
        ends.chain(late).all(|end| end + self.stable_for + 500.0 < load_end)
    }

    /// Returns whether deliveries are overdue from the last heal until the script ends, so that the load must go on.
    pub(crate) fn must_complete(&self) -> bool {
        let last = &self.faults[self.faults.len() - 1];
        let overdue = last.windows[0].0 + self.limit().max(1000.0) + self.spacing(last.scope);
        let is_one_stall = last.on_delivery && last.effect == Effect::Hold && last.windows.len() == 1;
        is_one_stall
            && !self.poisson
            && overdue < last.lasts
            && last.end() + 4.0 * self.stable_for < self.settle_timeout
    }

    /// Returns the truth of `metric` for the faults that `selector` names, unless the script does not determine it.
    pub(crate) fn truth(&self, log: &Log, class: &str, selector: &str, metric: &str) -> Option<Truth> {
        let all = 0..self.faults.len();
        if let Some(index) = all.clone().find(|index| fault_id(*index) == selector) {
            return self.truth_of(log, class, index, metric);
        }
        let each: Option<Vec<Truth>> = all.map(|index| self.truth_of(log, class, index, metric)).collect();
        let worst = |a: Truth, b: Truth| Truth {
            low: a.low.max(b.low),
            high: a.high.max(b.high),
            width_max: a.width_max.max(b.width_max),
            resolution: a.resolution.max(b.resolution),
        };
        let sum = |a: Truth, b: Truth| Truth {
            low: a.low + b.low,
            high: a.high + b.high,
            width_max: a.width_max + b.width_max,
            resolution: a.resolution.max(b.resolution),
        };
        let shifted = |(index, it): (usize, Truth)| {
            let shift = |ms: f64| {
                if ms > 0.0 {
                    ms + log.injected[index] - log.injected[0]
                } else {
                    0.0
                }
            };
            // A stall could have hidden an effect of this fault, which would move the run's recovery this far.
            let doubt = match self.faults[index].stall {
                Some(_) if it.high == 0.0 || self.faults[index].is_unproven() => log.injected[index] - log.injected[0],
                _ => 0.0,
            };
            Truth {
                low: shift(it.low),
                high: shift(it.high),
                width_max: it.width_max + doubt + shift(it.high) - it.high - (shift(it.low) - it.low),
                ..it
            }
        };
        let mut each = each?.into_iter();
        // The run's longest gap may lie in the steady phase.
        let with_steady_stall = |it: Truth| Truth {
            width_max: it.width_max + self.steady_stall.map_or(0.0, |(_, length)| 3.0 * length),
            ..it
        };
        match (selector, metric) {
            ("run", "worst_gap") => each.reduce(worst).map(with_steady_stall),
            ("every", _) | (_, "time_to_first_success" | "detect" | "failover") => each.reduce(worst),
            (_, "downtime" | "lost_user_seconds") => each.reduce(sum),
            // Each outage after the first is a relapse of the run.
            (_, "relapses") => each.reduce(|a, b| sum(sum(a, b), Truth::exactly(1.0, 0.0))),
            (_, "time_to_recover") => each.enumerate().map(shifted).reduce(worst),
            (_, "time_to_impact" | "goodput") => None,
            _ => each.next_back(),
        }
    }

    fn truth_of(&self, log: &Log, class: &str, index: usize, metric: &str) -> Option<Truth> {
        let mut truth = self.truth_if_proven(log, class, index, metric)?;
        // The interval of an unproven outage may reach down to zero. It may also be a relapse of the run.
        if self.faults[index].is_unproven() {
            truth.width_max += truth.high.max(1.0);
        }
        Some(truth)
    }

    fn truth_if_proven(&self, log: &Log, class: &str, index: usize, metric: &str) -> Option<Truth> {
        let (fault, injected) = (&self.faults[index], log.injected[index]);
        // A stall can delay the heal.
        let lasts = log.healed[index] - injected;
        let stall = fault.stall.map_or(0.0, |(_, length)| length);
        let polled = |time: fn(Election) -> f64, width_max: f64| {
            fault
                .election
                .filter(|_| !self.on_dependency)
                .map(|it| Truth::exactly(time(it), width_max + 2.0 * stall))
        };
        match metric {
            "detect" => return polled(|it| it.detect, 2.0 * STATUS_GAP),
            "failover" => return polled(|it| it.failover, 2.0 * STATUS_GAP),
            // After a short fault, no status shows that the replica is behind, so the bound reaches back to the heal.
            "replica_catch_up" => {
                return polled(
                    |it| it.replica_catch_up,
                    2.0 * (fault.election?.replica_catch_up + 2.0 * STATUS_GAP),
                );
            }
            "goodput" => return self.goodput(log, class, index),
            _ => {}
        }
        let is_delivery = class == "deliver";
        let effect = match fault.effect {
            _ if fault.on_delivery && !is_delivery => Effect::Nothing,
            Effect::Lose if !is_delivery => Effect::Nothing,
            effect => effect,
        };
        // An edge is known to within the spacing of the operations that meet it. Random arrivals leave longer holes.
        let (scope, holes) = (
            if effect == Effect::Nothing {
                Scope::Load
            } else {
                fault.scope
            },
            1.0 + 4.0 * f64::from(self.poisson),
        );
        let spacing = self.spacing(scope).max(self.probe.map_or(0.0, |rate| 1000.0 / rate)) * holes;
        let edge = match effect {
            Effect::Errors(of_ten) => spacing * 200.0 / f64::from(of_ten),
            _ => spacing * 5.0 + 50.0,
        } + 2.0 * stall;
        // A refusal is immediate, so no timer blurs the edges of the outage.
        let has_sharp_edges = effect == Effect::Refuse && scope == Scope::All && !is_delivery;
        let range = |low: f64, high: f64, edges: usize| Truth {
            low: low.max(0.0),
            high: high.max(0.0),
            width_max: edge * 2.0 * f64::from(u8::try_from(edges).unwrap()) + high.max(0.0) - low.max(0.0),
            resolution: if has_sharp_edges { EXACT } else { RESOLUTION },
        };
        let exact = |value: f64| Some(range(value, value, 1));
        if metric == "drained" && !is_delivery {
            return None;
        }
        if effect == Effect::Nothing {
            return exact(0.0).filter(|_| !["time_to_impact", "relapses"].contains(&metric));
        }
        // The last delivery of this fault that took longer than `limit`.
        let last_late = |limit: f64| {
            let next = log.injected.get(index + 1).copied().unwrap_or(f64::INFINITY);
            let own = log
                .served
                .iter()
                .filter(|it| (injected..next - 2.0 * SERVICE).contains(&it.arrived));
            let late = own.filter_map(|it| it.delivered.filter(|at| at - it.arrived > limit));
            late.fold(injected, f64::max) - injected
        };
        let ((begin, first_end), end) = (fault.windows[0], fault.end());
        // A backlog serves the keys and nodes one after another.
        let turn = match effect {
            Effect::Backlog(interval) => interval * f64::from(2 * (self.keys + 2) * self.nodes) * holes,
            _ => 0.0,
        };
        let first_served = |since: f64, edges| range(first_end - since, (first_end - since).max(0.0) + turn, edges);
        // A stall just before an outage looks like its start, in which only some operations are bad.
        let after_stall = |truth: Truth| match fault.stall {
            Some(_) if scope != Scope::All => Truth {
                width_max: 2.0 * truth.width_max,
                ..truth
            },
            _ => truth,
        };
        let lengths = fault.windows.iter().map(|(from, to)| to - from);
        let (total, edges) = (lengths.sum::<f64>(), 2 * fault.windows.len());
        let is_total = matches!(
            effect,
            Effect::Refuse | Effect::Hold | Effect::Lose | Effect::Backlog(_)
        );
        // The limits of the last outage's end.
        let (soonest, latest) = match effect {
            // The scenario tolerates these, or nearly so.
            Effect::Errors(of_ten) if f64::from(of_ten) * 10.0 < 1.7 * (100.0 - self.success_percent) => (begin, end),
            Effect::Backlog(_) => (last_late(self.limit() + 20.0), last_late(self.limit() - 5.0)),
            _ => (end, end),
        };
        let recovered = |since: f64| range(if soonest == begin { 0.0 } else { soonest - since }, latest - since, 1);
        match (metric, effect) {
            ("downtime", _) => Some(range(total + soonest - end, total + latest - end, edges)),
            ("time_to_recover", _) => Some(recovered(0.0)),
            ("time_to_recover_after_heal", _) => Some(recovered(lasts)),
            ("worst_gap", Effect::Delay(delay)) => Some(range(delay, delay + SERVICE, 2)),
            ("worst_gap", Effect::Errors(_)) => Some(range(0.0, end - begin, 2)),
            ("worst_gap", _) => Some(first_served(begin, 2)),
            ("time_to_first_success", _) if is_total => Some(first_served(0.0, 1)),
            ("time_to_first_success_after_heal", _) if is_total && begin + edge < lasts => {
                let is_relapsed = fault.windows.get(1).is_some_and(|(from, _)| from - edge < lasts);
                (!is_relapsed).then(|| first_served(lasts, 1))
            }
            ("time_to_impact", Effect::Refuse) if first_end - begin > edge => exact(begin).map(after_stall),
            ("time_to_impact", Effect::Hold | Effect::Delay(_)) => {
                Some(range(begin + self.limit() - 5.0, begin + self.limit() + 5.0, 1))
            }
            ("relapses", Effect::Refuse | Effect::Hold | Effect::Delay(_)) if scope == Scope::All => {
                Some(Truth::exactly((fault.windows.len() - 1) as f64, 0.0))
            }
            ("lost_user_seconds", _) if scope == Scope::All && soonest == end && !is_delivery => {
                let lost_ms = match effect {
                    Effect::Errors(of_ten) => total * f64::from(of_ten) / 10.0,
                    // The last operations of each window are held for less than the latency limit.
                    Effect::Hold => total - self.limit() * fault.windows.len() as f64,
                    _ => total,
                };
                let users = match self.kind {
                    Kind::Server => f64::from(self.keys),
                    Kind::Store | Kind::Broker => 1.0,
                    Kind::Registers => return None,
                };
                let width_ms = 2.0 * (total + edge * edges as f64);
                Some(Truth::exactly(lost_ms / 1e3 * users, width_ms / 1e3 * users))
            }
            ("drained", _) if !fault.on_delivery => Some(range(0.0, last_late(10.0) - lasts, 1)),
            ("drained", Effect::Hold | Effect::Delay(_) | Effect::Backlog(_)) => {
                // The backlog is back at its steady level while the last few messages are still on their way.
                let soonest = last_late(4.0 * spacing).min(last_late(10.0) - 3.0 * spacing);
                let last = last_late(10.0);
                Some(range(
                    if effect == Effect::Hold { last } else { soonest } - lasts,
                    last - lasts,
                    1,
                ))
            }
            _ => None,
        }
    }

    /// Returns whether the target's log holds only the load and its probe. A server also logs health checks.
    pub(crate) fn logs_only_load(&self) -> bool {
        self.kind != Kind::Server || self.nodes == 1
    }

    /// Returns the rate of the target's acknowledgements or deliveries during a fault, relative to that in the steady
    /// phase.
    fn goodput(&self, log: &Log, class: &str, index: usize) -> Option<Truth> {
        let succeeded = |it: &Served| {
            if class == "deliver" {
                it.delivered
            } else {
                it.acknowledged
            }
        };
        // The log has a delivery's planned time. Its timer fires up to 1 ms later, which may be in the next period.
        let late = if class == "deliver" { 1.0 } else { 0.0 };
        // Returns the lowest and the highest rate that the log allows.
        let rates = |(from, to): (f64, f64)| {
            [from..to - late, from - late..to].map(|period| {
                let successes = log.served.iter().filter_map(succeeded);
                successes.filter(|at| period.contains(at)).count() as f64 / (to - from)
            })
        };
        let (from, to) = (log.injected[index], log.healed[index]);
        let (during, steady) = (rates((from, to)), rates(log.steady));
        // If the harness was stalled at the heal, it cannot tell whether the successes that it records next came before the heal.
        let stall = self.faults[index]
            .stall
            .map(|(after, length)| (from + after, from + after + length + CATCH_UP));
        let stall = stall.filter(|(begin, end)| (*begin..=*end).contains(&to));
        let ambiguous = stall.map_or(0.0, |(_, end)| rates((to, end))[1] * (end - to) / (to - from));
        (to - from >= 1000.0 && self.logs_only_load()).then(|| Truth {
            low: during[0] / steady[1],
            ..Truth::exactly(during[1] / steady[0], 0.6 + ambiguous / steady[0])
        })
    }

    /// Returns the longest wait of any client during a fault, and the median of the clients' longest waits if the
    /// script determines it.
    pub(crate) fn client_gaps(&self, index: usize) -> Option<(Truth, Option<Truth>)> {
        let fault = &self.faults[index];
        let stall = fault.stall.map_or(0.0, |(_, length)| length + CATCH_UP);
        let wait = |low: f64, high: f64| Truth {
            low,
            high,
            width_max: 2.0 * (1000.0 / self.rate + 10.0 + stall),
            resolution: EXACT,
        };
        let same_for_all = |wait: Truth| Some((wait, Some(wait)));
        match fault.effect {
            _ if fault.scope != Scope::All || self.poisson => None,
            _ if fault.on_delivery => same_for_all(wait(SERVICE, SERVICE)),
            Effect::Delay(delay) => same_for_all(wait(delay, delay)),
            Effect::Hold => {
                let held = fault.windows[0].1 - fault.windows[0].0;
                // The first operation arrives up to one interval after the start.
                let [low, high] = [held - 1000.0 / self.rate, held + 1.0].map(|it| it.min(self.timeout));
                Some((wait(low, high), None))
            }
            _ => same_for_all(wait(SERVICE, SERVICE)),
        }
    }
}

impl Fault {
    /// Returns whether the stall masks the outage, or lasts from its first millisecond until after its end.
    fn is_unproven(&self) -> bool {
        let covers = |(after, length): (f64, f64)| after <= 1.0 && after + length >= self.end();
        self.is_masked || self.stall.is_some_and(covers)
    }

    fn end(&self) -> f64 {
        self.windows[self.windows.len() - 1].1
    }
}
