//! Reasons for rejecting a command. A rejected command definitely had no effect. The exception is
//! [`Refused::ClientIdExpired`]: this attempt changed nothing, but an earlier one may have succeeded.

/// Why a command was rejected, with the values that a caller needs. Deterministic: all replicas reject identically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The account does not exist on the shard that would own it.
    #[error("no account {user}: sign up first")]
    NoSuchUser {
        /// The requested user.
        user: u64,
    },
    /// The device was never registered.
    #[error("device {device} of account {user} is not registered: open a session first")]
    NoSuchDevice {
        /// The account.
        user: u64,
        /// The requested device.
        device: u32,
    },
    /// The session was fenced, replaced by a newer one, or never opened.
    #[error("{}", ended(*session))]
    SessionEnded {
        /// The requested session.
        session: u64,
    },
    /// A limit of the shard was reached; retry later.
    #[error("{what} is full (limit {max}): retry later")]
    Full {
        /// What is full.
        what: &'static str,
        /// The limit.
        max: u64,
    },
    /// The client id was used before, for another message.
    #[error("client id {client_id} was used for a different message: choose a new one")]
    ClientIdReused {
        /// The client id.
        client_id: u64,
    },
    /// The client id is not above the device's highest expired id, so whether it was used is unknown. The message may
    /// have been stored long ago.
    #[error(
        "client id {client_id} has expired (ids up to {floor} are no longer tracked): look for the message in \
         the history, and use higher ids for new ones"
    )]
    ClientIdExpired {
        /// The client id.
        client_id: u64,
        /// The device's highest expired id.
        floor: u64,
    },
    /// There is no such group, or the user has no such conversation.
    #[error("no conversation {conversation}")]
    NoSuchConversation {
        /// The requested conversation.
        conversation: u64,
    },
    /// The user is not a member of the conversation, or lacks permission for this action.
    #[error("user {user} may not do this in conversation {conversation}")]
    NotMember {
        /// The conversation.
        conversation: u64,
        /// The user; 0 if none was given.
        user: u64,
    },
    /// The group would exceed the member limit. Nothing was changed.
    #[error("group {conversation} would have more than {max} members")]
    GroupFull {
        /// The group.
        conversation: u64,
        /// The limit.
        max: u64,
    },
    /// The file exceeds the size limit.
    #[error(
        "a file of {bytes} bytes is too large: split it into files of at most {} bytes",
        super::validate::FILE_BYTES_MAX
    )]
    FileTooLarge {
        /// Its size.
        bytes: u64,
    },
    /// The verification code is wrong or expired, or there were too many wrong attempts.
    #[error("wrong code: request a new one")]
    WrongCode,
    /// Not a phone number.
    #[error("not a phone number: expected 5 to 20 digits")]
    PhoneInvalid,
    /// Devices are numbered from 1 to [`DEVICES_MAX`](super::validate::DEVICES_MAX).
    #[error("device {device} is out of range: devices are 1 to 10")]
    DeviceInvalid {
        /// The requested device.
        device: u32,
    },
    /// The body is over [`BODY_BYTES_MAX`](super::validate::BODY_BYTES_MAX).
    #[error("a body of {bytes} bytes is too large: at most {max}")]
    BodyTooLarge {
        /// Its size.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// Sender and recipient are the same account.
    #[error("account {user} cannot send to itself")]
    SelfSend {
        /// The account.
        user: u64,
    },
    /// More items than one command may carry.
    #[error("{count} {what} in one command: at most {max}")]
    TooMany {
        /// The kind of item.
        what: &'static str,
        /// The number of items.
        count: u64,
        /// The limit.
        max: u64,
    },
    /// This shard does not own the command's subject: the caller's routes are stale.
    #[error("this belongs to shard {owner}: refresh the routes")]
    Misrouted {
        /// The shard that owns it.
        owner: u32,
    },
    /// The conversation is being, or has been, handed off to another shard. A retry shortly afterwards will reach a
    /// shard that serves it.
    #[error("conversation {conversation} is moving to shard {to_shard}: retry shortly")]
    Moving {
        /// The conversation.
        conversation: u64,
        /// The destination shard.
        to_shard: u32,
    },
    /// The whole cluster is being moved to another cluster.
    #[error("the cluster is being moved to another one: retry shortly")]
    Retired,
    /// The conversation id belongs to another pair of users because of a hash collision.
    #[error("conversation {conversation} belongs to another pair of accounts")]
    ConversationIdCollision {
        /// The id.
        conversation: u64,
    },
    /// The command contradicts the shard's state or is unknown to this version.
    #[error("malformed command: {what}")]
    Malformed {
        /// What is wrong with it.
        what: &'static str,
    },
}

fn ended(session: u64) -> String {
    match session {
        NO_SESSION => "this session was never issued to this device: open a new one".to_owned(),
        session => format!("session {session} has ended: open a new one"),
    }
}

/// A session id that is never issued. Used by clients that have no session.
pub const NO_SESSION: u64 = u64::MAX;
