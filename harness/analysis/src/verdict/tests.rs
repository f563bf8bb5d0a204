//! The fold passes operations on while the events still come. Its result must be that of waiting for the last event.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    history::{
        Class, ClockError, Event, FaultChange, Header, HealthCheck, LateAck, NodeUnreachable, Operation, Outcome,
        Subject, Unreachable, build,
        synthetic::{Effect, OutageSpec, Script, exprs},
    },
};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::{Analyzer, RunAnalysis};
use crate::window::{HistoryBuilder, node_results};

mod long_runs;

const fn at(ms: u64) -> Nanos {
    Nanos::from_millis(ms)
}

/// Returns 40 s of load with up to three faults. The loads of odd seeds are requests to three nodes, without sessions.
fn generated(seed: u64) -> (Header, Vec<Event>) {
    let rng = &mut ChaCha8Rng::seed_from_u64(seed);
    let effects = [
        Effect::Refuse,
        Effect::Stall,
        Effect::Errors(0.3),
        Effect::Slow(60.0),
        Effect::Slow(1.0),
    ];
    let outages = (0..rng.random_range(0..4)).map(|number| {
        let from = 5000 + 9000 * number + rng.random_range(0..3000);
        OutageSpec::ms(
            from,
            from + rng.random_range(100..9000),
            effects[rng.random_range(0..effects.len())],
        )
    });
    let mut script = Script {
        seed,
        outages: outages.collect(),
        gap: Duration::from_millis(rng.random_range(4..20)),
        poisson: rng.random(),
        retries: rng.random_range(0..6),
        load_end: at(40_000),
        ..Script::default()
    };
    script.plan.expect.slo = exprs(&[
        "send.p99 < 1s",
        "send[fault:every].success > 50%",
        "send[zone:east].users_within_slo > 50%",
    ]);
    let mut events = script.events();
    // The messages of one second take longer than the watermark stays behind.
    for event in &mut events {
        if let Event::Delivered(it) = event
            && (at(15_000)..at(16_000)).contains(&it.at)
        {
            it.at = it.at.plus(Duration::from_secs(2 * (seed % 6)));
        }
    }
    events.sort_by_key(Event::at);
    if seed % 2 == 1 {
        events.retain_mut(|event| match event {
            Event::Op(it) => {
                (it.subject, it.node) = (Subject::Nothing, Some(format!("n{}", 1 + it.id % 3)));
                it.class != Class::LogIn
            }
            other => !matches!(other, Event::Delivered(_) | Event::Session(_) | Event::Read(_)),
        });
    }
    (script.header(), events)
}

/// Describes everything that the reports show.
fn results(analysis: &RunAnalysis) -> Vec<String> {
    let (history, system) = (&analysis.history, &analysis.history.systems["main"]);
    let mut lines = vec![
        format!(
            "{:?}",
            (&analysis.reasons, &analysis.budgets, analysis.load, analysis.writes)
        ),
        format!("{:?}", (analysis.series(system), &analysis.latency_log)),
        format!("{:?}", node_results(history, system)),
    ];
    lines.extend(analysis.findings.iter().map(|it| format!("{it:?}")));
    lines.extend(analysis.rows().map(|it| format!("{it:?}")));
    lines
}

fn fed(header: &Header, events: &[Event], window: fn(Header) -> HistoryBuilder) -> Analyzer {
    let mut analyzer = Analyzer::with_window(header.clone(), window);
    events.iter().for_each(|event| analyzer.observe(event));
    analyzer
}

/// Asserts that the fold gives the result of waiting. Returns its analysis, and whether it read the events again.
#[track_caller]
fn assert_same_as_waiting(header: &Header, events: &[Event], what: &str) -> (RunAnalysis, bool) {
    let mut has_replayed = false;
    let folded = fed(header, events, HistoryBuilder::new).finish(None, |each| {
        has_replayed = true;
        events.iter().for_each(each);
        Ok::<_, ()>(())
    });
    let (folded, waited) = (
        folded.unwrap(),
        fed(header, events, HistoryBuilder::holding).conclude(None),
    );
    assert_eq!(results(&folded).len(), results(&waited).len(), "{what}");
    for (folded, waited) in results(&folded).iter().zip(results(&waited)) {
        assert_eq!(*folded, waited, "{what}");
    }
    (folded, has_replayed)
}

#[test]
fn one_pass_gives_the_same_result_as_waiting_for_the_last_event() {
    for seed in 0..12 {
        let (header, events) = generated(seed);
        let (analysis, has_replayed) = assert_same_as_waiting(&header, &events, &format!("seed {seed}"));
        assert!(!has_replayed, "seed {seed}");
        let kept = analysis.history.systems["main"]
            .second_pass()
            .filter(|it| it.operation.intended < at(20_000))
            .count();
        assert_eq!(kept == 0, seed % 2 == 1, "only requests are forgotten; seed {seed}");
    }
}

