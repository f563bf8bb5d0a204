//! Tests that a node rejects invalid requests with a descriptive status and does not crash.

mod operators;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use firedrill_proto::chat::v1::{
    AcknowledgeRequest, AuditRequest, Caller, ChangeGroupRequest, ContactsRequest, DigestRequest, FenceRequest,
    GroupChangeKind, HistoryRequest, ImportContactsRequest, MembersRequest, OpenRequest, OpenSessionRequest,
    PresenceRequest, RampLoginsRequest, SendRequest, SignUpRequest, StatusRequest, SubscribeRequest,
    UpdateReceiptRequest, admin_client::AdminClient, messaging_client::MessagingClient,
};
use rand::RngExt as _;
use target_service::{
    env::Streams,
    grpc::{RawCodec, from_status},
    node::{PROTOCOL_HEADER, Reason},
};
use tonic::{Code, Status, transport::Channel};

use crate::program::single_node;

/// Generous timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(120);

struct SingleNode {
    messaging: MessagingClient<Channel>,
    admin: AdminClient<Channel>,
    address: SocketAddr,
}

/// A user with an open session.
#[derive(Clone, Copy)]
struct TestUser {
    user: u64,
    session: u64,
}

impl TestUser {
    const fn caller(self) -> Caller {
        Caller {
            user: self.user,
            device: 1,
            session: self.session,
        }
    }

    fn subscribe(self, after: u64) -> SubscribeRequest {
        SubscribeRequest {
            user: self.user,
            device: 1,
            session: self.session,
            after,
            ..SubscribeRequest::default()
        }
    }

    fn message(self, to: u64, client_id: u64) -> SendRequest {
        SendRequest {
            sender: self.user,
            device: 1,
            session: self.session,
            recipient: to,
            client_id,
            body: "x".into(),
            ..SendRequest::default()
        }
    }
}

impl SingleNode {
    async fn of(address: SocketAddr) -> Self {
        let channel = connect(address).await;
        let mut node = Self {
            messaging: MessagingClient::new(channel.clone()),
            admin: AdminClient::new(channel),
            address,
        };
        // The node leads both shards once it has elected itself.
        while node.messaging.sign_up(sign_up("10000001")).await.is_err()
            || node.messaging.sign_up(sign_up("10000002")).await.is_err()
            || !node.leads().await
        {
            tokio::task::yield_now().await;
        }
        node
    }

    async fn leads(&mut self) -> bool {
        let status = self.admin.status(StatusRequest {}).await.unwrap().into_inner();
        status.shards.iter().all(|shard| shard.leader == 1)
    }

    async fn test_user(&mut self, phone: &str) -> TestUser {
        let user = self.messaging.sign_up(sign_up(phone)).await.unwrap().into_inner().user;
        let open = log_in(user, 1);
        let session = self.messaging.open_session(open).await.unwrap().into_inner().session;
        TestUser { user, session }
    }
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect().await.unwrap()
}

fn log_in(user: u64, client_nonce: u64) -> OpenSessionRequest {
    OpenSessionRequest {
        user,
        device: 1,
        client_nonce,
        ..OpenSessionRequest::default()
    }
}

fn sign_up(phone: &str) -> SignUpRequest {
    SignUpRequest {
        phone: phone.to_owned(),
        ..SignUpRequest::default()
    }
}

/// Returns the reason of a refusal, which must be one that the API defines.
fn reason<T: std::fmt::Debug>(answer: Result<T, Status>) -> Reason {
    let status = answer.unwrap_err();
    let refusal = from_status(&status).unwrap_or_else(|| panic!("not a refusal defined by the API: {status:?}"));
    assert!(!refusal.message.is_empty());
    refusal.reason
}

/// Runs `work` against a new single-node cluster, with a timeout.
fn with_node(work: impl AsyncFnOnce(SingleNode)) {
    // Dropped at the end of this function, outside the runtime.
    let node = single_node(2, "");
    let address = node.client_address();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let work = async { work(SingleNode::of(address).await).await };
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, work).await })
        .expect("test timed out");
}

