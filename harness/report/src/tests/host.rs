//! Tests of verdicts on an overloaded host and with a lagging generator.

use std::ops::Range;

use firedrill_analysis::verdict::Cause;
use firedrill_core::history::HostSample;

use super::*;

/// Two processors, both in demand. A thread of the run waits for a fifth of the time.
fn busy(others: f64) -> HostSample {
    HostSample {
        processors: 2,
        other_processors: Some(others),
        other_threads: Some(1),
        cpu_pressure: Some(0.9),
        run_queue_ms: Some(100.0),
        ..HostSample::default()
    }
}

pub(super) fn starved() -> HostSample {
    HostSample {
        run_queue_ms: Some(480.0),
        ..busy(1.9)
    }
}

/// Analyzes `script` with one budget, on a host that looks like `sample` throughout.
fn on_host(script: &Script, budget: &str, sample: &HostSample, edit: impl FnOnce(&mut Vec<Event>)) -> RunAnalysis {
    let is_slo = budget.contains(".p99") || budget.contains(".success");
    let pointer = if is_slo { "/expect/slo" } else { "/expect/recovery" };
    edited(&with_plan(script.clone(), pointer, json!([budget])), |events| {
        events.extend((0..32).map(|n| {
            let (from, at) = (Nanos::from_millis(n * 500), Nanos::from_millis(n * 500 + 500));
            Event::Host(HostSample { from, at, ..*sample })
        }));
        edit(events);
    })
}

fn exit(budget: &str, sample: &HostSample) -> Exit {
    on_host(&script(), budget, sample, |_| {}).exit()
}

/// The outage lasts 1.2 s.
const NEARLY_MET: &str = "send.downtime < 1s";

#[test]
fn budget_that_the_host_may_have_broken_is_inconclusive() {
    let slow_disk = HostSample {
        disk_latency_ms: Some(300.0),
        ..busy(0.0)
    };
    let crowded = HostSample {
        other_threads: Some(8),
        ..busy(1.1)
    };
    let without_pressure = HostSample {
        cpu_pressure: None,
        run_queue_ms: Some(200.0),
        ..busy(1.8)
    };
    for (sample, cause) in [
        (busy(1.8), "other programs used 1.8 of 2 processors (CPU pressure 90 %)"),
        (crowded, "other programs used 1.1 of 2 processors (CPU pressure 90 %)"),
        (without_pressure, "other programs used 1.8 of 2 processors"),
        (
            HostSample {
                run_queue_ms: Some(300.0),
                ..busy(0.6)
            },
            "other programs used 0.6 of 2 processors (CPU pressure 90 %)",
        ),
        (
            HostSample {
                steal: 0.4,
                ..busy(0.0)
            },
            "steal time was 40 %",
        ),
        (slow_disk, "disk latency was 300 ms"),
    ] {
        let analysis = on_host(&script(), NEARLY_MET, &sample, |_| {});
        assert_eq!(analysis.exits(), [Exit::Inconclusive], "{cause}");
        let first = format!("the host was overloaded for 15.0 of 15.0 s: {cause}; repeat the run on a quieter host");
        assert_eq!(analysis.reasons[0].text, first);
        assert!(analysis.blames_host);
    }
}

/// The fault costs 1.2 s. For 6 s more, answers take 80 ms, which is above the limit but within the host's delays.
#[test]
fn overload_widens_the_interval_of_a_slow_recovery() {
    for (sample, lowest) in [(busy(1.8), 0.0..=1200.0), (busy(0.0), 7000.0..=7200.0)] {
        let analysis = on_host(&script(), "send.worst_gap < 10s", &sample, |events| {
            let slow = Nanos::from_millis(6200)..Nanos::from_millis(12_200);
            for op in each(events, op_mut).filter(|it| slow.contains(&it.intended)) {
                op.done = op.sent.plus(Duration::from_millis(80));
            }
        });
        let time = analysis
            .rows()
            .find(|it| it.class.name() == "send")
            .unwrap()
            .time_to_recover_ms;
        assert!(
            time.value() > Some(7000.0) && lowest.contains(&time.low().unwrap()),
            "{time:?}"
        );
    }
}

