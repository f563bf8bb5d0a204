//! The table of request types, with each one's name, admission class, target shard and response type.
//!
//! All code that enumerates requests for rejection, queueing or metrics is generated from this table. `calls.rs`
//! executes them.

use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AcknowledgeRequest, AcknowledgeResponse, AuditRequest,
    AuditResponse, BackupRequest, BackupResponse, Caller, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest,
    ContactsResponse, DigestRequest, DigestResponse, FenceRequest, FenceResponse, HistoryRequest, HistoryResponse,
    ImportContactsRequest, ImportContactsResponse, MembersRequest, MembersResponse, OpenRequest, OpenResponse,
    OpenSessionRequest, OpenSessionResponse, PresenceRequest, PresenceResponse, RampLoginsRequest, RampLoginsResponse,
    RequestCodeRequest, RequestCodeResponse, RoutesRequest, RoutesResponse, SendRequest, SendResponse,
    SetVerificationRequest, SetVerificationResponse, SignUpRequest, SignUpResponse, StartOperationRequest,
    StartOperationResponse, StatusRequest, StatusResponse, SubscribeRequest, TransferLeaderRequest,
    TransferLeaderResponse, UpdateReceiptRequest, UpdateReceiptResponse,
};

use crate::{
    admission::Class,
    serving::{
        answer::{Refusal, Reply},
        api::Subscription,
        routes::Routes,
    },
};

/// The key that determines a request's shard.
enum RoutingKey {
    /// A user id. Accounts never change shards.
    User(u64),
    /// A conversation id. Its slot may have moved to another shard.
    Conversation(u64),
    Phone(String),
    /// The request is for the node, or names its shard explicitly.
    Unrouted,
}

macro_rules! requests {
    ($($variant:ident($asked:ty) -> $answer:ty, $name:literal, $class:expr, $home:expr;)+) => {
        /// A request and its reply channel.
        #[derive(Debug)]
        pub(crate) enum Request {
            $($variant($asked, Reply<$answer>),)+
        }

        impl Request {
            /// Rejects the request. Does nothing if the caller has gone away.
            pub(crate) fn refuse(self, refusal: Refusal) {
                match self {
                    $(Self::$variant(_, to) => drop(to.send(Err(refusal))),)+
                }
            }

            /// Returns the name used in metrics.
            pub(crate) const fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(..) => $name,)+
                }
            }

            /// Returns the admission class, or `None` for operator requests.
            pub(crate) const fn class(&self) -> Option<Class> {
                match self {
                    $(Self::$variant(..) => $class,)+
                }
            }

            fn home(&self) -> RoutingKey {
                match self {
                    $(Self::$variant(asked, _) => {
                        let home: fn(&$asked) -> RoutingKey = $home;
                        home(asked)
                    })+
                }
            }
        }

        #[cfg(test)]
        const NAMES: &[&str] = &[$($name),+];
    };
}

fn user(caller: &Option<Caller>) -> RoutingKey {
    RoutingKey::User(caller.unwrap_or_default().user)
}

fn conversation(asked: &SendRequest) -> RoutingKey {
    RoutingKey::Conversation(match asked.group {
        0 => ids::conversation_id(asked.sender, asked.recipient),
        group => group,
    })
}

/// Returns the routing key of a group change. A new group's id is derived from the request.
fn group(asked: &ChangeGroupRequest) -> RoutingKey {
    let by = asked.caller.unwrap_or_default();
    RoutingKey::Conversation(match asked.group {
        0 => ids::group_id(by.user, by.device, asked.client_id),
        group => group,
    })
}

requests! {
    Code(RequestCodeRequest) -> RequestCodeResponse, "request_code", Some(Class::SignUp), |it| RoutingKey::Phone(it.phone.clone());
    SignUp(SignUpRequest) -> SignUpResponse, "sign_up", Some(Class::SignUp), |it| RoutingKey::Phone(it.phone.clone());
    OpenSession(OpenSessionRequest) -> OpenSessionResponse, "open_session", Some(Class::Login), |it| RoutingKey::User(it.user);
    Send(SendRequest) -> SendResponse, "send", Some(Class::Send), conversation;
    Subscribe(SubscribeRequest) -> Subscription, "subscribe", Some(Class::Login), |it| RoutingKey::User(it.user);
    Acknowledge(AcknowledgeRequest) -> AcknowledgeResponse, "acknowledge", Some(Class::Acknowledge), |it| RoutingKey::User(it.user);
    Presence(PresenceRequest) -> PresenceResponse, "presence", Some(Class::Sync), |it| RoutingKey::User(it.user);
    Open(OpenRequest) -> OpenResponse, "open", Some(Class::Sync), |it| user(&it.caller);
    Sync(OpenRequest) -> OpenResponse, "sync", Some(Class::Sync), |it| user(&it.caller);
    UpdateReceipt(UpdateReceiptRequest) -> UpdateReceiptResponse, "update_receipt", Some(Class::Acknowledge), |it| user(&it.caller);
    ImportContacts(ImportContactsRequest) -> ImportContactsResponse, "import_contacts", Some(Class::SignUp), |it| user(&it.caller);
    Contacts(ContactsRequest) -> ContactsResponse, "contacts", Some(Class::Sync), |it| user(&it.caller);
    ChangeGroup(ChangeGroupRequest) -> ChangeGroupResponse, "change_group", Some(Class::Send), group;
    Members(MembersRequest) -> MembersResponse, "members", Some(Class::Sync), |it| RoutingKey::Conversation(it.group);
    History(HistoryRequest) -> HistoryResponse, "history", Some(Class::Sync), |it| RoutingKey::Conversation(it.conversation);
    Audit(AuditRequest) -> AuditResponse, "audit", None, |it| RoutingKey::Conversation(it.conversation);
    Routes(RoutesRequest) -> RoutesResponse, "routes", None, |_| RoutingKey::Unrouted;
    Status(StatusRequest) -> StatusResponse, "status", None, |_| RoutingKey::Unrouted;
    TransferLeader(TransferLeaderRequest) -> TransferLeaderResponse, "transfer_leader", None, |_| RoutingKey::Unrouted;
    Fence(FenceRequest) -> FenceResponse, "fence", None, |_| RoutingKey::Unrouted;
    SetVerification(SetVerificationRequest) -> SetVerificationResponse, "set_verification", None, |_| RoutingKey::Unrouted;
    RampLogins(RampLoginsRequest) -> RampLoginsResponse, "ramp_logins", None, |_| RoutingKey::Unrouted;
    Backup(BackupRequest) -> BackupResponse, "backup", None, |_| RoutingKey::Unrouted;
    Digest(DigestRequest) -> DigestResponse, "digest", None, |_| RoutingKey::Unrouted;
    StartOperation(StartOperationRequest) -> StartOperationResponse, "start_operation", None, |_| RoutingKey::Unrouted;
    AbortOperation(AbortOperationRequest) -> AbortOperationResponse, "abort_operation", None, |_| RoutingKey::Unrouted;
}

