//! Tests of the backup controller against scripted nodes, in virtual time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::AtomicU64},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::Backend as _;
use firedrill_core::{
    base::{Nanos, RunClock},
    history::{MigrationEnd, ProgressCounts},
};
use firedrill_system::{
    AppliedIndexes, Backup, BackupApi, BackupProgress, RestoreSummary, SystemError, VerifiedBackup, WriterProgress,
    WriterState,
};

use super::{
    backup_test_system::BackupSystem,
    tests::{Rig, topology},
};

/// Time to write the snapshots.
const COPYING: Duration = Duration::from_millis(500);
/// Time from the finish request to the end.
const ENDING: Duration = Duration::from_millis(100);

/// Scripted backups. n1 and n2 each hold one group, whose applied index grows by one per millisecond.
struct ScriptedBackups {
    clock: RunClock,
    begun: Mutex<Vec<Nanos>>,
    finished: Mutex<Option<Nanos>>,
    aborted: Mutex<bool>,
    /// Time after the start at which n1 loses track of the backup.
    forgets_after: Option<Duration>,
    /// The verification error to return, if any.
    damaged: Option<&'static str>,
}

impl ScriptedBackups {
    fn since(&self, at: Nanos) -> Duration {
        self.clock.now().since(at)
    }

    fn points(&self) -> AppliedIndexes {
        let now = self.clock.now().0 / 1_000_000;
        BTreeMap::from([("shard:0".to_owned(), now), ("shard:1".to_owned(), now)])
    }
}

#[async_trait]
impl BackupApi for ScriptedBackups {
    async fn begin(&self, _: &Backup) -> Result<AppliedIndexes, SystemError> {
        self.begun.lock().unwrap().push(self.clock.now());
        Ok(self.points())
    }
    async fn finish(&self, _: &Backup) -> Result<(), SystemError> {
        self.finished.lock().unwrap().get_or_insert(self.clock.now());
        Ok(())
    }
    async fn abort(&self, _: &Backup) {
        *self.aborted.lock().unwrap() = true;
    }
    async fn status(&self, backup: &Backup) -> BackupProgress {
        let begun = self.begun.lock().unwrap()[0];
        let finished = *self.finished.lock().unwrap();
        let gone = |node: &str| node == "n1" && self.forgets_after.is_some_and(|after| self.since(begun) > after);
        let state = |node: &str| match finished {
            _ if gone(node) => WriterState::Unknown,
            Some(at) if self.since(at) > ENDING => WriterState::Finished,
            _ if self.since(begun) > COPYING => WriterState::Following,
            _ => WriterState::Copying,
        };
        let share = |node: &String| {
            let done = ProgressCounts {
                items: u64::from(self.since(begun) > COPYING),
                items_total: 1,
                bytes: 100,
            };
            let share = WriterProgress {
                state: state(node),
                done,
            };
            (node.clone(), share)
        };
        BackupProgress {
            by_writer: backup.writers.iter().map(share).collect(),
            applied_indexes: Some(self.points()),
        }
    }
    async fn find(&self, _: Option<&str>) -> Result<Backup, SystemError> {
        Err(SystemError::other("there is no finished backup"))
    }
    async fn restore(&self, node: &str, _: &Backup, _: Arc<AtomicU64>) -> Result<RestoreSummary, SystemError> {
        Err(SystemError::other(format!("cannot restore {node}")))
    }
    async fn verify(&self, _: &Backup) -> Result<VerifiedBackup, SystemError> {
        if let Some(reason) = self.damaged {
            return Err(SystemError::other(reason));
        }
        let finished =
            (*self.finished.lock().unwrap()).ok_or_else(|| SystemError::other("there is no manifest.json"))?;
        let end = finished.0 / 1_000_000;
        Ok(VerifiedBackup {
            files: 4,
            bytes: 250,
            ends: BTreeMap::from([("shard:0".to_owned(), end + 7), ("shard:1".to_owned(), end)]),
        })
    }
}