#[test]
fn invalid_requests_get_distinct_reasons() {
    with_node(async |mut it| {
        let (ann, bob) = (it.test_user("20000001").await, it.test_user("20000002").await);
        let changed = |change: fn(&mut SendRequest)| {
            let mut request = ann.message(bob.user, 1);
            change(&mut request);
            request
        };
        for (request, expected) in [
            (changed(|it| it.body = vec![0; 65 << 10].into()), Reason::Invalid),
            // Large enough to be rejected before it is read.
            (changed(|it| it.body = vec![0; 300 << 10].into()), Reason::Invalid),
            (changed(|it| it.recipient = it.sender), Reason::Invalid),
            (changed(|it| it.device = 11), Reason::Invalid),
            (changed(|it| it.group = 5), Reason::Invalid),
            (changed(|it| it.epoch = 7), Reason::StaleRoute),
            (changed(|it| it.session ^= 1 << 48), Reason::NoSuchSession),
        ] {
            assert_eq!(reason(it.messaging.send(request).await), expected);
        }
        // A cursor beyond the end of the stream.
        let ahead = bob.subscribe(99);
        assert_eq!(reason(it.messaging.subscribe(ahead).await.map(drop)), Reason::Resync);
        // A retry gets the original response. Reusing the id with another body is refused.
        for repeated in [false, true] {
            let sent = it.messaging.send(ann.message(bob.user, 1)).await.unwrap().into_inner();
            assert_eq!((sent.position, sent.repeated), (1, repeated));
        }
        let other = changed(|it| it.body = "y".into());
        assert_eq!(reason(it.messaging.send(other).await), Reason::Invalid);
        for phone in ["", "nonsense", "1", &"9".repeat(4000)] {
            assert_eq!(reason(it.messaging.sign_up(sign_up(phone)).await), Reason::Invalid);
        }
        assert_eq!(
            reason(it.admin.digest(DigestRequest { shard: 2 }).await),
            Reason::Invalid
        );
        let fence = FenceRequest {
            shard: 2,
            sessions: vec![1],
            epoch: 0,
        };
        assert_eq!(reason(it.admin.fence(fence).await), Reason::Invalid);
        for (from_per_second, to_per_second, over_ms, configured) in [
            (u32::MAX, 1, 0, false),
            (1, 2, u64::MAX, false),
            (1, 0, 0, false),
            (1, 2, 3, true),
        ] {
            let ramp = RampLoginsRequest {
                from_per_second,
                to_per_second,
                over_ms,
                configured,
            };
            assert_eq!(reason(it.admin.ramp_logins(ramp).await), Reason::Invalid);
        }
        let import = ImportContactsRequest {
            caller: Some(ann.caller()),
            phones: vec!["2000000".to_owned(); 501],
            epoch: 0,
        };
        assert_eq!(reason(it.messaging.import_contacts(import).await), Reason::Invalid);
        let no_caller = ContactsRequest::default();
        assert_eq!(reason(it.messaging.contacts(no_caller).await), Reason::NoSuchDevice);
    });
}

