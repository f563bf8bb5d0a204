//! Command application, with one file per area of the state. Every step depends only on the state, the command and the
//! settings.

mod account;
mod body;
mod code;
mod contact;
mod delivery;
mod expiry;
mod file;
mod group;
mod key_directory;
mod log;
mod outbox;
mod profile;
mod receipt;
mod send;
mod slots;
mod thread;

use firedrill_proto::chat::v1::{Caller, Command, RetireCommand, command};

use super::{
    error::ChatError,
    keys::Key,
    records::{Meta, Present},
    refused::Refused,
    reply::{Applied, Committed, Outcome, Reply},
    settings::Settings,
    store,
    table::Table,
    validate,
};

/// In protocol version 1, the maximum that one command advances log time. This keeps one command from a node whose
/// clock is days ahead from expiring all client ids at once. A shard that was idle for longer catches up over its next
/// commands, and codes issued meanwhile expire. Since version 2 the leader only proposes plausible times
/// (`stamper.rs` in `chat-node`).
const TIME_STEP_MS_MAX: u64 = 10 * 60 * 1000;

/// A batch being applied: the open table, the updated counters and the effects so far.
pub(super) struct Applier<'a> {
    pub(super) table: &'a mut Table,
    pub(super) meta: Meta,
    pub(super) settings: Settings,
    pub(super) applied: Applied,
    pub(super) bugs: super::InjectedBugs,
}

/// The result of a step: success, a rejection (inner error, nothing changed) or a state machine failure (outer error).
pub(super) type Step<T> = Result<Result<T, Refused>, ChatError>;

/// Unwraps the inner result of a [`Step`], returning early on a rejection.
macro_rules! granted {
    ($step:expr) => {
        match $step {
            Ok(value) => value,
            Err(refused) => return Ok(Err(refused)),
        }
    };
}
pub(super) use granted;

