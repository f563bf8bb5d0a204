//! Calibrates the recovery metrics against synthetic outages with exactly known times. A value that misses the truth by
//! more than its bound means that the bound is wrong.

use std::time::Duration;

use firedrill_core::{
    base::{Nanos, RngStreams, millis},
    history::{
        ClockError, Event, FaultChange, Header, NodeStatus, Observed, SessionChange, build,
        synthetic::{Effect, OutageSpec, Script},
    },
};
use rand::Rng as _;

use crate::{
    metrics::{
        Measurement, Metrics, MetricsFold,
        recovery::{Episode, Row, sample::Sample},
    },
    window::{History, HistoryBuilder},
};

mod shapes;
mod thinning;

/// Returns the finished history of `events`, and its metrics.
pub(crate) fn measure(header: Header, events: Vec<Event>) -> (History, Metrics) {
    let mut fold = MetricsFold::default();
    let history = HistoryBuilder::fold(header, events, &mut |history, system, inputs| {
        fold.observe(history, system, inputs)
    });
    let metrics = fold.finish(&history);
    (history, metrics)
}

pub(crate) fn rows(header: Header, events: Vec<Event>) -> Vec<Row> {
    let (history, metrics) = measure(header, events);
    let systems = metrics.recovery(&history, Duration::ZERO).into_values();
    systems.flat_map(|it| it.rows).collect()
}

pub(crate) const fn at(ms: u64) -> Nanos {
    Nanos::from_millis(ms)
}

pub(crate) fn name(text: &str) -> &'static crate::window::Name {
    Box::leak(Box::new(text.into()))
}

/// Returns an operation that was sent on time at `ms` and completed `latency_ms` later.
pub(crate) fn sample(ms: u64, latency_ms: u64, ok: bool) -> Sample<'static> {
    Sample {
        intended: at(ms),
        sent: at(ms),
        done: at(ms + latency_ms),
        ok,
        is_timeout: false,
        session: 1,
        shard: name(""),
        probe: false,
        log: None,
        node: None,
        waiting_since: Some(at(ms)).into(),
        first_error: None.into(),
        last_error: None.into(),
        lag: Duration::ZERO,
        first_left: at(ms),
        attempts: 1,
        dropped: 0,
    }
}

/// Returns the episode of a single fault that affects all shards.
pub(crate) fn episode(effective_ms: u64, healed_ms: Option<u64>, horizon_ms: u64) -> Episode {
    Episode {
        fault: "1-kill".to_owned(),
        effective: at(effective_ms),
        watched_from: at(effective_ms),
        segment_start: Nanos(0),
        healed: healed_ms.map(at),
        heals: true,
        horizon: at(horizon_ms),
        shards: Vec::new(),
        targets: Vec::new(),
        others: Vec::new(),
    }
}

fn row<'a>(rows: &'a [Row], fault: &str, class: &str, group: &str) -> &'a Row {
    rows.iter()
        .find(|r| r.fault == fault && r.class.name() == class && r.group == group)
        .unwrap_or_else(|| panic!("no row {fault}/{class}/{group}"))
}

fn assert_within_bound(measurement: &Measurement, truth_ms: f64, what: &str) {
    let (Some(value), Some(bound)) = (measurement.value(), measurement.bound()) else {
        panic!("{what}: {measurement:?} instead of {truth_ms} ms");
    };
    assert!(
        (value - truth_ms).abs() <= bound,
        "{what}: measured {value} ms, bound {bound} ms, truth {truth_ms} ms"
    );
}

#[test]
fn run_without_faults_has_no_impact() {
    let rows = rows(Script::default().header(), Script::default().events());
    for class in ["send", "deliver"] {
        let row = row(&rows, "run", class, "all");
        assert_eq!(row.time_to_impact_ms, Measurement::None);
        assert_eq!(row.time_to_recover_ms, Measurement::None);
        assert_eq!(row.relapses.value(), Some(0.0));
        assert_eq!(row.downtime_ms.value(), Some(0.0));
        assert!(row.worst_gap_ms.value().unwrap() < 150.0);
    }
}

