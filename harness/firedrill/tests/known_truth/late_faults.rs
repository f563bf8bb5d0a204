//! Faults that take effect later than planned, as a power loss does on a busy host.

use std::time::Duration;

use async_trait::async_trait;
use firedrill::{
    base::Nanos,
    controller::RunOutcome,
    fault::{
        BoxError, Evidence, FaultContext, FaultGroup, FaultKind, FaultKindInfo, Footprint, HealError, Injected,
        Injector, ResolveContext, ResolvedFault, SpecError, Toggle, register_fault,
    },
    history::{self, Event, fault_windows},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::in_memory::run_scenario;

/// A harmless fault whose start takes `ms`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct SlowStart {
    ms: u64,
    /// Whether the target switches it on, so that the harness knows only the request and the acknowledgement.
    #[serde(default)]
    is_toggle: bool,
    /// Whether it is over after `ms`, like a migration.
    #[serde(default)]
    ends_by_itself: bool,
}

register_fault!(SlowStart);

impl FaultKind for SlowStart {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "slow_start",
        group: FaultGroup::Dependency,
        summary: "takes effect after a delay",
        evidence: "none",
        example: "slow_start: { ms: 0 }",
        needs: &[],
        heals: true,
    };

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (delay, footprint) = (
            Duration::from_millis(self.ms),
            Footprint::of(vec![context.id.to_owned()]),
        );
        Ok(match self.is_toggle {
            true => ResolvedFault::new(SlowToggle(delay), footprint),
            false => ResolvedFault::new(
                SlowInjector {
                    delay,
                    ends_by_itself: self.ends_by_itself,
                },
                footprint,
            ),
        })
    }
}

struct SlowInjector {
    delay: Duration,
    ends_by_itself: bool,
}

#[async_trait]
impl Injector for SlowInjector {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let now = || Evidence::from((fault.clock().now(), String::new()));
        let began = now();
        fault.clock().sleep(self.delay).await;
        Ok(match self.ends_by_itself {
            true => Injected::Finished { began, ended: now() },
            false => Injected::Active(now()),
        })
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        Ok(Evidence::nothing_to_undo(fault.clock().now()))
    }
}

struct SlowToggle(Duration);

#[async_trait]
impl Toggle for SlowToggle {
    async fn set(&self, context: &FaultContext, active: bool) -> Result<String, BoxError> {
        context.clock().sleep(self.0 * u32::from(active)).await;
        Ok(String::new())
    }

    async fn verify(&self, _: &FaultContext, _: bool) -> Result<String, BoxError> {
        Ok(String::new())
    }
}

fn step(at: &str, delay_ms: u64, heal_after: &str) -> Value {
    json!({ "at": at, "slow_start": { "ms": delay_ms }, "heal_after": heal_after })
}

/// Returns the outcome, and for each step when it took effect and was healed, in tenths of a second after the first request.
async fn run(steps: &[Value]) -> (RunOutcome, Vec<(u64, u64)>) {
    let scenario = json!({
        "version": 2, "name": "late", "description": "Late faults.", "seed": 1, "steps": steps,
        "system": {
            "kind": "known_closing", "nodes": 2, "members": 2, "node": 0, "key": 0, "bug": "None",
            "is_broker": false, "allows_loss": false, "is_ordered": false,
        },
        "load": [{ "request": {}, "rate": "60/s" }],
        "steady_state": { "for": "3s", "require": ["request.success >= 99%"] },
    });
    let dir = tempfile::tempdir().unwrap();
    let outcome = run_scenario(scenario.to_string(), dir.path()).await;
    let events = history::read(&dir.path().join("run").join(history::FILE_NAME))
        .unwrap()
        .events;
    let of_faults = events.into_iter().filter_map(|event| match event {
        Event::Fault(it) => Some(it),
        _ => None,
    });
    let mut faults = fault_windows(&Vec::from_iter(of_faults));
    faults.sort_by(|a, b| a.id.cmp(&b.id));
    let origin = faults[0].requested.unwrap();
    let tenths = |at: Option<_>| (Nanos::since(at.unwrap(), origin).as_millis() as u64 + 50) / 100;
    (
        outcome,
        faults
            .iter()
            .map(|it| (tenths(it.effective), tenths(it.healed)))
            .collect(),
    )
}