#[test]
fn out_of_order_requests_never_regress_state() {
    with_node(async |mut it| {
        let (ann, bob) = (it.test_user("20000001").await, it.test_user("20000002").await);
        let mut conversation = 0;
        for (client_id, position) in [(9, 1), (3, 2)] {
            let sent = it.messaging.send(ann.message(bob.user, client_id)).await.unwrap();
            let sent = sent.into_inner();
            assert_eq!((sent.position, sent.repeated), (position, false), "{client_id}");
            conversation = sent.conversation;
        }
        let open = OpenRequest {
            caller: Some(bob.caller()),
            ..OpenRequest::default()
        };
        while it.messaging.open(open).await.unwrap().into_inner().last_sequence < 2 {
            tokio::task::yield_now().await;
        }
        // A position beyond the end, then one below the current position.
        for mark in [99, 1] {
            let read = UpdateReceiptRequest {
                caller: Some(bob.caller()),
                conversation,
                read: mark,
                ..UpdateReceiptRequest::default()
            };
            let marks = it.messaging.update_receipt(read).await.unwrap().into_inner();
            assert_eq!((marks.delivered, marks.read, marks.unread), (2, 2, 0), "{mark}");
        }
        let acknowledge = |sequence| AcknowledgeRequest {
            user: bob.user,
            device: 1,
            session: bob.session,
            sequence,
            ..AcknowledgeRequest::default()
        };
        for sequence in [2, 1, 0] {
            let answer = it.messaging.acknowledge(acknowledge(sequence)).await.unwrap();
            assert_eq!(answer.into_inner().acknowledged, 2, "{sequence}");
        }
        // Acknowledged entries are discarded, so an earlier cursor cannot be resumed.
        let behind = bob.subscribe(1);
        assert_eq!(reason(it.messaging.subscribe(behind).await.map(drop)), Reason::Resync);
        // A login superseded by a newer one is refused, and so is a request from the replaced session.

        it.messaging.open_session(log_in(bob.user, 2)).await.unwrap();
        let overtaken = it.messaging.open_session(log_in(bob.user, 1)).await;
        assert_eq!(reason(overtaken), Reason::SessionEnded);
        let late = it.messaging.acknowledge(acknowledge(3)).await;
        assert_eq!(reason(late), Reason::SessionEnded);
    });
}

#[test]
fn non_member_cannot_access_conversation() {
    with_node(async |mut it| {
        let (ann, eve) = (it.test_user("20000001").await, it.test_user("20000003").await);
        let make = ChangeGroupRequest {
            caller: Some(ann.caller()),
            client_id: 1,
            kind: GroupChangeKind::GroupCreate.into(),
            ..ChangeGroupRequest::default()
        };
        let made = it.messaging.change_group(make.clone()).await.unwrap().into_inner();
        let (group, users) = (made.group, vec![eve.user]);
        let change = |caller: TestUser, kind: GroupChangeKind, users: Vec<u64>| ChangeGroupRequest {
            caller: Some(caller.caller()),
            client_id: 7,
            kind: kind.into(),
            group,
            users,
            ..ChangeGroupRequest::default()
        };
        let refused = [
            change(eve, GroupChangeKind::GroupJoin, vec![]),
            change(eve, GroupChangeKind::GroupAdd, users.clone()),
            change(eve, GroupChangeKind::GroupRemove, vec![ann.user]),
            change(eve, GroupChangeKind::GroupLeave, vec![]),
        ];
        for request in refused {
            assert_eq!(reason(it.messaging.change_group(request).await), Reason::NotMember);
        }
        let malformed = [
            change(ann, GroupChangeKind::GroupAdd, vec![]),
            change(ann, GroupChangeKind::GroupAdd, vec![0]),
            change(ann, GroupChangeKind::GroupAdd, (1..=201).collect()),
            change(ann, GroupChangeKind::GroupJoin, users.clone()),
            change(ann, GroupChangeKind::Unspecified, users.clone()),
            ChangeGroupRequest {
                kind: 99,
                ..change(ann, GroupChangeKind::GroupAdd, users.clone())
            },
        ];
        for request in malformed {
            assert_eq!(reason(it.messaging.change_group(request).await), Reason::Invalid);
        }
        let full = change(ann, GroupChangeKind::GroupAdd, (1..=200).collect());
        assert_eq!(reason(it.messaging.change_group(full).await), Reason::GroupFull);
        let nowhere = ChangeGroupRequest {
            group: group ^ 2,
            ..change(ann, GroupChangeKind::GroupAdd, users)
        };
        assert_eq!(
            reason(it.messaging.change_group(nowhere).await),
            Reason::NoSuchConversation
        );
        let group_send = SendRequest {
            group,
            ..eve.message(0, 1)
        };
        assert_eq!(reason(it.messaging.send(group_send).await), Reason::NotMember);
        let bob = it.test_user("20000005").await;
        let direct = it.messaging.send(ann.message(bob.user, 9)).await.unwrap().into_inner();
        for conversation in [group, direct.conversation] {
            for (caller, expected) in [
                (Some(eve.caller()), Some(Reason::NotMember)),
                (None, Some(Reason::NotMember)),
                (Some(ann.caller()), None),
            ] {
                let read = HistoryRequest {
                    conversation,
                    caller,
                    ..HistoryRequest::default()
                };
                let read = it.messaging.history(read).await;
                assert_eq!(read.is_ok(), expected.is_none(), "{caller:?}");
                if let Some(expected) = expected {
                    assert_eq!(reason(read), expected);
                }
            }
        }
        let members = MembersRequest {
            caller: Some(eve.caller()),
            group,
            epoch: 0,
        };
        assert_eq!(reason(it.messaging.members(members).await), Reason::NotMember);
        let update_receipt = UpdateReceiptRequest {
            caller: Some(eve.caller()),
            conversation: group,
            read: 1,
            ..UpdateReceiptRequest::default()
        };
        assert_eq!(
            reason(it.messaging.update_receipt(update_receipt).await),
            Reason::NoSuchConversation
        );
        let audit = AuditRequest {
            conversation: group,
            ..AuditRequest::default()
        };
        let audited = it.admin.audit(audit).await.unwrap().into_inner();
        assert_eq!(
            (audited.last_position, audited.members.len()),
            (1, 1),
            "refused requests must not change the group"
        );
    });
}