#[test]
fn clock_error_of_a_generator_widens_the_bounds() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 7000, Effect::Stall)],
        ..Script::default()
    };
    let bounds = |error_ms| {
        let mut events = script.events();
        events.push(Event::custom(ClockError {
            system: "main".to_owned(),
            generator: "generator-0".to_owned(),
            at: script.load_end,
            error_ns: at(error_ms).0,
        }));
        let rows = rows(script.header(), events);
        let row = row(&rows, "run", "send", "all");
        [&row.time_to_recover_ms, &row.worst_gap_ms].map(|it| it.bound().unwrap())
    };
    for (exact, inexact) in bounds(0).into_iter().zip(bounds(300)) {
        assert!(inexact >= exact + 300.0, "{exact} ms and {inexact} ms");
    }
}

#[test]
fn each_fault_is_measured_from_its_own_start() {
    let script = Script {
        outages: vec![
            OutageSpec::ms(5000, 6000, Effect::Refuse),
            OutageSpec::ms(10_000, 10_500, Effect::Refuse),
        ],
        ..Script::default()
    };
    let rows = rows(script.header(), script.events());
    for (fault, truth) in [("1-kill", 1000.0), ("2-kill", 500.0)] {
        assert_within_bound(&row(&rows, fault, "send", "all").time_to_recover_ms, truth, fault);
    }
    let run = row(&rows, "run", "send", "all");
    assert_within_bound(&run.time_to_recover_ms, 5500.0, "the run's last recovery");
    assert_within_bound(&run.downtime_ms, 1500.0, "total downtime");
    assert_eq!(run.relapses.value(), Some(1.0));
    assert_eq!(row(&rows, "1-kill", "send", "all").relapses.value(), Some(0.0));
}

/// Returns the run's row for sends whose rate drops to one per second at 6 s, and which are refused from `from_ms` to
/// `to_ms`. The load ends at 60 s.
fn after_a_surge(from_ms: u64, to_ms: u64) -> Row {
    let script = Script {
        gap: Duration::from_millis(1),
        retries: 1,
        outages: [(4000, 4500), (from_ms, to_ms)]
            .map(|(from, to)| OutageSpec::ms(from, to, Effect::Refuse))
            .into(),
        load_end: at(60_000),
        ..Script::default()
    };
    let (mut events, mut seconds) = (script.events(), std::collections::BTreeSet::new());
    events.retain(|event| match event {
        Event::Op(op) => op.intended < at(6000) || (!op.probe && seconds.insert(op.intended.0 / 1_000_000_000)),
        _ => true,
    });
    row(&rows(script.header(), events), "run", "send", "all").clone()
}

#[test]
fn outage_in_sparse_traffic_after_a_surge_is_found() {
    let row = after_a_surge(20_000, 40_000);
    assert_within_bound(&row.downtime_ms, 20_500.0, "downtime");
    assert_eq!(row.second_dip.value(), Some(1.0));
}

#[test]
fn failures_among_the_last_sparse_operations_leave_recovery_unresolved() {
    assert_eq!(
        after_a_surge(54_000, 59_000).time_to_recover_ms,
        Measurement::Unresolved
    );
}

#[test]
fn outage_that_outlasts_run_never_recovers() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 60_000, Effect::Refuse)],
        ..Script::default()
    };
    let mut events = script.events();
    events.retain(|e| !matches!(e, Event::Fault(f) if matches!(f.change, FaultChange::Healed { .. })));
    let rows = rows(script.header(), events);
    let row = row(&rows, "1-kill", "send", "all");
    assert_eq!(row.time_to_recover_ms, Measurement::Never);
    assert_eq!(row.time_to_first_success_ms, Measurement::Never);
    assert_eq!(row.time_to_recover_after_heal_ms, Measurement::Never);
    assert_eq!(row.drained_after_heal_ms, Measurement::None, "sends are not drained");
}

