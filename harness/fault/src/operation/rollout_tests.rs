//! Tests of rollouts in virtual time, with fake nodes and a workload whose results depend on the leaders' releases.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{Backend as _, NodeSignal};
use firedrill_core::{
    base::{Nanos, RunClock},
    history::{Class, GroupStatus, MigrationEnd, NodeStatus, Outcome},
};
use firedrill_system::{
    AcceptedOperation, AdminOperation, Goal, Leadership, Membership, OperationProgress, Releases, SystemError,
};
use firedrill_workload::WorkloadStats;

use crate::testing::{FakeBackend, FakeSystem, Rig, cancel_after};

/// Three fake nodes, each of which initially leads one group.
struct Fleet {
    /// For each node, the release for its next start and the release it is running.
    releases: Mutex<BTreeMap<String, (String, String)>>,
    leaders: Mutex<BTreeMap<String, (String, u64)>>,
    backend: Mutex<Option<Arc<FakeBackend>>>,
    clock: RunClock,
    /// When each node was last started.
    started: Mutex<BTreeMap<String, Nanos>>,
    /// Log of requests to track and cancel rollouts.
    tracking_log: Mutex<Vec<String>>,
    quirks: Quirks,
}

/// Misbehaviours of a fleet.
#[derive(Default)]
struct Quirks {
    /// A node that never catches up when it runs this release.
    lags: Option<(&'static str, &'static str)>,
    /// Time that every node needs to catch up after a start.
    catch_up_time: Duration,
    /// A node that fails to switch to this release.
    stuck_release: Option<(&'static str, &'static str)>,
    /// A node that does not report its release.
    hides_release: Option<&'static str>,
    /// A node that does not answer until this time.
    silent: Option<(&'static str, Nanos)>,
    /// Once this node has restarted, no other node answers.
    silences_others: Option<&'static str>,
    /// A node to which leader transfers fail.
    rejects_leadership: Option<&'static str>,
    /// Whether `set_release` panics.
    panics: bool,
    /// Whether requests to `2-bad` hang instead of failing.
    hangs: bool,
    /// Time to cancel a tracked rollout, or `None` if the system does not track rollouts.
    cancel_delay: Option<Duration>,
}

impl Fleet {
    /// Returns whether `node` is behind the commit index.
    fn is_behind(&self, node: &str) -> bool {
        let release = &self.releases.lock().unwrap()[node].1;
        let warm = self
            .started
            .lock()
            .unwrap()
            .get(node)
            .map(|at| at.plus(self.quirks.catch_up_time));
        self.quirks.lags == Some((node, release)) || warm.is_some_and(|warm| self.clock.now() < warm)
    }

    /// Moves the leaders of the stopped `node` to the first running node.
    fn elect_another(&self, node: &str) {
        let successor = ["n1", "n2", "n3"].into_iter().find(|successor| self.runs(successor));
        for (leader, term) in self.leaders.lock().unwrap().values_mut() {
            if let (true, Some(successor)) = (leader == node, successor) {
                (*leader, *term) = (successor.to_owned(), *term + 1);
            }
        }
    }

    fn is_silent(&self, node: &str) -> bool {
        let waits = self
            .quirks
            .silent
            .is_some_and(|(name, until)| name == node && self.clock.now() < until);
        let silenced = |name: &str| name != node && self.started.lock().unwrap().contains_key(name);
        waits || self.quirks.silences_others.is_some_and(silenced)
    }

    fn runs(&self, node: &str) -> bool {
        self.backend
            .lock()
            .unwrap()
            .as_ref()
            .is_some_and(|backend| backend.running().contains(node))
    }
    fn start(&self, node: &str) {
        // A running node is not started again.
        if self.runs(node) {
            return;
        }
        self.elect_another(node);
        // Starting a node switches it to its next release.
        let mut releases = self.releases.lock().unwrap();
        if let Some((next, now)) = releases.get_mut(node)
            && self.quirks.stuck_release != Some((node, next))
        {
            now.clone_from(next);
        }
        self.started.lock().unwrap().insert(node.to_owned(), self.clock.now());
    }

