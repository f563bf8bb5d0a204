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
    rows(Script::default().header(), events)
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
        let rows = rows(script.header(), events);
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

/// Returns the rows of a run with the latency `limit`, whose harness does nothing during `stall`. An operation is
/// refused if it is sent during one of the `outages`.
fn with_stall(faults: &[(u64, u64)], outages: &[(u64, u64)], stall: (u64, u64), limit: &str) -> Vec<Row> {
    let (from, to) = stall;
    // The operations that are scheduled during the stall meet the state of the service at its end.
    let is_down = outages.iter().any(|it| (it.0..it.1).contains(&to));
    let parts = outages
        .iter()
        .flat_map(|it| [(it.0, it.1.min(from)), (it.0.max(to), it.1)]);
    let seen: Vec<_> = parts.chain(is_down.then_some(stall)).filter(|it| it.0 < it.1).collect();
    let mut events = run(faults, &seen);
    for event in &mut events {
        if let Event::Op(op) = event {
            let service = op.done.since(op.sent);
            op.sent = after(&[stall], op.sent);
            op.done = after(&[stall], op.sent.plus(service));
        }
    }
    analyse_with_limit(events, limit)
}

/// Returns the end of the window that contains `time`, or else `time`.
fn after(windows: &[(u64, u64)], time: Nanos) -> Nanos {
    let window = windows.iter().find(|it| (at(it.0)..at(it.1)).contains(&time));
    window.map_or(time, |it| at(it.1))
}

fn analyse_with_limit(mut events: Vec<Event>, limit: &str) -> Vec<Row> {
    events.sort_by_key(Event::at);
    let mut script = Script::default();
    script.plan.steady_state.require = synthetic::exprs(&["send.success >= 99.9%", &format!("send.p99 < {limit}")]);
    rows(script.header(), events)
}

#[test]
fn intervals_cover_what_a_stall_of_the_harness_hides() {
    let (fault, short) = (&[(5000, 8000)][..], &[(5000, 6000)][..]);
    let (two, hidden_first) = (&[(5000, 5500), (7000, 7380)][..], &[(5000, 5200), (7000, 7500)][..]);
    for (faults, outages, stall, metric, truth) in [
        // A success from before the outage is recorded after the heal.
        (
            short,
            &[(5985, 9000)][..],
            (5981, 6010),
            "time_to_first_success_after_heal",
            3000.0,
        ),
        // The operations that would have been refused are sent after the outage.
        (fault, &[(5000, 6000)], (5800, 6010), "goodput", 2.0 / 3.0),
        (fault, two, (6990, 7390), "time_to_recover", 2380.0),
        (fault, two, (6990, 7390), "downtime", 880.0),
        (fault, two, (6990, 7390), "relapses", 1.0),
        (fault, &[(5060, 5240)], (5020, 5250), "time_to_recover", 240.0),
        (fault, hidden_first, (5000, 5210), "time_to_impact", 0.0),
        // A pause of less than a second counts as downtime, so a hidden outage would extend its neighbour.
        (fault, &[(5000, 5100), (5500, 5650)], (4950, 5250), "downtime", 650.0),
        (fault, &[(5000, 5600), (5900, 6200)], (5850, 6250), "downtime", 1200.0),
        // The stall ends just before the next outage.
        (fault, &[(5620, 5900), (5905, 7000)], (5600, 5900), "downtime", 1380.0),
        (
            fault,
            &[(5620, 5900), (5905, 7000)],
            (5600, 5900),
            "time_to_impact",
            620.0,
        ),
        // A short stall hides a short outage.
        (fault, &[(5000, 5500), (7010, 7190)], (7000, 7200), "downtime", 680.0),
        (fault, &[(7010, 7190)], (7000, 7200), "worst_gap", 180.0),
        (fault, &[(7010, 7190)], (7000, 7200), "lost_user_seconds", 0.18),
        // A short stall hides the end of a relapse.
        (fault, &[(5000, 5500), (8000, 8400)], (8200, 8410), "second_dip", 0.2),
        // The stall makes a pause look shorter than a second.
        (fault, &[(5000, 5700), (6950, 7400)], (6600, 6980), "relapses", 1.0),
        (fault, &[(5000, 5700), (6850, 7400)], (6650, 6860), "relapses", 1.0),
        // The stall makes the first outage look more than half as long as the second.
        (
            fault,
            &[(5000, 5200), (7000, 7800)],
            (5140, 5530),
            "time_to_first_success",
            2800.0,
        ),
        (
            fault,
            &[(5600, 5700), (7000, 7500)],
            (5440, 5650),
            "time_to_first_success",
            2500.0,
        ),
        // The stall hides the pause before the second outage, or the whole first outage.
        (
            fault,
            &[(5000, 5080), (5234, 5654)],
            (5137, 5427),
            "time_to_first_success",
            654.0,
        ),
        (
            fault,
            &[(5000, 5156), (6532, 6696), (6749, 7484)],
            (4900, 5265),
            "time_to_first_success",
            2484.0,
        ),
        // The last operations of the stall have little lag.
        (
            &[(5000, 6741)],
            &[(5000, 5552), (6691, 7251)],
            (5273, 5554),
            "goodput",
            0.654,
        ),
        // The operations that would have succeeded are sent during the outage.
        (fault, &[(5300, 7000)], (4985, 5350), "downtime", 1700.0),
        // The stall hides nothing.
        (fault, &[(7000, 8000)], (5000, 5200), "time_to_impact", 2000.0),
        (fault, &[(7000, 8000)], (5000, 5200), "relapses", 0.0),
    ] {
        // The stall makes operations exceed only the first limit.
        for (fault, limit) in [("1-kill", "50ms"), ("1-kill", "1s"), ("run", "1s")] {
            let rows = with_stall(faults, outages, stall, limit);
            let measured = row(&rows, fault, "send", "all").metric(metric).unwrap();
            let is_covered = measured.low() <= Some(truth) && Some(truth) <= measured.high();
            let most = match metric {
                "goodput" | "second_dip" => truth + 0.2,
                "lost_user_seconds" => truth + 5.0,
                "relapses" => truth + 1.0,
                // Only the second outage is proven.
                "time_to_impact" if outages == hidden_first => 2010.0,
                _ => truth + 1100.0,
            };
            assert!(
                is_covered && measured.high() <= Some(most),
                "{outages:?}, stall {stall:?}, limit {limit}: {metric} is {truth}, not {measured:?}"
            );
        }
    }
}

