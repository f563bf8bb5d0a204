//! Tests of admin operations against a scripted system and a fake backend, in virtual time.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::Backend as _;
use firedrill_core::{
    base::{Nanos, RunClock},
    history::{FaultChange, MigrationEnd, ProgressCounts},
};
use firedrill_system::{
    AcceptedOperation, AdminOperation, Goal, Membership, OperationProgress, ReplicaMove, SystemError, Throttle,
};

use crate::testing::{FakeSystem, NODES, Rig, cancel_after, names, replica};

/// Duration of each phase of the scripted move.
const PHASE: Duration = Duration::from_millis(500);

/// A system that moves a replica from n1 to n4, spending [`PHASE`] in each phase after the request.
struct ScriptedSystem {
    clock: RunClock,
    /// The phases to go through. They are followed by `end`, or the operation never ends if that is `None`.
    script: &'static [&'static str],
    end: Option<MigrationEnd>,
    began: Mutex<Option<Nanos>>,
    asked: Mutex<u32>,
    /// The last request.
    request: Mutex<Option<AdminOperation>>,
    /// Response time of a status request.
    response_time: Duration,
    /// Interval after the start, in ms, during which the status is one phase out of date.
    behind: (u64, u64),
    /// Whether the status never comes from the coordinator itself.
    second_hand: bool,
    /// The individual moves at each position in the script.
    moves: Vec<Vec<ReplicaMove>>,
    /// When an abort was accepted, and the error with which to reject one, if any.
    aborted_at: Mutex<Option<Nanos>>,
    abort_error: Option<&'static str>,
    /// Whether source and target are the same node.
    one_node: bool,
}

#[async_trait]
impl Membership for ScriptedSystem {
    async fn wipe(&self, _: &str) -> Result<firedrill_system::WipeOutcome, SystemError> {
        Err(SystemError::other("it has no data"))
    }

    async fn start_operation(&self, request: &AdminOperation) -> Result<AcceptedOperation, SystemError> {
        *self.asked.lock().unwrap() += 1;
        *self.request.lock().unwrap() = Some(request.clone());
        self.began.lock().unwrap().get_or_insert(self.clock.now());
        Ok(AcceptedOperation {
            operation: 7,
            text: "n1 accepted operation 7".to_owned(),
        })
    }

    async fn abort_operation(&self, operation: u64) -> Result<String, SystemError> {
        assert_eq!(operation, 7, "the ID that the system assigned");
        if let Some(reason) = self.abort_error {
            return Err(SystemError::other(reason));
        }
        self.aborted_at.lock().unwrap().get_or_insert(self.clock.now());
        Ok("n2 reports that operation 7 is aborting".to_owned())
    }

    async fn operation_status(&self, operation: u64) -> Option<OperationProgress> {
        assert_eq!(operation, 7, "the ID that the system assigned");
        let began = (*self.began.lock().unwrap())?;
        if let Some(since) = *self.aborted_at.lock().unwrap() {
            let over = self.clock.now().since(since) >= PHASE;
            return Some(OperationProgress {
                version: 100,
                from_coordinator: true,
                phase: "aborting".to_owned(),
                ended: over.then(|| (MigrationEnd::Aborted, "an operator requested the abort".to_owned())),
                ..OperationProgress::default()
            });
        }
        let since = self.clock.now().since(began);
        let behind = (self.behind.0..self.behind.1).contains(&u64::try_from(since.as_millis()).unwrap());
        let position = usize::try_from(since.as_millis() / PHASE.as_millis()).unwrap() - usize::from(behind);
        let last = self.script.len() - 1;
        let ended = self.end.filter(|_| position > last);
        Some(OperationProgress {
            version: position as u64,
            from_coordinator: !behind && !self.second_hand,
            phase: self.script[position.min(last)].to_owned(),
            done: ProgressCounts {
                items: position as u64,
                items_total: self.script.len() as u64,
                bytes: 100 * position as u64,
            },
            source: vec!["n1".to_owned()],
            target: vec![if self.one_node { "n1" } else { "n4" }.to_owned()],
            moves: self.moves.get(position).cloned().unwrap_or_default(),
            coordinator: Some("n2".to_owned()),
            waits_for: None,
            ended: ended.map(|outcome| (outcome, "reported by the shard map".to_owned())),
        })
    }
}