    fn status(&self, node: &str) -> Option<NodeStatus> {
        if !self.runs(node) {
            self.elect_another(node);
            return None;
        }
        if self.is_silent(node) {
            return None;
        }
        // A lagging node also reports a stale commit index.
        let index = if self.is_behind(node) { 99 } else { 100 };
        let leaders = self.leaders.lock().unwrap();
        let groups = leaders.iter().map(|(group, (leader, term))| GroupStatus {
            group: group.clone(),
            leader: leader == node,
            term: *term,
            commit: index,
            applied: index,
            digest: 0,
            in_sync: None,
            term_inferred: false,
        });
        Some(NodeStatus {
            groups: groups.collect(),
            release: match self.quirks.hides_release == Some(node) {
                true => String::new(),
                false => self.releases.lock().unwrap()[node].1.clone(),
            },
            ..NodeStatus::default()
        })
    }
}

#[async_trait]
impl Leadership for Fleet {
    async fn transfer_leader(&self, group: &str, to: &str) -> Result<(), SystemError> {
        if self.quirks.rejects_leadership == Some(to) {
            return Err(SystemError::other("transfer rejected"));
        }
        let mut leaders = self.leaders.lock().unwrap();
        let (leader, term) = leaders
            .get_mut(group)
            .ok_or_else(|| SystemError::other("no such group"))?;
        (*leader, *term) = (to.to_owned(), *term + 1);
        Ok(())
    }
}

#[async_trait]
impl Membership for Fleet {
    async fn wipe(&self, _: &str) -> Result<firedrill_system::WipeOutcome, SystemError> {
        Err(SystemError::other("it has no data"))
    }

    async fn start_operation(&self, request: &AdminOperation) -> Result<AcceptedOperation, SystemError> {
        let AdminOperation::Migration {
            goal: Goal::RollOut { stages, to },
            ..
        } = request
        else {
            return Err(SystemError::other("only rollouts are supported"));
        };
        if self.quirks.cancel_delay.is_none() {
            return Err(SystemError::other("rollouts are not tracked"));
        }
        let mut tracking_log = self.tracking_log.lock().unwrap();
        tracking_log.push(format!("{stages:?} as {to}"));
        Ok(AcceptedOperation {
            operation: tracking_log.len() as u64,
            text: String::new(),
        })
    }

    async fn abort_operation(&self, operation: u64) -> Result<String, SystemError> {
        self.clock.sleep(self.quirks.cancel_delay.unwrap_or_default()).await;
        self.tracking_log.lock().unwrap().push(format!("not {operation}"));
        Ok(String::new())
    }

