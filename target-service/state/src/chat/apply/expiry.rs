//! Deletes self-destructing messages and stories. The leader decides when, and the log makes that final.

use super::{Applier, Step};
use crate::chat::{
    error::ChatError,
    keys::{Key, Space, u64_at},
    records::{Present, StoredBody},
    reply::Reply,
    store,
};

/// Deletions per command.
const BATCH: usize = 256;
/// The pause before another attempt at a message whose slot is being handed off.
const HANDOFF_RETRY_MS: u64 = 50;

impl Applier<'_> {
    /// Has the record under `key` expire at `at_ms`, unless that is 0.
    pub(super) fn schedule_expiry(&mut self, key: &Key, at_ms: u64) -> Result<(), ChatError> {
        if at_ms == 0 {
            return Ok(());
        }
        self.meta.has_expiries = true;
        store::put(self.table, &Key::expiry(at_ms, key.bytes()), &Present {})
    }

    pub(super) fn expire(&mut self, now_ms: u64) -> Step<Reply> {
        for (entry, _) in store::scan::<Present>(self.table, &Key::expiries_until(now_ms), BATCH, usize::MAX)? {
            let key = Key::raw(entry.get(9..).unwrap_or_default().to_vec());
            store::remove(self.table, &Key::raw(entry))?;
            if key.bytes().first() == Some(&(Space::Story as u8)) {
                store::remove(self.table, &key)?;
            } else if let Some(mut message) =
                store::get::<StoredBody>(self.table, &key)?.filter(|it| !it.body.is_empty())
            {
                message.body.clear();
                match self.may_change(u64_at(key.bytes(), 1).unwrap_or_default())? {
                    Ok(()) => self.put_tracked(&key, &message)?,
                    Err(_) => self.schedule_expiry(&key, now_ms.saturating_add(HANDOFF_RETRY_MS))?,
                }
            }
        }
        Ok(Ok(Reply::Done))
    }
}
