//! Runs the checkers on valid and on mutated histories. Each mutation names the check that must catch it.

mod blast_radius;
mod live;
mod node_recovery;
mod ownership;
mod registers;
mod restore;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{
        Class, Delivered, Event, FaultChange, HarnessEvent, HarnessKind, LOST_REASON_GAP, Observed, Outcome, Phase,
        ProcessChange, ReadBack, SessionChange, Subject, SystemDrained,
        build::{self, connected, current},
        fixture::{Fixture, apply_mutations, delivered_mut, each, fault_mut, op_mut, read_mut, script, set_backlog},
        synthetic::{Effect, OutageSpec, Script},
    },
};
use proptest::prelude::*;

use crate::{
    checks::{
        Checks, Finding, Verdict, all, evaluate,
        testing::{Mutation, assert_passed, assert_verdicts},
    },
    window::{History, HistoryBuilder},
};

fn findings(script: &Script, events: Vec<Event>) -> BTreeMap<&'static str, Finding> {
    let mut checks = Checks::new(all().to_vec());
    let mut history = HistoryBuilder::fold(script.header(), events, &mut |history, system, input| {
        checks.observe(history, system, input)
    });
    for system in history.systems.values_mut() {
        system.reports_digests = true;
    }
    checks.finish(&history).into_iter().map(|f| (f.name, f)).collect()
}

/// Returns the result of the check `name` on the events of [`script`] after `mutate`.
fn check_mutated(name: &str, mutate: impl FnOnce(&mut Vec<Event>)) -> Finding {
    let script = script();
    let mut events = script.events();
    mutate(&mut events);
    findings(&script, events)[name].clone()
}

/// Asserts that `found` is a failure whose counterexample contains all `fragments`.
#[track_caller]
fn assert_violated(found: &Finding, fragments: &[&str]) {
    assert_eq!(found.verdict, Verdict::Fail, "{found:?}");
    let counterexample = found.counterexample.as_deref().unwrap_or_default();
    assert!(fragments.iter().all(|it| counterexample.contains(it)), "{found:?}");
}