/// The pause lasts 2,040 ms. A stall of 200 ms at its end makes it look shorter than `stable_for`.
#[test]
fn short_stall_does_not_hide_the_recovery_before_a_second_dip() {
    let rows = with_stall(&[(5000, 9000)], &[(5000, 5500), (7540, 8540)], (7350, 7550), "1s");
    let dip = row(&rows, "1-kill", "send", "all").second_dip;
    assert!((0.5..0.7).contains(&dip.high().unwrap()), "{dip:?}");
}

#[test]
fn stall_does_not_hide_the_pause_between_two_faults() {
    let faults = [(5000, 5300), (5500, 5800)];
    for stall in [(5320, 5490), (5280, 5520)] {
        let rows = with_stall(&faults, &faults, stall, "50ms");
        assert_eq!(row(&rows, "run", "send", "all").relapses.high(), Some(1.0), "{stall:?}");
    }
}

#[test]
fn intervals_cover_held_operations_beside_a_stall() {
    let three = &[(5000, 5522), (7479, 7566), (7735, 8617)][..];
    for (faults, outages, stall, limit, metric, truth) in [
        // The last success before the outage is recorded after the heal.
        (
            &[(5000, 6620)][..],
            &[(6570, 7328)][..],
            (6559, 6654),
            "1s",
            "time_to_first_success_after_heal",
            708.0,
        ),
        // The stall makes the pause after the first outage look shorter than `stable_for`.
        (three, three, (5269, 5597), "50ms", "second_dip", 0.43),
    ] {
        let mut events = run(faults, &[]);
        for event in &mut events {
            if let Event::Op(op) = event {
                let service = op.done.since(op.sent);
                op.sent = after(&[stall], op.sent);
                op.done = after(&[stall], after(outages, op.sent).plus(service));
            }
        }
        let rows = analyse_with_limit(events, limit);
        let measured = row(&rows, "run", "send", "all").metric(metric).unwrap();
        let is_covered = (truth..truth * 1.5).contains(&measured.high().unwrap());
        assert!(is_covered, "{metric} is {truth}, not {measured:?}");
    }
}

#[test]
fn unproven_impact_of_the_first_fault_leaves_that_of_the_run_unresolved() {
    let faults = [(5000, 6000), (9000, 10_000)];
    let rows = with_stall(&faults, &[(5010, 5190), faults[1]], (5000, 5200), "1s");
    for fault in ["1-kill", "run"] {
        assert_eq!(
            row(&rows, fault, "send", "all").time_to_impact_ms,
            Measurement::Unresolved
        );
    }
    expect(&rows, "2-kill", "send.time_to_impact", 0.0);
}