#[test]
fn asking_for_the_recovery_so_far_gives_the_final_rows_and_changes_nothing() {
    for seed in 0..4 {
        let (header, events) = generated(seed);
        let mut analyzer = Analyzer::new(header.clone());
        let (mut next_query, mut last_answer) = (Nanos(0), Vec::new());
        for event in &events {
            analyzer.observe(event);
            if event.at() >= next_query {
                next_query = event.at().plus(Duration::from_secs(7));
                last_answer = analyzer.recovery_so_far(None).rows;
            }
        }
        assert!(!analyzer.builder.is_outdated(), "seed {seed}");
        let analysis = analyzer.conclude(None);
        assert_eq!(
            results(&analysis),
            results(&fed(&header, &events, HistoryBuilder::new).conclude(None))
        );
        let times = |row: &crate::metrics::recovery::Row| (row.fault.clone(), row.time_to_recover_ms, row.downtime_ms);
        let of_all_clients = analysis.rows().filter(|it| it.group == "all");
        assert_eq!(
            Vec::from_iter(last_answer.iter().map(times)),
            Vec::from_iter(of_all_clients.map(times)),
            "seed {seed}"
        );
    }
}

/// Moves the events that `is_late` selects to the end of the history, as if they had been recorded then.
fn delay(events: &mut [Event], is_late: impl Fn(&Event) -> bool) {
    events.sort_by_cached_key(is_late);
}

fn operations_between(events: &mut [Event], from: u64, to: u64) -> impl Iterator<Item = &mut Operation> {
    events.iter_mut().filter_map(move |event| match event {
        Event::Op(it) if (at(from)..at(to)).contains(&it.intended) => Some(it),
        _ => None,
    })
}

#[test]
fn event_that_comes_too_late_is_not_missed() {
    type Edit = fn(&mut Vec<Event>);
    let system = || "main".to_owned();
    let late: [(&str, u64, Edit); 5] = [
        ("failed requests", 1, |events| {
            operations_between(events, 20_000, 22_000).for_each(|it| it.outcome = Outcome::Failed);
            delay(
                events,
                |event| matches!(event, Event::Op(it) if it.outcome == Outcome::Failed),
            );
        }),
        ("a fault", 1, |events| {
            let changes = [FaultChange::Requested, build::installed(at(4500))];
            events.extend(changes.map(|it| Event::Fault(build::fault(at(4500), "9-kill", "n2", it))));
        }),
        ("a client group", 0, |events| {
            let last = operations_between(events, 39_000, 40_000).find(|it| !it.probe).unwrap();
            last.groups.insert("cohort".to_owned(), "new".to_owned());
        }),
        ("an admin operation", 1, |events| {
            let change = build::entered("copy", build::progress(0, 0, 0));
            events.push(Event::Migration(build::migration("9-exec", None, 39_000, 0, change)));
        }),
        ("a message that had failed", 0, |events| {
            let refused = operations_between(events, 4200, 4500).find(|it| !it.probe).unwrap();
            refused.outcome = Outcome::Failed;
            let id = refused.id;
            for event in events.iter_mut() {
                if let Event::Delivered(it) = event
                    && it.item == Some(id)
                {
                    it.at = at(39_000);
                }
            }
            events.sort_by_key(Event::at);
        }),
    ];
    for (what, seed, edit) in late {
        let (header, mut events) = generated(seed);
        edit(&mut events);
        assert!(assert_same_as_waiting(&header, &events, what).1, "{what}");
    }
    let appended = [
        Event::custom(ClockError {
            system: system(),
            generator: "g".to_owned(),
            at: at(40_000),
            error_ns: at(30).0,
        }),
        Event::custom(LateAck {
            system: system(),
            at: at(39_000),
            item: 500,
        }),
        Event::custom(NodeUnreachable {
            system: system(),
            node: "n1".to_owned(),
            fault: "9-freeze".to_owned(),
            why: Unreachable::Frozen,
            at: at(6000),
            expires: at(9000),
        }),
        Event::HealthCheck(HealthCheck {
            system: system(),
            node: "n1".to_owned(),
            sent: at(3000),
            done: at(39_000),
            error: None,
        }),
    ];
    for event in appended {
        let (what, (header, mut events)) = (format!("{event:?}"), generated(0));
        events.push(event);
        assert!(assert_same_as_waiting(&header, &events, &what).1, "{what}");
    }
}

#[test]
fn recovery_so_far_includes_late_sends_and_ends_where_it_is_asked_to() {
    let (header, mut events) = generated(0);
    events.retain(|it| it.at() < at(35_000));
    let so_far = |events: &[Event], window: fn(Header) -> HistoryBuilder, until| {
        fed(&header, events, window).recovery_so_far(until).rows
    };
    let until = Some(at(20_000));
    assert_eq!(
        so_far(&events, HistoryBuilder::new, until),
        so_far(&events, HistoryBuilder::holding, until)
    );
    operations_between(&mut events, 20_000, 22_000).for_each(|it| it.outcome = Outcome::Unknown);
    delay(
        &mut events,
        |event| matches!(event, Event::Op(it) if it.outcome == Outcome::Unknown),
    );
    assert_eq!(
        so_far(&events, HistoryBuilder::new, None),
        so_far(&events, HistoryBuilder::holding, None)
    );
}
