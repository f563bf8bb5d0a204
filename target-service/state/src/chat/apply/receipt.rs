//! Receipts: a user's delivered and read positions in a conversation.
//!
//! A receipt starts on the account's shard, which knows the user's log, so nothing can be marked read before it is
//! delivered. It then goes to the conversation's home shard and from there to the other members.

use firedrill_proto::chat::v1::{OutboxItem, Receipt, ReceiptCommand, UpdateReceiptResponse, notice::What};

use super::{Applier, Step, delivery::AcceptResult, granted, thread::notice};
use crate::chat::{
    error::ChatError,
    ids,
    keys::Key,
    records::{Account, Conversation, Device, Member, Thread},
    refused::Refused,
    reply::Reply,
    store,
    validate::{self, RECEIPT_MEMBERS_MAX},
};

impl Applier<'_> {
    /// Advances a user's delivered and read positions, never beyond what is in the user's log.
    pub(super) fn receipt(&mut self, command: &ReceiptCommand) -> Step<Reply> {
        let (user, conversation) = (command.user, command.conversation);
        granted!(validate::own_device(
            user,
            command.device,
            self.meta.shard,
            self.meta.shards
        ));
        granted!(self.check_session(user, command.device, command.session)?);
        let key = Key::thread(user, conversation);
        let Some(mut thread) = store::get::<Thread>(self.table, &key)? else {
            return Ok(Err(Refused::NoSuchConversation { conversation }));
        };
        let read = command.read.min(self.max_read_position(&thread)).max(thread.read);
        let delivered = command
            .delivered
            .min(thread.last_position)
            .max(thread.delivered)
            .max(read);
        if (delivered, read) != (thread.delivered, thread.read) {
            let home = ids::owner(conversation, self.meta.shards);
            granted!(self.check_outbox_capacity([home], self.settings.outbox_max)?);
            if read > thread.read {
                let account_key = Key::account(user);
                let Some(mut account) = store::get::<Account>(self.table, &account_key)? else {
                    return Ok(Err(Refused::NoSuchUser { user }));
                };
                if self.full_log_blocks() && !self.log_has_space(&account) {
                    return Ok(Err(Refused::Full {
                        what: "the user's log",
                        max: self.settings.stream_max,
                    }));
                }
                self.clear_unread(user, conversation, read, &mut thread)?;
                // Tell the user's other devices.
                let own = Receipt {
                    conversation,
                    user,
                    delivered,
                    read,
                    unread: thread.unread,
                };
                self.append(user, &mut account, notice(What::Receipt(own)))?;
                store::put(self.table, &account_key, &account)?;
            }
            (thread.delivered, thread.read) = (delivered, read);
            store::put(self.table, &key, &thread)?;
            let item = OutboxItem {
                conversation,
                sender: user,
                receipt: Some(Receipt {
                    conversation,
                    user,
                    delivered,
                    read,
                    unread: 0,
                }),
                ..OutboxItem::default()
            };
            self.post_one(home, item)?;
        }
        Ok(Ok(Reply::Receipted(UpdateReceiptResponse {
            delivered,
            read,
            unread: thread.unread,
        })))
    }

    fn max_read_position(&self, thread: &Thread) -> u64 {
        if self.bugs.has(crate::chat::InjectedBug::EarlyReceipt) {
            return u64::MAX;
        }
        thread.last_position
    }

    /// Returns the device if `session` is its current session.
    pub(super) fn check_session(&self, user: u64, device: u32, session: u64) -> Step<Device> {
        let Some(record) = store::get::<Device>(self.table, &Key::device(user, device))? else {
            return Ok(Err(Refused::NoSuchDevice { user, device }));
        };
        if session != record.session || self.is_fenced(session)? {
            return Ok(Err(Refused::SessionEnded { session }));
        }
        Ok(Ok(record))
    }

    /// On the home shard: records a member's positions and, if the group is small enough, notifies the other members.
    pub(super) fn accept_receipt_at_home(&mut self, receipt: &Receipt) -> Result<AcceptResult, ChatError> {
        let (id, user) = (receipt.conversation, receipt.user);
        let Some(record) = store::get::<Conversation>(self.table, &Key::conversation(id))? else {
            return Ok(AcceptResult::Accepted);
        };
        let key = Key::member(id, user);
        let belongs = !record.group && [record.low, record.high].contains(&user);
        let member = store::get::<Member>(self.table, &key)?.or_else(|| belongs.then(Member::default));
        let Some(mut member) = member else {
            return Ok(AcceptResult::Accepted);
        };
        let marks = (member.delivered.max(receipt.delivered), member.read.max(receipt.read));
        if marks == (member.delivered, member.read) {
            return Ok(AcceptResult::Accepted);
        }
        let others = if record.group {
            self.members(id)?
        } else {
            vec![record.low, record.high]
        };
        if others.len() <= RECEIPT_MEMBERS_MAX {
            let to = self.by_shard(others.into_iter().filter(|other| *other != user));
            // Twice the limit, so that items from other shards are not blocked by work that starts here.
            if self
                .check_outbox_capacity(to.keys().copied(), 2 * self.settings.outbox_max)?
                .is_err()
            {
                return Ok(AcceptResult::Blocked);
            }
            let (delivered, read) = marks;
            let (delivered, read) = self.reported_marks((delivered, read));
            let item = OutboxItem {
                conversation: id,
                sender: user,
                receipt: Some(Receipt {
                    delivered,
                    read,
                    ..*receipt
                }),
                ..OutboxItem::default()
            };
            self.post(to, &item)?;
        }
        (member.delivered, member.read) = marks;
        self.put_tracked(&key, &member)?;
        Ok(AcceptResult::Accepted)
    }
}
