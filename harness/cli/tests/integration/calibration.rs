//! Calibrates the recovery metrics. Runs 300 outages with scripted timing through the real load generator in virtual
//! time, and compares each metric with the ground truth. An error larger than the stated bound means that the bound is
//! wrong.
//!
//! In every third run the harness also stalls, which delays its sends and timestamps. The bounds must cover that too.
//!
//! `cargo test --test integration calibration:: -- --nocapture` prints how much of each bound the errors used.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill::{
    base::{Nanos, RngStreams, millis},
    history::{Class, Event, History, Outcome},
    recovery::{Measurement, Row, rows},
    system::{
        ScriptedEffect, ScriptedOutage, ScriptedReaction, ScriptedSpec,
        scripted::{POLL_INTERVAL, Script, ScriptedRun, ScriptedRunOutput, ServedAttempt, run_scripted},
    },
    workload::{LoadSpec, ProbeSpec, RequestSpec, RetrySpec, ScheduleSpec},
};
use firedrill_core::{
    base::HumanDuration,
    history::synthetic::exprs,
    plan::{RecordedPlan, RecordedSystem, Settle, SteadyState},
};
use rand::Rng as _;

/// Outages per run. The gaps between them exceed `stable_for`, so each is measured separately.
const OUTAGES: usize = 10;
const HOLD_MS: u64 = 1000;
/// The baseline's p99 latency limit.
const SLOW_MS: f64 = 50.0;
const SERVICE_MS: f64 = 2.0;
const SLOW_FACTOR: f64 = 60.0;
const TIMEOUT_MS: f64 = 250.0;
const PROBES_PER_S: f64 = 50.0;
const STEADY: Duration = Duration::from_secs(2);
const USERS: u32 = 8;

/// How much of its error bound one metric used.
#[derive(Default)]
struct BoundUsage {
    readings: usize,
    worst: f64,
    widest: f64,
}

/// The results of a batch of runs, by metric.
#[derive(Default)]
struct Calibration {
    usage: BTreeMap<&'static str, BoundUsage>,
    failures: Vec<String>,
}

impl Calibration {
    fn check_metric(&mut self, name: &'static str, metric: &Measurement, truth: f64, of: &Outage<'_>) {
        let (Some(value), Some(bound)) = (metric.value(), metric.bound()) else {
            self.failures
                .push(format!("{of}: {name} is {metric:?}, expected {truth}"));
            return;
        };
        let error = (value - truth).abs();
        // Allow for floating-point rounding.
        if metric.low() > Some(truth + 1e-6) || metric.high() < Some(truth - 1e-6) {
            self.failures
                .push(format!("{of}: {name} measured {metric:?}, actual {truth}"));
        }
        let usage = self.usage.entry(name).or_default();
        usage.readings += 1;
        usage.worst = usage.worst.max(error / bound.max(1e-9));
        usage.widest = usage.widest.max(bound);
    }

    fn require(&mut self, holds: bool, of: &Outage<'_>, what: impl FnOnce() -> String) {
        if !holds {
            self.failures.push(format!("{of}: {}", what()));
        }
    }
}

/// One scripted outage and its position in a run.
struct Outage<'a> {
    scripted_run: u64,
    id: String,
    script: &'a ScriptedOutage,
    window: (Nanos, Nanos),
    /// How long the harness stalled near this outage.
    stalled: Duration,
}

impl std::fmt::Display for Outage<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (number, id, script) = (self.scripted_run, &self.id, self.script);
        write!(f, "run {number}, {id} {script:?}, stalled for {:?}", self.stalled)
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Even-numbered runs write items that are delivered to a reader. The others send requests from several users.
fn uses_items(number: u64) -> bool {
    number.is_multiple_of(2)
}

