//! The client history: everything that clients observed, recorded as it happens.
//!
//! Stream sequences, repeated responses and user ids are checked immediately. The remaining checks need the final read
//! ([`super::checker`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    Contact, Delivery, GroupChangeKind, Notice, OpenResponse, Position, StoredMessage, Thread, notice::What,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Violation, report};

/// A user id and a device number.
pub type Device = (u64, u32);

/// Identifies a message by its sender and client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageKey {
    /// The sending user.
    pub sender: u64,
    /// The sending device.
    pub device: u32,
    /// Chosen by the sender; increases with each new message.
    pub client_id: u64,
}

/// A send, recorded at its first attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendRecord {
    /// The receiving user; 0 for a group.
    pub recipient: u64,
    /// The destination group; 0 for a direct message.
    pub group: u64,
    /// Time of the first attempt.
    pub tried_at: Duration,
    /// The acknowledged position, if any.
    pub position: Option<u64>,
}

impl SendRecord {
    /// Returns the conversation of this send, given its `key`.
    #[must_use]
    pub fn conversation(&self, key: MessageKey) -> u64 {
        match self.group {
            0 => ids::conversation_id(key.sender, self.recipient),
            group => group,
        }
    }

    /// Returns the user or group id that is encoded in the message body.
    #[must_use]
    pub const fn addressee(&self) -> u64 {
        if self.group == 0 { self.recipient } else { self.group }
    }
}

/// A group change, recorded at its first attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRecord {
    /// The group.
    pub group: u64,
    /// The requested change.
    pub kind: GroupChangeKind,
    /// Users affected, unless the change applies to the actor.
    pub users: Vec<u64>,
    /// The acknowledged position, if any.
    pub position: Option<u64>,
}

/// One user's lists at the end of the run.
#[derive(Clone, Debug, Default)]
pub struct FinalLists {
    /// Conversations.
    pub threads: Vec<Thread>,
    /// Contacts.
    pub contacts: Vec<Contact>,
    /// Positions that the user can read in each group; `None` if access is refused.
    pub histories: BTreeMap<u64, Option<Vec<u64>>>,
}

/// A session that was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRecord {
    /// Its id.
    pub session: u64,
    /// When the client received the response.
    pub at: Duration,
}

/// Everything that clients observed.
#[derive(Debug, Default)]
pub struct Records {
    users: BTreeMap<String, u64>,
    /// Sessions by device.
    pub sessions: BTreeMap<Device, SessionRecord>,
    /// Sends by key, acknowledged or not.
    pub sends: BTreeMap<MessageKey, SendRecord>,
    /// What each device received, in order.
    pub streams: BTreeMap<Device, Vec<Delivery>>,
    /// Group changes by key, acknowledged or not.
    pub changes: BTreeMap<MessageKey, ChangeRecord>,
    /// Maximum group size.
    pub group_max: u64,
    /// Phone numbers that each user has tried to import.
    pub importing: BTreeMap<u64, BTreeSet<String>>,
    /// Numbers whose import was acknowledged.
    imported: BTreeMap<u64, BTreeSet<String>>,
    /// Acknowledged (delivered, read) positions, by conversation and user.
    pub acked_receipts: BTreeMap<(u64, u64), (u64, u64)>,
    /// Each user's lists at the end of the run.
    pub final_lists: BTreeMap<u64, FinalLists>,
    /// Last sequence that each device received, including notices.
    sequences: BTreeMap<Device, u64>,
    /// Last position of each conversation that a device learned from a resync.
    resynced: BTreeMap<Device, BTreeMap<u64, u64>>,
    /// Receipts that each device received, by conversation and user.
    received_receipts: BTreeMap<(Device, u64, u64), (u64, u64)>,
    /// Last position of each conversation in each user's latest linearizable `Open` response.
    last_positions: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// Number of `Open` responses: (linearizable, possibly stale).
    pub opens: (u64, u64),
    /// Number of stale route refusals: (client's epoch older, client's epoch newer).
    pub stale_routes: (u64, u64),
    /// Number of stream entries other than messages.
    notices: u64,
    violations: Vec<Violation>,
}