#[test]
fn unknown_methods_and_malformed_bodies_are_rejected() {
    with_node(async |it| {
        let mut raw = tonic::client::Grpc::new(connect(it.address).await);
        for (path, body, code, expected) in [
            ("/chat.v2.Messaging/Send", &b""[..], Code::Unimplemented, None),
            ("/chat.v1.Messaging/Teleport", b"", Code::Unimplemented, None),
            (
                "/chat.v1.Messaging/Send",
                b"\xff\xff\xff\xff",
                Code::InvalidArgument,
                Some(Reason::Invalid),
            ),
            (
                "/chat.v1.Messaging/Subscribe",
                b"\xff",
                Code::InvalidArgument,
                Some(Reason::Invalid),
            ),
        ] {
            raw.ready().await.unwrap();
            let request = tonic::Request::new(bytes::Bytes::copy_from_slice(body));
            let path = path.parse().unwrap();
            let answer = raw.unary(request, path, RawCodec).await;
            let status = answer.unwrap_err();
            let actual = from_status(&status).map(|refusal| refusal.reason);
            assert_eq!((status.code(), actual), (code, expected), "{body:?}");
        }
    });
}

#[test]
fn unsupported_version_is_refused_on_every_call() {
    with_node(async |mut it| {
        let ann = it.test_user("20000001").await;
        let bob = it.test_user("20000002").await;
        for (id, header, expected) in [
            (1, "3-4", Some(Reason::UnsupportedVersion)),
            (2, "x", Some(Reason::Invalid)),
            (3, "", Some(Reason::Invalid)),
            (4, "2-1", Some(Reason::Invalid)),
            (5, "1", None),
            (6, "2-9", None),
        ] {
            let mut send = tonic::Request::new(ann.message(bob.user, id));
            let mut status = tonic::Request::new(StatusRequest {});
            let mut subscribe = tonic::Request::new(ann.subscribe(0));
            for metadata in [send.metadata_mut(), status.metadata_mut(), subscribe.metadata_mut()] {
                metadata.insert(PROTOCOL_HEADER, header.parse().unwrap());
            }
            let sent = it.messaging.send(send).await.map(|answer| negotiated_version(&answer));
            let status_result = it.admin.status(status).await.map(|answer| negotiated_version(&answer));
            let subscribed = it
                .messaging
                .subscribe(subscribe)
                .await
                .map(|answer| negotiated_version(&answer));
            for answer in [sent, status_result, subscribed] {
                match expected {
                    Some(expected) => assert_eq!(reason(answer), expected, "{header:?}"),
                    None => assert_eq!(answer.unwrap(), header[..1], "expected the highest common version"),
                }
            }
        }
    });
}

