//! Tests that the chat payloads keep their format and survive a round trip.

use firedrill_core::{
    base::Nanos,
    history::{Custom, CustomChange, CustomNotice, Event, ReadItem, Subject, is_application_error},
};
use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::*;

fn short_text() -> impl Strategy<Value = String> {
    // Includes characters that JSON must escape, among them newlines.
    let letters = vec!['\n', '"', '\\', 'é', '\u{0}', 'a', 'b', ' '];
    proptest::collection::vec(proptest::sample::select(letters), 0..12).prop_map(String::from_iter)
}

fn few<S: Strategy>(element: S) -> impl Strategy<Value = Vec<S::Value>> {
    proptest::collection::vec(element, 0..3)
}

fn nanos() -> impl Strategy<Value = Nanos> {
    any::<u64>().prop_map(Nanos)
}

fn subject() -> impl Strategy<Value = ChatSubject> {
    prop_oneof![
        (short_text(), any::<Option<u64>>(), any::<Option<bool>>())
            .prop_map(|(phone, user, created)| ChatSubject::Account { phone, user, created }),
        (short_text(), any::<[u64; 3]>(), proptest::option::of(marks())).prop_map(
            |(log, [user, delivered, read], marks)| {
                ChatSubject::Receipt {
                    log,
                    user,
                    delivered,
                    read,
                    marks,
                }
            }
        ),
        (
            short_text(),
            change_kind(),
            any::<[u64; 2]>(),
            few(any::<u64>()),
            any::<(Option<u64>, Option<u64>)>()
        )
            .prop_map(
                |(log, change, [actor, client_id], users, (position, members))| ChatSubject::Change {
                    log,
                    change,
                    actor,
                    users,
                    client_id,
                    position,
                    members
                }
            ),
        (any::<u64>(), few(short_text()), any::<Option<u64>>()).prop_map(|(user, phones, added)| ChatSubject::Import {
            user,
            phones,
            added
        }),
    ]
}

fn change_kind() -> impl Strategy<Value = ChangeKind> {
    proptest::sample::select(vec![
        ChangeKind::Create,
        ChangeKind::Add,
        ChangeKind::Join,
        ChangeKind::Leave,
        ChangeKind::Remove,
    ])
}

fn group_change() -> impl Strategy<Value = GroupChange> {
    (any::<[u64; 3]>(), change_kind(), few(any::<u64>())).prop_map(|([position, actor, client_id], kind, users)| {
        GroupChange {
            position,
            kind,
            actor,
            client_id,
            users,
        }
    })
}

fn read_item() -> impl Strategy<Value = ReadItem> {
    any::<(u64, u64, Option<u64>, u64)>().prop_map(|(position, author, item, hash)| ReadItem {
        position,
        author,
        item,
        hash,
    })
}

fn contact() -> impl Strategy<Value = Contact> {
    (short_text(), any::<(u64, bool, bool)>()).prop_map(|(phone, (user, imported, matched))| Contact {
        phone,
        user,
        imported,
        matched,
    })
}

fn notice() -> impl Strategy<Value = Notice> {
    prop_oneof![
        (short_text(), group_change()).prop_map(|(log, change)| Notice::Change { log, change }),
        (short_text(), any::<[u64; 4]>()).prop_map(|(log, [user, delivered, read, unread])| Notice::Receipt {
            log,
            user,
            delivered,
            read,
            unread
        }),
        contact().prop_map(|contact| Notice::Contact { contact }),
        Just(Notice::Other),
    ]
}

fn marks() -> impl Strategy<Value = Marks> {
    any::<[u64; 3]>().prop_map(|[delivered, read, unread]| Marks {
        delivered,
        read,
        unread,
    })
}

fn thread() -> impl Strategy<Value = Thread> {
    (short_text(), any::<(bool, [u64; 3])>(), marks()).prop_map(
        |(log, (group, [last_position, joined, left]), marks)| Thread {
            log,
            group,
            last_position,
            marks,
            joined,
            left,
        },
    )
}

