//! In a long run, the fold closes segments, digests writes and drops status samples. The results must be those of keeping all.

use firedrill_core::{
    base::expr::Metric,
    history::{ReadBack, ReadItem},
};

use super::*;
use crate::{
    checks::Verdict,
    metrics::{Measurement, recovery::Row},
};

const LENGTH_MS: u64 = 300_000;

fn without_sessions(events: &mut Vec<Event>) {
    events.retain(|event| match event {
        Event::Op(it) => it.class != Class::LogIn,
        other => !matches!(other, Event::Delivered(_) | Event::Session(_)),
    });
}

/// Returns five minutes of load with up to five faults. Some outages come long after their fault, and some faults are harmless.
fn long_run(seed: u64) -> (Header, Vec<Event>) {
    let rng = &mut ChaCha8Rng::seed_from_u64(seed);
    let effects = [
        Effect::Refuse,
        Effect::Stall,
        Effect::Errors(0.3),
        Effect::Slow(60.0),
        Effect::Slow(1.0),
    ];
    let mut outages = Vec::new();
    for number in 0..5 {
        let from = 5000 + 55_000 * number + rng.random_range(0..45_000);
        let outage = OutageSpec::ms(
            from,
            from + rng.random_range(100..9000),
            effects[rng.random_range(0..effects.len())],
        );
        outages.extend(rng.random_bool(0.7).then_some(outage));
    }
    let script = Script {
        seed,
        gap: Duration::from_millis(rng.random_range(10..40)),
        probe_gap: Duration::from_millis(if rng.random() { 200 } else { LENGTH_MS }),
        poisson: rng.random(),
        retries: rng.random_range(0..6),
        zones: false,
        load_end: at(LENGTH_MS),
        outages,
        ..Script::default()
    };
    let mut events = script.events();
    // The outage of a fault that is not recorded is a relapse of the fault before it.
    let unrecorded = format!("{}-kill", rng.random_range(1..6));
    events.retain(|event| !matches!(event, Event::Fault(it) if it.id == unrecorded));
    if seed % 2 == 1 {
        without_sessions(&mut events);
    }
    events.sort_by_key(Event::at);
    (script.header(), events)
}

/// Returns the analysis in one pass, and that of keeping everything.
fn both(header: &Header, events: &[Event]) -> (RunAnalysis, RunAnalysis) {
    let folded = fed(header, events, HistoryBuilder::new).finish(None, |_| Err("the history was read again"));
    (
        folded.unwrap(),
        fed(header, events, HistoryBuilder::holding).conclude(None),
    )
}

/// Asserts that each value lies in the other's interval, and that the limits are no worse than by `slack`.
#[track_caller]
fn assert_agrees(folded: Measurement, whole: Measurement, slack: f64, what: &str) {
    let message = format!("{what}: {folded:?} instead of {whole:?}");
    let parts = |it: Measurement| Some((it.low()?, it.value()?, it.high()?));
    let (Some((low, value, high)), Some((whole_low, whole_value, whole_high))) = (parts(folded), parts(whole)) else {
        return assert_eq!(folded, whole, "{what}");
    };
    // A value is rounded to a tenth of its error, and a ratio to thousandths.
    let rounding = ((whole_high - whole_low) / 10.0).max(0.001);
    assert!(
        (low - rounding..=high + rounding).contains(&whole_value)
            && (whole_low - rounding..=whole_high + rounding).contains(&value),
        "{message}"
    );
    assert!(
        whole_low - low <= slack + rounding && (high - whole_high).abs() <= slack,
        "{message}"
    );
}