/// The outage of 1.2 s can meet four samples of the host.
#[test]
fn host_is_slow_if_its_delays_or_slow_answers_may_show_in_a_recovery_time() {
    let was_slow = |waited_ms, slow_answers_until_ms| {
        let sample = HostSample {
            run_queue_ms: Some(waited_ms),
            ..busy(1.8)
        };
        let analysis = on_host(&script(), "send.worst_gap < 10s", &sample, |events| {
            let slow = Nanos::from_millis(6200)..Nanos::from_millis(slow_answers_until_ms);
            for op in each(events, op_mut).filter(|it| slow.contains(&it.intended)) {
                op.done = op.sent.plus(Duration::from_millis(80));
            }
        });
        assert!(analysis.warnings.iter().any(|it| it.contains("overloaded")));
        analysis.host_was_slow
    };
    assert_eq!(
        [was_slow(20.0, 0), was_slow(100.0, 0), was_slow(20.0, 12_200)],
        [false, true, true]
    );
}

#[test]
fn own_load_and_one_busy_processor_excuse_nothing() {
    let own_writes = HostSample {
        disk_latency_ms: Some(300.0),
        own_disk_bytes: 50 << 20,
        ..busy(0.0)
    };
    let own_threads = HostSample {
        other_processors: Some(0.1),
        ..starved()
    };
    for sample in [busy(1.1), own_threads, own_writes] {
        assert_eq!(exit(NEARLY_MET, &sample), Exit::Budget, "{sample:?}");
    }
}

#[test]
fn overload_changes_neither_a_clear_failure_nor_a_pass_nor_a_violation() {
    for budget in [
        "send.downtime < 300ms",
        "send.worst_gap < 300ms",
        "send.success >= 99.9%",
    ] {
        assert_eq!(exit(budget, &busy(1.8)), Exit::Budget, "{budget}");
    }
    let passed = on_host(&script(), "send.downtime < 5s", &starved(), |_| {});
    assert_eq!((passed.exit(), passed.blames_host), (Exit::Pass, false));
    assert!(
        passed
            .warnings
            .iter()
            .any(|it| it.starts_with("the host was overloaded"))
    );
    let corrupt = |events: &mut Vec<Event>| each(events, delivered_mut).next().unwrap().hash ^= 1;
    let violated = on_host(&script(), NEARLY_MET, &starved(), corrupt);
    assert_eq!(violated.exit(), Exit::Violation);
}

/// A script without required limits. Its fault is at 5 s, and does no harm unless a test edits the operations.
fn with_derived_limits() -> Script {
    let harmless = Script {
        outages: vec![OutageSpec::ms(5000, 8000, Effect::Slow(1.0))],
        ..script()
    };
    with_plan(harmless, "/steady_state/require", json!([]))
}

/// Makes the operations that are scheduled `during` these milliseconds take `latency_ms`.
fn slow_down(events: &mut [Event], during: Range<u64>, latency_ms: u64) {
    let during = Nanos::from_millis(during.start)..Nanos::from_millis(during.end);
    for op in each(events, op_mut).filter(|it| during.contains(&it.intended)) {
        op.done = op.sent.plus(Duration::from_millis(latency_ms));
    }
}

/// Analyzes `script` on a host that is busy only from `from_ms` to the end of the steady phase at 4 s.
fn after_busy_steady_phase(
    script: &Script,
    budget: &str,
    from_ms: u64,
    edit: impl FnOnce(&mut Vec<Event>),
) -> RunAnalysis {
    on_host(script, budget, &busy(1.8), |events| {
        let overloaded = Nanos::from_millis(from_ms)..Nanos::from_millis(4000);
        events.retain(|it| !matches!(it, Event::Host(sample) if !overloaded.contains(&sample.from)));
        edit(events);
    })
}

