//! The waiters of pending proposals, and the conversion of state machine replies into responses.

use std::time::Duration;

use chat_state::chat::{NO_SESSION, Refused, Reply};
use firedrill_proto::chat::v1::{AcknowledgeResponse, Done, FenceResponse};

use crate::serving::{
    answer::{RETRY_BUSY, Reason, Refusal},
    api::ReplyTo,
};

/// Retry delay when a shard's state is full. It drains only as fast as devices acknowledge.
const RETRY_STATE_FULL: Duration = Duration::from_secs(1);

/// The party waiting for the outcome of a proposal.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// A caller, and the name of its call.
    Client(&'static str, ReplyTo),
    /// Internal: accepting another shard's outbox up to `through`.
    Accept { from_shard: u32, through: u64 },
    /// Internal: trimming one outbox.
    Trim { to_shard: u32 },
    /// Internal: trimming several outboxes.
    TrimAll { to_shards: Vec<u32> },
    /// Internal: upgrading the shard's protocol version.
    Version,
    /// Internal: starting a generation after a restore.
    Generation,
    /// Internal: advancing a slot handoff.
    Slots,
    /// Internal: comparing a new replica's state.
    Compare,
    /// Internal: freezing or resuming the shard for a cluster move.
    Retire,
    /// The deletion of what has expired.
    Expire,
    /// The caller was answered before the outcome was known (`ack-before-durable`).
    AlreadyAnswered,
}

impl Waiter {
    /// Returns the name used in traces.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Client(name, _) => name,
            Self::Accept { .. } => "accept_outbox",
            Self::Trim { .. } => "trim_outbox",
            Self::TrimAll { .. } => "trim_outboxes",
            Self::Version => "set_version",
            Self::Generation => "begin_generation",
            Self::Slots => "slots",
            Self::Compare => "compare_copy",
            Self::Retire => "retire",
            Self::Expire => "expire",
            Self::AlreadyAnswered => "nobody",
        }
    }

    /// Returns whether a client is waiting, rather than the node itself.
    pub(crate) const fn has_caller(&self) -> bool {
        matches!(self, Self::Client(..))
    }

    /// Returns whether the caller has gone away.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self, Self::Client(_, to) if to.is_closed())
    }

    pub(crate) fn refuse(self, refusal: Refusal) {
        if let Self::Client(_, to) = self {
            to.refuse(refusal);
        }
    }

    /// Sends the outcome to the client. `refusal` builds an error with the shard's routing hints.
    pub(crate) fn answer(self, reply: Reply, refusal: impl FnOnce(Reason, String) -> Refusal) {
        let Self::Client(_, to) = self else { return };
        match reply {
            Reply::CodeIssued(response) => to.send(Ok(response)),
            Reply::SignedUp(response) => to.send(Ok(response)),
            Reply::Opened(response) => to.send(Ok(response)),
            Reply::Sent(response) => to.send(Ok(response)),
            Reply::Receipted(response) => to.send(Ok(response)),
            Reply::Imported(response) => to.send(Ok(response)),
            Reply::GroupChanged(response) => to.send(Ok(response)),
            Reply::Acknowledged { acknowledged } => to.send(Ok(AcknowledgeResponse { acknowledged })),
            Reply::Pins(response) => to.send(Ok(response)),
            Reply::KeysPublished(response) => to.send(Ok(response)),
            Reply::KeyClaimed(response) => to.send(Ok(response)),
            Reply::Done => to.send(Ok(Done {})),
            Reply::Fenced { .. } => to.send(Ok(FenceResponse {})),
            Reply::Refused(refused) => {
                let mut refusal = refusal(reason_of(&refused), refused.to_string());
                if matches!(refused, Refused::Moving { .. } | Refused::Retired) {
                    refusal = refusal.with_retry_after(RETRY_BUSY);
                } else if refusal.reason == Reason::Overloaded {
                    refusal = refusal.with_retry_after(RETRY_STATE_FULL);
                }
                to.refuse(refusal);
            }
            reply => to.refuse(refusal(Reason::Maybe, format!("unexpected reply: {reply:?}"))),
        }
    }
}

/// Maps a state machine refusal to the reason reported to clients.
pub(crate) const fn reason_of(refused: &Refused) -> Reason {
    match refused {
        Refused::NoSuchUser { .. } => Reason::NoSuchUser,
        Refused::NoSuchDevice { .. } => Reason::NoSuchDevice,
        Refused::SessionEnded { session: NO_SESSION } => Reason::NoSuchSession,
        Refused::SessionEnded { .. } => Reason::SessionEnded,
        Refused::WrongCode => Reason::WrongCode,
        Refused::NoSuchConversation { .. } => Reason::NoSuchConversation,
        Refused::NotMember { .. } => Reason::NotMember,
        Refused::GroupFull { .. } => Reason::GroupFull,
        Refused::Full { .. } | Refused::Moving { .. } | Refused::Retired => Reason::Overloaded,
        Refused::Misrouted { .. } => Reason::StaleRoute,
        // This attempt had no effect, but an earlier one may have.
        Refused::ClientIdExpired { .. } => Reason::Maybe,
        Refused::ClientIdReused { .. }
        | Refused::PhoneInvalid
        | Refused::DeviceInvalid { .. }
        | Refused::BodyTooLarge { .. }
        | Refused::FileTooLarge { .. }
        | Refused::SelfSend { .. }
        | Refused::TooMany { .. }
        | Refused::ConversationIdCollision { .. }
        | Refused::Malformed { .. } => Reason::Invalid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_client_id_has_unknown_outcome() {
        let forgotten = Refused::ClientIdExpired { client_id: 3, floor: 9 };
        assert!(!reason_of(&forgotten).definitely_not_applied());
        assert!(reason_of(&Refused::ClientIdReused { client_id: 3 }).definitely_not_applied());
    }
}
