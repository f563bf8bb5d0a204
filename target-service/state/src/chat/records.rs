//! The stored record types. They are protobuf messages, so that later versions can add fields.

use bytes::Bytes;
use firedrill_proto::chat::v1::{Delivery, SlotStage};
use prost::Message;

/// The record format version; other versions are rejected. 1 had a stream per device, 2 has a log per user, and 3 adds
/// a checksum to each record.
pub(super) const FORMAT: u32 = 3;

/// The shard's counters and other unkeyed state.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Meta {
    #[prost(uint32, tag = "1")]
    pub(super) format: u32,
    #[prost(uint32, tag = "2")]
    pub(super) shard: u32,
    #[prost(uint32, tag = "3")]
    pub(super) shards: u32,
    #[prost(uint64, tag = "4")]
    pub(super) applied_index: u64,
    #[prost(uint64, tag = "5")]
    pub(super) applied_term: u64,
    /// Log time: the greatest timestamp seen, in milliseconds.
    #[prost(uint64, tag = "6")]
    pub(super) time_ms: u64,
    /// Number of accounts created, which is also the last account's counter.
    #[prost(uint64, tag = "7")]
    pub(super) accounts: u64,
    /// Number of sessions opened, which is also the last session's counter.
    #[prost(uint64, tag = "8")]
    pub(super) sessions: u64,
    #[prost(uint64, tag = "9")]
    pub(super) messages: u64,
    #[prost(uint64, tag = "10")]
    pub(super) outbox_backlog: u64,
    #[prost(uint64, tag = "11")]
    pub(super) delivery_backlog: u64,
    /// Items kept for accounts without devices.
    #[prost(uint64, tag = "12")]
    pub(super) pending: u64,
    /// Total items addressed to unknown accounts, which is also the last one's number.
    #[prost(uint64, tag = "13")]
    pub(super) dead_letters: u64,
    /// Total deliveries appended to streams.
    #[prost(uint64, tag = "14")]
    pub(super) delivered: u64,
    /// Deliveries counted by injected bugs; 0 if there are none.
    #[prost(uint64, tag = "15")]
    pub(super) bug_deliveries: u64,
    /// The protocol version that the log has activated; 0 means version 1.
    #[prost(uint32, tag = "16")]
    pub(super) version: u32,
    // 17 was the number of users with full logs.
    /// Added to the incarnation of every device's stream. Each restore sets a new value.
    #[prost(fixed64, tag = "18")]
    pub(super) generation: u64,
    /// The state was restored and has not been assigned a generation yet.
    #[prost(bool, tag = "19")]
    pub(super) awaits_generation: bool,
    /// Added to the account and session counters, so that ids issued after the backup was taken are not reused.
    #[prost(uint64, tag = "20")]
    pub(super) counters_base: u64,
    /// The shard has taken part in a slot handoff, so ownership must be looked up in the slot records.
    #[prost(bool, tag = "21")]
    pub(super) slots_known: bool,
    /// A slot handoff is in progress.
    #[prost(bool, tag = "22")]
    pub(super) slots_moving: bool,
    /// The id of the cluster move for which the shard has stopped accepting commands, or 0.
    #[prost(uint64, tag = "23")]
    pub(super) retired: u64,
    /// The id of the last aborted cluster move. Late commands for it are ignored.
    #[prost(uint64, tag = "24")]
    pub(super) served_on: u64,
    /// The shard has held a message or story that expires.
    #[prost(bool, tag = "25")]
    pub(super) has_expiries: bool,
    /// Number of files created, which is also the last one's number.
    #[prost(uint64, tag = "26")]
    pub(super) files_created: u64,
    #[prost(uint64, tag = "27")]
    pub(super) files_deleted: u64,
}

/// Ownership of a conversation slot that was handed off.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Slot {
    /// Whether this shard owns the slot.
    #[prost(bool, tag = "1")]
    pub(super) owned: bool,
    /// The shard it was handed off to, if not owned.
    #[prost(uint32, tag = "2")]
    pub(super) to_shard: u32,
    /// The id of that handoff.
    #[prost(uint64, tag = "3")]
    pub(super) number: u64,
}