#[test]
fn busy_host_in_the_steady_phase_does_not_hide_a_slowdown() {
    let required = with_plan(
        with_derived_limits(),
        "/steady_state/require",
        json!(["send.p99 < 200ms"]),
    );
    for (script, budget, slow_until_ms, expected) in [
        (with_derived_limits(), "send.downtime < 1s", 8000, Exit::Inconclusive),
        (with_derived_limits(), "send.relapses < 1", 8000, Exit::Inconclusive),
        // The budget holds even if the slowdown counts, or there is no slowdown, or the scenario allows it.
        (with_derived_limits(), "send.downtime < 5s", 8000, Exit::Pass),
        (with_derived_limits(), "send.downtime < 1s", 5000, Exit::Pass),
        (required, "send.downtime < 1s", 8000, Exit::Pass),
        // The service never recovers, and no budget is about that.
        (with_derived_limits(), "send.p99 < 1s", 16_000, Exit::Inconclusive),
    ] {
        for busy_from_ms in [0, 3500] {
            let analysis = after_busy_steady_phase(&script, budget, busy_from_ms, |events| {
                slow_down(events, busy_from_ms..3900, 80);
                slow_down(events, 5000..slow_until_ms, 150);
            });
            let case = format!("{budget}, {busy_from_ms}, {slow_until_ms}: {:?}", analysis.reasons);
            assert_eq!(analysis.exit(), expected, "{case}");
            assert_eq!(analysis.blames_host, expected != Exit::Pass, "{case}");
            let is_warned = analysis.warnings.iter().any(|it| it.contains("raised the baseline"));
            assert_eq!(is_warned, budget == "send.downtime < 5s", "{case}");
        }
    }
}

#[test]
fn service_that_is_slow_on_a_calm_host_too_passes_after_a_busy_moment() {
    let analysis = after_busy_steady_phase(&with_derived_limits(), "send.downtime < 1s", 3500, |events| {
        slow_down(events, 0..16_000, 80);
    });
    assert_eq!(analysis.exit(), Exit::Pass, "{:?}", analysis.reasons);
}

#[test]
fn busy_host_in_the_steady_phase_does_not_hide_errors() {
    let analysis = after_busy_steady_phase(&with_derived_limits(), "send.downtime < 1s", 0, |events| {
        let failing = each(events, op_mut).filter(|it| !(4000..5000).contains(&(it.intended.0 / 1_000_000)));
        for op in failing.filter(|it| it.intended < Nanos::from_millis(9000)).step_by(20) {
            op.outcome = Outcome::Unknown;
        }
    });
    assert_reason(&analysis, "may have raised the baseline of send");
}

#[test]
fn busy_host_in_the_steady_phase_does_not_hide_a_backlog() {
    let script = with_plan(
        with_derived_limits(),
        "/steady_state/require",
        json!(["deliver.p99 < 1s"]),
    );
    let analysis = after_busy_steady_phase(&script, "deliver.drained < 1s", 0, |events| {
        for delivery in each(events, delivered_mut) {
            let delay_ms = match delivery.at.0 / 1_000_000 {
                2000..3000 => 200,
                5000..12_000 => 180,
                _ => 100,
            };
            delivery.at = delivery.at.plus(Duration::from_millis(delay_ms));
        }
    });
    assert_reason(&analysis, "may have raised the baseline of deliver");
}

/// One operation in twenty takes 4 s, and the fault resets those that are in flight.
#[test]
fn slow_operations_that_the_first_fault_ends_fail_no_budget() {
    let analysis = on_host(&with_derived_limits(), "send.downtime < 5s", &busy(0.0), |events| {
        let fault = Nanos::from_millis(5001);
        for op in each(events, op_mut).step_by(20) {
            op.done = op.sent.plus(Duration::from_secs(4));
            if (op.sent..op.done).contains(&fault) {
                (op.done, op.outcome) = (fault, Outcome::Unknown);
            }
        }
    });
    assert_ne!(analysis.budgets[0].verdict, BudgetVerdict::Fail);
}

/// One operation in twenty takes 30 s, so the steady phase sees none of those end.
#[test]
fn latency_that_the_steady_phase_cannot_show_fails_no_budget() {
    let analysis = on_host(&with_derived_limits(), "send.downtime < 100ms", &busy(0.0), |events| {
        for op in each(events, op_mut).step_by(20) {
            op.done = op.sent.plus(Duration::from_secs(30));
        }
    });
    assert_eq!(analysis.budgets[0].verdict, BudgetVerdict::Unknown);
    assert_reason(&analysis, "add `send.p99` to `steady_state.require`");
}