fn setup(change: impl FnOnce(&mut ScriptedBackups)) -> (Arc<ScriptedBackups>, Rig) {
    let clock = RunClock::start_virtual();
    let mut script = ScriptedBackups {
        clock,
        begun: Mutex::default(),
        finished: Mutex::default(),
        aborted: Mutex::default(),
        forgets_after: None,
        damaged: None,
    };
    change(&mut script);
    let script = Arc::new(script);
    let system = BackupSystem {
        topology: topology(&["shard:0", "shard:1"]),
        replica_of: |node| match node {
            "n1" => Some(("shard:0", true)),
            "n2" => Some(("shard:1", true)),
            _ => None,
        },
        backups: Arc::clone(&script) as _,
    };
    let rig = Rig::new(Arc::new(system), clock);
    (script, rig)
}

#[tokio::test(start_paused = true)]
async fn backup_uses_covering_nodes_and_verifies_files() {
    let (script, rig) = setup(|_| {});
    let done = rig.inject("backup: { follow: 2s }").await;
    assert_eq!((done.outcome, done.lasts), ("installed", false), "{done:?}");
    assert_eq!(done.targets, ["n1", "n2"], "the other nodes hold no replicas");
    assert_eq!(rig.phases(), ["copying", "following", "verifying"]);
    rig.assert_ended(MigrationEnd::Completed, &["4 files with 250 bytes"]);
    let finished = script
        .finished
        .lock()
        .unwrap()
        .expect("the writers were told to finish");
    let followed = finished.since(script.begun.lock().unwrap()[0]);
    assert!(followed >= COPYING + Duration::from_secs(2), "{followed:?}");
    // The backup covers the log up to the finish request, so its coverage is the last sample before that.
    let covers = rig.migration().covers.expect("coverage is recorded");
    let early = finished.since(covers);
    assert!(covers <= finished && early <= Duration::from_millis(40), "{early:?}");
    assert_eq!(rig.migration().done().items, 2);
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn writer_restart_aborts_backup() {
    let (script, rig) = setup(|script| script.forgets_after = Some(Duration::from_millis(300)));
    let done = rig
        .inject("backup: { interrupt: { at: copying, with: { kill: source } }, expect_outcome: aborted }")
        .await;
    assert_eq!(done.outcome, "installed", "{done:?}");
    rig.assert_ended(MigrationEnd::Aborted, &["n1 was restarted", "no manifest.json"]);
    assert_eq!(rig.phases(), ["copying", "aborting"]);
    assert!(*script.aborted.lock().unwrap(), "the other writer is aborted too");
    assert!(rig.backend.running().contains("n1"), "n1 was restarted");
    assert_eq!(rig.validity_problems(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn abort_leaves_no_valid_backup() {
    for at in ["copying", "following"] {
        let (script, rig) = setup(|_| {});
        let yaml = format!("backup: {{ follow: 2s, interrupt: {{ at: {at}, with: abort }} }}");
        let done = rig.inject(&yaml).await;
        assert_eq!(done.outcome, "installed", "{done:?}");
        rig.assert_ended(
            MigrationEnd::Aborted,
            &["an operator requested the abort", "no manifest.json"],
        );
        assert!(*script.aborted.lock().unwrap(), "{at}: the nodes were told to abort");
        assert_eq!(rig.phases().last().map(String::as_str), Some("aborting"));
        rig.assert_valid_and_clean();
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_resumes_backup() {
    for at in ["copying", "following"] {
        let (script, rig) = setup(|_| {});
        let yaml = format!(
            "backup: {{ follow: 1s, interrupt: {{ at: {at}, with: {{ kill: controller }} }}, expect_outcome: completed }}"
        );
        let done = rig.inject(&yaml).await;
        assert_eq!(done.outcome, "installed", "{done:?}");
        assert_eq!(rig.migration().taken_over, 1, "{at}");
        assert_eq!(script.begun.lock().unwrap().len(), 1, "{at}");
        assert_eq!(rig.phases(), ["copying", "following", "verifying"], "{at}");
        rig.assert_valid_and_clean();
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_files_fail_verification() {
    let (_, rig) = setup(|script| script.damaged = Some("the checksum of shard-0000.tail does not match"));
    let done = rig.inject("backup: {}").await;
    assert_eq!(done.outcome, "indeterminate", "{done:?}");
    rig.assert_ended(MigrationEnd::Unknown, &["shard-0000.tail does not match"]);
}
