//! Sets and verifies faults of the discovery service.

use std::{collections::BTreeSet, time::Duration};

use firedrill_core::base::RunClock;
use firedrill_proto::chat::v1::{OverrideKind, SetOverrideRequest};
use firedrill_system::SystemError;
use target_service::{client::DiscoveryServiceClient, discovery::Answer};

use super::app_fault::DiscoveryOverride;

/// Timeout for a request to the discovery service.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for verification. After a heal, gateways need time to register again.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between verification attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The discovery service ends the fault by itself after this long, in case the harness dies.
const FAULT_DURATION_MAX: Duration = Duration::from_secs(24 * 3600);
/// An address where nothing listens.
const DEAD_ADDRESS: &str = "127.0.0.1:1";

/// Sets the override, or clears it if `response_override` is `None`.
pub(super) async fn set(
    discovery: &DiscoveryServiceClient,
    response_override: Option<&DiscoveryOverride>,
) -> Result<String, SystemError> {
    let mut request = SetOverrideRequest {
        duration_ms: u64::try_from(FAULT_DURATION_MAX.as_millis()).unwrap_or(u64::MAX),
        ..SetOverrideRequest::default()
    };
    let kind = match response_override {
        None => OverrideKind::None,
        Some(DiscoveryOverride::Empty) => OverrideKind::Empty,
        Some(DiscoveryOverride::Stale) => OverrideKind::Stale,
        Some(DiscoveryOverride::Poison) => {
            DEAD_ADDRESS.clone_into(&mut request.address);
            OverrideKind::Poison
        }
        Some(DiscoveryOverride::Without(names)) => {
            request.names.clone_from(names);
            OverrideKind::Without
        }
        Some(DiscoveryOverride::Ttl(ttl)) => {
            request.ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            OverrideKind::Ttl
        }
    };
    request.kind = kind.into();
    let result = discovery.set_override(request).await;
    result.map_err(|error| SystemError::context("the discovery service rejected the request", error))?;
    Ok(format!("the discovery service was set to {}", kind.as_str_name()))
}

/// Looks up gateways as a client would, until the response matches `response_override`.
pub(super) async fn verify(
    discovery: &DiscoveryServiceClient,
    response_override: Option<&DiscoveryOverride>,
) -> Result<String, SystemError> {
    let clock = RunClock::start_virtual();
    let deadline = clock.now().plus(VERIFY_TIMEOUT);
    loop {
        let observed = match (discovery.resolve().await, discovery.status().await) {
            (Ok(answer), Ok(status)) => {
                let description = describe(&answer);
                if matches_override(response_override, &answer, status.active_override(), status.live) {
                    return Ok(description);
                }
                description
            }
            (Err(error), _) | (_, Err(error)) => format!("the discovery service did not respond: {error}"),
        };
        if clock.now() >= deadline {
            return Err(SystemError::Rejected(observed));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `count` gateways are listed. A client that asked earlier would cache an incomplete answer for a whole TTL.
pub(super) async fn wait_until_listed(
    discovery: &DiscoveryServiceClient,
    count: usize,
    clock: RunClock,
) -> Result<(), SystemError> {
    let deadline = clock.now().plus(VERIFY_TIMEOUT);
    loop {
        let observed = match discovery.resolve().await {
            Ok(answer) if answer.endpoints.len() >= count => return Ok(()),
            Ok(answer) => format!(
                "expected {count} gateways in discovery, but found {}",
                describe(&answer)
            ),
            Err(error) => format!("the discovery service did not respond: {error}"),
        };
        if clock.now() >= deadline {
            return Err(SystemError::Rejected(observed));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether `answer` is what the override should produce.
fn matches_override(
    response_override: Option<&DiscoveryOverride>,
    answer: &Answer,
    kind: OverrideKind,
    live: u64,
) -> bool {
    let endpoints = &answer.endpoints;
    match response_override {
        None => kind == OverrideKind::None && (live == 0 || !endpoints.is_empty()),
        Some(DiscoveryOverride::Empty) => endpoints.is_empty(),
        Some(DiscoveryOverride::Stale) => kind == OverrideKind::Stale,
        Some(DiscoveryOverride::Poison) => {
            !endpoints.is_empty() && endpoints.iter().all(|endpoint| endpoint.address == DEAD_ADDRESS)
        }
        Some(DiscoveryOverride::Without(names)) => {
            let without: BTreeSet<&String> = names.iter().collect();
            kind == OverrideKind::Without && endpoints.iter().all(|endpoint| !without.contains(&endpoint.name))
        }
        Some(DiscoveryOverride::Ttl(ttl)) => answer.ttl == *ttl,
    }
}

fn describe(answer: &Answer) -> String {
    let endpoints: Vec<String> = answer
        .endpoints
        .iter()
        .map(|endpoint| format!("{} at {}", endpoint.name, endpoint.address))
        .collect();
    let endpoints = if endpoints.is_empty() {
        "no gateways".to_owned()
    } else {
        endpoints.join(", ")
    };
    format!(
        "the lookup returns {endpoints}, with a TTL of {} ms",
        answer.ttl.as_millis()
    )
}
