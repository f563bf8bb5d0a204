//! Sends, applied on the conversation's home shard: assigns the position, deduplicates, and posts to the outboxes.

use firedrill_proto::chat::v1::{OutboxItem, SendCommand, SendResponse};
use xxhash_rust::xxh3::xxh3_64;

use super::{Applier, Step, granted};
use crate::chat::{
    error::ChatError,
    ids,
    keys::{Key, u32_at, u64_at},
    records::{Conversation, Dedup, Device, Present, Sender, StoredBody},
    refused::Refused,
    reply::Reply,
    store, validate,
};

/// Expired client ids removed per send. More than one, so that the table can shrink.
const EXPIRED_PER_SEND: usize = 16;

/// The sender and client id of a command on a conversation's home shard.
pub(super) struct SendOrigin {
    pub(super) sender: u64,
    pub(super) device: u32,
    pub(super) session: u64,
    pub(super) client_id: u64,
    /// The device's newest session known to the proposer.
    pub(super) newest_session: u64,
}

impl Applier<'_> {
    /// Commits a message at the next position of its conversation, once per client id.
    pub(super) fn send(&mut self, command: &SendCommand) -> Step<Reply> {
        let id = granted!(validate::send(command, self.meta.shards));
        granted!(self.may_change(id)?);
        self.expire_client_ids()?;
        let body_hash = xxh3_64(&command.body);
        let origin = SendOrigin {
            sender: command.sender,
            device: command.device,
            session: command.session,
            client_id: command.client_id,
            newest_session: command.newest_session,
        };
        if let Some(first) = self.find_dedup(&origin, id)? {
            if first.conversation != id || first.body_hash != body_hash {
                return Ok(Err(Refused::ClientIdReused {
                    client_id: command.client_id,
                }));
            }
            return Ok(Ok(Reply::Sent(SendResponse {
                conversation: id,
                position: first.position,
                repeated: true,
            })));
        }
        granted!(self.may_send(&origin)?);
        let (mut record, recipients) = granted!(self.recipients(id, command)?);
        let to = self.by_shard(recipients);
        granted!(self.check_outbox_capacity(to.keys().copied(), self.settings.outbox_max)?);
        record.last_position += 1;
        let position = record.last_position;
        self.put_tracked(&Key::conversation(id), &record)?;
        self.store_message(id, position, command)?;
        self.record_dedup(&origin, id, position, body_hash)?;
        let item = OutboxItem {
            conversation: id,
            position,
            sender: command.sender,
            sender_device: command.device,
            client_id: command.client_id,
            recipient: command.recipient,
            // A body that expires has one copy, so that one log entry deletes it.
            body: if command.expires_ms == 0 {
                command.body.clone()
            } else {
                bytes::Bytes::new()
            },
            ..OutboxItem::default()
        };
        self.post(to, &item)?;
        granted!(self.inject_store_bugs(id, record, command)?);
        Ok(Ok(Reply::Sent(SendResponse {
            conversation: id,
            position,
            repeated: false,
        })))
    }

    /// Returns the conversation and the message's recipients, including the sender.
    fn recipients(&self, id: u64, command: &SendCommand) -> Step<(Conversation, Vec<u64>)> {
        let stored: Option<Conversation> = store::get(self.table, &Key::conversation(id))?;
        let sender = command.sender;
        if command.group != 0 {
            let Some(record) = stored.filter(|record| record.group) else {
                return Ok(Err(Refused::NoSuchConversation { conversation: id }));
            };
            let mut members = self.members(id)?;
            self.inject_recipient_bugs(id, sender, &mut members)?;
            if !members.contains(&sender) {
                return Ok(Err(Refused::NotMember {
                    conversation: id,
                    user: sender,
                }));
            }
            return Ok(Ok((record, members)));
        }
        let (low, high) = (sender.min(command.recipient), sender.max(command.recipient));
        let record = stored.unwrap_or(Conversation {
            low,
            high,
            ..Conversation::default()
        });
        if record.group || (record.low, record.high) != (low, high) {
            return Ok(Err(Refused::ConversationIdCollision { conversation: id }));
        }
        Ok(Ok((record, vec![command.recipient, sender])))
    }

    /// Returns the dedup record of the client id, from `conversation` or elsewhere on this shard.
    pub(super) fn find_dedup(&self, origin: &SendOrigin, conversation: u64) -> Result<Option<Dedup>, ChatError> {
        if self.bugs.has(crate::chat::InjectedBug::DupStore) {
            return Ok(None);
        }
        let key = Key::dedup(origin.sender, origin.device, origin.client_id);
        let here: Option<Dedup> = store::get(self.table, &key)?;
        if self.meta.slots_known && here.is_none_or(|first| first.conversation != conversation) {
            let key = Key::moved_dedup(conversation, origin.sender, origin.device, origin.client_id);
            if let Some(moved) = store::get(self.table, &key)? {
                return Ok(Some(moved));
            }
        }
        Ok(here)
    }

    /// Checks that the session is still valid here and the client id has not expired, and records the session.
    pub(super) fn may_send(&mut self, origin: &SendOrigin) -> Step<()> {
        let key = Key::sender(origin.sender, origin.device);
        let mut sender: Sender = store::get(self.table, &key)?.unwrap_or_default();
        let session = origin.session;
        if session < self.newest_session(origin)?.max(sender.session) || self.is_fenced(session)? {
            return Ok(Err(Refused::SessionEnded { session }));
        }
        if origin.client_id < sender.floor || sender.floor == u64::MAX {
            return Ok(Err(Refused::ClientIdExpired {
                client_id: origin.client_id,
                floor: sender.floor - 1,
            }));
        }
        if session > sender.session {
            sender.session = session;
            self.put_tracked(&key, &sender)?;
        }
        Ok(Ok(()))
    }

    /// Returns the device's newest session that is known locally. The account's shard stores it; other shards take it
    /// from the proposer. Protocol version 1 learns of a session only when it is used here.
    fn newest_session(&self, origin: &SendOrigin) -> Result<u64, ChatError> {
        if !self.is_v2() {
            return Ok(0);
        }
        if ids::owner(origin.sender, self.meta.shards) != self.meta.shard {
            return Ok(origin.newest_session);
        }
        let device: Option<Device> = store::get(self.table, &Key::device(origin.sender, origin.device))?;
        Ok(device.map_or(0, |device| device.session))
    }

    pub(crate) fn store_message(
        &mut self,
        conversation: u64,
        position: u64,
        command: &SendCommand,
    ) -> Result<(), ChatError> {
        let message = StoredBody {
            sender: command.sender,
            device: command.device,
            client_id: command.client_id,
            recipient: command.recipient,
            body: command.body.clone(),
            time_ms: self.meta.time_ms,
            change: None,
            expires_ms: command.expires_ms,
        };
        self.meta.messages += 1;
        let key = Key::message(conversation, position);
        self.schedule_expiry(&key, command.expires_ms)?;
        self.put_tracked(&key, &message)
    }

    /// Stores a dedup record, so that a retry gets the original reply.
    pub(super) fn record_dedup(
        &mut self,
        origin: &SendOrigin,
        conversation: u64,
        position: u64,
        body_hash: u64,
    ) -> Result<(), ChatError> {
        let &SendOrigin {
            sender,
            device,
            client_id,
            ..
        } = origin;
        let time_ms = self.meta.time_ms;
        let dedup = Dedup {
            conversation,
            position,
            body_hash,
            time_ms,
        };
        self.put_tracked(&Key::dedup(sender, device, client_id), &dedup)?;
        let by_time = Key::dedup_by_time(time_ms, sender, device, client_id);
        store::put(self.table, &by_time, &Present {})
    }

    /// Removes expired client ids and raises each device's floor. Ids below the floor are always rejected, because
    /// whether they were used is no longer known.
    pub(super) fn expire_client_ids(&mut self) -> Result<(), ChatError> {
        let Some(until) = self.meta.time_ms.checked_sub(self.settings.dedup_ms) else {
            return Ok(());
        };
        // During a slot handoff, both shards must keep the same records.
        if self.meta.slots_moving {
            return Ok(());
        }
        if self.meta.slots_known {
            self.expire_moved_client_ids(until)?;
        }
        let old = store::scan::<Present>(self.table, &Key::dedup_until(until), EXPIRED_PER_SEND, usize::MAX)?;
        for (by_time, _) in old {
            let (Some(sender), Some(device), Some(client_id)) =
                (u64_at(&by_time, 9), u32_at(&by_time, 17), u64_at(&by_time, 21))
            else {
                return Err(store::corrupt(&by_time, "too short"));
            };
            let time_ms = u64_at(&by_time, 1).unwrap_or_default();
            store::remove(self.table, &Key::dedup_by_time(time_ms, sender, device, client_id))?;
            store::remove(self.table, &Key::dedup(sender, device, client_id))?;
            self.raise_floor(sender, device, client_id)?;
        }
        Ok(())
    }

    /// Removes the expired client ids of conversations that were handed off to this shard.
    fn expire_moved_client_ids(&mut self, until: u64) -> Result<(), ChatError> {
        let range = Key::moved_dedup_until(until);
        for (by_time, _) in store::scan::<Present>(self.table, &range, EXPIRED_PER_SEND, usize::MAX)? {
            let parts = (
                u64_at(&by_time, 9),
                u64_at(&by_time, 17),
                u32_at(&by_time, 25),
                u64_at(&by_time, 29),
            );
            let (Some(conversation), Some(sender), Some(device), Some(client_id)) = parts else {
                return Err(store::corrupt(&by_time, "too short"));
            };
            store::remove(self.table, &Key::raw(by_time))?;
            store::remove(self.table, &Key::moved_dedup(conversation, sender, device, client_id))?;
            self.raise_floor(sender, device, client_id)?;
        }
        Ok(())
    }

    /// Records that a device's client ids up to `client_id` may have expired.
    fn raise_floor(&mut self, sender: u64, device: u32, client_id: u64) -> Result<(), ChatError> {
        let key = Key::sender(sender, device);
        let mut record: Sender = store::get(self.table, &key)?.unwrap_or_default();
        record.floor = record.floor.max(client_id.saturating_add(1));
        store::put(self.table, &key, &record)
    }
}