/// The state of a slot handoff at its source or target.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SlotHandoff {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(enumeration = "SlotStage", tag = "2")]
    pub(super) stage: i32,
    /// The other shard.
    #[prost(uint32, tag = "3")]
    pub(super) peer: u32,
    #[prost(uint32, repeated, tag = "4")]
    pub(super) slots: Vec<u32>,
    /// All keys before this one have been scanned.
    #[prost(bytes = "vec", tag = "5")]
    pub(super) cursor: Vec<u8>,
    /// The scan is complete.
    #[prost(bool, tag = "6")]
    pub(super) walked: bool,
    /// The number of records that are identical on source and target; `digest` is the sum of their hashes.
    #[prost(uint64, tag = "7")]
    pub(super) records: u64,
    #[prost(fixed64, tag = "8")]
    pub(super) digest: u64,
    #[prost(uint64, tag = "9")]
    pub(super) bytes: u64,
    /// Records that changed since they were copied.
    #[prost(uint64, tag = "10")]
    pub(super) changed: u64,
    /// The maximum time that the source may stay frozen.
    #[prost(uint64, tag = "11")]
    pub(super) freeze_ms_max: u64,
    /// The source's outbox positions at the freeze.
    #[prost(message, repeated, tag = "12")]
    pub(super) before: Vec<OutboxMark>,
    /// At the target: the source's record count and digest.
    #[prost(uint64, tag = "13")]
    pub(super) source_records: u64,
    #[prost(fixed64, tag = "14")]
    pub(super) source_digest: u64,
    /// The number of items parked until the freeze ends.
    #[prost(uint64, tag = "15")]
    pub(super) parked: u64,
    /// The log time at which the source froze, in milliseconds; 0 if unknown.
    #[prost(uint64, tag = "16")]
    pub(super) frozen_ms: u64,
}

/// The position up to which an outbox must be drained.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct OutboxMark {
    #[prost(uint32, tag = "1")]
    pub(super) to_shard: u32,
    #[prost(uint64, tag = "2")]
    pub(super) through: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Account {
    #[prost(string, tag = "1")]
    pub(super) phone: String,
    #[prost(uint64, tag = "2")]
    pub(super) created_ms: u64,
    /// The last entry of the user's log.
    #[prost(uint64, tag = "4")]
    pub(super) last_entry: u64,
    /// Entries up to this one were acknowledged by every device and removed.
    #[prost(uint64, tag = "5")]
    pub(super) trimmed: u64,
    /// Bit set of the account's devices: bit n is device n.
    #[prost(uint32, tag = "6")]
    pub(super) devices: u32,
    /// Numbers in the user's address book.
    #[prost(uint64, tag = "7")]
    pub(super) contacts: u64,
    // 8 was the number of shards notified that the log was full.
    /// Contacts that exist only because they imported this user. Counted since protocol version 2.
    #[prost(uint64, tag = "9")]
    pub(super) found_by: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Device {
    #[prost(uint64, tag = "1")]
    pub(super) session: u64,
    #[prost(uint64, tag = "2")]
    pub(super) nonce: u64,
    #[prost(uint64, tag = "3")]
    pub(super) acknowledged: u64,
    /// The number of log entries that predate the device. Its sequence number n is log entry base + n.
    #[prost(uint64, tag = "4")]
    pub(super) base: u64,
    #[prost(uint64, tag = "5")]
    pub(super) incarnation: u64,
    /// Nonces of earlier sessions, newest last. A delayed retry with one of them must not replace the current session.
    #[prost(uint64, repeated, tag = "6")]
    pub(super) old_nonces: Vec<u64>,
}

/// A sign-up verification code.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Code {
    #[prost(string, tag = "1")]
    pub(super) code: String,
    #[prost(uint64, tag = "2")]
    pub(super) issued_ms: u64,
    /// The number of wrong attempts.
    #[prost(uint32, tag = "3")]
    pub(super) tries: u32,
    /// The issue time on the proposer's own clock. Set since protocol version 2.
    #[prost(uint64, tag = "4")]
    pub(super) monotonic_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Conversation {
    #[prost(uint64, tag = "1")]
    pub(super) last_position: u64,
    /// The smaller user id.
    #[prost(uint64, tag = "2")]
    pub(super) low: u64,
    #[prost(uint64, tag = "3")]
    pub(super) high: u64,
    #[prost(bool, tag = "4")]
    pub(super) group: bool,
    /// The group member who may remove others: the creator or its successor.
    #[prost(uint64, tag = "5")]
    pub(super) creator: u64,
    #[prost(uint64, tag = "6")]
    pub(super) members: u64,
    /// Whether users may join without being added.
    #[prost(bool, tag = "7")]
    pub(super) open: bool,
    /// The number of users who were removed and may not rejoin.
    #[prost(uint64, tag = "8")]
    pub(super) removed: u64,
}

/// A member of a conversation, stored on its home shard. In a direct conversation the record exists only once the
/// member's marks have moved.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Member {
    /// The position at which the member joined.
    #[prost(uint64, tag = "1")]
    pub(super) joined: u64,
    #[prost(uint64, tag = "2")]
    pub(super) delivered: u64,
    #[prost(uint64, tag = "3")]
    pub(super) read: u64,
}

