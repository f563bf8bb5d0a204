//! Conversion and validation between the wire's replication types and those of `raft`.
//!
//! External bytes are decoded by prost and validated here. The `raft` crate's own codec parses only what it wrote on
//! this node (membership changes).

use firedrill_proto::chat::v1 as wire;
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb;

/// Upper bound on valid indices and terms.
const COUNT_MAX: u64 = 1 << 62;

/// Maximum members in a configuration.
const MEMBERS_MAX: usize = 64;

/// Maximum size of an entry: larger than any command, smaller than a log frame.
pub const ENTRY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of an entry's data, leaving space for its index, term and kind.
pub const DATA_BYTES_MAX: usize = ENTRY_BYTES_MAX - 64;

/// An invalid peer message, entry or membership. It is rejected before `raft` sees it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {value}")]
pub struct Malformed {
    /// The invalid field or property.
    pub what: &'static str,
    /// The offending value.
    pub value: String,
}

fn malformed<T>(what: &'static str, value: impl ToString) -> Result<T, Malformed> {
    Err(Malformed {
        what,
        value: value.to_string(),
    })
}

/// Converts an entry to the form used on the wire and in the durable log.
///
/// # Errors
/// Fails if a membership change written by `raft` cannot be parsed.
pub fn entry_to_wire(entry: &eraftpb::Entry) -> Result<wire::LogEntry, Malformed> {
    use eraftpb::EntryType::{EntryConfChange, EntryConfChangeV2, EntryNormal};
    let (kind, data) = match entry.get_entry_type() {
        EntryNormal => (wire::EntryKind::Normal, entry.data.clone()),
        EntryConfChange => return malformed("legacy membership change, which is never proposed", entry.index),
        EntryConfChangeV2 => {
            let change = eraftpb::ConfChangeV2::parse_from_bytes(&entry.data);
            let change = change.or_else(|error| malformed("undecodable local membership change", error))?;
            let steps = change.changes.iter().map(|one| wire::ConfigChangeStep {
                kind: one.get_change_type() as u32,
                node: one.node_id,
            });
            let change = wire::ConfigChange {
                transition: change.transition as u32,
                steps: steps.collect(),
                context: change.context,
            };
            (wire::EntryKind::ConfigChangeV2, change.encode_to_vec().into())
        }
    };
    Ok(wire::LogEntry {
        kind: kind.into(),
        term: entry.term,
        index: entry.index,
        data,
        context: entry.context.clone(),
    })
}

/// Converts an entry to the form used by `raft`.
///
/// # Errors
/// Fails if its kind is unknown, or its index, term or membership change is invalid.
pub fn entry_from_wire(entry: wire::LogEntry) -> Result<eraftpb::Entry, Malformed> {
    if entry.index == 0 || entry.index > COUNT_MAX || entry.term == 0 || entry.term > COUNT_MAX {
        return malformed(
            "invalid entry (index, term)",
            format!("({}, {})", entry.index, entry.term),
        );
    }
    let (kind, data) = match entry.kind() {
        wire::EntryKind::Normal => (eraftpb::EntryType::EntryNormal, entry.data),
        wire::EntryKind::ConfigChangeV2 => {
            let change = change_v2(config_change(&entry.data)?)?;
            let data = change.write_to_bytes();
            let data = data.or_else(|error| malformed("unencodable membership change", error))?;
            (eraftpb::EntryType::EntryConfChangeV2, data.into())
        }
        wire::EntryKind::Unspecified => return malformed("unknown entry kind", entry.kind),
    };
    Ok(eraftpb::Entry {
        entry_type: kind,
        term: entry.term,
        index: entry.index,
        data,
        context: entry.context,
        ..Default::default()
    })
}

/// Returns the membership change in a committed entry, or `None` for a normal entry.
///
/// # Errors
/// Fails if the change is invalid.
pub fn membership(entry: &wire::LogEntry) -> Result<Option<eraftpb::ConfChangeV2>, Malformed> {
    let is_change = entry.kind() == wire::EntryKind::ConfigChangeV2;
    is_change.then(|| change_v2(config_change(&entry.data)?)).transpose()
}

fn config_change(data: &[u8]) -> Result<wire::ConfigChange, Malformed> {
    match wire::ConfigChange::decode(data) {
        Ok(change) if change.steps.len() <= MEMBERS_MAX => Ok(change),
        Ok(change) => malformed("too many steps in a membership change", change.steps.len()),
        Err(error) => malformed("undecodable membership change", error),
    }
}

fn change_v2(change: wire::ConfigChange) -> Result<eraftpb::ConfChangeV2, Malformed> {
    use eraftpb::ConfChangeTransition::{Auto, Explicit, Implicit};
    let transition = match change.transition {
        0 => Auto,
        1 => Implicit,
        2 => Explicit,
        other => return malformed("unknown membership change transition", other),
    };
    let mut changes = Vec::with_capacity(change.steps.len());
    for step in &change.steps {
        changes.push(eraftpb::ConfChangeSingle {
            change_type: step_from_wire(step)?,
            node_id: step.node,
            ..Default::default()
        });
    }
    Ok(eraftpb::ConfChangeV2 {
        transition,
        changes: changes.into(),
        context: change.context,
        ..Default::default()
    })
}

