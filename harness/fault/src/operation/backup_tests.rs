//! Tests of the backup and restore controllers against scripted nodes, in virtual time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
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

use crate::testing::{FakeSystem, Rig, replica};

/// Time to write the snapshots.
const COPYING: Duration = Duration::from_millis(500);
/// Time from the finish request to the end.
const ENDING: Duration = Duration::from_millis(100);

/// Time to restore one node.
const RESTORE_TIME: Duration = Duration::from_millis(500);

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
    /// Nodes restored, in order.
    restored: Mutex<Vec<String>>,
    /// IDs of the available backups.
    available: Vec<&'static str>,
    /// The rate limit of the last restore.
    rate: Mutex<Option<u64>>,
    /// A node that restores different entries than the others.
    divergent: Option<&'static str>,
    /// A node whose restore fails.
    fails: Option<&'static str>,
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
    async fn find(&self, id: Option<&str>) -> Result<Backup, SystemError> {
        let found = self
            .available
            .iter()
            .rev()
            .find(|available| id.is_none_or(|id| id == **available));
        let id = found.ok_or_else(|| SystemError::other("there is no finished backup"))?;
        Ok(Backup {
            id: (*id).to_owned(),
            writers: vec!["n1".to_owned()],
            bytes_per_second: None,
            held: false,
        })
    }
    async fn restore(&self, node: &str, backup: &Backup, read: Arc<AtomicU64>) -> Result<RestoreSummary, SystemError> {
        self.clock.sleep(RESTORE_TIME / 2).await;
        read.store(40, Ordering::Relaxed);
        self.clock.sleep(RESTORE_TIME / 2).await;
        *self.rate.lock().unwrap() = backup.bytes_per_second;
        if self.fails == Some(node) {
            return Err(SystemError::other("shard-0000.tail is damaged"));
        }
        self.restored.lock().unwrap().push(node.to_owned());
        let end = 70 + u64::from(self.divergent == Some(node));
        Ok(RestoreSummary {
            // n4 is not an initial member.
            ends: match node {
                "n4" => AppliedIndexes::new(),
                _ => BTreeMap::from([("shard:0".to_owned(), end)]),
            },
            bytes: 100,
            replayed: 7,
        })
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
        restored: Mutex::default(),
        available: vec!["1-backup", "2-backup"],
        rate: Mutex::default(),
        divergent: None,
        fails: None,
    };
    change(&mut script);
    let script = Arc::new(script);
    let mut system = FakeSystem::new(&["shard:0", "shard:1"], |node| match node {
        "n1" => Some(replica("shard:0", true)),
        "n2" => Some(replica("shard:1", true)),
        _ => None,
    });
    system.backups = Some(Arc::clone(&script) as _);
    (script, Rig::new(system))
}

#[tokio::test(start_paused = true)]
async fn backup_uses_covering_nodes_and_verifies_files() {
    let (script, rig) = setup(|_| {});
    let done = rig.inject("backup: { follow: 2s }").await;
    assert_eq!((done.outcome, done.lasts), ("installed", false), "{done:?}");
    assert_eq!(done.targets, ["n1", "n2"], "the other nodes hold no replicas");
    assert_eq!(rig.phases(), ["copying", "following", "verifying"]);
    rig.assert_ended(MigrationEnd::Completed, &["4 files with 250 bytes"]);
    let finished = script.finished.lock().unwrap().expect("told to finish");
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
    rig.install("backup: { interrupt: { at: copying, with: { kill: source } }, expect_outcome: aborted }")
        .await;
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
        rig.install(&yaml).await;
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
        rig.install(&yaml).await;
        assert_eq!(rig.migration().taken_over, 1, "{at}");
        assert_eq!(script.begun.lock().unwrap().len(), 1, "{at}");
        assert_eq!(rig.phases(), ["copying", "following", "verifying"], "{at}");
        rig.assert_valid_and_clean();
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_files_fail_verification() {
    let (_, rig) = setup(|script| script.damaged = Some("the checksum of shard-0000.tail does not match"));
    rig.assert_indeterminate("backup: {}", "failed verification").await;
    rig.assert_ended(MigrationEnd::Unknown, &["shard-0000.tail does not match"]);
}

fn all_nodes() -> BTreeSet<String> {
    ["n1", "n2", "n3", "n4"].map(str::to_owned).into()
}

#[tokio::test(start_paused = true)]
async fn restores_all_nodes_from_latest_backup() {
    let (script, rig) = setup(|_| {});
    let done = rig.inject("restore: { throttle: { bytes_per_second: 4096 } }").await;
    assert_eq!((done.outcome, done.lasts), ("installed", false), "{done:?}");
    let it = rig.migration();
    let restores = ["restore n1", "restore n2", "restore n3", "restore n4"];
    assert_eq!(rig.phases(), [&["stop"], &restores[..], &["start", "lead"]].concat());
    assert_eq!(it.begins_from.as_deref(), Some("2-backup"));
    assert_eq!((it.done().items, it.done().bytes), (4, 400));
    let reason = ["3 initial members restored the same entries", "21 entries"];
    rig.assert_ended(MigrationEnd::Completed, &reason);
    assert_eq!(*script.restored.lock().unwrap(), ["n1", "n2", "n3", "n4"]);
    assert_eq!(*script.rate.lock().unwrap(), Some(4096));
    assert_eq!(rig.backend.running(), all_nodes());
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_skips_finished_steps() {
    for at in ["25%", "restore", "start", "lead"] {
        let (script, rig) = setup(|_| {});
        let yaml = format!("restore: {{ from: 1-backup, interrupt: {{ at: {at}, with: {{ kill: controller }} }} }}");
        rig.install(&yaml).await;
        assert_eq!(rig.migration().begins_from.as_deref(), Some("1-backup"));
        assert_eq!(rig.end().0, MigrationEnd::Completed, "{at}");
        let restored = script.restored.lock().unwrap().clone();
        let once: BTreeSet<&String> = restored.iter().collect();
        // The node being restored when the controller was killed is restored again.
        assert!(restored.len() <= 5 && once.len() == 4, "{at}: {restored:?}");
        assert_eq!(rig.backend.running(), all_nodes(), "{at}");
        assert!(rig.is_clean());
    }
}

#[tokio::test(start_paused = true)]
async fn missing_backup_stops_no_node() {
    for (yaml, available) in [
        ("restore: {}", vec![]),
        ("restore: { from: 7-backup }", vec!["1-backup"]),
    ] {
        let (script, rig) = setup(|script| script.available = available);
        rig.assert_indeterminate(yaml, "no finished backup").await;
        assert_eq!(rig.backend.running(), all_nodes());
        assert!(script.restored.lock().unwrap().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn divergent_or_partial_restore_starts_no_node() {
    let divergent = |script: &mut ScriptedBackups| script.divergent = Some("n2");
    let fails = |script: &mut ScriptedBackups| script.fails = Some("n3");
    for (change, expected) in [
        (
            &divergent as &dyn Fn(&mut ScriptedBackups),
            "n1 and n2 restored different entries",
        ),
        (&fails, "n3: shard-0000.tail is damaged"),
    ] {
        let (_, rig) = setup(change);
        rig.assert_indeterminate("restore: {}", expected).await;
        assert!(rig.backend.running().is_empty());
        rig.assert_problem("left all nodes down");
    }
}