/// Stalls the harness `during` these milliseconds.
fn stall(events: &mut [Event], during: Range<u64>) {
    let during = Nanos::from_millis(during.start)..Nanos::from_millis(during.end);
    for op in each(events, op_mut).filter(|it| during.contains(&it.intended)) {
        (op.sent, op.done) = (during.end, during.end.plus(op.done.since(op.sent)));
    }
}

#[test]
fn stall_leaves_service_levels_undecided() {
    for (budget, shown) in [
        ("send.success >= 99.9%", "is inconclusive: 100.000 % ["),
        ("send.users_within_slo > 90%", "too close"),
        ("send.p99 < 1s", "too few reliable observations"),
    ] {
        let script = with_plan(with_derived_limits(), "/expect/slo", json!([budget]));
        assert_eq!(analyze_script(&script).budgets[0].verdict, BudgetVerdict::Pass);
        let stalled = edited(&script, |events| stall(events, 5000..5400));
        assert_reason(&stalled, shown);
        assert!(stalled.budgets[0].format_actual().contains('[') || budget.contains("p99"));
    }
}

/// Returns the verdict of `send.downtime < 1s` with derived limits, after `edit`.
fn downtime_verdict(edit: impl FnOnce(&mut Vec<Event>)) -> BudgetVerdict {
    on_host(&with_derived_limits(), "send.downtime < 1s", &busy(0.0), edit).budgets[0].verdict
}

/// Makes every `step`th operation fail that is scheduled `during` these milliseconds.
fn refuse(events: &mut [Event], during: Range<u64>, step: usize) {
    let during = Nanos::from_millis(during.start)..Nanos::from_millis(during.end);
    for op in each(events, op_mut)
        .filter(|it| during.contains(&it.intended))
        .step_by(step)
    {
        op.outcome = Outcome::Unknown;
    }
}

/// A server that is 90 % busy works off the queue of a pause of 400 ms that began at `from_ms`.
fn work_off_queue(events: &mut [Event], from_ms: u64) {
    let (from, empty) = (Nanos::from_millis(from_ms), Nanos::from_millis(from_ms + 4000));
    for op in each(events, op_mut).filter(|it| (from..empty).contains(&it.intended)) {
        op.done = op.done.max(op.intended.plus(empty.since(op.intended) / 10));
    }
}

#[test]
fn no_disturbance_of_the_steady_phase_lets_a_slowdown_pass() {
    let disturbances: [fn(&mut Vec<Event>); 4] = [
        |events| {
            stall(events, 600..1000);
            work_off_queue(events, 600);
        },
        |events| {
            slow_down(events, 1000..1010, 390);
            stall(events, 1200..1600);
            work_off_queue(events, 1200);
        },
        |events| {
            let (from, at) = (Nanos::from_millis(1000), Nanos::from_millis(1500));
            events.retain(|it| !matches!(it, Event::Host(sample) if sample.from == from));
            events.push(Event::Host(HostSample { from, at, ..starved() }));
            work_off_queue(events, 1000);
        },
        |events| {
            let lag = Duration::from_millis(60);
            for op in each(events, op_mut).filter(|it| it.intended < Nanos::from_millis(4000)) {
                (op.sent, op.done) = (op.sent.plus(lag), op.done.plus(lag));
            }
        },
    ];
    assert_eq!(
        downtime_verdict(|it| slow_down(it, 5000..8000, 150)),
        BudgetVerdict::Fail
    );
    for (index, disturb) in disturbances.into_iter().enumerate() {
        let verdict = downtime_verdict(|events| {
            disturb(events);
            slow_down(events, 5000..8000, 150);
        });
        assert_eq!(verdict, BudgetVerdict::Unknown, "disturbance {index}");
    }
}

/// The host may have caused all of the usual 80 ms, and so it may hide a slowdown of any size below the limit of 240 ms.
#[test]
fn host_that_stays_busy_hides_no_slowdown() {
    let required = with_plan(
        with_derived_limits(),
        "/steady_state/require",
        json!(["send.p99 < 200ms"]),
    );
    for (every_ms, latency_ms) in [(30, 150), (140, 150), (10, 100)] {
        let verdicts = [&required, &with_derived_limits()].map(|script| {
            let analysis = on_host(script, "send.downtime < 1s", &starved(), |events| {
                slow_down(events, 0..16_000, 80);
                slow_down(events, 2000..2100, 100);
                (5000..8000)
                    .step_by(every_ms)
                    .for_each(|at| slow_down(events, at..at + 10, latency_ms));
            });
            analysis.budgets[0].verdict
        });
        assert_eq!(verdicts, [BudgetVerdict::Pass, BudgetVerdict::Unknown], "{every_ms}");
    }
}

