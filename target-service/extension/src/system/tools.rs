//! In-band operator access: it uses the same network path as users, so it fails when that path does.

use std::time::Duration;

use firedrill_system::SystemError;
use target_service::client::{ChannelOptions, Client};

use super::{grpc::EntryPoint, layout::Layout};

/// Timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a path over the links of client `group`. Must be called within a runtime.
pub(super) fn path_of(layout: &Layout, group: &str) -> EntryPoint {
    let options = ChannelOptions {
        connections_per_node: 1,
        connect_timeout: ATTEMPT_TIMEOUT,
        ..ChannelOptions::default()
    };
    match layout.edge.as_ref().and_then(|edge| edge.gateway_pool(group)) {
        Some(gateways) => EntryPoint::Gateways(gateways),
        None => EntryPoint::Nodes(Client::new(layout.channels(group, options))),
    }
}

/// Checks that a node is reachable by fetching the shard map, which only nodes have.
pub(super) async fn reach(path: &EntryPoint) -> Result<String, SystemError> {
    let (client, path) = match path {
        EntryPoint::Nodes(client) => (client.clone(), "a node over the clients' network".to_owned()),
        EntryPoint::Gateways(gateways) => {
            let gateway = gateways.endpoint(0).await.map_err(SystemError::other)?;
            (gateway.client, format!("a node through {}", gateway.endpoint.name))
        }
    };
    let mapped = client.with_timeout(ATTEMPT_TIMEOUT).refresh_routes().await;
    mapped.map(|()| path).map_err(SystemError::other)
}
