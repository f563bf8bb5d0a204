//! Accounts, devices and sessions, on the shard that owns the account.

use firedrill_proto::chat::v1::{
    AcknowledgeCommand, OpenSessionCommand, OpenSessionResponse, SignUpCommand, SignUpResponse,
};

use super::{Applier, Step, granted};
use crate::chat::{
    ids,
    keys::Key,
    records::{Account, Device, Mark},
    refused::Refused,
    reply::Reply,
    store, validate,
};

/// How far a restore advances the id counters: more than the sessions a shard can have opened since its last backup.
const IDS_PER_GENERATION: u64 = 1 << 22;

/// How many replaced sessions' nonces a device remembers.
const OLD_NONCES_MAX: usize = 4;

impl Applier<'_> {
    /// Creates the account for a phone number, idempotently. If verification is on, the code is checked first, so a
    /// caller without it cannot learn whether the account exists.
    pub(super) fn sign_up(&mut self, command: &SignUpCommand) -> Step<Reply> {
        let phone = granted!(validate::sign_up(&command.phone, self.meta.shard, self.meta.shards));
        if command.verified {
            granted!(self.check_code(&phone, &command.code, command.monotonic_ms)?);
        }
        let by_phone = Key::account_by_phone(&phone);
        let known: Option<Mark> = store::get(self.table, &by_phone)?;
        let known = known.filter(|_| !self.bugs.has(crate::chat::InjectedBug::DuplicateAccount));
        if let Some(Mark { through: user }) = known {
            return Ok(Ok(Reply::SignedUp(SignUpResponse {
                user,
                created: false,
                credential: 0,
            })));
        }
        self.meta.accounts += 1;
        let user = ids::user_id(ids::phone_bucket(&phone), self.meta.accounts + self.meta.counters_base);
        let mut account = Account {
            phone,
            created_ms: self.meta.time_ms,
            ..Account::default()
        };
        store::put(self.table, &by_phone, &Mark { through: user })?;
        self.match_earlier_importers(user, &mut account)?;
        store::put(self.table, &Key::account(user), &account)?;
        Ok(Ok(Reply::SignedUp(SignUpResponse {
            user,
            created: true,
            credential: 0,
        })))
    }

    /// Registers the device if it is new and opens a session. The same nonce returns the same session; a new nonce
    /// replaces the previous session.
    pub(super) fn open_session(&mut self, command: &OpenSessionCommand) -> Step<Reply> {
        let &OpenSessionCommand {
            user,
            device,
            client_nonce,
        } = command;
        granted!(validate::open_session(user, device, self.meta.shard, self.meta.shards));
        let account_key = Key::account(user);
        let Some(mut account) = store::get::<Account>(self.table, &account_key)? else {
            return Ok(Err(Refused::NoSuchUser { user }));
        };
        let key = Key::device(user, device);
        let mut record = match store::get::<Device>(self.table, &key)? {
            None => {
                self.applied.freed_capacity = true;
                let fresh = self.register(user, device, &mut account);
                store::put(self.table, &account_key, &account)?;
                fresh
            }
            Some(record) => record,
        };
        let ended = record.session != 0 && self.is_fenced(record.session)?;
        if record.session == 0 || record.nonce != client_nonce || ended {
            if record.old_nonces.contains(&client_nonce) {
                // A delayed retry. Accepting it would end the newer session.
                return Ok(Err(Refused::SessionEnded {
                    session: record.session,
                }));
            }
            self.replace_session(&mut record, client_nonce, ended);
        }
        store::put(self.table, &key, &record)?;
        Ok(Ok(Reply::Opened(OpenSessionResponse {
            session: record.session,
            acknowledged: record.acknowledged,
            last_sequence: account.last_entry - record.base,
            incarnation: record.incarnation.wrapping_add(self.meta.generation),
        })))
    }

    /// Sets the generation chosen by the first leader after a restore. This distinguishes stream positions before and
    /// after the restore, and avoids reusing ids issued after the backup was taken.
    pub(super) fn begin_generation(&mut self, generation: u64) {
        if self.meta.awaits_generation {
            self.meta.awaits_generation = false;
            self.meta.generation = generation;
            self.meta.counters_base += IDS_PER_GENERATION;
        }
    }

    fn replace_session(&mut self, record: &mut Device, client_nonce: u64, fenced: bool) {
        if record.session != 0 {
            if !fenced {
                self.applied.ended_sessions.insert(record.session);
            }
            if record.nonce != client_nonce {
                record.old_nonces.push(record.nonce);
            }
            if record.old_nonces.len() > OLD_NONCES_MAX {
                record.old_nonces.remove(0);
            }
        }
        self.meta.sessions += 1;
        record.session = ids::session_id(self.meta.shard, self.meta.sessions + self.meta.counters_base);
        record.nonce = client_nonce;
    }

    /// Advances a device's cursor, never beyond its last assigned sequence number, and trims the acknowledged entries,
    /// up to the per-command limit.
    pub(super) fn acknowledge(&mut self, command: &AcknowledgeCommand) -> Step<Reply> {
        let &AcknowledgeCommand {
            user,
            device,
            session,
            sequence,
        } = command;
        granted!(validate::own_device(user, device, self.meta.shard, self.meta.shards));
        let key = Key::device(user, device);
        let mut record = granted!(self.check_session(user, device, session)?);
        let limit = record.acknowledged.saturating_add(validate::ACKNOWLEDGED_MAX);
        let account_key = Key::account(user);
        let Some(mut account) = store::get::<Account>(self.table, &account_key)? else {
            return Err(store::corrupt(
                account_key.bytes(),
                "the account is missing but has a device",
            ));
        };
        let target = sequence.min(account.last_entry - record.base).min(limit);
        if target > record.acknowledged {
            self.meta.delivery_backlog -= target - record.acknowledged;
            record.acknowledged = target;
            self.applied.freed_capacity = true;
            store::put(self.table, &key, &record)?;
            self.trim_log(user, &mut account)?;
            store::put(self.table, &account_key, &account)?;
        }
        Ok(Ok(Reply::Acknowledged {
            acknowledged: record.acknowledged,
        }))
    }
}
