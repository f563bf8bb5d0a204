//! End-to-end tests of the messaging service: three processes behind link proxies, under the real workload.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use firedrill::{
    backend::{
        Backend, BackendConfig, NodeSignal,
        journal::{Journal, StateDir, unique_run},
        process::ProcessBackend,
    },
    base::{RngStreams, RunClock},
    history::{
        self, Class, Event, Header, MigrationEnd, Operation, Outcome, ProgressCounts, Recorder, RecorderLimits, Subject,
    },
    system::{AdminOperation, Goal, System, Throttle, WorkloadContext},
    target::{Observations, group_of, leader_of},
    workload::{LoadSpec, ProbeSpec, RetrySpec, ScheduleSpec, Workload},
};
use firedrill_chat::system::{Messaging, MessagingEntry, MessagingSpec};

struct Cluster {
    backend: Arc<ProcessBackend>,
    system: Messaging,
    recorder: Recorder,
    clock: RunClock,
    history: PathBuf,
}

impl Cluster {
    async fn start(dir: &Path, spares: u32) -> Self {
        let clock = RunClock::start();
        let streams = RngStreams::new(11);
        let state = StateDir::at(&dir.join("state"));
        let backend = ProcessBackend::start(BackendConfig {
            system: "main".to_owned(),
            scenario: "test".to_owned(),
            logs: dir.join("logs"),
            clock,
            streams,
            journal: Journal::create(dir, &unique_run("messaging-test"), &state).expect("a journal"),
        });
        let backend = Arc::new(backend.await.expect("a backend"));
        let spec = MessagingSpec {
            nodes: 3,
            zones: vec!["a".to_owned(), "b".to_owned()],
            settings: MessagingEntry {
                shards: Some(3),
                login_limit: "200/s".parse().ok(),
                ..MessagingEntry::default()
            },
            spares,
            ..MessagingSpec::default()
        };
        let system = Messaging::new("main", &spec, 11).expect("a valid spec");
        let mut system = system.with_program(env!("CARGO_BIN_EXE_firedrill").into());
        system.layout(&*backend, &dir.join("nodes")).await.expect("laid out");
        for node in &system.topology().nodes.clone() {
            let spec = system.node_spec(&node.name).expect("a node");
            backend.start(&spec).await.expect("started");
        }
        let history = dir.join(history::FILE_NAME);
        let header = Header {
            started: "2030-01-01T00:00:00Z".to_owned(),
            ..Header::new(serde_json::Value::Null)
        };
        Self {
            backend,
            system,
            recorder: Recorder::create(&history, header, RecorderLimits::default()).expect("a history"),
            clock,
            history,
        }
    }

    /// Polls the status of every node.
    async fn statuses(&self) -> Observations {
        let mut observed = Observations::new();
        for node in &self.system.topology().nodes {
            if let Some(status) = self.system.observe(&node.name).await {
                observed.insert(node.name.clone(), status);
            }
        }
        observed
    }

