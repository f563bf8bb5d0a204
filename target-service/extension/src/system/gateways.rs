//! Gateway status queries and health checks, over the gateways' direct addresses.

use std::{collections::BTreeMap, net::SocketAddr};

use firedrill_core::target::NodeName;
use target_service::client::EdgeClient;

use super::OBSERVE_TIMEOUT;
use crate::history::GatewayStats;

/// Queries the status of gateways.
#[derive(Default)]
pub(super) struct GatewayStatusClient(BTreeMap<NodeName, EdgeClient>);

impl GatewayStatusClient {
    /// Creates lazy connections that reconnect after a failure. Must be called within a runtime.
    pub(super) fn new(addresses: &BTreeMap<NodeName, SocketAddr>) -> Self {
        let client = |(name, address): (&NodeName, &SocketAddr)| {
            (
                name.clone(),
                EdgeClient::new(&address.to_string(), OBSERVE_TIMEOUT, OBSERVE_TIMEOUT),
            )
        };
        Self(addresses.iter().map(client).collect())
    }

    /// Returns a gateway's status, or `None` if it is unknown or does not respond in time.
    pub(super) async fn status(&self, gateway: &str) -> Option<GatewayStats> {
        let reply = self.0.get(gateway)?.gateway_status().await.ok()?;
        let registry = reply.registry.unwrap_or_default();
        Some(GatewayStats {
            uptime_ms: reply.uptime_ms,
            sessions: reply.sessions,
            reaches_store: reply.reaches_store,
            peers_up: registry.peers_up,
            queue: registry.queue,
            queue_peak: registry.queue_peak,
            queue_max: registry.queue_max,
            received: registry.received,
            dropped: registry.dropped,
        })
    }

    /// Returns why the gateways in `running` are unhealthy, if they are. Each must reach the store and all the others,
    /// and have a short registry queue.
    pub(super) async fn health_check(&self, running: &[NodeName]) -> Option<String> {
        let gateways: Vec<&NodeName> = running.iter().filter(|name| self.0.contains_key(*name)).collect();
        for gateway in &gateways {
            let Some(report) = self.status(gateway).await else {
                return Some(format!("{gateway} does not respond"));
            };
            if let Some(reason) = unhealthy_reason(&report, gateways.len() - 1) {
                return Some(format!("{gateway} {reason}"));
            }
        }
        None
    }
}

/// Returns why a gateway with `others` peers is unhealthy, if it is.
fn unhealthy_reason(report: &GatewayStats, others: usize) -> Option<String> {
    if report.reaches_store != Some(true) {
        return Some("cannot reach the store".to_owned());
    }
    if report.peers_up < others as u64 {
        return Some(format!("reaches {} of {others} other gateways", report.peers_up));
    }
    let behind = report.queue * 10 > report.queue_max;
    behind.then(|| format!("has {} messages in its registry queue", report.queue))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthy_gateway_needs_store_peers_and_short_queue() {
        let healthy = GatewayStats {
            reaches_store: Some(true),
            peers_up: 2,
            queue: 10,
            queue_max: 100,
            ..GatewayStats::default()
        };
        assert_eq!(unhealthy_reason(&healthy, 2), None);
        let health_check = |report: GatewayStats| unhealthy_reason(&report, 2).expect("it is unhealthy");
        let unknown = GatewayStats {
            reaches_store: None,
            ..healthy.clone()
        };
        assert!(health_check(unknown).contains("the store"));
        assert!(
            health_check(GatewayStats {
                peers_up: 1,
                ..healthy.clone()
            })
            .contains("1 of 2")
        );
        assert!(health_check(GatewayStats { queue: 11, ..healthy }).contains("11 messages"));
    }
}
