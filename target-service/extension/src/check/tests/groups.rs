//! Tests the group membership and privacy checks on a valid history and on mutations of it.

use super::{
    chat_fixture::{ChatFixture, GROUP, LOAD_END, run_checks},
    *,
};
use crate::{
    history::{Answer, ChangeKind, ChatSubject, GroupChange, Notice, QueryResult},
    workload::class,
};

/// Ids of the messages in [`valid_events`].
#[derive(Clone, Copy)]
pub(super) struct MessageIds {
    before: u64,
    first: u64,
    away: u64,
    back: u64,
    direct: u64,
}

/// Users 1, 2 and 3 form a group. User 4 joins and reads it, 3 is removed and added again, and 2 leaves. User 5 is
/// never a member.
fn valid_events() -> (Vec<Event>, MessageIds) {
    let mut chat = ChatFixture::of(5);
    chat.change(ChangeKind::Create, 1, &[2, 3]);
    let before = chat.send_to_group(2);
    chat.read_group(2);
    chat.change(ChangeKind::Join, 4, &[]);
    let first = chat.send_to_group(1);
    chat.read_group(4);
    chat.change(ChangeKind::Remove, 1, &[3]);
    let away = chat.send_to_group(4);
    chat.change(ChangeKind::Add, 2, &[3]);
    let back = chat.send_to_group(3);
    chat.read_group(3);
    chat.change(ChangeKind::Leave, 2, &[]);
    chat.send_to_group(1);
    let direct = chat.send_direct(1, 2);
    let ids = MessageIds {
        before,
        first,
        away,
        back,
        direct,
    };
    (chat.finish(), ids)
}

/// The check that must catch a mutation, and the mutation.
type Mutation = (&'static str, fn(&mut Vec<Event>, MessageIds));

pub(super) const VIOLATIONS: &[Mutation] = &[
    ("own-device-staleness", |events, ids| {
        drop_delivery(events, ids.first, (1, 2))
    }),
    ("cross-user-leak", |events, ids| also_deliver(events, ids.direct, 5)),
    ("membership-leak", |events, ids| also_deliver(events, ids.away, 3)),
    ("history-leak", |events, ids| {
        let read = group_read(events);
        let before = read
            .items
            .iter()
            .find(|it| it.item == Some(ids.before))
            .unwrap()
            .clone();
        if let Answer::Log { items, .. } = &mut query_result_mut(events, 4).answer {
            items.insert(0, before);
        }
    }),
    ("missed-after-join", |events, ids| {
        drop_delivery(events, ids.first, (4, 2))
    }),
    ("outsider-accepted", |events, ids| {
        let read = group_read(events);
        read.items
            .iter_mut()
            .find(|it| it.item == Some(ids.away))
            .unwrap()
            .author = 5;
    }),
];

fn violations_for(name: &str) -> BTreeMap<&'static str, String> {
    let (_, mutate) = VIOLATIONS.iter().find(|(known, _)| *known == name).unwrap();
    violations(mutate)
}

/// Returns the counterexample of each check that fails after `mutate`.
fn violations(mutate: impl FnOnce(&mut Vec<Event>, MessageIds)) -> BTreeMap<&'static str, String> {
    let (mut events, ids) = valid_events();
    mutate(&mut events, ids);
    let found = run_checks(events).into_values();
    let failed = found.filter(|f| f.verdict == Verdict::Fail);
    failed.map(|f| (f.name, f.counterexample.unwrap_or_default())).collect()
}

/// Asserts that `check` failed with a counterexample that contains `expected`.
#[track_caller]
fn assert_reports(violations: &BTreeMap<&'static str, String>, check: &str, expected: &str) {
    assert!(violations[check].contains(expected), "{violations:?}");
}

fn drop_delivery(events: &mut Vec<Event>, item: u64, device: (u64, u32)) {
    events.retain(|e| !matches!(e, Event::Delivered(s) if s.item == Some(item) && (s.user, s.device) == device));
}

/// Appends a copy of a delivery of `item` to the stream of device 1 of `user`.
fn also_deliver(events: &mut Vec<Event>, item: u64, user: u64) {
    let shown = events
        .iter_mut()
        .filter_map(delivered_mut)
        .find(|s| s.item == Some(item))
        .unwrap()
        .clone();
    let next = events.iter().filter_map(|event| match event {
        Event::Delivered(s) if (s.user, s.device) == (user, 1) => Some(s.sequence),
        Event::Notification(n) if (n.user, n.device) == (user, 1) => Some(n.sequence),
        _ => None,
    });
    let sequence = next.max().unwrap_or(0) + 1;
    events.push(Event::Delivered(Delivered {
        at: Nanos::from_millis(LOAD_END - 1),
        session: chat_fixture::session(user, 1),
        user,
        device: 1,
        sequence,
        ..shown
    }));
}

