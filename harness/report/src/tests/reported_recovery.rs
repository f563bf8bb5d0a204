//! Tests of the comparison between reported and final recovery metrics.

use firedrill_analysis::verdict::RecoveryReported;

use super::*;

/// Analyzes a run with one fault from 5 s on. At 9 s its test was told of an outage until 6.2 s. `relapse` follows.
fn analyze(recovered: bool, relapse: Option<(u64, u64)>, extra: Option<Event>) -> RunAnalysis {
    let early = Script {
        load_end: Nanos::from_millis(9000),
        ..script()
    };
    let early = analyze_script(&early);
    let is_wanted = |row: &&firedrill_analysis::metrics::recovery::Row| {
        row.fault != "run" && row.class.name() == "send" && row.group == "all"
    };
    let row = early.rows().find(is_wanted).unwrap();
    let reported = Event::custom(RecoveryReported::new(Nanos::from_millis(9000), row, recovered));
    let mut script = script();
    let relapse = relapse.map(|(from, to)| OutageSpec::ms(from, to, Effect::Refuse));
    script.outages.extend(relapse);
    edited(&script, |events| {
        events.retain(|it| !matches!(it, Event::Fault(it) if it.id != row.fault));
        events.extend(extra.into_iter().chain([reported]));
    })
}

#[test]
fn relapse_after_a_reported_recovery_is_inconclusive() {
    assert_eq!(analyze(true, None, None).reason_texts(), [""; 0]);
    let relapsed = analyze(true, Some((10_000, 12_000)), None);
    assert_eq!(relapsed.exit(), Exit::Inconclusive);
    assert_reason(
        &relapsed,
        "ended too early, at 9.000 s: it gave send.time_to_recover as 1",
    );
    let mut sample = super::host::starved();
    (sample.at, sample.run_queue_ms) = (Nanos::from_millis(16_000), Some(15_000.0));
    let overloaded = analyze(true, Some((10_000, 12_000)), Some(Event::Host(sample)));
    assert_eq!([relapsed.blames_host, overloaded.blames_host], [false, true]);
    let timed_out = analyze(false, Some((10_000, 12_000)), None);
    assert_eq!(timed_out.reason_texts(), [""; 0]);
}

#[test]
fn later_fault_or_abort_excuses_only_what_follows_it() {
    let actions: [fn(Nanos) -> Event; 2] = [
        |at| Event::Fault(build::fault(at, "9-kill", "n2", FaultChange::Requested)),
        |at| {
            let (kind, text) = (HarnessKind::Interrupted, String::new());
            Event::Harness(HarnessEvent { at, kind, text })
        },
    ];
    for action in actions {
        for (ms, count) in [(10_010, 0), (13_000, 1)] {
            let analysis = analyze(true, Some((10_000, 12_000)), Some(action(Nanos::from_millis(ms))));
            assert_eq!(analysis.contradicted_recoveries.len(), count, "{ms}");
        }
    }
}
