//! The state machine's injected bugs. Their counters are part of the replicated state, so all replicas misbehave
//! identically and runs are reproducible.

use bytes::Bytes;
use firedrill_proto::chat::v1::{ContactMatch, Delivery, SendCommand, subscribe_event::Event};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    apply::{Applier, Step},
    error::ChatError,
    keys::{Key, Space, u64_at},
    records::{Account, ContactRecord, Conversation, HeldDelivery, Member, Present},
    refused::Refused,
    store,
};
use crate::injected_bug::{InjectedBug, InjectedBugs};

/// The bugs that affect deliveries to users other than the sender.
const DELIVERY_BUGS: &[InjectedBug] = &[
    InjectedBug::Redeliver,
    InjectedBug::Reorder,
    InjectedBug::DropDelivery,
    InjectedBug::Corrupt,
    InjectedBug::CrossLeak,
    InjectedBug::Misattribute,
    InjectedBug::Invent,
];

/// `forget-dedup` and `lose-cursors`: returns whether a snapshot omits a record.
pub(super) fn omitted_from_snapshot(bugs: InjectedBugs, key: &[u8]) -> bool {
    let spaces_for = |bug: InjectedBug, spaces: &'static [Space]| if bugs.has(bug) { spaces } else { &[] };
    let forgotten = spaces_for(InjectedBug::ForgetDedup, &[Space::Dedup, Space::DedupByTime]);
    let mut forgotten = forgotten
        .iter()
        .chain(spaces_for(InjectedBug::LoseCursors, &[Space::Device]));
    let first = key.first().copied();
    forgotten.any(|space| first == Some(*space as u8))
}

/// Applies the handoff bugs to a record being sent to another shard. Returns `None` if the record is dropped.
#[expect(clippy::option_option, reason = "deletions are sent too")]
pub(super) fn tamper_with_handoff(bugs: InjectedBugs, key: &[u8], value: Option<Vec<u8>>) -> Option<Option<Vec<u8>>> {
    let space = key.first().copied();
    let is = |it: Space| space == Some(it as u8);
    if bugs.has(InjectedBug::MoveWithoutDedup) && (is(Space::Dedup) || is(Space::MovedDedup)) {
        return None;
    }
    if !bugs.has(InjectedBug::MoveWithoutReadPositions) || !is(Space::Member) {
        return Some(value);
    }
    Some(value.map(|value| {
        let member: Member = prost::Message::decode(value.as_slice()).unwrap_or_default();
        let without_marks = Member {
            joined: member.joined,
            ..Member::default()
        };
        prost::Message::encode_to_vec(&without_marks)
    }))
}

/// Trigger interval of `redeliver`, `reorder` and `misattribute`, in deliveries, and of `store-twice`, in messages.
const MEDIUM_INTERVAL: u64 = 50;

/// Trigger interval of `drop-delivery`, `corrupt` and `invent`, in deliveries.
const LONG_INTERVAL: u64 = 100;

/// Trigger interval of `refuse-stored`, in messages. With more rejections the service would not reach steady state.
const REFUSE_INTERVAL: u64 = 100;

/// Trigger interval of the bugs that apply to only some messages.
const SHORT_INTERVAL: u64 = 10;

/// Log time after which a held delivery is released, so that the last one is late rather than lost.
const HELD_MS_MAX: u64 = 1000;

/// Maximum deliveries held at a time.
const HELD_MAX: usize = 64;

