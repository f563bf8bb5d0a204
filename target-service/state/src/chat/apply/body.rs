//! Shared storage of large message bodies.
//!
//! A group message is an entry in every member's log, so an inlined 64 KiB body would make a shard write 12 MiB. Since
//! protocol version 2, a large body is stored once per shard and removed with the last entry that refers to it.

use firedrill_proto::chat::v1::{Delivery, SubscribeEvent, subscribe_event::Event};

use super::Applier;
use crate::chat::{error::ChatError, keys::Key, records::BodyRefCount, store, validate::SHARED_BODY_BYTES};

impl Applier<'_> {
    /// Moves a large body into shared storage before its entry is written.
    pub(super) fn share_body(&mut self, delivery: &mut Delivery) -> Result<(), ChatError> {
        if !self.is_v2() || delivery.body.len() < SHARED_BODY_BYTES || self.may_alter_bodies() {
            return Ok(());
        }
        let key = Key::body_ref_count(delivery.conversation, delivery.position);
        let mut uses: BodyRefCount = store::get(self.table, &key)?.unwrap_or_default();
        if uses.entries == 0 {
            let body = Key::body(delivery.conversation, delivery.position);
            store::put_raw(self.table, &body, &delivery.body)?;
        }
        uses.entries += 1;
        store::put(self.table, &key, &uses)?;
        delivery.body.clear();
        Ok(())
    }

    /// Releases a removed entry's reference to its body, and deletes the body if that was the last one.
    pub(super) fn release_body(&mut self, entry: &SubscribeEvent) -> Result<(), ChatError> {
        let delivery = match &entry.event {
            Some(Event::Delivery(delivery)) if delivery.body.is_empty() => delivery,
            _ => return Ok(()),
        };
        let key = Key::body_ref_count(delivery.conversation, delivery.position);
        let Some(mut uses) = store::get::<BodyRefCount>(self.table, &key)? else {
            return Ok(());
        };
        uses.entries -= 1;
        if uses.entries > 0 {
            return store::put(self.table, &key, &uses);
        }
        store::remove(self.table, &key)?;
        self.trim(&Key::body(delivery.conversation, delivery.position))
    }

    /// Returns whether an injected bug might give members different bodies.
    const fn may_alter_bodies(&self) -> bool {
        !self.bugs.is_empty()
    }
}
