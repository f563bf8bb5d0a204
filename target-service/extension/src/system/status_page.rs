//! Polls the status page. None of its connections go through links, so that it can report an outage
//! without sharing it.

use std::{net::SocketAddr, time::Duration};

use firedrill_proto::chat::v1::ServiceHealth;
use target_service::client::EdgeClient;

use crate::history::{PageHealth, StatusPageReport};

/// Timeout for a status page query.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Must be called within a runtime.
pub(super) fn client(address: SocketAddr) -> EdgeClient {
    EdgeClient::new(&address.to_string(), REQUEST_TIMEOUT, REQUEST_TIMEOUT)
}

/// Returns the page's report, or `None` if it does not respond in time.
pub(super) async fn poll(page: &EdgeClient) -> Option<StatusPageReport> {
    let response = page.page_status().await.ok()?;
    let level = match response.health() {
        ServiceHealth::AllClear => PageHealth::AllClear,
        ServiceHealth::Degraded => PageHealth::Degraded,
        ServiceHealth::Down => PageHealth::Down,
        ServiceHealth::Unknown | ServiceHealth::Unspecified => PageHealth::Unknown,
    };
    Some(StatusPageReport {
        health: level,
        sessions: response.sessions,
        sessions_before: response.baseline_sessions,
        backlog: response.backlog,
        reasons: response.reasons,
    })
}
