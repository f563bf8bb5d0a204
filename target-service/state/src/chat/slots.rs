//! Conversation slots: ownership, which records belong to a slot, and how they are transferred to another shard.
//!
//! A slot's number determines its shard until it is handed off. After that, a record on each side gives its owner. The
//! handoff protocol is in `apply/slots`.

use firedrill_proto::chat::v1::{MovedSlot, SlotRecord, SlotStage};
use xxhash_rust::xxh3::Xxh3Default;

use super::{
    Machine,
    error::ChatError,
    ids,
    keys::{Key, Space, u32_at, u64_at},
    records::{Dedup, Meta, Slot, SlotHandoff},
    refused::Refused,
    store,
    table::Table,
    validate,
};

/// The key spaces that a handoff may transfer records from, in key order.
const TRANSFERRED_SPACES: [Space; 8] = [
    Space::Conversation,
    Space::Message,
    Space::Dedup,
    Space::Sender,
    Space::Fenced,
    Space::Member,
    Space::Removed,
    Space::MovedDedup,
];

/// How a handoff treats a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    /// It belongs to this slot and moves with it.
    WithSlot(u32),
    /// It may concern any slot, so every handoff copies it and the source keeps it.
    Shared,
    Never,
}

/// The state of a handoff at one of its two shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotState {
    /// The handoff id.
    pub id: u64,
    /// Its stage.
    pub stage: SlotStage,
    /// The other shard.
    pub peer: u32,
    /// The number of slot records that both shards have, and the sum of their hashes.
    pub totals: (u64, u64),
    /// At the target: the source's count and sum, once reported.
    pub source: (u64, u64),
    /// Bytes that were copied.
    pub bytes: u64,
    /// The number of records changed since they were copied; `None` until the first pass is complete.
    pub changed: Option<u64>,
    /// The maximum time that the source may stay frozen, in milliseconds.
    pub freeze_ms_max: u64,
    /// The log time at which the source froze, in milliseconds; 0 if not frozen yet or unknown.
    pub frozen_ms: u64,
    /// Whether a step can make progress: there is more to send, or the outboxes have drained up to the freeze.
    pub can_step: bool,
}

/// Returns whether a handoff at this stage is still in progress.
pub const fn is_active(stage: SlotStage) -> bool {
    !matches!(
        stage,
        SlotStage::Unspecified
            | SlotStage::SourceDone
            | SlotStage::SourceAborted
            | SlotStage::TargetOwns
            | SlotStage::TargetDropped
    )
}

/// Checks that this shard owns a conversation and may serve it.
pub(super) fn owns(table: &Table, meta: &Meta, conversation: u64) -> OwnershipResult {
    let default = validate::conversation(conversation, meta.shard, meta.shards);
    if !meta.slots_known {
        return Ok(default);
    }
    let key = Key::slot(ids::slot(conversation, meta.shards));
    Ok(match store::get::<Slot>(table, &key)? {
        None => default,
        Some(slot) if slot.owned => Ok(()),
        Some(slot) => Err(Refused::Moving {
            conversation,
            to_shard: slot.to_shard,
        }),
    })
}

pub(super) type OwnershipResult = Result<Result<(), Refused>, ChatError>;

/// Returns how a handoff treats this record.
pub(super) fn transfer_of(key: &[u8], value: &[u8], shards: u32) -> Result<Transfer, ChatError> {
    let space = key.first().copied().unwrap_or_default();
    let Some(space) = TRANSFERRED_SPACES.into_iter().find(|it| *it as u8 == space) else {
        return Ok(Transfer::Never);
    };
    let conversation = match space {
        Space::Sender | Space::Fenced => return Ok(Transfer::Shared),
        Space::Dedup => {
            let dedup: Dedup =
                prost::Message::decode(value).map_err(|error| store::corrupt(key, &error.to_string()))?;
            Some(dedup.conversation)
        }
        _ => u64_at(key, 1),
    };
    let conversation = conversation.ok_or_else(|| store::corrupt(key, "too short"))?;
    Ok(Transfer::WithSlot(ids::slot(conversation, shards)))
}

/// Returns the first key at or after `key` that may be transferred, or `None` if there is none.
pub(super) fn next_transferable_key(key: &[u8]) -> Option<Vec<u8>> {
    let at = key.first().copied().unwrap_or_default();
    let space = TRANSFERRED_SPACES.into_iter().map(|it| it as u8).find(|it| *it >= at)?;
    Some(if space == at { key.to_vec() } else { vec![space] })
}

