//! Configures and polls the status page. None of its connections go through links, so that it can report an outage
//! without sharing it.

use std::{collections::BTreeMap, fmt::Write as _, net::SocketAddr, path::PathBuf, time::Duration};

use firedrill_proto::chat::v1::{GetStatusRequest, ServiceHealth, status_page_client::StatusPageClient};
use target_service::{
    edge::{PAGE_INJECTED_BUG, PageConfig},
    grpc::Connector,
};
use tonic::transport::{Channel, Endpoint};

use super::settings::StatusPageEntry;
use super::{MessagingSpec, SystemError};
use crate::history::{PageHealth, StatusPageReport};

/// The status page's process name.
pub(super) const PAGE: &str = "status-page";
/// Default backlog that the status page still treats as healthy.
const BACKLOG_THRESHOLD: u64 = 500;
/// Timeout for a status page query.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The addresses and paths that the page's configuration needs.
pub(super) struct PageInputs {
    pub(super) listen: SocketAddr,
    pub(super) directory: SocketAddr,
    /// The system's service name in discovery.
    pub(super) service: String,
    pub(super) nodes: BTreeMap<String, String>,
    pub(super) gateways: BTreeMap<String, String>,
    /// The directory for state that must survive a restart.
    pub(super) data_dir: PathBuf,
}

/// Returns the page's configuration file.
pub(super) fn text(spec: &MessagingSpec, page: &StatusPageEntry, inputs: &PageInputs) -> Result<String, SystemError> {
    let PageInputs { listen, directory, .. } = inputs;
    let (shards, backlog_threshold) = (spec.shards(), page.backlog_threshold.unwrap_or(BACKLOG_THRESHOLD));
    let mut text = format!(
        "listen = \"{listen}\"\ndirectory = \"{directory}\"\nshards = {shards}\nbacklog_threshold = {backlog_threshold}\n\
         service = \"{}\"\ndata_dir = \"{}\"\n",
        inputs.service,
        inputs.data_dir.display()
    );
    if spec.settings.bugs().any(|bug| bug == PAGE_INJECTED_BUG) {
        let _ = writeln!(text, "inject_bug = \"{PAGE_INJECTED_BUG}\"");
    }
    for (table, entries) in [("nodes", &inputs.nodes), ("gateways", &inputs.gateways)] {
        let _ = writeln!(text, "[{table}]");
        for (key, address) in entries {
            let _ = writeln!(text, "\"{key}\" = \"{address}\"");
        }
    }
    PageConfig::parse(&text).map_err(|e| SystemError::context("invalid status page configuration", e))?;
    Ok(text)
}

/// Queries the status page.
pub(super) struct StatusPagePoller(StatusPageClient<Channel>);

impl StatusPagePoller {
    /// Creates a lazy connection that reconnects after a failure. Must be called within a runtime.
    pub(super) fn new(address: SocketAddr) -> Self {
        let connector = Connector::new(&address.to_string(), REQUEST_TIMEOUT);
        let channel = Endpoint::from_static("http://status-page").connect_with_connector_lazy(connector);
        Self(StatusPageClient::new(channel))
    }

    /// Returns the page's report, or `None` if it does not respond in time.
    pub(super) async fn poll(&self) -> Option<StatusPageReport> {
        let mut client = self.0.clone();
        let response = tokio::time::timeout(REQUEST_TIMEOUT, client.get_status(GetStatusRequest {})).await;
        let response = response.ok()?.ok()?.into_inner();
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
}
