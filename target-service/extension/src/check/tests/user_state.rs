//! Tests the checks of conversation lists, marks and presence on a valid history and on mutations of it.

use super::{
    chat_fixture::{ChatFixture, LOAD_END, run_checks},
    *,
};
use crate::{
    history::{Answer, ChatSubject, Marks, Notice, OnlineStatus, QueryResult, Thread},
    workload::class,
};

const DIRECT_LOG: &str = "c:102";
const OTHER_LOG: &str = "c:103";
/// When the second device of user 3 is paused and resumed, in milliseconds.
const PAUSED: (u64, u64) = (20_000, 40_000);

fn thread(log: &str, read: u64, unread: u64) -> Thread {
    Thread {
        log: log.to_owned(),
        group: false,
        last_position: 1,
        marks: Marks {
            delivered: 1,
            read,
            unread,
        },
        joined: 0,
        left: 0,
    }
}

fn list(threads: Vec<Thread>) -> Answer {
    Answer::Threads {
        current: true,
        more: false,
        threads,
    }
}

fn list_threads(chat: &mut ChatFixture, user: u64, threads: Vec<Thread>) {
    let began = chat.tick();
    chat.record_query(user, began, list(threads));
}

/// Records that `user` marks the conversation as read and that both participants are notified.
fn mark_read(chat: &mut ChatFixture, user: u64, requested: u64) {
    let marks = Marks {
        delivered: 1,
        read: 1,
        unread: 0,
    };
    let subject = Subject::custom(ChatSubject::Receipt {
        log: DIRECT_LOG.to_owned(),
        user,
        delivered: requested,
        read: requested,
        marks: Some(marks),
    });
    let operation = chat.operation(class::RECEIPT, user, subject);
    chat.events.push(Event::Op(operation));
    let receipt = Notice::Receipt {
        log: DIRECT_LOG.to_owned(),
        user,
        delivered: 1,
        read: 1,
        unread: 0,
    };
    chat.notice(&BTreeSet::from([1, 2]), &receipt);
}

/// User 1 writes to user 2, who reads the message, and to user 3, whose second device is paused for a while.
fn valid_events() -> Vec<Event> {
    let mut chat = ChatFixture::of(3);
    let message = chat.send_direct(1, 2);
    list_threads(&mut chat, 2, vec![thread(DIRECT_LOG, 0, 1)]);
    mark_read(&mut chat, 2, 1);
    // The client sends a position beyond the end, and the service clamps it.
    mark_read(&mut chat, 2, 1000);
    list_threads(&mut chat, 2, vec![thread(DIRECT_LOG, 1, 0)]);
    for _ in 0..2 {
        let began = chat.tick();
        let found = chat.events.iter().find_map(|event| match event {
            Event::Read(read) if read.log == DIRECT_LOG => Some(read.items.clone()),
            _ => None,
        });
        let answer = Answer::Log {
            log: DIRECT_LOG.to_owned(),
            last_position: 1,
            items: found.unwrap_or_default(),
            changes: Vec::new(),
        };
        chat.record_query(2, began, answer);
    }
    assert!(message > 0);
    chat.send_direct(1, 3);
    chat.change_session((3, 2), PAUSED.0, SessionChange::Paused);
    chat.change_session((3, 2), PAUSED.1, SessionChange::Resumed);
    for (ms, second) in [
        (PAUSED.0 + 5000, true),
        (PAUSED.0 + 14_000, false),
        (PAUSED.1 + 10, true),
    ] {
        let online = |device, online| OnlineStatus {
            device,
            online,
            pending: 0,
        };
        let devices = vec![online(1, true), online(2, second)];
        chat.record_query(1, Nanos::from_millis(ms), Answer::Presence { user: 3, devices });
    }
    let end = Nanos::from_millis(LOAD_END + 50);
    chat.record_query(3, end, list(vec![thread(OTHER_LOG, 0, 1)]));
    chat.finish()
}

fn told(events: &mut [Event], wanted: fn(&Answer) -> bool, nth: usize) -> &mut QueryResult {
    let mut told = events
        .iter_mut()
        .filter_map(|event| event.get_mut::<QueryResult>().filter(|it| wanted(&it.answer)));
    told.nth(nth).unwrap()
}

fn lists(events: &mut [Event], nth: usize) -> &mut Vec<Thread> {
    match &mut told(events, |it| matches!(it, Answer::Threads { .. }), nth).answer {
        Answer::Threads { threads, .. } => threads,
        _ => unreachable!("the filter matched this variant"),
    }
}

fn last_receipt(events: &mut [Event]) -> (&mut u64, &mut u64) {
    let mut receipts = events.iter_mut().rev().filter_map(|event| match event {
        Event::Notification(notification) => match notification.notice.get_mut() {
            Some(Notice::Receipt { delivered, read, .. }) => Some((delivered, read)),
            _ => None,
        },
        _ => None,
    });
    receipts.next().unwrap()
}

