//! Queries for a user's conversations, contacts and groups.

use firedrill_proto::chat::v1::{
    AuditResponse, Contact, HistoryRequest, HistoryResponse, Member as MemberAnswer, OpenResponse, PinList, Story,
    Thread as ThreadAnswer,
};

use super::{
    Machine,
    apply::granted,
    error::ChatError,
    ids,
    keys::{Key, u64_at},
    query::state,
    records::{Account, ContactRecord, Conversation, Device, FileManifest, Member, Present, Sender, Thread},
    refused::Refused,
    slots, store,
    validate::QUERY_ITEMS_MAX,
};

/// Maximum bytes of records in one response.
const LIST_BYTES_MAX: usize = 1 << 20;

/// Conversations per page.
const THREADS_PAGE: usize = 200;

/// A query result. The outer error is a state machine failure; the inner one is a rejection.
type QueryResult<T> = Result<Result<T, Refused>, ChatError>;

impl Machine {
    /// Returns the page of a user's conversations that follows the id `after`, as applied on this replica. The caller
    /// determines whether that is up to date.
    ///
    /// # Errors
    /// Outer: the database fails or is corrupt. Inner: the session is not the device's.
    pub fn threads(&self, user: u64, device: u32, session: u64, after: u64) -> QueryResult<OpenResponse> {
        granted!(self.check_session(user, device, session)?);
        let table = self.read()?;
        let range = Key::thread(user, after.saturating_add(u64::from(after > 0)))..=Key::thread(user, u64::MAX);
        let found = store::scan::<Thread>(table, &range, THREADS_PAGE, LIST_BYTES_MAX)?;
        let account: Account = store::get(table, &Key::account(user))?.unwrap_or_default();
        let record: Device = store::get(table, &Key::device(user, device))?.unwrap_or_default();
        let hidden = self.hidden_from(&record);
        let threads = found.into_iter().map(|(key, mut thread)| {
            thread.last_position = thread.last_position.saturating_sub(hidden);
            thread_response(&key, thread)
        });
        let threads: Vec<ThreadAnswer> = threads.collect();
        let current_state = state(&record, &account, self.meta.generation);
        Ok(Ok(OpenResponse {
            next: match threads.last() {
                Some(last) if threads.len() == THREADS_PAGE => last.conversation,
                _ => 0,
            },
            threads,
            current: false,
            as_of_ms: self.meta.time_ms,
            last_sequence: current_state.last_sequence,
            incarnation: current_state.incarnation,
        }))
    }

    /// Returns the page of a user's contacts that follows the phone number `after`.
    ///
    /// # Errors
    /// Outer: the database fails or is corrupt. Inner: the session is not the device's.
    pub fn contacts(&self, user: u64, device: u32, session: u64, after: &str) -> QueryResult<Vec<Contact>> {
        granted!(self.check_session(user, device, session)?);
        let found = store::scan::<ContactRecord>(
            self.read()?,
            &Key::contacts(user, after),
            QUERY_ITEMS_MAX,
            LIST_BYTES_MAX,
        )?;
        let contacts = found.into_iter().map(|(key, record)| Contact {
            phone: Key::phone_of_contact(&key).to_owned(),
            user: record.user,
            imported: record.imported,
            matched: record.matched,
        });
        Ok(Ok(contacts.filter(|contact| contact.phone != after).collect()))
    }

    /// Returns the messages of a conversation that the caller may see. A group member sees only those since it joined.
    /// Anonymous callers are rejected; operators use [`Machine::audit`].
    ///
    /// # Errors
    /// Outer: the database fails or is corrupt. Inner: the caller is not a member, or its session is not valid here.
    pub fn history_of(&self, request: &HistoryRequest, limit: usize) -> QueryResult<HistoryResponse> {
        let id = request.conversation;
        granted!(self.owns(id)?);
        let table = self.read()?;
        let record: Conversation = store::get(table, &Key::conversation(id))?.unwrap_or_default();
        let caller = request.caller.unwrap_or_default();
        let user = caller.user;
        if user == 0 {
            return Ok(Err(Refused::NotMember { conversation: id, user }));
        }
        granted!(self.check_session_here(user, caller.device, caller.session)?);
        let not_member = Refused::NotMember { conversation: id, user };
        let mut after = request.after;
        if record.group {
            let Some(member) = store::get::<Member>(table, &Key::member(id, user))? else {
                return Ok(Err(not_member));
            };
            if !self.shows_all_history() {
                after = after.max(member.joined.saturating_sub(1));
            }
        } else if record.last_position > 0 && ![record.low, record.high].contains(&user) {
            return Ok(Err(not_member));
        }
        Ok(Ok(self.history(id, after, limit)?))
    }