fn idle() -> HostSample {
    HostSample {
        cpu_pressure: Some(0.01),
        run_queue_ms: Some(2.0),
        ..busy(0.02)
    }
}

/// The samples of an idle host in which other programs, the hypervisor or the run itself took all processors for 120 ms.
fn bursts() -> [HostSample; 3] {
    let own = HostSample {
        cpu_pressure: Some(0.28),
        saturated_ms: 100.0,
        run_queue_ms: Some(75.0),
        run_queue_total_ms: Some(200.0),
        ..idle()
    };
    let others = HostSample {
        other_processors: Some(0.5),
        ..own
    };
    [others, HostSample { steal: 0.19, ..idle() }, own]
}

/// Replaces the sample of the host that begins at `from_ms`, and slows the operations of its first 120 ms.
fn add_burst(events: &mut [Event], from_ms: u64, burst: &HostSample) {
    for event in events.iter_mut() {
        if let Event::Host(sample) = event
            && sample.from == Nanos::from_millis(from_ms)
        {
            let (from, at) = (sample.from, sample.at);
            *sample = HostSample { from, at, ..*burst };
        }
    }
    slow_down(events, from_ms..from_ms + 120, 90);
}

#[test]
fn short_burst_on_the_host_in_the_steady_phase_hides_no_slowdown() {
    let exits = bursts().map(|burst| {
        let analysis = on_host(&with_derived_limits(), "send.downtime < 1s", &idle(), |events| {
            add_burst(events, 2000, &burst);
            slow_down(events, 5000..8000, 150);
        });
        analysis.exit()
    });
    // The system's own pauses are part of its baseline.
    assert_eq!(exits, [Exit::Inconclusive, Exit::Inconclusive, Exit::Pass]);
}

#[test]
fn bursts_count_as_overload_only_for_their_own_length() {
    let warns = |bursts_ms: Range<u64>| {
        let analysis = on_host(&script(), "send.downtime < 5s", &idle(), |events| {
            bursts_ms
                .step_by(500)
                .for_each(|at| add_burst(events, at, &bursts()[0]));
        });
        summary(&analysis, false).contains("the host was overloaded")
    };
    // Each burst lasts 140 ms, and a tenth of the run is 1.5 s.
    assert_eq!([7000..10_000, 7000..13_000].map(warns), [false, true]);
}

#[test]
fn repeated_bursts_on_the_host_decide_no_budget() {
    let verdict = |script: &Script, budget, bursts_ms: Range<u64>, slow_ms| {
        let analysis = on_host(script, budget, &idle(), |events| {
            bursts_ms
                .step_by(500)
                .for_each(|at| add_burst(events, at, &bursts()[0]));
            slow_down(events, slow_ms, 150);
        });
        analysis.budgets[0].verdict
    };
    let hidden = verdict(&with_derived_limits(), "send.downtime < 1s", 0..4000, 5000..8000);
    let relapse = verdict(&script(), "send.time_to_recover < 2s", 9000..12_000, 0..0);
    assert_eq!([hidden, relapse], [BudgetVerdict::Unknown; 2]);
}

/// The bursts add up to less than a tenth of the run, but slow some answers in each of its last seconds.
#[test]
fn bursts_until_the_end_of_the_load_do_not_prove_that_the_service_never_recovers() {
    let verdicts = [bursts()[0].clone(), bursts()[2].clone()].map(|burst| {
        let analysis = on_host(&script(), "send.time_to_recover < 2s", &idle(), |events| {
            (13_000..16_000)
                .step_by(500)
                .for_each(|at| add_burst(events, at, &burst));
        });
        assert_eq!(analysis.budgets[0].actual.low(), None);
        analysis.budgets[0].verdict
    });
    assert_eq!(verdicts, [BudgetVerdict::Unknown, BudgetVerdict::Fail]);
}