    async fn operation_status(&self, _: u64) -> Option<OperationProgress> {
        Some(OperationProgress {
            ended: Some((MigrationEnd::Completed, String::new())),
            ..OperationProgress::default()
        })
    }
}

impl Releases for Fleet {
    fn set_release(&self, node: &str, release: &str) -> Result<(), SystemError> {
        assert!(!self.quirks.panics, "on purpose");
        let mut releases = self.releases.lock().unwrap();
        releases.get_mut(node).expect("a node of the fleet").0 = release.to_owned();
        Ok(())
    }
}

/// Sends requests to each group's leader in a loop. Requests to a leader on `2-bad` fail or hang.
async fn users(fleet: Arc<Fleet>, stats: WorkloadStats, clock: RunClock) {
    loop {
        for leader in leaders(&fleet) {
            let bad = fleet.releases.lock().unwrap()[&leader].1 == "2-bad";
            match (bad, fleet.quirks.hangs) {
                (true, true) => stats.record_hanging(Class::Send),
                (true, false) => stats.record_outcome(Class::Send, Outcome::Failed),
                (false, _) => stats.record_outcome(Class::Send, Outcome::Ok),
            }
        }
        clock.sleep(Duration::from_millis(20)).await;
    }
}

fn fleet(change: impl FnOnce(&mut Quirks)) -> (Arc<Fleet>, Rig) {
    let mut quirks = Quirks::default();
    change(&mut quirks);
    let clock = RunClock::start_virtual();
    let nodes = ["n1", "n2", "n3"].map(str::to_owned);
    let leaders = nodes
        .iter()
        .zip(0..)
        .map(|(node, i)| (format!("shard:{i}"), (node.clone(), 1)));
    let fleet = Arc::new(Fleet {
        leaders: Mutex::new(leaders.collect()),
        releases: Mutex::new(nodes.map(|node| (node, ("2".to_owned(), "2".to_owned()))).into()),
        backend: Mutex::default(),
        clock,
        started: Mutex::default(),
        tracking_log: Mutex::default(),
        quirks,
    });
    let (observed, started) = (Arc::clone(&fleet), Arc::clone(&fleet));
    let mut system = FakeSystem::new(&["shard:0", "shard:1", "shard:2"], move |node| observed.status(node));
    system.topology.nodes.truncate(3);
    system.on_start = Box::new(move |node| started.start(node));
    system.leadership = Some(Arc::clone(&fleet) as _);
    system.membership = Some(Arc::clone(&fleet) as _);
    system.releases = Some(Arc::clone(&fleet) as _);
    let mut rig = Rig::new(system);
    *fleet.backend.lock().unwrap() = Some(Arc::clone(&rig.backend));
    let stats = WorkloadStats::for_test(clock);
    rig.engine = rig.engine.clone().with_workload_stats(stats.clone());
    tokio::spawn(users(Arc::clone(&fleet), stats, clock));
    (fleet, rig)
}

const GATE: &str = "gate: { health: { require: [\"send.success >= 95%\"], for: 1s, timeout: 4s } }";

fn running_releases(fleet: &Fleet) -> Vec<String> {
    let releases = fleet.releases.lock().unwrap();
    releases.values().map(|(_, now)| now.clone()).collect()
}

fn leaders(fleet: &Fleet) -> Vec<String> {
    let leaders = fleet.leaders.lock().unwrap();
    leaders.values().map(|(leader, _)| leader.clone()).collect()
}

/// Returns a gated upgrade to `2-bad` that is expected to roll back.
fn bad_upgrade() -> String {
    format!("upgrade: {{ to: 2-bad, batch: 33%, {GATE}, on_failure: rollback, expect_outcome: aborted }}")
}

/// Returns an upgrade to release 1 without a gate that is expected to roll back. `options` is empty or starts with a
/// comma.
fn failing_upgrade(options: &str) -> String {
    format!("upgrade: {{ {TO_1}, on_failure: rollback, expect_outcome: aborted{options} }}")
}

#[tokio::test(start_paused = true)]
async fn restarts_every_node_and_restores_leaders() {
    let (fleet, rig) = fleet(|_| {});
    rig.install(&format!("rolling_restart: {{ batch: 34%, {GATE} }}")).await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
    assert_eq!(leaders(&fleet), ["n1", "n2", "n3"]);
    let restart = |node| {
        ["stop", "start", "catch_up", "lead"]
            .map(|phase| format!("{phase} {node}"))
            .join(", ")
    };
    // 34% of three nodes gives batches of two and one.
    let expected = format!(
        "{}, {}, gate 1, {}, gate 2",
        restart("n1"),
        restart("n2"),
        restart("n3")
    );
    assert_eq!(rig.phases().join(", "), expected);
    assert_eq!(rig.backend.running().len(), 4);
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn throttle_pauses_rollout_but_not_rollback() {
    let (_, rig) = fleet(|_| {});
    rig.inject("rolling_restart: { gate: none, throttle: { pause: 3s } }")
        .await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
    let it = rig.migration();
    let pauses: Vec<Duration> = it
        .phases
        .iter()
        .filter(|phase| phase.name == "pause")
        .map(|phase| phase.duration(Nanos(0)))
        .collect();
    assert_eq!(pauses, [Duration::from_secs(3); 2], "two pauses for three nodes");
    assert!(it.phases[0].name.starts_with("stop"), "{:?}", it.phases);

    let (_, rig) = fleet(|it| it.lags = Some(("n3", "1")));
    rig.inject(&failing_upgrade(", throttle: { pause: 3s }")).await;
    assert_eq!(rig.end().0, MigrationEnd::Aborted);
    let phases = rig.migration().phases;
    let back = phases.iter().position(|phase| phase.name.starts_with("back")).unwrap();
    assert!(phases[back..].iter().all(|phase| phase.name != "pause"), "{phases:?}");
}

#[tokio::test(start_paused = true)]
async fn abort_rolls_back_from_any_phase() {
    // Abort during a restart, between restarts and at a gate. Each time, all nodes return to the old release.
    for (at, touched) in [("start", 1), ("66%", 2), ("gate", 1)] {
        let (fleet, rig) = fleet(|_| {});
        rig.install(&format!(
            "upgrade: {{ to: \"1\", batch: 33%, {GATE}, interrupt: {{ at: {at}, with: abort }} }}"
        ))
        .await;
        let restarted = format!("{touched} of 3 nodes");
        rig.assert_ended(MigrationEnd::Aborted, &["an operator requested the abort", &restarted]);
        assert_eq!(running_releases(&fleet), ["2", "2", "2"], "{at}");
        assert_eq!(rig.backend.running().len(), 4, "{at}");
        rig.assert_valid_and_clean();
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_keeps_throttle() {
    let (_, rig) = fleet(|_| {});
    let interrupt = "interrupt: { at: lead, with: { kill: controller } }";
    rig.inject(&format!(
        "rolling_restart: {{ gate: none, throttle: {{ pause: 2s }}, {interrupt} }}"
    ))
    .await;
    let it = rig.migration();
    assert_eq!(it.taken_over, 1);
    let pauses = it.phases.iter().filter(|phase| phase.name == "pause").count();
    assert_eq!(pauses, 2, "{:?}", it.phases);
}

#[tokio::test(start_paused = true)]
async fn failing_or_hanging_release_fails_first_gate_and_rolls_back() {
    for hangs in [false, true] {
        let (fleet, rig) = fleet(|it| it.hangs = hangs);
        rig.inject(&bad_upgrade()).await;
        rig.assert_ended(MigrationEnd::Aborted, &["after batch 1", "send.success"]);
        assert_eq!(running_releases(&fleet), ["2", "2", "2"]);
        rig.assert_valid_and_clean();
    }
}

#[tokio::test(start_paused = true)]
async fn system_tracks_rollout_and_rollback() {
    let (fleet, rig) = fleet(|it| it.cancel_delay = Some(Duration::ZERO));
    rig.inject(&bad_upgrade()).await;
    let tracking_log = fleet.tracking_log.lock().unwrap().clone();
    assert_eq!(
        tracking_log,
        ["[[\"n1\"], [\"n2\"], [\"n3\"]] as 2-bad", "not 1", "[[\"n1\"]] as 2"]
    );
    rig.assert_ended(MigrationEnd::Aborted, &["(operation 3)"]);
}

#[tokio::test(start_paused = true)]
async fn slow_tracking_does_not_delay_rollback() {
    let (fleet, rig) = fleet(|it| it.cancel_delay = Some(Duration::from_secs(60)));
    rig.inject(&bad_upgrade()).await;
    assert_eq!(rig.end().0, MigrationEnd::Aborted);
    assert_eq!(running_releases(&fleet), ["2", "2", "2"]);
    let it = rig.migration();
    let gate = it.phases.iter().find(|phase| phase.name == "gate 1").unwrap();
    // The gate itself takes 4 s.
    assert!(gate.duration(Nanos(0)) < Duration::from_secs(5), "{gate:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_gate_stops_rollout_by_default() {
    // A stopped rollout is neither completed nor aborted.
    for ends in ["", ", expect_outcome: completed_or_aborted"] {
        let (fleet, rig) = fleet(|_| {});
        rig.inject(&format!("upgrade: {{ to: 2-bad, batch: 33%, {GATE}{ends} }}"))
            .await;
        assert_eq!(rig.end().0, MigrationEnd::Stopped);
        assert_eq!(running_releases(&fleet), ["2-bad", "2", "2"]);
        rig.assert_problem("but ended as stopped");
    }
}

#[tokio::test(start_paused = true)]
async fn bad_release_reaches_all_nodes_without_gate() {
    let (fleet, rig) = fleet(|_| {});
    rig.inject("upgrade: { to: 2-bad, gate: none }").await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
    assert_eq!(running_releases(&fleet), ["2-bad", "2-bad", "2-bad"]);
}

#[tokio::test(start_paused = true)]
async fn lagging_node_fails_rollout() {
    let (fleet, rig) = fleet(|it| it.lags = Some(("n2", "1")));
    rig.inject(&format!(
        "upgrade: {{ to: \"1\", batch: 33%, {GATE}, expect_outcome: stopped }}"
    ))
    .await;
    rig.assert_ended(MigrationEnd::Stopped, &["n2 did not catch up", "behind in shard:0"]);
    assert_eq!(running_releases(&fleet), ["1", "1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_resumes_rollout() {
    for at in ["start", "lead", "gate", "50%"] {
        let (fleet, rig) = fleet(|_| {});
        let yaml = format!(
            "upgrade: {{ to: \"1\", batch: 33%, {GATE}, interrupt: {{ at: {at}, with: {{ kill: controller }} }} }}"
        );
        rig.install(&yaml).await;
        assert_eq!(running_releases(&fleet), ["1", "1", "1"], "{at}");
        let it = rig.migration();
        assert_eq!(it.taken_over, 1, "{at}");
        assert_eq!(it.ended.as_ref().unwrap().0, MigrationEnd::Completed, "{at}");
        // No node is stopped twice.
        let stops = it.phases.iter().filter(|phase| phase.name.starts_with("stop")).count();
        assert_eq!(stops, 3, "{at}: {:?}", it.phases);
        assert_eq!(leaders(&fleet), ["n1", "n2", "n3"], "{at}");
        rig.assert_valid_and_clean();
    }
}

const TO_1: &str = "to: \"1\", gate: none";

#[tokio::test(start_paused = true)]
async fn node_that_fails_its_restart_is_rolled_back() {
    let (fleet, rig) = fleet(|it| it.lags = Some(("n2", "1")));
    rig.inject(&failing_upgrade("")).await;
    rig.assert_ended(MigrationEnd::Aborted, &["2 of 3 nodes restarted"]);
    assert_eq!(running_releases(&fleet), ["2", "2", "2"]);
    assert_eq!(leaders(&fleet), ["n1", "n2", "n3"]);
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn rollback_continues_past_failed_node() {
    let (fleet, rig) = fleet(|it| {
        it.lags = Some(("n3", "1"));
        it.stuck_release = Some(("n2", "2"));
    });
    rig.inject(&format!("upgrade: {{ {TO_1}, on_failure: rollback }}"))
        .await;
    rig.assert_ended(MigrationEnd::Stopped, &["n2 was started on release 2 but reports 1"]);
    assert_eq!(running_releases(&fleet), ["2", "1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_resumes_rollback() {
    let (fleet, rig) = fleet(|it| it.lags = Some(("n3", "1")));
    rig.inject(&failing_upgrade(
        ", interrupt: { at: back, with: { kill: controller } }",
    ))
    .await;
    assert_eq!(rig.end().0, MigrationEnd::Aborted);
    assert_eq!(rig.migration().taken_over, 1);
    assert_eq!(running_releases(&fleet), ["2", "2", "2"]);
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn upgrade_is_skipped_if_release_is_unknown() {
    let (_, rig) = fleet(|it| it.hides_release = Some("n1"));
    let done = rig
        .inject(&format!("upgrade: {{ {TO_1}, on_failure: rollback }}"))
        .await;
    assert_eq!(done.outcome, "skipped", "{done:?}");
    assert!(done.evidence.contains("n1 does not report"), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn stopped_node_is_skipped_and_reported() {
    let (_, rig) = fleet(|_| {});
    rig.backend.signal(&["n3".to_owned()], NodeSignal::Kill).await.unwrap();
    rig.inject("rolling_restart: { gate: none }").await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
    assert!(!rig.backend.running().contains("n3"));
    rig.assert_problem("not n3");
}

#[tokio::test(start_paused = true)]
async fn cancelled_rollout_leaves_no_node_down() {
    // Cancel while n1 is shutting down, then while n2 is.
    for wait in [1, 4] {
        let (_, rig) = fleet(|_| {});
        *rig.backend.stop_time.lock().unwrap() = Some(Duration::from_secs(3));
        let yaml = "rolling_restart: { gate: none }";
        let (done, _) = cancel_after(&rig, yaml, Duration::from_secs(wait)).await;
        assert_eq!(done.outcome, "indeterminate", "{done:?}");
        assert_eq!(rig.backend.running().len(), 4, "after {wait} s");
        // No delayed command stops a node afterwards.
        RunClock::start_virtual().sleep(Duration::from_secs(10)).await;
        assert_eq!(rig.backend.running().len(), 4, "after {wait} s");
        rig.assert_valid_and_clean();
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_rollout_leaves_no_node_down() {
    // The start is retried once. If that also fails, the run is inconclusive.
    for (fails, running, problems) in [(1, 4, 0), (2, 3, 1)] {
        let (_, rig) = fleet(|_| {});
        rig.backend.start_fails.lock().unwrap().insert("n2".to_owned(), fails);
        rig.inject("rolling_restart: { gate: none, expect_outcome: stopped }")
            .await;
        assert_eq!(rig.end().0, MigrationEnd::Stopped);
        assert_eq!(rig.backend.running().len(), running);
        let reported = rig.validity_problems();
        assert_eq!(reported.len(), problems, "{reported:?}");
        assert!(
            reported.iter().all(|problem| problem.contains("left n2 down")),
            "{reported:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn controller_panic_leaves_no_node_down() {
    let (_, rig) = fleet(|it| it.panics = true);
    rig.assert_indeterminate(&format!("upgrade: {{ {TO_1} }}"), "controller failed")
        .await;
    assert_eq!(rig.backend.running().len(), 4);
    assert!(rig.is_clean());
}

#[tokio::test(start_paused = true)]
async fn rollout_is_not_installed_if_first_stop_fails() {
    let (_, rig) = fleet(|_| {});
    *rig.backend.stop_time.lock().unwrap() = None;
    let done = rig
        .inject("rolling_restart: { gate: none, expect_outcome: stopped }")
        .await;
    assert_eq!(done.outcome, "indeterminate", "{done:?}");
    assert_eq!(rig.changes("1-it"), ["requested", "indeterminate"]);
}

#[tokio::test(start_paused = true)]
async fn roles_are_polled_until_node_answers() {
    let (fleet, rig) = fleet(|it| it.silent = Some(("n1", Nanos::from_millis(2000))));
    rig.inject("rolling_restart: { gate: none }").await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
    assert_eq!(leaders(&fleet), ["n1", "n2", "n3"]);
}

#[tokio::test(start_paused = true)]
async fn node_with_unknown_roles_is_not_stopped() {
    let (_, rig) = fleet(|it| it.silent = Some(("n2", Nanos::from_millis(60_000))));
    rig.assert_indeterminate(
        "rolling_restart: { on: { nodes: [n2] }, gate: none }",
        "n2 did not answer",
    )
    .await;
    assert!(rig.migration().phases.is_empty(), "no phase was entered");
}

#[tokio::test(start_paused = true)]
async fn silent_leaders_do_not_imply_catch_up() {
    let (_, rig) = fleet(|it| {
        it.lags = Some(("n1", "2"));
        it.silences_others = Some("n1");
    });
    rig.inject("rolling_restart: { gate: none }").await;
    rig.assert_ended(MigrationEnd::Stopped, &["n1 did not catch up", "no node reports"]);
}

#[tokio::test(start_paused = true)]
async fn canary_without_leaders_fails_gated_rollout() {
    let rejects_leadership = || fleet(|it| it.rejects_leadership = Some("n1"));
    let (fleet, rig) = rejects_leadership();
    rig.inject(&format!("upgrade: {{ to: \"1\", batch: 33%, {GATE} }}"))
        .await;
    rig.assert_ended(MigrationEnd::Stopped, &["n1 regained none of its leaders"]);
    assert_eq!(running_releases(&fleet), ["1", "2", "2"]);
    // Without a gate, other nodes may keep the leaders.
    let (_, rig) = rejects_leadership();
    rig.inject(&format!("upgrade: {{ {TO_1} }}")).await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
}

#[tokio::test(start_paused = true)]
async fn timeout_stops_rollout_before_next_node() {
    let (fleet, rig) = fleet(|_| {});
    *rig.backend.stop_time.lock().unwrap() = Some(Duration::from_secs(2));
    rig.inject(&failing_upgrade(", timeout: 3s")).await;
    // n1 and n2 take 4 s. The rollback has its own 3 s timeout.
    rig.assert_ended(MigrationEnd::Aborted, &["before restarting n3"]);
    assert_eq!(running_releases(&fleet), ["2", "2", "2"]);
}

#[tokio::test(start_paused = true)]
async fn late_completion_is_indeterminate() {
    let (_, rig) = fleet(|_| {});
    *rig.backend.stop_time.lock().unwrap() = Some(Duration::from_secs(2));
    rig.assert_indeterminate("rolling_restart: { gate: none, timeout: 5s }", "not within 5s")
        .await;
}

#[tokio::test(start_paused = true)]
async fn polled_phase_end_is_bounded_by_poll_interval() {
    let (_, rig) = fleet(|it| it.catch_up_time = Duration::from_millis(205));
    rig.inject("rolling_restart: { gate: none }").await;
    for phase in rig.migration().phases {
        let expected = if phase.name.starts_with("catch_up") { 10 } else { 0 };
        assert_eq!(
            Duration::from_nanos(phase.to_bound_ns).as_millis(),
            expected,
            "{phase:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn start_evidence_survives_controller_kill() {
    let (_, rig) = fleet(|_| {});
    *rig.backend.stop_time.lock().unwrap() = Some(Duration::from_secs(3));
    let interrupt = "interrupt: { at: stop, with: { kill: controller } }";
    let done = rig
        .inject(&format!("rolling_restart: {{ gate: none, {interrupt} }}"))
        .await;
    assert_eq!(rig.end().0, MigrationEnd::Completed);
    assert_eq!(rig.migration().taken_over, 1);
    assert!(done.evidence.contains("n1"), "{done:?}");
    // n1 is stopped only once, so three nodes take 9 s.
    let stops = rig.migration().until().unwrap();
    assert!(stops < Nanos::from_millis(9100), "{stops:?}");
}
