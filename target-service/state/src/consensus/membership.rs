//! The members of a Raft group, as of a log index.

use firedrill_proto::chat::v1::{ConfState, RaftMessage, Snapshot as WireSnapshot};

/// The applied membership, and the state needed to pass it on in snapshots.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) applied: ConfState,
    /// The index and membership version of a snapshot received from a peer. `raft` does not carry the version.
    announced: Option<(u64, u64)>,
    /// The membership version of the snapshot on offer.
    offered: u64,
    /// The node whose traffic is being counted, and the bytes sent to it.
    pub(super) watched: Option<(u64, u64)>,
}

impl Membership {
    pub(super) const fn new(applied: ConfState) -> Self {
        Self {
            applied,
            announced: None,
            offered: 0,
            watched: None,
        }
    }

    /// Returns the applied membership.
    pub(super) const fn applied(&self) -> &ConfState {
        &self.applied
    }

    /// Records the (index, version) of a snapshot received from a peer.
    pub(super) fn announced(&mut self, version: Option<(u64, u64)>) {
        self.announced = version.or(self.announced);
    }

    /// Adopts and returns the membership of an installed snapshot.
    pub(super) fn on_snapshot_installed(&mut self, snapshot: &WireSnapshot) -> ConfState {
        let version = self.announced.filter(|(index, _)| *index == snapshot.index);
        self.applied = ConfState {
            index: snapshot.index,
            version: version.map_or(0, |(_, version)| version),
            ..snapshot.conf_state.clone().unwrap_or_default()
        };
        self.applied.clone()
    }

    /// Records the current membership version as that of the snapshot on offer.
    pub(super) const fn offered(&mut self) {
        self.offered = self.applied.version;
    }

    /// Sets the membership version in an outgoing snapshot and counts the bytes sent.
    pub(super) fn on_send(&mut self, message: &mut RaftMessage) {
        let mut bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        if let Some(snapshot) = &mut message.snapshot {
            bytes += snapshot.data.len();
            if let Some(members) = &mut snapshot.conf_state {
                members.version = self.offered;
            }
        }
        if let Some((to, sent)) = &mut self.watched
            && *to == message.to
        {
            *sent += bytes as u64;
        }
    }
}
