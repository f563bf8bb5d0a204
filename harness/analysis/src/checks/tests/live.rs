//! Feeds histories in the order recorded, and checks what is reported before the end.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    history::{
        Event, Guarantee, Header, Subject,
        fixture::{delivered_mut, each},
        synthetic::Script,
    },
};

use crate::{
    checks::{Checks, Finding, Verdict, Violated, all},
    window::HistoryBuilder,
};

/// Returns each live violation with the time of the event that revealed it, and the findings that did not pass.
fn follow(header: Header, events: &[Event]) -> (Vec<(Nanos, Violated)>, Vec<Finding>) {
    let (mut builder, mut checks, mut live) = (HistoryBuilder::new(header), Checks::new(all().to_vec()), Vec::new());
    for event in events {
        builder.add(event, &mut |history, system, inputs| {
            checks.observe(history, system, inputs)
        });
        live.extend(checks.take_violations().into_iter().map(|it| (event.at(), it)));
    }
    let history = builder.finish(&mut |history, system, inputs| checks.observe(history, system, inputs));
    let mut findings = checks.finish(&history);
    findings.retain(|it| it.verdict > Verdict::Pass);
    (live, findings)
}

fn script() -> Script {
    Script {
        gap: Duration::from_millis(50),
        load_end: Nanos::from_millis(20_000),
        ..Script::default()
    }
}

/// Returns the events with the write of item 30 recorded `late_ms` after its end.
fn with_late_write(late_ms: u64) -> Vec<Event> {
    let mut events = script().events();
    events.sort_by_key(|event| match event {
        Event::Op(op) if matches!(op.subject, Subject::Item { item: 30, .. }) => {
            op.done.plus(Duration::from_millis(late_ms))
        }
        other => other.at(),
    });
    events
}

#[test]
fn a_violation_is_reported_once_within_a_second() {
    let mut events = script().events();
    each(&mut events, delivered_mut).skip(100).for_each(|it| it.hash ^= 1);
    let at = each(&mut events, delivered_mut).nth(100).unwrap().at;
    let (live, findings) = follow(script().header(), &events);
    let [(reported, violation)] = &live[..] else {
        panic!("{live:?}")
    };
    assert_eq!((violation.check, violation.at), ("corrupted", at));
    assert!(reported.since(at) < Duration::from_secs(1), "{reported:?}");
    assert!(
        findings[0]
            .counterexample
            .as_ref()
            .unwrap()
            .starts_with(&violation.text)
    );
}

#[test]
fn a_violation_that_the_guarantee_allows_is_not_reported() {
    let mut events = script().events();
    let index = events.iter().position(|it| matches!(it, Event::Delivered(_))).unwrap();
    events.insert(index, events[index].clone());
    let reported = |exactly_once: bool| {
        let mut header = script().header();
        header.plan.systems[0].guarantee = Some(Guarantee {
            allows_duplicates: !exactly_once,
            atomic_fan_out: false,
            ..Guarantee::STRICTEST
        });
        Vec::from_iter(follow(header, &events).0.into_iter().map(|it| it.1.check))
    };
    assert_eq!((reported(true), reported(false)), (vec!["duplicate-delivered"], vec![]));
}

#[test]
fn deliveries_wait_for_their_write() {
    let mut events = with_late_write(9000);
    assert_eq!(follow(script().header(), &events), (vec![], vec![]));
    each(&mut events, delivered_mut)
        .find(|it| it.item == Some(30))
        .unwrap()
        .hash ^= 1;
    assert_eq!(follow(script().header(), &events).0[0].1.check, "corrupted");
}

#[test]
fn a_write_recorded_after_the_wait_is_neither_a_pass_nor_a_phantom() {
    let (_, findings) = follow(script().header(), &with_late_write(15_000));
    let verdicts = Vec::from_iter(findings.iter().map(|it| (it.name, it.verdict)));
    assert_eq!(
        verdicts,
        [("phantom", Verdict::Unknown), ("assumptions", Verdict::Unknown)]
    );
}

#[test]
fn a_phantom_does_not_hold_back_later_violations() {
    let mut events = script().events();
    each(&mut events, delivered_mut).next().unwrap().item = Some(1 << 40);
    each(&mut events, delivered_mut).nth(100).unwrap().author += 1;
    let live = Vec::from_iter(follow(script().header(), &events).0.into_iter().map(|it| it.1.check));
    assert_eq!(live, ["phantom", "misattributed"]);
}

#[test]
fn a_repeat_that_is_too_old_to_compare_is_inconclusive() {
    let script = Script {
        users: 2,
        gap: Duration::from_millis(4),
        ..script()
    };
    let mut events = script.events();
    let mut repeat = each(&mut events, delivered_mut).next().unwrap().clone();
    (repeat.at, repeat.connection, repeat.repeated_on_wire) = (script.load_end.plus(Duration::from_secs(1)), 2, true);
    events.push(Event::Delivered(repeat));
    let (_, findings) = follow(script.header(), &events);
    assert_eq!(
        (findings[0].name, findings[0].verdict),
        ("stream-regress", Verdict::Unknown)
    );
}
