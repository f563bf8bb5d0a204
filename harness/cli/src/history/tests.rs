//! Tests which events each filter selects.

use std::assert_matches;

use clap::Parser;
use firedrill_core::history::Event;
use serde_json::{Value, json};

use super::filter::{Filter, Options};

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    options: Options,
}

fn options(words: &str) -> Options {
    Command::parse_from(["history"].into_iter().chain(words.split_whitespace())).options
}

/// Returns named events. Each has the fields of every type, at 1 s, unless it overrides them.
fn events() -> Vec<(&'static str, Event)> {
    let write = |item: u64, log: &str| {
        json!({"kind": "item", "item": item, "log": log, "author": 1, "recipients": [],
            "client_id": 1, "hash": 1})
    };
    let entries = [Some(16), Some(17), None].map(|item| json!({"position": 1, "author": 1, "item": item, "hash": 1}));
    let receipt = json!({"kind": "receipt", "log": "c:1", "user": 1, "delivered": 1, "read": 1, "unread": 0});
    let page = json!({"kind": "log", "log": "c:1", "last_position": 3, "items": entries, "changes": []});
    let fault = |target: &str| {
        json!({"type": "fault", "id": "1", "targets": ["n3", target],
            "change": {"change": "requested"}})
    };
    let migration = |change: Value| json!({"type": "migration", "id": "1", "change": change});
    let moved = json!({"change": "moved", "number": 1, "group": "shard:0", "from": "n3", "to": "n1", "phase": "done"});
    let mut installed = fault("n3");
    installed["at"] = json!(7_000_000_000u64);
    installed["change"] = json!({"change": "installed", "effective": 6_000_000_000u64, "evidence": ""});
    let named = [
        (
            "timeout",
            json!({"type": "op", "node": "n1", "subject": write(17, "c:1"), "done": 3_000_000_000u64}),
        ),
        (
            "retry",
            json!({"type": "op", "node": "n2", "answered_by": "n1", "subject": write(17, "c:1")}),
        ),
        (
            "other-write",
            json!({"type": "op", "node": "n11", "subject": write(170, "c:12")}),
        ),
        ("receipt", json!({"type": "op", "subject": receipt})),
        ("notice", json!({"type": "notification", "notice": receipt})),
        ("late-ack", json!({"type": "late_ack", "item": 17})),
        (
            "delivery",
            json!({"type": "delivered", "log": "c:1", "item": 17, "at": 4_344_600_000u64}),
        ),
        ("read", json!({"type": "read", "log": "c:1", "items": entries})),
        ("empty-read", json!({"type": "read", "log": "c:1", "items": []})),
        ("query", json!({"type": "query", "answer": page})),
        ("status", json!({"type": "observed", "node": "n1"})),
        ("health", json!({"type": "health_check", "node": "n1"})),
        (
            "start",
            json!({"type": "process", "node": "n1", "change": {"change": "started"}}),
        ),
        (
            "frozen",
            json!({"type": "node_unreachable", "node": "n1", "fault": "1", "why": "frozen", "expires": 1}),
        ),
        (
            "gateway",
            json!({"type": "gateway", "gateway": "gw-1", "requested": 1_000_000_000}),
        ),
        ("kill", fault("n1")),
        ("cut-out", fault("n1->n2/peer")),
        ("cut-in", fault("clients:all->n1/client")),
        ("other-cut", fault("n11->n21/peer")),
        ("installed", installed),
        ("move", migration(moved)),
        (
            "join",
            migration(json!({"change": "membership", "node": "n1", "member": true})),
        ),
        ("phase", json!({"type": "phase", "phase": "steady"})),
        ("session", json!({"type": "session", "change": {"change": "paused"}})),
        ("note", json!({"type": "harness", "kind": "note", "text": ""})),
        (
            "host",
            json!({"type": "host", "processors": 1, "steal": 0.0, "own_disk_bytes": 0}),
        ),
    ];
    let mut common = json!({"system": "main", "class": "send", "shard": "", "outcome": "ok", "last": true,
        "complete": true, "kind": "kill", "effects": {"scope": "system"}});
    for field in "at intended sent done began ended since from".split(' ') {
        common[field] = json!(1_000_000_000);
    }
    for field in "id attempt session user device connection incarnation sequence position author hash pid".split(' ') {
        common[field] = json!(1);
    }
    let complete = |(name, own): (&'static str, Value)| {
        let mut fields = common.as_object().unwrap().clone();
        fields.extend(own.as_object().unwrap().clone());
        (name, serde_json::from_value(fields.into()).expect(name))
    };
    named.into_iter().map(complete).collect()
}

/// Returns the names of the selected events, and the messages.
fn select(words: &str) -> (String, Vec<String>) {
    let options = options(words);
    let mut filter = Filter::new(&options).unwrap();
    let selected = |(name, event)| filter.apply(&event).map(|_| name);
    let names: Vec<&str> = events().into_iter().filter_map(selected).collect();
    (names.join(" "), filter.misses())
}

#[test]
fn filters_select_every_related_event_and_no_other() {
    for (words, expected) in [
        ("--item 17", "timeout retry late-ack delivery read query"),
        ("--item 16 --item 170", "other-write read query"),
        (
            "--key c:1",
            "timeout retry receipt notice delivery read empty-read query",
        ),
        ("--key s:ids", "late-ack"),
        (
            "--node n1",
            "timeout retry status health start frozen kill cut-out cut-in move join",
        ),
        ("--node n11 --node gw-1", "other-write gateway other-cut"),
        ("--node n2 --item 17", "retry"),
        ("--key c:1 --type read --type query", "read empty-read query"),
        ("--from 2s --to 2500ms", "timeout"),
        ("--from 4.345s --to 4.345s", "delivery"),
        ("--from 4.346s", "installed"),
        ("--from 5s --to 6s", "installed"),
        ("--to 4.344s --item 17", "timeout retry late-ack read query"),
    ] {
        assert_eq!(select(words), (expected.to_owned(), Vec::new()), "{words}");
    }
    assert!(Filter::new(&options("--from 2s --to 1s")).is_err());
}

#[test]
fn type_filter_uses_the_printed_type() {
    for (name, event) in events() {
        let printed = serde_json::to_value(&event).unwrap();
        let options = options(&format!("--type {}", printed["type"].as_str().unwrap()));
        assert_eq!(Filter::new(&options).unwrap().apply(&event), Some(event), "{name}");
    }
}

#[test]
fn reads_are_narrowed_to_the_wanted_items() {
    let options = options("--item 17");
    let mut filter = Filter::new(&options).unwrap();
    for (name, list) in [("read", "/items"), ("query", "/answer/items")] {
        let (_, event) = events().into_iter().find(|it| it.0 == name).unwrap();
        let printed = serde_json::to_value(filter.apply(&event)).unwrap();
        let expected = json!([{"position": 1, "author": 1, "item": 17, "hash": 1}]);
        assert_eq!(printed.pointer(list), Some(&expected), "{name}");
    }
}

#[test]
fn filters_that_match_nothing_are_reported() {
    for (words, expected) in [
        ("--node n1 --node n9", "`--node n9`"),
        ("--key 12 --type op", "`--key 12`"),
        ("--item 1", "`--item 1`"),
        ("--type ops", "`--type ops`"),
        ("--from 1m --item 17", "the history ends at 7s"),
        ("--node gw-1 --item 17", "no event matches all"),
    ] {
        let (_, misses) = select(words);
        assert_matches!(&misses[..], [miss] if miss.contains(expected),
            "{words}: {misses:?}");
    }
}
