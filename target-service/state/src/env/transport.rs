//! The transport from a node to its peers.

use firedrill_proto::chat::v1::PeerMessage;

/// One-way messaging to peers. Messages may be lost, delayed, duplicated or reordered. Sending never blocks: a full
/// queue drops messages.
pub trait Transport: Send + Sync + 'static {
    /// Sends `messages` to the node `to`.
    fn send(&self, to: u64, messages: Vec<PeerMessage>);
}
