//! Compares the metrics of thinned samples with those of all samples.

use firedrill_core::history::{Class, Operation, Outcome};

use super::*;
use crate::metrics::recovery::{
    ALL_CLIENTS, Sampler, SystemRecovery, analyze, load_window, sample::Members, thinning::Thinned,
};

type Recorded = (Header, Vec<Event>);

const TIMES: [&str; 10] = [
    "time_to_impact",
    "time_to_first_success",
    "time_to_recover",
    "time_to_first_success_after_heal",
    "time_to_recover_after_heal",
    "drained",
    "sessions_back",
    "time_to_full_recovery",
    "downtime",
    "worst_gap",
];

/// Returns 1000 sends and 2000 deliveries per second, for 20 s.
fn dense(outages: &[OutageSpec], poisson: bool) -> Script {
    Script {
        gap: Duration::from_millis(1),
        poisson,
        outages: outages.into(),
        load_end: at(20_000),
        ..Script::default()
    }
}

fn edited(script: &Script, mut edit: impl FnMut(&mut Operation)) -> Recorded {
    let mut events = script.events();
    for event in &mut events {
        if let Event::Op(operation) = event {
            edit(operation);
        }
    }
    (script.header(), events)
}

/// Asserts that the same value is measured, with an interval that is no narrower and at most `slack` wider on each side.
fn assert_agrees(thinned: &Measurement, exact: &Measurement, slack: f64, what: &str) {
    let message = format!("{what}: {thinned:?} instead of {exact:?}");
    let limits = |it: &Measurement| it.low().zip(it.high());
    let (Some((low, high)), Some((exact_low, exact_high))) = (limits(thinned), limits(exact)) else {
        return assert_eq!(thinned, exact, "{what}");
    };
    // The limits are rounded to thousandths.
    assert!((-0.002..=slack).contains(&(exact_low - low)), "{message}");
    assert!((-0.002..=slack).contains(&(high - exact_high)), "{message}");
}

/// Asserts that thinning changes no metric beyond its documented bound, and returns the thinned analysis.
fn compare(recorded: &Recorded) -> SystemRecovery {
    let (history, mut metrics) = measure(recorded.0.clone(), recorded.1.clone());
    let (system, samples) = (&history.systems["main"], metrics.samples.get_mut("main").unwrap());
    let thinned = analyze(&history, system, samples, Duration::ZERO);
    let (mut sampler, mut all) = (Sampler::default(), Vec::new());
    HistoryBuilder::fold(recorded.0.clone(), recorded.1.clone(), &mut |_, system, inputs| {
        inputs
            .iter()
            .for_each(|it| all.extend_from_slice(sampler.observe(system, it)));
    });
    all.retain(|(_, it)| load_window(&history).contains(&it.intended));
    for collected in &mut samples.segments {
        let members = Members::of(system, &collected.group);
        let own = all
            .iter()
            .filter(|(class, it)| *class == collected.class && members.contains(it.session));
        collected.thinned = Thinned::not_at_all(own.map(|(_, it)| *it).collect());
    }
    let exact = analyze(&history, system, samples, Duration::ZERO);
    let edges = |it: &SystemRecovery| -> Vec<_> {
        let outages = it.outages.values().chain(it.downtime.values());
        outages.flatten().map(|it| (it.from, it.to)).collect()
    };
    assert_eq!(edges(&thinned), edges(&exact));
    assert_eq!(thinned.rows.len(), exact.rows.len());
    for (thinned, exact) in thinned.rows.iter().zip(&exact.rows) {
        let what = |name: &str| format!("{}/{}/{} {name}", exact.fault, exact.class, exact.group);
        for name in TIMES {
            let [ours, theirs] = [thinned, exact].map(|row| row.metric(name).unwrap());
            let outages = 1.0 + exact.relapses.value().unwrap_or(0.0);
            let covered = match *theirs {
                // A gap among dropped samples is bounded by the operations around it, so it needs no margin for their latency.
                Measurement::Value { value, below, .. } if name == "worst_gap" && ours.low() == Some(0.0) => {
                    Measurement::Value {
                        value,
                        below,
                        above: 0.0,
                    }
                }
                other => other,
            };
            assert_agrees(ours, &covered, 100.0 * outages, &what(name));
            if theirs.value() > Some(50.0) {
                assert_within_bound(theirs, ours.value().unwrap(), &what(name));
            }
        }
        for (ratio, time) in &exact.time_to_recover_at_ms {
            assert_agrees(&thinned.time_to_recover_at_ms[ratio], time, 100.0, &what(ratio));
        }
        assert_agrees(&thinned.second_dip, &exact.second_dip, 0.05, &what("second_dip"));
        let counted = |row: &Row| [row.relapses, row.goodput, row.amplification];
        assert_eq!(counted(thinned), counted(exact), "{}", what("counts"));
        match thinned.lost_user_seconds.value() {
            Some(lost) => assert_within_bound(&exact.lost_user_seconds, lost, &what("lost_user_seconds")),
            None => assert_eq!(thinned.lost_user_seconds, exact.lost_user_seconds),
        }
        let waits = |row: &Row| {
            row.client_gap_ms
                .as_ref()
                .map(|it| (it.clients, it.p50_ms, it.p90_ms, it.max_ms))
        };
        assert_eq!(waits(thinned), waits(exact), "{}", what("client_gap"));
    }
    thinned
}

