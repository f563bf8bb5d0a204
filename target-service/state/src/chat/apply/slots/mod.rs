//! Handoff of conversation slots from one shard to another.
//!
//! Everything goes through the source's outbox to the target, so it arrives in order and exactly once despite crashes:
//! a begin marker, the slots' records (resent if they change), their digest, and finally ownership. The source gives up
//! ownership in the same log entry that posts it, so there are never two owners.
//!
//! Before that, the source freezes. It rejects changes to the slots until all records are sent and the conversations'
//! items in its outboxes have arrived. This is needed because a recipient drops items older than the position it
//! already has.

mod source;
mod target;

use std::ops::Bound;

use firedrill_proto::chat::v1::{SlotCommand, SlotStage, slot_command::Action};

use super::{Applier, Step};
use crate::chat::{
    error::ChatError,
    ids,
    keys::{Key, Space, u32_at, u64_at},
    records::{Dedup, SlotHandoff, StoredBody},
    refused::Refused,
    reply::Reply,
    slots::{self, Transfer, next_transferable_key, transfer_of},
    store,
};

/// The protocol version that introduced handoffs.
const HANDOFF_VERSION: u32 = 2;

/// Keys scanned per step.
const KEYS_PER_STEP: usize = 4096;

/// Key-value pairs.
type RawRecords = Vec<(Vec<u8>, Vec<u8>)>;

