//! Fuzzes the parsers with few enough seeded mutants to run with every test. `fuzz/README.md` explains how to read a
//! failure.

#[path = "../../../../fuzz/mutate.rs"]
mod mutate;

use std::{collections::BTreeMap, path::Path};

use firedrill::{
    base::Nanos,
    history::{
        Class, Delivered, Event, FORMAT, FaultChange, FaultEvent, GroupStatus, Header, MigrationChange, MigrationEnd,
        MigrationEvent, Move, MovePhase, NodeStatus, Observed, Operation, Outcome, Phase, PhaseEvent, Placement,
        ProcessChange, ProcessEvent, ProgressCounts, ReadBack, ReadItem, SessionChange, SessionEvent, ShardHandoff,
        Subject, fuzz_read,
    },
    scenario::fuzz_load,
};
use firedrill_chat::history::{
    Answer, ChatSubject, Contact, DiscoverySample, GatewaySample, GatewayStats, PageHealth, QueryResult,
    StatusPageReport, StatusPageSample,
};
use firedrill_chat::workload::class;

#[test]
fn scenario() {
    // The bundled scenarios are the corpus, so it never goes stale.
    let all = mutate::files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios"));
    let files: Vec<Vec<u8>> = all
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|extension| extension == "yaml"))
        .map(|(_, bytes)| bytes)
        .collect();
    mutate::smoke("scenario", &files, fuzz_load);
}

#[test]
fn history() {
    let lines = lines();
    let compressed = zstd::stream::encode_all(lines.as_slice(), 1).expect("writing to memory cannot fail");
    mutate::assert_corpus_current("history", &[("all.jsonl", lines)]);
    let mut corpus: Vec<Vec<u8>> = mutate::files(&mutate::corpus_of("history"))
        .into_iter()
        .map(|(_, bytes)| bytes)
        .collect();
    // Not committed, because zstd output can differ between versions.
    corpus.push(compressed);
    mutate::smoke("history", &corpus, fuzz_read);
}

/// Returns a serialized history with one event of each type.
fn lines() -> Vec<u8> {
    let header = Header {
        format: FORMAT.to_owned(),
        plan: serde_json::json!({
            "scenario": "corpus", "seed": 7, "backend": "process",
            "systems": [{"name": "main", "kind": {"messaging": {}}}],
            "steady": {"require": ["send.success >= 99.9%", "send.p99 < 50ms"]},
            "expect": {"recovery": ["send.steady < 5s"], "promises": "all"},
        }),
        started: "2030-01-01T00:00:00Z".to_owned(),
        versions: BTreeMap::from([("firedrill".to_owned(), "0.1.0".to_owned())]),
        registered_checks: Vec::new(),
    };
    let mut lines = serde_json::to_vec(&header).expect("a header is JSON");
    for event in events() {
        lines.push(b'\n');
        lines.extend(serde_json::to_vec(&event).expect("an event is JSON"));
    }
    lines.push(b'\n');
    lines
}

