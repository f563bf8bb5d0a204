//! Calibration with several faults, relapses and late backlogs. All times are in milliseconds.

use firedrill_core::history::{Class, Outcome, Subject, synthetic};

use super::*;

fn script(windows: &[(u64, u64)]) -> Script {
    let refuse = |(from, to): &(u64, u64)| OutageSpec::ms(*from, *to, Effect::Refuse);
    Script {
        outages: windows.iter().map(refuse).collect(),
        gap: Duration::from_millis(10),
        retries: 0,
        zones: false,
        ..Script::default()
    }
}

/// Builds a run in which the recorded `faults` are independent of the `outages` that clients see.
fn run(faults: &[(u64, u64)], outages: &[(u64, u64)]) -> Vec<Event> {
    let is_fault = |event: &Event| matches!(event, Event::Fault(_));
    let mut events = script(outages).events();
    events.retain(|event| !is_fault(event));
    events.extend(script(faults).events().into_iter().filter(is_fault));
    events
}

fn analyse(events: Vec<Event>) -> Vec<Row> {
    rows(&History::new(Script::default().header(), events))
}

/// Asserts that the metric covers the truth, with a bound tight enough to mean something.
fn expect(rows: &[Row], fault: &str, metric: &str, truth: f64) {
    let (class, name) = metric.split_once('.').unwrap();
    let measurement = row(rows, fault, class, "all").metric(name).unwrap();
    assert_within_bound(measurement, truth, &format!("{fault} {metric}"));
    assert!(
        measurement.bound().unwrap() <= 300.0,
        "{fault} {metric}: {measurement:?}"
    );
}

#[test]
fn recovery_ends_after_the_last_relapse() {
    let rows = analyse(run(&[(5000, 6000)], &[(5000, 6000), (9000, 10_000)]));
    for fault in ["run", "1-kill"] {
        expect(&rows, fault, "send.time_to_recover", 5000.0);
        expect(&rows, fault, "send.time_to_recover_after_heal", 4000.0);
        expect(&rows, fault, "send.downtime", 2000.0);
    }
}

#[test]
fn one_slow_success_does_not_hide_a_later_outage_from_first_ok() {
    let mut events = run(&[(5000, 11_000)], &[(8000, 11_000)]);
    let slow = events.iter_mut().find_map(|event| match event {
        Event::Op(op) if op.class == Class::Send && op.intended >= at(5010) => Some(op),
        _ => None,
    });
    slow.unwrap().done = at(6500);
    expect(&analyse(events), "run", "send.time_to_first_success", 6000.0);
}

#[test]
fn blip_does_not_hide_later_outage_from_first_ok() {
    let rows = analyse(run(&[(5000, 11_000)], &[(5000, 5050), (8000, 11_000)]));
    expect(&rows, "run", "send.time_to_first_success", 6000.0);
}

#[test]
fn first_ok_ignores_later_blips_and_relapses() {
    for later in [(8000, 8150), (12_000, 13_000)] {
        let rows = analyse(run(&[(5000, 11_000)], &[(5000, 5050), later]));
        expect(&rows, "run", "send.time_to_first_success", 50.0);
    }
}

#[test]
fn first_ok_counts_late_outage_but_not_stray_error() {
    for (later, truth) in [((9000, 9020), 0.0), ((9000, 10_000), 5000.0)] {
        expect(
            &analyse(run(&[(5000, 6000)], &[later])),
            "run",
            "send.time_to_first_success",
            truth,
        );
    }
}

#[test]
fn time_below_its_bound_is_not_rounded_to_zero() {
    assert_eq!(Measurement::millis(41.0, 120.0).with_bound(), "42 ms [0, 161]");
}

#[test]
fn relapse_that_outlasts_load_never_recovers() {
    let rows = analyse(run(&[(5000, 6000)], &[(5000, 6000), (12_000, 15_999)]));
    let run = row(&rows, "run", "send", "all");
    assert_eq!(
        [run.time_to_recover_ms, run.time_to_recover_after_heal_ms],
        [Measurement::Never; 2]
    );
}

#[test]
fn healthy_time_between_close_faults_is_not_downtime() {
    let bursts = [(5000, 6000), (7500, 8500), (9000, 11_000)];
    let rows = analyse(run(&bursts, &bursts));
    expect(&rows, "run", "deliver.downtime", 4000.0);
    expect(&rows, "run", "deliver.time_to_recover", 6000.0);
    expect(&rows, "run", "deliver.relapses", 2.0);
    expect(&rows, "run", "send.time_to_first_success", 2000.0);
    expect(&rows, "1-kill", "deliver.time_to_recover", 1000.0);
    expect(&rows, "2-kill", "deliver.time_to_recover", 1000.0);
}

