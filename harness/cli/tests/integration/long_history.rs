//! Tests the analysis of a history that does not fit in memory.

use std::{
    path::Path,
    process::{Command, Output},
};

use firedrill_core::{
    base::{Exit, Nanos},
    history::{
        Event, FILE_NAME, HarnessEvent, HarnessKind, Recorder, RecorderLimits,
        synthetic::{Effect, OutageSpec, Script},
    },
};

/// Checks the run in `dir` with a limit on the heap, in KiB. The limit does not cover mapped files.
fn check(dir: &Path, heap: &str, in_memory_events: &str) -> Output {
    let script = format!("ulimit -c 0 && ulimit -d {heap} && exec \"$0\" check --format json .");
    Command::new("sh")
        .args(["-c", &script, env!("CARGO_BIN_EXE_firedrill")])
        .env("FIREDRILL_IN_MEMORY_EVENTS", in_memory_events)
        .current_dir(dir)
        .output()
        .expect("the shell runs")
}

#[test]
fn a_history_larger_than_memory_gets_the_same_result() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    let mut events = script.events();
    let read = events.iter_mut().find_map(|event| match event {
        Event::Read(read) => Some(read),
        _ => None,
    });
    read.unwrap().items.remove(0);
    // Large notes fill memory faster than operations would.
    let note = Event::Harness(HarnessEvent {
        at: Nanos(0),
        kind: HarnessKind::Note,
        text: "x".repeat(1 << 20),
    });
    events.extend(std::iter::repeat_n(note, 70));
    let dir = tempfile::tempdir().unwrap();
    let recorder = Recorder::create(&dir.path().join(FILE_NAME), script.header(), RecorderLimits::default()).unwrap();
    events.into_iter().for_each(|event| recorder.record(event));
    recorder.finish().unwrap();

    let in_memory = check(dir.path(), "unlimited", "1000000");
    assert_eq!(in_memory.status.code(), Some(Exit::Violation.code().into()));
    let control = check(dir.path(), "65536", "1000000");
    assert!(control.stdout.is_empty(), "the history fits in the limit");
    let spilled = check(dir.path(), "65536", "1000");
    assert_eq!(spilled, in_memory);
    assert_eq!(dir.path().read_dir().unwrap().count(), 1, "a file was left behind");
}

#[test]
fn an_invalid_number_of_events_is_a_usage_error() {
    let output = check(tempfile::tempdir().unwrap().path(), "unlimited", "1e6");
    assert_eq!(output.status.code(), Some(Exit::Usage.code().into()));
    assert!(String::from_utf8_lossy(&output.stderr).contains("FIREDRILL_IN_MEMORY_EVENTS is `1e6`"));
}
