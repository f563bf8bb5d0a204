//! The waiters of pending proposals, and the conversion of state machine replies into responses.

use std::time::Duration;

use chat_state::chat::{NO_SESSION, Refused, Reply};
use firedrill_proto::chat::v1::{
    AcknowledgeResponse, ChangeGroupResponse, FenceResponse, ImportContactsResponse, OpenSessionResponse,
    RequestCodeResponse, SendResponse, SignUpResponse, UpdateReceiptResponse,
};

use crate::serving::answer::{RETRY_BUSY, Reason, Refusal, Reply as To};

/// Retry delay when a shard's state is full. It drains only as fast as devices acknowledge.
const RETRY_STATE_FULL: Duration = Duration::from_secs(1);

/// The party waiting for the outcome of a proposal.
#[derive(Debug)]
pub(crate) enum Waiter {
    RequestCode(To<RequestCodeResponse>),
    SignUp(To<SignUpResponse>),
    OpenSession(To<OpenSessionResponse>),
    Send(To<SendResponse>),
    UpdateReceipt(To<UpdateReceiptResponse>),
    ImportContacts(To<ImportContactsResponse>),
    ChangeGroup(To<ChangeGroupResponse>),
    Acknowledge(To<AcknowledgeResponse>),
    Fence(To<FenceResponse>),
    /// Internal: accepting another shard's outbox up to `through`.
    Accept {
        from_shard: u32,
        through: u64,
    },
    /// Internal: trimming one outbox.
    Trim {
        to_shard: u32,
    },
    /// Internal: trimming several outboxes.
    TrimAll {
        to_shards: Vec<u32>,
    },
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
    /// The caller was answered before the outcome was known (`ack-before-durable`).
    AlreadyAnswered,
}

