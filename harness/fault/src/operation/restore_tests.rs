//! Tests of the restore controller against scripted nodes, in virtual time.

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
use firedrill_core::{base::RunClock, history::MigrationEnd};
use firedrill_system::{
    AppliedIndexes, Backup, BackupApi, BackupProgress, RestoreSummary, SystemError, VerifiedBackup,
};

use super::{
    backup_test_system::BackupSystem,
    tests::{Rig, topology},
};

/// Time to restore one node.
const RESTORE_TIME: Duration = Duration::from_millis(500);

struct ScriptedBackups {
    clock: RunClock,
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

#[async_trait]
impl BackupApi for ScriptedBackups {
    async fn begin(&self, _: &Backup) -> Result<AppliedIndexes, SystemError> {
        Err(SystemError::other("not used in these tests"))
    }
    async fn finish(&self, _: &Backup) -> Result<(), SystemError> {
        Err(SystemError::other("not used in these tests"))
    }
    async fn abort(&self, _: &Backup) {}
    async fn status(&self, _: &Backup) -> BackupProgress {
        BackupProgress::default()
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
        Err(SystemError::other("not used in these tests"))
    }
}

fn setup(change: impl FnOnce(&mut ScriptedBackups)) -> (Arc<ScriptedBackups>, Rig) {
    let clock = RunClock::start_virtual();
    let mut script = ScriptedBackups {
        clock,
        restored: Mutex::default(),
        available: vec!["1-backup", "2-backup"],
        rate: Mutex::default(),
        divergent: None,
        fails: None,
    };
    change(&mut script);
    let script = Arc::new(script);
    let system = BackupSystem {
        topology: topology(&["shard:0"]),
        replica_of: |node| Some(("shard:0", node == "n1")),
        backups: Arc::clone(&script) as _,
    };
    let rig = Rig::new(Arc::new(system), clock);
    (script, rig)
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
        let done = rig.inject(&yaml).await;
        assert_eq!(done.outcome, "installed", "{at}: {done:?}");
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
        let done = rig.inject(yaml).await;
        assert_eq!(done.outcome, "indeterminate", "{done:?}");
        assert!(done.evidence.contains("no finished backup"), "{done:?}");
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
        let done = rig.inject("restore: {}").await;
        assert_eq!(done.outcome, "indeterminate", "{done:?}");
        assert!(done.evidence.contains(expected), "{done:?}");
        assert!(rig.backend.running().is_empty());
        let problems = rig.validity_problems();
        assert!(
            problems.iter().any(|problem| problem.contains("left all nodes down")),
            "{problems:?}"
        );
    }
}