fn step_from_wire(step: &wire::ConfigChangeStep) -> Result<eraftpb::ConfChangeType, Malformed> {
    use eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    if step.node == 0 {
        return malformed("invalid node in a membership change", 0);
    }
    match step.kind {
        0 => Ok(AddNode),
        1 => Ok(RemoveNode),
        2 => Ok(AddLearnerNode),
        other => malformed("unknown membership change kind", other),
    }
}

/// Converts a hard state for the durable log.
#[must_use]
pub fn hard_state_to_wire(state: &eraftpb::HardState) -> wire::HardState {
    wire::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
    }
}

/// Converts a hard state read from the durable log.
#[must_use]
pub fn hard_state_to_raft(state: &wire::HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
        ..Default::default()
    }
}

/// Converts a membership for the wire and the durable log. Each role is sorted by id, because `raft` uses hash order.
#[must_use]
pub fn conf_state_to_wire(state: &eraftpb::ConfState) -> wire::ConfState {
    let sorted = |nodes: &[u64]| {
        let mut nodes = nodes.to_vec();
        nodes.sort_unstable();
        nodes
    };
    wire::ConfState {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: state.auto_leave,
        // `raft` tracks neither.
        index: 0,
        version: 0,
    }
}

/// Validates a membership and converts it for `raft`, with each role sorted.
///
/// # Errors
/// Fails if it contains node 0, a duplicate within a role, no voters, or conflicting roles.
pub fn conf_state_from_wire(state: &wire::ConfState) -> Result<eraftpb::ConfState, Malformed> {
    let sorted = |role: &'static str, nodes: &[u64]| {
        let mut sorted = nodes.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        if sorted.len() != nodes.len() || sorted.first() == Some(&0) || nodes.len() > MEMBERS_MAX {
            return malformed(role, format!("{nodes:?}"));
        }
        Ok(sorted)
    };
    let voters = sorted("voters", &state.voters)?;
    let learners = sorted("learners", &state.learners)?;
    let voters_outgoing = sorted("outgoing voters", &state.voters_outgoing)?;
    let learners_next = sorted("next learners", &state.learners_next)?;
    let joint = !voters_outgoing.is_empty();
    let contradiction = voters.is_empty()
        || learners
            .iter()
            .any(|id| voters.contains(id) || voters_outgoing.contains(id))
        || learners_next
            .iter()
            .any(|id| voters.contains(id) || !voters_outgoing.contains(id))
        || (!joint && state.auto_leave);
    if contradiction {
        return malformed("membership", format!("{state:?}"));
    }
    Ok(eraftpb::ConfState {
        voters,
        learners,
        voters_outgoing,
        learners_next,
        auto_leave: state.auto_leave,
        ..Default::default()
    })
}

/// Converts a message for the wire. Returns `None` for node-local message types.
///
/// # Errors
/// Fails if one of its entries cannot be converted.
pub fn message_to_wire(message: eraftpb::Message) -> Result<Option<wire::RaftMessage>, Malformed> {
    let Some(kind) = kind_to_wire(message.get_msg_type()) else {
        return Ok(None);
    };
    let snapshot = message.snapshot.as_ref().map(snapshot_to_wire);
    Ok(Some(wire::RaftMessage {
        kind: kind.into(),
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.iter().map(entry_to_wire).collect::<Result<_, _>>()?,
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
    }))
}

const fn kind_to_wire(kind: eraftpb::MessageType) -> Option<wire::RaftMessageKind> {
    use eraftpb::MessageType as Raft;
    use wire::RaftMessageKind as Wire;
    Some(match kind {
        Raft::MsgAppend => Wire::Append,
        Raft::MsgAppendResponse => Wire::AppendResponse,
        Raft::MsgRequestVote => Wire::RequestVote,
        Raft::MsgRequestVoteResponse => Wire::RequestVoteResponse,
        Raft::MsgSnapshot => Wire::Snapshot,
        Raft::MsgHeartbeat => Wire::Heartbeat,
        Raft::MsgHeartbeatResponse => Wire::HeartbeatResponse,
        Raft::MsgTimeoutNow => Wire::TimeoutNow,
        Raft::MsgRequestPreVote => Wire::RequestPreVote,
        Raft::MsgRequestPreVoteResponse => Wire::RequestPreVoteResponse,
        // Only the leader proposes, reads and transfers leadership, so these are never sent to a peer.
        Raft::MsgHup
        | Raft::MsgBeat
        | Raft::MsgPropose
        | Raft::MsgUnreachable
        | Raft::MsgSnapStatus
        | Raft::MsgCheckQuorum
        | Raft::MsgTransferLeader
        | Raft::MsgReadIndex
        | Raft::MsgReadIndexResp => return None,
    })
}