#[track_caller]
fn assert_same_rows(folded: &RunAnalysis, whole: &RunAnalysis, what: &str) {
    let times = [
        Metric::TimeToImpact,
        Metric::Detect,
        Metric::Failover,
        Metric::TimeToFirstSuccess,
        Metric::TimeToRecover,
        Metric::TimeToFirstSuccessAfterHeal,
        Metric::TimeToRecoverAfterHeal,
        Metric::Drained,
        Metric::SessionsBack,
        Metric::ReplicaCatchUp,
        Metric::TimeToFullRecovery,
        Metric::WorstGap,
        Metric::Downtime,
    ];
    let others = [
        (Metric::Relapses, 0.0),
        (Metric::SecondDip, 0.02),
        (Metric::LostUserSeconds, 1.0),
        (Metric::Goodput, 0.01),
        (Metric::Amplification, 0.01),
    ];
    assert_eq!(folded.rows().count(), whole.rows().count(), "{what}");
    for (folded, whole) in folded.rows().zip(whole.rows()) {
        let is_run = whole.is_summary();
        let name = |metric: &str| format!("{what}: {}/{} {metric}", whole.fault, whole.class);
        for (metric, slack) in times.map(|it| (it, 100.0)).into_iter().chain(others) {
            let [folded, whole] = [folded, whole].map(|it| *it.measurement(metric).unwrap());
            // If the last fault of the run is harmless, the segments give the run the bound of that fault's own row.
            let is_after_heal = [Metric::TimeToRecoverAfterHeal, Metric::TimeToFullRecovery].contains(&metric);
            let is_wider = is_run && is_after_heal && folded.value() == Some(0.0);
            assert_agrees(
                folded,
                whole,
                if is_wider { 500.0 } else { slack },
                &name(metric.name()),
            );
        }
        for (ratio, time) in &whole.time_to_recover_at_ms {
            assert_agrees(folded.time_to_recover_at_ms[ratio], *time, 100.0, &name(ratio));
        }
        let waits = |row: &Row| row.client_gap_ms.as_ref().map(|it| (it.clients, it.p50_ms, it.max_ms));
        assert_eq!(waits(folded), waits(whole), "{}", name("client_gap"));
    }
}

#[test]
fn segments_give_the_rows_of_the_whole_run() {
    let seeds = std::env::var("FIREDRILL_LONG_RUNS").unwrap_or_else(|_| "0..6".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let (header, events) = long_run(seed);
        let (folded, whole) = both(&header, &events);
        assert_same_rows(&folded, &whole, &format!("seed {seed}"));
        let verdicts = |it: &RunAnalysis| {
            Vec::from_iter(
                it.findings
                    .iter()
                    .map(|it| (it.verdict, it.violated, it.reason.clone())),
            )
        };
        assert_eq!(verdicts(&folded), verdicts(&whole), "seed {seed}");
        assert_eq!(folded.exits(), whole.exits(), "seed {seed}");
        let edges = |it: &RunAnalysis| {
            Vec::from_iter(
                it.recovery["main"]
                    .downtime
                    .values()
                    .flatten()
                    .map(|it| (it.from, it.to)),
            )
        };
        assert_eq!(edges(&folded), edges(&whole), "seed {seed}");
    }
}

/// Returns five minutes of writes without recipients. The only outage is from 100 s to 101 s.
fn writes() -> (Header, Vec<Event>) {
    let script = Script {
        outages: vec![OutageSpec::ms(100_000, 101_000, Effect::Refuse)],
        gap: Duration::from_millis(10),
        load_end: at(LENGTH_MS),
        ..Script::default()
    };
    let mut events = script.events();
    without_sessions(&mut events);
    events.sort_by_key(Event::at);
    (script.header(), events)
}

#[test]
fn query_costs_no_more_late_in_a_run() {
    let (header, events) = writes();
    let mut analyzer = Analyzer::new(header);
    let (mut next_query, mut work) = (at(10_000), Vec::new());
    for event in events.iter().take_while(|it| it.at() < at(LENGTH_MS)) {
        analyzer.observe(event);
        if event.at() >= next_query {
            next_query = event.at().plus(Duration::from_secs(10));
            work.push(analyzer.recovery_so_far(None).work);
        }
    }
    let (early, late) = (work[..9].iter().max().unwrap(), work[20..].iter().max().unwrap());
    assert!(*late < early * 3 / 2, "{work:?}");
}