fn scripted_run(number: u64) -> (ScriptedRun, Vec<Duration>) {
    let mut rng = RngStreams::new(number).stream("calibration");
    let mut pick = |low: u64, high: u64| low + rng.next_u64() % (high - low);
    let per_s = f64::from(u32::try_from(pick(80, 250)).unwrap());
    let schedule = match number % 3 {
        0 => ScheduleSpec::Poisson { per_s },
        _ => ScheduleSpec::Constant { per_s },
    };
    let mut outages = Vec::new();
    let (mut stalls, mut stalled) = (Vec::new(), Vec::new());
    let mut at_ms = 4000;
    for index in 0..OUTAGES as u64 {
        let (on_ms, off_ms) = (pick(150, 500), pick(150, 500));
        let (for_ms, effect) = match (index + number) % 5 {
            0 => (pick(60, 1500), ScriptedEffect::Dead {}),
            1 => (pick(60, 1500), ScriptedEffect::Silent {}),
            2 => {
                let share = [0.3, 0.5, 0.9][usize::try_from(pick(0, 3)).unwrap()];
                (pick(600, 2000), ScriptedEffect::Errors { share })
            }
            3 => (pick(60, 1500), ScriptedEffect::Slow { factor: SLOW_FACTOR }),
            // Ends with a complete burst.
            _ => (2 * (on_ms + off_ms) + on_ms, ScriptedEffect::Flapping { on_ms, off_ms }),
        };
        let detected_ms = pick(20, 400);
        let reaction = Some(ScriptedReaction {
            detected_ms,
            led_ms: detected_ms + pick(1, 500),
            sessions_back_ms: pick(10, 900),
            shown_ms: pick(10, 900),
            caught_up_ms: pick(10, 900),
        });
        // Stall near the start of even outages and near the end of odd ones.
        let mut stall = Duration::ZERO;
        if number % 3 == 2 {
            let edge = if index.is_multiple_of(2) { at_ms } else { at_ms + for_ms };
            stall = ms(pick(20, 200));
            stalls.push((ms(edge - pick(0, 150)), stall));
        }
        stalled.push(stall);
        outages.push(ScriptedOutage {
            at_ms,
            for_ms,
            effect,
            reaction,
        });
        at_ms += for_ms + 2 * HOLD_MS + pick(1200, 1900);
    }
    let class = if uses_items(number) { Class::Put } else { Class::Request };
    let scripted_run = ScriptedRun {
        target: ScriptedSpec {
            service_us: 2000,
            outages,
        },
        load: LoadSpec {
            system: "main".to_owned(),
            class,
            users: USERS,
            devices: 1,
            topics: 0,
            consumer_groups: false,
            size_bytes: 32,
            schedule,
            // Retries would mask a partial error rate and leave no outage to detect.
            retry: RetrySpec {
                attempts: 1,
                ..RetrySpec::default()
            },
            op_timeout_ms: 250,
            in_flight_max: 10_000,
            probe: Some(ProbeSpec { per_s: PROBES_PER_S }),
            request: (class == Class::Request).then(RequestSpec::default),
            settings: serde_json::Map::new(),
        },
        seed: number,
        warm_up: Duration::from_secs(1),
        steady: STEADY,
        settle: ms(2 * HOLD_MS + 500),
        plan: RecordedPlan {
            scenario: "calibration".to_owned(),
            systems: vec![RecordedSystem::new("main", "scripted")],
            settle: Settle {
                stable_for: HumanDuration::from_millis(HOLD_MS),
                ..Settle::default()
            },
            status_interval: Some(HumanDuration::from_millis(
                POLL_INTERVAL.as_millis().try_into().unwrap(),
            )),
            steady_state: SteadyState {
                require: exprs(&[
                    &format!("{}.success >= 99.9%", class.name()),
                    &format!("{}.p99 < {SLOW_MS}ms", class.name()),
                ]),
                ..SteadyState::default()
            },
            ..RecordedPlan::default()
        },
        stalls,
    };
    (scripted_run, stalled)
}