/// Returns a message body that identifies the message and varies in length.
#[must_use]
pub fn body(key: MessageKey, addressee: u64) -> Bytes {
    let mut text = format!("{}/{}/{}>{addressee}:", key.sender, key.device, key.client_id).into_bytes();
    let length = text.len() + usize::try_from(xxh3_64(&text) % 200).unwrap_or(0);
    text.resize(length, b'.');
    text.into()
}

impl Records {
    /// Creates an empty history for groups of at most `group_max` members.
    #[must_use]
    pub fn new(group_max: u64) -> Self {
        Self {
            group_max,
            ..Self::default()
        }
    }

    /// Records a violation.
    pub fn violation(&mut self, check: &'static str, what: String) {
        report(&mut self.violations, check, what);
    }

    /// Returns the violations found so far.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Records a sign-up, and checks that phone numbers and user ids map one-to-one.
    pub fn signed_up(&mut self, phone: &str, user: u64) {
        if let Some((other, _)) = self.users.iter().find(|(p, u)| **u == user && *p != phone) {
            let what = format!("user {user} is both {other} and {phone}");
            self.violation("one account per phone", what);
        }
        let known = *self.users.entry(phone.to_owned()).or_insert(user);
        if known != user {
            self.violation("one account per phone", format!("{phone} was user {known}, now {user}"));
        }
    }

    /// Records a session, and checks that no other device has the same id.
    pub fn opened(&mut self, device: Device, session: u64, at: Duration) {
        if let Some((other, _)) = self
            .sessions
            .iter()
            .find(|(d, s)| s.session == session && **d != device)
        {
            let what = format!("session {session:x} belongs to {other:?} and {device:?}");
            self.violation("sessions differ", what);
        }
        self.sessions.insert(device, SessionRecord { session, at });
    }

    /// Records the first attempt of a send.
    pub fn record_attempt(&mut self, key: MessageKey, recipient: u64, group: u64, tried_at: Duration) {
        let sent = SendRecord {
            recipient,
            group,
            tried_at,
            position: None,
        };
        self.sends.insert(key, sent);
    }

    /// Records the acknowledgement of a send, and checks that it matches any earlier one.
    pub fn acknowledged(&mut self, key: MessageKey, conversation: u64, position: u64) {
        let Some(sent) = self.sends.get_mut(&key) else { return };
        let first = *sent.position.get_or_insert(position);
        let expected = sent.conversation(key);
        if first != position {
            let what = format!("{key:?} was acknowledged at {first}, then at {position}");
            self.violation("same answer again", what);
        }
        if conversation != expected {
            let what = format!("{key:?} belongs to conversation {expected:x}, not {conversation:x}");
            self.violation("same answer again", what);
        }
    }

    /// Records the acknowledgement of a group change.
    pub fn changed(&mut self, key: MessageKey, group: u64, position: u64, members: u64) {
        let Some(change) = self.changes.get_mut(&key) else {
            return;
        };
        change.position = Some(position);
        let expected = change.group;
        if group != expected {
            self.violation(
                "same answer again",
                format!("{key:?} changed {group:x} instead of {expected:x}"),
            );
        }
        if members > self.group_max {
            let what = format!(
                "the response to {key:?} reports {members} members, but the limit is {}",
                self.group_max
            );
            self.violation("groups have a limit", what);
        }
    }

    /// Records an acknowledged receipt, and checks that its positions never decrease.
    pub fn acked_receipts(&mut self, conversation: u64, user: u64, delivered: u64, read: u64) {
        let known = self.acked_receipts.entry((conversation, user)).or_default();
        let before = *known;
        *known = (delivered.max(before.0), read.max(before.1));
        if delivered < before.0 || read < before.1 || read > delivered {
            let what =
                format!("user {user} in {conversation:x}: receipt {before:?} was followed by ({delivered}, {read})");
            self.violation("receipts go forward", what);
        }
    }

