//! Inputs and outputs of the state machine.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{
    ChangeGroupResponse, ClaimKeyResponse, Command, CompareCopyCommand, ImportContactsResponse, OpenSessionResponse,
    PinList, PublishKeysResponse, RequestCodeResponse, SendResponse, SignUpResponse, SlotStage, UpdateReceiptResponse,
    command,
};
use prost::Message as _;

use super::{error::ChatError, refused::Refused};

/// One committed entry of the shard's log.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    /// Its index; entries are applied without gaps.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// `None` for entries without a chat command: a new leader's empty entry or a membership change.
    pub command: Option<Command>,
}

impl Committed {
    /// Creates an entry that only advances the applied index.
    #[must_use]
    pub const fn empty(index: u64, term: u64) -> Self {
        Self {
            index,
            term,
            command: None,
        }
    }

    /// If this entry requests a replica comparison, returns the command (operation and node) and its proposer.
    #[must_use]
    pub fn as_compare_copy(&self) -> Option<(CompareCopyCommand, u64)> {
        let command = self.command.as_ref()?;
        match &command.command {
            Some(command::Command::CompareCopy(it)) => Some((*it, command.proposer)),
            _ => None,
        }
    }

    /// Decodes a normal log entry. Empty `data` gives an empty entry.
    ///
    /// # Errors
    /// Fails if `data` is not a command, which means that this version did not write it.
    pub fn decode(index: u64, term: u64, data: &[u8]) -> Result<Self, ChatError> {
        if data.is_empty() {
            return Ok(Self::empty(index, term));
        }
        let command = Command::decode(data).map_err(|source| ChatError::Undecodable { index, source })?;
        Ok(Self {
            index,
            term,
            command: Some(command),
        })
    }
}

/// The result of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The entry's index.
    pub index: u64,
    /// The proposer named in the command.
    pub proposer: u64,
    /// The proposer's id for this proposal.
    pub ticket: u64,
    /// The reply.
    pub reply: Reply,
}

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Reply to a sign-up.
    SignedUp(SignUpResponse),
    /// Reply to issuing a verification code.
    CodeIssued(RequestCodeResponse),
    /// Reply to opening a session.
    Opened(OpenSessionResponse),
    /// Reply to a send.
    Sent(SendResponse),
    /// Reply to a group change.
    GroupChanged(ChangeGroupResponse),
    /// Reply to a receipt.
    Receipted(UpdateReceiptResponse),
    /// Reply to a contact import.
    Imported(ImportContactsResponse),
    /// The user's pinned chats.
    Pins(PinList),
    /// The result of publishing keys.
    KeysPublished(PublishKeysResponse),
    /// A key that has left the directory.
    KeyClaimed(ClaimKeyResponse),
    /// A command that returns nothing has succeeded.
    Done,
    /// Reply to an acknowledgement.
    Acknowledged {
        /// The device's new cursor.
        acknowledged: u64,
    },
    /// Reply to a batch from another shard's outbox.
    Accepted {
        /// The sending shard.
        from_shard: u32,
        /// Items up to this one are accepted. Less than was sent if there was a gap or a limit was reached.
        through: u64,
    },
    /// Reply to a command to stop accepting commands, or to resume.
    Retired,
    /// Reply to trimming an outbox.
    Trimmed {
        /// The outbox's destination shard.
        to_shard: u32,
        /// Items up to this one are removed.
        through: u64,
    },
    /// Reply to trimming several outboxes: the trim position by shard.
    TrimmedAll(BTreeMap<u32, u64>),
    /// Reply to a version change: the active version.
    VersionSet(u32),
    /// Reply to a slot handoff step: the current stage.
    Slots(SlotStage),
    /// Reply to starting a generation.
    GenerationStarted,
    /// Reply to a replica comparison marker, which changes nothing.
    CompareMarked,
    /// Reply to a fence.
    Fenced {
        /// The number of newly fenced sessions.
        sessions: u64,
    },
    /// The command was rejected and definitely had no effect.
    Refused(Refused),
}

/// The effects of a batch: the replies, and which waiters to wake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// One for each command, in the order of the log.
    pub outcomes: Vec<Outcome>,
    /// Users whose log grew.
    pub delivered: BTreeSet<u64>,
    /// Shards whose outbox grew.
    pub outboxes: BTreeSet<u32>,
    /// Sessions that ended: replaced by a newer one, or fenced.
    pub ended_sessions: BTreeSet<u64>,
    /// Devices, as user and device number, that lost unacknowledged entries.
    pub left_behind: BTreeSet<(u64, u32)>,
    /// Deliveries were removed, so previously rejected items may now fit.
    pub freed_capacity: bool,
}