/// Returns the protocol version negotiated in a response.
fn negotiated_version<T>(answer: &tonic::Response<T>) -> String {
    let negotiated_version = answer.metadata().get(PROTOCOL_HEADER).unwrap();
    negotiated_version.to_str().unwrap().to_owned()
}

#[test]
fn random_requests_get_defined_errors() {
    with_node(async |mut it| {
        let ann = it.test_user("20000001").await;
        let mut rng = Streams::new(5).stream("noise");
        let mut seen: BTreeMap<Reason, u32> = BTreeMap::new();
        for round in 0..300 {
            let mut any = || match rng.random_range(0..5) {
                0 => 0,
                1 => u64::MAX,
                2 => ann.user,
                3 => ann.session,
                _ => rng.random(),
            };
            let test_user = Caller {
                user: any(),
                device: (any() % 13) as u32,
                session: any(),
            };
            let caller = Some(test_user);
            let (a, b, c) = (any(), any(), any());
            let open = OpenRequest {
                caller,
                after: a,
                epoch: b % 3,
            };
            let messaging = &mut it.messaging;
            let answered = match round % 10 {
                0 => messaging.open(open).await.map(drop),
                1 => messaging.sync(open).await.map(drop),
                2 => {
                    let (conversation, delivered, read) = (a, b, c);
                    let request = UpdateReceiptRequest {
                        caller,
                        conversation,
                        delivered,
                        read,
                        epoch: 0,
                    };
                    messaging.update_receipt(request).await.map(drop)
                }
                3 => {
                    let request = ChangeGroupRequest {
                        caller,
                        client_id: a,
                        kind: (b % 8) as i32,
                        group: c,
                        users: vec![a, b, c],
                        open: true,
                        epoch: 0,
                    };
                    messaging.change_group(request).await.map(drop)
                }
                4 => messaging
                    .members(MembersRequest {
                        caller,
                        group: a,
                        epoch: 0,
                    })
                    .await
                    .map(drop),
                5 => {
                    let request = HistoryRequest {
                        conversation: a,
                        after: b,
                        limit: c as u32,
                        epoch: 0,
                        caller,
                    };
                    messaging.history(request).await.map(drop)
                }
                6 => messaging
                    .presence(PresenceRequest {
                        user: a,
                        epoch: 0,
                        caller,
                    })
                    .await
                    .map(drop),
                7 => {
                    let after = "\u{10ffff}".repeat((b % 3) as usize);
                    messaging
                        .contacts(ContactsRequest {
                            caller,
                            after,
                            epoch: 0,
                        })
                        .await
                        .map(drop)
                }
                8 => {
                    let request = SubscribeRequest {
                        user: test_user.user,
                        device: test_user.device,
                        session: test_user.session,
                        after: a,
                        incarnation: b,
                        epoch: 0,
                    };
                    messaging.subscribe(request).await.map(drop)
                }
                _ => {
                    let request = SendRequest {
                        sender: test_user.user,
                        device: test_user.device,
                        session: test_user.session,
                        recipient: a,
                        client_id: b,
                        group: c % 2 * c,
                        ..SendRequest::default()
                    };
                    messaging.send(request).await.map(drop)
                }
            };
            if answered.is_err() {
                *seen.entry(reason(answered)).or_default() += 1;
            }
        }
        assert!(seen.len() >= 4, "expected at least four refusal reasons: {seen:?}");
        assert!(!seen.contains_key(&Reason::Maybe), "{seen:?}");
        let bob = it.test_user("20000002").await;
        assert!(
            it.messaging.send(ann.message(bob.user, 1 << 40)).await.is_ok(),
            "the node must still serve requests"
        );
    });
}