    /// Records an attempted contact import.
    pub fn importing(&mut self, user: u64, phones: &[String]) {
        self.importing.entry(user).or_default().extend(phones.iter().cloned());
    }

    /// Records an acknowledged contact import.
    pub fn imported(&mut self, user: u64, phones: &[String]) {
        self.imported.entry(user).or_default().extend(phones.iter().cloned());
    }

    /// Returns the phone number of a user.
    #[must_use]
    pub fn phone_of(&self, user: u64) -> Option<&str> {
        let known = self.users.iter().find(|(_, known)| **known == user);
        known.map(|(phone, _)| phone.as_str())
    }

    /// Returns the numbers imported by `user` that have an account but are not resolved to it in `contacts`.
    #[must_use]
    pub fn missing_contacts(&self, user: u64, contacts: &[Contact]) -> Vec<&str> {
        let found: BTreeSet<(&str, u64)> = contacts.iter().map(|it| (it.phone.as_str(), it.user)).collect();
        let imported = self.imported.get(&user).into_iter().flatten();
        imported
            .filter(|phone| {
                let owner = self.users.get(*phone);
                owner.is_some_and(|owner| *owner != user && !found.contains(&(phone.as_str(), *owner)))
            })
            .map(String::as_str)
            .collect()
    }

    /// Returns the groups in which any change was attempted.
    #[must_use]
    pub fn groups(&self) -> BTreeSet<u64> {
        self.changes.values().map(|change| change.group).collect()
    }

    /// Returns the last position of each conversation that a device received or learned from a resync.
    #[must_use]
    pub fn furthest(&self, device: Device) -> BTreeMap<u64, u64> {
        let mut furthest = self.resynced.get(&device).cloned().unwrap_or_default();
        for it in self.streams.get(&device).into_iter().flatten() {
            let end = furthest.entry(it.conversation).or_default();
            *end = it.position.max(*end);
        }
        furthest
    }

    /// Records a resync, and checks that the device had really fallen behind.
    pub fn record_resync(&mut self, device: Device, page: &OpenResponse) {
        let last = self.last_sequence(device);
        if page.last_sequence <= last || !page.current {
            let what = format!(
                "{device:?} at sequence {last} had to resync, but the response ends at {}, current: {}",
                page.last_sequence, page.current
            );
            self.violation("refusals are justified", what);
        }
        self.sequences.insert(device, page.last_sequence.max(last));
        let ends = page.threads.iter().map(|it| (it.conversation, it.last_position));
        self.resynced.entry(device).or_default().extend(ends);
    }

    /// Returns whether a resync covered this position, in which case the device's stream need not deliver it.
    #[must_use]
    pub fn covered_by_resync(&self, device: Device, conversation: u64, position: u64) -> bool {
        let resynced = self.resynced.get(&device);
        resynced
            .and_then(|ends| ends.get(&conversation))
            .is_some_and(|end| position <= *end)
    }

    /// Counts a stale route refusal. `newer` is true if the node had the newer epoch.
    pub fn stale_route(&mut self, newer: bool) {
        self.stale_routes.0 += u64::from(newer);
        self.stale_routes.1 += u64::from(!newer);
    }

    /// Records an `Open` response. `before` is the device's last sequence when it made the request.
    pub fn record_open(&mut self, device: Device, before: u64, page: &OpenResponse) {
        if !page.current {
            self.opens.1 += 1;
            return;
        }
        self.opens.0 += 1;
        if page.last_sequence < before {
            let what = format!(
                "{device:?} had received sequence {before}, but a linearizable read returned {}",
                page.last_sequence
            );
            self.violation("positions are correct", what);
        }
    }

