//! Waits for started processes to become healthy, which is stricter than ready.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::{Nanos, RunClock},
    target::NodeName,
};

use crate::{System, SystemError};

/// Interval between health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the `running` processes (all started so far) are healthy, and returns the time at which they were.
///
/// # Errors
/// Returns the latest reason if they are still unhealthy after `timeout`.
pub async fn wait_until_healthy(
    system: &Arc<dyn System>,
    clock: RunClock,
    running: &[NodeName],
    timeout: Duration,
) -> Result<Nanos, SystemError> {
    let deadline = clock.now().plus(timeout);
    loop {
        let Some(reason) = system.startup().health_check(running).await else {
            return Ok(clock.now());
        };
        if clock.now() >= deadline {
            return Err(SystemError::Unavailable(reason));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}