/// Returns the share of the deliveries that thinning keeps.
fn kept_share(recorded: &Recorded) -> f64 {
    let (history, metrics) = measure(recorded.0.clone(), recorded.1.clone());
    let mut collected = metrics.samples["main"].segments.iter();
    let all = collected.find(|it| it.class == Class::Deliver && it.group == ALL_CLIENTS);
    all.unwrap().thinned.samples.in_order().len() as f64 / history.systems["main"].totals.due as f64
}

#[test]
fn each_effect_is_measured_as_without_thinning() {
    let effects = [
        Effect::Refuse,
        Effect::Stall,
        Effect::Errors(0.5),
        Effect::Errors(0.01),
        Effect::Slow(40.0),
        Effect::Slow(1.0),
    ];
    for (number, effect) in (0..).zip(effects) {
        for poisson in [false, true] {
            let script = Script {
                retries: (number + u32::from(poisson)) % 2 * 4,
                ..dense(&[OutageSpec::ms(6000, 8500, effect)], poisson)
            };
            compare(&(script.header(), script.events()));
        }
    }
}

#[test]
fn several_faults_on_several_shards_are_measured_as_without_thinning() {
    let flap = OutageSpec {
        on_off: Some((Duration::from_millis(200), Duration::from_millis(2300))),
        ..OutageSpec::ms(9000, 12_000, Effect::Refuse)
    };
    let outages = [
        OutageSpec::ms(5000, 5300, Effect::Stall),
        flap,
        OutageSpec::ms(18_500, 19_000, Effect::Errors(0.3)),
    ];
    let history = edited(&dense(&outages, true), |it| {
        it.shard = format!("shard:{}", it.session / 20 % 3);
        it.node = Some(format!("n{}", it.id % 3));
    });
    let found = compare(&history);
    assert_eq!(row(&found.rows, "2-kill", "send", "all").relapses.value(), Some(1.0));
}

#[test]
fn starved_session_is_found_among_thinned_samples() {
    let script = Script {
        users: 1000,
        ..dense(&[OutageSpec::ms(5000, 15_000, Effect::Slow(1.0))], false)
    };
    let history = edited(&script, |it| {
        if it.session == 70 && (at(5000)..at(15_000)).contains(&it.intended) {
            it.outcome = Outcome::Unknown;
        }
    });
    let found = compare(&history);
    assert!(row(&found.rows, "run", "send", "all").worst_gap_ms.value() > Some(5000.0));
    assert!(kept_share(&history) < 0.5);
}

#[test]
fn distant_slow_operations_of_one_session_are_no_outage() {
    let script = Script {
        users: 1000,
        ..dense(&[OutageSpec::ms(5000, 6000, Effect::Slow(1.0))], false)
    };
    let mut times = vec![at(15_000), at(7000)];
    let history = edited(&script, |it| {
        if it.session == 70 && times.pop_if(|time| *time <= it.intended).is_some() {
            it.done = it.done.plus(Duration::from_millis(1500));
        }
    });
    assert_eq!(times, []);
    let found = compare(&history);
    assert_eq!(found.outages[&Class::Send], []);
    assert_within_bound(
        &row(&found.rows, "run", "send", "all").worst_gap_ms,
        1500.0,
        "the longest wait",
    );
}

#[test]
fn shard_that_goes_idle_has_no_gap() {
    let script = dense(&[OutageSpec::ms(5000, 6000, Effect::Slow(1.0))], true);
    let history = edited(&script, |it| {
        let has_moved = (at(8000)..at(11_000)).contains(&it.intended) || it.intended > at(14_000);
        it.shard = format!("shard:{}", u8::from(has_moved));
    });
    let found = compare(&history);
    assert!(row(&found.rows, "run", "send", "zone:west").worst_gap_ms.high() < Some(50.0));
}

#[test]
fn few_samples_are_kept_despite_regular_hiccups() {
    let script = Script {
        gap: Duration::from_micros(200),
        ..dense(&[], true)
    };
    assert!(kept_share(&(script.header(), script.events())) < 0.03);
    let mut events = script.events();
    for event in &mut events {
        if let Event::Delivered(it) = event
            && it.at.0 % at(3000).0 < at(2).0
        {
            it.at = it.at.plus(Duration::from_millis(40));
        }
    }
    let history = (script.header(), events);
    compare(&history);
    assert!(kept_share(&history) < 0.08);
}

#[test]
fn fast_retries_keep_no_margin() {
    let history = edited(&dense(&[], false), |it| it.attempt += u32::from(it.id % 100 == 0));
    compare(&history);
    assert!(kept_share(&history) < 0.1);
}

#[test]
fn stall_within_the_normal_latency_is_the_worst_gap() {
    let history = edited(&dense(&[], false), |it| {
        // Probes are never thinned, and would decide the gap.
        it.probe = false;
        if (at(12_030)..at(12_045)).contains(&it.done) {
            it.done = at(12_045);
        }
    });
    let gap = row(&rows(history.0, history.1), "run", "send", "all").worst_gap_ms;
    assert!(
        (14.0..18.0).contains(&gap.value().unwrap()) && gap.low() < Some(1.0),
        "{gap:?}"
    );
}
