//! Injects an interrupt as a separate fault and heals it.

use std::time::Duration;

use firedrill_core::base::{Nanos, RunClock};
use tokio::sync::watch;

use crate::{
    FaultSpec,
    engine::{Engine, FaultError},
};

/// An interrupt that has been triggered.
pub(super) struct InterruptFault {
    pub(super) engine: Engine,
    pub(super) clock: RunClock,
    /// The interrupt's fault ID.
    pub(super) id: String,
    pub(super) fault: FaultSpec,
    /// Time from taking effect to the heal.
    pub(super) heal_after: Duration,
    /// Set to true when the operation is cancelled. The fault is then skipped, or healed immediately.
    pub(super) cancel: watch::Receiver<bool>,
}

impl InterruptFault {
    /// Injects and heals the fault. Returns when it took effect, or `None` if it did not or was cancelled first.
    ///
    /// # Errors
    /// Fails if the engine returns an error. The fault's own result is recorded in the history.
    pub(super) async fn run(mut self) -> Result<Option<Nanos>, FaultError> {
        let armed = self.engine.arm(&self.id, &self.fault).await?;
        // Arming can wait on an unresponsive node. If `heal_all` ran in the meantime, it would miss this fault.
        if *self.cancel.borrow() {
            return Ok(None);
        }
        let injection = armed.fire().await?;
        if injection.lasts {
            tokio::select! {
                biased;
                () = cancelled(&mut self.cancel) => {}
                () = self.clock.sleep(self.heal_after) => {}
            }
            self.engine.heal(&self.id).await?;
        }
        Ok(injection.effective)
    }
}

/// Waits until `cancel` is set or its sender is dropped.
pub(super) async fn cancelled(cancel: &mut watch::Receiver<bool>) {
    let _sender_is_ours = cancel.wait_for(|cancelled| *cancelled).await.is_ok();
}