/// The fault's outage lasts from 5 s to 6.2 s.
#[test]
fn short_burst_on_the_host_is_no_proof_of_a_relapse() {
    for budget in ["send.time_to_recover < 2s", "send.relapses < 1"] {
        let exit = |burst: &HostSample, relapse: Range<u64>| {
            let analysis = on_host(&script(), budget, &idle(), |events| {
                add_burst(events, 10_000, burst);
                refuse(events, relapse, 1);
            });
            analysis.exit()
        };
        let exits = bursts().map(|burst| exit(&burst, 0..0));
        assert_eq!(
            exits,
            [Exit::Inconclusive, Exit::Inconclusive, Exit::Budget],
            "{budget}"
        );
        assert_eq!(exit(&bursts()[0], 10_000..10_300), Exit::Budget, "{budget}");
    }
}

/// Each case has the latency in the steady phase, and the slow times around errors from 6 s to 6.7 s.
#[test]
fn raised_limit_hides_no_part_of_an_outage() {
    for (budget, steady_ms, slow, latency_ms) in [
        ("send.downtime < 1s", 80, 5760..6940, 150),
        ("send.time_to_impact > 500ms", 80, 5000..6000, 150),
        ("send.downtime < 1s", 10, 5000..6000, 28),
    ] {
        let verdicts = [0..0, slow].map(|slow| {
            let analysis = after_busy_steady_phase(&with_derived_limits(), budget, 0, |events| {
                slow_down(events, 0..3900, steady_ms);
                slow_down(events, slow, latency_ms);
                refuse(events, 6000..6700, 1);
            });
            analysis.budgets[0].verdict
        });
        assert_eq!(verdicts, [BudgetVerdict::Pass, BudgetVerdict::Unknown], "{budget}");
    }
}

#[test]
fn queue_that_outlasts_the_steady_phase_is_not_blamed_on_the_fault() {
    let verdict = downtime_verdict(|events| {
        stall(events, 3500..3900);
        work_off_queue(events, 3500);
    });
    assert_eq!(verdict, BudgetVerdict::Unknown);
}

#[test]
fn errors_after_a_stall_in_the_steady_phase_hide_no_later_errors() {
    let verdict = downtime_verdict(|events| {
        stall(events, 2000..2300);
        refuse(events, 2100..2300, 1);
        refuse(events, 5000..8000, 30);
    });
    assert_eq!(verdict, BudgetVerdict::Unknown);
}

/// The service pauses for 100 ms in every 1.5 s until 13 s, and the fault does no harm.
#[test]
fn stalls_that_meet_the_pauses_of_a_service_fail_no_budget() {
    let [calm, stalled] = [0, 25].map(|stall_ms| {
        on_host(&with_derived_limits(), "send.downtime < 200ms", &busy(0.0), |events| {
            for at in (1500..13_000).step_by(1500) {
                slow_down(events, at..at + 100, 100);
            }
            for at in [1500, 3000] {
                stall(events, at - stall_ms..at);
            }
        })
    });
    assert_eq!(calm.budgets[0].verdict, BudgetVerdict::Pass);
    assert_reason(&stalled, "the normal latency is unknown");
}

/// The service works off a queue from 1.6 s to 3.6 s.
#[test]
fn queue_in_the_steady_phase_is_unexplained_unless_a_stall_caused_it() {
    let script = with_plan(
        with_derived_limits(),
        "/steady_state/require",
        json!(["send.p99 < 50ms"]),
    );
    let is_unexplained = [1300..1600, 0..0].map(|during| {
        let analysis = edited(&script, |events| {
            slow_down(events, 1300..3600, 200);
            stall(events, during);
        });
        analysis.reasons.iter().any(|it| it.contains("no fault explains it"))
    });
    assert_eq!(is_unexplained, [false, true]);
}