#[test]
fn reconnects_count_until_the_fence() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    let reconnect_after_load = |ms: u64| {
        let mut events = script.events();
        for user in 0..script.users {
            let lost = SessionChange::Lost {
                reason: "reset".to_owned(),
            };
            events.push(build::session_event(Nanos::from_millis(5100), user, 0, lost));
            let at = script.load_end.plus(Duration::from_millis(ms));
            events.push(build::session_event(at, user, 0, build::connected(2, 0)));
        }
        events.sort_by_key(Event::at);
        let rows = rows(script.header(), events);
        row(&rows, "1-kill", "send", "all").sessions_back_after_heal_ms
    };
    assert_within_bound(
        &reconnect_after_load(2500),
        12_500.0,
        "during the drain, after the load ends at 16 s",
    );
    assert_eq!(reconnect_after_load(3020), Measurement::Never);
}

#[test]
fn sessions_are_back_without_the_last_percent_and_despite_a_stall() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    // Of 100 further sessions, `late` reconnect at 9 s. The others do at 6.45 s, while the harness stalls until 6.6 s.
    let sessions_back = |late: u64| {
        let mut events = script.events();
        for event in &mut events {
            if let Event::Op(op) = event
                && (at(6400)..at(6600)).contains(&op.intended)
            {
                (op.sent, op.done) = (at(6600), at(6600).plus(op.done.since(op.sent)));
            }
        }
        for index in 0..100 {
            let event = |ms, change| build::session_event(at(ms), 1000 + index, 0, change);
            let reason = "reset".to_owned();
            events.extend([
                event(1000, build::connected(1, 0)),
                event(5100, SessionChange::Lost { reason }),
                event(if index < late { 9000 } else { 6600 }, build::connected(2, 0)),
            ]);
        }
        events.sort_by_key(Event::at);
        let rows = rows(script.header(), events);
        row(&rows, "1-kill", "send", "all").sessions_back_after_heal_ms
    };
    assert_within_bound(&sessions_back(1), 450.0, "one late session");
    assert!(sessions_back(1).high() < Some(1000.0));
    assert_within_bound(&sessions_back(2), 3000.0, "two late sessions");
}

#[test]
fn catch_up_ignores_node_whose_replica_moved() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    let mut events = script.events();
    let mut left = Vec::new();
    for event in &mut events {
        if let Event::Observed(sample) = event
            && sample.at >= Nanos::from_millis(5500)
        {
            left.push(Event::Observed(Observed {
                status: Some(NodeStatus::default().into()),
                ..sample.clone()
            }));
            sample.node = format!("new-{}", sample.node);
        }
    }
    events.extend(left);
    events.sort_by_key(Event::at);
    let rows = rows(script.header(), events);
    let redundant = &row(&rows, "1-kill", "send", "all").replica_catch_up_ms;
    assert_within_bound(redundant, 0.0, "the new replicas were there before the heal");
}