    /// Records a notice on a device's stream.
    pub fn record_notice(&mut self, device: Device, notice: &Notice) {
        self.check_sequence(device, notice.sequence);
        self.notices += 1;
        if let Some(What::Receipt(it)) = &notice.what {
            let known = self
                .received_receipts
                .entry((device, it.conversation, it.user))
                .or_default();
            let before = *known;
            *known = (it.delivered, it.read);
            if it.delivered < before.0 || it.read < before.1 {
                let what = format!("{device:?} received receipt {before:?} and then {it:?}");
                self.violation("receipts go forward", what);
            }
        }
    }

    /// Returns the number of notices received.
    #[must_use]
    pub const fn notices(&self) -> u64 {
        self.notices
    }

    /// Checks that a stream has no gaps. Returns whether `sequence` is new.
    fn check_sequence(&mut self, device: Device, sequence: u64) -> bool {
        let last = self.last_sequence(device);
        if sequence != last + 1 {
            let what = format!("{device:?} received sequence {sequence} after {last}");
            self.violation("gap-free streams", what);
        }
        self.sequences.insert(device, sequence.max(last));
        sequence > last
    }

    /// Returns the last sequence that a device received.
    #[must_use]
    pub fn last_sequence(&self, device: Device) -> u64 {
        self.sequences.get(&device).copied().unwrap_or(0)
    }

    /// Records and checks a message on a device's stream.
    pub fn delivered(&mut self, device: Device, delivery: Delivery) {
        let fresh = self.check_sequence(device, delivery.sequence);
        let key = key_of(&delivery);
        match self.sends.get(&key) {
            Some(sent) if body(key, sent.addressee()) != delivery.body => {
                let what = format!(
                    "{device:?} received {key:?} with a different body of {} bytes",
                    delivery.body.len()
                );
                self.violation("nothing invented", what);
            }
            // Group membership can only be checked after the final read.
            Some(sent) if sent.group == 0 && sent.recipient != device.0 && key.sender != device.0 => {
                let what = format!("{device:?} received {key:?}, which was for {}", sent.recipient);
                self.violation("recipient isolation", what);
            }
            Some(_) => {}
            None => {
                let what = format!("{device:?} received {key:?}, which was never sent");
                self.violation("nothing invented", what);
            }
        }
        if fresh {
            self.streams.entry(device).or_default().push(delivery);
        }
    }

    /// Checks a heartbeat on a device's stream. `expected` has the positions that were already due to the device when
    /// it subscribed.
    pub fn position(&mut self, device: Device, position: &Position, expected: &BTreeMap<u64, u64>) {
        if position.current {
            let received = self.furthest(device);
            let missing = expected
                .iter()
                .find(|(id, end)| received.get(id).is_none_or(|received| received < end));
            if let Some((id, end)) = missing {
                let what = format!("{device:?} is missing {id:x} up to position {end} but received {position:?}");
                self.violation("positions are correct", what);
            }
        }
        let last = self.last_sequence(device);
        // A deposed leader may lag, as long as it does not claim to be current.
        let wrong = position.current && position.last_sequence > last;
        if wrong || position.incarnation != 1 {
            let what = format!("{device:?} is at sequence {last} but received {position:?}");
            self.violation("positions are correct", what);
        }
    }

    /// Returns the highest position of a conversation that was acknowledged to a sender.
    #[must_use]
    pub fn acknowledged_in(&self, conversation: u64) -> u64 {
        let sends = self
            .sends
            .iter()
            .filter(|(key, sent)| sent.conversation(**key) == conversation);
        sends.filter_map(|(_, sent)| sent.position).max().unwrap_or(0)
    }

    /// Checks that a read ending at `end` includes `before`, the position acknowledged before the read began.
    pub fn read(&mut self, conversation: u64, before: u64, end: u64) {
        if end < before {
            let what = format!("{conversation:x} was read up to {end}, after {before} was acknowledged");
            self.violation("reads are current", what);
        }
    }