#[test]
fn flap_has_one_row_for_all_its_bursts() {
    let bursts = [(5000, 5300), (5500, 5800), (6000, 6300)];
    let mut events = run(&bursts, &bursts);
    for event in &mut events {
        if let Event::Fault(fault) = event {
            fault.id = format!("1-flap.{}", fault.id.trim_end_matches("-kill"));
        }
    }
    let rows = analyse(events);
    for (metric, truth) in [
        ("send.downtime", 900.0),
        ("send.time_to_recover", 1300.0),
        ("send.time_to_recover_after_heal", 0.0),
        ("send.time_to_first_success", 300.0),
        ("send.worst_gap", 300.0),
        ("send.relapses", 2.0),
    ] {
        expect(&rows, "1-flap", metric, truth);
    }
}

/// The service holds operations for 1,200 ms, but the harness sends those of the first 300 ms late. So none of them
/// waits for longer than the latency limit of 1 s after it was sent.
#[test]
fn stall_of_the_harness_does_not_hide_an_outage_that_outlasts_it() {
    // The outage starts with the fault, after the fault, and as a relapse.
    for (refused, from) in [(&[][..], 5000), (&[], 7000), (&[(5000, 5500)], 9000)] {
        let mut events = run(&[(5000, 8000)], refused);
        for event in &mut events {
            if let Event::Op(op) = event
                && (at(from)..at(from + 1200)).contains(&op.intended)
            {
                (op.sent, op.done) = (op.sent.max(at(from + 300)), at(from + 1202));
            }
        }
        events.sort_by_key(Event::at);
        let mut script = Script::default();
        script.plan.steady_state.require = synthetic::exprs(&["send.success >= 99.9%", "send.p99 < 1s"]);
        let rows = rows(&History::new(script.header(), events));
        let row = row(&rows, "1-kill", "send", "all");
        let (ended, relapses) = ((from + 1200 - 5000) as f64, refused.len() as f64);
        for (metric, truth) in [
            ("time_to_recover", ended),
            ("time_to_first_success", if refused.is_empty() { ended } else { 500.0 }),
            ("downtime", 1200.0 + 500.0 * relapses),
            ("relapses", relapses),
        ] {
            let measured = row.metric(metric).unwrap();
            let (low, high) = (measured.low().unwrap(), measured.high().unwrap());
            let is_covered = low <= truth && truth <= high && high <= truth + 1000.0;
            assert!(is_covered, "from {from}: {metric} is {truth}, not {measured:?}");
        }
        // Only a refusal proves that the fault had an impact.
        let is_unresolved = row.time_to_impact_ms == Measurement::Unresolved;
        assert_eq!(is_unresolved, refused.is_empty(), "from {from}: {row:?}");
    }
}

/// The harness stalls for 200 ms just after the fault, which refuses operations only 3 s later.
#[test]
fn stall_of_the_harness_is_no_proof_of_an_impact() {
    let mut events = run(&[(5000, 9000)], &[(8000, 9000)]);
    for event in &mut events {
        if let Event::Op(op) = event
            && (at(5000)..at(5200)).contains(&op.intended)
        {
            (op.sent, op.done) = (at(5200), at(5202));
        }
    }
    events.sort_by_key(Event::at);
    let rows = analyse(events);
    for fault in ["run", "1-kill"] {
        let impact = row(&rows, fault, "send", "all").time_to_impact_ms;
        let is_covered = impact.low() < Some(200.0) && (Some(3000.0)..Some(3100.0)).contains(&impact.high());
        assert!(is_covered, "{fault}: {impact:?}");
    }
}

/// A sixth of the steady phase's successes are scheduled during the warm-up.
#[test]
fn harmless_fault_on_a_slow_service_has_a_goodput_of_one() {
    let mut slow = script(&[]);
    slow.service = Duration::from_millis(500);
    slow.plan.steady_state.require = synthetic::exprs(&["send.p99 < 2s"]);
    let faults = script(&[(5000, 8000)]).events().into_iter();
    let mut events = slow.events();
    events.extend(faults.filter(|event| matches!(event, Event::Fault(_))));
    let rows = rows(&History::new(slow.header(), events));
    let goodput = row(&rows, "1-kill", "send", "all").goodput;
    assert_within_bound(&goodput, 1.0, "goodput");
    assert!(goodput.bound() < Some(0.02), "{goodput:?}");
}