fn query_result() -> impl Strategy<Value = Event> {
    let threads = (any::<(bool, bool)>(), few(thread())).prop_map(|((current, more), threads)| Answer::Threads {
        current,
        more,
        threads,
    });
    let online = any::<(u32, bool, u64)>().prop_map(|(device, online, pending)| OnlineStatus {
        device,
        online,
        pending,
    });
    let presence = (any::<u64>(), few(online)).prop_map(|(user, devices)| Answer::Presence { user, devices });
    let log = (short_text(), any::<u64>(), few(read_item()), few(group_change())).prop_map(
        |(log, last_position, items, changes)| Answer::Log {
            log,
            last_position,
            items,
            changes,
        },
    );
    let contacts = few(contact()).prop_map(|contacts| Answer::Contacts { contacts });
    let answer = prop_oneof![log, contacts, threads, presence];
    (nanos(), nanos(), short_text(), any::<(u64, u64, u32)>(), answer).prop_map(
        |(began, ended, system, (session, user, device), answer)| {
            Event::custom(QueryResult {
                began,
                ended,
                system,
                session,
                user,
                device,
                answer,
            })
        },
    )
}

fn round_trip<T: Serialize + DeserializeOwned>(value: &T) -> T {
    serde_json::from_str(&serde_json::to_string(value).expect("serializable")).expect("readable")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn payloads_round_trip(subject in subject(), notice in notice(), change in group_change(), query in query_result()) {
        let subject = Subject::custom(subject);
        prop_assert_eq!(round_trip(&subject), subject);
        let notice: Custom<dyn CustomNotice> = notice.into();
        prop_assert_eq!(round_trip(&notice), notice);
        let change: Custom<dyn CustomChange> = change.into();
        prop_assert_eq!(round_trip(&change), change);
        prop_assert_eq!(round_trip(&query), query);
    }
}

#[test]
fn events_keep_their_version_1_format() {
    for line in [
        r#"{"type":"discovery","at":1,"system":"main","answers":2}"#,
        r#"{"type":"gateway","requested":1,"at":2,"system":"main","gateway":"gw-1","stats":null}"#,
        r#"{"type":"status_page","requested":1,"at":2,"system":"main","report":{"health":"all_clear","sessions_before":3}}"#,
        r#"{"type":"query","began":1,"ended":2,"system":"main","session":3,"user":4,"device":5,
            "answer":{"kind":"presence","user":6,"devices":[{"device":1,"online":true,"pending":0}]}}"#,
        r#"{"type":"notification","at":1,"system":"main","session":2,"user":3,"device":4,"connection":5,"incarnation":6,
            "sequence":7,"notice":{"kind":"other"}}"#,
        r#"{"type":"read","began":1,"ended":2,"system":"main","log":"c:1","complete":true,"items":[],
            "changes":[{"position":1,"kind":"create","actor":2,"client_id":3,"users":[2]}]}"#,
    ] {
        let event: Event = serde_json::from_str(line).expect(line);
        let expected: Value = serde_json::from_str(line).expect(line);
        assert_eq!(serde_json::to_value(&event).expect(line), expected);
    }
}

#[test]
fn unanswered_status_page_is_not_all_clear() {
    let all_clear = |health: Option<PageHealth>| {
        firedrill_core::history::CustomEvent::all_clear(&StatusPageSample {
            requested: Nanos(1),
            at: Nanos(2),
            system: "main".to_owned(),
            report: health.map(|health| StatusPageReport {
                health,
                sessions: None,
                sessions_before: 0,
                backlog: None,
                reasons: Vec::new(),
            }),
        })
    };
    assert_eq!(all_clear(Some(PageHealth::AllClear)), Some(true));
    assert_eq!(all_clear(Some(PageHealth::Degraded)), Some(false));
    assert_eq!(all_clear(None), Some(false));
}

#[test]
fn rejections_are_application_errors() {
    assert!(is_application_error(Some("NOT_MEMBER")));
    assert!(!is_application_error(Some("NOT_LEADER")));
}
