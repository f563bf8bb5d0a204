//! Tests recording and reading of complete, truncated and invalid histories.

use std::{assert_matches, collections::BTreeMap, ops::ControlFlow, path::Path, sync::Arc};

use proptest::{collection::vec, option, prelude::*};

use super::codec;
use crate::{
    base::Nanos,
    history::{
        raw::{edit_json, json_record, pack},
        *,
    },
};

fn header() -> Header {
    Header {
        started: "2030-01-01T00:00:00Z".to_owned(),
        versions: BTreeMap::from([("firedrill".to_owned(), "0.1.0".to_owned())]),
        ..Header::new(synthetic::Script::default().plan)
    }
}

fn note(n: u64) -> Event {
    Event::Harness(HarnessEvent {
        at: Nanos(n),
        kind: HarnessKind::Note,
        text: format!("note {n}"),
    })
}

fn short_text() -> impl Strategy<Value = String> {
    // Includes characters that JSON must escape, among them newlines.
    let letters = vec!['\n', '"', '\\', 'é', '\u{0}', 'a', 'b', ' '];
    vec(proptest::sample::select(letters), 0..12).prop_map(String::from_iter)
}

/// Generates map keys that often repeat, because the decoder then reuses the entries.
fn key() -> impl Strategy<Value = String> {
    proptest::sample::select(vec!["", "a", "b", "é"]).prop_map(str::to_owned)
}

fn nanos() -> impl Strategy<Value = Nanos> {
    any::<u64>().prop_map(Nanos)
}

fn subject() -> impl Strategy<Value = Subject> {
    prop_oneof![
        payload().prop_map(Subject::custom),
        (any::<u64>(), any::<u32>(), any::<Option<u64>>()).prop_map(|(user, device, session)| Subject::Device {
            user,
            device,
            session
        }),
        (
            any::<[u64; 4]>(),
            short_text(),
            vec(any::<u64>(), 0..3),
            any::<(Option<u64>, Option<bool>, bool)>()
        )
            .prop_map(
                |([item, author, client_id, hash], log, recipients, (position, repeated, group))| Subject::Item {
                    item,
                    log,
                    author,
                    recipients,
                    group,
                    client_id,
                    hash,
                    position,
                    repeated
                }
            ),
        Just(Subject::Nothing),
    ]
}

/// A custom payload that is valid in every place.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Sample {
    at: Nanos,
    system: String,
}

impl CustomEvent for Sample {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }
}

impl CustomSubject for Sample {}
impl CustomNotice for Sample {}
impl CustomChange for Sample {}

register_payload!(Sample as CustomEvent, "sample");
register_payload!(Sample as CustomSubject, "sample");
register_payload!(Sample as CustomNotice, "sample");
register_payload!(Sample as CustomChange, "sample");

fn payload() -> impl Strategy<Value = Sample> {
    (nanos(), short_text()).prop_map(|(at, system)| Sample { at, system })
}

fn read_item() -> impl Strategy<Value = ReadItem> {
    any::<(u64, u64, Option<u64>, u64)>().prop_map(|(position, author, item, hash)| ReadItem {
        position,
        author,
        item,
        hash,
    })
}

/// Generates notifications and custom events.
fn custom() -> impl Strategy<Value = Event> {
    let notification = (nanos(), short_text(), any::<([u64; 4], u32, u32, bool)>(), payload()).prop_map(
        |(at, system, ([session, user, incarnation, sequence], device, connection, repeated_on_wire), notice)| {
            Event::Notification(Notification {
                at,
                system,
                session,
                user,
                device,
                connection,
                incarnation,
                sequence,
                repeated_on_wire,
                notice: notice.into(),
            })
        },
    );
    prop_oneof![notification, payload().prop_map(Event::custom)]
}

fn operation() -> impl Strategy<Value = Event> {
    let class = proptest::sample::select(Class::all());
    let outcome = proptest::sample::select(vec![Outcome::Ok, Outcome::Failed, Outcome::Unknown, Outcome::Shed]);
    (
        any::<(u64, u32, bool, u64, bool, bool)>(),
        (short_text(), class, short_text(), outcome, subject()),
        (nanos(), nanos(), nanos()),
        [(); 3].map(|()| option::of(short_text())),
        proptest::collection::btree_map(key(), short_text(), 0..4),
    )
        .prop_map(|(flat, named, times, [node, answered_by, error], groups)| {
            Event::Op(Operation {
                id: flat.0,
                attempt: flat.1,
                last: flat.2,
                system: named.0,
                session: flat.3,
                class: named.1,
                shard: named.2,
                groups,
                probe: flat.4,
                traced: flat.5,
                intended: times.0,
                sent: times.1,
                done: times.2,
                outcome: named.3,
                node,
                answered_by,
                error,
                subject: named.4,
            })
        })
}

