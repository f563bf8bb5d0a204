//! Tests of when the engine resolves, fires and heals a fault, in virtual time.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::Backend as _;
use firedrill_core::base::{Nanos, RunClock};
use firedrill_system::{Leadership, SystemError};

use super::REFRESH_LEAD;
use crate::{
    FaultSpec, Injection,
    testing::{FakeSystem, NODES, Rig, replica, rig},
};

/// The node that leads shard 0, and its term. An empty name means that no node leads.
struct Leader(Mutex<(String, u64)>);

#[async_trait]
impl Leadership for Leader {
    async fn transfer_leader(&self, _: &str, to: &str) -> Result<(), SystemError> {
        let mut leader = self.0.lock().unwrap();
        *leader = (to.to_owned(), leader.1 + 1);
        Ok(())
    }
}

/// Returns an engine for a system that n2 leads in term 1, and whose nodes take `response_time` to report that.
fn led_by_n2(response_time: Option<Duration>) -> (Rig, Arc<Leader>) {
    let leader = Arc::new(Leader(Mutex::new(("n2".to_owned(), 1))));
    let reported = Arc::clone(&leader);
    let mut system = FakeSystem::new(&["shard:0"], move |node| {
        let (leader, term) = &*reported.0.lock().unwrap();
        let mut status = replica("shard:0", leader == node);
        status.groups[0].term = *term;
        Some(status)
    });
    (system.leadership, system.response_time) = (Some(Arc::clone(&leader) as _), response_time);
    (Rig::new(system), leader)
}

fn spec(yaml: &str) -> FaultSpec {
    serde_saphyr::from_str(yaml).unwrap()
}

fn stopped(rig: &Rig) -> Vec<&'static str> {
    let running = rig.backend.running();
    NODES.into_iter().filter(|node| !running.contains(*node)).collect()
}

const KILL_AT: Nanos = Nanos(2_000_000_000);

/// Schedules a kill of the leader for [`KILL_AT`], and makes `next_leader` the leader a second before that.
async fn kill_after_election(next_leader: &str, response_time: Option<Duration>) -> (Rig, Injection) {
    let ((rig, leader), kill) = (led_by_n2(response_time), spec("kill: leader"));
    let (injection, ()) = tokio::join!(rig.engine.inject_at("1", &kill, KILL_AT), async {
        RunClock::start_virtual().sleep(Duration::from_secs(1)).await;
        leader.transfer_leader("shard:0", next_leader).await.unwrap();
    });
    (rig, injection.unwrap())
}

#[tokio::test(start_paused = true)]
async fn targets_are_resolved_again_at_injection_time() {
    let (refreshed, too_slow) = (KILL_AT.minus(REFRESH_LEAD), Some(REFRESH_LEAD * 2));
    for (next_leader, response_time, target, resolved) in [
        ("n3", None, "n3", refreshed),
        ("n2", None, "n2", refreshed),
        // The kill is not delayed for a slow answer, and records that it used the old one.
        ("n3", too_slow, "n2", Nanos(0)),
    ] {
        let (rig, killed) = kill_after_election(next_leader, response_time).await;
        assert!(
            killed.outcome == "installed" && killed.targets == [target],
            "{killed:?}"
        );
        assert_eq!(killed.effective, Some(KILL_AT));
        assert_eq!(rig.fault_events("1")[0].resolved, Some(resolved));
        assert_eq!(stopped(&rig), [target]);
        rig.engine.heal("1").await.unwrap();
        assert!(rig.is_clean(), "the first resolution left a journal entry");
    }
}

#[tokio::test(start_paused = true)]
async fn fault_does_not_wait_for_the_status_of_frozen_nodes() {
    let (rig, _) = led_by_n2(Some(Duration::from_millis(300)));
    rig.install("freeze: all").await;
    let at = rig.engine.shared.nodes.clock.now().plus(Duration::from_millis(100));
    let killed = rig
        .engine
        .inject_at("2", &spec("kill: { node: n1 }"), at)
        .await
        .unwrap();
    assert_eq!(killed.effective, Some(at));
}

#[tokio::test(start_paused = true)]
async fn fault_whose_target_is_gone_at_injection_time_is_skipped() {
    let (rig, skipped) = kill_after_election("", None).await;
    let expected = "no node currently reports that it leads";
    assert!(!skipped.lasts && skipped.evidence.contains(expected), "{skipped:?}");
    assert_eq!(rig.changes("1"), ["requested", "skipped"]);
    assert!(stopped(&rig).is_empty() && rig.is_clean());
}

#[tokio::test(start_paused = true)]
async fn leader_transfer_is_confirmed_by_new_leader() {
    let (rig, _) = led_by_n2(None);
    let moved = rig.install("transfer_leader: { shard: 0, to: all }").await;
    assert!(!moved.lasts && moved.targets == ["n2", "n1"], "{moved:?}");
    let expected = "n1 reports that it leads shard:0 in term 2";
    assert!(moved.evidence.contains(expected), "{moved:?}");
    let to_leader = rig.inject("transfer_leader: { shard: 0, to: { node: n1 } }").await;
    assert_eq!(to_leader.outcome, "skipped");
}

#[tokio::test(start_paused = true)]
async fn faults_heal_when_lease_expires() {
    let (mut rig, clock) = (rig(), RunClock::start_virtual());
    rig.engine = rig.engine.clone().with_lease(Duration::from_secs(60));
    for (id, yaml) in [("1", "kill: { node: n1 }"), ("2", "stop: { node: n3 }")] {
        rig.engine.inject(id, &spec(yaml)).await.unwrap();
    }
    clock.sleep(Duration::from_secs(59)).await;
    assert_eq!(stopped(&rig), ["n1", "n3"]);
    clock.sleep(Duration::from_secs(2)).await;
    for id in ["1", "2"] {
        assert_eq!(rig.changes(id), ["requested", "installed", "heal requested", "healed"]);
    }
    assert!(stopped(&rig).is_empty() && rig.is_clean());
}