#[test]
fn stall_in_the_steady_phase_does_not_hide_a_backlog() {
    let script = with_plan(
        with_derived_limits(),
        "/expect/recovery",
        json!(["deliver.drained < 1s"]),
    );
    let analysis = edited(&script, |events| {
        stall(events, 2000..2200);
        for delivery in each(events, delivered_mut) {
            delivery.at = match delivery.at.0 / 1_000_000 {
                2000..2210 => Nanos::from_millis(2400),
                5000..12_000 => delivery.at.plus(Duration::from_millis(100)),
                _ => delivery.at,
            };
        }
    });
    assert_eq!(
        analysis.budgets[0].verdict,
        BudgetVerdict::Fail,
        "{:?}",
        analysis.budgets
    );
}

#[test]
fn downtime_that_outlasts_the_run_decides_only_what_a_lower_bound_can() {
    let stays_down = Script {
        outages: vec![OutageSpec::ms(5000, 60_000, Effect::Refuse)],
        ..script()
    };
    for (budget, verdict) in [
        ("send.downtime < 1m", BudgetVerdict::Unknown),
        ("send.downtime > 1m", BudgetVerdict::Unknown),
        ("send.downtime < 1s", BudgetVerdict::Fail),
        ("send.downtime > 1s", BudgetVerdict::Pass),
    ] {
        let analysis = on_host(&stays_down, budget, &busy(0.0), |_| {});
        assert_eq!(analysis.budgets[0].verdict, verdict, "{budget}");
    }
}

#[test]
fn slow_answers_on_an_overloaded_host_are_not_a_long_outage() {
    let slow = Script {
        outages: vec![OutageSpec::ms(5000, 12_000, Effect::Slow(40.0))],
        ..script()
    };
    assert_eq!(on_host(&slow, NEARLY_MET, &busy(0.0), |_| {}).exit(), Exit::Budget);
    assert_eq!(
        on_host(&slow, NEARLY_MET, &busy(1.8), |_| {}).exit(),
        Exit::Inconclusive
    );
}

#[test]
fn only_a_severe_overload_excuses_a_system_that_never_recovers() {
    let liveness = |run_queue_ms| {
        let sample = HostSample {
            run_queue_ms: Some(run_queue_ms),
            ..busy(1.8)
        };
        let analysis = on_host(&script(), NEARLY_MET, &sample, |events| {
            let late = each(events, op_mut).filter(|op| op.intended >= Nanos::from_millis(5000));
            late.for_each(|op| op.outcome = Outcome::Unknown);
        });
        let finding = analysis.findings.iter().find(|it| it.name == "liveness");
        finding.unwrap().verdict
    };
    assert_eq!([100.0, 300.0].map(liveness), [Verdict::Fail, Verdict::Unknown]);
}

#[test]
fn consequences_of_an_overload_are_folded() {
    let kinds = [HarnessKind::Stalled, HarnessKind::NotDrained, HarnessKind::NotFenced];
    let analysis = on_host(&script(), NEARLY_MET, &starved(), |it| it.extend(kinds.map(harness)));
    assert_eq!((analysis.reasons.len(), analysis.consequences.len()), (4, 3));
    assert!(analysis.reasons[0].starts_with("the host was overloaded"));
    assert!(analysis.reasons[3].starts_with("3 more likely consequences"));
    assert!(output(&analysis, "run.json").contains("which the overloaded host may have caused"));
}

#[test]
fn lag_voids_a_run_only_if_it_leaves_a_budget_undecided() {
    let healthy = Script {
        outages: Vec::new(),
        ..script()
    };
    let lagging = |budget| {
        on_host(&healthy, budget, &HostSample::default(), |events| {
            for op in each(events, op_mut).step_by(20) {
                op.intended = op.intended.minus(Duration::from_millis(40));
            }
        })
    };
    let decided = lagging("send.p99 < 200ms");
    assert_eq!(decided.exit(), Exit::Pass, "{:?}", decided.reasons);
    assert!(decided.warnings.iter().any(|it| it.contains("lagged by 40.0 ms")));
    let undecided = lagging("send.p99 < 20ms");
    assert_eq!(undecided.exits(), [Exit::Inconclusive]);
    assert!(undecided.reasons[0].contains("lagged"), "{:?}", undecided.reasons);
    assert!(undecided.budgets[0].actual.low() < Some(20.0));
}