fn placement() -> impl Strategy<Value = Placement> {
    use MovePhase::*;
    let texts = || [(); 3].map(|()| short_text());
    let phase = proptest::sample::select(vec![UnderWay, Aborting, Done, Aborted]);
    let replica_move =
        (texts(), phase, any::<(u64, Option<[u64; 3]>)>()).prop_map(|([group, from, to], phase, (id, sums))| {
            let compared = sums.map(|[index, source, target]| ReplicaChecksums { index, source, target });
            Move {
                id,
                group,
                from,
                to,
                phase,
                compared,
            }
        });
    let handoff =
        (texts(), any::<[u64; 4]>()).prop_map(|([from, to, _], [id, records, source, target])| ShardHandoff {
            id,
            from,
            to,
            records,
            source,
            target,
        });
    (
        any::<u64>(),
        vec(replica_move, 0..3),
        vec(handoff, 0..3),
        vec(short_text(), 0..3),
    )
        .prop_map(|(epoch, moves, hand_overs, successors)| Placement {
            epoch,
            moves,
            hand_overs,
            successors,
        })
}

fn observed() -> impl Strategy<Value = Event> {
    let numbers = any::<(bool, u64, u64, u64, u64, Option<bool>, bool)>();
    let group = (short_text(), numbers).prop_map(|(group, n)| GroupStatus {
        group,
        leader: n.0,
        term: n.1,
        commit: n.2,
        applied: n.3,
        digest: n.4,
        in_sync: n.5,
        term_inferred: n.6,
    });
    // Multiples of 0.25 survive a text round trip exactly.
    let gauges = proptest::collection::btree_map(key(), any::<i32>().prop_map(|n| f64::from(n) / 4.0), 0..4);
    let status = (
        vec(group, 0..3),
        any::<u64>(),
        option::of(placement()),
        short_text(),
        gauges,
    )
        .prop_map(|(groups, backlog, placement, release, gauges)| NodeStatus {
            groups,
            backlog,
            placement,
            release,
            gauges,
        });
    (
        nanos(),
        option::of(nanos()),
        short_text(),
        short_text(),
        option::weighted(0.8, status),
    )
        .prop_map(|(at, requested, system, node, status)| {
            Event::Observed(Observed {
                at,
                requested,
                system,
                node,
                status: status.map(Into::into),
            })
        })
}