#[tokio::test]
async fn late_fault_lasts_as_long_as_planned_and_delays_later_steps() {
    let (outcome, times) = run(&[step("1s", 2000, "500ms"), step("5s", 0, "1s")]).await;
    assert_eq!(
        (outcome.exit_code, times),
        (0, vec![(20, 25), (60, 70)]),
        "{:?}",
        outcome.reasons
    );
}

#[tokio::test]
async fn toggle_lasts_from_its_acknowledgement() {
    let slow = json!({ "at": "1s", "slow_start": { "ms": 2000, "is_toggle": true }, "heal_after": "1s" });
    assert_eq!(run(&[slow]).await.1, [(0, 30)]);
}

#[tokio::test]
async fn late_fault_does_not_prolong_another_fault() {
    let (outcome, times) = run(&[step("1s", 0, "9s"), step("2s", 1000, "2s"), step("7s", 0, "1s")]).await;
    assert_eq!(
        (outcome.exit_code, times),
        (0, vec![(0, 90), (20, 40), (60, 70)]),
        "{:?}",
        outcome.reasons
    );
}

#[tokio::test]
async fn simultaneous_late_faults_both_last_as_long_as_planned() {
    let (outcome, times) = run(&[step("1s", 500, "2s"), step("1s", 500, "2s")]).await;
    assert_eq!(
        (outcome.exit_code, times),
        (0, vec![(5, 25), (5, 25)]),
        "{:?}",
        outcome.reasons
    );
}

#[tokio::test]
async fn overdue_steps_keep_their_distance_after_a_step_that_waited_for_an_event() {
    let waiting =
        json!({ "when": { "event": "healed", "timeout": "9s" }, "slow_start": { "ms": 0 }, "heal_after": "1s" });
    let (outcome, times) = run(&[
        step("1s", 0, "4s"),
        waiting,
        step("2s", 0, "1s"),
        step("2500ms", 0, "1s"),
    ])
    .await;
    assert_eq!(
        (outcome.exit_code, &times[2..]),
        (0, &[(40, 50), (45, 55)][..]),
        "{:?}",
        outcome.reasons
    );
}

#[tokio::test]
async fn delay_that_changes_an_overlap_is_inconclusive() {
    let migration = json!({ "at": "1s", "slow_start": { "ms": 2000, "ends_by_itself": true } });
    for (steps, other) in [
        (vec![migration, step("2s", 2000, "3s")], "the end of 1-slow_start"),
        (vec![step("1s", 2000, "3s"), step("2s", 0, "3s")], "step 2-slow_start"),
        (
            vec![step("1s", 0, "2s"), step("2s", 2000, "3s")],
            "the end of 1-slow_start",
        ),
        // The overlap is short.
        (
            vec![step("1s", 0, "1100ms"), step("2s", 2000, "3s")],
            "the end of 1-slow_start",
        ),
        // The overlap shrinks from 3 s to 1 s.
        (
            vec![step("1s", 0, "4s"), step("2s", 2000, "9s")],
            "the end of 1-slow_start",
        ),
        // The third step should come after the second has been healed.
        (
            vec![step("1s", 0, "20s"), step("2s", 1000, "3s"), step("5500ms", 0, "1s")],
            "step 3-slow_start",
        ),
    ] {
        let (outcome, _) = run(&steps).await;
        assert_eq!(outcome.exit_code, 5, "{steps:?}: {:?}", outcome.reasons);
        let expected = format!("later than planned, which changed how it overlaps with {other}");
        assert!(outcome.reasons.concat().contains(&expected), "{:?}", outcome.reasons);
    }
}
