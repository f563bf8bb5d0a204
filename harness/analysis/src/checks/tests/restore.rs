//! Tests checks across a restore: acknowledged writes must survive, but terms and commit indexes restart.

use firedrill_core::{
    base::Nanos,
    history::{Event, MigrationChange, MigrationEnd, ProcessChange, ProgressCounts, build},
};

use super::{acked, findings, groups, remove_from_reads, script};
use crate::checks::Verdict;

fn migration(at: u64, id: &str, change: MigrationChange) -> Event {
    Event::Migration(build::migration(id, None, at, 0, change))
}

/// Returns a backup of everything acknowledged until `covers`, and a restore from it at 8 s.
fn restored(covers: u64) -> Vec<Event> {
    let entered = |phase| build::entered(phase, ProgressCounts::default());
    let until = Nanos::from_millis(covers);
    let ended = || build::ended(MigrationEnd::Completed, ProgressCounts::default(), "");
    let from = "1-backup".to_owned();
    vec![
        migration(500, "1-backup", entered("copying")),
        migration(covers, "1-backup", MigrationChange::Covers { until }),
        migration(covers, "1-backup", ended()),
        migration(8000, "2-restore", MigrationChange::BeginsFrom { backup: from }),
        migration(8000, "2-restore", entered("stop")),
        migration(8500, "2-restore", ended()),
    ]
}

#[test]
fn write_after_recovery_point_is_lost() {
    let script = script();
    let counterexample = |covers: u64| {
        let mut events = script.events();
        let item = acked(&events, 100);
        remove_from_reads(&mut events, item);
        events.extend(restored(covers));
        let found = &findings(&script, events)["lost-acked"];
        assert_eq!(found.verdict, Verdict::Fail, "{found:?}");
        found.counterexample.clone().unwrap_or_default()
    };
    let beyond = counterexample(1000);
    assert!(
        beyond.contains("beyond the recovery point of the restore at 8.000 s"),
        "{beyond}"
    );
    let covered = counterexample(7900);
    assert!(!covered.contains("recovery point"), "{covered}");
}

#[test]
fn term_may_be_reused_only_after_restore() {
    let script = script();
    let verdict = |from: u64, restore: bool| {
        let mut events = script.events();
        groups(&mut events, |node, at, group| {
            if at > Nanos::from_millis(from) {
                group.leader = node == "n2";
            }
        });
        if restore {
            events.extend(restored(7000));
        }
        findings(&script, events)["consensus"].verdict
    };
    assert_eq!(verdict(8000, true), Verdict::Pass);
    assert_eq!(verdict(8000, false), Verdict::Fail);
    assert_eq!(
        verdict(6000, true),
        Verdict::Fail,
        "the second leader predates the restore"
    );
}

#[test]
fn commit_index_resets_after_restore() {
    let script = script();
    let verdict = |restore: bool| {
        let mut events = script.events();
        groups(&mut events, |_, at, group| {
            if at < Nanos::from_millis(7950) {
                group.commit += 100_000;
            }
        });
        // The restore restarts every process.
        for node in ["n1", "n2", "n3"] {
            events.push(build::process(7950, node, 9, ProcessChange::Started));
        }
        if restore {
            events.extend(restored(7000));
        }
        findings(&script, events)["consensus"].verdict
    };
    assert_eq!(verdict(true), Verdict::Pass);
    assert_eq!(verdict(false), Verdict::Fail);
}
