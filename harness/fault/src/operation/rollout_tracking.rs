//! Registers a rollout with the system, so that node status shows its progress. This is best effort: the harness
//! restarts the nodes whether or not the system tracks the rollout.

use std::time::Duration;

use firedrill_core::target::NodeName;
use firedrill_system::{AdminOperation, Goal, SystemError, Throttle};

use super::{error::CheckpointError, rollout_controller::RolloutController};

/// Timeout for registering, finishing or cancelling the tracked rollout.
const TRACKING_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter timeout used before a rollback, because users may be waiting for it.
const ROLLBACK_TRACKING_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl RolloutController {
    /// Registers the rollout, or the rollback if `is_rollback` is set. Call it before the first restart, because
    /// earlier restarts are not counted.
    ///
    /// # Errors
    /// Fails if the operation ID cannot be checkpointed.
    pub(super) async fn start_tracking(
        &mut self,
        stages: Vec<Vec<NodeName>>,
        is_rollback: bool,
    ) -> Result<(), CheckpointError> {
        let mut releases = stages
            .iter()
            .flatten()
            .map(|node| self.state.rollout.release(node, is_rollback));
        let first = releases.next().flatten();
        // If nodes return to different releases, the system tracks only the restarts.
        let to = first.filter(|first| releases.all(|it| it == Some(*first)));
        let to = to.unwrap_or_default().to_owned();
        let request = AdminOperation::Migration {
            goal: Goal::RollOut { stages, to },
            throttle: Throttle::default(),
        };
        let timeout = if is_rollback {
            ROLLBACK_TRACKING_TIMEOUT
        } else {
            TRACKING_TIMEOUT
        };
        let accepted = tokio::select! {
            biased;
            accepted = async { self.op.nodes.system.membership()?.start_operation(&request).await } => accepted,
            () = self.op.clock.sleep(timeout) => {
                Err(SystemError::Unavailable(format!("the request was not accepted within {timeout:?}")))
            }
        };
        match accepted {
            Ok(accepted) => {
                self.state.operation = Some(accepted.operation);
                self.save().await
            }
            Err(reason) => {
                tracing::info!("the system is not tracking the rollout: {reason}");
                Ok(())
            }
        }
    }

    /// Cancels the tracked rollout before a rollback, because the system tracks only one at a time. On timeout the ID
    /// is kept, and the rollout is cancelled after the rollback.
    pub(super) async fn cancel_forward_tracking(&mut self) {
        if let Some(operation) = self.state.operation
            && self.cancel_tracking(operation, ROLLBACK_TRACKING_TIMEOUT).await
        {
            self.state.operation = None;
        }
    }

    /// Ends tracking. If `all_restarted` is set, waits for the system to notice the end. Otherwise, or on timeout,
    /// cancels the tracked rollout.
    pub(super) async fn finish_tracking(&self, all_restarted: bool) {
        let (Some(operation), Ok(membership)) = (self.state.operation, self.op.nodes.system.membership()) else {
            return;
        };
        let deadline = self.op.clock.now().plus(TRACKING_TIMEOUT);
        while all_restarted && self.op.clock.now() < deadline {
            let status = membership.operation_status(operation).await;
            if status.is_some_and(|it| it.ended.is_some()) {
                return;
            }
            self.op.clock.sleep(POLL_INTERVAL).await;
        }
        self.cancel_tracking(operation, TRACKING_TIMEOUT).await;
    }

    /// Cancels the tracked rollout. Returns false on timeout.
    async fn cancel_tracking(&self, operation: u64, timeout: Duration) -> bool {
        tokio::select! {
            biased;
            cancelled = async { self.op.nodes.system.membership()?.abort_operation(operation).await } => {
                if let Err(reason) = cancelled {
                    tracing::info!(operation, "the rollout was no longer tracked: {reason}");
                }
                true
            }
            () = self.op.clock.sleep(timeout) => {
                tracing::warn!(operation, "the rollout has ended, but cancelling its tracking timed out after {timeout:?}");
                false
            }
        }
    }
}
