//! Tests the memory that the analysis of a long history takes.

use std::{process::Command, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{
        FILE_NAME,
        synthetic::{Effect, OutageSpec, Script},
    },
};

use crate::common::assert_output;

/// Includes what the program needs for any history, such as its threads' stacks.
const BYTES_PER_EVENT: u64 = 150;

#[test]
fn a_million_events_are_checked_in_little_memory_and_without_a_file() {
    let script = Script {
        gap: Duration::from_millis(1),
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        load_end: Nanos::from_millis(330_000),
        ..Script::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let events = script.write(&dir.path().join(FILE_NAME)).unwrap();
    assert!(events >= 1_000_000, "{events}");
    let check = |heap_kib: u64| {
        // The limit on file size keeps the analysis from using the disk instead.
        let script = format!("ulimit -c 0 && ulimit -f 0 && ulimit -d {heap_kib} && exec \"$0\" check .");
        let mut command = Command::new("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_firedrill")]);
        command.current_dir(dir.path()).output().unwrap()
    };
    assert!(!check(1024).status.success(), "the limit has no effect");
    assert_output(&check(events * BYTES_PER_EVENT / 1024), 0, &["PASS"]);
    assert_eq!(dir.path().read_dir().unwrap().count(), 1, "a file was left behind");
}
