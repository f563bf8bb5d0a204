//! In-band operator access: it uses the same network path as users, so it fails when that path does.

use std::time::Duration;

use target_service::client::{ChannelOptions, Channels, Client, GatewayPool};

use super::layout::Layout;
use firedrill_system::SystemError;

/// Timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The operators' path to the nodes, which is that of the first client group.
pub(super) enum InBandTools {
    /// Directly to the nodes, over the clients' links.
    Nodes(Client),
    /// Through gateways, found with the shared discovery service.
    Gateways(GatewayPool),
}

impl InBandTools {
    /// Creates tools that use the links of client `group`, or `None` if it has none. Must be called within a runtime.
    pub(super) fn for_group(layout: &Layout, group: &str) -> Option<Self> {
        if let Some(edge) = &layout.edge {
            return edge.gateway_pool(group).map(Self::Gateways);
        }
        let addresses = layout.client_links.get(group)?;
        let options = ChannelOptions {
            connections_per_node: 1,
            connect_timeout: ATTEMPT_TIMEOUT,
            ..ChannelOptions::default()
        };
        Some(Self::Nodes(Client::new(Channels::new(addresses.clone(), options))))
    }

    /// Checks that a node is reachable by fetching the shard map, which only nodes have.
    pub(super) async fn reach(&self) -> Result<String, SystemError> {
        let (client, path) = match self {
            Self::Nodes(client) => (client.clone(), "a node over the clients' network".to_owned()),
            Self::Gateways(gateways) => {
                let gateway = gateways.endpoint(0).await.map_err(SystemError::other)?;
                (gateway.client, format!("a node through {}", gateway.endpoint.name))
            }
        };
        let mapped = client.with_timeout(ATTEMPT_TIMEOUT).refresh_routes().await;
        mapped.map(|()| path).map_err(SystemError::other)
    }
}