fn calibrate(numbers: std::ops::Range<u64>) {
    let mut all = Calibration::default();
    for number in numbers {
        let (scripted_run, stalled) = scripted_run(number);
        let ScriptedRunOutput {
            recorded,
            script,
            served,
        } = run_scripted(&scripted_run).expect("the scripted run completes");
        let observed = GroundTruth::of(&recorded.events, served);
        let history = History::new(recorded.header, recorded.events);
        let rows = rows(&history);
        let windows = script.windows();
        assert_eq!(windows.len(), OUTAGES);
        for (index, outage) in scripted_run.target.outages.iter().enumerate() {
            let outage = Outage {
                scripted_run: number,
                id: format!("{}-scripted", index + 1),
                script: outage,
                window: windows[index],
                stalled: stalled[index],
            };
            let horizon = windows.get(index + 1).map_or(history.load_end(), |next| next.0);
            if index + 1 == OUTAGES {
                let run = rows
                    .iter()
                    .find(|r| r.is_summary() && r.class == class_of(&outage))
                    .unwrap();
                let truth = millis(outage.window.1.since(windows[0].0));
                all.check_metric("steady of the run", &run.time_to_recover_ms, truth, &outage);
            }
            check_availability(&mut all, &rows, &outage);
            check_client_metrics(&mut all, &rows, &observed, &outage, (&script, horizon));
            check_system_metrics(&mut all, &rows, &observed, &outage);
        }
        check_run_relapses(&mut all, &rows, number);
    }
    for (name, usage) in &all.usage {
        println!(
            "{name}: {} readings, the worst used {:.0} % of its bound, the widest bound was {:.1}",
            usage.readings,
            usage.worst * 100.0,
            usage.widest
        );
    }
    let failures = all.failures.join("\n");
    assert!(
        all.failures.is_empty(),
        "{} measurements are wrong:\n{failures}",
        all.failures.len()
    );
    for name in METRICS {
        assert!(all.usage.contains_key(name), "{name} was never measured");
    }
}

/// All calibrated metrics. Each batch must measure every one.
const METRICS: &[&str] = &[
    "time_to_impact",
    "detect",
    "failover",
    "time_to_first_success",
    "time_to_recover",
    "steady of the run",
    "steady at another ratio",
    "time_to_first_success_after_heal",
    "time_to_recover_after_heal",
    "drained",
    "sessions_back",
    "replica_catch_up",
    "worst_gap",
    "downtime",
    "lost_user_seconds",
    "goodput",
    "client_gap p50",
    "client_gap max",
];

fn row<'a>(rows: &'a [Row], outage: &Outage<'_>, class: &str) -> &'a Row {
    rows.iter()
        .find(|r| r.fault == outage.id && r.class == class && r.group == "all")
        .unwrap_or_else(|| panic!("no row of {class} for {outage}"))
}

