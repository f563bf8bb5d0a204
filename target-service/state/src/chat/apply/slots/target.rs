//! The target side of a handoff: stores the records, but serves none until it receives ownership.

use firedrill_proto::chat::v1::{SlotItem, SlotRecord, SlotStage, slot_item::Kind};

use super::{SlotHandoff, is_message};
use crate::chat::{
    apply::{Applier, delivery::AcceptResult},
    error::ChatError,
    keys::{Key, Space},
    records::{Dedup, Present, Sender, Slot, StoredBody},
    slots::{self, hash},
    store,
};

impl Applier<'_> {
    /// Accepts a handoff item. Never blocks the outbox: items that do not belong to the current handoff are ignored.
    pub(in crate::chat::apply) fn accept_slot_item(
        &mut self,
        from_shard: u32,
        item: &SlotItem,
    ) -> Result<AcceptResult, ChatError> {
        let mut record = self.load_handoff()?;
        let same = (record.id, record.peer) == (item.handoff_id, from_shard);
        let receiving = matches!(record.stage(), SlotStage::TargetReceiving | SlotStage::TargetSealed);
        let free = record.id < item.handoff_id && !slots::is_active(record.stage());
        match item.kind() {
            Kind::Begun if free => {
                record = SlotHandoff {
                    id: item.handoff_id,
                    peer: from_shard,
                    slots: item.slots.clone(),
                    ..SlotHandoff::default()
                };
                record.set_stage(SlotStage::TargetReceiving);
            }
            Kind::Records if same && receiving => {
                for it in &item.records {
                    self.accept_record(&mut record, it)?;
                }
            }
            Kind::Sealed if same && receiving => {
                (record.source_records, record.source_digest) = (item.count, item.digest);
                record.set_stage(SlotStage::TargetSealed);
            }
            Kind::Own if same && receiving => {
                for &slot in &record.slots {
                    let owned = Slot {
                        owned: true,
                        to_shard: 0,
                        number: record.id,
                    };
                    store::put(self.table, &Key::slot(slot), &owned)?;
                }
                record.set_stage(SlotStage::TargetOwns);
            }
            Kind::Drop if same && receiving => {
                record.set_stage(SlotStage::TargetDropping);
                record.cursor.clear();
            }
            Kind::Drop if free => {
                record = SlotHandoff {
                    id: item.handoff_id,
                    peer: from_shard,
                    ..SlotHandoff::default()
                };
                record.set_stage(SlotStage::TargetDropped);
            }
            _ => return Ok(AcceptResult::Accepted),
        }
        self.store_handoff(&record)?;
        Ok(AcceptResult::Accepted)
    }

    fn accept_record(&mut self, handoff: &mut SlotHandoff, it: &SlotRecord) -> Result<(), ChatError> {
        let key = Key::raw(it.key.to_vec());
        let space = it.key.first().copied().unwrap_or_default();
        handoff.bytes += (it.key.len() + it.value.len()) as u64;
        if space == Space::Sender as u8 {
            return self.merge_sender(&key, &it.value);
        }
        if space == Space::Fenced as u8 {
            return store::put(self.table, &key, &Present {});
        }
        if let Some(before) = store::raw(self.table, &key)? {
            handoff.records -= 1;
            handoff.digest = handoff.digest.wrapping_sub(hash(&with_value(it, before.clone())));
            self.remove_record(&it.key, &before)?;
        }
        if it.deleted {
            return Ok(());
        }
        store::put_raw(self.table, &key, &it.value)?;
        if is_message(&it.key, &it.value)? {
            self.meta.messages += 1;
            let message: StoredBody = store::get(self.table, &key)?.unwrap_or_default();
            self.schedule_expiry(&key, message.expires_ms)?;
        }
        if space == Space::MovedDedup as u8 {
            let dedup: Dedup = prost::Message::decode(it.value.clone())
                .map_err(|error| store::corrupt(&it.key, &error.to_string()))?;
            let by_time = Key::moved_dedup_by_time(dedup.time_ms, &it.key);
            store::put(self.table, &by_time, &Present {})?;
        }
        // Hash what was stored, not what was received.
        let stored = store::raw(self.table, &key)?.unwrap_or_default();
        handoff.records += 1;
        handoff.digest = handoff.digest.wrapping_add(hash(&with_value(it, stored)));
        Ok(())
    }

    /// Merges a sender record, keeping the newer session and the higher client id floor.
    fn merge_sender(&mut self, key: &Key, value: &[u8]) -> Result<(), ChatError> {
        let theirs: Sender =
            prost::Message::decode(value).map_err(|error| store::corrupt(key.bytes(), &error.to_string()))?;
        let ours: Sender = store::get(self.table, key)?.unwrap_or_default();
        let merged = Sender {
            floor: ours.floor.max(theirs.floor),
            session: ours.session.max(theirs.session),
        };
        store::put(self.table, key, &merged)
    }
}

fn with_value(it: &SlotRecord, value: Vec<u8>) -> SlotRecord {
    SlotRecord {
        key: it.key.clone(),
        value: value.into(),
        deleted: false,
    }
}