fn group_read(events: &mut [Event]) -> &mut ReadBack {
    let mut reads = events.iter_mut().filter_map(|event| match event {
        Event::Read(read) if read.log == GROUP => Some(read),
        _ => None,
    });
    reads.next().unwrap()
}

fn query_result_mut(events: &mut [Event], user: u64) -> &mut QueryResult {
    let mut told = events.iter_mut().filter_map(|event| event.get_mut::<QueryResult>());
    told.find(|it| it.user == user).unwrap()
}

#[test]
fn valid_history_passes_all_group_checks() {
    let found = run_checks(valid_events().0);
    for finding in found.values() {
        assert!(
            finding.verdict != Verdict::Fail && finding.verdict != Verdict::Unknown,
            "{finding:?}"
        );
    }
    for (name, _) in VIOLATIONS {
        assert_eq!(found[name].verdict, Verdict::Pass, "{name}");
    }
    // Users 4 and 3 joined later and read the group. User 2 also read it, but was a founding member.
    assert_eq!(found["history-leak"].assertions, 2);
    // Three founding members, user 4, and user 3 again, with two devices each.
    assert_eq!(found["missed-after-join"].assertions, 10);
    // Five messages, five membership changes, and the five responses to those changes.
    assert_eq!(found["outsider-accepted"].assertions, 15);
}

#[test]
fn group_checks_are_not_exercised_without_groups() {
    let mut chat = ChatFixture::of(2);
    chat.send_direct(1, 2);
    let found = run_checks(chat.base.events);
    assert_eq!(found["cross-user-leak"].verdict, Verdict::Pass);
    for (name, _) in &VIOLATIONS[2..] {
        assert_eq!(found[name].verdict, Verdict::NotExercised, "{name}");
        assert!(found[name].reason.is_some());
    }
}

#[test]
fn incomplete_group_read_is_inconclusive() {
    let (mut events, _) = valid_events();
    group_read(&mut events).complete = false;
    let found = run_checks(events);
    for name in ["membership-leak", "history-leak", "lost-acked"] {
        assert_eq!(found[name].verdict, Verdict::Unknown, "{name}");
    }
    // The responses still report the member count.
    assert_eq!(found["outsider-accepted"].verdict, Verdict::Pass);
}

#[test]
fn detects_leaked_direct_message() {
    let violations = violations_for("cross-user-leak");
    assert_reports(&violations, "cross-user-leak", "user 5 is not a participant");
    assert_eq!(violations.len(), 1, "{violations:?}");
}

#[test]
fn detects_group_message_leaked_to_non_member() {
    let violations = violations(|events, ids| also_deliver(events, ids.back, 5));
    assert_eq!(
        violations.keys().collect::<Vec<_>>(),
        [&"cross-user-leak"],
        "{violations:?}"
    );
}

#[test]
fn detects_notification_leaked_to_non_member() {
    let violations = violations(|events, _| {
        let noticed = events.iter().find_map(|event| match event {
            Event::Notification(noticed) if noticed.user == 2 => Some(noticed.clone()),
            _ => None,
        });
        let noticed = noticed.unwrap();
        events.push(Event::Notification(firedrill_core::history::Notification {
            user: 5,
            session: chat_fixture::session(5, 1),
            ..noticed
        }));
    });
    assert_reports(&violations, "cross-user-leak", "never a participant");
}

#[test]
fn detects_delivery_to_removed_member() {
    let violations = violations_for("membership-leak");
    assert_reports(&violations, "membership-leak", "from 1 to 5 and from 7 on");
    assert!(!violations.contains_key("cross-user-leak"));
}

#[test]
fn detects_notification_after_leaving() {
    let told = |position: u64| {
        violations(move |events, _| {
            let noticed = events.iter_mut().find_map(|event| match event {
                Event::Notification(noticed) if noticed.user == 2 => Some(noticed),
                _ => None,
            });
            let log = GROUP.to_owned();
            let change = GroupChange {
                position,
                kind: ChangeKind::Join,
                actor: 4,
                client_id: 0,
                users: vec![4],
            };
            noticed.unwrap().notice = Notice::Change { log, change }.into();
        })
    };
    assert!(told(12)["membership-leak"].contains("was notified"));
    assert!(told(8).is_empty(), "a current member may be notified");
}