fn class_of(outage: &Outage<'_>) -> &'static str {
    if uses_items(outage.scripted_run) {
        "put"
    } else {
        "request"
    }
}

/// Checks the availability metrics against the script alone.
fn check_availability(all: &mut Calibration, rows: &[Row], outage: &Outage<'_>) {
    let row = row(rows, outage, class_of(outage));
    let truth = millis(outage.window.1.since(outage.window.0));
    let mut check = |name, truth| all.check_metric(name, row.metric(name).unwrap(), truth, outage);
    let (downtime, relapses) = match outage.script.effect {
        ScriptedEffect::Flapping { on_ms, .. } => (millis(ms(3 * on_ms)), 2.0),
        _ => (truth, 0.0),
    };
    let (impact, gap, share) = match &outage.script.effect {
        ScriptedEffect::Dead {} => (0.0, Some(truth), 1.0),
        ScriptedEffect::Silent {} => (SLOW_MS, Some(truth), 1.0),
        ScriptedEffect::Slow { .. } => (SLOW_MS, None, 1.0),
        ScriptedEffect::Errors { share } => (0.0, None, *share),
        ScriptedEffect::Flapping { on_ms, .. } => {
            let on = millis(ms(*on_ms));
            (0.0, Some(on), 3.0 * on / truth)
        }
    };
    let users = if uses_items(outage.scripted_run) { 1 } else { USERS };
    check("time_to_recover", truth);
    check("time_to_recover_after_heal", 0.0);
    check("downtime", downtime);
    check("time_to_impact", impact);
    if let Some(gap) = gap {
        check("worst_gap", gap);
        // A dead or flapping target first succeeds again when its first down period ends.
        check("time_to_first_success", gap);
    }
    check("time_to_first_success_after_heal", 0.0);
    check("lost_user_seconds", truth / 1e3 * share * f64::from(users));
    for metric in row.time_to_recover_at_ms.values().filter(|it| it.value().is_some()) {
        all.check_metric("steady at another ratio", metric, truth, outage);
    }
    all.require(row.relapses.value() == Some(relapses), outage, || {
        format!("relapses: {:?}", row.relapses)
    });
    let bound = row.time_to_recover_ms.bound().unwrap_or_default();
    let allowed = 700.0 + 2.0 * millis(outage.stalled);
    all.require(bound < allowed, outage, || {
        format!("the bound of {bound} ms is too wide")
    });
}

/// Checks the run's relapse count. Every outage after the first is a relapse, and one in five is a flap with two extra
/// bursts.
fn check_run_relapses(all: &mut Calibration, rows: &[Row], number: u64) {
    let class = if uses_items(number) { "put" } else { "request" };
    let run = rows
        .iter()
        .find(|r| r.fault == "run" && r.class == class && r.group == "all");
    let relapses = run.and_then(|row| row.relapses.value());
    let truth = f64::from(u32::try_from(OUTAGES - 1 + OUTAGES / 5 * 2).unwrap());
    if relapses != Some(truth) {
        all.failures
            .push(format!("run {number}: {relapses:?} relapses, expected {truth}"));
    }
}

/// Ground truth from the target's own log and from the recorded operations.
struct GroundTruth {
    served: Vec<ServedAttempt>,
    /// The user and the scheduled, sent and completed times of each non-probe operation.
    sent: Vec<(u64, Nanos, Nanos, Nanos)>,
    /// When items were acknowledged.
    acknowledged: Vec<Nanos>,
    steady: Nanos,
}

impl GroundTruth {
    fn of(events: &[Event], served: Vec<ServedAttempt>) -> Self {
        let ops = || {
            events.iter().filter_map(|event| match event {
                Event::Op(op) => Some(op),
                _ => None,
            })
        };
        let steady = events.iter().find_map(|event| match event {
            Event::Phase(phase) if phase.phase == firedrill::history::Phase::Steady => Some(phase.at),
            _ => None,
        });
        Self {
            served,
            sent: ops()
                .filter(|op| !op.probe)
                .map(|op| (op.session, op.intended, op.sent, op.done))
                .collect(),
            acknowledged: ops().filter(|op| op.outcome == Outcome::Ok).map(|op| op.done).collect(),
            steady: steady.expect("there was a steady phase"),
        }
    }

    /// Returns the target's successful operations per second between `from` and `to`.
    fn rate(&self, from: Nanos, to: Nanos) -> f64 {
        let done = self
            .served
            .iter()
            .filter(|s| s.ok && s.answered >= from && s.answered < to);
        f64::from(u32::try_from(done.count()).unwrap()) / to.since(from).as_secs_f64()
    }
}

/// Checks the client-side metrics against the target's own log.
fn check_client_metrics(
    all: &mut Calibration,
    rows: &[Row],
    observed: &GroundTruth,
    outage: &Outage<'_>,
    (script, horizon): (&Script, Nanos),
) {
    let row = row(rows, outage, class_of(outage));
    let (from, to) = outage.window;
    if to.since(from) >= Duration::from_secs(1) {
        let truth = observed.rate(from, to) / observed.rate(observed.steady, observed.steady.plus(STEADY));
        all.check_metric("goodput", &row.goodput, truth, outage);
    }
    let during = |s: &&ServedAttempt| s.arrived >= from && s.arrived < horizon;
    // In a partial outage, the first success counts only after the first affected operation.
    let affected =
        |s: &&ServedAttempt| during(s) && s.arrived < to && (!s.ok || millis(s.answered.since(s.arrived)) > SLOW_MS);
    if !matches!(
        outage.script.effect,
        ScriptedEffect::Dead {} | ScriptedEffect::Silent {} | ScriptedEffect::Flapping { .. }
    ) {
        let first = observed
            .served
            .iter()
            .filter(affected)
            .map(|s| s.arrived)
            .min()
            .expect("some operations were affected");
        let done = observed
            .served
            .iter()
            .filter(during)
            .filter(|s| s.ok && s.arrived >= first);
        let truth = done.map(|s| s.answered).min().expect("some operations succeeded");
        all.check_metric(
            "time_to_first_success",
            &row.time_to_first_success_ms,
            millis(truth.since(from)),
            outage,
        );
        if uses_items(outage.scripted_run) {
            let truth = longest_gap(observed, from, horizon);
            all.check_metric("worst_gap", &row.worst_gap_ms, truth, outage);
        }
    }
    let mut longest: BTreeMap<u64, f64> = BTreeMap::new();
    for (user, intended, sent, done) in &observed.sent {
        if *done >= from && *intended < horizon {
            let wait = longest.entry(*user).or_default();
            *wait = wait.max(scripted_wait(script, *sent, millis(done.since(*sent))));
        }
    }
    let mut longest: Vec<f64> = longest.into_values().collect();
    longest.sort_by(f64::total_cmp);
    let gaps = row.client_gap_ms.as_ref().expect("clients did something");
    assert_eq!(gaps.clients, longest.len(), "{outage}");
    let metric = |value| Measurement::symmetric(value, gaps.bound_ms);
    let median = longest[longest.len().div_ceil(2) - 1];
    all.check_metric("client_gap p50", &metric(gaps.p50_ms), median, outage);
    let most = longest.last().copied().unwrap_or_default();
    all.check_metric("client_gap max", &metric(gaps.max_ms), most, outage);
}

/// Returns the scripted latency of an operation that reaches the target at `arrived`. With a partial error rate the
/// result is random, so the observed latency is used.
fn scripted_wait(script: &Script, arrived: Nanos, observed_ms: f64) -> f64 {
    match script.effect_at(arrived) {
        None => SERVICE_MS,
        Some(ScriptedEffect::Dead {} | ScriptedEffect::Flapping { .. }) => 0.0,
        Some(ScriptedEffect::Silent {}) => TIMEOUT_MS,
        Some(ScriptedEffect::Slow { factor }) => SERVICE_MS * factor,
        Some(ScriptedEffect::Errors { .. }) => observed_ms,
    }
}

/// Returns the longest interval in which the target completed no probe.
fn longest_gap(observed: &GroundTruth, from: Nanos, to: Nanos) -> f64 {
    let probes = observed.served.iter().filter(|s| s.ok && s.log.starts_with("l:probe"));
    let done: BTreeSet<Nanos> = probes.map(|s| s.answered).collect();
    let before = done.range(..from).next_back().copied().unwrap_or(from);
    let mut edges = vec![before];
    edges.extend(done.range(from..to));
    edges.push(to);
    let gaps = edges.windows(2).map(|pair| millis(pair[1].since(pair[0])));
    gaps.fold(0.0, f64::max)
}

/// Checks the leadership, session and delivery metrics against the script.
fn check_system_metrics(all: &mut Calibration, rows: &[Row], observed: &GroundTruth, outage: &Outage<'_>) {
    let row_of_class = row(rows, outage, class_of(outage));
    let reaction = outage.script.reaction.expect("each has one");
    let truth = |after: u64| millis(ms(after));
    all.check_metric("detect", &row_of_class.detect_ms, truth(reaction.detected_ms), outage);
    all.check_metric("failover", &row_of_class.failover_ms, truth(reaction.led_ms), outage);
    let back = truth(reaction.sessions_back_ms);
    all.check_metric("sessions_back", &row_of_class.sessions_back_after_heal_ms, back, outage);
    let caught_up = truth(reaction.caught_up_ms);
    all.check_metric("replica_catch_up", &row_of_class.replica_catch_up_ms, caught_up, outage);
    if uses_items(outage.scripted_run) {
        let (from, to) = outage.window;
        let released = to.plus(ms(reaction.shown_ms));
        let held = observed.acknowledged.iter().any(|at| (from..released).contains(at));
        // Writes accepted after the heal are held too, so a dead target also leaves a backlog.
        let shown = if held { truth(reaction.shown_ms) } else { 0.0 };
        let row = row(rows, outage, "deliver");
        all.check_metric("drained", &row.drained_after_heal_ms, shown, outage);
    }
}

// Split into three tests so that they run in parallel.
#[test]
fn first_hundred_outages_are_measured_within_bounds() {
    calibrate(0..10);
}

#[test]
fn second_hundred_outages_are_measured_within_bounds() {
    calibrate(10..20);
}

#[test]
fn third_hundred_outages_are_measured_within_bounds() {
    calibrate(20..30);
}