#[test]
fn too_few_operations_are_unresolved() {
    let script = Script {
        gap: Duration::from_secs(3),
        probe_gap: Duration::from_secs(3),
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    let rows = rows(script.header(), script.events());
    assert_eq!(
        row(&rows, "1-kill", "send", "all").time_to_recover_ms,
        Measurement::Unresolved
    );
}

#[test]
fn groups_have_their_own_rows() {
    let rows = rows(Script::default().header(), Script::default().events());
    assert!(
        rows.iter()
            .any(|r| r.group == "zone:east" && r.class.name() == "deliver")
    );
    assert!(rows.iter().any(|r| r.group == "zone:west" && r.class.name() == "send"));
}

/// One calibration case: the script and the expected values.
struct Case {
    name: String,
    script: Script,
    /// The time from the fault's effect to lasting recovery, which is also the total downtime.
    time_to_recover_ms: f64,
    time_to_impact_ms: f64,
    /// The longest time without a success, or `None` if some operations always succeed.
    gap_ms: Option<f64>,
}

fn case(number: u64) -> Case {
    let mut rng = RngStreams::new(number).stream("calibration");
    let mut pick = |low: u64, high: u64| low + rng.next_u64() % (high - low);
    let from = pick(4500, 5500) * 1000 + pick(0, 1000);
    let short = (number / 5).is_multiple_of(2) && number % 5 != 2;
    let length = if short { pick(60, 400) } else { pick(500, 6000) } * 1000 + pick(0, 1000);
    let poisson = pick(0, 2) == 1;
    let gap = Duration::from_micros(pick(2000, 9000));
    let (on, off) = (pick(150, 900), pick(150, 900));
    // End a flap with a full burst, because a retry would hide a short remainder.
    let flaps = number % 5 == 4;
    let length = if flaps {
        (length / (on + off) / 1000 * (on + off) + on) * 1000
    } else {
        length
    };
    let (to, longest) = (from + length, if flaps { on * 1000 } else { length });
    let share = [0.2, 0.5, 0.9][usize::try_from(pick(0, 3)).unwrap()];
    let factor = pick(60, 200);
    #[expect(clippy::cast_precision_loss, reason = "a few seconds in microseconds")]
    let ms = |us: u64| us as f64 / 1e3;
    #[expect(clippy::cast_precision_loss, reason = "at most 200")]
    let slow = Effect::Slow(factor as f64);
    let (effect, on_off, name) = match number % 5 {
        0 => (Effect::Refuse, None, "dead, refusing"),
        1 => (Effect::Stall, None, "dead, silent"),
        2 => (Effect::Errors(share), None, "partial errors"),
        3 => (slow, None, "slow"),
        _ => (
            Effect::Refuse,
            Some((Duration::from_millis(on), Duration::from_millis(off))),
            "flapping",
        ),
    };
    let outage = OutageSpec {
        from: Nanos(from * 1000),
        to: Nanos(to * 1000),
        effect,
        on_off,
    };
    let service = Duration::from_millis(2);
    Case {
        name: format!(
            "case {number} ({name}, {} us long, gap {gap:?}, poisson {poisson})",
            length
        ),
        script: Script {
            seed: number,
            gap,
            poisson,
            service,
            // Retries would hide partial errors and leave no outage to find.
            retries: if matches!(effect, Effect::Errors(_)) { 0 } else { 3 },
            outages: vec![outage],
            // Skip deliveries and zones, which are slow and not measured here.
            devices: 0,
            zones: false,
            ..Script::default()
        },
        time_to_recover_ms: ms(length),
        time_to_impact_ms: match effect {
            Effect::Stall | Effect::Slow(_) | Effect::Queue => 50.0,
            Effect::Refuse | Effect::Errors(_) => 0.0,
        },
        gap_ms: matches!(effect, Effect::Refuse | Effect::Stall).then(|| ms(longest)),
    }
}

fn calibrate(numbers: std::ops::Range<u64>) {
    for number in numbers {
        let case = case(number);
        let rows = rows(case.script.header(), case.script.events());
        let row = row(&rows, "1-kill", "send", "all");
        let name = &case.name;
        let flaps = case.script.outages[0].on_off.is_some();
        let check = |measurement, truth, what| assert_within_bound(measurement, truth, &format!("{name}: {what}"));
        check(&row.time_to_recover_ms, case.time_to_recover_ms, "steady");
        check(&row.time_to_impact_ms, case.time_to_impact_ms, "impact");
        check(&row.downtime_ms, case.time_to_recover_ms, "downtime");
        if let Some(gap) = case.gap_ms {
            check(&row.worst_gap_ms, gap, "worst gap");
        }
        let steady_bound = row.time_to_recover_ms.bound().unwrap_or_default();
        let dense = !(flaps || case.script.retries == 0);
        let operations = if dense { 12.0 } else { 150.0 };
        assert!(
            steady_bound < 100.0 + millis(case.script.gap) * operations,
            "{name}: the bound of {steady_bound} ms is too loose"
        );
    }
}

#[test]
fn synthetic_outages_are_measured_within_bounds() {
    calibrate(0..60);
}
