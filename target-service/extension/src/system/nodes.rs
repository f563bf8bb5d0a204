//! Operator access to the nodes: requests to all of them, and their configuration files.

use std::{path::Path, time::Duration};

use firedrill_backend::BoxError;
use firedrill_core::base::RunClock;
use firedrill_proto::chat::v1::StatusResponse;
use firedrill_system::SystemError;
use target_service::{
    client::{CallError, Client},
    node::NodeConfig,
};
use tokio::task::JoinSet;

use super::layout::node_name;

/// Returns the status of every node that responds, in order of arrival.
pub(super) async fn statuses(direct: &Client) -> Vec<StatusResponse> {
    let mut requests = JoinSet::new();
    for node in direct.channels().nodes() {
        let direct = direct.clone();
        requests.spawn(async move { direct.status(node).await });
    }
    let mut statuses = Vec::new();
    while let Some(response) = requests.join_next().await {
        statuses.extend(response.ok().and_then(Result::ok));
    }
    statuses
}

/// Changes the setting `what` on every node, skipping those that are down. `set` describes a node's previous value.
pub(super) async fn set_on_all<F>(direct: &Client, what: &str, set: impl Fn(u64) -> F) -> Result<String, SystemError>
where
    F: Future<Output = Result<String, CallError>>,
{
    let mut updated = Vec::new();
    for node in direct.channels().nodes() {
        let name = node_name(node);
        match set(node).await {
            Ok(before) => updated.push(format!("{name} (before: {before})")),
            Err(CallError::NotSent(_)) => {}
            Err(error) => return Err(SystemError::context(format!("{name} rejected {what}"), error)),
        }
    }
    if updated.is_empty() {
        return Err(SystemError::Unavailable("no node is reachable".to_owned()));
    }
    Ok(format!("applied on {}", updated.join(", ")))
}

pub(super) fn read_config(file: &Path) -> Result<NodeConfig, SystemError> {
    let failed_to = |what: &str, error: BoxError| SystemError::failed(format!("{what} {}", file.display()), error);
    let text = std::fs::read_to_string(file).map_err(|error| failed_to("read", error.into()))?;
    NodeConfig::parse(&text).map_err(|error| failed_to("parse", error.into()))
}

/// Calls `attempt` every `interval` until it succeeds. After `timeout`, rejects with its last failure.
pub(super) async fn poll<T, F: Future<Output = Result<T, String>>>(
    timeout: Duration,
    interval: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, SystemError> {
    let clock = RunClock::start_virtual();
    let deadline = clock.now().plus(timeout);
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(observed) if clock.now() >= deadline => return Err(SystemError::Rejected(observed)),
            Err(_) => clock.sleep(interval).await,
        }
    }
}
