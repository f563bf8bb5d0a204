//! Sets and verifies faults of the provider that sends verification codes.

use std::time::Duration;

use firedrill_core::base::{RunClock, millis};
use firedrill_proto::chat::v1::SetVerificationRequest;
use firedrill_system::SystemError;
use target_service::client::Client;

use super::nodes::set_on_all;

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

/// The provider's behaviour.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProviderSettings {
    pub(super) delay: Duration,
    pub(super) failing: bool,
}

/// Sends the settings to every node. A node that is down is skipped; it restarts with its configured settings.
pub(super) async fn set(direct: &Client, settings: ProviderSettings) -> Result<String, SystemError> {
    let direct = &direct.with_timeout(REQUEST_TIMEOUT);
    let request = SetVerificationRequest {
        delay_ms: u64::try_from(settings.delay.as_millis()).unwrap_or(u64::MAX),
        failing: settings.failing,
    };
    let set = |node| async move {
        let before = direct.set_verification(node, request).await;
        before.map(|before| format!("{} ms, failing {}", before.delay_ms, before.failing))
    };
    set_on_all(direct, "the verification settings", set).await
}

/// Requests codes as a new user would, until the response matches `settings`.
pub(super) async fn verify(direct: &Client, settings: ProviderSettings) -> Result<String, SystemError> {
    let clock = RunClock::start_virtual();
    let direct = direct.with_timeout(settings.delay.saturating_add(VERIFY_TIMEOUT));
    let deadline = clock.now().plus(settings.delay.saturating_add(VERIFY_TIMEOUT));
    loop {
        if let Err(error) = direct.refresh_routes().await {
            tracing::debug!(%error, "no shard map");
        }
        let started = clock.now();
        let outcome = direct.request_code(PROBE_PHONE).await.outcome;
        let took = clock.now().since(started);
        let observed = match &outcome {
            Ok(_) => format!("a code arrived in {:.1} ms", millis(took)),
            Err(error) => format!("a code was refused after {:.1} ms: {}", millis(took), error.code()),
        };
        let as_expected = match &outcome {
            Ok(_) => !settings.failing && took >= settings.delay,
            // The service also refuses a request if the code takes longer than its own timeout.
            Err(error) => error.code() == DOWN && (settings.failing || !settings.delay.is_zero()),
        };
        if as_expected {
            return Ok(observed);
        }
        if clock.now() >= deadline {
            return Err(SystemError::Rejected(observed));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}
