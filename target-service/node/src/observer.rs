//! Lets a simulation watch a node's Raft groups.

use firedrill_proto::chat::v1::{HardState, RaftMessage};

use crate::startup::identity::Identity;

/// Receives one node's Raft events, on its event loop. The placement group is the shard [`crate::PLACEMENT`].
pub trait Observer: Send + Sync + 'static {
    /// The node has opened its data directory. This precedes all other events.
    fn started(&self, _identity: &Identity) {}
    /// The node's disk holds this term and vote for `shard`, and its log up to `last_index`. Reported after recovery
    /// and after each sync that a message may depend on.
    fn synced(&self, _shard: u32, _state: HardState, _last_index: u64) {}
    /// The node is about to send `message`.
    fn sends(&self, _shard: u32, _message: &RaftMessage) {}
    /// The node applied the entry at `index`, with payload `data`.
    fn applied(&self, shard: u32, index: u64, term: u64, data: &[u8]);
    /// The node deleted its replica of `shard`.
    fn removed(&self, _shard: u32) {}
}