    /// Returns the last position of each conversation in the user's latest linearizable `Open` response.
    #[must_use]
    pub fn last_positions_of(&self, user: u64) -> BTreeMap<u64, u64> {
        self.last_positions.get(&user).cloned().unwrap_or_default()
    }

    /// Records the last positions from an `Open` response, and checks that none is lower than in `before`.
    pub fn record_last_positions(&mut self, user: u64, before: &BTreeMap<u64, u64>, ends: BTreeMap<u64, u64>) {
        for (id, end) in &ends {
            if let Some(known) = before.get(id).filter(|known| end < *known) {
                let what = format!("{user} saw {id:x} end at {known}, and then at {end}");
                self.violation("histories don't shrink", what);
            }
        }
        self.last_positions.insert(user, ends);
    }

    /// Checks that every device reported as online is one that subscribes to a stream.
    pub fn check_online(&mut self, devices: &[Device]) {
        if let Some(device) = devices.iter().find(|device| !self.sessions.contains_key(device)) {
            let what = format!("{device:?} never subscribed but is reported as online");
            self.violation("presence is correct", what);
        }
    }

    /// Returns the number of acknowledged sends.
    #[must_use]
    pub fn acknowledged_sends(&self) -> usize {
        self.sends.values().filter(|s| s.position.is_some()).count()
    }

    /// Returns the number of deliveries received.
    #[must_use]
    pub fn deliveries(&self) -> usize {
        self.streams.values().map(Vec::len).sum()
    }

    /// Returns the direct conversations with any attempted send, each with its two users.
    #[must_use]
    pub fn conversations(&self) -> BTreeMap<u64, (u64, u64)> {
        let pairs = self
            .sends
            .iter()
            .filter(|(_, sent)| sent.group == 0)
            .map(|(key, sent)| {
                let (a, b) = (key.sender.min(sent.recipient), key.sender.max(sent.recipient));
                (ids::conversation_id(a, b), (a, b))
            });
        pairs.collect()
    }
}

/// Returns the key of a stored message or group change.
#[must_use]
pub const fn stored_key(message: &StoredMessage) -> MessageKey {
    MessageKey {
        sender: message.sender,
        device: message.sender_device,
        client_id: message.client_id,
    }
}

/// Returns the key of a delivered message.
#[must_use]
pub fn key_of(delivery: &Delivery) -> MessageKey {
    MessageKey {
        sender: delivery.sender,
        device: delivery.sender_device,
        client_id: delivery.client_id,
    }
}