#[test]
fn outage_of_a_closed_segment_is_excused_by_an_overloaded_host() {
    let script = Script {
        outages: vec![OutageSpec::ms(10_000, 14_000, Effect::Slow(60.0))],
        load_end: at(100_000),
        ..Script::default()
    };
    let (mut header, mut events) = (script.header(), script.events());
    header.plan.expect.recovery = exprs(&["send.time_to_recover < 1s"]);
    events.extend((20..28).map(|half| {
        let (from, at) = (at(half * 500), at(half * 500 + 500));
        Event::Host(firedrill_core::history::HostSample {
            from,
            at,
            processors: 2,
            steal: 0.5,
            ..Default::default()
        })
    }));
    events.sort_by_key(Event::at);
    let (analysis, has_replayed) = assert_same_as_waiting(&header, &events, "overload");
    assert!(has_replayed);
    assert_eq!(analysis.verdict, Verdict::Unknown);
}

fn first_read(events: &mut [Event]) -> &mut ReadBack {
    let mut reads = events.iter_mut().filter_map(|event| match event {
        Event::Read(it) => Some(it),
        _ => None,
    });
    reads.next().unwrap()
}

/// Changes the attempts that write `item`.
fn edit_write(events: &mut [Event], item: Option<u64>, edit: impl Fn(&mut Operation)) {
    operations_between(events, 0, LENGTH_MS)
        .filter(|it| Some(it.id) == item)
        .for_each(edit);
}

fn set_position(operation: &mut Operation, new: Option<u64>) {
    if let Subject::Item { position, .. } = &mut operation.subject {
        *position = new;
    }
}

/// The index of an entry whose write is old enough to be forgotten, and far from the outage.
const OLD: usize = 100;

#[test]
fn regular_writes_leave_only_a_digest() {
    let (header, mut events) = writes();
    // The outcome of one write is unknown, and it is stored.
    let unknown = first_read(&mut events).items.iter().rev().nth(OLD * 8).unwrap().item;
    edit_write(&mut events, unknown, |it| {
        it.outcome = Outcome::Unknown;
        set_position(it, None);
    });
    let (folded, whole) = both(&header, &events);
    assert_eq!((&folded.findings, folded.writes), (&whole.findings, whole.writes));
    let totals = folded.history.systems["main"].totals;
    assert!(totals.digested > totals.acknowledged / 2, "{totals:?}");
}

#[test]
fn any_defect_of_a_forgotten_write_is_found() {
    type Edit = fn(&mut Vec<Event>);
    let defects: [(&str, Edit); 11] = [
        ("lost-acked", |events| _ = first_read(events).items.remove(OLD)),
        ("corrupted", |events| first_read(events).items[OLD].hash ^= 1),
        ("misattributed", |events| first_read(events).items[OLD].author += 1),
        ("sender-reorder", |events| {
            first_read(events).items[OLD..OLD + 20].reverse()
        }),
        ("duplicate-stored", |events| {
            first_read(events)
                .items
                .iter_mut()
                .skip(OLD)
                .for_each(|it| it.position += 1)
        }),
        ("duplicate-stored", |events| {
            let items = &mut first_read(events).items;
            items.push(ReadItem {
                position: u64::MAX,
                ..items[OLD].clone()
            });
        }),
        ("phantom", |events| {
            let items = &mut first_read(events).items;
            items.push(ReadItem {
                position: u64::MAX,
                item: Some(u64::MAX),
                ..items[OLD].clone()
            });
        }),
        // Only the second of two reads lacks the old writes.
        ("lost-acked", |events| {
            let mut second = first_read(events).clone();
            second.began = second.began.plus(Duration::from_millis(1));
            second.items.drain(..second.items.len() - 10);
            events.push(Event::Read(second));
        }),
        // The responses and the read agree on an order that the sender did not have.
        ("sender-reorder", |events| {
            let items = &mut first_read(events).items[OLD..OLD + 20];
            let positions = Vec::from_iter(items.iter().map(|it| it.position));
            items.reverse();
            items
                .iter_mut()
                .zip(positions)
                .for_each(|(it, position)| it.position = position);
            let moved = items.to_vec();
            for entry in &moved {
                edit_write(events, entry.item, |it| set_position(it, Some(entry.position)));
            }
        }),
        // A write with an unknown outcome is stored ahead of writes that were acknowledged before it was sent.
        ("sender-reorder", |events| {
            let items = &mut first_read(events).items;
            let late = ReadItem {
                position: 0,
                ..items.remove(items.len() / 2)
            };
            items.insert(0, late.clone());
            edit_write(events, late.item, |it| {
                it.outcome = Outcome::Unknown;
                set_position(it, None);
            });
        }),
        ("aborted-read", |events| {
            let item = first_read(events).items[OLD].item;
            edit_write(events, item, |it| {
                it.outcome = Outcome::Failed;
                set_position(it, None);
            });
        }),
    ];
    let (header, regular) = writes();
    for (number, (check, edit)) in defects.into_iter().enumerate() {
        let mut events = regular.clone();
        edit(&mut events);
        let folded = fed(&header, &events, HistoryBuilder::new).finish(None, |each| {
            events.iter().for_each(each);
            Ok::<_, ()>(())
        });
        let (folded, whole) = (
            folded.unwrap(),
            fed(&header, &events, HistoryBuilder::holding).conclude(None),
        );
        assert_eq!(folded.findings, whole.findings, "defect {number}");
        let finding = folded.findings.iter().find(|it| it.name == check).unwrap();
        assert_eq!(finding.verdict, Verdict::Fail, "defect {number}: {finding:?}");
    }
}

