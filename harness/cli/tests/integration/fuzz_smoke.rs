//! Fuzzes the parsers with few enough seeded mutants to run with every test. `fuzz/README.md` explains how to read a
//! failure.

#[path = "../../../../fuzz/mutate.rs"]
mod mutate;

use std::{collections::BTreeMap, path::Path};

use firedrill::{
    base::Nanos,
    history::{
        Class, Delivered, Event, FaultChange, FaultEvent, Header, MigrationEnd, MovePhase, NodeStatus, Observed,
        Operation, Phase, Placement, ProcessChange, ReadBack, ReadItem, SessionEvent, ShardHandoff, Subject,
        build::{self, phase},
        fuzz_read,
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
    let mut plan = firedrill::history::synthetic::Script::default().plan;
    plan.expect.recovery = firedrill::history::synthetic::exprs(&["send.time_to_recover < 5s"]);
    let header = Header {
        started: "2030-01-01T00:00:00Z".to_owned(),
        versions: BTreeMap::from([("firedrill".to_owned(), "0.1.0".to_owned())]),
        ..Header::new(plan)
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
            shards: vec!["shard:0".to_owned()],
            ..build::fault(at(ms), "1-kill", "n2", change)
        })
    };
    let migration = |ms, change| Event::Migration(build::migration("1-move_replica", Some(7), ms, 4, change));
    let subject = Subject::Item {
        item: 1,
        log: log(),
        author: 2,
        recipients: vec![4],
        group: false,
        client_id: 1,
        hash: 99,
        position: Some(1),
        repeated: Some(false),
    };
    let operation = Operation {
        groups: BTreeMap::from([("zone".to_owned(), "europe".to_owned())]),
        sent: at(1501),
        done: at(1510),
        ..build::operation(1, Class::Send, 3, at(1500), subject)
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
        backlog: 1,
        placement: Some(Placement {
            epoch: 3,
            moves: vec![build::replica_move(1, "n1", "n4", MovePhase::Done)],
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
        ..build::status(|it| (it.leader, it.term, it.commit, it.applied, it.digest) = (true, 3, 9, 9, 12))
    };
    vec![
        phase(0, Phase::Prepare),
        build::process(5, "n1", 4711, ProcessChange::Started),
        phase(1000, Phase::Steady),
        session(build::connected(1, 0)),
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
        session(build::current(1, 1)),
        phase(2000, Phase::Disturb),
        fault(2100, FaultChange::Requested),
        fault(2105, build::installed(at(2102))),
        Event::Observed(Observed {
            requested: Some(at(2199)),
            ..build::observed(2200, "n1", Some(status))
        }),
        Event::custom(StatusPageSample {
            requested: at(2250),
            at: at(2251),
            system: system(),
            report: Some(StatusPageReport {
                health: PageHealth::Degraded,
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
            requested: at(2260),
            at: at(2261),
            system: system(),
            gateway: "gw-1".to_owned(),
            stats: Some(GatewayStats {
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
        migration(2300, build::entered("catch_up", build::progress(3, 9, 4096))),
        migration(
            2400,
            build::ended(MigrationEnd::Completed, build::progress(9, 9, 8192), "n1 says so"),
        ),
        fault(3000, build::healed(at(2999))),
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