#[test]
fn harmless_fault_measures_zero_despite_later_fault() {
    // The second fault comes after the first, then during it. Its first error precedes its confirmation.
    for first in [(5000, 6000), (5000, 13_000)] {
        let rows = analyse(run(&[first, (9001, 10_000)], &[(9000, 10_000)]));
        assert_eq!(row(&rows, "1-kill", "send", "all").time_to_impact_ms, Measurement::None);
        for metric in [
            "time_to_recover",
            "time_to_first_success",
            "downtime",
            "time_to_recover_after_heal",
            "worst_gap",
        ] {
            expect(&rows, "1-kill", &format!("send.{metric}"), 0.0);
        }
        expect(&rows, "2-kill", "send.time_to_recover", 1000.0);
        expect(&rows, "run", "send.time_to_impact", 0.0);
    }
}

#[test]
fn outage_running_into_next_fault_widens_bound() {
    let rows = analyse(run(&[(5000, 6000), (9000, 10_000)], &[(5000, 10_000)]));
    for possible in [3000.0, 4000.0] {
        let first = row(&rows, "1-kill", "send", "all");
        assert_within_bound(&first.time_to_recover_after_heal_ms, possible, "after the first heal");
    }
    expect(&rows, "2-kill", "send.worst_gap", 1000.0);
}

#[test]
fn election_is_attributed_to_fault_on_leader() {
    // A follower is hit before, around, and just after the kill of the leader.
    for follower in [(5000, 6000), (5000, 13_000), (9200, 13_000)] {
        let mut events = run(&[follower, (9000, 11_000)], &[(9000, 9900)]);
        for event in &mut events {
            match event {
                Event::Fault(fault) if fault.id == "1-kill" => fault.targets = vec!["n3".to_owned()],
                Event::Observed(sample) if sample.node == "n1" && sample.at >= at(9000) => sample.status = None,
                Event::Observed(sample) if sample.at >= at(9900) => {
                    let group = &mut sample.status.as_mut().map(std::sync::Arc::make_mut).unwrap().groups[0];
                    (group.term, group.leader) = (2, sample.node == "n2");
                }
                _ => {}
            }
        }
        let rows = analyse(events);
        let other = row(&rows, "1-kill", "send", "all");
        assert_eq!(
            [other.detect_ms, other.failover_ms],
            [Measurement::None; 2],
            "{follower:?}"
        );
        expect(&rows, "2-kill", "send.failover", 900.0);
        expect(&rows, "run", "send.failover", 900.0);
    }
}

#[test]
fn backlog_formed_after_heal_counts_in_drained() {
    for from in [6000, 6500] {
        let mut events = run(&[(5000, 6000)], &[(5000, 6000)]);
        for event in &mut events {
            if let Event::Delivered(shown) = event
                && (at(from)..at(8400)).contains(&shown.at)
            {
                shown.at = at(8400);
            }
        }
        expect(&analyse(events), "run", "deliver.drained", 2400.0);
    }
}

#[test]
fn drained_waits_for_the_last_backlog_and_for_a_single_late_message() {
    for (held, truth) in [
        (&[(6500, 7400, 7400), (8000, 9400, 9400)][..], 3400.0),
        (&[(4800, 4810, 8400)], 2400.0),
    ] {
        let mut events = run(&[(5000, 6000)], &[(5000, 6000)]);
        for event in &mut events {
            if let Event::Delivered(shown) = event
                && let Some((.., until)) = held
                    .iter()
                    .find(|(from, to, _)| (at(*from)..at(*to)).contains(&shown.at))
            {
                shown.at = at(*until);
            }
        }
        expect(&analyse(events), "run", "deliver.drained", truth);
    }
}

#[test]
fn shard_has_no_gap_after_handing_off_traffic() {
    for until in [9000, 16_000] {
        let mut events = run(&[(5000, 5500)], &[(5000, 5500)]);
        events.retain(|event| !matches!(event, Event::Op(op) if op.probe));
        for event in &mut events {
            if let Event::Op(op) = event
                && op.class == Class::Send
                && (at(5500)..at(until)).contains(&op.intended)
            {
                op.shard = "shard:1".to_owned();
            }
        }
        expect(&analyse(events), "run", "send.worst_gap", 500.0);
    }
}

#[test]
fn first_success_after_heal_is_not_never_for_logins_that_already_succeeded() {
    for (outcome, expected) in [(Outcome::Ok, Measurement::None), (Outcome::Failed, Measurement::Never)] {
        let mut events = run(&[(5000, 9000)], &[(5000, 5500)]);
        for event in &mut events {
            if let Event::Op(op) = event
                && (at(6000)..at(6100)).contains(&op.intended)
            {
                (op.class, op.outcome, op.subject) = (Class::LogIn, outcome, Subject::Nothing);
            }
        }
        let rows = analyse(events);
        assert_eq!(
            row(&rows, "run", "log_in", "all").time_to_first_success_after_heal_ms,
            expected
        );
    }
}
