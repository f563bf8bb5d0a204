//! The injector for a setting that is switched on and off, such as through a system's admin API.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_backend::BoxError;

use crate::{
    evidence::Evidence,
    injector::{ActiveFault, FaultContext, Injected, Injector, Stage},
    nodes::HealError,
};

/// Time to set and verify a toggle.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A setting that can be switched and verified at once. Every toggle is an [`Injector`].
///
/// [`set`](Self::set) and then [`verify`](Self::verify) are called with `active` true to inject and false to heal. A
/// fault whose [`heals`](crate::FaultKindInfo::heals) is false is only injected.
///
/// Toggles of one kind cannot overlap on a target, because healing one would end both. The later one is not applied,
/// and the run is inconclusive. Faults that change one shared setting must therefore name a common target.
#[async_trait]
pub trait Toggle: Send + Sync + 'static {
    /// Turns the fault on or off, and describes what was done. It must be idempotent.
    ///
    /// # Errors
    /// Fails unless every target accepted the change.
    async fn set(&self, context: &FaultContext, active: bool) -> Result<String, BoxError>;

    /// Confirms that the fault is on or off, and describes what was observed. It must observe the target's behaviour
    /// rather than rely on the response to [`set`](Self::set).
    ///
    /// # Errors
    /// Fails if the target is not in that state.
    async fn verify(&self, context: &FaultContext, active: bool) -> Result<String, BoxError>;
}

#[async_trait]
impl<T: Toggle> Injector for T {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        if fault
            .shared
            .active()
            .values()
            .any(|other| overlaps(&fault.state, other))
        {
            return Ok(Injected::Rejected(format!(
                "another `{}` is still active on the same target; heal it before this one starts",
                fault.state.event.kind
            )));
        }
        let requested_at = fault.clock().now();
        let Evidence { at, text } = switch(self, fault, true).await?;
        let began = Evidence { at: requested_at, text };
        if fault.state.lasts {
            return Ok(Injected::Acknowledged { requested: began, at });
        }
        let ended = Evidence::nothing_to_undo(fault.clock().now());
        Ok(Injected::Finished { began, ended })
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        if !fault.state.lasts {
            return Ok(Evidence::nothing_to_undo(fault.clock().now()));
        }
        Ok(switch(self, fault, false).await?)
    }
}

fn overlaps(fault: &ActiveFault, other: &ActiveFault) -> bool {
    let (own, its) = (&fault.event, &other.event);
    // A locked stage means that the fault is being applied or undone.
    (its.id != own.id && its.kind == own.kind)
        && (other.stage.try_lock()).map_or(true, |stage| matches!(*stage, Stage::Applied(_)))
        && its.targets.iter().any(|it| own.targets.contains(it))
}

/// Turns the fault on or off and verifies it. The evidence is dated at the acknowledgement.
async fn switch(toggle: &impl Toggle, fault: &FaultContext, active: bool) -> Result<Evidence, BoxError> {
    let set_and_verify = async {
        let acknowledgement = toggle.set(fault, active).await?;
        let at = fault.clock().now();
        let text = format!("{acknowledgement}; {}", toggle.verify(fault, active).await?);
        Ok::<_, BoxError>(Evidence { at, text })
    };
    let timed_out = |_| format!("the fault was not set and verified within {TIMEOUT:?}");
    tokio::time::timeout(TIMEOUT, set_and_verify).await.map_err(timed_out)?
}