fn rest() -> impl Strategy<Value = Event> {
    let shown = (
        any::<[u64; 8]>(),
        any::<(u32, u32, Option<u64>, bool)>(),
        short_text(),
        short_text(),
    )
        .prop_map(|(n, m, a, b)| {
            Event::Delivered(Delivered {
                at: Nanos(n[0]),
                system: a,
                session: n[1],
                user: n[2],
                device: m.0,
                connection: m.1,
                incarnation: n[3],
                sequence: n[4],
                log: b,
                position: n[5],
                author: n[6],
                item: m.2,
                hash: n[7],
                repeated_on_wire: m.3,
            })
        });
    let change = prop_oneof![
        Just(FaultChange::Requested),
        Just(FaultChange::HealRequested),
        (nanos(), short_text()).prop_map(|(effective, evidence)| FaultChange::Installed { effective, evidence }),
        (nanos(), short_text()).prop_map(|(healed, evidence)| FaultChange::Healed { healed, evidence }),
        short_text().prop_map(|reason| FaultChange::Skipped { reason }),
        short_text().prop_map(|reason| FaultChange::HealFailed { reason }),
    ];
    let fault = (nanos(), short_text(), vec(short_text(), 0..3), change).prop_map(|(at, text, targets, change)| {
        Event::Fault(FaultEvent {
            effects: Default::default(),
            at,
            id: text.clone(),
            kind: text.clone(),
            system: text,
            shards: targets.clone(),
            targets,
            resolved: None,
            change,
        })
    });
    let change = prop_oneof![
        any::<(u32, u64)>().prop_map(|(connection, after)| SessionChange::Connected { connection, after }),
        short_text().prop_map(|reason| SessionChange::Lost { reason }),
        any::<(u64, u64)>().prop_map(|(sequence, incarnation)| SessionChange::Current { sequence, incarnation }),
        proptest::sample::select(vec![
            SessionChange::Paused,
            SessionChange::Resumed,
            SessionChange::Held,
            SessionChange::Released,
            SessionChange::Fenced
        ]),
    ];
    let session = (nanos(), any::<(u64, u64, u32)>(), short_text(), change).prop_map(|(at, n, system, change)| {
        Event::Session(SessionEvent {
            at,
            system,
            session: n.0,
            user: n.1,
            device: n.2,
            change,
        })
    });
    let read = (
        nanos(),
        nanos(),
        (short_text(), short_text()),
        any::<(bool, Option<u64>)>(),
        vec(read_item(), 0..20),
        vec(payload().prop_map(Custom::<dyn CustomChange>::from), 0..3),
    )
        .prop_map(|(began, ended, (system, log), (complete, after), items, changes)| {
            Event::Read(ReadBack {
                began,
                ended,
                system,
                log,
                complete,
                after,
                items,
                changes,
            })
        });
    let process = (nanos(), short_text(), any::<(u32, bool)>()).prop_map(|(at, how, (pid, asked_for))| {
        Event::Process(ProcessEvent {
            at,
            system: how.clone(),
            node: how.clone(),
            pid,
            change: match pid % 4 {
                0 => ProcessChange::Started,
                1 => ProcessChange::Stopped { asked_for },
                2 => ProcessChange::Continued,
                _ => ProcessChange::Ended { how, asked_for },
            },
        })
    });
    let phase = nanos().prop_map(|at| Event::Phase(PhaseEvent::new(at, Phase::Disturb)));
    prop_oneof![shown, fault, session, read, process, phase, any::<u64>().prop_map(note)]
}

/// Generates any event.
fn event() -> impl Strategy<Value = Event> {
    prop_oneof![3 => operation(), 2 => observed(), 6 => rest(), 2 => custom()]
}

fn write(path: &Path, events: &[Event]) {
    let recorder = Recorder::create(path, header(), RecorderLimits::default()).expect("a new file");
    for event in events {
        recorder.record(event.clone());
    }
    recorder.finish().expect("written");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn events_round_trip(events in vec(event(), 0..60)) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(FILE_NAME);
        write(&path, &events);
        let found = read(&path).expect("readable");
        prop_assert_eq!(found.torn, None);
        prop_assert_eq!(found.header, header());
        prop_assert_eq!(found.events, events);
    }

    #[test]
    fn events_round_trip_through_json(events in vec(event(), 0..30)) {
        let json = serde_json::to_string(&events).expect("JSON");
        prop_assert_eq!(serde_json::from_str::<Vec<Event>>(&json).expect("readable"), events);
    }

    #[test]
    fn record_must_end_with_its_last_field(event in event()) {
        let record = record(&event);
        let (kind, body) = (record[0], &record[codec::PREFIX_BYTES..]);
        let mut decoder = codec::Decoder::default();
        prop_assert!(decoder.decode(kind, &[body, &[0]].concat()).is_err());
        for length in 0..body.len() {
            prop_assert!(decoder.decode(kind, &body[..length]).is_err());
        }
        prop_assert_eq!(decoder.decode(kind, body).expect("intact"), &event);
    }

    #[test]
    fn damaged_records_do_not_panic(events in vec(event(), 1..10), edits in vec(any::<(usize, u8)>(), 1..20)) {
        let records: Vec<u8> = events.iter().flat_map(record).collect();
        for (at, byte) in edits {
            let mut damaged = records.clone();
            damaged[at % records.len()] = byte;
            fuzz_read(&[head(), damaged].concat());
        }
    }

    /// A truncated history yields either a prefix of its events, marked as torn, or an error.
    #[test]
    fn truncation_loses_only_the_tail(count in 1..300u64, cut in 0.0..1.0f64) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(FILE_NAME);
        let events: Vec<Event> = (0..count).map(note).collect();
        write(&path, &events);
        let bytes = std::fs::read(&path).expect("readable");
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss,
            reason = "an offset within the file")]
        let at = (bytes.len() as f64 * cut) as usize;
        match read_from(&bytes[..at], ReadLimits::default()) {
            Ok(found) => {
                prop_assert!(found.torn.is_some());
                prop_assert_eq!(&found.events[..], &events[..found.events.len()]);
            }
            Err(error) => prop_assert!(["header", "zstd"].iter().any(|word| error.to_string().contains(word)), "{}", error),
        }
    }

    #[test]
    fn rejects_random_bytes(noise in vec(any::<u8>(), 0..300)) {
        prop_assert!(read_from(&noise[..], ReadLimits::default()).is_err());
        let compressed = zstd::encode_all(&noise[..], 1).expect("packed");
        prop_assert!(read_from(&compressed[..], ReadLimits::default()).is_err());
    }
}