impl Applier<'_> {
    /// Applies a handoff command proposed at `time_ms`. Late or duplicate commands have no effect.
    pub(super) fn slot_command(&mut self, command: &SlotCommand, time_ms: u64) -> Step<Reply> {
        if self.meta.version < HANDOFF_VERSION {
            return Ok(Err(Refused::Malformed {
                what: "a slot handoff requires protocol version 2",
            }));
        }
        let record = self.load_handoff()?;
        let same = record.id == command.handoff_id;
        match (command.action(), record.stage()) {
            (Action::Begin, _) => return self.begin_handoff(record, command),
            (Action::Step, SlotStage::SourceCopying | SlotStage::SourceFrozen) if same => {
                self.send_batch(record, command.bytes)?
            }
            (Action::Step, SlotStage::SourceCleaning | SlotStage::TargetDropping) if same => {
                self.delete_batch(record)?
            }
            (Action::FreezeSlots, SlotStage::SourceCopying) if same => {
                self.freeze(record, command.freeze_ms_max, time_ms)?
            }
            (Action::Disown, SlotStage::SourceSealed) if same => self.disown(record)?,
            (Action::Abort, _) => self.abort_handoff(record, command)?,
            _ => {}
        }
        Ok(Ok(Reply::Slots(self.load_handoff()?.stage())))
    }

    pub(super) fn load_handoff(&self) -> Result<SlotHandoff, ChatError> {
        if !self.meta.slots_known {
            return Ok(SlotHandoff::default());
        }
        Ok(store::get(self.table, &Key::slot_handoff())?.unwrap_or_default())
    }

    fn store_handoff(&mut self, record: &SlotHandoff) -> Result<(), ChatError> {
        self.meta.slots_known = true;
        self.meta.slots_moving = slots::is_active(record.stage());
        store::put(self.table, &Key::slot_handoff(), record)
    }

    /// Checks that this shard owns a conversation, frozen or not.
    pub(super) fn owns(&self, conversation: u64) -> Step<()> {
        if self.bugs.has(crate::chat::InjectedBug::SplitTwoOwners)
            && ids::owner(conversation, self.meta.shards) == self.meta.shard
        {
            return Ok(Ok(()));
        }
        slots::owns(self.table, &self.meta, conversation)
    }

    /// Checks that this shard owns a conversation and that it is not frozen.
    pub(super) fn may_change(&self, conversation: u64) -> Step<()> {
        super::granted!(self.owns(conversation)?);
        match self.frozen_to(conversation)? {
            Some(to_shard) => Ok(Err(Refused::Moving { conversation, to_shard })),
            None => Ok(Ok(())),
        }
    }

    /// Returns the handoff's target shard if the conversation is frozen.
    pub(super) fn frozen_to(&self, conversation: u64) -> Result<Option<u32>, ChatError> {
        if !self.meta.slots_moving {
            return Ok(None);
        }
        let record = self.load_handoff()?;
        let frozen = matches!(record.stage(), SlotStage::SourceFrozen | SlotStage::SourceSealed);
        let slot = ids::slot(conversation, self.meta.shards);
        Ok((frozen && record.slots.contains(&slot)).then_some(record.peer))
    }

    /// Writes a conversation, sender or session record, tracking the change for any handoff in progress.
    pub(crate) fn put_tracked<M: prost::Message>(&mut self, key: &Key, record: &M) -> Result<(), ChatError> {
        if self.meta.slots_moving {
            self.track_change(key, &record.encode_to_vec())?;
        }
        store::put(self.table, key, record)
    }

    /// Removes such a record and returns whether it existed.
    pub(super) fn remove_tracked(&mut self, key: &Key) -> Result<bool, ChatError> {
        self.track_change(key, &[])?;
        store::remove(self.table, key)
    }

    /// Deletes the next batch of records of slots that were handed off, or whose handoff to this shard was aborted.
    fn delete_batch(&mut self, mut record: SlotHandoff) -> Result<(), ChatError> {
        let (found, walked) = self.walk(&mut record, usize::MAX)?;
        for (key, value) in found {
            let Transfer::WithSlot(_) = transfer_of(&key, &value, self.meta.shards)? else {
                continue;
            };
            self.remove_record(&key, &value)?;
        }
        if walked {
            record.set_stage(match record.stage() {
                SlotStage::SourceCleaning => SlotStage::SourceDone,
                _ => SlotStage::TargetDropped,
            });
            record.cursor.clear();
        }
        self.store_handoff(&record)
    }

    /// Removes a record and its index entries.
    fn remove_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), ChatError> {
        let space = key.first().copied().unwrap_or_default();
        if is_message(key, value)? {
            self.meta.messages -= 1;
        }
        if space == Space::Dedup as u8 || space == Space::MovedDedup as u8 {
            let dedup: Dedup = prost::Message::decode(value).map_err(|it| store::corrupt(key, &it.to_string()))?;
            let by_time = match (u64_at(key, 1), u32_at(key, 9), u64_at(key, 13)) {
                (Some(sender), Some(device), Some(client_id)) if space == Space::Dedup as u8 => {
                    Key::dedup_by_time(dedup.time_ms, sender, device, client_id)
                }
                _ => Key::moved_dedup_by_time(dedup.time_ms, key),
            };
            store::remove(self.table, &by_time)?;
        }
        store::remove(self.table, &Key::raw(key.to_vec()))?;
        Ok(())
    }

    /// Advances the handoff's cursor and returns about `bytes` of the records to transfer, and whether the scan is
    /// complete.
    fn walk(&self, record: &mut SlotHandoff, bytes: usize) -> Result<(RawRecords, bool), ChatError> {
        let mut found = Vec::new();
        let (mut scanned, mut size) = (0, 0);
        while let Some(first) = next_transferable_key(&record.cursor) {
            let space_end = vec![first.first().map_or(u8::MAX, |space| space.saturating_add(1))];
            record.cursor.clone_from(&space_end);
            for item in self
                .table
                .range((Bound::Included(&first), Bound::Excluded(&space_end)))?
            {
                let (key, value) = item?;
                let (key, value) = (key.value(), store::verify_checksum(key.value(), value.value())?);
                let included = match transfer_of(key, value, self.meta.shards)? {
                    Transfer::WithSlot(slot) => record.slots.contains(&slot),
                    Transfer::Shared => true,
                    Transfer::Never => false,
                };
                if included {
                    size += key.len() + value.len();
                    found.push((key.to_vec(), value.to_vec()));
                }
                scanned += 1;
                if scanned >= KEYS_PER_STEP || size >= bytes {
                    // Appending a zero byte gives the next possible key.
                    record.cursor = [key, &[0]].concat();
                    return Ok((found, false));
                }
            }
        }
        Ok((found, true))
    }
}

/// Returns whether a record is a message. Group changes share the key space but do not count.
fn is_message(key: &[u8], value: &[u8]) -> Result<bool, ChatError> {
    if key.first() != Some(&(Space::Message as u8)) {
        return Ok(false);
    }
    let stored: StoredBody = prost::Message::decode(value).map_err(|it| store::corrupt(key, &it.to_string()))?;
    Ok(stored.change.is_none())
}