#[test]
fn statuses_of_quiet_times_are_dropped_and_late_changes_are_measured() {
    let (header, mut events) = writes();
    events.retain(|event| !matches!(event, Event::Observed(_)));
    // n1 is down during the fault, and n2 is elected only 40 s later. n3 lags until 200 s.
    for ms in (0..LENGTH_MS + 3000).step_by(200) {
        for node in ["n1", "n2", "n3"] {
            let status = build::status(|it| {
                (it.term, it.commit) = (1 + u64::from(ms >= 140_000), ms);
                it.leader = if node == "n1" {
                    ms < 100_000
                } else {
                    node == "n2" && ms >= 140_000
                };
                it.applied = if node == "n3" && (99_000..200_000).contains(&ms) {
                    99_000
                } else {
                    ms
                };
            });
            let is_up = node != "n1" || !(100_000..101_000).contains(&ms);
            events.push(Event::Observed(build::observed(ms, node, is_up.then_some(status))));
        }
    }
    events.sort_by_key(Event::at);
    let (folded, whole) = both(&header, &events);
    assert_same_rows(&folded, &whole, "statuses");
    assert_eq!(folded.findings, whole.findings);
    let row = folded.rows().next().unwrap();
    let seconds = [row.failover_ms, row.replica_catch_up_ms].map(|it| it.value().map(|ms| (ms / 1e3).round()));
    assert_eq!(seconds, [Some(40.0), Some(99.0)]);
    let [kept, all] = [folded, whole].map(|it| it.history.systems["main"].observed.len());
    assert!(kept < all * 2 / 3, "{kept} of {all}");
}

#[test]
fn statuses_are_kept_from_the_first_admin_operation_on() {
    let (header, mut events) = writes();
    let statuses = (0..LENGTH_MS)
        .step_by(200)
        .map(|ms| build::observed(ms, "n9", Some(build::status(|it| it.applied = it.commit))));
    events.retain(|event| !matches!(event, Event::Observed(_)));
    events.extend(statuses.map(Event::Observed));
    let change = build::entered("copy", build::progress(0, 0, 0));
    events.push(Event::Migration(build::migration("9-exec", None, 6000, 0, change)));
    events.sort_by_key(Event::at);
    let (folded, whole) = both(&header, &events);
    let [kept, all] = [folded, whole].map(|it| it.history.systems["main"].observed.len());
    assert_eq!(kept, all);
}