impl Waiter {
    /// Returns the name used in traces.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::RequestCode(_) => "request_code",
            Self::SignUp(_) => "sign_up",
            Self::OpenSession(_) => "open_session",
            Self::Send(_) => "send",
            Self::UpdateReceipt(_) => "update_receipt",
            Self::ImportContacts(_) => "import_contacts",
            Self::ChangeGroup(_) => "change_group",
            Self::Acknowledge(_) => "acknowledge",
            Self::Fence(_) => "fence",
            Self::Accept { .. } => "accept_outbox",
            Self::Trim { .. } => "trim_outbox",
            Self::TrimAll { .. } => "trim_outboxes",
            Self::Version => "set_version",
            Self::Generation => "begin_generation",
            Self::Slots => "slots",
            Self::Compare => "compare_copy",
            Self::Retire => "retire",
            Self::AlreadyAnswered => "nobody",
        }
    }

    /// Returns whether a client is waiting, rather than the node itself.
    pub(crate) const fn has_caller(&self) -> bool {
        !matches!(
            self,
            Self::Accept { .. }
                | Self::Trim { .. }
                | Self::TrimAll { .. }
                | Self::Version
                | Self::Generation
                | Self::Slots
                | Self::Compare
                | Self::Retire
                | Self::AlreadyAnswered
        )
    }

    /// Returns whether the caller has gone away.
    pub(crate) fn is_gone(&self) -> bool {
        match self {
            Self::RequestCode(to) => to.is_closed(),
            Self::SignUp(to) => to.is_closed(),
            Self::OpenSession(to) => to.is_closed(),
            Self::Send(to) => to.is_closed(),
            Self::UpdateReceipt(to) => to.is_closed(),
            Self::ImportContacts(to) => to.is_closed(),
            Self::ChangeGroup(to) => to.is_closed(),
            Self::Acknowledge(to) => to.is_closed(),
            Self::Fence(to) => to.is_closed(),
            Self::Accept { .. }
            | Self::Trim { .. }
            | Self::TrimAll { .. }
            | Self::Version
            | Self::Generation
            | Self::Slots
            | Self::Compare
            | Self::Retire => false,
            // A call that was answered early must still be proposed.
            Self::AlreadyAnswered => false,
        }
    }

    pub(crate) fn refuse(self, refusal: Refusal) {
        // Send errors are ignored, here and below: the caller may have gone away.
        match self {
            Self::RequestCode(to) => drop(to.send(Err(refusal))),
            Self::SignUp(to) => drop(to.send(Err(refusal))),
            Self::OpenSession(to) => drop(to.send(Err(refusal))),
            Self::Send(to) => drop(to.send(Err(refusal))),
            Self::UpdateReceipt(to) => drop(to.send(Err(refusal))),
            Self::ImportContacts(to) => drop(to.send(Err(refusal))),
            Self::ChangeGroup(to) => drop(to.send(Err(refusal))),
            Self::Acknowledge(to) => drop(to.send(Err(refusal))),
            Self::Fence(to) => drop(to.send(Err(refusal))),
            Self::Accept { .. }
            | Self::Trim { .. }
            | Self::TrimAll { .. }
            | Self::Version
            | Self::Generation
            | Self::Slots
            | Self::Compare
            | Self::Retire => {}
            Self::AlreadyAnswered => {}
        }
    }

    /// Sends the outcome to the client. `refusal` builds an error with the shard's routing hints.
    pub(crate) fn answer(self, reply: Reply, refusal: impl FnOnce(Reason, String) -> Refusal) {
        match (self, reply) {
            (Self::RequestCode(to), Reply::CodeIssued { code, valid_ms }) => {
                drop(to.send(Ok(RequestCodeResponse { code, valid_ms })));
            }
            (Self::SignUp(to), Reply::SignedUp { user, created }) => drop(to.send(Ok(SignUpResponse {
                user,
                created,
                credential: 0,
            }))),
            (
                Self::OpenSession(to),
                Reply::Opened {
                    session,
                    acknowledged,
                    last_sequence,
                    incarnation,
                },
            ) => drop(to.send(Ok(OpenSessionResponse {
                session,
                acknowledged,
                last_sequence,
                incarnation,
            }))),
            (
                Self::Send(to),
                Reply::Sent {
                    conversation,
                    position,
                    repeated,
                },
            ) => drop(to.send(Ok(SendResponse {
                conversation,
                position,
                repeated,
            }))),
            (
                Self::UpdateReceipt(to),
                Reply::Receipted {
                    delivered,
                    read,
                    unread,
                },
            ) => drop(to.send(Ok(UpdateReceiptResponse {
                delivered,
                read,
                unread,
            }))),
            (Self::ImportContacts(to), Reply::Imported { added, total }) => {
                drop(to.send(Ok(ImportContactsResponse { added, total })));
            }
            (
                Self::ChangeGroup(to),
                Reply::GroupChanged {
                    conversation,
                    position,
                    members,
                    repeated,
                },
            ) => drop(to.send(Ok(ChangeGroupResponse {
                group: conversation,
                position,
                members,
                repeated,
            }))),
            (Self::Acknowledge(to), Reply::Acknowledged { acknowledged }) => {
                drop(to.send(Ok(AcknowledgeResponse { acknowledged })));
            }
            (Self::Fence(to), Reply::Fenced { .. }) => drop(to.send(Ok(FenceResponse {}))),
            (waiter, Reply::Refused(refused)) => {
                let reason = reason_of(&refused);
                let mut refusal = refusal(reason, refused.to_string());
                if matches!(refused, Refused::Moving { .. } | Refused::Retired) {
                    refusal = refusal.with_retry_after(RETRY_BUSY);
                } else if reason == Reason::Overloaded {
                    refusal = refusal.with_retry_after(RETRY_STATE_FULL);
                }
                waiter.refuse(refusal);
            }
            (waiter, reply) => waiter.refuse(refusal(
                Reason::Maybe,
                format!("unexpected reply from the state machine: {reply:?}"),
            )),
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
