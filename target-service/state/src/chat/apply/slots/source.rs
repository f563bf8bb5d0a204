//! The source side of a handoff: copies while serving, freezes, gives up ownership and cleans up.

use firedrill_proto::chat::v1::{OutboxItem, SlotCommand, SlotItem, SlotRecord, SlotStage, slot_item::Kind};

use super::{KEYS_PER_STEP, SlotHandoff};
use crate::chat::{
    apply::{Applier, Step},
    error::ChatError,
    ids,
    keys::Key,
    records::{OutboxHead, OutboxMark, Present, Slot},
    refused::Refused,
    reply::Reply,
    slots::{self, Transfer, drained, hash, to_slot_record, transfer_of},
    store,
};

/// Bytes of records per outbox item, chosen so that a batch of items fits in a peer message.
const ITEM_BYTES: usize = 16 << 10;

/// Maximum items parked during a freeze. Reaching it aborts the handoff.
const PARKED_MAX: u64 = 10_000;

/// Maximum records changed during the copy. Reaching it aborts the handoff.
const CHANGED_MAX: u64 = 100_000;

impl Applier<'_> {
    pub(super) fn begin_handoff(&mut self, before: SlotHandoff, command: &SlotCommand) -> Step<Reply> {
        if command.handoff_id <= before.id || slots::is_active(before.stage()) {
            return Ok(Ok(Reply::Slots(before.stage())));
        }
        let malformed = |what| Ok(Err(Refused::Malformed { what }));
        if command.to_shard >= self.meta.shards || command.to_shard == self.meta.shard || command.slots.is_empty() {
            return malformed("a handoff needs at least one slot and a different, existing target shard");
        }
        for &slot in &command.slots {
            let stored: Option<Slot> = store::get(self.table, &Key::slot(slot))?;
            let owned = stored.map_or(slot % self.meta.shards == self.meta.shard, |stored| stored.owned);
            if !owned || slot >= ids::slots(self.meta.shards) {
                return malformed("cannot hand off a slot that this shard does not own");
            }
        }
        let mut record = SlotHandoff {
            id: command.handoff_id,
            peer: command.to_shard,
            slots: command.slots.clone(),
            ..SlotHandoff::default()
        };
        record.set_stage(SlotStage::SourceCopying);
        self.store_handoff(&record)?;
        let begun = SlotItem {
            slots: record.slots.clone(),
            ..SlotItem::default()
        };
        self.post_to_target(&record, Kind::Begun, begun)?;
        Ok(Ok(Reply::Slots(record.stage())))
    }

    /// Sends the next uncopied records, then those that changed after being copied. Seals the handoff once none are
    /// left and the outboxes have drained up to the freeze.
    pub(super) fn send_batch(&mut self, mut record: SlotHandoff, bytes: u64) -> Result<(), ChatError> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let mut sent = Vec::new();
        if !record.walked {
            let (found, walked) = self.walk(&mut record, bytes)?;
            record.walked = walked;
            for (key, value) in found {
                self.send_record(&mut record, &mut sent, &key, Some(value))?;
            }
        } else if record.changed > 0 {
            self.send_changed(&mut record, &mut sent, KEYS_PER_STEP, bytes)?;
        } else if record.stage() == SlotStage::SourceFrozen && drained(self.table, &record)? {
            record.set_stage(SlotStage::SourceSealed);
            let sealed = SlotItem {
                count: record.records,
                digest: record.digest,
                ..SlotItem::default()
            };
            self.post_to_target(&record, Kind::Sealed, sealed)?;
        }
        self.post_records(&record, sent)?;
        self.store_handoff(&record)
    }

    fn send_changed(
        &mut self,
        record: &mut SlotHandoff,
        sent: &mut Vec<SlotRecord>,
        keys: usize,
        bytes: usize,
    ) -> Result<(), ChatError> {
        let before = record.bytes;
        for (changed, _) in store::scan::<Present>(self.table, &Key::all_changed(), keys, usize::MAX)? {
            if record.bytes - before >= bytes as u64 {
                break;
            }
            store::remove(self.table, &Key::raw(changed.clone()))?;
            record.changed -= 1;
            let key = changed.get(1..).unwrap_or_default();
            let value = store::raw(self.table, &Key::raw(key.to_vec()))?;
            self.send_record(record, sent, key, value)?;
        }
        Ok(())
    }

    fn send_record(
        &self,
        record: &mut SlotHandoff,
        sent: &mut Vec<SlotRecord>,
        key: &[u8],
        value: Option<Vec<u8>>,
    ) -> Result<(), ChatError> {
        let counted = match &value {
            Some(value) => matches!(transfer_of(key, value, self.meta.shards)?, Transfer::WithSlot(_)),
            None => false,
        };
        let Some(value) = crate::chat::injected_bugs::tamper_with_handoff(self.bugs, key, value) else {
            return Ok(());
        };
        let item = to_slot_record(key, value)?;
        record.bytes += (item.key.len() + item.value.len()) as u64;
        if counted {
            record.records += 1;
            record.digest = record.digest.wrapping_add(hash(&item));
        }
        sent.push(item);
        Ok(())
    }

    fn post_records(&mut self, record: &SlotHandoff, sent: Vec<SlotRecord>) -> Result<(), ChatError> {
        let mut part = SlotItem::default();
        let mut size = 0;
        for item in sent {
            size += item.key.len() + item.value.len();
            part.records.push(item);
            if size >= ITEM_BYTES {
                self.post_to_target(record, Kind::Records, std::mem::take(&mut part))?;
                size = 0;
            }
        }
        if !part.records.is_empty() {
            self.post_to_target(record, Kind::Records, part)?;
        }
        Ok(())
    }

    /// Stops all changes to the slots. The start time is stored so that a new leader does not restart the freeze
    /// timeout.
    pub(super) fn freeze(
        &mut self,
        mut record: SlotHandoff,
        freeze_ms_max: u64,
        time_ms: u64,
    ) -> Result<(), ChatError> {
        record.set_stage(SlotStage::SourceFrozen);
        record.freeze_ms_max = freeze_ms_max;
        record.frozen_ms = time_ms;
        let heads = store::scan::<OutboxHead>(self.table, &Key::outbox_heads(), usize::MAX, usize::MAX)?;
        record.before = heads
            .into_iter()
            .filter(|(_, head)| head.last_sequence > head.trimmed_through)
            .map(|(key, head)| OutboxMark {
                to_shard: crate::chat::keys::u32_at(&key, 1).unwrap_or_default(),
                through: head.last_sequence,
            })
            .collect();
        self.store_handoff(&record)
    }

    /// Gives up the slots. The target owns them once it accepts the posted item.
    pub(super) fn disown(&mut self, mut record: SlotHandoff) -> Result<(), ChatError> {
        // Sender and session records that changed after the seal.
        let mut late = Vec::new();
        self.send_changed(&mut record, &mut late, usize::MAX, usize::MAX)?;
        self.post_records(&record, late)?;
        for &slot in &record.slots {
            let gone = Slot {
                owned: false,
                to_shard: record.peer,
                number: record.id,
            };
            store::put(self.table, &Key::slot(slot), &gone)?;
        }
        self.post_to_target(&record, Kind::Own, SlotItem::default())?;
        self.release_parked(&mut record)?;
        record.set_stage(SlotStage::SourceCleaning);
        record.cursor.clear();
        self.store_handoff(&record)
    }

    /// Aborts the handoff; the source keeps the slots.
    pub(super) fn abort_handoff(&mut self, mut record: SlotHandoff, command: &SlotCommand) -> Result<(), ChatError> {
        let abortable = matches!(
            record.stage(),
            SlotStage::SourceCopying | SlotStage::SourceFrozen | SlotStage::SourceSealed
        );
        if record.id == command.handoff_id && abortable {
            let changed = store::scan::<Present>(self.table, &Key::all_changed(), usize::MAX, usize::MAX)?;
            for (key, _) in changed {
                store::remove(self.table, &Key::raw(key))?;
            }
            record.changed = 0;
        } else if record.id < command.handoff_id && !slots::is_active(record.stage()) {
            // The handoff has not started here; prevent it from starting later.
            record = SlotHandoff {
                id: command.handoff_id,
                peer: command.to_shard,
                ..SlotHandoff::default()
            };
        } else {
            return Ok(());
        }
        record.set_stage(SlotStage::SourceAborted);
        self.post_to_target(&record, Kind::Drop, SlotItem::default())?;
        self.release_parked(&mut record)?;
        self.store_handoff(&record)
    }

    /// Posts the items parked during the freeze to the slots' current owner.
    fn release_parked(&mut self, record: &mut SlotHandoff) -> Result<(), ChatError> {
        let to = match record.stage() {
            SlotStage::SourceAborted => self.meta.shard,
            _ => record.peer,
        };
        for (key, item) in store::scan::<OutboxItem>(self.table, &Key::all_parked(), usize::MAX, usize::MAX)? {
            store::remove(self.table, &Key::raw(key))?;
            self.post_one(to, item)?;
        }
        record.parked = 0;
        Ok(())
    }

    /// Parks a receipt for a frozen conversation, or forwards one for a conversation that was handed off. Returns
    /// whether it did either.
    pub(crate) fn park_or_forward(&mut self, conversation: u64, item: &OutboxItem) -> Result<bool, ChatError> {
        if !self.meta.slots_known {
            return Ok(false);
        }
        let item = OutboxItem {
            outbox_sequence: 0,
            ..item.clone()
        };
        if let Err(Refused::Moving { to_shard, .. }) = self.owns(conversation)? {
            self.post_one(to_shard, item)?;
            return Ok(true);
        }
        if self.frozen_to(conversation)?.is_none() {
            return Ok(false);
        }
        let mut record = self.load_handoff()?;
        record.parked += 1;
        store::put(self.table, &Key::parked(record.parked), &item)?;
        self.store_handoff(&record)?;
        if record.parked >= PARKED_MAX {
            self.auto_abort(record)?;
        }
        Ok(true)
    }

    fn auto_abort(&mut self, record: SlotHandoff) -> Result<(), ChatError> {
        let command = SlotCommand {
            handoff_id: record.id,
            ..SlotCommand::default()
        };
        self.abort_handoff(record, &command)
    }

    /// Records that a possibly already copied record is about to change to `after`.
    pub(super) fn track_change(&mut self, key: &Key, after: &[u8]) -> Result<(), ChatError> {
        if !self.meta.slots_moving {
            return Ok(());
        }
        let mut record = self.load_handoff()?;
        let is_copying = matches!(
            record.stage(),
            SlotStage::SourceCopying | SlotStage::SourceFrozen | SlotStage::SourceSealed
        );
        let copied = record.walked || key.bytes() < record.cursor.as_slice();
        let changed = Key::changed(key.bytes());
        if !is_copying || !copied || store::has(self.table, &changed)? {
            return Ok(());
        }
        let before = store::raw(self.table, key)?;
        let known = before.as_deref().unwrap_or(after);
        match transfer_of(key.bytes(), known, self.meta.shards)? {
            Transfer::WithSlot(slot) if record.slots.contains(&slot) => {
                if let Some(before) = before {
                    let sent = to_slot_record(key.bytes(), Some(before))?;
                    record.records -= 1;
                    record.digest = record.digest.wrapping_sub(hash(&sent));
                }
            }
            Transfer::Shared => {}
            Transfer::WithSlot(_) | Transfer::Never => return Ok(()),
        }
        store::put(self.table, &changed, &Present {})?;
        record.changed += 1;
        self.store_handoff(&record)?;
        if record.changed >= CHANGED_MAX {
            self.auto_abort(record)?;
        }
        Ok(())
    }

    fn post_to_target(&mut self, record: &SlotHandoff, kind: Kind, item: SlotItem) -> Result<(), ChatError> {
        let slots = SlotItem {
            handoff_id: record.id,
            kind: kind.into(),
            ..item
        };
        let item = OutboxItem {
            slots: Some(slots),
            ..OutboxItem::default()
        };
        self.post_one(record.peer, item)
    }
}
