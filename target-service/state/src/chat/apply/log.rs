//! A user's log, stored on the account's shard. Everything delivered to the user's devices is one entry in it.
//!
//! Each device numbers the entries from its registration, so its sequence starts at 1 and has no gaps. An entry is
//! removed once every device has acknowledged it.
//!
//! Since protocol version 2, a full log also evicts its oldest entries even if they are unacknowledged, so that a lost
//! phone cannot block its user or the user's groups. No message is lost, because conversations keep their history and
//! the affected device is told to refetch its state. In version 1 a full log blocks the outbox that feeds it.

use firedrill_proto::chat::v1::{SubscribeEvent, subscribe_event::Event};

use super::Applier;
use crate::chat::{
    error::ChatError,
    keys::{Key, u32_at},
    records::{Account, Device},
    store,
    validate::DEVICES_MAX,
};

/// Maximum entries evicted per append. The logs of a group's members fill up together, so one message can trigger
/// eviction in all of them, and that blocks the state machine.
const EVICT_MAX: u64 = 16;

impl Applier<'_> {
    /// Returns whether a full log blocks the incoming outbox.
    pub(super) const fn full_log_blocks(&self) -> bool {
        !self.is_v2()
    }

    /// Returns whether the log of `account` can take another entry without evicting any.
    pub(super) const fn log_has_space(&self, account: &Account) -> bool {
        account.last_entry - account.trimmed < self.log_max(account)
    }

    /// Returns the capacity of the log of `account`.
    const fn log_max(&self, account: &Account) -> u64 {
        let max = if account.devices == 0 {
            self.settings.pending_max
        } else {
            self.settings.stream_max
        };
        if max == 0 { 1 } else { max }
    }

    /// Appends to a user's log. The caller stores `account`.
    pub(crate) fn append(&mut self, user: u64, account: &mut Account, mut event: Event) -> Result<(), ChatError> {
        account.last_entry += 1;
        if let Event::Delivery(delivery) = &mut event {
            self.share_body(delivery)?;
        }
        let entry = SubscribeEvent { event: Some(event) };
        store::put(self.table, &Key::entry(user, account.last_entry), &entry)?;
        let devices = u64::from(account.devices.count_ones());
        self.meta.delivery_backlog += devices;
        self.meta.delivered += devices;
        self.meta.pending += u64::from(devices == 0);
        self.applied.delivered.insert(user);
        self.evict_overflow(user, account)
    }

    /// Registers a new device. An account's first device receives all retained entries, with evicted ones counted as
    /// acknowledged; later devices receive only new entries. The caller stores `account` and the device.
    pub(super) fn register(&mut self, user: u64, device: u32, account: &mut Account) -> Device {
        let mut fresh = Device {
            incarnation: FIRST_INCARNATION,
            ..Device::default()
        };
        if account.devices == 0 {
            let retained = account.last_entry - account.trimmed;
            self.meta.pending -= retained;
            self.meta.delivery_backlog += retained;
            self.meta.delivered += retained;
            fresh.acknowledged = account.trimmed;
            if retained > 0 {
                self.applied.delivered.insert(user);
            }
        } else {
            fresh.base = account.last_entry;
        }
        account.devices |= 1 << device;
        fresh
    }

    /// Evicts a quarter of an overfull log, but at most [`EVICT_MAX`] entries. The caller stores `account`.
    fn evict_overflow(&mut self, user: u64, account: &mut Account) -> Result<(), ChatError> {
        let (retained, max) = (account.last_entry - account.trimmed, self.log_max(account));
        if self.full_log_blocks() || retained <= max {
            return Ok(());
        }
        let through = account.trimmed + (retained - max + max / 4).min(EVICT_MAX);
        for (key, mut device) in self.devices(user)? {
            let missed = through.saturating_sub(device.base + device.acknowledged);
            if missed == 0 {
                continue;
            }
            let number = u32_at(&key, 9).ok_or_else(|| store::corrupt(&key, "too short"))?;
            device.acknowledged += missed;
            self.meta.delivery_backlog -= missed;
            store::put(self.table, &Key::device(user, number), &device)?;
            self.applied.left_behind.insert((user, number));
        }
        if account.devices == 0 {
            self.meta.pending -= through - account.trimmed;
        }
        self.remove_entries(user, account, through)
    }

    /// Removes the entries that every device has acknowledged.
    pub(super) fn trim_log(&mut self, user: u64, account: &mut Account) -> Result<(), ChatError> {
        let devices = self.devices(user)?;
        let cursors = devices.iter().map(|(_, device)| device.base + device.acknowledged);
        let through = cursors.min().unwrap_or(0);
        self.remove_entries(user, account, through)
    }

    fn devices(&self, user: u64) -> Result<Vec<(Vec<u8>, Device)>, ChatError> {
        store::scan(self.table, &Key::devices(user), DEVICES_MAX as usize, usize::MAX)
    }

    fn remove_entries(&mut self, user: u64, account: &mut Account, through: u64) -> Result<(), ChatError> {
        for number in account.trimmed + 1..=through {
            let key = Key::entry(user, number);
            let Some(entry) = store::take(self.table, &key)? else {
                return Err(store::corrupt(key.bytes(), MISSING));
            };
            self.release_body(&entry)?;
        }
        account.trimmed = account.trimmed.max(through);
        Ok(())
    }

    /// Removes a record that must exist.
    pub(super) fn trim(&mut self, key: &Key) -> Result<(), ChatError> {
        if store::remove(self.table, key)? {
            return Ok(());
        }
        Err(store::corrupt(key.bytes(), MISSING))
    }
}

const MISSING: &str = "missing from a contiguous sequence";

/// A log's incarnation until a restore changes it.
const FIRST_INCARNATION: u64 = 1;
