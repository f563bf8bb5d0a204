//! Tests runs through a driver, and `firedrill driver test`.

use std::{process::Output, time::Duration};

use firedrill::{check::Verdict, report, scenario};
use serde_json::json;

use crate::{
    common::{Bench, assert_output, conclusive},
    fake_broker::{STATUS_DELAY_MS, SYNC_TIME, command},
};

fn yaml(driver: &[String], guarantee: &str, steps: &str) -> String {
    let program = std::env::current_exe().unwrap();
    let node = json!([
        program,
        "--exact",
        "closures::as_store",
        "--",
        "--listen",
        "{listen:client}",
        "--data",
        "{dir}"
    ]);
    format!(
        "version: 2
name: broker
description: A broker in the memory of its driver.
system: {{ kind: command, nodes: 2, command: {node}, ready: {{ tcp: client }}, driver: {}, guarantee: [{guarantee}] }}
load: [{{ put: {{ keys: 1, size: 64B }}, rate: 60/s, timeout: 500ms }}]
steady_state: {{ for: 2s, timeout: 60s, require: [\"put.success >= 90%\", \"put.p99 < 2s\", \"deliver.p99 < 2s\"] }}
steps: [{steps}]
settle: {{ stable_for: 500ms, timeout: 30s }}
validity: {{ lag_p99: 250ms }}
",
        json!(driver)
    )
}

fn run(traits: &str, guarantee: &str) -> (Bench, Output) {
    conclusive(|bench| bench.run(&yaml(&command(traits), guarantee, "")))
}

/// Runs the cases concurrently, since each mostly waits.
fn for_each<T: Sync>(cases: &[T], check: impl Fn(&T) + Sync) {
    std::thread::scope(|scope| cases.iter().for_each(|case| drop(scope.spawn(|| check(case)))));
}

#[test]
fn each_broker_defect_violates_its_check() {
    let cases = [
        ("queue drops", "lost-acked", 1),
        ("drops", "lost-acked", 1),
        ("forgets", "lost-acked", 1),
        ("duplicates", "duplicate-delivered", 0),
        ("queue reorders", "sender-reorder", 0),
        ("queue invents", "phantom", 0),
    ];
    for_each(&cases, |(traits, check, lost)| {
        let (bench, output) = run(traits, "exactly_once, ordered");
        assert_output(&output, 7, &[&format!("check {check} is violated")]);
        assert_eq!(bench.run_json()["data_loss"]["lost"], *lost, "{traits}");
    });
}

#[test]
fn a_weaker_guarantee_allows_duplicates_and_reordering_but_not_loss() {
    let cases = [
        (
            "duplicates",
            "at_least_once, ordered",
            0,
            "duplicate-delivered occurred 1 times",
        ),
        ("queue reorders", "exactly_once", 0, "sender-reorder occurred 1 times"),
        ("queue drops", "at_least_once", 7, "nothing left to deliver"),
    ];
    for_each(&cases, |(traits, guarantee, exit, text)| {
        let (bench, output) = run(traits, guarantee);
        assert_output(&output, *exit, &[text]);
        assert_output(&bench.output(&["check", "out"]), *exit, &[text]);
    });
}

#[test]
fn a_failing_driver_is_inconclusive_even_after_a_violation() {
    let cases = [
        ("crashes", "exited with status 3"),
        ("crashes", "out of luck"),
        ("stalls", "stalled"),
        ("ignores", "did not answer request"),
        ("garbles", "without a valid `outcome`"),
    ];
    for_each(&cases, |(defect, text)| {
        let driver = command(&format!("duplicates {defect}"));
        let output = Bench::new().run(&yaml(&driver, "exactly_once", ""));
        assert_output(&output, 5, &[text]);
    });
}

#[test]
fn a_stall_below_the_configured_limit_is_tolerated() {
    let yaml = yaml(&command("stalls"), "exactly_once", "")
        .replace("timeout: 500ms", "timeout: 10s")
        .replace("lag_p99: 250ms", "lag_p99: 250ms, driver_stall: 10s");
    assert_output(&conclusive(|bench| bench.run(&yaml)).1, 0, &[]);
}

#[test]
fn a_driver_that_is_missing_or_never_starts_is_not_blamed_on_the_system() {
    for (program, exit, text) in [
        ("no-such-driver", 4, "needs the driver"),
        ("true", 5, "exited with status 0"),
    ] {
        let output = Bench::new().run(&yaml(&[program.to_owned()], "exactly_once", ""));
        assert_output(&output, exit, &[text]);
    }
}

#[test]
fn leader_kills_wait_for_replicas_and_measure_failover_without_terms() {
    let steps = "{ at: 0s, every: 1500ms, times: 2, kill: leader, heal_after: 300ms }";
    let (bench, output) = conclusive(|bench| bench.run(&yaml(&command("queue"), "exactly_once, ordered", steps)));
    assert_output(&output, 0, &[]);
    let analysis = report::analyze(&bench.path("out")).unwrap();
    let [first, second] = &analysis.history.faults[..] else {
        panic!("expected two faults");
    };
    assert_ne!(first.targets, second.targets, "the second kill hits the new leader");
    let pause = second.effective.unwrap().since(first.heal_requested.unwrap());
    assert!(pause >= SYNC_TIME - Duration::from_millis(100), "{pause:?}");
    let row = analysis
        .rows()
        .find(|row| row.fault == first.id && row.class == "deliver")
        .unwrap();
    assert!(
        row.failover_ms.value().is_some() && row.detect_ms.value().is_none(),
        "{row:?}"
    );
    let is_wide = |bound: f64| bound >= STATUS_DELAY_MS.into();
    assert!(row.failover_ms.bound().is_some_and(is_wide));
    let consensus = analysis.findings.iter().find(|it| it.name == "consensus").unwrap();
    assert_eq!(consensus.verdict, Verdict::NotExercised);
    let delays = analysis.history.systems["main"].events::<firedrill::history::DriverDelay>();
    assert!(delays.count() > 10);
}

#[test]
fn a_replica_that_never_catches_up_does_not_pass() {
    let steps = "{ at: 0s, kill: { node: n2 }, heal_after: 500ms }";
    let cases = [
        (
            "diverges",
            7,
            "n2 kept reporting that it, or a replica that follows it, is not in sync",
        ),
        ("loses-replica", 5, "not in sync, at the end of `settle.timeout`"),
    ];
    for_each(&cases, |(defect, exit, text)| {
        let yaml = yaml(&command(defect), "exactly_once", steps).replace("timeout: 30s", "timeout: 4s");
        let output = match exit {
            5 => Bench::new().run(&yaml),
            _ => conclusive(|bench| bench.run(&yaml)).1,
        };
        assert_output(&output, *exit, &[text]);
    });
}

#[test]
fn a_node_needs_no_replica_only_if_the_leader_misses_none() {
    assert_output(&run("one-replica", "exactly_once").1, 0, &[]);
    let yaml = yaml(&command("one-replica silent-leader"), "exactly_once", "");
    let output = Bench::new().run(&yaml.replace("timeout: 60s", "timeout: 5s"));
    assert_output(&output, 5, &["a replica that is not in sync"]);
}

#[test]
fn an_unclear_guarantee_is_rejected() {
    for guarantee in ["ordered", "at_least_once, exactly_once"] {
        let error = scenario::read("s.yaml", &yaml(&command(""), guarantee, "")).unwrap_err();
        assert!(error.to_string().contains("list either `at_least_once`"), "{error}");
    }
}

#[test]
fn driver_test_passes_a_correct_driver_and_names_each_defect() {
    let cases = [
        ("correct", 0, "passed   a put is sent at most once"),
        ("retries", 7, "a put arrived 2 times"),
        ("optimistic", 7, "Drain succeeded"),
        ("optimistic", 7, "ReadLog succeeded"),
        ("immortal", 7, "FAILED   exits when its standard input ends"),
    ];
    for_each(&cases, |(traits, exit, text)| {
        let output = Bench::new()
            .firedrill(&["driver", "test", "--"])
            .args(command(traits))
            .output();
        assert_output(&output.unwrap(), *exit, &[text]);
    });
}