impl Rig {
    /// Asserts that n1 is killed as the third phase of the step `yaml` begins.
    async fn assert_kills_n1_in_third_phase(&self, yaml: &str) {
        let clock = RunClock::start_virtual();
        let (done, at) = tokio::join!(self.inject(yaml), async {
            while self.backend.running().contains("n1") {
                clock.sleep(Duration::from_millis(1)).await;
            }
            clock.now().since(Nanos(0))
        });
        assert_eq!(done.outcome, "installed", "{done:?}");
        assert!(at >= 2 * PHASE && at < 2 * PHASE + Duration::from_millis(60), "{at:?}");
        assert_eq!(self.changes("1-it-interrupt"), HEALED_CHANGES);
    }
}

const SCRIPT: &[&str] = &["add_learner", "catch_up", "enter_joint", "leave_joint"];

fn setup(script: &'static [&'static str], end: Option<MigrationEnd>) -> (Arc<ScriptedSystem>, Rig) {
    setup_with(script, end, |_| {})
}

fn setup_with(
    script: &'static [&'static str],
    end: Option<MigrationEnd>,
    change: impl FnOnce(&mut ScriptedSystem),
) -> (Arc<ScriptedSystem>, Rig) {
    let clock = RunClock::start_virtual();
    let mut system = ScriptedSystem {
        clock,
        script,
        end,
        began: Mutex::default(),
        asked: Mutex::default(),
        request: Mutex::default(),
        response_time: Duration::ZERO,
        behind: (0, 0),
        second_hand: false,
        moves: Vec::new(),
        aborted_at: Mutex::default(),
        abort_error: None,
        one_node: false,
    };
    change(&mut system);
    let system = Arc::new(system);
    let status = |node: &str| (node != "n4").then(|| replica("shard:0", node == "n1"));
    let mut fake = FakeSystem::new(&["shard:0", "shard:1"], status);
    (fake.response_time, fake.membership) = (Some(system.response_time), Some(Arc::clone(&system) as _));
    (system, Rig::new(fake))
}

const SELF_ENDING_CHANGES: [&str; 3] = ["requested", "installed", "healed"];
const HEALED_CHANGES: [&str; 4] = ["requested", "installed", "heal requested", "healed"];

/// Returns a step that moves a replica to n4. `options` is empty or starts with a comma.
fn move_replica(options: &str) -> String {
    format!("move_replica: {{ shard: 0, to: {{ node: n4 }}{options} }}")
}

/// Returns such a step with an interrupt.
fn interrupted(at: &str, with: &str) -> String {
    move_replica(&format!(", interrupt: {{ at: {at}, with: {with} }}"))
}

