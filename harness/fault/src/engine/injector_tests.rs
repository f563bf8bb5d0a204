//! Tests of how the engine runs a [`Toggle`], in virtual time.

use std::{
    assert_matches,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::RunClock;

use crate::{
    BoxError, FaultContext, FaultError, FaultGroup, FaultKind, FaultKindInfo, Footprint, Injection, ResolveContext,
    ResolvedFault, SpecError, Toggle,
    testing::{Rig, rig},
};

/// A fault that logs each `set`. Its `verify` never returns for the state `hangs_when`.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
struct Switch<const HEALS: bool> {
    target: String,
    hangs_when: Option<bool>,
    /// Makes `verify` fail.
    has_no_effect: bool,
    #[serde(skip)]
    log: Arc<Mutex<Vec<bool>>>,
}

impl<const HEALS: bool> Switch<HEALS> {
    async fn inject(&self, rig: &Rig, id: &str) -> Injection {
        rig.engine.inject(id, &self.clone().into()).await.unwrap()
    }

    fn log(&self) -> Vec<bool> {
        self.log.lock().unwrap().clone()
    }
}

impl<const HEALS: bool> FaultKind for Switch<HEALS> {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "switch",
        group: FaultGroup::Dependency,
        summary: "",
        evidence: "",
        example: "",
        needs: &[],
        heals: HEALS,
    };

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(
            self.clone(),
            Footprint::of(vec![self.target.clone()]),
        ))
    }
}

#[async_trait::async_trait]
impl<const HEALS: bool> Toggle for Switch<HEALS> {
    async fn set(&self, _: &FaultContext, active: bool) -> Result<String, BoxError> {
        self.log.lock().unwrap().push(active);
        Ok("set".to_owned())
    }

    async fn verify(&self, _: &FaultContext, active: bool) -> Result<String, BoxError> {
        if self.hangs_when == Some(active) {
            std::future::pending::<()>().await;
        }
        if self.has_no_effect {
            return Err("no effect".into());
        }
        Ok("seen".to_owned())
    }
}

#[tokio::test(start_paused = true)]
async fn overlapping_fault_is_skipped_and_its_heal_leaves_the_first_active() {
    let (rig, switch) = (rig(), Switch::<true>::default());
    assert_eq!(switch.inject(&rig, "1").await.outcome, "installed");
    let second = switch.inject(&rig, "2").await;
    assert!(second.evidence.contains("still active"), "{second:?}");
    rig.engine.heal("2").await.unwrap();
    assert_eq!(rig.changes("2"), ["requested", "skipped"]);
    assert_eq!(switch.log(), [true]);
    rig.engine.heal("1").await.unwrap();
    assert_eq!(switch.inject(&rig, "3").await.outcome, "installed");
    assert_eq!(switch.log(), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn fault_on_another_target_is_installed_if_it_has_an_effect() {
    let rig = rig();
    for (target, has_no_effect, outcome) in [
        ("a", false, "installed"),
        ("b", false, "installed"),
        ("c", true, "indeterminate"),
    ] {
        let switch = Switch::<true> {
            target: target.to_owned(),
            has_no_effect,
            ..Switch::default()
        };
        assert_eq!(switch.inject(&rig, target).await.outcome, outcome, "{target}");
    }
    rig.engine.heal("b").await.unwrap();
    assert_eq!(rig.changes("b"), ["requested", "installed", "heal requested", "healed"]);
}

#[tokio::test(start_paused = true)]
async fn one_shot_fault_ends_at_once_and_is_never_turned_off() {
    let (rig, switch) = (rig(), Switch::<false>::default());
    for id in ["1", "2"] {
        assert!(!switch.inject(&rig, id).await.lasts);
        assert_eq!(rig.changes(id), ["requested", "installed", "healed"]);
        assert!(rig.is_clean());
    }
    rig.engine.heal_all().await.unwrap();
    assert_eq!(switch.log(), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn last_check_that_hangs_does_not_hold_up_the_end_of_the_run() {
    let rig = rig();
    let _hanging_check = rig.engine.run_end.subscribe();
    let finished = tokio::time::timeout(Duration::from_secs(61), rig.engine.finish());
    finished.await.unwrap();
    rig.assert_problem("did not end within 60s");
}

#[tokio::test(start_paused = true)]
async fn injection_that_hangs_is_indeterminate_and_still_healed() {
    let (rig, clock) = (rig(), RunClock::start_virtual());
    let switch = Switch::<true> {
        hangs_when: Some(true),
        ..Switch::default()
    };
    let injection = switch.inject(&rig, "1").await;
    assert_eq!(injection.outcome, "indeterminate");
    assert!(injection.evidence.contains("within 60s"), "{injection:?}");
    assert!(Duration::from_nanos(clock.now().0) >= Duration::from_secs(60));
    rig.engine.heal_all().await.unwrap();
    assert_eq!(switch.log(), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn heal_that_hangs_fails_and_leaves_the_fault_active() {
    let rig = rig();
    let switch = Switch::<true> {
        hangs_when: Some(false),
        ..Switch::default()
    };
    switch.inject(&rig, "1").await;
    let healed = rig.engine.heal("1").await;
    assert_matches!(healed, Err(FaultError::HealFailed(_)));
    assert_eq!(rig.engine.active(), ["1"]);
}
