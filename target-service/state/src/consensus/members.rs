//! Raft group membership, changed one log entry at a time.
//!
//! The state machine and the logged membership become durable at different times. The membership therefore records the
//! index of the entry that produced it, and replayed entries up to that index do not change it again.

use firedrill_proto::chat::v1::{ConfState, ConfigChange, ConfigChangeStep, EntryKind, LogEntry};
use prost::Message as _;

use super::{Replica, ReplicaError, convert};

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds this node as a learner.
    AddLearner(u64),
    /// Removes this learner.
    RemoveLearner(u64),
    /// Enters a joint configuration that adds the first node as a voter and removes the second.
    EnterJoint(u64, u64),
    /// Leaves the joint configuration.
    LeaveJoint,
}

impl Change {
    /// Converts to the log's form, tagged with the placement map version that requested the change.
    fn to_wire(self, version: u64) -> ConfigChange {
        const ADD: u32 = 0;
        const REMOVE: u32 = 1;
        const ADD_LEARNER: u32 = 2;
        const EXPLICIT: u32 = 2;
        let step = |kind, node| ConfigChangeStep { kind, node };
        let (transition, steps) = match self {
            Self::AddLearner(node) => (0, vec![step(ADD_LEARNER, node)]),
            Self::RemoveLearner(node) => (0, vec![step(REMOVE, node)]),
            Self::EnterJoint(to, from) => (EXPLICIT, vec![step(ADD, to), step(REMOVE, from)]),
            Self::LeaveJoint => (0, Vec::new()),
        };
        ConfigChange {
            transition,
            steps,
            context: version.to_be_bytes().to_vec().into(),
        }
    }
}

/// Returns whether an entry is a membership change.
#[must_use]
pub fn changes_members(entry: &LogEntry) -> bool {
    entry.kind() == EntryKind::ConfigChangeV2
}

/// Returns the placement map version that a change is tagged with.
fn version_of(entry: &LogEntry) -> u64 {
    let change = ConfigChange::decode(&*entry.data).unwrap_or_default();
    change.context[..].try_into().map_or(0, u64::from_be_bytes)
}

impl Replica {
    /// Returns the applied membership.
    #[must_use]
    pub const fn members(&self) -> &ConfState {
        &self.members.applied
    }

    /// Returns whether a membership change can be proposed: this replica is the leader, has applied everything
    /// committed before its term, and has no other change pending. Its membership is then up to date.
    #[must_use]
    pub fn can_change(&self) -> bool {
        self.can_read() && !self.raw.raft.has_pending_conf() && !self.is_transferring()
    }

    /// Proposes a membership change requested by `version` of the placement map. Returns `false` unless
    /// [`Replica::can_change`].
    pub fn propose_change(&mut self, change: Change, version: u64) -> bool {
        let entry = LogEntry {
            kind: EntryKind::ConfigChangeV2.into(),
            data: change.to_wire(version).encode_to_vec().into(),
            ..LogEntry::default()
        };
        let Ok(Some(change)) = convert::membership(&entry) else {
            return false;
        };
        self.can_change() && self.raw.propose_conf_change(Vec::new(), change).is_ok()
    }

    /// Applies the membership change in a committed entry and returns the membership to persist. Returns `None` for
    /// other entries and for changes already applied.
    ///
    /// # Errors
    /// Fails if the change is invalid.
    pub fn apply_membership(&mut self, entry: &LogEntry) -> Result<Option<ConfState>, ReplicaError> {
        let Some(change) = convert::membership(entry)? else {
            return Ok(None);
        };
        if entry.index <= self.members.applied.index {
            return Ok(None);
        }
        let members = self
            .raw
            .apply_conf_change(&change)
            .map_err(|cause| ReplicaError::Raft {
                what: "a membership change",
                cause,
            })?;
        self.members.applied = ConfState {
            index: entry.index,
            version: version_of(entry),
            ..convert::conf_state_to_wire(&members)
        };
        if self.is_leader() && !self.voters().contains(&self.raw.raft.id) {
            // Step down: this leader is no longer a voter.
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
        }
        self.redraw_timeout_if_needed();
        Ok(Some(self.members.applied.clone()))
    }

    /// Returns the index up to which a member is known to have the log. Returns `None` unless this replica is the
    /// leader and `node` is a member.
    #[must_use]
    pub fn matched(&self, node: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(node);
        progress.filter(|_| self.is_leader()).map(|progress| progress.matched)
    }

    /// Starts counting the bytes sent to `node`, unless they are already counted.
    pub fn watch(&mut self, node: u64) {
        if self.members.watched.is_none_or(|(watched, _)| watched != node) {
            self.members.watched = Some((node, 0));
        }
    }

    /// Counts snapshot bytes sent to `node`. Raft knows which snapshot is sent, but not its size.
    pub fn count_snapshot_bytes(&mut self, node: u64, bytes: u64) {
        if let Some((watched, sent)) = &mut self.members.watched
            && *watched == node
        {
            *sent += bytes;
        }
    }

    /// Returns the bytes of entries and snapshots sent to the watched node.
    #[must_use]
    pub fn watched_bytes(&self) -> u64 {
        self.members.watched.map_or(0, |(_, bytes)| bytes)
    }
}