#[tokio::test(start_paused = true)]
async fn records_every_phase_of_an_operation() {
    let (_, rig) = setup(SCRIPT, Some(MigrationEnd::Completed));
    let done = rig.inject("move_replica: { shard: 0, to: { node: n4 } }").await;
    assert_eq!((done.outcome, done.lasts), ("installed", false), "{done:?}");
    assert_eq!(rig.changes("1-it"), SELF_ENDING_CHANGES);
    let it = rig.migration();
    assert_eq!(rig.phases(), SCRIPT);
    for phase in &it.phases {
        let lasted = phase.duration(Nanos(0));
        assert!(
            lasted.abs_diff(PHASE) <= Duration::from_nanos(phase.bound_ns()),
            "{phase:?}"
        );
        assert!(phase.bound_ns() < 30_000_000, "{phase:?}");
    }
    assert_eq!(it.done().items, 4);
    assert_eq!(it.done().bytes, 400);
    assert_eq!(it.operation, Some(7));
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn source_is_killed_in_phase_and_restarted() {
    let (_, rig) = setup(SCRIPT, Some(MigrationEnd::Completed));
    let yaml = move_replica(", interrupt: { at: enter_joint, with: { kill: source }, heal_after: 3s }");
    rig.assert_kills_n1_in_third_phase(&yaml).await;
    assert!(rig.backend.running().contains("n1"), "n1 was restarted");
    let events = rig.fault_events("1-it-interrupt");
    let (FaultChange::Installed { effective, .. }, FaultChange::Healed { healed, .. }) =
        (&events[1].change, &events[3].change)
    else {
        panic!("{events:?}");
    };
    assert_eq!(healed.since(*effective), Duration::from_secs(3));
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn abort_interrupt_expects_aborted_outcome() {
    let (_, rig) = setup(SCRIPT, Some(MigrationEnd::Completed));
    let step = &interrupted("catch_up", "abort");
    rig.install(step).await;
    rig.assert_ended(MigrationEnd::Aborted, &[]);
    assert_eq!(rig.phases(), ["add_learner", "catch_up", "aborting"]);
    assert_eq!(rig.changes("1-it-interrupt"), HEALED_CHANGES);
    rig.assert_valid_and_clean();

    // If the abort is rejected, the operation completes, which is not the expected outcome.
    let too_late = |system: &mut ScriptedSystem| system.abort_error = Some("the new replica is already a voter");
    let (_, rig) = setup_with(SCRIPT, Some(MigrationEnd::Completed), too_late);
    rig.inject(step).await;
    assert_eq!(rig.changes("1-it-interrupt"), ["requested", "skipped"]);
    let problems = rig.validity_problems().join("; ");
    for expected in [
        "already a voter",
        "was expected to end as aborted but ended as completed",
    ] {
        assert!(problems.contains(expected), "{problems}");
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_does_not_repeat_request() {
    let drain = "drain: { on: { node: n1 }, interrupt: { at: move_replicas, with: { kill: controller } } }";
    for (script, yaml) in [
        (SCRIPT, interrupted("catch_up", "{ kill: controller }").as_str()),
        (&["hand_over", "move_replicas"], drain),
    ] {
        let (system, rig) = setup(script, Some(MigrationEnd::Completed));
        rig.install(yaml).await;
        assert_eq!(rig.migration().taken_over, 1);
        rig.assert_ended(MigrationEnd::Completed, &[]);
        assert_eq!(*system.asked.lock().unwrap(), 1);
        assert_eq!(rig.phases(), script, "a phase seen by both controllers is listed once");
        assert_eq!(rig.changes("1-it-interrupt"), HEALED_CHANGES);
        assert!(rig.is_clean());
    }
}

#[tokio::test(start_paused = true)]
async fn interrupt_without_its_phase_or_two_sides_is_inconclusive() {
    for (at, with) in [
        ("aborting", "{ kill: target }"),
        ("catch_up", "{ partition: source_from_target }"),
    ] {
        let (_, rig) = setup_with(SCRIPT, Some(MigrationEnd::Completed), |it| it.one_node = true);
        rig.inject(&interrupted(at, with)).await;
        rig.assert_problem(&format!("never fired: the operation ended before it reached {at}"));
        assert!(rig.changes("1-it-interrupt").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn unexpected_outcome_is_inconclusive() {
    let aborted = Some(MigrationEnd::Aborted);
    for (ends, inconclusive) in [
        ("", true),
        (", expect_outcome: aborted", false),
        (", expect_outcome: completed_or_aborted", false),
        (", expect_outcome: any", false),
    ] {
        let (_, rig) = setup(&["catch_up", "aborting"], aborted);
        rig.inject(&move_replica(ends)).await;
        assert_eq!(rig.changes("1-it"), SELF_ENDING_CHANGES, "{ends}");
        let problems = rig.validity_problems();
        assert_eq!(!problems.is_empty(), inconclusive, "{ends}: {problems:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn timed_out_operation_is_indeterminate() {
    let (_, rig) = setup(SCRIPT, None);
    rig.assert_indeterminate(&move_replica(", timeout: 5s"), "leave_joint")
        .await;
    assert_eq!(rig.changes("1-it"), ["requested", "installed", "indeterminate"]);
    assert!(rig.is_clean());
}

#[tokio::test(start_paused = true)]
async fn heal_all_cancels_running_operation() {
    let (_, rig) = setup(SCRIPT, None);
    let (done, took) = cancel_after(&rig, &move_replica(", timeout: 1h"), Duration::from_secs(3)).await;
    assert_eq!(done.outcome, "indeterminate");
    assert!(done.evidence.contains("was cancelled"), "{done:?}");
    assert!(took < Duration::from_secs(4));
    assert!(rig.is_clean());
}

/// Runs a step and returns the goal and throttle that it requested, its target nodes and its affected groups.
async fn request_for(yaml: &str) -> (Goal, Throttle, Vec<String>, Vec<String>) {
    let (system, rig) = setup(&["move_replicas"], Some(MigrationEnd::Completed));
    rig.install(yaml).await;
    assert_eq!(rig.validity_problems(), Vec::<String>::new(), "{yaml}");
    let event = rig.fault_events("1-it").remove(0);
    match system.request.lock().unwrap().take() {
        Some(AdminOperation::Migration { goal, throttle }) => (goal, throttle, event.targets, event.shards),
        other => panic!("{yaml}: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn split_shard_affects_both_shards() {
    let (system, rig) = setup(&["copy", "freeze"], Some(MigrationEnd::Completed));
    let yaml = "split_shard: { shard: 0, to: 1, slots: [4], freeze_max: 2s, throttle: { bytes_per_second: 4096 } }";
    let done = rig.inject(yaml).await;
    assert_eq!((done.outcome, done.lasts), ("installed", false), "{done:?}");
    let asked = system.request.lock().unwrap().take();
    let [from, to] = ["shard:0", "shard:1"].map(str::to_owned);
    let expected = AdminOperation::SplitShard {
        from: from.clone(),
        to: to.clone(),
        slots: vec![4],
        freeze_ms_max: Some(2000),
        bytes_per_second: Some(4096),
    };
    assert_eq!(asked, Some(expected));
    let needs = [from, to];
    assert!(rig.fault_events("1-it").iter().any(|event| event.shards == needs));
    assert_eq!(rig.migration().phases.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn move_replica_passes_throttle() {
    for (throttle, expected) in [("", None), (", throttle: { bytes_per_second: 4096 }", Some(4096))] {
        let (system, rig) = setup(SCRIPT, Some(MigrationEnd::Completed));
        rig.inject(&move_replica(throttle)).await;
        let asked = system.request.lock().unwrap().take();
        let Some(AdminOperation::MoveReplica { bytes_per_second, .. }) = asked else {
            panic!("{asked:?}");
        };
        assert_eq!(bytes_per_second, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn each_step_requests_its_goal_and_targets() {
    let zone = || "b".to_owned();
    for (yaml, goal, targets, needs) in [
        (
            "migrate: { shards: [1], from: { zone: a }, to: { zone: b } }",
            Goal::MoveShards {
                groups: names(&["shard:1"]),
                from: Some(names(&["n1", "n2"])),
                to: names(&["n3", "n4"]),
            },
            &["n1", "n2", "n3", "n4"][..],
            &["shard:1"][..],
        ),
        (
            "migrate: { shards: all, to: { nodes: [n4, n3] } }",
            Goal::MoveShards {
                groups: Vec::new(),
                from: None,
                to: names(&["n3", "n4"]),
            },
            &["n3", "n4"],
            &[],
        ),
        (
            "drain: { on: { node: n1 }, any_zone: true }",
            Goal::DrainNodes {
                nodes: names(&["n1"]),
                any_zone: true,
            },
            &["n1"],
            // The group that n1 reports.
            &["shard:0"],
        ),
        (
            "drain: { on: { zone: b } }",
            Goal::DrainZone {
                zone: zone(),
                any_zone: false,
            },
            &["n3", "n4"],
            &["shard:0"],
        ),
        (
            "undrain_zone: { zone: b, stages: 3, pause: 500ms }",
            Goal::ReturnZone {
                zone: zone(),
                stages: 3,
                pause_ms: 500,
            },
            &["n3", "n4"],
            &[],
        ),
        (
            "add_nodes: { nodes: [n4] }",
            Goal::AddNodes { nodes: names(&["n4"]) },
            &["n4"],
            &[],
        ),
        (
            "remove_nodes: { nodes: [n3] }",
            Goal::RemoveNodes {
                nodes: names(&["n3"]),
                any_zone: false,
            },
            &["n3"],
            &["shard:0"],
        ),
        ("rebalance: {}", Goal::Rebalance, &NODES, &[]),
        ("spread_leaders: {}", Goal::SpreadLeaders, &NODES, &[]),
        (
            // The current leader is not a candidate.
            "move_leader: { shard: 0, to: { nodes: [n1, n3] } }",
            Goal::MoveLeader {
                group: "shard:0".to_owned(),
                to: "n3".to_owned(),
            },
            &["n1", "n3"],
            &["shard:0"],
        ),
        (
            // Neither is a node without a replica.
            "move_leader: { shard: 0, to: any_follower }",
            Goal::MoveLeader {
                group: "shard:0".to_owned(),
                to: "n2".to_owned(),
            },
            &["n1", "n2"],
            &["shard:0"],
        ),
    ] {
        let (asked, throttle, concerned, parts) = request_for(yaml).await;
        assert_eq!(asked, goal, "{yaml}");
        assert_eq!(throttle, Throttle::default(), "{yaml}");
        assert_eq!((concerned, parts), (names(targets), names(needs)), "{yaml}");
    }
    let (_, throttle, ..) = request_for("rebalance: { throttle: { bytes_per_second: 4096, moves_max: 2 } }").await;
    assert_eq!((throttle.bytes_per_second, throttle.moves_max), (Some(4096), Some(2)));
}

#[tokio::test(start_paused = true)]
async fn percent_trigger_interrupts_multi_move_operation() {
    let (_, rig) = setup(
        &["hand_over", "move_replicas", "move_replicas", "move_replicas"],
        Some(MigrationEnd::Completed),
    );
    // Two of the four items are done in the third phase.
    let yaml = "drain: { on: { node: n1 }, interrupt: { at: 50%, with: { kill: source } } }";
    rig.assert_kills_n1_in_third_phase(yaml).await;
    assert_eq!(rig.phases(), ["hand_over", "move_replicas"]);
    assert_eq!(rig.migration().kind, "drain");
    rig.assert_valid_and_clean();
}

#[tokio::test(start_paused = true)]
async fn move_phase_interrupts_multi_move_operation() {
    let one = |number: u64, phase: &str| ReplicaMove {
        number,
        group: "shard:0".to_owned(),
        from: format!("n{}", number - 6),
        to: "n4".to_owned(),
        phase: phase.to_owned(),
    };
    let script = &["move_replicas"; 5];
    let (_, rig) = setup_with(script, Some(MigrationEnd::Completed), |it| {
        it.moves = vec![
            Vec::new(),
            vec![one(8, "catch_up")],
            vec![one(8, "done"), one(9, "add_learner")],
            vec![one(8, "done"), one(9, "enter_joint")],
            vec![one(8, "done"), one(9, "leave_joint")],
        ];
    });
    let yaml = "migrate: { shards: [0], to: { node: n4 }, interrupt: { at: enter_joint, with: { kill: source } } }";
    rig.install(yaml).await;
    let mut events = rig.fault_events("1-it-interrupt").into_iter();
    let effective_at = events.find_map(|event| match event.change {
        FaultChange::Installed { effective, .. } => Some((event.targets, effective)),
        _ => None,
    });
    let (hit, at) = effective_at.unwrap();
    assert_eq!(hit, ["n3"], "the source of the matching move");
    let at = at.since(Nanos(0));
    assert!(at >= 3 * PHASE && at < 3 * PHASE + Duration::from_millis(60), "{at:?}");
    let moves = rig.migration().moves;
    let phases = |position: usize| moves[position].phases.iter().map(|it| &*it.name).collect::<Vec<_>>();
    assert_eq!((moves.len(), phases(0)), (2, vec!["catch_up"]), "{moves:?}");
    assert_eq!(phases(1), ["add_learner", "enter_joint", "leave_joint"]);
    assert_eq!(
        moves[0].ended.map(|(outcome, _)| outcome),
        Some(MigrationEnd::Completed)
    );
    assert_eq!(rig.validity_problems(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn stale_status_is_ignored() {
    let (_, rig) = setup_with(SCRIPT, Some(MigrationEnd::Completed), |it| it.behind = (1100, 1300));
    rig.inject("move_replica: { shard: 0, to: { node: n4 } }").await;
    assert_eq!(rig.phases(), SCRIPT);
}

#[tokio::test(start_paused = true)]
async fn replacement_controller_ignores_stale_status() {
    // The controller is killed in the third phase, and its replacement first gets a status that is one phase old.
    let (_, rig) = setup_with(SCRIPT, Some(MigrationEnd::Completed), |it| it.behind = (1020, 1200));
    rig.inject(&interrupted("enter_joint", "{ kill: controller }")).await;
    assert_eq!(rig.migration().taken_over, 1);
    assert_eq!(rig.phases(), SCRIPT, "phases never go backwards");
}

#[tokio::test(start_paused = true)]
async fn second_hand_status_widens_time_bounds() {
    let (_, rig) = setup_with(SCRIPT, Some(MigrationEnd::Completed), |it| it.second_hand = true);
    rig.inject("move_replica: { shard: 0, to: { node: n4 } }").await;
    for phase in &rig.migration().phases[1..] {
        let bound = Duration::from_nanos(phase.from_bound_ns);
        assert!(bound >= PHASE, "no first-hand status narrows the bound: {phase:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_interrupt_is_inconclusive() {
    for (response_time, inconclusive) in [(100, false), (700, true)] {
        let (_, rig) = setup_with(SCRIPT, Some(MigrationEnd::Completed), |it| {
            it.response_time = Duration::from_millis(response_time);
        });
        rig.inject(&interrupted("leave_joint", "{ kill: target }")).await;
        assert_eq!(rig.changes("1-it-interrupt"), HEALED_CHANGES);
        let problems = rig.validity_problems();
        let late = problems.iter().any(|problem| problem.contains("may have ended"));
        assert_eq!(late, inconclusive, "{problems:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn heal_all_heals_interrupt_immediately() {
    let (_, rig) = setup(SCRIPT, None);
    let yaml = "move_replica: { shard: 0, to: { node: n4 }, interrupt: { at: catch_up, with: { kill: source }, heal_after: 600s } }";
    let (done, took) = cancel_after(&rig, yaml, Duration::from_secs(1)).await;
    assert!(done.evidence.contains("was cancelled"), "{done:?}");
    assert!(took < Duration::from_secs(2), "{took:?}");
    assert_eq!(rig.changes("1-it-interrupt"), HEALED_CHANGES);
    assert!(rig.backend.running().contains("n1") && rig.is_clean());
}

#[tokio::test(start_paused = true)]
async fn cancelled_operation_skips_its_interrupt() {
    // The interrupt is due at 500 ms and takes 300 ms to arm.
    let (_, rig) = setup_with(SCRIPT, None, |it| it.response_time = Duration::from_millis(300));
    let yaml = "move_replica: { shard: 0, to: { node: n4 }, interrupt: { at: catch_up, with: { kill: source } } }";
    let (_, took) = cancel_after(&rig, yaml, Duration::from_millis(1000)).await;
    assert!(took < Duration::from_secs(2), "{took:?}");
    assert_eq!(rig.changes("1-it-interrupt"), Vec::<&str>::new());
    assert!(rig.backend.running().contains("n1") && rig.is_clean());
}

#[tokio::test(start_paused = true)]
async fn kill_targets_the_node_with_the_role() {
    for (victim, node) in [("source", "n1"), ("target", "n4"), ("placement_leader", "n2")] {
        let (_, rig) = setup(SCRIPT, Some(MigrationEnd::Completed));
        rig.inject(&interrupted("catch_up", &format!("{{ kill: {victim} }}")))
            .await;
        assert_eq!(rig.fault_events("1-it-interrupt")[0].targets, [node], "{victim}");
        assert_eq!(rig.changes("1-it-interrupt"), HEALED_CHANGES, "{victim}");
    }
}