    /// Waits until `group` has a leader other than `except`, and returns it.
    async fn leader(&self, group: &str, except: Option<&str>) -> String {
        let deadline = self.clock.now().plus(Duration::from_secs(30));
        loop {
            if let Some(leader) = leader_of(group, &self.statuses().await)
                && Some(leader.as_str()) != except
            {
                return leader;
            }
            assert!(self.clock.now() < deadline, "{group} has no leader");
            self.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until `count` more sends are acknowledged.
    async fn wait_for_acks(&self, workload: &dyn Workload, when: &str, count: u64) {
        let acknowledged = || {
            workload
                .progress()
                .classes
                .get(&Class::Send)
                .map_or(0, |class| class.ok)
        };
        let (before, deadline) = (acknowledged(), self.clock.now().plus(Duration::from_secs(60)));
        while acknowledged() < before + count {
            assert!(
                self.clock.now() < deadline,
                "too few acknowledged sends {when}: {:?}",
                workload.progress()
            );
            self.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    async fn kill(&self, nodes: &[String]) {
        self.backend.signal(nodes, NodeSignal::Kill).await.expect("killed");
    }

    async fn start_node(&self, node: &str) {
        let spec = self.system.node_spec(node).expect("a node");
        self.backend.start(&spec).await.expect("started");
    }
}

/// Creates a temporary directory, in memory if possible: it survives killed processes, and a busy disk cannot fail the
/// test.
fn temp_dir() -> tempfile::TempDir {
    let temp_dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    temp_dir.expect("a temporary directory")
}

fn load() -> LoadSpec {
    LoadSpec {
        system: "main".to_owned(),
        class: Class::Send,
        users: 12,
        devices: 2,
        size_bytes: 128,
        schedule: ScheduleSpec::Constant { per_s: 60.0 },
        retry: RetrySpec {
            attempts: 6,
            budget_per_s: 1000,
            ..RetrySpec::default()
        },
        op_timeout_ms: 2000,
        in_flight_max: 5000,
        probe: Some(ProbeSpec { per_s: 10.0 }),
        request: None,
        settings: serde_json::Map::new(),
    }
}

fn sends(events: &[Event]) -> Vec<&Operation> {
    let ops = events.iter().filter_map(|event| match event {
        Event::Op(op) if op.class == Class::Send => Some(op),
        _ => None,
    });
    ops.collect()
}

/// Starts a cluster and its workload, and waits until all sessions are connected and 100 messages are acknowledged.
async fn under_load(dir: &Path, spares: u32) -> (Cluster, Box<dyn Workload>) {
    let cluster = Cluster::start(dir, spares).await;
    for shard in 0..3 {
        cluster.leader(&group_of(shard), None).await;
    }
    let context = WorkloadContext {
        recorder: cluster.recorder.clone(),
        clock: cluster.clock,
        streams: RngStreams::new(11),
        number: 0,
    };
    let mut workload = cluster.system.workload(&[load()], context).expect("a workload");
    workload.prepare().await.expect("all sessions connect");
    let progress = workload.progress();
    assert_eq!(progress.sessions_connected, progress.sessions_total);
    workload.start().await.expect("sending");
    cluster.wait_for_acks(&*workload, "before the fault", 100).await;
    (cluster, workload)
}

/// Finishes a run as the controller does, checks the history and returns its events.
async fn finish(cluster: Cluster, mut workload: Box<dyn Workload>) -> Vec<Event> {
    workload.stop_sending().await;
    let drained = workload.drain(Duration::from_secs(30)).await;
    assert!(drained, "not drained: {:?}", workload.progress());
    assert_eq!(workload.pending(), 0);
    workload.fence().await.expect("fenced");
    let read = workload.read_back().await;
    assert_eq!(read.incomplete, 0);
    cluster
        .system
        .record_final_state(&cluster.recorder, cluster.clock)
        .await;
    workload.shut_down().await;
    cluster.recorder.finish().expect("written");
    let torn_down = cluster.backend.tear_down().await.expect("torn down");
    assert!(torn_down.left.is_empty(), "{torn_down:?}");
    let events = history::read(&cluster.history).expect("readable").events;
    check_history(&events);
    events
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_kill_loses_no_acked_messages() {
    let dir = temp_dir();
    let (cluster, workload) = under_load(dir.path(), 0).await;
    let group = group_of(0);
    let leader = cluster.leader(&group, None).await;
    let needs = cluster
        .system
        .affected_groups(std::slice::from_ref(&leader), &cluster.statuses().await);
    assert!(needs.contains(&group), "{needs:?}");
    cluster.kill(std::slice::from_ref(&leader)).await;
    let next = cluster.leader(&group, Some(&leader)).await;
    assert_ne!(next, leader);
    cluster.wait_for_acks(&*workload, "after the kill", 150).await;
    cluster.start_node(&leader).await;
    cluster.wait_for_acks(&*workload, "after the restart", 60).await;
    finish(cluster, workload).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_power_loss_loses_no_acked_messages() {
    let dir = temp_dir();
    let (cluster, workload) = under_load(dir.path(), 0).await;
    let nodes = &cluster.system.topology().nodes;
    let nodes: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
    cluster.kill(&nodes).await;
    for node in &nodes {
        cluster.start_node(node).await;
    }
    cluster.wait_for_acks(&*workload, "after the power loss", 210).await;
    finish(cluster, workload).await;
}

/// Runs a migration to its end. Returns its outcome, the phases observed and its final progress.
async fn run_migration(cluster: &Cluster, goal: Goal) -> (MigrationEnd, Vec<String>, ProgressCounts) {
    let request = AdminOperation::Migration {
        goal,
        throttle: Throttle::default(),
    };
    run_operation(cluster, request).await
}

async fn run_operation(cluster: &Cluster, request: AdminOperation) -> (MigrationEnd, Vec<String>, ProgressCounts) {
    let membership = cluster.system.membership().unwrap();
    let accepted = membership.start_operation(&request).await.expect("taken");
    wait_for_operation(cluster, accepted.operation).await
}

async fn wait_for_operation(cluster: &Cluster, operation: u64) -> (MigrationEnd, Vec<String>, ProgressCounts) {
    let deadline = cluster.clock.now().plus(Duration::from_secs(60));
    let mut phases: Vec<String> = Vec::new();
    loop {
        if let Some(status) = cluster.system.membership().unwrap().operation_status(operation).await {
            if let Some((outcome, _)) = status.ended {
                return (outcome, phases, status.done);
            }
            if phases.last() != Some(&status.phase) {
                phases.push(status.phase);
            }
        }
        assert!(
            cluster.clock.now() < deadline,
            "the operation did not finish: {phases:?}"
        );
        cluster.clock.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spare_holds_replicas_only_while_added() {
    let dir = temp_dir();
    let (cluster, workload) = under_load(dir.path(), 1).await;
    let replica_count = |observed: &Observations| observed["n4"].groups.len();
    assert_eq!(replica_count(&cluster.statuses().await), 0);
    let nodes = || vec!["n4".to_owned()];

    let (outcome, phases, done) = run_migration(&cluster, Goal::AddNodes { nodes: nodes() }).await;
    assert_eq!(outcome, MigrationEnd::Completed);
    assert!(phases.iter().any(|phase| phase == "move_replicas"), "{phases:?}");
    // With nine replicas on four nodes, two replicas move and their state is transferred.
    assert!(
        done.items >= 2 && done.items_total >= done.items && done.bytes > 0,
        "{done:?}"
    );
    assert_eq!(replica_count(&cluster.statuses().await), 2);
    cluster.wait_for_acks(&*workload, "after adding the node", 110).await;

    let (outcome, phases, _) = run_migration(
        &cluster,
        Goal::RemoveNodes {
            nodes: nodes(),
            any_zone: false,
        },
    )
    .await;
    assert_eq!(outcome, MigrationEnd::Completed);
    assert!(phases.iter().any(|phase| phase == "move_replicas"), "{phases:?}");
    let deadline = cluster.clock.now().plus(Duration::from_secs(20));
    while replica_count(&cluster.statuses().await) > 0 {
        assert!(cluster.clock.now() < deadline, "the removed node still holds replicas");
        cluster.clock.sleep(Duration::from_millis(20)).await;
    }
    cluster.wait_for_acks(&*workload, "after removing the node", 110).await;
    finish(cluster, workload).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollout_detects_restarted_node() {
    let dir = temp_dir();
    let (cluster, workload) = under_load(dir.path(), 0).await;
    let node = "n2".to_owned();
    let request = AdminOperation::Migration {
        goal: Goal::RollOut {
            stages: vec![vec![node.clone()]],
            to: String::new(),
        },
        throttle: Throttle::default(),
    };
    let membership = cluster.system.membership().unwrap();
    let accepted = membership.start_operation(&request).await.expect("taken");
    let status = membership.operation_status(accepted.operation).await;
    assert!(
        status.is_none_or(|it| it.ended.is_none()),
        "the rollout must not end before the node restarts"
    );
    cluster.kill(std::slice::from_ref(&node)).await;
    cluster.start_node(&node).await;
    let (outcome, phases, done) = wait_for_operation(&cluster, accepted.operation).await;
    assert_eq!((outcome, done.items), (MigrationEnd::Completed, 1), "{phases:?}");
    cluster.wait_for_acks(&*workload, "after the rollout", 260).await;
    finish(cluster, workload).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shard_split_under_load_moves_conversations() {
    let dir = temp_dir();
    let (cluster, workload) = under_load(dir.path(), 0).await;
    let request = AdminOperation::SplitShard {
        from: group_of(0),
        to: group_of(1),
        slots: Vec::new(),
        freeze_ms_max: None,
        bytes_per_second: None,
    };
    let (outcome, phases, done) = run_operation(&cluster, request).await;
    assert_eq!(outcome, MigrationEnd::Completed, "{phases:?}");
    assert!(
        done.items > 0 && done.items_total == done.items && done.bytes > 0,
        "{done:?}"
    );
    cluster.wait_for_acks(&*workload, "after the shard split", 260).await;
    let events = finish(cluster, workload).await;
    let mut sent = sends(&events);
    sent.sort_by_key(|op| op.intended);
    let mut needed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for op in sent {
        let Subject::Item { log, .. } = &op.subject else {
            continue;
        };
        let known = needed.entry(log).or_default();
        if known.last() != Some(&op.needs.as_str()) {
            known.push(&op.needs);
        }
    }
    let moved = needed.values().filter(|shards| shards.len() > 1);
    let moved: Vec<_> = moved.collect();
    assert!(!moved.is_empty(), "{needed:?}");
    assert!(
        moved.iter().all(|shards| **shards == ["shard:0", "shard:1"]),
        "{needed:?}"
    );
}

/// Checks a few invariants directly, which also shows that the history has enough information for them.
fn check_history(events: &[Event]) {
    let mut devices: BTreeMap<u64, BTreeSet<u32>> = BTreeMap::new();
    let mut delivered: BTreeMap<(u64, u32, u64), u32> = BTreeMap::new();
    let mut read = BTreeSet::new();
    let mut read_in_mid_run = BTreeSet::new();
    let mut digests: BTreeMap<String, BTreeSet<(u64, u64)>> = BTreeMap::new();
    for event in events {
        match event {
            Event::Op(Operation {
                subject: Subject::Device { user, device, .. },
                ..
            }) => {
                devices.entry(*user).or_default().insert(*device);
            }
            Event::Delivered(at) if !at.repeated_on_wire => {
                let item = at.item.expect("the body is intact");
                *delivered.entry((at.user, at.device, item)).or_default() += 1;
            }
            Event::Read(log) if log.after.is_some() => {
                let at = || log.items.iter().map(|item| item.position);
                assert!(
                    at().zip(log.after.unwrap_or(0) + 1..)
                        .all(|(position, n)| position == n)
                );
                read_in_mid_run.extend(log.items.iter().filter_map(|item| item.item));
            }
            Event::Read(log) => {
                assert!(log.complete);
                assert!(
                    log.items.iter().zip(1..).all(|(item, n)| item.position == n),
                    "the log has no gaps"
                );
                read.extend(log.items.iter().map(|item| item.item.expect("the body is intact")));
            }
            Event::Observed(observed) => {
                for group in observed.status.iter().flat_map(|status| &status.groups) {
                    digests
                        .entry(group.group.clone())
                        .or_default()
                        .insert((group.applied, group.digest));
                }
            }
            _ => {}
        }
    }
    let sends = sends(events);
    let acknowledged: Vec<_> = sends.iter().filter(|op| op.outcome == Outcome::Ok).collect();
    assert!(acknowledged.len() >= 310);
    for op in acknowledged {
        let Subject::Item {
            item,
            recipients,
            position,
            ..
        } = &op.subject
        else {
            panic!("a send is about an item");
        };
        assert!(position.is_some() && op.answered_by.is_some());
        assert!(read.contains(item), "lost: {op:?}");
        for device in &devices[&recipients[0]] {
            assert_eq!(
                delivered.get(&(recipients[0], *device, *item)),
                Some(&1),
                "device {device} of {op:?}"
            );
        }
    }
    assert!(delivered.values().all(|times| *times == 1), "duplicate delivery");
    assert!(
        read_in_mid_run.len() > 20 && read_in_mid_run.is_subset(&read),
        "items read during the run must be in the final read: {} of {}",
        read_in_mid_run.len(),
        read.len()
    );
    let attempted: BTreeSet<u64> = sends.iter().map(|op| op.id).collect();
    assert!(read.iter().all(|item| attempted.contains(item)), "phantom item");
    for group in 0..3 {
        let group = group_of(group);
        assert!(
            sends.iter().any(|op| op.probe && op.needs == group),
            "no probe of {group}"
        );
        assert_eq!(digests[&group].len(), 1, "replicas of {group} differ: {digests:?}");
    }
}
