//! Sets and verifies faults of the discovery service.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_fault::{BoxError, FaultContext, Toggle};
use firedrill_proto::chat::v1::{OverrideKind, ResolveResponse, SetOverrideRequest};
use firedrill_system::SystemError;
use target_service::client::DiscoveryServiceClient;

use super::{admin_client, nodes::poll};
use crate::fault::{Discovery, WrongAnswer};

/// Timeout for a request to the discovery service.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for verification. After a heal, gateways need time to register again.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between verification attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The discovery service ends the fault by itself after this long, in case the harness dies.
const FAULT_MS_MAX: u64 = 24 * 3600 * 1000;
/// An address where nothing listens.
const DEAD_ADDRESS: &str = "127.0.0.1:1";

/// Returns the request that applies `fault`, or heals it.
fn request(fault: &Discovery, on: bool) -> SetOverrideRequest {
    let kind = match (fault.answer, &fault.withdraw, fault.ttl) {
        _ if !on => OverrideKind::None,
        (Some(WrongAnswer::Stale), ..) => OverrideKind::Stale,
        (Some(WrongAnswer::Poison), ..) => OverrideKind::Poison,
        (_, Some(_), _) => OverrideKind::Without,
        (_, _, Some(_)) => OverrideKind::Ttl,
        _ => OverrideKind::Empty,
    };
    SetOverrideRequest {
        kind: kind.into(),
        address: DEAD_ADDRESS.to_owned(),
        duration_ms: FAULT_MS_MAX,
        names: fault.withdraw.clone().unwrap_or_default(),
        ttl_ms: fault.ttl.map_or(0, |ttl| ttl.as_millis()),
        service: String::new(),
    }
}

#[async_trait]
impl Toggle for Discovery {
    async fn set(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (discovery, request) = (admin_client(context)?.0.discovery()?, request(self, on));
        let kind = request.kind().as_str_name();
        let result = discovery.set_override(request).await;
        result.map_err(|error| SystemError::context("the discovery service rejected the request", error))?;
        Ok(format!("the discovery service was set to {kind}"))
    }

    /// Looks up gateways as a client would, until the response is what the request should produce.
    async fn verify(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (discovery, request) = (admin_client(context)?.0.discovery()?, &request(self, on));
        let look_up = || async move {
            let answer = discovery.resolve().await.map_err(silent)?;
            let status = discovery.status().await.map_err(silent)?;
            let (endpoints, is_active) = (&answer.endpoints, status.active_override == request.kind);
            let matches = match request.kind() {
                OverrideKind::None => is_active && (status.live == 0 || !endpoints.is_empty()),
                OverrideKind::Empty => endpoints.is_empty(),
                OverrideKind::Stale => is_active,
                OverrideKind::Poison => !endpoints.is_empty() && endpoints.iter().all(|it| it.address == DEAD_ADDRESS),
                OverrideKind::Without => is_active && endpoints.iter().all(|it| !request.names.contains(&it.name)),
                OverrideKind::Ttl => answer.ttl_ms == request.ttl_ms,
            };
            let description = describe(&answer);
            if matches { Ok(description) } else { Err(description) }
        };
        Ok(poll(VERIFY_TIMEOUT, POLL_INTERVAL, look_up).await?)
    }
}

/// Waits until `count` gateways are listed. A client that asked earlier would cache an incomplete answer for a whole TTL.
pub(super) async fn wait_until_listed(discovery: &DiscoveryServiceClient, count: usize) -> Result<(), SystemError> {
    let look_up = || async move {
        let answer = discovery.resolve().await.map_err(silent)?;
        let missing = || {
            format!(
                "expected {count} gateways in discovery, but found {}",
                describe(&answer)
            )
        };
        (answer.endpoints.len() >= count).then_some(()).ok_or_else(missing)
    };
    poll(VERIFY_TIMEOUT, POLL_INTERVAL, look_up).await
}

fn silent(error: target_service::client::CallError) -> String {
    format!("the discovery service did not respond: {error}")
}

fn describe(answer: &ResolveResponse) -> String {
    let endpoints = answer
        .endpoints
        .iter()
        .map(|it| format!("{} at {}", it.name, it.address));
    let endpoints = endpoints.reduce(|all, next| format!("{all}, {next}"));
    let endpoints = endpoints.as_deref().unwrap_or("no gateways");
    format!("the lookup returns {endpoints}, with a TTL of {} ms", answer.ttl_ms)
}