/// Asserts that the rows are those of the whole run after `edit` has changed each attempt. The only fault is harmless, hits
/// `shard:0` from 5 s to 6 s, and has no probe.
#[track_caller]
fn assert_same_rows_after(edit: impl FnMut(&mut Operation)) {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Slow(1.0))],
        gap: Duration::from_millis(10),
        zones: false,
        load_end: at(LENGTH_MS),
        ..Script::default()
    };
    let mut events = script.events();
    without_sessions(&mut events);
    events.retain_mut(|event| match event {
        Event::Op(it) => {
            (it.shard, it.subject) = ("shard:0".to_owned(), Subject::Nothing);
            !it.probe
        }
        Event::Fault(it) => {
            it.shards = vec!["shard:0".to_owned()];
            true
        }
        other => !matches!(other, Event::Read(_)),
    });
    operations_between(&mut events, 0, LENGTH_MS).for_each(edit);
    events.sort_by_key(Event::at);
    let whole = fed(&script.header(), &events, HistoryBuilder::holding).conclude(None);
    assert_same_rows(
        &crate::verdict::analyze_events(script.header(), events, None),
        &whole,
        "edited",
    );
}

fn is_between(operation: &Operation, from_s: u64, to_s: u64) -> bool {
    (at(from_s * 1000)..at(to_s * 1000)).contains(&operation.intended)
}

#[test]
fn late_outage_is_the_first_interruption_if_only_another_shard_starved_before() {
    assert_same_rows_after(|it| {
        let is_elsewhere = it.id % 2 == 0;
        if is_elsewhere {
            "shard:1".clone_into(&mut it.shard);
        }
        if is_between(it, 5, 6) && is_elsewhere || is_between(it, 100, 102) && !is_elsewhere {
            it.outcome = Outcome::Failed;
        }
    });
}

#[test]
fn sparse_shard_keeps_its_gaps() {
    assert_same_rows_after(|it| {
        if it.id % 9000 == 1000 {
            "shard:1".clone_into(&mut it.shard);
        }
    });
}

#[test]
fn starvation_counts_after_the_traffic_has_left_the_shard_of_the_fault() {
    assert_same_rows_after(|it| {
        if it.intended > at(20_000) {
            it.shard = format!("shard:{}", 1 + it.id % 2);
        }
        if is_between(it, 150, 155) && it.id % 2 == 0 {
            it.outcome = Outcome::Failed;
        }
    });
}

#[test]
fn traffic_that_becomes_sparse_leaves_the_episode_resolved() {
    assert_same_rows_after(|it| {
        if it.intended > at(120_000) && it.id % 200 != 0 {
            it.class = Class::Request;
        }
    });
}

#[test]
fn lost_delivery_does_not_stop_the_watermark() {
    let (header, mut events) = long_run(0);
    events.retain(|event| match event {
        Event::Session(_) => false,
        Event::Delivered(it) => !(at(4100)..at(4200)).contains(&it.at),
        _ => true,
    });
    let mut analyzer = fed(
        &header,
        &events[..events.partition_point(|it| it.at() < at(LENGTH_MS - 1000))],
        HistoryBuilder::new,
    );
    let deliveries = events.iter().filter(|it| matches!(it, Event::Delivered(_))).count();
    assert!(analyzer.recovery_so_far(None).work < deliveries);
    let (folded, whole) = both(&header, &events);
    assert_eq!(folded.findings, whole.findings);
    assert!(folded.history.systems["main"].missing_deliveries().next().is_some());
}

#[test]
fn analysis_pauses_only_while_it_passes_on_many_operations_of_a_run_in_progress() {
    thread_local!(static PAUSES: std::cell::Cell<u32> = const { std::cell::Cell::new(0) });
    let pauses_with = |gap: Duration| {
        let script = Script {
            gap,
            ..Script::default()
        };
        let mut analyzer = Analyzer::live(script.header());
        analyzer.pause_with(|| PAUSES.set(PAUSES.get() + 1));
        script.events().iter().for_each(|event| analyzer.observe(event));
        let during = PAUSES.take();
        analyzer.conclude(None);
        (during > 0, PAUSES.take())
    };
    assert_eq!(pauses_with(Duration::from_micros(500)), (true, 0));
    assert_eq!(pauses_with(Duration::from_millis(20)), (false, 0));
}