fn events() -> Vec<Event> {
    let system = || "main".to_owned();
    let log = || "c:77".to_owned();
    let at = Nanos::from_millis;
    let fault = |ms, change| {
        Event::Fault(FaultEvent {
            at: at(ms),
            id: "1-kill".to_owned(),
            kind: "kill".to_owned(),
            system: system(),
            targets: vec!["n2".to_owned()],
            needs: vec!["shard:0".to_owned()],
            resolved: None,
            change,
        })
    };
    let operation = Operation {
        id: 1,
        attempt: 1,
        last: true,
        system: system(),
        session: 3,
        class: Class::Send,
        needs: "shard:0".to_owned(),
        groups: BTreeMap::from([("zone".to_owned(), "europe".to_owned())]),
        probe: false,
        intended: at(1500),
        sent: at(1501),
        done: at(1510),
        outcome: Outcome::Ok,
        node: None,
        answered_by: Some("n1".to_owned()),
        error: None,
        subject: Subject::Item {
            item: 1,
            log: log(),
            author: 2,
            recipients: vec![4],
            group: false,
            client_id: 1,
            hash: 99,
            position: Some(1),
            repeated: Some(false),
        },
    };
    let session = |change| {
        Event::Session(SessionEvent {
            at: at(1400),
            system: system(),
            session: 4,
            user: 4,
            device: 1,
            change,
        })
    };
    let status = NodeStatus {
        groups: vec![GroupStatus {
            group: "shard:0".to_owned(),
            leader: true,
            term: 3,
            commit: 9,
            applied: 9,
            digest: 12,
        }],
        backlog: 1,
        placement: Some(Placement {
            epoch: 3,
            moves: vec![Move {
                id: 1,
                group: "shard:0".to_owned(),
                from: "n1".to_owned(),
                to: "n4".to_owned(),
                phase: MovePhase::Done,
                compared: None,
            }],
            hand_overs: vec![ShardHandoff {
                id: 2,
                from: "shard:0".to_owned(),
                to: "shard:1".to_owned(),
                records: 7,
                source: 11,
                target: 11,
            }],
            successors: vec!["n4".to_owned()],
        }),
        release: "2".to_owned(),
        gauges: BTreeMap::from([("inbox".to_owned(), 2.0)]),
    };
    let phase = |ms, phase| {
        Event::Phase(PhaseEvent {
            at: at(ms),
            phase,
            processor_ms: None,
            host_idle_ms: None,
        })
    };
    vec![
        phase(0, Phase::Prepare),
        Event::Process(ProcessEvent {
            at: at(5),
            system: system(),
            node: "n1".to_owned(),
            pid: 4711,
            change: ProcessChange::Started,
        }),
        phase(1000, Phase::Steady),
        session(SessionChange::Connected {
            connection: 1,
            after: 0,
        }),
        Event::Op(Operation {
            id: 2,
            class: class::CONTACTS,
            subject: Subject::custom(ChatSubject::Import {
                user: 2,
                phones: vec!["+99900001".to_owned()],
                added: Some(1),
            }),
            ..operation.clone()
        }),
        Event::custom(QueryResult {
            began: at(1600),
            ended: at(1610),
            system: system(),
            session: 3,
            user: 2,
            device: 1,
            answer: Answer::Contacts {
                contacts: vec![Contact {
                    phone: "99900001".to_owned(),
                    user: 4,
                    imported: true,
                    matched: false,
                }],
            },
        }),
        Event::Op(operation),
        Event::Delivered(Delivered {
            at: at(1520),
            system: system(),
            session: 4,
            user: 4,
            device: 1,
            connection: 1,
            incarnation: 1,
            sequence: 1,
            log: log(),
            position: 1,
            author: 2,
            item: Some(1),
            hash: 99,
            repeated_on_wire: false,
        }),
        session(SessionChange::Current {
            sequence: 1,
            incarnation: 1,
        }),
        phase(2000, Phase::Disturb),
        fault(2100, FaultChange::Requested),
        fault(
            2105,
            FaultChange::Installed {
                effective: at(2102),
                evidence: "gone".to_owned(),
            },
        ),
        Event::Observed(Observed {
            at: at(2200),
            asked: Some(at(2199)),
            system: system(),
            node: "n1".to_owned(),
            status: Some(status),
        }),
        Event::custom(StatusPageSample {
            asked: at(2250),
            at: at(2251),
            system: system(),
            statement: Some(StatusPageReport {
                said: PageHealth::Degraded,
                sessions: Some(3),
                sessions_before: 4,
                backlog: None,
                reasons: vec!["3 sessions are there, of 4 that were".to_owned()],
            }),
        }),
        Event::custom(DiscoverySample {
            at: at(2259),
            system: system(),
            answers: 12,
        }),
        Event::custom(GatewaySample {
            asked: at(2260),
            at: at(2261),
            system: system(),
            gateway: "gw-1".to_owned(),
            words: Some(GatewayStats {
                uptime_ms: 900,
                sessions: 3,
                reaches_store: Some(true),
                peers_up: 1,
                queue: 2,
                queue_peak: 40,
                queue_max: 400,
                received: 90,
                dropped: 1,
            }),
        }),
        Event::Migration(MigrationEvent {
            at: at(2300),
            since: at(2296),
            id: "1-move_replica".to_owned(),
            kind: "move_replica".to_owned(),
            system: system(),
            operation: Some(7),
            change: MigrationChange::Entered {
                phase: "catch_up".to_owned(),
                done: ProgressCounts {
                    items: 3,
                    items_total: 9,
                    bytes: 4096,
                },
            },
        }),
        Event::Migration(MigrationEvent {
            at: at(2400),
            since: at(2396),
            id: "1-move_replica".to_owned(),
            kind: "move_replica".to_owned(),
            system: system(),
            operation: Some(7),
            change: MigrationChange::Ended {
                how: MigrationEnd::Completed,
                done: ProgressCounts {
                    items: 9,
                    items_total: 9,
                    bytes: 8192,
                },
                reason: "n1 says so".to_owned(),
            },
        }),
        fault(
            3000,
            FaultChange::Healed {
                healed: at(2999),
                evidence: "back".to_owned(),
            },
        ),
        Event::Read(ReadBack {
            began: at(4000),
            ended: at(4010),
            system: system(),
            log: log(),
            complete: true,
            after: None,
            items: vec![ReadItem {
                position: 1,
                author: 2,
                item: Some(1),
                hash: 99,
            }],
            changes: Vec::new(),
        }),
        phase(5000, Phase::TearDown),
    ]
}
