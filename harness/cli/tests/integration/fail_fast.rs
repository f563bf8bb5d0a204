//! Tests violations that are reported during a run, and `--fail-fast`, in virtual time.

use firedrill::history::{
    self, Event, HarnessEvent, HarnessKind, Phase,
    synthetic::{Effect, OutageSpec, Script},
};
use firedrill_analysis::checks::Verdict;
use firedrill_core::base::{Exit, Nanos};
use serde_json::Value;

use crate::common::{Bench, assert_output, small};

/// A system that corrupts the deliveries of every hundredth message, so about every two seconds.
fn corrupting() -> String {
    small("  - { at: 3s, freeze: any_follower, heal_after: 200ms }")
        .replace("nodes: 3, shards: 2", "nodes: 3, shards: 1, inject_bug: corrupt")
        .replace("rate: 20/s", "rate: 50/s")
        .replace(
            "settle: { stable_for: 1s, timeout: 30s }",
            "settle: { stable_for: 3s, timeout: 7s }\ndrain_timeout: 1s",
        )
}

/// A system that stores a retried send twice. The second step causes such retries. Both faults would last for a minute,
/// and the third step and the budget concern the time after that.
fn duplicating() -> String {
    let steps = "  - { at: 0s, kill: { node: n3 }, heal_after: 60s }
  - { at: 2s, delay: { from: all, to: all, plane: client, delay: 300ms }, heal_after: 700ms }
  - { at: 3s, isolate: { target: { node: n1 }, plane: peer }, heal_after: 60s }
  - { at: 70s, freeze: any_follower, heal_after: 1s }";
    let retries = "rate: 20/s\n    timeout: 500ms\n    retry: { attempts: 5, base: 20ms, cap: 1s }";
    small(steps)
        .replace("shards: 2", "shards: 2, inject_bug: dup-store")
        .replace("rate: 20/s", retries)
        .replace("checks: all", "checks: all, recovery: [send.time_to_recover < 1ms]")
}

fn events(bench: &Bench) -> Vec<Event> {
    let path = bench.path("out").join(history::FILE_NAME);
    history::read(&path).unwrap().events
}

fn phases(events: &[Event]) -> Vec<Phase> {
    let phase = |event: &Event| match event {
        Event::Phase(event) => Some(event.phase),
        _ => None,
    };
    events.iter().filter_map(phase).collect()
}

#[track_caller]
fn assert_check_agrees(bench: &Bench) {
    let checked = bench.output(&["check", "out", "--format=json"]);
    assert_output(&checked, 7, &[]);
    let document: Value = serde_json::from_slice(&checked.stdout).unwrap();
    assert_eq!(document, bench.json("out/run.json"));
}

pub(super) fn violation_is_reported_when_it_happens_and_the_run_goes_on() {
    let bench = Bench::new();
    let output = bench.run(&corrupting(), &["--backend=sim"]);
    // Only the analysis objects to settling: the steady-state conditions allow failed deliveries.
    let unsettled = "did not settle within 7000 ms: deliver of main has not returned to its baseline";
    assert_output(&output, 7, &["VIOLATION of corrupted in main: ", unsettled]);
    let events = events(&bench);
    let index = events.iter().position(|it| matches!(it, Event::Violation(_))).unwrap();
    let recorded = events[..index].iter().map(Event::at).max().unwrap();
    let delay = recorded.since(events[index].at());
    assert!(delay.as_millis() < 1000, "{delay:?}");
    assert!(phases(&events[index..]).contains(&Phase::Settle));

    let listed = bench.output(&["history", "out", "--type=violation"]);
    let violation: Value = serde_json::from_slice(&listed.stdout).expect("one per check and system");
    assert_eq!(violation["check"], "corrupted");
    assert_check_agrees(&bench);
}

pub(super) fn fail_fast_heals_reads_back_and_blames_only_the_violation() {
    let run = || {
        let bench = Bench::new();
        assert_output(&bench.run(&duplicating(), &["--backend=sim", "--fail-fast"]), 7, &[]);
        bench
    };
    let bench = run();
    let (events, result) = (events(&bench), bench.json("out/run.json"));
    let is_stop = |it: &Event| matches!(it, Event::Harness(it) if it.kind == HarnessKind::FailedFast);
    let after = &events[events.iter().position(is_stop).unwrap()..];
    let last_phases = [Phase::Drain, Phase::Fence, Phase::ReadBack, Phase::TearDown];
    assert_eq!(phases(after), last_phases);
    assert!(!phases(&events).contains(&Phase::Settle));
    let ended = events.iter().map(Event::at).max().unwrap();
    assert!(ended < Nanos::from_millis(30_000), "{ended:?}");

    let faults = result["faults"].as_array().unwrap();
    assert!((2..4).contains(&faults.len()), "{faults:?}");
    let analysis = firedrill_analysis::verdict::analyze(&bench.path("out")).unwrap();
    assert!(analysis.history.faults.iter().all(|it| it.healed.is_some()));
    let verdict = |name| analysis.findings.iter().find(|it| it.name == name).unwrap().verdict;
    assert_eq!(verdict("lost-acked"), Verdict::Pass, "it needs the final read");
    assert_eq!(verdict("liveness"), Verdict::NotExercised);
    assert_eq!(analysis.exits(), [Exit::Violation]);
    let cause = format!("check {} is violated", analysis.history.violations[0].check);
    assert!(analysis.reasons[0].starts_with(&cause), "{:?}", analysis.reasons);
    assert!(
        analysis.reasons.iter().all(|it| it.contains("duplicate")),
        "{:?}",
        analysis.reasons
    );
    assert_check_agrees(&bench);
    assert!(events == self::events(&run()), "the same seed gave other events");
}

pub(super) fn fail_fast_ends_a_batch() {
    let bench = Bench::new();
    let output = bench.run(
        &corrupting(),
        &["--backend=sim", "--fail-fast", "--repeat=3", "--format=json"],
    );
    assert_output(&output, 7, &["VIOLATION of corrupted"]);
    assert!(bench.path("out/small/7/run.json").exists());
    assert!(!bench.path("out/small/8").exists());
}

pub(super) fn stopped_run_without_a_violation_is_inconclusive() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    let exit = |events| firedrill_analysis::verdict::analyze_events(script.header(), events, None).exit();
    let stop = Event::Harness(HarnessEvent {
        at: script.load_end,
        kind: HarnessKind::FailedFast,
        text: String::new(),
    });
    assert_eq!(exit(script.events()), Exit::Pass);
    assert_eq!(exit([script.events(), vec![stop]].concat()), Exit::Inconclusive);
}