#[test]
fn failed_driver_is_listed_before_an_overload() {
    for (sample, is_blamed) in [(starved(), true), (busy(0.0), false)] {
        let analysis = on_host(&script(), NEARLY_MET, &sample, |events| {
            events.push(harness(HarnessKind::DriverFailed));
        });
        assert_eq!(analysis.exits(), [Exit::Inconclusive]);
        assert_eq!(analysis.reasons[0].text, "stalled for 3000 ms");
        assert_eq!(analysis.reasons.len(), 1 + usize::from(is_blamed));
        assert_eq!(analysis.blames_host, is_blamed);
    }
}

#[test]
fn overload_does_not_excuse_a_loss() {
    let script = with_plan(script(), "/expect/slo", json!(["deliver.lost < 1"]));
    let analysis = on_host(&script, "send.downtime < 60s", &starved(), |events| {
        let first = events.iter().position(|it| matches!(it, Event::Delivered(_)));
        events.remove(first.unwrap());
    });
    let lost = analysis.budgets.iter().find(|it| it.expr.contains("lost")).unwrap();
    assert_eq!(lost.verdict, BudgetVerdict::Fail, "{lost:?}");
}

#[test]
fn too_little_traffic_is_not_blamed_on_the_host() {
    let sparse = Script {
        gap: Duration::from_secs(2),
        probe_gap: Duration::from_secs(2),
        ..script()
    };
    let analysis = on_host(&sparse, NEARLY_MET, &busy(1.8), |_| {});
    assert!(
        analysis.reasons[0].starts_with("too little traffic"),
        "{:?}",
        analysis.reasons
    );
}

/// The fault ends at 6.2 s. Deliveries pause again from 12 s to 12.6 s.
#[test]
fn late_backlog_is_inconclusive_only_if_the_hosts_delay_at_that_time_explains_it() {
    let ends = [(12_000, 100.0), (9000, 100.0), (12_000, 20.0)].map(|(overloaded_ms, waited_ms)| {
        let sample = HostSample {
            run_queue_ms: Some(waited_ms),
            ..busy(1.8)
        };
        let analysis = on_host(&script(), "deliver.drained < 2s", &sample, |events| {
            let overloaded = Nanos::from_millis(overloaded_ms)..Nanos::from_millis(overloaded_ms + 1000);
            events.retain(|it| !matches!(it, Event::Host(sample) if !overloaded.contains(&sample.from)));
            let pause = Nanos::from_millis(12_000)..Nanos::from_millis(12_600);
            for delivery in each(events, delivered_mut).filter(|it| pause.contains(&it.at)) {
                delivery.at = pause.end;
            }
        });
        (analysis.exit(), analysis.blames_host)
    });
    assert_eq!(
        ends,
        [(Exit::Inconclusive, true), (Exit::Budget, false), (Exit::Budget, false)]
    );
}

#[test]
fn only_a_severe_overload_explains_a_timeout_or_a_failed_final_read() {
    for (kind, cause) in [
        (HarnessKind::TimedOut, Cause::NodeTimedOut),
        (HarnessKind::NotFenced, Cause::NotReadBack),
        (HarnessKind::NotReadBack, Cause::NotReadBack),
    ] {
        let causes = [busy(1.8), starved()].map(|sample| {
            on_host(&script(), "send.downtime < 5s", &sample, |it| it.push(harness(kind))).reasons[1].cause
        });
        assert_eq!(causes, [cause, Cause::Unreliable]);
    }
    let unread = on_host(&script(), "send.downtime < 5s", &busy(1.8), |events| {
        for event in events {
            if let Event::Read(read) = event {
                read.complete = false;
            }
        }
    });
    assert_eq!(unread.reasons[1].cause, Cause::NotReadBack);
}

#[test]
fn timeout_before_any_fault_is_explained_by_constant_contention() {
    let healthy = Script {
        outages: Vec::new(),
        ..script()
    };
    let causes = [0.9, 0.4].map(|pressure| {
        let sample = HostSample {
            cpu_pressure: Some(pressure),
            ..busy(1.8)
        };
        on_host(&healthy, "send.p99 < 1s", &sample, |it| {
            it.push(harness(HarnessKind::TimedOut))
        })
        .reasons[1]
            .cause
    });
    assert_eq!(causes, [Cause::Unreliable, Cause::NodeTimedOut]);
}
