//! Read-only queries of the applied state. Linearizability (ReadIndex) is the caller's responsibility.

use firedrill_proto::chat::v1::{
    Delivery, HistoryResponse, OutboxItem, StoredMessage, SubscribeEvent, subscribe_event::Event,
};

use super::{
    Machine,
    error::ChatError,
    keys::{Key, u32_at, u64_at},
    records::{Account, Conversation, Device, Mark, OutboxHead, StoredBody},
    refused::Refused,
    store,
    validate::{DEVICES_MAX, QUERY_ITEMS_MAX},
};

/// Maximum bytes of records per query. At least one record is returned regardless of its size.
const QUERY_BYTES_MAX: usize = 1 << 20;

/// A device's session and stream position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceState {
    /// Its current session; it may have been fenced, see [`Machine::check_session`].
    pub session: u64,
    /// The last sequence number that the device acknowledged. Earlier entries are no longer available.
    pub acknowledged: u64,
    /// The last sequence assigned.
    pub last_sequence: u64,
    /// The incarnation of these sequences.
    pub incarnation: u64,
}

/// The state of the outbox to one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxState {
    /// The destination shard.
    pub to_shard: u32,
    /// The last sequence assigned.
    pub last_sequence: u64,
    /// Items up to this sequence number were accepted and removed.
    pub trimmed_through: u64,
}

/// A shard's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Accounts.
    pub accounts: u64,
    /// Messages in the conversations that this shard owns.
    pub messages: u64,
    /// Outbox items that their destination has not accepted.
    pub outbox_backlog: u64,
    /// Deliveries that devices have not acknowledged.
    pub delivery_backlog: u64,
    /// Entries kept for accounts that have no device yet.
    pub pending: u64,
    /// Total items addressed to accounts that do not exist.
    pub dead_letters: u64,
    /// Total entries delivered to devices.
    pub delivered: u64,
    /// Log time, milliseconds.
    pub time_ms: u64,
}

impl Machine {
    /// Returns the shard's counters without reading the database.
    #[must_use]
    pub const fn counts(&self) -> Counts {
        Counts {
            accounts: self.meta.accounts,
            messages: self.meta.messages,
            outbox_backlog: self.meta.outbox_backlog,
            delivery_backlog: self.meta.delivery_backlog,
            pending: self.meta.pending,
            dead_letters: self.meta.dead_letters,
            delivered: self.meta.delivered,
            time_ms: self.meta.time_ms,
        }
    }