/// The steady phase starts at 1 s, while operations of the warm-up are still in flight.
#[test]
fn steady_rate_of_goodput_has_the_operations_in_flight_but_no_backlog() {
    let slow = Script {
        service: Duration::from_millis(200),
        ..script(&[])
    };
    let with_backlog = Script {
        outages: vec![OutageSpec::ms(600, 1300, Effect::Stall)],
        ..script(&[])
    };
    for mut service in [slow, with_backlog] {
        service.plan.steady_state.require = synthetic::exprs(&["send.p99 < 2s"]);
        let is_fault = |event: &Event| matches!(event, Event::Fault(_));
        let mut events = service.events();
        events.retain(|event| !is_fault(event));
        events.extend(script(&[(5000, 8000)]).events().into_iter().filter(is_fault));
        let rate = |window: std::ops::Range<Nanos>| {
            let is_counted = |event: &&Event| matches!(event, Event::Op(op) if window.contains(&op.done));
            events.iter().filter(is_counted).count() as f64 / millis(window.end.since(window.start))
        };
        let truth = match service.outages.is_empty() {
            true => rate(at(5000)..at(8000)) / rate(synthetic::STEADY..service.disturb),
            false => 1.0,
        };
        let rows = rows(service.header(), events);
        let goodput = row(&rows, "1-kill", "send", "all").goodput;
        assert_within_bound(&goodput, truth, "goodput");
        assert!(goodput.bound() < Some(0.02), "{goodput:?}");
    }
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
fn message_that_is_slow_when_the_next_fault_begins_raises_the_upper_limit_of_drained() {
    let mut events = run(&[(5000, 6000), (7000, 7100)], &[(5000, 6000)]);
    for event in &mut events {
        if let Event::Delivered(shown) = event
            && (at(6500)..at(6510)).contains(&shown.at)
        {
            shown.at = at(10_000);
        }
    }
    let drained = row(&analyse(events), "1-kill", "deliver", "all").drained_after_heal_ms;
    assert!(
        drained.low() < Some(1000.0) && drained.high() >= Some(4000.0),
        "{drained:?}"
    );
}

/// The fault hits the leader of shard 0. Some users of that node write only to shard 1, and can send nothing for 4 s.
#[test]
fn first_success_waits_for_starved_users_of_other_shards() {
    let mut events = run(&[(5000, 9000)], &[(5000, 5100)]);
    for event in &mut events {
        match event {
            Event::Fault(fault) => fault.shards = vec!["shard:0".to_owned()],
            Event::Op(op) if op.class == Class::Send && op.session / 10 % 3 == 1 => {
                op.shard = "shard:1".to_owned();
                if (at(5000)..at(9000)).contains(&op.intended) {
                    (op.outcome, op.done) = (Outcome::Ok, at(9001));
                }
            }
            _ => {}
        }
    }
    let rows = analyse(events);
    for fault in ["run", "1-kill"] {
        expect(&rows, fault, "send.time_to_first_success", 4000.0);
        expect(&rows, fault, "send.worst_gap", 4000.0);
    }
}

/// The outage begins during the first fault, shortly before a harmless second one. Only every `nth` probe is sent.
#[test]
fn outage_that_begins_just_before_a_later_fault_raises_the_upper_limit_of_worst_gap() {
    for (first_ends, nth) in [(11_000, 1), (11_000, 20), (11_000, 70), (6500, 70)] {
        let mut events = run(&[(5000, first_ends), (7000, 10_000)], &[(6900, 10_000)]);
        let mut probes = 0;
        events.retain(|event| {
            let is_probe = matches!(event, Event::Op(op) if op.probe && op.class == Class::Send);
            probes += usize::from(is_probe);
            !is_probe || probes % nth == 0
        });
        let gap = row(&analyse(events), "1-kill", "send", "all").worst_gap_ms;
        assert!(gap.high() >= Some(3050.0), "until {first_ends}, one in {nth}: {gap:?}");
    }
}

/// Answers take 300 ms. Requests are refused from 200 ms before a harmless second fault, so the last answer arrives after its start.
#[test]
fn answers_in_flight_do_not_hand_a_gap_over_to_a_later_fault() {
    for (first_ends, has_probe) in [(11_000, true), (11_000, false), (6000, true)] {
        let mut events = run(&[(5000, first_ends), (6500, 9500)], &[(6300, 9500)]);
        events.retain(|event| has_probe || !matches!(event, Event::Op(op) if op.probe));
        for event in &mut events {
            if let Event::Op(op) = event
                && op.outcome == Outcome::Ok
            {
                op.done = op.intended.plus(Duration::from_millis(300));
            }
        }
        let gap = row(&analyse_with_limit(events, "1s"), "1-kill", "send", "all").worst_gap_ms;
        assert!(gap.high() >= Some(3150.0), "until {first_ends}, {has_probe}: {gap:?}");
    }
}

/// The same, but only one user's requests are refused.
#[test]
fn answers_in_flight_do_not_hand_a_starvation_over_to_a_later_fault() {
    for first_ends in [11_000, 6000] {
        let mut events = run(&[(5000, first_ends), (6500, 9500)], &[]);
        for event in &mut events {
            if let Event::Op(op) = event
                && op.class == Class::Send
            {
                op.done = op.intended.plus(Duration::from_millis(300));
                if !op.probe && (op.intended.0 / 1_000_000) % 50 < 10 {
                    op.session = 9990;
                    if (at(6220)..at(9200)).contains(&op.intended) {
                        (op.outcome, op.done) = (Outcome::Failed, op.intended.plus(Duration::from_millis(1)));
                    }
                }
            }
        }
        let rows = analyse_with_limit(events, "1s");
        let row = row(&rows, "1-kill", "send", "all");
        for (measured, truth) in [(row.worst_gap_ms, 2950.0), (row.time_to_first_success_ms, 4200.0)] {
            assert!(measured.high() >= Some(truth), "until {first_ends}: {measured:?}");
        }
    }
}

/// The server holds all requests during the second fault, and then serves them in order or in batches. Or most clients give up.
#[test]
fn queue_of_a_later_faults_outage_does_not_count_for_the_first_fault() {
    for shape in ["in order", "repeated users", "batches", "timeouts"] {
        // The queue must drain within 2 s of the heal.
        let heal = if shape == "repeated users" { 13_000 } else { 10_500 };
        let mut events = run(&[(5000, 15_000), (6500, heal)], &[]);
        for event in &mut events {
            if let Event::Op(op) = event
                && op.class == Class::Send
            {
                let ms = op.intended.0 / 1_000_000;
                op.session = if op.probe { op.session } else { 9000 + ms / 10 };
                match (shape, ms) {
                    ("in order", 6500..11_500) => op.done = at(10_502 + (ms - 6500) / 5),
                    ("repeated users", 6500..14_400) => {
                        op.done = at(10_502 + (ms - 6500) / 2);
                        // Among users who send once, some send every 2 s.
                        if !op.probe && ms % 50 < 20 {
                            op.session = 8000 + ms / 10 % 200;
                        }
                    }
                    ("batches", 6500..10_500) => op.done = at(10_502 + ms / 10 % 3 * 400),
                    ("timeouts", 9500..10_500) => op.done = at(10_502),
                    ("timeouts", 6500..9500) => (op.outcome, op.done) = (Outcome::Unknown, at(ms + 500)),
                    _ => {}
                }
            }
        }
        let gap = row(&analyse(events), "1-kill", "send", "all").worst_gap_ms;
        assert!(gap.high() < Some(300.0), "{shape}: {gap:?}");
    }
}

/// During the second fault, answers come in batches, but well within the latency limit. One user starves from 3.5 s into that fault.
#[test]
fn short_pauses_of_a_later_fault_do_not_take_over_a_starvation() {
    for batch in [200, 300, 450] {
        let mut events = run(&[(5000, 15_000), (6500, 14_000)], &[]);
        for event in &mut events {
            if let Event::Op(op) = event
                && op.class == Class::Send
            {
                let ms = op.intended.0 / 1_000_000;
                if (6500..14_000).contains(&ms) {
                    op.done = at((ms / batch + 2) * batch);
                    op.session = if op.probe { op.session } else { 10_000 + ms / 10 };
                }
                if !op.probe && ms % 50 < 10 {
                    op.session = 9990;
                    if (10_000..13_400).contains(&ms) {
                        op.done = at(13_400_u64.div_ceil(batch) * batch + batch);
                    }
                }
            }
        }
        let gap = row(&analyse_with_limit(events, "1s"), "1-kill", "send", "all").worst_gap_ms;
        assert!(gap.high() >= Some(2800.0), "every {batch} ms: {gap:?}");
    }
}

/// The second fault begins with a standstill, and leaves the server a little slow. From 4.5 s into it, the users' waits grow to 3 s.
#[test]
fn queue_that_grows_again_is_no_part_of_a_later_faults_standstill() {
    for (standstill, slow) in [(400, 60), (2000, 300)] {
        let mut events = run(&[(5000, 15_000), (6500, 14_000)], &[]);
        for event in &mut events {
            if let Event::Op(op) = event
                && op.class == Class::Send
                && let ms @ 6500..12_500 = op.intended.0 / 1_000_000
            {
                let growth = ms.saturating_sub(11_000) * 2 * u64::from(!op.probe);
                op.done = at(ms.max(6500 + standstill) + slow + growth);
                op.session = if op.probe { op.session } else { 10_000 + ms / 10 };
            }
        }
        let gap = row(&analyse_with_limit(events, "1s"), "1-kill", "send", "all").worst_gap_ms;
        assert!(gap.high() >= Some(2800.0), "after {standstill} ms: {gap:?}");
    }
}

/// The server holds all requests during the second fault. One user sends nothing until 2.3 s into that fault.
#[test]
fn user_who_meets_a_later_faults_outage_late_does_not_count_for_the_first_fault() {
    let mut events = run(&[(5000, 11_000), (6500, 9500)], &[]);
    for event in &mut events {
        if let Event::Op(op) = event
            && op.class == Class::Send
            && (at(6700)..at(9500)).contains(&op.intended)
        {
            op.done = at(9501);
            if !op.probe && op.intended >= at(8800) {
                op.session = 9990;
            }
        }
    }
    let rows = analyse(events);
    let row = row(&rows, "1-kill", "send", "all");
    for time in [row.worst_gap_ms, row.time_to_first_success_ms] {
        assert!(time.high() < Some(500.0), "{time:?}");
    }
}

/// The first logins are scheduled at the first fault, and all succeed 2 s after a harmless second fault.
#[test]
fn class_without_a_baseline_shares_its_gap_with_the_next_fault() {
    let mut events = run(&[(5000, 5500), (5900, 6000)], &[]);
    for event in &mut events {
        if let Event::Op(op) = event
            && !op.probe
            && (at(5000)..at(5200)).contains(&op.intended)
        {
            (op.class, op.done, op.subject) = (Class::LogIn, at(8000), Subject::Nothing);
        }
    }
    let gap = row(&analyse(events), "1-kill", "log_in", "all").worst_gap_ms;
    assert!(gap.high() >= Some(2950.0), "{gap:?}");
}

/// Answers take 900 ms when the second fault begins. Only those that are scheduled later exceed the limit of 1 s.
#[test]
fn slowdown_that_becomes_an_outage_after_a_later_fault_raises_the_upper_limits() {
    for first_ends in [5500, 10_000] {
        let mut events = run(&[(5000, first_ends), (6200, 9000)], &[]);
        for event in &mut events {
            if let Event::Op(op) = event
                && (at(5000)..at(9000)).contains(&op.intended)
            {
                let latency_ms = if op.intended < at(6500) { 900 } else { 1500 };
                op.done = op.intended.plus(Duration::from_millis(latency_ms));
            }
        }
        let rows = analyse_with_limit(events, "1s");
        let row = row(&rows, "1-kill", "send", "all");
        for (time, truth) in [(row.downtime_ms, 2500.0), (row.time_to_recover_ms, 4000.0)] {
            let is_undecided = time.low() == Some(0.0) && time.high() >= Some(truth);
            assert!(is_undecided, "until {first_ends}: {time:?}");
        }
    }
}

/// Some users wait from the first fault on. The second fault begins before any of them has exceeded the latency limit of 1 s.
#[test]
fn users_who_starve_into_the_next_fault_raise_the_upper_limit_of_first_success() {
    for until in [6020, 6100, 9000] {
        let mut events = run(&[(5000, 5500), (5800, 5900)], &[]);
        for event in &mut events {
            if let Event::Op(op) = event
                && op.class == Class::Send
                && op.session / 10 % 3 == 1
                && (at(5000)..at(until)).contains(&op.intended)
            {
                op.done = at(until + 1);
            }
        }
        let first_success = row(&analyse_with_limit(events, "1s"), "1-kill", "send", "all").time_to_first_success_ms;
        let covers = first_success.high() >= Some((until - 5000) as f64);
        assert!(covers, "until {until}: {first_success:?}");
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
