//! Tests that the chat payloads keep their format and survive a round trip.

use firedrill_core::{
    base::Nanos,
    history::{Custom, CustomNotice, Event, Subject, is_application_error},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::*;

#[track_caller]
fn assert_round_trips<T: Serialize + DeserializeOwned>(value: &Value) {
    let parsed: T = serde_json::from_str(&value.to_string()).unwrap();
    assert_eq!(&serde_json::to_value(parsed).unwrap(), value);
}

#[test]
fn subjects_notices_and_answers_keep_their_format() {
    let marks = json!({"delivered": u64::MAX, "read": 2, "unread": 3});
    let change = json!({"position": 1, "kind": "join", "actor": 2, "client_id": 3, "users": [2]});
    let contact = json!({"phone": "+1\n", "user": 1, "imported": true, "matched": false});
    let thread = json!({"log": "c:1", "group": true, "last_position": 1, "marks": marks, "joined": 1, "left": 2});
    for subject in [
        json!({"kind": "account", "phone": "+1", "user": 1, "created": null}),
        json!({"kind": "import", "user": 1, "phones": ["+2"], "added": 1}),
        json!({"kind": "receipt", "log": "c:1", "user": 1, "delivered": 2, "read": 2, "marks": marks}),
        json!({"kind": "change", "log": "c:1", "change": "add", "actor": 1, "users": [2], "client_id": 3,
        "position": 4, "members": 5}),
    ] {
        assert_round_trips::<Subject>(&subject);
    }
    for notice in [
        json!({"kind": "change", "log": "c:1", "change": change}),
        json!({"kind": "receipt", "log": "c:1", "user": 1, "delivered": 2, "read": 2, "unread": 0}),
        json!({"kind": "contact", "contact": contact}),
    ] {
        assert_round_trips::<Custom<dyn CustomNotice>>(&notice);
    }
    for answer in [
        json!({"kind": "log", "log": "c:1", "last_position": 1, "items": [], "changes": [change]}),
        json!({"kind": "contacts", "contacts": [contact]}),
        json!({"kind": "threads", "current": true, "more": false, "threads": [thread]}),
        json!({"kind": "stored_marks", "log": "c:1", "members": [[1, marks]]}),
    ] {
        let query = json!({"type": "query", "began": 1, "ended": 2, "system": "main", "session": 3, "user": 4,
            "device": 5, "answer": answer});
        assert_round_trips::<Event>(&query);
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
        assert_round_trips::<Event>(&serde_json::from_str(line).unwrap());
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
