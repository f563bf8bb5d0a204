//! The answer to a call, and the reasons for refusing one.

use std::time::Duration;

/// Why a call failed. The variants match the list at the top of `messaging.proto`.
///
/// Every reason except [`Reason::Maybe`] guarantees that the call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Another node leads the shard, or there is no leader yet.
    NotLeader,
    /// The caller's shard map has a different epoch.
    StaleRoute,
    /// A queue, budget or rate limit is exhausted. `retry_after` gives the delay before a retry.
    Overloaded,
    /// The leader cannot reach a majority.
    NoQuorum,
    /// The session was fenced or replaced.
    SessionEnded,
    /// This session was never issued to the device.
    NoSuchSession,
    /// The account does not exist.
    NoSuchUser,
    /// The account has no such device.
    NoSuchDevice,
    /// The SMS provider that sends verification codes is down.
    VerificationDown,
    /// The sign-up code does not match the code that was sent.
    WrongCode,
    /// The stream cannot resume from this cursor. The client must resync.
    Resync,
    /// The conversation does not exist.
    NoSuchConversation,
    /// The file does not exist.
    NoSuchFile,
    /// Too few replicas can store the file, so it is being deleted.
    DiskFull,
    /// The caller is not a member of the conversation, or lacks permission for this action.
    NotMember,
    /// The group would exceed its size limit.
    GroupFull,
    /// The request violates a protocol limit. Retrying cannot help.
    Invalid,
    /// The caller and this node have no protocol version in common.
    UnsupportedVersion,
    /// This build of the node cannot execute the call, but another build can.
    BrokenBuild,
    /// The deadline passed before anything was proposed.
    Expired,
    /// The call was proposed and this node does not know the outcome. It may still take effect.
    Maybe,
}

impl Reason {
    /// All reasons.
    pub const ALL: [Self; 21] = [
        Self::NotLeader,
        Self::StaleRoute,
        Self::Overloaded,
        Self::NoQuorum,
        Self::SessionEnded,
        Self::NoSuchSession,
        Self::NoSuchUser,
        Self::NoSuchDevice,
        Self::VerificationDown,
        Self::WrongCode,
        Self::Resync,
        Self::NoSuchConversation,
        Self::NoSuchFile,
        Self::DiskFull,
        Self::NotMember,
        Self::GroupFull,
        Self::UnsupportedVersion,
        Self::BrokenBuild,
        Self::Invalid,
        Self::Expired,
        Self::Maybe,
    ];

    /// Returns the wire name (`ErrorInfo.reason`).
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotLeader => "NOT_LEADER",
            Self::StaleRoute => "STALE_ROUTE",
            Self::Overloaded => "OVERLOADED",
            Self::NoQuorum => "NO_QUORUM",
            Self::SessionEnded => "SESSION_ENDED",
            Self::NoSuchSession => "NO_SUCH_SESSION",
            Self::NoSuchUser => "NO_SUCH_USER",
            Self::NoSuchDevice => "NO_SUCH_DEVICE",
            Self::VerificationDown => "VERIFICATION_DOWN",
            Self::WrongCode => "WRONG_CODE",
            Self::Resync => "RESYNC",
            Self::NoSuchConversation => "NO_SUCH_CONVERSATION",
            Self::NoSuchFile => "NO_SUCH_FILE",
            Self::DiskFull => "DISK_FULL",
            Self::NotMember => "NOT_MEMBER",
            Self::GroupFull => "GROUP_FULL",
            Self::UnsupportedVersion => "UNSUPPORTED_VERSION",
            Self::BrokenBuild => "BROKEN_BUILD",
            Self::Invalid => "INVALID",
            Self::Expired => "EXPIRED",
            Self::Maybe => "MAYBE",
        }
    }

    /// Parses a wire name.
    #[must_use]
    pub fn from_wire(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }

    /// Returns whether the request is guaranteed to have no effect, now or later.
    #[must_use]
    pub const fn definitely_not_applied(self) -> bool {
        !matches!(self, Self::Maybe)
    }
}

/// A failed call, with the hints that the caller needs for a retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", .reason.as_str())]
pub struct Refusal {
    /// Why the call failed.
    pub reason: Reason,
    /// The target shard, if it was determined.
    pub shard: Option<u32>,
    /// The shard's leader, if this node knows it.
    pub leader: Option<u64>,
    /// This node's term for the shard, or 0 if it has none.
    pub term: u64,
    /// The epoch of this node's shard map.
    pub epoch: u64,
    /// How long to wait before retrying.
    pub retry_after: Option<Duration>,
    /// Human-readable description. Clients should act on the other fields.
    pub message: String,
}

impl Refusal {
    /// Creates a refusal without routing hints.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            shard: None,
            leader: None,
            term: 0,
            epoch: 0,
            retry_after: None,
            message: message.into(),
        }
    }

    /// Sets the delay after which the caller may retry.
    #[must_use]
    pub fn with_retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }
}

/// The result of a call to a node.
pub type Answer<T> = Result<T, Refusal>;

/// Retry delay for a busy shard.
pub(crate) const RETRY_BUSY: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_round_trip_and_only_maybe_is_indefinite() {
        for reason in Reason::ALL {
            assert_eq!(Reason::from_wire(reason.as_str()), Some(reason));
            assert_eq!(reason.definitely_not_applied(), reason != Reason::Maybe);
        }
        assert_eq!(Reason::from_wire("not_leader"), None);
    }
}