fn send_ok(event: &Event) -> Option<u64> {
    match event {
        Event::Op(op) if op.class == Class::Send && op.outcome == Outcome::Ok => match &op.subject {
            Subject::Item { item, .. } => Some(*item),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the id of the `n`th acknowledged message.
fn acked(events: &[Event], n: usize) -> u64 {
    events.iter().filter_map(send_ok).nth(n).unwrap()
}

fn remove_from_reads(events: &mut [Event], item: u64) {
    for read in each(events, read_mut) {
        read.items.retain(|i| i.item != Some(item));
    }
}

fn remove_deliveries(events: &mut Vec<Event>, item: u64) {
    events.retain(|e| !matches!(e, Event::Delivered(s) if s.item == Some(item)));
}

/// Changes the outcome of every attempt for `item` to unknown.
fn make_unknown(events: &mut [Event], item: u64) {
    for op in events.iter_mut().filter_map(op_mut) {
        if let Subject::Item {
            item: own,
            position,
            repeated,
            ..
        } = &mut op.subject
            && *own == item
        {
            (*position, *repeated) = (None, None);
            op.outcome = Outcome::Unknown;
        }
    }
}

/// Builds a mid-run read of the first log, containing everything beyond `after` that was acknowledged by `at_ms`.
fn mid_run_read(events: &[Event], at_ms: u64, after: u64) -> ReadBack {
    let began = Nanos::from_millis(at_ms);
    let acked: BTreeSet<u64> = events
        .iter()
        .filter(|event| event.at() <= began)
        .filter_map(send_ok)
        .collect();
    let complete = events.iter().find_map(|event| match event {
        Event::Read(read) if read.after.is_none() => Some(read),
        _ => None,
    });
    let mut read = complete.unwrap().clone();
    (read.began, read.ended) = (began, began.plus(Duration::from_millis(3)));
    read.after = Some(after);
    read.items
        .retain(|found| found.position > after && found.item.is_some_and(|item| acked.contains(&item)));
    read
}

fn not_drained(events: &mut Vec<Event>) {
    events.push(Event::Harness(HarnessEvent {
        at: Nanos::from_millis(15_900),
        kind: HarnessKind::NotDrained,
        text: "the drain timed out".to_owned(),
    }));
}

/// Renumbers each device's stream so that removed deliveries leave no gap.
fn renumber_streams(events: &mut [Event]) {
    let mut next: BTreeMap<(u64, u32), u64> = BTreeMap::new();
    for shown in events.iter_mut().filter_map(delivered_mut) {
        let next = next.entry((shown.user, shown.device)).or_default();
        *next += 1;
        shown.sequence = *next;
    }
}

#[test]
fn valid_history_passes_all_exercised_checks() {
    let script = script();
    let found = findings(&script, script.events());
    let not_exercised = assert_passed(found.values());
    assert_eq!(
        not_exercised,
        [
            "bad-resume",
            "blast-radius",
            "linearizable",
            "node-assertion",
            "node-recovery",
            "own-device-staleness",
            "ownership",
            "stale",
        ],
        "a run with one read and no reconnects does not exercise these"
    );
    assert!(
        found["retry-duplicate"].assertions > 0,
        "the outage leaves unknown attempts that are retried"
    );
    assert!(found["aborted-read"].assertions > 0);
}

const VIOLATIONS: &[Mutation] = &[
    ("lost-acked", |events| {
        let item = acked(events, 100);
        remove_from_reads(events, item);
        remove_deliveries(events, item);
        renumber_streams(events);
    }),
    // Never delivered, although it is in the log and later messages were delivered.
    ("lost-acked", |events| {
        let item = acked(events, 50);
        remove_deliveries(events, item);
        renumber_streams(events);
    }),
    // The last message: nothing follows it, but every backlog is empty.
    ("lost-acked", |events| {
        let item = events.iter().rev().find_map(send_ok).unwrap();
        remove_deliveries(events, item);
    }),
    // Unacknowledged but in the final read, so it must be delivered.
    ("lost-acked", |events| {
        let item = acked(events, 50);
        make_unknown(events, item);
        remove_deliveries(events, item);
        renumber_streams(events);
    }),
    ("lost-acked", |events| {
        let item = events.iter().rev().find_map(send_ok).unwrap();
        make_unknown(events, item);
        remove_deliveries(events, item);
    }),
    // Unacknowledged but delivered, so it must be in the log.
    ("lost-acked", |events| {
        let item = acked(events, 60);
        make_unknown(events, item);
        remove_from_reads(events, item);
    }),
    // Unacknowledged, and delivered to only one of the account's devices.
    ("lost-acked", |events| {
        let item = acked(events, 60);
        make_unknown(events, item);
        events.retain(|e| !matches!(e, Event::Delivered(s) if s.item == Some(item) && s.device == 1));
        renumber_streams(events);
    }),
    ("vanished", |events| {
        let item = acked(events, 70);
        remove_from_reads(events, item);
    }),
    // Read during the load, but not delivered until after the final read.
    ("vanished", |events| {
        let read = mid_run_read(events, 3900, 0);
        let item = read.items[2].item.unwrap();
        remove_from_reads(events, item);
        for shown in each(events, delivered_mut).filter(|it| it.item == Some(item)) {
            shown.at = Nanos::from_millis(16_900);
        }
        events.push(Event::Read(read));
    }),
    ("stale", |events| {
        let item = acked(events, 10);
        let mut early: Vec<ReadBack> = each(events, read_mut).map(|read| read.clone()).collect();
        for read in &mut early {
            read.began = read.began.minus(Duration::from_millis(100));
            read.ended = read.ended.minus(Duration::from_millis(100));
            read.items.retain(|i| i.item != Some(item));
        }
        events.extend(early.into_iter().map(Event::Read));
    }),
    // A mid-run read lacks its third item.
    ("stale", |events| {
        let mut read = mid_run_read(events, 3900, 0);
        read.items.remove(2);
        events.push(Event::Read(read));
    }),
    // The read is served by a replica that stopped receiving writes.
    ("stale", |events| {
        let known = mid_run_read(events, 2000, 0);
        let mut read = mid_run_read(events, 3900, known.items.last().unwrap().position);
        read.items.clear();
        events.extend([Event::Read(known), Event::Read(read)]);
    }),
    ("duplicate-stored", |events| {
        let read = each(events, read_mut).next().unwrap();
        let mut again = read.items[3].clone();
        again.position = read.items.len() as u64 + 1;
        read.items.push(again);
    }),
    // Both copies claim the same position.
    ("duplicate-stored", |events| {
        let read = each(events, read_mut).next().unwrap();
        read.items.insert(3, read.items[3].clone());
    }),
    ("duplicate-stored", |events| {
        let mut read = mid_run_read(events, 3900, 0);
        read.items.insert(3, read.items[3].clone());
        events.push(Event::Read(read));
    }),
    // A mid-run read contradicts the acknowledgement.
    ("duplicate-stored", |events| {
        let mut read = mid_run_read(events, 3900, 0);
        read.items[3].position = 999;
        events.push(Event::Read(read));
    }),
    ("retry-duplicate", |events| {
        let mut unknown = BTreeSet::new();
        let mut retried = None;
        for event in events.iter_mut().filter_map(op_mut) {
            let Subject::Item { item, position, .. } = &mut event.subject else {
                continue;
            };
            match event.outcome {
                Outcome::Unknown => {
                    unknown.insert(*item);
                }
                Outcome::Ok if unknown.contains(item) && retried.is_none() => {
                    *position = Some(999_999);
                    retried = Some(*item);
                }
                _ => {}
            }
        }
        assert!(retried.is_some());
    }),
    ("duplicate-delivered", |events| {
        let shown = each(events, delivered_mut).last().unwrap().clone();
        events.push(Event::Delivered(Delivered {
            at: shown.at.plus(Duration::from_millis(1)),
            sequence: shown.sequence + 1,
            ..shown
        }));
    }),
    ("phantom", |events| {
        each(events, delivered_mut).next().unwrap().item = Some(77_777_777);
    }),
    ("aborted-read", |events| {
        let item = acked(events, 20);
        for op in events.iter_mut().filter_map(op_mut) {
            if matches!(op.subject, Subject::Item { item: i, .. } if i == item) {
                op.outcome = Outcome::Failed;
            }
        }
    }),
    ("corrupted", |events| {
        each(events, delivered_mut).nth(5).unwrap().hash ^= 1;
    }),
    ("corrupted", |events| {
        each(events, delivered_mut).nth(5).unwrap().item = None;
    }),
    ("misattributed", |events| {
        each(events, delivered_mut).nth(5).unwrap().author ^= 4;
    }),
    ("divergent-order", |events| swap_bodies(events)),
    ("divergent-order", |events| {
        let mut read = mid_run_read(events, 3900, 0);
        read.items.swap(2, 3);
        events.push(Event::Read(read));
    }),
    ("sender-reorder", |events| swap_bodies(events)),
    // In the log, a reply moves ahead of the message that it follows.
    ("causal-reorder", |events| {
        let authors: BTreeMap<u64, u64> = each(events, delivered_mut)
            .filter_map(|s| Some((s.item?, s.author)))
            .collect();
        let read = each(events, read_mut).next().unwrap();
        let author = |n: usize| authors.get(&read.items[n].item.unwrap());
        let n = (0..read.items.len() - 20)
            .find(|n| author(*n) != author(n + 20))
            .unwrap();
        let reply = read.items.remove(n + 20);
        read.items.insert(n, reply);
    }),
    ("stream-regress", |events| {
        let shown = each(events, delivered_mut).nth(60).unwrap();
        shown.sequence = 1;
    }),
    // An entry repeats within one connection, and the device discards it.
    ("stream-regress", |events| {
        let last = last_shown(events, 2, 1);
        events.push(Event::Delivered(Delivered {
            at: last.at.plus(Duration::from_millis(1)),
            sequence: last.sequence - 3,
            repeated_on_wire: true,
            ..last
        }));
    }),
    // The device detects a gap and closes its stream.
    ("stream-gap", |events| {
        let last = last_shown(events, 2, 1);
        lose_stream(events, last.at.plus(Duration::from_millis(1)), LOST_REASON_GAP);
    }),
    ("stream-gap", |events| {
        let (user, device) = (2, 1);
        let mine = each(events, delivered_mut).filter(|s| s.user == user && s.device == device);
        for shown in mine.skip(10) {
            shown.sequence += 1;
        }
    }),
    // The resumed stream starts with a gap, so nothing is delivered.
    ("bad-resume", |events| {
        let last = last_shown(events, 2, 1);
        let after = |ms| last.at.plus(Duration::from_millis(ms));
        lose_stream(events, after(1), "reset");
        push_session(events, after(2), connected(2, last.sequence));
        lose_stream(events, after(3), LOST_REASON_GAP);
    }),
    ("bad-resume", |events| {
        let last = last_shown(events, 2, 1);
        lose_stream(events, last.at, "reset");
        let reconnected = last.at.plus(Duration::from_millis(2));
        push_session(events, reconnected, connected(2, last.sequence));
        let at = last.at.plus(Duration::from_millis(5));
        events.push(Event::Delivered(Delivered {
            at,
            connection: 2,
            repeated_on_wire: true,
            ..last
        }));
    }),
    ("false-current", |events| {
        let last = last_shown(events, 2, 1);
        let at = last.at.plus(Duration::from_millis(1));
        push_session(events, at, current(last.sequence - 1, 1));
    }),
    // The account's other device received the message before this connection opened.
    ("false-current", |events| {
        let last = last_shown(events, 2, 1);
        events.retain(|e| !matches!(e, Event::Delivered(s) if s.item == last.item && s.device == 1));
        let after = |ms| last.at.plus(Duration::from_millis(ms));
        lose_stream(events, after(40), "reset");
        push_session(events, after(50), connected(2, last.sequence - 1));
        push_session(events, after(60), current(last.sequence - 1, 1));
    }),
    ("consensus", |events| {
        groups(events, |node, _, group| group.leader |= node == "n2");
    }),
    ("consensus", |events| {
        groups(events, |node, at, group| {
            if node == "n3" && at > Nanos::from_millis(6000) && at < Nanos::from_millis(7000) {
                group.commit -= 3000;
            }
        });
    }),
    ("consensus", |events| {
        groups(events, |_, at, group| {
            if at > Nanos::from_millis(14_000) {
                group.commit = 5;
            }
        });
    }),
    ("consensus", |events| {
        groups(events, |node, _, group| {
            if node == "n3" && group.digest != 0 {
                group.digest += 1;
            }
        });
    }),
    ("liveness", |events| {
        for op in events.iter_mut().filter_map(op_mut) {
            if op.intended >= Nanos::from_millis(9400) && op.class == Class::Send {
                op.outcome = Outcome::Unknown;
            }
        }
    }),
    ("liveness", |events| {
        let item = events.iter().rev().find_map(send_ok).unwrap();
        remove_deliveries(events, item);
        not_drained(events);
    }),
    ("liveness", |events| {
        let item = events.iter().rev().find_map(send_ok).unwrap();
        make_unknown(events, item);
        remove_deliveries(events, item);
        not_drained(events);
    }),
    ("node-exit", |events| {
        for event in events {
            if let Event::Process(process) = event {
                process.change = ProcessChange::Ended {
                    how: "signal 6".to_owned(),
                    asked_for: false,
                };
                process.at = Nanos::from_millis(8000);
                return;
            }
        }
    }),
];

/// Mutations that make a check inconclusive instead of failing it.
const INCONCLUSIVE: &[Mutation] = &[
    ("unseen", |events| {
        let item = acked(events, 30);
        remove_deliveries(events, item);
        renumber_streams(events);
    }),
    ("unseen", |events| {
        let item = acked(events, 30);
        make_unknown(events, item);
        remove_deliveries(events, item);
        renumber_streams(events);
    }),
    ("lost-acked", |events| {
        each(events, read_mut).for_each(|read| read.complete = false);
    }),
    // The last messages are undelivered, and the nodes still report a backlog.
    ("lost-acked", |events| {
        let last: Vec<u64> = events.iter().rev().filter_map(send_ok).take(5).collect();
        for item in last {
            remove_deliveries(events, item);
        }
        set_backlog(events, 5);
    }),
    ("liveness", |events| {
        lose_stream(events, Nanos::from_millis(12_900), "reset");
        not_drained(events);
    }),
    ("phantom", |events| {
        each(events, delivered_mut).next().unwrap().item = Some(77_777_777);
        events.retain(|e| !matches!(e, Event::Phase(p) if p.phase == Phase::TearDown));
    }),
    ("assumptions", |events| {
        events.retain(|e| !matches!(e, Event::Phase(p) if p.phase == Phase::TearDown));
    }),
    ("assumptions", |events| {
        let op = events.iter_mut().filter_map(op_mut).nth(100).unwrap();
        op.sent = op.done.plus(Duration::from_millis(1));
    }),
    // A log has an entry ahead of the run's first write.
    ("assumptions", |events| {
        let items = &mut each(events, read_mut).find(|it| !it.items.is_empty()).unwrap().items;
        for item in items.iter_mut() {
            item.position += 1;
        }
        let mut older = items[0].clone();
        (older.position, older.item) = (1, Some(88_888_888));
        items.insert(0, older);
    }),
    // A retry overlaps the previous attempt.
    ("assumptions", |events| {
        let retry = events.iter_mut().filter_map(op_mut).find(|op| op.attempt == 2).unwrap();
        retry.sent = retry.intended;
    }),
    // A device has two streams open at once.
    ("assumptions", |events| {
        let opened = events.iter().find(|event| match event {
            Event::Session(session) => matches!(session.change, SessionChange::Connected { .. }),
            _ => false,
        });
        let Some(Event::Session(mut again)) = opened.cloned() else {
            panic!("a device opened a stream")
        };
        again.at = again.at.plus(Duration::from_millis(500));
        again.change = connected(2, 0);
        events.push(Event::Session(again));
    }),
    // One replica stays at a different index.
    ("consensus", |events| {
        groups(events, |node, at, group| {
            if node == "n3" && at > Nanos::from_millis(13_000) {
                (group.applied, group.digest) = (1, 8);
            }
        });
    }),
    // One node stops responding.
    ("consensus", |events| {
        make_unresponsive(events, "n3", Nanos::from_millis(13_000))
    }),
    // No node reports a digest.
    ("consensus", |events| groups(events, |_, _, group| group.digest = 0)),
    // One node never responds.
    ("consensus", |events| make_unresponsive(events, "n3", Nanos(0))),
    ("coverage", |events| {
        let installed = each(events, fault_mut).find(|it| matches!(it.change, FaultChange::Installed { .. }));
        let reason = "no probe came back".to_owned();
        installed.unwrap().change = FaultChange::Indeterminate { reason };
    }),
];

#[test]
fn lost_acked_identifies_affected_replicas() {
    for (odd, expected) in [
        ("nobody", "lost from the middle, on all replicas"),
        ("n1", "on one replica only: n1, which served the read"),
        ("n3", "on more than one replica: n3 differs"),
    ] {
        let found = check_mutated("lost-acked", |events| {
            let item = acked(events, 100);
            remove_from_reads(events, item);
            each(events, op_mut).for_each(|op| op.shard = "shard:0".to_owned());
            groups(events, |node, _, group| {
                if node == odd && group.digest != 0 {
                    group.digest += 1;
                }
            });
        });
        assert_violated(&found, &[expected]);
    }
}

/// Swaps two messages of one sender on one device, far enough apart that their sends did not overlap.
fn swap_bodies(events: &mut [Event]) {
    let same =
        |a: &Delivered, b: &Delivered| (a.user, a.device, &a.log, a.author) == (b.user, b.device, &b.log, b.author);
    let shown: Vec<(usize, Delivered)> = events
        .iter()
        .enumerate()
        .filter_map(|(n, e)| match e {
            Event::Delivered(s) if s.at < Nanos::from_millis(4000) => Some((n, s.clone())),
            _ => None,
        })
        .collect();
    let apart = Duration::from_millis(30);
    let (a, b) = shown
        .iter()
        .enumerate()
        .find_map(|(n, (a, first))| {
            let later = &shown[n + 1..];
            let found = later
                .iter()
                .find(|(_, s)| same(first, s) && s.at.since(first.at) > apart);
            found.map(|(b, _)| (*a, *b))
        })
        .unwrap();
    let (first, second) = events.split_at_mut(b);
    let (first, second) = (
        delivered_mut(&mut first[a]).unwrap(),
        delivered_mut(&mut second[0]).unwrap(),
    );
    std::mem::swap(&mut first.item, &mut second.item);
    std::mem::swap(&mut first.hash, &mut second.hash);
    std::mem::swap(&mut first.position, &mut second.position);
}

fn last_shown(events: &mut [Event], user: u64, device: u32) -> Delivered {
    let mine = events.iter_mut().filter_map(delivered_mut);
    mine.filter(|s| s.user == user && s.device == device)
        .last()
        .unwrap()
        .clone()
}

/// Records that device 1 of user 2 lost its stream.
fn lose_stream(events: &mut Vec<Event>, at: Nanos, reason: &str) {
    let reason = reason.to_owned();
    push_session(events, at, SessionChange::Lost { reason });
}

fn push_session(events: &mut Vec<Event>, at: Nanos, change: SessionChange) {
    events.push(build::session_event(at, 2, 1, change));
}

/// Makes `node` unresponsive starting at `from`.
fn make_unresponsive(events: &mut [Event], node: &str, from: Nanos) {
    for event in events {
        if let Event::Observed(observed) = event
            && observed.node == node
            && observed.at >= from
        {
            observed.status = None;
        }
    }
}

fn groups(events: &mut [Event], change: impl Fn(&str, Nanos, &mut firedrill_core::history::GroupStatus)) {
    for event in events {
        if let Event::Observed(observed) = event
            && let Some(status) = observed.status.as_mut().map(std::sync::Arc::make_mut)
        {
            for group in &mut status.groups {
                change(&observed.node, observed.at, group);
            }
        }
    }
}

#[test]
fn every_violation_is_caught_by_its_check() {
    let script = script();
    let good = script.events();
    assert_verdicts(&good, VIOLATIONS, Verdict::Fail, |name, events| {
        findings(&script, events)[name].clone()
    });
}

#[test]
fn undecidable_histories_are_inconclusive() {
    let script = script();
    let good = script.events();
    assert_verdicts(&good, INCONCLUSIVE, Verdict::Unknown, |name, events| {
        findings(&script, events)[name].clone()
    });
}

#[test]
fn every_check_has_a_negative_test() {
    let mut covered: BTreeSet<&str> = VIOLATIONS.iter().chain(INCONCLUSIVE).map(|(name, _)| *name).collect();
    covered.insert("own-device-staleness");
    covered.extend(ownership::COVERED);
    covered.extend(registers::COVERED);
    covered.extend(blast_radius::COVERED);
    covered.extend(node_recovery::COVERED);
    for checker in all() {
        assert!(
            covered.contains(checker.name()),
            "no mutation covers {}",
            checker.name()
        );
    }
}

#[test]
fn detects_message_missing_on_senders_other_device() {
    let mut fixture = Fixture::of(2);
    fixture.send_direct(1, 2);
    let mut events = fixture.finish();
    let verdict = |events: &[Event]| findings(&script(), events.to_vec())["own-device-staleness"].verdict;
    assert_eq!(verdict(&events), Verdict::Pass);
    events.retain(|e| !matches!(e, Event::Delivered(it) if (it.user, it.device) == (1, 2)));
    assert_eq!(verdict(&events), Verdict::Fail);
}

#[test]
fn names_are_unique_and_kebab_case() {
    let names: BTreeSet<_> = all().iter().map(|p| p.name()).collect();
    assert_eq!(names.len(), all().len());
    for checker in all() {
        assert!(checker.name().chars().all(|c| c.is_ascii_lowercase() || c == '-'));
        assert!(checker.description().len() > 20 && crate::checks::checker_named(checker.name()).is_some());
    }
}

#[test]
fn unobserved_unknown_send_is_not_lost() {
    let script = script();
    let mut events = script.events();
    let item = acked(&events, 100);
    remove_from_reads(&mut events, item);
    remove_deliveries(&mut events, item);
    renumber_streams(&mut events);
    for op in events.iter_mut().filter_map(op_mut) {
        if matches!(op.subject, Subject::Item { item: i, .. } if i == item) {
            op.outcome = Outcome::Unknown;
        }
    }
    let found = findings(&script, events);
    assert_eq!(found["lost-acked"].verdict, Verdict::Pass);
}

/// Returns the `liveness` result for a run in which every send fails and only the phases that `keep` accepts are recorded.
fn stuck_result(keep: fn(Phase) -> bool) -> Finding {
    let script = Script {
        outages: Vec::new(),
        ..script()
    };
    let mut events = script.events();
    for op in events.iter_mut().filter_map(op_mut) {
        if op.class == Class::Send {
            op.outcome = Outcome::Failed;
        }
    }
    events.retain(|e| !matches!(e, Event::Phase(p) if !keep(p.phase)));
    findings(&script, events)["liveness"].clone()
}

#[test]
fn stuck_requires_steady_state_and_full_load() {
    assert_eq!(stuck_result(|_| true).verdict, Verdict::Fail);
    let never_steady = stuck_result(|phase| matches!(phase, Phase::Prepare | Phase::WarmUp | Phase::TearDown));
    assert_eq!(never_steady.verdict, Verdict::NotExercised, "{never_steady:?}");
    let interrupted = stuck_result(|phase| phase <= Phase::Settle || phase == Phase::TearDown);
    assert_eq!(interrupted.verdict, Verdict::NotExercised, "{interrupted:?}");
    assert!(interrupted.reason.is_some_and(|reason| reason.contains("ended before")));
}

#[test]
fn overlapping_status_samples_are_not_a_commit_regression() {
    let script = Script::default();
    let told = |requested: u64| {
        let mut events = script.events();
        let mut sample = events.iter().find_map(|event| match event {
            Event::Observed(seen) if seen.node == "n1" && seen.at > Nanos::from_millis(6000) => Some(seen.clone()),
            _ => None,
        });
        let sample = sample.as_mut().unwrap();
        let later = sample.at.plus(Duration::from_millis(5));
        sample.status_mut().unwrap().groups[0].commit -= 1;
        (sample.at, sample.requested) = (later, Some(later.minus(Duration::from_millis(requested))));
        events.push(Event::Observed(sample.clone()));
        findings(&script, events)["consensus"].verdict
    };
    assert_eq!(told(10), Verdict::Pass, "the two status requests overlap");
    assert_eq!(told(1), Verdict::Fail);
}

#[test]
fn stale_status_sample_is_not_the_final_commit() {
    let script = Script::default();
    let told = |requested: u64| {
        let mut events = script.events();
        let is_tear_down = |event: &Event| matches!(event, Event::Phase(it) if it.phase == Phase::TearDown);
        let end = events.iter().position(is_tear_down).unwrap();
        let before = events[..end].iter().filter_map(|event| match event {
            Event::Observed(seen) => Some((seen.node.clone(), seen.clone())),
            _ => None,
        });
        let last: BTreeMap<String, Observed> = before.collect();
        let late = last.into_values().map(|mut sample| {
            let later = sample.at.plus(Duration::from_micros(500));
            sample.status_mut().unwrap().groups[0].commit -= 1;
            (sample.at, sample.requested) = (later, Some(later.minus(Duration::from_micros(requested))));
            Event::Observed(sample)
        });
        let late: Vec<Event> = late.collect();
        events.splice(end..end, late);
        findings(&script, events)["consensus"].verdict
    };
    assert_eq!(told(900), Verdict::Pass, "each node's last two status requests overlap");
    assert_eq!(told(100), Verdict::Fail);
}

#[test]
fn consensus_names_dead_node_that_was_not_compared() {
    let script = script();
    let mut events = script.events();
    make_unresponsive(&mut events, "n2", Nanos::from_millis(12_000));
    let how = "signal 9".to_owned();
    let ended = ProcessChange::Ended { how, asked_for: true };
    events.push(build::process(12_000, "n2", 7, ended));
    let found = &findings(&script, events)["consensus"];
    assert_eq!(found.verdict, Verdict::Unknown, "{found:?}");
    let reason = found.reason.as_deref().unwrap();
    assert!(reason.contains("n2 was terminated by the run (signal 9)"), "{reason}");
    assert!(reason.contains("n1 was at"), "{reason}");
}

#[test]
fn node_without_replicas_needs_no_digest() {
    let script = script();
    let mut events = script.events();
    for event in &mut events {
        if let Event::Observed(observed) = event
            && observed.node == "n3"
            && let Some(status) = observed.status_mut()
        {
            status.groups.clear();
        }
    }
    let found = &findings(&script, events)["consensus"];
    assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
}

#[test]
fn backlog_of_leaderless_group_is_unknown() {
    let script = script();
    let mut events = script.events();
    let item = events.iter().rev().find_map(send_ok).unwrap();
    remove_deliveries(&mut events, item);
    groups(&mut events, |_, at, group| {
        group.leader &= at < Nanos::from_millis(13_000)
    });
    assert_eq!(findings(&script, events)["lost-acked"].verdict, Verdict::Unknown);
}

#[test]
fn drain_timeout_may_belong_to_another_system() {
    let script = script();
    let mut events = script.events();
    let ends: Vec<Event> = events
        .iter()
        .filter_map(|event| match event {
            Event::Session(s) if matches!(s.change, SessionChange::Current { .. }) => {
                let mut told = s.clone();
                told.at = Nanos::from_millis(15_000);
                told.change = current(1_000_000, 1);
                Some(Event::Session(told))
            }
            _ => None,
        })
        .collect();
    events.extend(ends);
    not_drained(&mut events);
    assert_eq!(findings(&script, events.clone())["liveness"].verdict, Verdict::Unknown);
    events.push(Event::custom(SystemDrained {
        system: "main".to_owned(),
        at: Nanos::from_millis(15_000),
    }));
    assert_eq!(findings(&script, events)["liveness"].verdict, Verdict::Pass);
}

#[test]
fn duplicates_are_allowed_only_after_reconnect() {
    let script = script();
    let good = script.events();
    let repeat = |connection: u32| {
        let mut events = good.clone();
        let last = last_shown(&mut events, 2, 1);
        for (n, sequence) in (1..).zip([last.sequence - 1, last.sequence]) {
            events.push(Event::Delivered(Delivered {
                at: last.at.plus(Duration::from_millis(n)),
                connection,
                sequence,
                item: None,
                repeated_on_wire: true,
                ..last.clone()
            }));
        }
        // Restore the original items, which this test does not examine.
        for event in &mut events {
            if let Event::Delivered(shown) = event
                && shown.repeated_on_wire
            {
                shown.item = good.iter().find_map(|e| match e {
                    Event::Delivered(s) if (s.user, s.device, s.sequence) == (2, 1, shown.sequence) => s.item,
                    _ => None,
                });
            }
        }
        findings(&script, events)["stream-regress"].verdict
    };
    assert_eq!(repeat(2), Verdict::Pass);
    assert_eq!(repeat(1), Verdict::Fail);
}

#[test]
fn mid_run_reads_are_incremental_and_not_final() {
    let script = script();
    let good = script.events();
    let mut after = 0;
    let mut reads = Vec::new();
    for at_ms in [1500, 2500, 3900] {
        let read = mid_run_read(&good, at_ms, after);
        after = read.items.last().unwrap().position;
        reads.push(read);
    }
    let results_with = |reads: &[ReadBack], complete: bool| {
        let mut events = good.clone();
        each(&mut events, read_mut).for_each(|read| read.complete = complete);
        events.extend(reads.iter().cloned().map(Event::Read));
        findings(&script, events)
    };
    let found = results_with(&reads, true);
    let items: usize = reads.iter().map(|read| read.items.len()).sum();
    assert_eq!(found["stale"].verdict, Verdict::Pass, "{:?}", found["stale"]);
    assert_eq!(found["stale"].assertions, items as u64);
    // An incomplete read may lack items.
    reads[1].items.pop();
    reads[1].complete = false;
    assert_eq!(results_with(&reads, true)["stale"].verdict, Verdict::Pass);
    reads[1].complete = true;
    assert_eq!(results_with(&reads, true)["stale"].verdict, Verdict::Fail);
    // Mid-run reads do not replace the final read.
    let found = results_with(&reads, false);
    assert_eq!(
        found["lost-acked"].verdict,
        Verdict::Unknown,
        "{:?}",
        found["lost-acked"]
    );
    assert_ne!(found["vanished"].verdict, Verdict::Fail);
}

/// Generates arbitrary mutations, because a history file may contain anything.
fn arbitrary_mutations() -> impl Strategy<Value = Vec<(usize, u8, u64)>> {
    proptest::collection::vec((any::<usize>(), any::<u8>(), any::<u64>()), 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn arbitrary_history_never_panics(mutations in arbitrary_mutations()) {
        let script = Script { load_end: Nanos::from_millis(9000), gap: Duration::from_millis(60), ..script() };
        let mut events = script.events();
        apply_mutations(&mut events, &mutations);
        let found = evaluate(script.header(), events.clone(), all());
        prop_assert_eq!(found.len(), all().len());
        let rows = crate::metrics::recovery::tests::rows(script.header(), events);
        prop_assert!(rows.iter().all(|row| row.bound_ms.is_finite()));
    }
}
