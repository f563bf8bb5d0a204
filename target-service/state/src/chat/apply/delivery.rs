//! Delivery on the recipients' shard: appends items from another shard's outbox to users' logs.

use bytes::Bytes;
use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, Delivery, GroupChange, OutboxItem, Receipt, notice::What, subscribe_event::Event,
};

use super::{
    Applier, Step, granted,
    thread::{delivery, notice},
};
use crate::chat::{
    error::ChatError,
    ids,
    keys::Key,
    records::{Account, Mark},
    reply::Reply,
    store, validate,
};

/// What an item delivers to its recipients.
enum Content<'a> {
    Message,
    Change(&'a GroupChange),
    Receipt(&'a Receipt),
}

/// The result of accepting one outbox item.
#[derive(PartialEq, Eq)]
pub(super) enum AcceptResult {
    Accepted,
    /// A limit was reached, so the outbox blocks at this item.
    Blocked,
}

impl Applier<'_> {
    /// Accepts a batch in outbox order, each item exactly once. Skips duplicates and stops at a gap or at an item that
    /// does not fit.
    pub(super) fn accept_outbox(&mut self, command: &AcceptOutboxCommand) -> Step<Reply> {
        let from_shard = command.from_shard;
        granted!(validate::outbox(from_shard, command.items.len(), self.meta.shards));
        let key = Key::inbox(from_shard);
        let before: Mark = store::get(self.table, &key)?.unwrap_or_default();
        let mut mark = before;
        for item in &command.items {
            if item.outbox_sequence <= mark.through {
                continue;
            }
            if item.outbox_sequence > mark.through + 1 || self.accept_item(from_shard, item)? == AcceptResult::Blocked {
                break;
            }
            mark.through = item.outbox_sequence;
        }
        if mark != before {
            store::put(self.table, &key, &mark)?;
        }
        Ok(Ok(Reply::Accepted {
            from_shard,
            through: mark.through,
        }))
    }

    /// Accepts one item of any kind.
    fn accept_item(&mut self, from_shard: u32, item: &OutboxItem) -> Result<AcceptResult, ChatError> {
        if let Some(probe) = &item.probe {
            return self.accept_probe(probe);
        }
        if let Some(matches) = &item.matches {
            return self.accept_matches(&matches.matches);
        }
        if let Some(slots) = &item.slots {
            return self.accept_slot_item(from_shard, slots);
        }
        match &item.receipt {
            Some(receipt) if item.recipients.is_empty() && self.park_or_forward(receipt.conversation, item)? => {
                Ok(AcceptResult::Accepted)
            }
            Some(receipt) if item.recipients.is_empty() => self.accept_receipt_at_home(receipt),
            Some(receipt) => self.fan_out(item, &Content::Receipt(receipt)),
            None => self.accept_positioned(item),
        }
    }

    /// Accepts an item that has a position in its conversation: a message or a group change.
    fn accept_positioned(&mut self, item: &OutboxItem) -> Result<AcceptResult, ChatError> {
        let mark_key = Key::conversation_mark(item.conversation);
        let mark: Mark = store::get(self.table, &mark_key)?.unwrap_or_default();
        // The outbox sequence number alone cannot detect duplicates once a conversation moves to another shard.
        if item.position <= mark.through {
            return Ok(AcceptResult::Accepted);
        }
        let content = item.change.as_ref().map_or(Content::Message, Content::Change);
        if self.fan_out(item, &content)? == AcceptResult::Blocked {
            return Ok(AcceptResult::Blocked);
        }
        store::put(self.table, &mark_key, &Mark { through: item.position })?;
        Ok(AcceptResult::Accepted)
    }

    /// Delivers an item to all its recipients. If a full log blocks the outbox, delivers to all or none.
    fn fan_out(&mut self, item: &OutboxItem, content: &Content<'_>) -> Result<AcceptResult, ChatError> {
        let mut accounts = Vec::with_capacity(item.recipients.len());
        let mut unknown = Vec::new();
        for user in recipients(item) {
            let owned = ids::owner(user, self.meta.shards) == self.meta.shard;
            match store::get::<Account>(self.table, &Key::account(user))?.filter(|_| owned) {
                None => unknown.push(user),
                Some(account) => accounts.push((user, account)),
            }
        }
        if self.full_log_blocks() && !accounts.iter().all(|(_, account)| self.log_has_space(account)) {
            return Ok(AcceptResult::Blocked);
        }
        self.dead_letter(item, unknown)?;
        for (user, mut account) in accounts {
            match content {
                Content::Message => {
                    self.record_message(user, item)?;
                    self.deliver(user, &mut account, delivery(item))?;
                }
                Content::Change(change) => self.record_change(user, &mut account, change)?,
                Content::Receipt(receipt) => {
                    self.append(user, &mut account, notice(What::Receipt(**receipt)))?;
                }
            }
            store::put(self.table, &Key::account(user), &account)?;
        }
        Ok(AcceptResult::Accepted)
    }

    /// Appends a message to a user's log, subject to any injected bugs.
    fn deliver(&mut self, user: u64, account: &mut Account, delivery: Delivery) -> Result<(), ChatError> {
        if !self.bugs.is_empty() {
            return self.deliver_with_bugs(user, account, delivery);
        }
        self.append(user, account, Event::Delivery(delivery))
    }

    /// Stores a dead letter for recipients that do not exist, so it can be counted and inspected. One letter without
    /// the body covers all of them; otherwise a group of made-up members could fill the shard. Protocol version 1
    /// stores the whole item per recipient.
    fn dead_letter(&mut self, item: &OutboxItem, unknown: Vec<u64>) -> Result<(), ChatError> {
        if self.is_v2() && !unknown.is_empty() {
            return self.store_dead_letter(&OutboxItem {
                recipients: unknown,
                body: Bytes::new(),
                ..item.clone()
            });
        }
        for recipient in unknown {
            self.store_dead_letter(&OutboxItem {
                recipient,
                recipients: Vec::new(),
                ..item.clone()
            })?;
        }
        Ok(())
    }

    fn store_dead_letter(&mut self, letter: &OutboxItem) -> Result<(), ChatError> {
        self.meta.dead_letters += 1;
        let n = self.meta.dead_letters;
        store::put(self.table, &Key::dead_letter(n), letter)?;
        if let Some(oldest) = n.checked_sub(self.settings.dead_letters_max) {
            store::remove(self.table, &Key::dead_letter(oldest))?;
        }
        Ok(())
    }
}

/// Returns an item's recipients.
fn recipients(item: &OutboxItem) -> Vec<u64> {
    if item.recipients.is_empty() {
        return vec![item.recipient];
    }
    item.recipients.clone()
}