/// Converts a record to the form in which the target stores it.
pub(super) fn to_slot_record(key: &[u8], value: Option<Vec<u8>>) -> Result<SlotRecord, ChatError> {
    let deleted = value.is_none();
    let value = value.unwrap_or_default();
    let mut key = key.to_vec();
    if key.first() == Some(&(Space::Dedup as u8)) {
        let dedup: Dedup =
            prost::Message::decode(value.as_slice()).map_err(|it| store::corrupt(&key, &it.to_string()))?;
        let (Some(sender), Some(device), Some(client_id)) = (u64_at(&key, 1), u32_at(&key, 9), u64_at(&key, 13)) else {
            return Err(store::corrupt(&key, "too short"));
        };
        key = Key::moved_dedup(dedup.conversation, sender, device, client_id)
            .bytes()
            .to_vec();
    }
    Ok(SlotRecord {
        key: key.into(),
        value: value.into(),
        deleted,
    })
}

/// Returns a record's contribution to the handoff digest.
pub(super) fn hash(record: &SlotRecord) -> u64 {
    let mut hash = Xxh3Default::new();
    hash.update(&(record.key.len() as u64).to_le_bytes());
    hash.update(&record.key);
    hash.update(&record.value);
    hash.digest()
}

impl Machine {
    /// Returns the state of the last slot handoff that this shard took part in.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn slot_state(&self) -> Result<Option<SlotState>, ChatError> {
        if !self.meta.slots_known {
            return Ok(None);
        }
        let table = self.read()?;
        let Some(record) = store::get::<SlotHandoff>(table, &Key::slot_handoff())? else {
            return Ok(None);
        };
        let unsent = !record.walked || record.changed > 0;
        let can_step = match record.stage() {
            SlotStage::SourceCopying | SlotStage::SourceCleaning | SlotStage::TargetDropping => true,
            SlotStage::SourceFrozen => unsent || drained(table, &record)?,
            _ => false,
        };
        Ok(Some(SlotState {
            id: record.id,
            stage: record.stage(),
            peer: record.peer,
            totals: (record.records, record.digest),
            source: (record.source_records, record.source_digest),
            bytes: record.bytes,
            changed: record.walked.then_some(record.changed),
            freeze_ms_max: record.freeze_ms_max,
            frozen_ms: record.frozen_ms,
            can_step,
        }))
    }

    /// Returns the slots that were handed off to this shard and that it still owns.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn slots_taken_over(&self) -> Result<Vec<MovedSlot>, ChatError> {
        if !self.meta.slots_known {
            return Ok(Vec::new());
        }
        let found = store::scan::<Slot>(self.read()?, &Key::all_slots(), 1 << 16, usize::MAX)?;
        let owned = found.into_iter().filter(|(_, slot)| slot.owned);
        Ok(owned
            .map(|(key, slot)| MovedSlot {
                slot: u32_at(&key, 1).unwrap_or_default(),
                shard: self.meta.shard,
                number: slot.number,
                since_epoch: 0,
            })
            .collect())
    }

    /// Recounts the records of `slots` and sums their hashes, to verify the totals of source and target. Reads the
    /// whole state.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    #[cfg(test)]
    pub(super) fn count_slots(&self, slots: &[u32]) -> Result<(u64, u64), ChatError> {
        let mut totals = (0_u64, 0_u64);
        for item in self
            .read()?
            .range((std::ops::Bound::Unbounded, std::ops::Bound::Unbounded))?
        {
            let (key, value) = item?;
            let value = store::verify_checksum(key.value(), value.value())?;
            if let Transfer::WithSlot(slot) = transfer_of(key.value(), value, self.meta.shards)?
                && slots.contains(&slot)
            {
                let record = to_slot_record(key.value(), Some(value.to_vec()))?;
                totals = (totals.0 + 1, totals.1.wrapping_add(hash(&record)));
            }
        }
        Ok(totals)
    }
}

/// Returns whether all items that were in the outboxes at the freeze have been trimmed.
pub(super) fn drained(table: &Table, record: &SlotHandoff) -> Result<bool, ChatError> {
    for mark in &record.before {
        let head: Option<super::records::OutboxHead> = store::get(table, &Key::outbox_head(mark.to_shard))?;
        if head.unwrap_or_default().trimmed_through < mark.through {
            return Ok(false);
        }
    }
    Ok(true)
}