    /// Returns a user's pinned chats.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn pins(&self, user: u64) -> Result<PinList, ChatError> {
        Ok(store::get(self.read()?, &Key::pins(user))?.unwrap_or_default())
    }

    /// Returns a user's stories, including any whose deletion is due.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn stories(&self, user: u64) -> Result<Vec<Story>, ChatError> {
        let found = store::scan(self.read()?, &Key::stories(user), usize::MAX, usize::MAX)?;
        Ok(found.into_iter().map(|it| it.1).collect())
    }

    /// Returns whether the shard has ever held something that expires.
    #[must_use]
    pub const fn has_expiries(&self) -> bool {
        self.meta.has_expiries
    }

    /// Returns whether something is to be deleted at the Unix time `now_ms`.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn is_expiry_due(&self, now_ms: u64) -> Result<bool, ChatError> {
        Ok(!store::scan::<Present>(self.read()?, &Key::expiries_until(now_ms), 1, usize::MAX)?.is_empty())
    }

    /// Returns how many files were created, and how many deleted.
    #[must_use]
    pub const fn file_counts(&self) -> (u64, u64) {
        (self.meta.files_created, self.meta.files_deleted)
    }

    /// Returns the manifests of all files.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn files(&self) -> Result<Vec<FileManifest>, ChatError> {
        let all = Key::file(0, 0)..=Key::file(u64::MAX, u64::MAX);
        Ok(store::scan(self.read()?, &all, usize::MAX, usize::MAX)?
            .into_iter()
            .map(|it| it.1)
            .collect())
    }

    fn shows_all_history(&self) -> bool {
        self.bugs.has(super::InjectedBug::LeakHistory)
    }

    /// Returns how many trailing positions the injected bug `shrink-history` hides from a device; normally 0.
    fn hidden_from(&self, device: &Device) -> u64 {
        let shrinks = self.bugs.has(super::InjectedBug::ShrinkHistory) && !device.old_nonces.is_empty();
        if shrinks { 3 } else { 0 }
    }

    /// Checks that a session, which another shard may have opened, may query this shard.
    ///
    /// # Errors
    /// Outer: the database fails or is corrupt. Inner: the caller is anonymous or the session has ended.
    pub fn authorize_query(&self, user: u64, device: u32, session: u64) -> QueryResult<()> {
        if user == 0 {
            return Ok(Err(Refused::NoSuchDevice { user, device }));
        }
        self.check_session_here(user, device, session)
    }

    /// Checks that a session is valid on this shard. The account's shard knows the current session; other shards know
    /// only the sessions they have seen.
    fn check_session_here(&self, user: u64, device: u32, session: u64) -> QueryResult<()> {
        if ids::owner(user, self.meta.shards) == self.meta.shard {
            return Ok(self.check_session(user, device, session)?.map(drop));
        }
        let sender: Sender = store::get(self.read()?, &Key::sender(user, device))?.unwrap_or_default();
        let opened_elsewhere = ids::session_shard(session) != ids::owner(user, self.meta.shards);
        if opened_elsewhere || session < sender.session || self.is_fenced(session)? {
            return Ok(Err(Refused::SessionEnded { session }));
        }
        Ok(Ok(()))
    }

    /// Checks that this shard owns a conversation. Its data on any other conversation is missing or stale.
    ///
    /// # Errors
    /// Outer: the database fails or is corrupt. Inner: another shard owns it.
    pub fn owns(&self, conversation: u64) -> QueryResult<()> {
        if self.bugs.has(super::InjectedBug::SplitTwoOwners)
            && ids::owner(conversation, self.meta.shards) == self.meta.shard
        {
            return Ok(Ok(()));
        }
        slots::owns(self.read()?, &self.meta, conversation)
    }

    /// Returns a conversation's messages after position `after` and its members, without access checks. For operators.
    ///
    /// # Errors
    /// Fails if the database fails or is corrupt.
    pub fn audit(&self, id: u64, after: u64, limit: usize) -> Result<AuditResponse, ChatError> {
        let history = self.history(id, after, limit)?;
        let found = store::scan::<Member>(self.read()?, &Key::members(id), usize::MAX, usize::MAX)?;
        let members = found.into_iter().map(|(key, member)| MemberAnswer {
            user: u64_at(&key, 9).unwrap_or_default(),
            joined: member.joined,
            delivered: member.delivered,
            read: member.read,
        });
        Ok(AuditResponse {
            messages: history.messages,
            last_position: history.last_position,
            members: members.collect(),
        })
    }
}

fn thread_response(key: &[u8], thread: Thread) -> ThreadAnswer {
    ThreadAnswer {
        conversation: u64_at(key, 9).unwrap_or_default(),
        group: thread.group,
        peer: thread.peer,
        last_position: thread.last_position,
        last_sender: thread.last_sender,
        last_ms: thread.last_ms,
        head: thread.head,
        unread: thread.unread,
        delivered: thread.delivered,
        read: thread.read,
        joined: thread.joined,
        left: thread.left,
    }
}
