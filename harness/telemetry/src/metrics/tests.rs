use firedrill_analysis::verdict::{Analyzer, analyze_events};
use firedrill_core::history::{
    build,
    synthetic::{Effect, OutageSpec, Script},
};

use super::*;
use crate::{
    endpoint::encode,
    operations::{OperationTraces, Output},
};

/// Returns the sum of the samples of `name` whose lines contain all of `parts`, or `None` if there are none.
fn sum(text: &str, name: &str, parts: &[&str]) -> Option<f64> {
    let prefix = format!("{name}{{");
    let lines = text.lines().filter(|line| line.starts_with(&prefix));
    let lines = lines.filter(|line| parts.iter().all(|part| line.contains(part)));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    values.reduce(|a, b| a + b)
}

fn scrape(script: &Script) -> (String, RunAnalysis) {
    let header = script.header();
    let mut traces = OperationTraces::new(&header);
    let mut metrics = RunMetrics::new(&header, SystemTime::UNIX_EPOCH, None);
    let mut events = script.events();
    events.retain(|event| !matches!(event, Event::Fault(fault) if fault.at > script.load_end));
    let mut analyzer = Analyzer::live(header.clone());
    events.sort_by_key(Event::at);
    for event in &events {
        analyzer.observe(event);
        metrics.on_snapshot(&analyzer.snapshot(event.at()));
        let mut output = Output::default();
        traces.on_event(event, &mut output);
        metrics.on_event(event, &output.finished);
    }
    let analysis = analyze_events(header, events, None);
    metrics.on_end(Some(&analysis));
    (encode(vec![metrics.series()]), analysis)
}

fn outage(to_ms: u64) -> Script {
    Script {
        outages: vec![OutageSpec::ms(5000, to_ms, Effect::Refuse)],
        retries: 0,
        ..Script::default()
    }
}

const RECOVER: [&str; 3] = ["\"send\"", "\"run\"", "\"time_to_recover\""];

#[test]
fn totals_and_recovery_time_equal_the_analysis() {
    let (text, analysis) = scrape(&outage(6200));
    let sends = |outcome| sum(&text, "firedrill_operations_total", &["\"send\"", outcome]).unwrap();
    assert!(analysis.load.failed > 0);
    assert_eq!(sends("\"failed\""), float(analysis.load.failed));
    assert_eq!(sends("\"ok\""), float(analysis.load.ok));
    let deliveries = sum(&text, "firedrill_operation_duration_seconds_count", &["\"deliver\""]);
    let events = outage(6200).events();
    let delivered = events.iter().filter(|it| matches!(it, Event::Delivered(_)));
    assert_eq!(deliveries, Some(float(delivered.count() as u64)));
    assert_eq!(sum(&text, "firedrill_operations_total", &["\"deliver\""]), deliveries);
    let row = analysis
        .rows()
        .find(|row| row.is_summary() && row.class.name() == "send")
        .unwrap();
    let seconds = row.time_to_recover_ms.value().unwrap() / 1e3;
    assert_eq!(
        sum(&text, "firedrill_recovery_duration_seconds", &RECOVER),
        Some(seconds)
    );
    assert_eq!(sum(&text, "firedrill_recovery_unfinished", &RECOVER), Some(0.0));
}

#[test]
fn run_that_never_recovers_has_no_recovery_time() {
    let (text, _) = scrape(&outage(60_000));
    assert_eq!(sum(&text, "firedrill_recovery_duration_seconds", &RECOVER), None);
    assert_eq!(sum(&text, "firedrill_recovery_unfinished", &RECOVER), Some(1.0));
    let downtime = [RECOVER[0], RECOVER[1], "\"downtime\""];
    assert_eq!(sum(&text, "firedrill_recovery_duration_seconds", &downtime), None);
    assert_eq!(sum(&text, "firedrill_run_verdict", &["\"pass\""]), None);
}

#[test]
fn bursts_share_the_series_of_their_flap() {
    let mut metrics = RunMetrics::new(&Header::default(), SystemTime::UNIX_EPOCH, None);
    let at = Nanos::from_millis;
    for (id, change, active) in [
        ("1-flap.1", FaultChange::Requested, 0.0),
        ("1-flap.1", build::installed(at(2000)), 1.0),
        ("1-flap.1", build::healed(at(3000)), 0.0),
        ("1-flap.2", build::installed(at(4000)), 1.0),
    ] {
        metrics.on_event(&Event::Fault(build::fault(at(0), id, "n1", change)), &[]);
        let text = encode(vec![metrics.series()]);
        assert_eq!(sum(&text, "firedrill_faults_active", &[]), Some(active));
        assert_eq!(
            sum(&text, "firedrill_fault_active", &["\"1-flap\""]).unwrap_or(0.0),
            active
        );
    }
    let text = encode(vec![metrics.series()]);
    assert_eq!(sum(&text, "firedrill_fault_start_time_seconds", &[]), Some(2.0));
}

#[test]
fn run_without_an_analysis_is_reported_as_unknown() {
    let mut metrics = RunMetrics::new(&Header::default(), SystemTime::UNIX_EPOCH, None);
    metrics.on_end(None);
    let text = encode(vec![metrics.series()]);
    assert_eq!(sum(&text, "firedrill_run_verdict", &["\"unknown\""]), Some(1.0));
    assert_eq!(sum(&text, "firedrill_run_exit_code", &[]), Some(1.0));
}