fn head() -> Vec<u8> {
    json_record(&serde_json::to_vec(&header()).expect("JSON"))
}

fn record(event: &Event) -> Vec<u8> {
    let mut record = Vec::new();
    codec::append_event(&mut record, event).expect("serializable");
    record
}

/// Returns the error from reading `records`.
fn read_error(records: &[Vec<u8>], limits: ReadLimits) -> String {
    read_from(&pack(records)[..], limits).expect_err("refused").to_string()
}

fn full_read(items: impl Iterator<Item = u64>) -> Event {
    let item = |n| ReadItem {
        position: n,
        author: n,
        item: Some(n),
        hash: n,
    };
    Event::Read(ReadBack {
        began: Nanos(1),
        ended: Nanos(2),
        system: "main".to_owned(),
        log: "l:1".to_owned(),
        complete: true,
        after: None,
        items: items.map(item).collect(),
        changes: Vec::new(),
    })
}

#[test]
fn read_of_a_million_items_fits_in_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE_NAME);
    let events = [note(1), full_read(u64::MAX - 1_000_000..u64::MAX), full_read(0..3)];
    write(&path, &events);
    let found = read(&path).unwrap();
    assert!(found.torn.is_none() && found.events == events);
}

/// The binary seed of the fuzzer also pins the encoding. It has the corpus's events that need no extension.
#[test]
fn fuzz_smoke_seed_has_the_current_encoding() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/history");
    let text = std::fs::read_to_string(dir.join("all.jsonl")).unwrap();
    let mut seed = json_record(text.lines().next().unwrap().as_bytes());
    let events = text.lines().filter_map(|line| serde_json::from_str(line).ok());
    seed.extend(events.flat_map(|event| record(&event)));
    if std::env::var("FUZZ_CORPUS").is_ok_and(|value| value == "write") {
        std::fs::write(dir.join("all.bin"), &seed).unwrap();
    }
    assert!(
        std::fs::read(dir.join("all.bin")).unwrap() == seed,
        "change FORMAT if the encoding changed, then run FUZZ_CORPUS=write cargo test fuzz_smoke"
    );
}

#[test]
fn json_lines_history_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join(OLD_FILE_NAME);
    std::fs::write(&old, pack(&[b"{\"format\":\"firedrill.history/v3\"}\n".to_vec()])).unwrap();
    for path in [&old, &dir.path().join(FILE_NAME)] {
        let error = read(path).unwrap_err().to_string();
        assert!(
            error.contains(OLD_FILE_NAME) && error.contains("older format"),
            "{error}"
        );
    }
}

#[test]
fn changes_are_detected_after_recompression() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE_NAME);
    write(&path, &[note(1), note(2), full_read(0..3)]);
    let original = std::fs::read(&path).unwrap();
    let records = raw::records(&path);
    let replace = |from, to| pack(&edit_json(&records, |text| text.replacen(from, to, 1)));
    let reorder = |order: &[usize]| pack(&Vec::from_iter(order.iter().map(|index| records[*index].clone())));
    let mut other_read = records.clone();
    other_read[3] = record(&full_read(1..4));
    let append = |tail: &[u8]| [&original[..], tail].concat();
    let problem = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        let verified = Reader::open(&path).and_then(Reader::verify).map(|it| it.1);
        let [parsed, verified] =
            [read(&path).map(|it| it.torn), verified].map(|torn| torn.unwrap_or_else(|error| Some(error.to_string())));
        assert_eq!(parsed, verified);
        parsed
    };
    assert_eq!(problem(&pack(&records)), None);
    for (bytes, expected) in [
        (replace("\"seed\":1", "\"seed\":2"), "does not match"),
        (replace("note 2", "note 4"), "does not match"),
        (pack(&other_read), "does not match"),
        (reorder(&[0, 1, 3, 4]), "does not match"),
        (reorder(&[0, 2, 1, 3, 4]), "does not match"),
        (reorder(&[0, 1, 1, 3, 4]), "does not match"),
        (reorder(&[0, 4]), "does not match"),
        (reorder(&[0, 1, 2, 3]), "the closing record is missing"),
        (reorder(&[0, 1, 2, 3, 4, 3]), "data follows"),
        (reorder(&[0, 1, 2, 3, 4, 4]), "data follows"),
        (append(&original), "data follows"),
        (append(&pack(&[vec![codec::JSON]])), "data follows"),
        (append(&[0; 64]), "corrupt"),
    ] {
        let problem = problem(&bytes).expect(expected);
        assert!(problem.contains(expected), "{expected}: {problem}");
    }
    for length in 0..original.len() {
        assert!(problem(&original[..length]).is_some(), "cut to {length} bytes");
    }
    let bytes = records.concat();
    for at in records[0].len() - 1..bytes.len() {
        assert!(problem(&pack(&[bytes[..at].to_vec()])).is_some(), "cut at {at}");
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        let found = read_from(&pack(&[changed])[..], ReadLimits::default());
        assert!(!found.is_ok_and(|it| it.torn.is_none()), "changed at {at}");
    }
}

