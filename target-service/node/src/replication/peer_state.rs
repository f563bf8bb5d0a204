//! What a node knows of its peers, and its messages to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chat_state::{
    consensus::Malformed,
    env::{Clock, Transport},
};

use crate::{config::NodeConfig, protocol::PeerVersions, replication::net::Net};

/// The other nodes of the cluster.
pub(crate) struct Peers {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) clock: Clock,
    transport: Arc<dyn Transport>,
    pub(crate) net: Net,
    pub(crate) versions: PeerVersions,
    /// Peers that announced a shutdown, and when each announcement expires.
    pub(crate) stopping: BTreeMap<u64, Duration>,
    /// Number of malformed messages received.
    pub(crate) malformed: u64,
}

impl Peers {
    pub(crate) fn new(config: Arc<NodeConfig>, clock: Clock, transport: Arc<dyn Transport>) -> Self {
        Self {
            net: Net::new(config.node),
            config,
            clock,
            transport,
            versions: PeerVersions::default(),
            stopping: BTreeMap::new(),
            malformed: 0,
        }
    }

    /// Sends the queued messages.
    pub(crate) fn flush(&mut self) {
        self.net.flush(&*self.transport);
    }

    /// Returns the peers that are stopping and must not receive leadership.
    pub(crate) fn stopping(&mut self) -> BTreeSet<u64> {
        let now = self.clock.now();
        self.stopping.retain(|_, until| *until > now);
        self.stopping.keys().copied().collect()
    }

    /// Counts a malformed message and logs it with exponential backoff.
    pub(crate) fn on_malformed(&mut self, from: u64, malformed: &Malformed) {
        self.malformed += 1;
        if self.malformed.is_power_of_two() {
            tracing::warn!(from, total = self.malformed, "ignored a malformed message: {malformed}");
        }
    }
}