impl Applier<'_> {
    /// Applies the entry that follows the last applied one.
    pub(super) fn entry(&mut self, entry: &Committed) -> Result<(), ChatError> {
        if let Some(command) = &entry.command {
            let reply = self.command(command)?;
            self.applied.outcomes.push(Outcome {
                index: entry.index,
                proposer: command.proposer,
                ticket: command.ticket,
                reply,
            });
        }
        self.meta.applied_index = entry.index;
        self.meta.applied_term = entry.term;
        Ok(())
    }

    /// Applies one command.
    fn command(&mut self, command: &Command) -> Result<Reply, ChatError> {
        if let Some(command::Command::Retire(it)) = &command.command {
            return Ok(self.retire(it).unwrap_or_else(Reply::Refused));
        }
        // A retired shard must not change at all, not even its log time, so that its copy stays complete.
        if self.meta.retired != 0 {
            return Ok(Reply::Refused(Refused::Retired));
        }
        self.advance_time(command.time_ms);
        self.release_overdue()?;
        let reply = match &command.command {
            Some(command::Command::SignUp(it)) => self.sign_up(it)?,
            Some(command::Command::IssueCode(it)) => self.issue_code(it)?,
            Some(command::Command::ChangeGroup(it)) => self.change_group(it)?,
            Some(command::Command::Receipt(it)) => self.receipt(it)?,
            Some(command::Command::ImportContacts(it)) => self.import_contacts(it)?,
            Some(command::Command::OpenSession(it)) => self.open_session(it)?,
            Some(command::Command::Send(it)) => self.send(it)?,
            Some(command::Command::Acknowledge(it)) => self.acknowledge(it)?,
            Some(command::Command::AcceptOutbox(it)) => self.accept_outbox(it)?,
            Some(command::Command::TrimOutbox(it)) => self.trim_outbox(it.to_shard, it.through)?,
            Some(command::Command::TrimOutboxes(it)) => self.trim_outboxes(&it.outboxes)?,
            Some(command::Command::SetVersion(it)) => {
                self.meta.version = self.meta.version.max(it.version);
                Ok(Reply::VersionSet(self.meta.version))
            }
            Some(command::Command::BeginGeneration(it)) => {
                self.begin_generation(it.generation);
                Ok(Reply::GenerationStarted)
            }
            Some(command::Command::CompareCopy(_)) => Ok(Reply::CompareMarked),
            Some(command::Command::Slots(it)) => self.slot_command(it, command.time_ms)?,
            Some(command::Command::Fence(it)) => self.fence(&it.sessions)?,
            Some(command::Command::Expire(it)) => self.expire(*it)?,
            Some(command::Command::PostStory(it)) => self.post_story(it)?,
            Some(command::Command::SetPins(it)) => self.set_pins(it)?,
            Some(command::Command::PublishKeys(it)) => self.publish_keys(it)?,
            Some(command::Command::ClaimKey(it)) => self.claim_key(it)?,
            Some(command::Command::CreateFile(it)) => self.create_file(it)?,
            Some(command::Command::DeleteFile(it)) => self.delete_file(it)?,
            Some(command::Command::Retire(_)) | None => Err(Refused::Malformed {
                what: "the command is unknown to this version",
            }),
        };
        Ok(reply.unwrap_or_else(Reply::Refused))
    }

    /// Stops accepting commands because another cluster is taking over, or resumes if the move is aborted.
    fn retire(&mut self, command: &RetireCommand) -> Result<Reply, Refused> {
        if !self.is_v2() {
            return Err(Refused::Malformed {
                what: "a cluster move requires protocol version 2",
            });
        }
        // The copy lacks their chunks. Without this shard, the freeze times out and the move is aborted.
        if !command.keep_serving && self.meta.files_created > self.meta.files_deleted {
            return Err(Refused::Malformed {
                what: "a cluster move would leave the users' files behind",
            });
        }
        if command.keep_serving {
            self.meta.served_on = self.meta.served_on.max(command.operation);
        }
        // A proposer that missed the abort may send the retire command again.
        if command.operation > self.meta.served_on {
            self.meta.retired = command.operation;
        } else if self.meta.retired <= self.meta.served_on {
            self.meta.retired = 0;
        }
        Ok(Reply::Retired)
    }

    /// Returns whether the log has activated protocol version 2, which every replica of the shard then supports.
    pub(super) const fn is_v2(&self) -> bool {
        self.meta.version >= 2
    }

    /// Moves log time forward; the first command of a shard sets it.
    fn advance_time(&mut self, time_ms: u64) {
        let latest = match self.meta.time_ms {
            0 => u64::MAX,
            _ if self.is_v2() => u64::MAX,
            now => now.saturating_add(TIME_STEP_MS_MAX),
        };
        self.meta.time_ms = self.meta.time_ms.max(time_ms.min(latest));
    }

    /// Permanently ends sessions on this shard.
    fn fence(&mut self, sessions: &[u64]) -> Step<Reply> {
        granted!(validate::fence(sessions.len()));
        let mut ended = 0;
        for &session in sessions {
            if !store::has(self.table, &Key::fenced(session))? {
                self.put_tracked(&Key::fenced(session), &Present {})?;
                self.applied.ended_sessions.insert(session);
                ended += 1;
            }
        }
        Ok(Ok(Reply::Fenced { sessions: ended }))
    }

    /// Returns the caller if this shard holds its account and its session is current.
    fn account_holder(&self, caller: Option<Caller>) -> Step<Caller> {
        let it = caller.unwrap_or_default();
        granted!(validate::own_device(
            it.user,
            it.device,
            self.meta.shard,
            self.meta.shards
        ));
        Ok(self.check_session(it.user, it.device, it.session)?.map(|_| it))
    }

    fn is_fenced(&self, session: u64) -> Result<bool, ChatError> {
        store::has(self.table, &Key::fenced(session))
    }
}