#[test]
fn reading_stops_at_a_break() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE_NAME);
    write(&path, &(0..30_000).map(note).collect::<Vec<_>>());
    let mut calls = 0;
    let end = Reader::open(&path).unwrap().try_for_each(&mut |event| {
        calls += 1;
        ControlFlow::Break(event.clone())
    });
    assert_eq!((end.unwrap(), calls), (ControlFlow::Break(note(0)), 1));
}

#[test]
fn flushed_events_are_readable_before_finish() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join(FILE_NAME);
    let mut writer = super::writer::Writer::create(&path).expect("a new file");
    writer.header(&header()).expect("written");
    for n in 0..10 {
        writer.append(&note(n)).expect("written");
    }
    writer.flush().expect("flushed");
    writer.append(&note(10)).expect("written");
    let found = read(&path).expect("readable");
    assert!(found.torn.is_some(), "the frame has not ended");
    assert_eq!(found.events, (0..10).map(note).collect::<Vec<_>>());
}

#[test]
fn errors_name_bad_versions_and_records() {
    let earlier = edit_json(&[head()], |text| text.replace(FORMAT, "firedrill.history/v1"));
    let error = read_error(&earlier, ReadLimits::default());
    assert!(
        error.contains("firedrill.history/v1") && error.contains(FORMAT),
        "{error}"
    );
    let (read, op) = (record(&full_read(0..0))[0], 3);
    let binary = |kind, body: &[u8]| [&[kind], &json_record(body)[1..]].concat();
    let most_items = [&[0, 0, 1, 0, 0, 0][..], &[0xff; 9], &[1]].concat();
    for (record, expected) in [
        (json_record(br#"{"type":"op"}"#), "missing field `id`"),
        (binary(0, b""), "unknown record kind 0"),
        (binary(200, b""), "unknown record kind 200"),
        (binary(op, b"\x01a\x05novel"), "unknown class `novel`"),
        (binary(read, &[0; 10]), "2 bytes follow the last field"),
        (binary(read, &most_items), "invalid or missing field"),
    ] {
        let error = read_error(&[head(), record, json_record(b"{}")], ReadLimits::default());
        assert!(
            error.starts_with(&format!("record 2: not an event: {expected}")),
            "{error}"
        );
    }
    let error = read_error(&[], ReadLimits::default());
    assert!(error.contains("empty"), "{error}");
}

#[test]
fn unknown_and_malformed_payloads_are_errors() {
    let error = |line: &str| serde_json::from_str::<Event>(line).expect_err(line).to_string();
    assert!(error(r#"{"type":"novel","at":1}"#).starts_with("unknown event type `novel`"));
    assert!(error(r#"{"type":"sample","at":1}"#).starts_with("missing field `system`"));
    assert!(error(r#"{"at":1}"#).starts_with("missing field `type`"));
    assert!(serde_json::from_str::<Subject>(r#"{"kind":"novel"}"#).is_err());
}

#[test]
fn tag_need_not_be_the_first_field() {
    let read = |line: &str| serde_json::from_str::<Event>(line).expect(line);
    assert_eq!(
        read(r#"{"at":1,"kind":"note","text":"note 1","type":"harness"}"#),
        note(1)
    );
    assert_eq!(read(r#"{"at":1,"system":"a","type":"sample"}"#).at(), Nanos(1));
}

#[test]
fn unregistered_payload_is_not_written() {
    #[derive(Debug, PartialEq, serde::Serialize)]
    struct Unregistered {
        value: u8,
    }
    impl CustomSubject for Unregistered {}
    let error = serde_json::to_string(&Subject::custom(Unregistered { value: 1 })).expect_err("unreadable");
    assert!(error.to_string().contains("register_payload!"), "{error}");
}

#[test]
fn corruption_is_not_mistaken_for_truncation() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join(FILE_NAME);
    write(&path, &(0..5000).map(note).collect::<Vec<_>>());
    let mut bytes = std::fs::read(&path).expect("readable");
    let middle = bytes.len() / 2;
    for byte in &mut bytes[middle..middle + 64] {
        *byte ^= 0x5a;
    }
    assert!(read_from(&bytes[..], ReadLimits::default()).is_err());
}

#[test]
fn limits_apply_to_decompressed_data() {
    let long = json_record(&[b' '; 1 << 13]);
    let limits = ReadLimits {
        record_bytes: 4096,
        total_bytes: 1 << 30,
        events: 10,
    };
    let error = read_error(&[head(), long], limits);
    assert!(error.contains("4096"), "{error}");
    let eleven = [head(), record(&note(1)).repeat(11)];
    assert_eq!(read_error(&eleven, limits), "more than 10 events");
    let total_bytes = head().len() as u64 + 1;
    let error = read_error(&eleven, ReadLimits { total_bytes, ..limits });
    assert!(error.starts_with("record 2: exceeds"), "{error}");
    let error = read_error(&[head(), vec![0xff; 5]], ReadLimits::default());
    assert!(error.starts_with("record 2: exceeds"), "{error}");
}

#[test]
fn existing_file_is_never_overwritten() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join(FILE_NAME);
    write(&path, &[note(1)]);
    assert_matches!(
        Recorder::create(&path, header(), RecorderLimits::default()),
        Err(HistoryError::Io { .. })
    );
    assert_eq!(read(&path).expect("readable").events, [note(1)]);
}

#[test]
fn early_events_are_written_after_header() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join(FILE_NAME);
    let recorder = Recorder::create_deferred(&path, RecorderLimits::default()).expect("a new file");
    recorder.record(note(1));
    assert_eq!(recorder.header(), None);
    recorder.begin(header()).expect("writable");
    recorder.record(note(2));
    // A second header is ignored.
    recorder.begin(Header::default()).expect("nothing to do");
    assert_eq!(recorder.header(), Some(&header()));
    recorder.finish().expect("written");
    let found = read(&path).expect("readable");
    assert_eq!((found.header, found.events), (header(), vec![note(1), note(2)]));
}

#[test]
fn full_history_drops_events_and_reports_once() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join(FILE_NAME);
    let recorder = Recorder::create(&path, header(), RecorderLimits { bytes: 100_000 }).expect("a new file");
    for n in 0..10_000 {
        recorder.record(note(n));
    }
    let kept = recorder.len();
    assert!(kept < 1000, "{kept}");
    assert!(recorder.failure().expect("trouble").contains("not recorded"));
    recorder.finish().expect("written");
    let events = read(&path).expect("readable").events;
    assert_eq!(events.len(), kept);
    let full = |event: &Event| matches!(event, Event::Harness(h) if h.kind == HarnessKind::Failure);
    assert!(full(&events[kept - 1]) && !events[..kept - 1].iter().any(full));
}

#[tokio::test]
async fn subscribers_see_every_event_in_order_and_the_end() {
    let recorder = Recorder::in_memory(header());
    recorder.record(note(0));
    let mut early = recorder.subscribe(0);
    let mut late = recorder.subscribe(4500);
    let writer = recorder.clone();
    let thread = std::thread::spawn(move || {
        for n in 1..9000 {
            writer.record(note(n));
        }
        writer.finish().expect("ended");
        writer.record(note(9000));
    });
    let mut seen: Vec<Arc<Event>> = Vec::new();
    while let Some(events) = early.next().await {
        seen.extend(events);
    }
    thread.join().expect("joined");
    assert_eq!(seen.len(), 9000);
    assert!(seen.iter().zip(0..).all(|(event, n)| **event == note(n)));
    assert_eq!(*late.next().await.expect("more")[0], note(4500));
    assert_eq!(
        recorder.recorded().events.len(),
        9000,
        "events after `finish` are ignored"
    );
}