impl Applier<'_> {
    /// Appends a delivery to a user's log, subject to the injected bugs.
    pub(super) fn deliver_with_bugs(
        &mut self,
        user: u64,
        account: &mut Account,
        mut delivery: Delivery,
    ) -> Result<(), ChatError> {
        let bugs = self.bugs;
        let own = delivery.sender == user;
        let relevant = if own {
            &[InjectedBug::ForgetOwnDevices][..]
        } else {
            DELIVERY_BUGS
        };
        if !bugs.has_any(relevant) {
            return self.append(user, account, Event::Delivery(delivery));
        }
        self.meta.bug_deliveries += 1;
        let n = self.meta.bug_deliveries;
        if own {
            return match n.is_multiple_of(SHORT_INTERVAL) {
                true => Ok(()),
                false => self.append(user, account, Event::Delivery(delivery)),
            };
        }
        let triggers = |bug, every: u64| bugs.has(bug) && n.is_multiple_of(every);
        if triggers(InjectedBug::DropDelivery, LONG_INTERVAL) {
            return Ok(());
        }
        if triggers(InjectedBug::Corrupt, LONG_INTERVAL) {
            let mut body = delivery.body.to_vec();
            if let Some(last) = body.last_mut() {
                *last ^= 0x20;
            }
            delivery.body = body.into();
        }
        if triggers(InjectedBug::Invent, LONG_INTERVAL) {
            let invented = Delivery {
                body: invented(&delivery.body),
                ..delivery.clone()
            };
            self.append(user, account, Event::Delivery(invented))?;
        }
        if triggers(InjectedBug::Misattribute, MEDIUM_INTERVAL)
            && let Some((other, _)) = self.account_other_than(&[user, delivery.sender])?
        {
            delivery.sender = other;
        }
        if triggers(InjectedBug::CrossLeak, SHORT_INTERVAL) {
            self.leak(user, &delivery)?;
        }
        if triggers(InjectedBug::Redeliver, MEDIUM_INTERVAL) {
            self.append(user, account, Event::Delivery(delivery.clone()))?;
        }
        if bugs.has(InjectedBug::Reorder) {
            return self.deliver_reordered(n, user, account, delivery);
        }
        self.append(user, account, Event::Delivery(delivery))
    }

    /// `store-twice` and `refuse-stored`: applied after a message is stored as the last of its conversation.
    pub(super) fn inject_store_bugs(&mut self, id: u64, mut record: Conversation, command: &SendCommand) -> Step<()> {
        let n = self.meta.messages;
        if self.bugs.has(InjectedBug::StoreTwice) && n.is_multiple_of(MEDIUM_INTERVAL) {
            record.last_position += 1;
            self.put_tracked(&Key::conversation(id), &record)?;
            self.store_message(id, record.last_position, command)?;
        }
        if self.bugs.has(InjectedBug::RefuseStored) && n.is_multiple_of(REFUSE_INTERVAL) {
            let user = command.sender;
            return Ok(Err(Refused::NotMember { conversation: id, user }));
        }
        Ok(Ok(()))
    }

    /// `regress-receipts`: returns the delivered and read positions reported to other members.
    pub(super) const fn reported_marks(&self, (delivered, read): (u64, u64)) -> (u64, u64) {
        if self.bugs.has(InjectedBug::RegressReceipts) && read.is_multiple_of(3) {
            return (0, 0);
        }
        (delivered, read)
    }

    /// `cross-leak`: also delivers to an unrelated user of this shard.
    fn leak(&mut self, user: u64, delivery: &Delivery) -> Result<(), ChatError> {
        let Some((other, mut account)) = self.account_other_than(&[user, delivery.sender])? else {
            return Ok(());
        };
        self.append(other, &mut account, Event::Delivery(delivery.clone()))?;
        store::put(self.table, &Key::account(other), &account)
    }

    /// Returns an account of this shard that is not in `users`.
    fn account_other_than(&self, users: &[u64]) -> Result<Option<(u64, Account)>, ChatError> {
        let accounts = Key::account(0)..=Key::account(u64::MAX);
        let found = store::scan::<Account>(self.table, &accounts, users.len() + 1, usize::MAX)?;
        let mut found = found
            .into_iter()
            .filter_map(|(key, account)| Some((u64_at(&key, 1)?, account)));
        Ok(found.find(|(user, _)| !users.contains(user)))
    }

    /// Applies the bugs that change the recipients of a group message.
    pub(super) fn inject_recipient_bugs(&self, id: u64, sender: u64, members: &mut Vec<u64>) -> Result<(), ChatError> {
        if self.bugs.has(InjectedBug::LeakMembership) {
            let removed = Key::removed(id, 0)..=Key::removed(id, u64::MAX);
            let removed = store::scan::<Present>(self.table, &removed, HELD_MAX, usize::MAX)?;
            members.extend(removed.iter().filter_map(|(key, _)| u64_at(key, 9)));
        }
        if self.bugs.has(InjectedBug::SkipAfterJoin) {
            let record: Conversation = store::get(self.table, &Key::conversation(id))?.unwrap_or_default();
            let last = record.last_position;
            let mut kept = Vec::with_capacity(members.len());
            for &user in &*members {
                let member: Member = store::get(self.table, &Key::member(id, user))?.unwrap_or_default();
                if user == sender || member.joined != last {
                    kept.push(user);
                }
            }
            *members = kept;
        }
        if self.bugs.has(InjectedBug::AcceptNonMembers) && !members.contains(&sender) {
            members.push(sender);
        }
        Ok(())
    }

    /// `phantom-contact`: also gives the contact to an unrelated user of this shard.
    pub(super) fn inject_phantom_contact(
        &mut self,
        found: &ContactMatch,
        record: &ContactRecord,
    ) -> Result<(), ChatError> {
        if !self.bugs.has(InjectedBug::PhantomContact) {
            return Ok(());
        }
        if let Some((other, _)) = self.account_other_than(&[found.owner, found.user])? {
            store::put(self.table, &Key::contact(other, &found.phone), record)?;
        }
        Ok(())
    }

    fn deliver_reordered(
        &mut self,
        n: u64,
        user: u64,
        account: &mut Account,
        delivery: Delivery,
    ) -> Result<(), ChatError> {
        let key = Key::held(user);
        if let Some(held) = store::get::<HeldDelivery>(self.table, &key)?.and_then(|held| held.delivery) {
            store::remove(self.table, &key)?;
            let swapped = held.conversation == delivery.conversation;
            let (first, second) = if swapped { (delivery, held) } else { (held, delivery) };
            self.append(user, account, Event::Delivery(first))?;
            return self.append(user, account, Event::Delivery(second));
        }
        let can_hold =
            store::scan::<HeldDelivery>(self.table, &Key::all_held(), HELD_MAX, usize::MAX)?.len() < HELD_MAX;
        if n.is_multiple_of(MEDIUM_INTERVAL) && can_hold {
            let held = HeldDelivery {
                time_ms: self.meta.time_ms,
                delivery: Some(delivery),
            };
            return store::put(self.table, &key, &held);
        }
        self.append(user, account, Event::Delivery(delivery))
    }

    /// Releases deliveries that have been held for too long.
    pub(super) fn release_overdue(&mut self) -> Result<(), ChatError> {
        if !self.bugs.has(InjectedBug::Reorder) {
            return Ok(());
        }
        for (key, held) in store::scan::<HeldDelivery>(self.table, &Key::all_held(), HELD_MAX, usize::MAX)? {
            if held.time_ms + HELD_MS_MAX > self.meta.time_ms {
                continue;
            }
            let Some(user) = u64_at(&key, 1) else {
                return Err(store::corrupt(&key, "too short"));
            };
            let account_key = Key::account(user);
            let account = store::get::<Account>(self.table, &account_key)?;
            let (Some(mut account), Some(delivery)) = (account, held.delivery) else {
                return Err(store::corrupt(&key, "held delivery or its account is missing"));
            };
            store::remove(self.table, &Key::held(user))?;
            self.append(user, &mut account, Event::Delivery(delivery))?;
            store::put(self.table, &account_key, &account)?;
        }
        Ok(())
    }
}

/// `invent`: derives a body that was never sent from a real one. Workload bodies end with a hash of the preceding
/// bytes. It is recomputed here, or the message would count as corrupted rather than invented.
fn invented(body: &[u8]) -> Bytes {
    let mut body = body.to_vec();
    if let Some((covered, hash)) = body.split_last_chunk_mut::<8>() {
        // The little-endian message number follows a four-byte marker.
        if let Some(highest) = covered.get_mut(11) {
            *highest ^= 0x40;
        }
        *hash = xxh3_64(covered).to_le_bytes();
    }
    body.into()
}