/// One of a user's conversations, stored with the user's account.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Thread {
    #[prost(bool, tag = "1")]
    pub(super) group: bool,
    #[prost(uint64, tag = "2")]
    pub(super) peer: u64,
    #[prost(uint64, tag = "3")]
    pub(super) last_position: u64,
    #[prost(uint64, tag = "4")]
    pub(super) last_sender: u64,
    #[prost(uint64, tag = "5")]
    pub(super) last_ms: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub(super) head: Bytes,
    /// The number of unread-message records.
    #[prost(uint64, tag = "7")]
    pub(super) unread: u64,
    #[prost(uint64, tag = "8")]
    pub(super) delivered: u64,
    #[prost(uint64, tag = "9")]
    pub(super) read: u64,
    #[prost(uint64, tag = "10")]
    pub(super) joined: u64,
    /// 0 for a current member.
    #[prost(uint64, tag = "11")]
    pub(super) left: u64,
}

/// A contact and its origin.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct ContactRecord {
    /// 0 while the number has no account.
    #[prost(uint64, tag = "1")]
    pub(super) user: u64,
    #[prost(bool, tag = "2")]
    pub(super) imported: bool,
    #[prost(bool, tag = "3")]
    pub(super) matched: bool,
}

/// A user who has imported a phone number.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Interest {
    /// The importer's own number.
    #[prost(string, tag = "1")]
    pub(super) phone: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredBody {
    #[prost(uint64, tag = "1")]
    pub(super) sender: u64,
    #[prost(uint32, tag = "2")]
    pub(super) device: u32,
    #[prost(uint64, tag = "3")]
    pub(super) client_id: u64,
    #[prost(uint64, tag = "4")]
    pub(super) recipient: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) body: Bytes,
    #[prost(uint64, tag = "6")]
    pub(super) time_ms: u64,
    /// Set if this position holds a group change instead of a message.
    #[prost(message, optional, tag = "7")]
    pub(super) change: Option<firedrill_proto::chat::v1::GroupChange>,
    /// When the body is deleted, or 0.
    #[prost(uint64, tag = "8")]
    pub(super) expires_ms: u64,
}

/// The message that a client id was used for.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Dedup {
    #[prost(uint64, tag = "1")]
    pub(super) conversation: u64,
    #[prost(uint64, tag = "2")]
    pub(super) position: u64,
    #[prost(fixed64, tag = "3")]
    pub(super) body_hash: u64,
    #[prost(uint64, tag = "4")]
    pub(super) time_ms: u64,
}

/// A sending device.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Sender {
    /// Client ids below this may have expired; 0 if none has.
    #[prost(uint64, tag = "1")]
    pub(super) floor: u64,
    /// The newest session seen; older ones were replaced.
    #[prost(uint64, tag = "2")]
    pub(super) session: u64,
}

/// The reference count of a large body that is stored once for all logs of the shard.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct BodyRefCount {
    /// The number of log entries that refer to the body.
    #[prost(uint64, tag = "1")]
    pub(super) entries: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct OutboxHead {
    #[prost(uint64, tag = "1")]
    pub(super) last_sequence: u64,
    #[prost(uint64, tag = "2")]
    pub(super) trimmed_through: u64,
}

/// A cumulative mark.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Mark {
    #[prost(uint64, tag = "1")]
    pub(super) through: u64,
}

/// An empty record; only its presence matters.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Present {}

/// A delivery held back by the injected bug `reorder`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct HeldDelivery {
    #[prost(uint64, tag = "1")]
    pub(super) time_ms: u64,
    #[prost(message, optional, tag = "2")]
    pub(super) delivery: Option<Delivery>,
}

/// A device's public keys.
#[derive(Clone, PartialEq, Message)]
pub(super) struct DeviceKeys {
    /// The shard's generation when they were published.
    #[prost(fixed64, tag = "1")]
    pub(super) generation: u64,
    #[prost(uint64, tag = "2")]
    pub(super) batch: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) identity_key: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(super) one_time_keys: Vec<Bytes>,
}

/// What the log holds of a file. The chunks are stored and replicated outside it.
#[derive(Clone, PartialEq, Message)]
pub struct FileManifest {
    /// Unique within the shard, and greater than those of earlier files.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The owner.
    #[prost(uint64, tag = "2")]
    pub user: u64,
    /// The owner's name for it.
    #[prost(uint64, tag = "3")]
    pub id: u64,
    /// In bytes.
    #[prost(uint64, tag = "4")]
    pub size: u64,
    /// The XXH3-64 of each chunk.
    #[prost(fixed64, repeated, tag = "5")]
    pub checksums: Vec<u64>,
}