#[test]
fn detects_read_by_removed_member() {
    let violations = violations(|events, _| {
        // User 3 reads the group while removed.
        let told = query_result_mut(events, 3);
        let Answer::Log {
            last_position,
            items,
            changes,
            ..
        } = &mut told.answer
        else {
            return;
        };
        *last_position = 6;
        items.retain(|it| it.position <= 6);
        changes.retain(|it| it.position <= 6);
    });
    assert_reports(&violations, "membership-leak", "user 3 read c:900");
}

#[test]
fn detects_read_of_messages_before_join() {
    let violations = violations_for("history-leak");
    assert_reports(&violations, "history-leak", "from position 2 on");
    assert_eq!(violations.len(), 1, "{violations:?}");
}

#[test]
fn detects_missed_first_message_after_join() {
    let violations = violations_for("missed-after-join");
    assert_reports(&violations, "missed-after-join", "lost from the middle");
    assert!(
        violations.contains_key("lost-acked"),
        "a missed group message is also a lost write"
    );
}

#[test]
fn own_device_staleness_ignores_sending_device() {
    let other = violations_for("own-device-staleness");
    assert_reports(&other, "own-device-staleness", "device 2 of user 1");
    let own = violations(|events, ids| drop_delivery(events, ids.first, (1, 1)));
    assert!(!own.contains_key("own-device-staleness"), "{own:?}");
    // The last message to user 1 may still be pending while a node reports a backlog.
    let (mut events, _) = valid_events();
    let last = events
        .iter_mut()
        .filter_map(delivered_mut)
        .filter(|s| s.user == 1 && s.device == 2)
        .map(|s| s.at)
        .max();
    events.retain(|e| !matches!(e, Event::Delivered(s) if s.user == 1 && s.device == 2 && Some(s.at) == last));
    set_backlog(&mut events, 3);
    assert_eq!(run_checks(events)["own-device-staleness"].verdict, Verdict::Unknown);
}

#[test]
fn later_missing_message_is_only_lost_acked() {
    let violations = violations(|events, ids| {
        events.retain(|e| !matches!(e, Event::Delivered(s) if s.item == Some(ids.away) && s.user == 4));
    });
    assert!(violations.contains_key("lost-acked"), "{violations:?}");
    assert!(!violations.contains_key("missed-after-join"), "{violations:?}");
}

#[test]
fn pending_first_message_is_inconclusive() {
    let (mut events, ids) = valid_events();
    // Remove the first message after user 3 rejoined, and all later ones.
    let from = events
        .iter_mut()
        .filter_map(delivered_mut)
        .find(|s| s.item == Some(ids.back))
        .unwrap()
        .at;
    events.retain(|e| !matches!(e, Event::Delivered(s) if s.user == 3 && s.at >= from));
    set_backlog(&mut events, 3);
    assert_eq!(
        run_checks(events.clone())["missed-after-join"].verdict,
        Verdict::Unknown
    );
    set_backlog(&mut events, 0);
    assert_eq!(run_checks(events)["missed-after-join"].verdict, Verdict::Fail);
}

#[test]
fn detects_message_from_non_member() {
    let violations = violations_for("outsider-accepted");
    assert_reports(&violations, "outsider-accepted", "group membership: never");
}

#[test]
fn detects_more_than_200_members() {
    let crowd = |last: u64| {
        let mut chat = ChatFixture::of(2);
        chat.change(ChangeKind::Create, 1, &(2..=last).collect::<Vec<_>>());
        chat.send_to_group(1);
        run_checks(chat.finish())["outsider-accepted"].clone()
    };
    assert_eq!(crowd(200).verdict, Verdict::Pass);
    let found = crowd(201);
    assert_eq!(
        (found.verdict, found.violated),
        (Verdict::Fail, 2),
        "once in the log and once in the response"
    );
    assert!(found.counterexample.unwrap().contains("201 members"));
}

#[test]
fn detects_lost_membership_change() {
    let lost = violations(|events, _| {
        group_read(events)
            .changes
            .retain(|change| change.get::<GroupChange>().unwrap().kind != ChangeKind::Join);
    });
    // The acknowledged position is now empty.
    assert_reports(&lost, "lost-acked", "joined (c:900)");
    // A no-op change reports the log's last position, which belongs to another entry.
    let mut chat = ChatFixture::of(2);
    chat.change(ChangeKind::Create, 1, &[2]);
    chat.send_to_group(1);
    let subject = Subject::custom(ChatSubject::Change {
        log: GROUP.to_owned(),
        change: ChangeKind::Join,
        actor: 2,
        users: Vec::new(),
        client_id: 77,
        position: Some(2),
        members: Some(2),
    });
    let no_op = chat.operation(class::GROUP, 2, subject);
    chat.events.push(Event::Op(no_op));
    assert_eq!(run_checks(chat.finish())["lost-acked"].verdict, Verdict::Pass);
}
