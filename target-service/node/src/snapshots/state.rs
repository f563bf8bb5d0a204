//! The snapshot transfers of a node.

use std::sync::Arc;

use chat_state::env::Clock;

use super::{incoming::Incoming, outgoing::Outgoing, staging::PartialSnapshot};
use crate::config::{NodeConfig, RESEND_AFTER};

/// The snapshots that a node is sending and receiving.
pub(crate) struct SnapshotTransfers {
    pub(super) config: Arc<NodeConfig>,
    pub(super) clock: Clock,
    pub(crate) outgoing: Outgoing,
    pub(crate) incoming: Incoming<PartialSnapshot>,
}

impl SnapshotTransfers {
    pub(crate) fn new(config: Arc<NodeConfig>, clock: Clock) -> Self {
        let retention = &config.retention;
        Self {
            outgoing: Outgoing::new(retention.chunk_bytes, retention.snapshot_bytes_per_second, RESEND_AFTER),
            incoming: Incoming::default(),
            config,
            clock,
        }
    }
}