const fn kind_from_wire(kind: wire::RaftMessageKind) -> Option<eraftpb::MessageType> {
    use eraftpb::MessageType as Raft;
    use wire::RaftMessageKind as Wire;
    Some(match kind {
        Wire::Append => Raft::MsgAppend,
        Wire::AppendResponse => Raft::MsgAppendResponse,
        Wire::RequestVote => Raft::MsgRequestVote,
        Wire::RequestVoteResponse => Raft::MsgRequestVoteResponse,
        Wire::Snapshot => Raft::MsgSnapshot,
        Wire::Heartbeat => Raft::MsgHeartbeat,
        Wire::HeartbeatResponse => Raft::MsgHeartbeatResponse,
        Wire::TimeoutNow => Raft::MsgTimeoutNow,
        Wire::RequestPreVote => Raft::MsgRequestPreVote,
        Wire::RequestPreVoteResponse => Raft::MsgRequestPreVoteResponse,
        Wire::Unspecified
        | Wire::TransferLeader
        | Wire::ReadIndex
        | Wire::ReadIndexResponse
        | Wire::Propose
        | Wire::Unreachable
        | Wire::SnapshotStatus => return None,
    })
}

/// Converts a message that peer `from` sent to `me`, validating all that does not depend on the replica's state.
///
/// # Errors
/// Returns the invalid field and its value.
pub fn message_from_wire(me: u64, from: u64, message: wire::RaftMessage) -> Result<eraftpb::Message, Malformed> {
    let Some(kind) = kind_from_wire(message.kind()) else {
        return malformed("unsupported message kind", message.kind);
    };
    if message.to != me || message.from != from || from == me {
        return malformed(
            "invalid message (from, to)",
            format!("({}, {})", message.from, message.to),
        );
    }
    if message.term == 0 || message.term > COUNT_MAX {
        return malformed("invalid message term", message.term);
    }
    let counts = [message.index, message.commit, message.reject_hint];
    if let Some(count) = counts.into_iter().find(|count| *count > COUNT_MAX) {
        return malformed("invalid index in message", count);
    }
    if message.log_term > message.term || message.commit_term > message.term {
        return malformed(
            "log term exceeds message term",
            message.log_term.max(message.commit_term),
        );
    }
    // `raft` treats any index beyond its log as having term 0.
    if kind == eraftpb::MessageType::MsgAppend && (message.index == 0) != (message.log_term == 0) {
        let value = format!("({}, {})", message.index, message.log_term);
        return malformed("invalid previous (index, term) in append", value);
    }
    if message.request_snapshot != 0 {
        return malformed("unsupported snapshot request", message.request_snapshot);
    }
    if kind != eraftpb::MessageType::MsgAppend && !message.entries.is_empty() {
        return malformed("entries in a non-append message", message.entries.len());
    }
    let (mut index, mut term) = (message.index, message.log_term);
    let mut entries = Vec::with_capacity(message.entries.len());
    for entry in message.entries {
        if entry.encoded_len() > ENTRY_BYTES_MAX {
            return malformed("entry too large", entry.encoded_len());
        }
        let entry = entry_from_wire(entry)?;
        if entry.index != index + 1 || entry.term < term || entry.term > message.term {
            let value = format!("({}, {}) after ({index}, {term})", entry.index, entry.term);
            return malformed("entry out of order", value);
        }
        (index, term) = (entry.index, entry.term);
        entries.push(entry);
    }
    let snapshot = match (kind, message.snapshot) {
        (eraftpb::MessageType::MsgSnapshot, Some(snapshot)) => Some(snapshot_from_wire(me, message.term, snapshot)?),
        (eraftpb::MessageType::MsgSnapshot, None) => return malformed("snapshot", "missing"),
        (_, Some(_)) => return malformed("snapshot", "unexpected in this message kind"),
        (_, None) => None,
    };
    Ok(eraftpb::Message {
        msg_type: kind,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: entries.into(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: snapshot.into(),
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        ..Default::default()
    })
}

/// Converts a snapshot for the wire. Its data is shared, not copied.
#[must_use]
pub fn snapshot_to_wire(snapshot: &eraftpb::Snapshot) -> wire::Snapshot {
    let meta = snapshot.get_metadata();
    wire::Snapshot {
        index: meta.index,
        term: meta.term,
        conf_state: Some(conf_state_to_wire(meta.get_conf_state())),
        data: snapshot.data.clone(),
    }
}

fn snapshot_from_wire(me: u64, message_term: u64, snapshot: wire::Snapshot) -> Result<eraftpb::Snapshot, Malformed> {
    if snapshot.index == 0 || snapshot.index > COUNT_MAX || snapshot.term == 0 || snapshot.term > message_term {
        return malformed(
            "invalid snapshot (index, term)",
            format!("({}, {})", snapshot.index, snapshot.term),
        );
    }
    let members = conf_state_from_wire(&snapshot.conf_state.unwrap_or_default())?;
    let roles = [&members.voters, &members.learners, &members.voters_outgoing];
    if !roles.into_iter().any(|role| role.contains(&me)) {
        return malformed(
            "snapshot membership excludes this node",
            format!("{:?}", members.voters),
        );
    }
    let mut to = eraftpb::Snapshot {
        data: snapshot.data,
        ..Default::default()
    };
    let meta = to.mut_metadata();
    meta.index = snapshot.index;
    meta.term = snapshot.term;
    meta.set_conf_state(members);
    Ok(to)
}
