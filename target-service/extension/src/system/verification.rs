//! Sets and verifies faults of the provider that sends verification codes.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_core::base::{RunClock, millis};
use firedrill_fault::{BoxError, FaultContext, Toggle};
use firedrill_proto::chat::v1::{RequestCodeRequest, SetVerificationRequest};

use super::{
    Messaging, admin_client,
    nodes::{poll, set_on_all},
};
use crate::fault::Verification;

/// Timeout for one request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for verification, in addition to the configured delay.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between verification attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The phone number used to probe the provider. No user of a run has it.
const PROBE_PHONE: &str = "+997000000001";
/// The service's error code for an unavailable provider.
const DOWN: &str = "VERIFICATION_DOWN";

/// Returns the provider's settings: those of `fault` if it is `on`, or else those of the scenario.
fn settings(fault: &Verification, on: bool, system: &Messaging) -> SetVerificationRequest {
    let configured = system.spec.settings.verification.as_ref().and_then(|it| it.delay);
    let delay = if on { fault.delay } else { configured };
    SetVerificationRequest {
        delay_ms: delay.map_or(0, |delay| delay.as_millis()),
        failing: on && fault.failing,
    }
}

#[async_trait]
impl Toggle for Verification {
    /// Sends the settings to every node. A node that is down is skipped; it restarts with its configured settings.
    async fn set(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (system, direct) = admin_client(context)?;
        let (direct, request) = (&direct.with_timeout(REQUEST_TIMEOUT), settings(self, on, system));
        let set = |node| async move {
            let before = direct.call_node(node, request).await;
            before.map(|before| format!("{} ms, failing {}", before.delay_ms, before.failing))
        };
        Ok(set_on_all(direct, "the verification settings", set).await?)
    }

    /// Requests codes as a new user would, until the response matches the settings.
    async fn verify(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (system, direct) = admin_client(context)?;
        let SetVerificationRequest { delay_ms, failing } = settings(self, on, system);
        let (clock, delay) = (RunClock::start_virtual(), Duration::from_millis(delay_ms));
        let timeout = delay.saturating_add(VERIFY_TIMEOUT);
        let direct = &direct.with_timeout(timeout);
        let request_code = || async move {
            if let Err(error) = direct.refresh_routes().await {
                tracing::debug!(%error, "no shard map");
            }
            let (started, phone) = (clock.now(), PROBE_PHONE.to_owned());
            let outcome = direct.call(RequestCodeRequest { phone, epoch: 0 }).await.outcome;
            let took = clock.now().since(started);
            let (observed, as_expected) = match outcome {
                Ok(_) => (
                    format!("a code arrived in {:.1} ms", millis(took)),
                    !failing && took >= delay,
                ),
                // The service also refuses a request if the code takes longer than its own timeout.
                Err(error) => (
                    format!("a code was refused after {:.1} ms: {}", millis(took), error.code()),
                    error.code() == DOWN && (failing || !delay.is_zero()),
                ),
            };
            if as_expected { Ok(observed) } else { Err(observed) }
        };
        Ok(poll(timeout, POLL_INTERVAL, request_code).await?)
    }
}