impl Request {
    /// Returns the target shard according to `routes`, or `None` for a node-level request or an invalid phone number.
    pub(crate) fn shard(&self, routes: &Routes) -> Option<u32> {
        match self.home() {
            RoutingKey::User(user) => Some(routes.owner(user)),
            RoutingKey::Conversation(conversation) => Some(routes.home(conversation).0),
            RoutingKey::Phone(phone) => ids::phone_shard(&phone, routes.shards()).ok(),
            RoutingKey::Unrouted => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use firedrill_proto::chat::v1::MovedSlot;
    use tokio::sync::oneshot;

    use super::*;
    use crate::{Reason, tests::config};

    #[test]
    fn request_names_are_unique_metric_labels() {
        let names: BTreeSet<_> = NAMES.iter().collect();
        assert_eq!(names.len(), NAMES.len());
        assert!(
            NAMES
                .iter()
                .all(|name| name.bytes().all(|it| it.is_ascii_lowercase() || it == b'_'))
        );
    }

    /// Returns routes in which all conversation slots of shard 0 have moved to shard 1.
    fn routes_after_handoff(shards: u32) -> Routes {
        let mut map = chat_state::placement::initial_map(1, &[1], vec![vec![1]; shards as usize]);
        let slots = (0..ids::slots(shards)).filter(|slot| slot % shards == 0);
        let moved = |slot| MovedSlot {
            slot,
            shard: 1,
            since_epoch: 1,
            number: 1,
        };
        map.slots = slots.map(moved).collect();
        Routes::from_map(&map)
    }

    #[test]
    fn conversation_requests_follow_moved_slots() {
        let (before, after) = (Routes::new(&config(1, 1, 2)), routes_after_handoff(2));
        let (user, group) = (6 << 48 | 1, 4 << 48 | 7);
        let caller = Some(Caller {
            user,
            ..Caller::default()
        });
        let send = SendRequest {
            sender: user,
            group,
            ..SendRequest::default()
        };
        let change = ChangeGroupRequest {
            caller,
            group,
            ..ChangeGroupRequest::default()
        };
        let members = MembersRequest {
            caller,
            group,
            ..MembersRequest::default()
        };
        let open = OpenRequest {
            caller,
            ..OpenRequest::default()
        };
        let requests = [
            Request::Send(send, oneshot::channel().0),
            Request::ChangeGroup(change, oneshot::channel().0),
            Request::Members(members, oneshot::channel().0),
            // Accounts do not move.
            Request::Open(open, oneshot::channel().0),
        ];
        assert_eq!(requests.each_ref().map(|it| it.shard(&before)), [Some(0); 4]);
        let now = requests.each_ref().map(|it| it.shard(&after));
        assert_eq!(now, [Some(1), Some(1), Some(1), Some(0)]);
    }

    #[test]
    fn send_and_history_route_to_same_shard() {
        let routes = Routes::new(&config(1, 1, 13));
        for (sender, recipient) in [(1, 2), (7 << 48 | 1, 9 << 48 | 3), (5, u64::MAX)] {
            let send = SendRequest {
                sender,
                recipient,
                ..SendRequest::default()
            };
            let read = HistoryRequest {
                conversation: ids::conversation_id(sender, recipient),
                ..HistoryRequest::default()
            };
            let (send, read) = (
                Request::Send(send, oneshot::channel().0),
                Request::History(read, oneshot::channel().0),
            );
            assert_eq!(send.shard(&routes), read.shard(&routes));
            assert_eq!((send.class(), read.class()), (Some(Class::Send), Some(Class::Sync)));
        }
    }

    #[test]
    fn refusal_reaches_the_caller() {
        let (to, mut answer) = oneshot::channel();
        let request = Request::Status(StatusRequest {}, to);
        assert_eq!(
            (request.class(), request.shard(&Routes::new(&config(1, 1, 4)))),
            (None, None)
        );
        request.refuse(Refusal::new(Reason::Expired, "too late"));
        assert_eq!(answer.try_recv().unwrap().unwrap_err().reason, Reason::Expired);
    }
}