    /// Returns the messages of `conversation` after position `after`, up to `limit` and 1 MiB. An unknown conversation
    /// is empty.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn history(&self, conversation: u64, after: u64, limit: usize) -> Result<HistoryResponse, ChatError> {
        let table = self.read()?;
        let record: Conversation = store::get(table, &Key::conversation(conversation))?.unwrap_or_default();
        let range =
            Key::message(conversation, after.saturating_add(1))..=Key::message(conversation, record.last_position);
        let found = store::scan::<StoredBody>(table, &range, limit.min(QUERY_ITEMS_MAX), QUERY_BYTES_MAX)?;
        let messages = found
            .into_iter()
            .map(|(key, it)| StoredMessage {
                position: u64_at(&key, 9).unwrap_or_default(),
                sender: it.sender,
                sender_device: it.device,
                client_id: it.client_id,
                recipient: it.recipient,
                body: it.body,
                change: it.change,
                expires_ms: it.expires_ms,
            })
            .collect();
        Ok(HistoryResponse {
            messages,
            last_position: record.last_position,
        })
    }

    /// Returns a device's pending entries after sequence number `after`, with their sequence numbers, up to `limit` and
    /// 1 MiB. Acknowledged entries are skipped.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn entries(&self, user: u64, device: u32, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, ChatError> {
        let table = self.read()?;
        let Some(record) = store::get::<Device>(table, &Key::device(user, device))? else {
            return Ok(Vec::new());
        };
        let after = after.max(record.acknowledged);
        let first = record.base.saturating_add(after).saturating_add(1);
        let range = Key::entry(user, first)..=Key::entry(user, u64::MAX);
        let found = store::scan::<SubscribeEvent>(table, &range, limit.min(QUERY_ITEMS_MAX), QUERY_BYTES_MAX)?;
        let (mut entries, mut bytes) = (Vec::with_capacity(found.len()), 0);
        for (key, entry) in found {
            let (Some(number), Some(mut event)) = (u64_at(&key, 9), entry.event) else {
                let reason = "unknown entry kind";
                return Err(store::corrupt(&key, reason));
            };
            if let Event::Delivery(delivery) = &mut event
                && delivery.body.is_empty()
                && let Some(body) = store::raw(table, &Key::body(delivery.conversation, delivery.position))?
            {
                bytes += body.len();
                if bytes > QUERY_BYTES_MAX && !entries.is_empty() {
                    break;
                }
                delivery.body = body.into();
            }
            entries.push((number - record.base, with_sequence(event, number - record.base)));
        }
        Ok(entries)
    }

    /// Returns only the messages among [`Machine::entries`].
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn deliveries(&self, user: u64, device: u32, after: u64, limit: usize) -> Result<Vec<Delivery>, ChatError> {
        let entries = self.entries(user, device, after, limit)?.into_iter();
        Ok(entries
            .filter_map(|(_, event)| match event {
                Event::Delivery(delivery) => Some(delivery),
                Event::Position(_) | Event::Notice(_) => None,
            })
            .collect())
    }

    /// Returns an account's devices in number order, or `None` if the account does not exist.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn devices(&self, user: u64) -> Result<Option<Vec<(u32, DeviceState)>>, ChatError> {
        let table = self.read()?;
        let Some(account) = store::get::<Account>(table, &Key::account(user))? else {
            return Ok(None);
        };
        let found = store::scan::<Device>(table, &Key::devices(user), DEVICES_MAX as usize, usize::MAX)?;
        let devices = found.into_iter().filter_map(|(key, record)| {
            let number = u32_at(&key, 9)?;
            Some((number, state(&record, &account, self.meta.generation)))
        });
        Ok(Some(devices.collect()))
    }

    /// Returns a device's state, or `None` if it was never registered.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn device_state(&self, user: u64, device: u32) -> Result<Option<DeviceState>, ChatError> {
        let table = self.read()?;
        let record: Option<Device> = store::get(table, &Key::device(user, device))?;
        let account: Account = store::get(table, &Key::account(user))?.unwrap_or_default();
        Ok(record.map(|record| state(&record, &account, self.meta.generation)))
    }

    /// Returns a device's state if `session` is its current session.
    ///
    /// # Errors
    /// Outer: the database fails or is corrupt. Inner: the device is unknown or the session has ended.
    pub fn check_session(
        &self,
        user: u64,
        device: u32,
        session: u64,
    ) -> Result<Result<DeviceState, Refused>, ChatError> {
        let table = self.read()?;
        let Some(record) = store::get::<Device>(table, &Key::device(user, device))? else {
            return Ok(Err(Refused::NoSuchDevice { user, device }));
        };
        if record.session != session || store::has(table, &Key::fenced(session))? {
            return Ok(Err(Refused::SessionEnded { session }));
        }
        let account: Account = store::get(table, &Key::account(user))?.unwrap_or_default();
        Ok(Ok(state(&record, &account, self.meta.generation)))
    }

    /// Returns whether `session` was fenced on this shard.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn is_fenced(&self, session: u64) -> Result<bool, ChatError> {
        store::has(self.read()?, &Key::fenced(session))
    }

    /// Returns the items for `to_shard` after sequence number `after`, up to `limit` and 1 MiB.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn outbox_pending(&self, to_shard: u32, after: u64, limit: usize) -> Result<Vec<OutboxItem>, ChatError> {
        let range = Key::outbox(to_shard, after.saturating_add(1))..=Key::outbox(to_shard, u64::MAX);
        self.values(&range, limit)
    }

    /// Returns every outbox that was ever used, in shard order.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn outbox_shards(&self) -> Result<Vec<OutboxState>, ChatError> {
        let shards = self.meta.shards as usize;
        let found = store::scan::<OutboxHead>(self.read()?, &Key::outbox_heads(), shards, usize::MAX)?;
        Ok(found
            .into_iter()
            .map(|(key, head)| OutboxState {
                to_shard: u32_at(&key, 1).unwrap_or_default(),
                last_sequence: head.last_sequence,
                trimmed_through: head.trimmed_through,
            })
            .collect())
    }

    /// Returns the sequence number of the last item posted to `to_shard`, or 0 if there was none.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn outbox_last(&self, to_shard: u32) -> Result<u64, ChatError> {
        let head: Option<OutboxHead> = store::get(self.read()?, &Key::outbox_head(to_shard))?;
        Ok(head.unwrap_or_default().last_sequence)
    }

    /// Returns the last posted and the last trimmed sequence number of the outbox to `to_shard`.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn outbox_positions(&self, to_shard: u32) -> Result<(u64, u64), ChatError> {
        let head: Option<OutboxHead> = store::get(self.read()?, &Key::outbox_head(to_shard))?;
        let head = head.unwrap_or_default();
        Ok((head.last_sequence, head.trimmed_through))
    }

    /// Returns the sequence number up to which the outbox of `from_shard` has been accepted.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn accepted_through(&self, from_shard: u32) -> Result<u64, ChatError> {
        let mark: Option<Mark> = store::get(self.read()?, &Key::inbox(from_shard))?;
        Ok(mark.unwrap_or_default().through)
    }

    fn values<M: prost::Message + Default>(
        &self,
        range: &std::ops::RangeInclusive<Key>,
        limit: usize,
    ) -> Result<Vec<M>, ChatError> {
        let found = store::scan(self.read()?, range, limit.min(QUERY_ITEMS_MAX), QUERY_BYTES_MAX)?;
        Ok(found.into_iter().map(|(_, value)| value).collect())
    }
}

pub(super) const fn state(record: &Device, account: &Account, generation: u64) -> DeviceState {
    DeviceState {
        session: record.session,
        acknowledged: record.acknowledged,
        last_sequence: account.last_entry.saturating_sub(record.base),
        incarnation: record.incarnation.wrapping_add(generation),
    }
}

/// Sets an entry's per-device sequence number.
fn with_sequence(mut event: Event, sequence: u64) -> Event {
    match &mut event {
        Event::Delivery(delivery) => delivery.sequence = sequence,
        Event::Notice(notice) => notice.sequence = sequence,
        Event::Position(_) => {}
    }
    event
}