pub(super) const VIOLATIONS: &[Mutation] = &[
    ("unread-count", |events| lists(events, 0)[0].marks.unread = 0),
    // After the drain, the list lacks a message addressed to the user.
    ("unread-count", |events| lists(events, 2).clear()),
    // A receipt for a position that does not exist.
    ("early-receipt", |events| *last_receipt(events).0 = 5),
    // A read receipt that the user never sent.
    ("early-receipt", |events| {
        events.retain(|event| !matches!(event, Event::Op(op) if op.class == class::RECEIPT));
    }),
    // A receipt before the message was sent.
    ("early-receipt", |events| {
        let sent = Nanos::from_millis(50_000);
        let message = events
            .iter_mut()
            .filter_map(op_mut)
            .find(|op| op.class == Class::Send)
            .unwrap();
        (message.intended, message.sent, message.done) = (sent, sent, sent.plus(Duration::from_millis(2)));
    }),
    ("receipt-regress", |events| *last_receipt(events).1 = 0),
    ("receipt-regress", |events| {
        let marks = &mut lists(events, 1)[0].marks;
        (marks.read, marks.unread) = (0, 1);
    }),
    ("ghost-online", |events| {
        let requested = told(events, |it| matches!(it, Answer::Presence { .. }), 1);
        if let Answer::Presence { devices, .. } = &mut requested.answer {
            devices[1].online = true;
        }
    }),
    ("shrinking-history", |events| {
        let looked = told(events, |it| matches!(it, Answer::Log { .. }), 1);
        if let Answer::Log { items, .. } = &mut looked.answer {
            items.clear();
        }
    }),
    ("shrinking-history", |events| lists(events, 1).clear()),
];

#[test]
fn valid_history_passes_list_mark_and_presence_checks() {
    let found = run_checks(valid_events());
    for finding in found.values() {
        assert!(
            finding.verdict != Verdict::Fail && finding.verdict != Verdict::Unknown,
            "{finding:?}"
        );
    }
    for (name, _) in VIOLATIONS {
        assert_eq!(found[name].verdict, Verdict::Pass, "{name}");
    }
    // Three lists of one conversation each, plus the completeness of user 3's last list.
    assert_eq!(found["unread-count"].assertions, 4);
    assert_eq!(
        found["ghost-online"].assertions, 1,
        "a device that was just paused may still be reported online"
    );
}

#[test]
fn every_violation_has_a_counterexample() {
    let missed: Vec<String> = (0..)
        .zip(VIOLATIONS)
        .filter_map(|(number, (name, mutate))| {
            let mut events = valid_events();
            mutate(&mut events);
            let found = run_checks(events);
            let told = found[name].counterexample.as_deref().is_some_and(|it| it.len() > 20);
            (found[name].verdict != Verdict::Fail || !told)
                .then(|| format!("{number} is for {name}: {:?}", found[name]))
        })
        .collect();
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn stored_marks_must_cover_the_announced_ones() {
    let verdict = |members: Vec<(u64, Marks)>| {
        let mut chat = ChatFixture::of(2);
        chat.send_direct(1, 2);
        mark_read(&mut chat, 2, 1);
        let log = DIRECT_LOG.to_owned();
        chat.record_query(
            0,
            Nanos::from_millis(LOAD_END + 50),
            Answer::StoredMarks { log, members },
        );
        run_checks(chat.finish())["receipt-regress"].verdict
    };
    let marks = |read| thread(DIRECT_LOG, read, 0).marks;
    assert_eq!(verdict(vec![(2, marks(1))]), Verdict::Pass);
    assert_eq!(verdict(vec![(2, marks(0))]), Verdict::Fail);
    assert_eq!(verdict(vec![(1, marks(1))]), Verdict::Fail);
}

#[test]
fn non_current_list_may_be_stale_but_must_be_consistent() {
    let mut events = valid_events();
    let told = told(&mut events, |it| matches!(it, Answer::Threads { .. }), 1);
    told.answer = Answer::Threads {
        current: false,
        more: false,
        threads: vec![thread(DIRECT_LOG, 0, 1)],
    };
    let found = run_checks(events.clone());
    for name in ["unread-count", "receipt-regress", "shrinking-history"] {
        assert_eq!(found[name].verdict, Verdict::Pass, "{name}");
    }
    lists(&mut events, 1)[0].marks.unread = 7;
    assert_eq!(run_checks(events)["unread-count"].verdict, Verdict::Fail);
}

#[test]
fn not_exercised_without_queries() {
    let mut chat = ChatFixture::of(2);
    chat.send_direct(1, 2);
    let found = run_checks(chat.base.events);
    for (name, _) in VIOLATIONS {
        assert_eq!(found[name].verdict, Verdict::NotExercised, "{name}");
        assert!(found[name].reason.is_some());
    }
}
