//! History events for gateways and the discovery service. See docs/history-format.md.

use firedrill_core::{
    base::Nanos,
    history::{CustomEvent, register_payload},
};
use serde::{Deserialize, Serialize};

/// One poll of a gateway's status. Polls occur at a fixed interval and each is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewaySample {
    /// When the request was sent.
    pub requested: Nanos,
    /// When the response arrived or the request timed out.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The gateway.
    pub gateway: String,
    /// The response, or `None` if there was none.
    pub stats: Option<GatewayStats>,
}

impl CustomEvent for GatewaySample {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }

    fn began(&self) -> Nanos {
        self.requested
    }
}

register_payload!(GatewaySample as CustomEvent, "gateway");

/// One poll of the discovery service for a system whose gateways it lists. It is polled as often as the gateways.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoverySample {
    /// When the response arrived.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The number of lookups for this system's gateways since the discovery service started.
    pub answers: u64,
}

impl CustomEvent for DiscoverySample {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }
}

register_payload!(DiscoverySample as CustomEvent, "discovery");

/// The status that a gateway reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayStats {
    /// The uptime. A decrease means that the gateway restarted and reset its counters.
    pub uptime_ms: u64,
    /// The number of open device streams.
    pub sessions: u64,
    /// Whether the gateway can reach the store, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reaches_store: Option<bool>,
    /// The number of other gateways that it can reach.
    pub peers_up: u64,
    /// The length of the session registry's message queue.
    pub queue: u64,
    /// The peak queue length.
    pub queue_peak: u64,
    /// The queue's capacity.
    pub queue_max: u64,
    /// The number of messages received.
    pub received: u64,
    /// The number of messages dropped because the queue was full.
    pub dropped: u64,
}
