//! Contact import and matching.
//!
//! An imported phone number is looked up on the shard that owns it. A match is sent back to the importer, and the
//! matched user learns who imported it. If the number has no account yet, that shard remembers the importer and reports
//! the match at sign-up.
//!
//! The address book is the source of truth. Devices are notified of changes only if the user's log has space, so
//! imports by others cannot fill a log. An address book holds up to [`CONTACTS_MAX`] users who imported its owner, in
//! addition to the owner's own imports.
//!
//! A contact record states whether it was imported, matched, or both. A match for a number that the user never imported
//! is ignored.

use std::collections::BTreeMap;

use firedrill_proto::chat::v1::{
    Contact, ContactMatch, ContactMatches, ContactProbe, ImportContactsCommand, ImportContactsResponse, OutboxItem,
    notice::What,
};

use super::{Applier, Step, delivery::AcceptResult, granted, thread::notice};
use crate::chat::{
    error::ChatError,
    ids,
    keys::{Key, u64_at},
    records::{Account, ContactRecord, Interest, Mark},
    refused::Refused,
    reply::Reply,
    store,
    validate::{self, CONTACTS_MAX, INTERESTED_MAX},
};

impl Applier<'_> {
    /// Adds numbers to a user's address book. Existing numbers are unchanged, but those without a known account are
    /// looked up again, because only [`INTERESTED_MAX`] importers are notified of a sign-up.
    pub(super) fn import_contacts(&mut self, command: &ImportContactsCommand) -> Step<Reply> {
        let user = command.user;
        granted!(validate::own_device(
            user,
            command.device,
            self.meta.shard,
            self.meta.shards
        ));
        let phones = granted!(validate::import(&command.phones));
        granted!(self.check_session(user, command.device, command.session)?);
        let account_key = Key::account(user);
        let Some(mut account) = store::get::<Account>(self.table, &account_key)? else {
            return Ok(Err(Refused::NoSuchUser { user }));
        };
        let mut probes: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        let mut fresh = Vec::new();
        for phone in phones {
            let known: Option<ContactRecord> = store::get(self.table, &Key::contact(user, &phone))?;
            let record = known.unwrap_or_default();
            let settled = record.imported && (record.user != 0 || !self.is_v2());
            if phone == account.phone || settled {
                continue;
            }
            let shard = ids::shard_of(ids::phone_bucket(&phone), self.meta.shards);
            probes.entry(shard).or_default().push(phone.clone());
            if !record.imported {
                account.found_by = account.found_by.saturating_sub(u64::from(record.matched));
                fresh.push((phone, record));
            }
        }
        account.contacts += fresh.len() as u64;
        if account.contacts > CONTACTS_MAX {
            return Ok(Err(Refused::Full {
                what: "the address book",
                max: CONTACTS_MAX,
            }));
        }
        granted!(self.check_outbox_capacity(probes.keys().copied(), self.settings.outbox_max)?);
        let added = fresh.len() as u64;
        for (phone, mut record) in fresh {
            record.imported = true;
            store::put(self.table, &Key::contact(user, &phone), &record)?;
        }
        for (shard, phones) in probes {
            let item = OutboxItem {
                sender: user,
                probe: Some(ContactProbe {
                    importer: user,
                    importer_phone: account.phone.clone(),
                    phones,
                }),
                ..OutboxItem::default()
            };
            self.post_one(shard, item)?;
        }
        store::put(self.table, &account_key, &account)?;
        Ok(Ok(Reply::Imported(ImportContactsResponse {
            added,
            total: account.contacts,
        })))
    }

    /// Looks up imported numbers on the shard that owns them.
    pub(super) fn accept_probe(&mut self, probe: &ContactProbe) -> Result<AcceptResult, ChatError> {
        let mut found = Vec::new();
        for phone in &probe.phones {
            let user: Option<Mark> = store::get(self.table, &Key::account_by_phone(phone))?;
            if let Some(Mark { through: user }) = user {
                let account: Account = store::get(self.table, &Key::account(user))?.unwrap_or_default();
                if self.full_log_blocks() && !self.log_has_space(&account) {
                    return Ok(AcceptResult::Blocked);
                }
                found.push((phone.clone(), user));
            }
        }
        let reply_shard = ids::owner(probe.importer, self.meta.shards);
        if !found.is_empty()
            && self
                .check_outbox_capacity([reply_shard], 2 * self.settings.outbox_max)?
                .is_err()
        {
            return Ok(AcceptResult::Blocked);
        }
        for phone in &probe.phones {
            self.remember_interest(phone, probe)?;
        }
        let matches = found.into_iter().map(|(phone, user)| {
            self.add_importer_as_contact(user, probe.importer, &probe.importer_phone)?;
            Ok(ContactMatch {
                owner: probe.importer,
                phone,
                user,
            })
        });
        let matches = matches.collect::<Result<Vec<_>, ChatError>>()?;
        self.post_matches(reply_shard, matches)?;
        Ok(AcceptResult::Accepted)
    }

    fn remember_interest(&mut self, phone: &str, probe: &ContactProbe) -> Result<(), ChatError> {
        let key = Key::interest(phone, probe.importer);
        if store::has(self.table, &key)? {
            return Ok(());
        }
        let count_key = Key::interested(phone);
        let Mark { through: count } = store::get(self.table, &count_key)?.unwrap_or_default();
        // Later importers find the account by importing again after it is created.
        if count < INTERESTED_MAX {
            let interest = Interest {
                phone: probe.importer_phone.clone(),
            };
            store::put(self.table, &key, &interest)?;
            store::put(self.table, &count_key, &Mark { through: count + 1 })?;
        }
        Ok(())
    }

    /// Adds `importer`, who imported `user`, to the contacts of `user`.
    fn add_importer_as_contact(&mut self, user: u64, importer: u64, importer_phone: &str) -> Result<(), ChatError> {
        let key = Key::contact(user, importer_phone);
        let mut record: ContactRecord = store::get(self.table, &key)?.unwrap_or_default();
        if record.matched {
            return Ok(());
        }
        let account_key = Key::account(user);
        let Some(mut account) = store::get::<Account>(self.table, &account_key)? else {
            return Ok(());
        };
        if !self.try_count_importer(&mut account, &record) {
            return Ok(());
        }
        record.matched = true;
        record.user = importer;
        store::put(self.table, &key, &record)?;
        self.notify_contact(user, &mut account, importer_phone, &record)?;
        store::put(self.table, &account_key, &account)
    }

    /// Counts a user who imported the account's owner, and returns `false` if the limit is reached. A contact that the
    /// owner imported too is not counted.
    const fn try_count_importer(&self, account: &mut Account, record: &ContactRecord) -> bool {
        if !self.is_v2() || record.imported {
            return true;
        }
        if account.found_by >= CONTACTS_MAX {
            return false;
        }
        account.found_by += 1;
        true
    }

    /// Notifies a user's devices of a contact if the log has space. The caller stores `account`.
    fn notify_contact(
        &mut self,
        user: u64,
        account: &mut Account,
        phone: &str,
        record: &ContactRecord,
    ) -> Result<(), ChatError> {
        if self.is_v2() && !self.log_has_space(account) {
            return Ok(());
        }
        let contact = Contact {
            phone: phone.to_owned(),
            user: record.user,
            imported: record.imported,
            matched: record.matched,
        };
        self.append(user, account, notice(What::Contact(contact)))
    }

    fn post_matches(&mut self, to_shard: u32, matches: Vec<ContactMatch>) -> Result<(), ChatError> {
        if matches.is_empty() {
            return Ok(());
        }
        let item = OutboxItem {
            matches: Some(ContactMatches { matches }),
            ..OutboxItem::default()
        };
        self.post_one(to_shard, item)
    }

    /// Matches a new account with the users who imported its number earlier.
    pub(super) fn match_earlier_importers(&mut self, user: u64, account: &mut Account) -> Result<(), ChatError> {
        let phone = account.phone.clone();
        let bound = usize::try_from(INTERESTED_MAX).unwrap_or(usize::MAX);
        let mut found: BTreeMap<u32, Vec<ContactMatch>> = BTreeMap::new();
        for (key, interest) in store::scan::<Interest>(self.table, &Key::all_interest(&phone), bound, usize::MAX)? {
            let at = key.len() - size_of::<u64>();
            let Some(importer) = u64_at(&key, at) else {
                return Err(store::corrupt(&key, "too short"));
            };
            let mut record: ContactRecord =
                store::get(self.table, &Key::contact(user, &interest.phone))?.unwrap_or_default();
            if record.matched || self.try_count_importer(account, &record) {
                (record.matched, record.user) = (true, importer);
                store::put(self.table, &Key::contact(user, &interest.phone), &record)?;
            }
            found
                .entry(ids::owner(importer, self.meta.shards))
                .or_default()
                .push(ContactMatch {
                    owner: importer,
                    phone: phone.clone(),
                    user,
                });
        }
        found
            .into_iter()
            .try_for_each(|(shard, matches)| self.post_matches(shard, matches))
    }

    /// Records matches on the importers' shard.
    pub(super) fn accept_matches(&mut self, matches: &[ContactMatch]) -> Result<AcceptResult, ChatError> {
        for it in matches {
            let account: Option<Account> = store::get(self.table, &Key::account(it.owner))?;
            if self.full_log_blocks() && account.is_some_and(|account| !self.log_has_space(&account)) {
                return Ok(AcceptResult::Blocked);
            }
        }
        for it in matches {
            let key = Key::contact(it.owner, &it.phone);
            let Some(mut record) = store::get::<ContactRecord>(self.table, &key)? else {
                continue;
            };
            if record.imported && record.user != it.user {
                record.user = it.user;
                store::put(self.table, &key, &record)?;
                let account_key = Key::account(it.owner);
                if let Some(mut account) = store::get::<Account>(self.table, &account_key)? {
                    self.notify_contact(it.owner, &mut account, &it.phone, &record)?;
                    store::put(self.table, &account_key, &account)?;
                }
            }
            self.inject_phantom_contact(it, &record)?;
        }
        Ok(AcceptResult::Accepted)
    }
}