/// Final contents of each conversation, by id.
pub type Histories = BTreeMap<u64, Vec<StoredMessage>>;

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: MessageKey = MessageKey {
        sender: 1,
        device: 1,
        client_id: 5,
    };

    fn delivery(sequence: u64) -> Delivery {
        Delivery {
            sequence,
            conversation: ids::conversation_id(1, 2),
            position: sequence,
            sender: 1,
            sender_device: 1,
            client_id: 5,
            body: body(KEY, 2),
        }
    }

    /// Returns a resync response that ends at `last_sequence`, with four messages in conversation 7.
    fn resynced(last_sequence: u64) -> OpenResponse {
        OpenResponse {
            threads: vec![Thread {
                conversation: 7,
                last_position: 4,
                ..Thread::default()
            }],
            current: true,
            last_sequence,
            ..OpenResponse::default()
        }
    }

    fn violated_checks(act: impl FnOnce(&mut Records)) -> Vec<&'static str> {
        let mut records = Records::default();
        records.record_attempt(KEY, 2, 0, Duration::ZERO);
        act(&mut records);
        records.violations().iter().map(|v| v.check).collect()
    }

    #[test]
    fn valid_history_has_no_violations() {
        let seen = violated_checks(|records| {
            records.signed_up("10001", 1);
            records.signed_up("10002", 2);
            records.signed_up("10001", 1);
            records.acknowledged(KEY, ids::conversation_id(2, 1), 1);
            records.acknowledged(KEY, ids::conversation_id(2, 1), 1);
            records.delivered((2, 1), delivery(1));
            let position = Position {
                last_sequence: 1,
                incarnation: 1,
                current: true,
            };
            records.position((2, 1), &position, &records.furthest((2, 1)));
            records.read(7, 3, 3);
            records.record_last_positions(2, &BTreeMap::from([(7, 3)]), BTreeMap::from([(7, 3), (8, 1)]));
            records.opened((2, 1), 5, Duration::ZERO);
            records.check_online(&[(2, 1)]);
            records.record_resync((2, 1), &resynced(9));
            records.delivered((2, 1), delivery(10));
            assert!(records.covered_by_resync((2, 1), 7, 4) && !records.covered_by_resync((2, 1), 7, 5));
        });
        assert!(seen.is_empty(), "{seen:?}");
    }

    #[test]
    fn detects_invalid_responses() {
        assert_eq!(
            violated_checks(|r| r.delivered((2, 1), delivery(2))),
            ["gap-free streams"]
        );
        assert_eq!(
            violated_checks(|r| r.delivered((3, 1), delivery(1))),
            ["recipient isolation"]
        );
        let received_receipts = |delivered, sequence| Notice {
            sequence,
            what: Some(What::Receipt(firedrill_proto::chat::v1::Receipt {
                delivered,
                ..Default::default()
            })),
        };
        let back = |r: &mut Records| {
            r.record_notice((2, 1), &received_receipts(5, 1));
            r.record_notice((2, 1), &received_receipts(4, 2));
        };
        assert_eq!(violated_checks(back), ["receipts go forward"]);
        assert_eq!(
            violated_checks(|r| r.acked_receipts(1, 2, 3, 4)),
            ["receipts go forward"]
        );
        let mut corrupt = delivery(1);
        corrupt.body = Bytes::from_static(b"x");
        assert_eq!(violated_checks(|r| r.delivered((2, 1), corrupt)), ["nothing invented"]);
        let twice = |r: &mut Records| {
            r.delivered((2, 1), delivery(1));
            r.delivered((2, 1), delivery(1));
        };
        assert_eq!(violated_checks(twice), ["gap-free streams"]);
        let moved = |r: &mut Records| {
            r.acknowledged(KEY, ids::conversation_id(1, 2), 1);
            r.acknowledged(KEY, ids::conversation_id(1, 2), 2);
        };
        assert_eq!(violated_checks(moved), ["same answer again"]);
        let split = |r: &mut Records| {
            r.signed_up("10001", 1);
            r.signed_up("10001", 2);
        };
        assert_eq!(violated_checks(split), ["one account per phone"]);
        let early = Position {
            last_sequence: 4,
            incarnation: 1,
            current: true,
        };
        assert_eq!(
            violated_checks(|r| r.position((2, 1), &early, &BTreeMap::new())),
            ["positions are correct"]
        );
        let premature = Position {
            last_sequence: 0,
            ..early
        };
        let expected = BTreeMap::from([(7, 1)]);
        assert_eq!(
            violated_checks(|r| r.position((2, 1), &premature, &expected)),
            ["positions are correct"]
        );
        assert_eq!(violated_checks(|r| r.read(7, 3, 2)), ["reads are current"]);
        let shorter = |r: &mut Records| r.record_last_positions(2, &BTreeMap::from([(7, 3)]), BTreeMap::from([(7, 2)]));
        assert_eq!(violated_checks(shorter), ["histories don't shrink"]);
        assert_eq!(
            violated_checks(|r| r.record_resync((2, 1), &resynced(0))),
            ["refusals are justified"]
        );
        assert_eq!(violated_checks(|r| r.check_online(&[(2, 3)])), ["presence is correct"]);
    }
}
