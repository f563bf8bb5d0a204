//! Tests that a node refuses invalid client requests with a reason, and keeps serving.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use chat_state::env::Streams;
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, AuditRequest, Caller, ChangeGroupRequest, ContactsRequest, DigestRequest, FenceRequest,
    GroupChangeKind, HistoryRequest, ImportContactsRequest, MembersRequest, OpenRequest, PresenceRequest,
    RampLoginsRequest, SendRequest, SignUpRequest, SubscribeRequest, UpdateReceiptRequest,
};
use rand::RngExt as _;

use super::cluster::{Cluster, TestUser, default_call, login};
use crate::{Answer, ClientApi as _, NodeHandle, Reason};

/// Starts one node, and waits until it leads both of its shards and the placement group.
pub(super) async fn single_node() -> (Cluster, NodeHandle) {
    let cluster = Cluster::start(1, 2, |_| {});
    cluster.clock.sleep(Duration::from_secs(5)).await;
    let node = cluster.handle(1);
    (cluster, node)
}

pub(super) fn reason<T: Debug>(answer: Answer<T>) -> Reason {
    let refusal = answer.unwrap_err();
    assert!(!refusal.message.is_empty());
    refusal.reason
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_get_distinct_reasons() {
    let (cluster, node) = single_node().await;
    let (ann, bob) = (cluster.new_user("20000001").await, cluster.new_user("20000002").await);
    let changed = |change: fn(&mut SendRequest)| {
        let mut request = ann.message(&bob, 1);
        change(&mut request);
        request
    };
    for (request, expected) in [
        (changed(|it| it.body = vec![0; 65 << 10].into()), Reason::Invalid),
        (changed(|it| it.recipient = it.sender), Reason::Invalid),
        (changed(|it| it.device = 11), Reason::Invalid),
        (changed(|it| it.group = 5), Reason::Invalid),
        (changed(|it| it.epoch = 7), Reason::StaleRoute),
        (changed(|it| it.session ^= 1 << 48), Reason::NoSuchSession),
    ] {
        assert_eq!(reason(node.send(request, default_call()).await), expected);
    }
    // A cursor beyond the end of the stream.
    let ahead = bob.subscribe(1, 99);
    assert_eq!(
        reason(node.subscribe(ahead, default_call()).await.map(drop)),
        Reason::Resync
    );
    // A retry gets the original response. Reusing the id with another body is refused.
    for repeated in [false, true] {
        let sent = node.send(ann.message(&bob, 1), default_call()).await.unwrap();
        assert_eq!((sent.position, sent.repeated), (1, repeated));
    }
    let other = changed(|it| it.body = "y".into());
    assert_eq!(reason(node.send(other, default_call()).await), Reason::Invalid);
    for phone in ["", "nonsense", "1", &"9".repeat(4000)] {
        let request = SignUpRequest {
            phone: phone.to_owned(),
            ..SignUpRequest::default()
        };
        assert_eq!(reason(node.sign_up(request, default_call()).await), Reason::Invalid);
    }
    assert_eq!(
        reason(node.digest(DigestRequest { shard: 2 }, default_call()).await),
        Reason::Invalid
    );
    let fence = FenceRequest {
        shard: 2,
        sessions: vec![1],
        epoch: 0,
    };
    assert_eq!(reason(node.fence(fence, default_call()).await), Reason::Invalid);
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
        assert_eq!(reason(node.ramp_logins(ramp, default_call()).await), Reason::Invalid);
    }
    let import = ImportContactsRequest {
        caller: Some(ann.caller(1)),
        phones: vec!["2000000".to_owned(); 501],
        epoch: 0,
    };
    assert_eq!(
        reason(node.import_contacts(import, default_call()).await),
        Reason::Invalid
    );
    let no_caller = ContactsRequest::default();
    assert_eq!(
        reason(node.contacts(no_caller, default_call()).await),
        Reason::NoSuchDevice
    );
}

#[tokio::test(start_paused = true)]
async fn out_of_order_requests_never_regress_state() {
    let (cluster, node) = single_node().await;
    let (ann, bob) = (cluster.new_user("20000001").await, cluster.new_user("20000002").await);
    let mut conversation = 0;
    for (client_id, position) in [(9, 1), (3, 2)] {
        let sent = node.send(ann.message(&bob, client_id), default_call()).await.unwrap();
        assert_eq!((sent.position, sent.repeated), (position, false), "{client_id}");
        conversation = sent.conversation;
    }
    let has_both = async || (node.open(bob.open(1), default_call()).await.ok()?.last_sequence == 2).then_some(());
    cluster.until("delivery of both messages", has_both).await;
    // A position beyond the end, then one below the current position.
    for mark in [99, 1] {
        let read = UpdateReceiptRequest {
            caller: Some(bob.caller(1)),
            conversation,
            read: mark,
            ..UpdateReceiptRequest::default()
        };
        let marks = node.update_receipt(read, default_call()).await.unwrap();
        assert_eq!((marks.delivered, marks.read, marks.unread), (2, 2, 0), "{mark}");
    }
    let acknowledge = |sequence| AcknowledgeRequest {
        user: bob.user,
        device: 1,
        session: bob.sessions[&1],
        sequence,
        ..AcknowledgeRequest::default()
    };
    for sequence in [2, 1, 0] {
        let answer = node.acknowledge(acknowledge(sequence), default_call()).await.unwrap();
        assert_eq!(answer.acknowledged, 2, "{sequence}");
    }
    // Acknowledged entries are discarded, so an earlier cursor cannot be resumed.
    let behind = bob.subscribe(1, 1);
    assert_eq!(
        reason(node.subscribe(behind, default_call()).await.map(drop)),
        Reason::Resync
    );
    // A login superseded by a newer one is refused, and so is a request from the replaced session.

    node.open_session(login(bob.user, 1, 0, 3), default_call())
        .await
        .unwrap();
    let overtaken = node.open_session(login(bob.user, 1, 0, 1), default_call()).await;
    assert_eq!(reason(overtaken), Reason::SessionEnded);
    let late = node.acknowledge(acknowledge(3), default_call()).await;
    assert_eq!(reason(late), Reason::SessionEnded);
}

#[tokio::test(start_paused = true)]
async fn non_member_cannot_access_conversation() {
    let (cluster, node) = single_node().await;
    let (ann, eve) = (cluster.new_user("20000001").await, cluster.new_user("20000003").await);
    let make = ChangeGroupRequest {
        caller: Some(ann.caller(1)),
        client_id: 1,
        kind: GroupChangeKind::GroupCreate.into(),
        ..ChangeGroupRequest::default()
    };
    let made = node.change_group(make.clone(), default_call()).await.unwrap();
    let (group, users) = (made.group, vec![eve.user]);
    let change = |caller: &TestUser, kind: GroupChangeKind, users: Vec<u64>| ChangeGroupRequest {
        caller: Some(caller.caller(1)),
        client_id: 7,
        kind: kind.into(),
        group,
        users,
        ..ChangeGroupRequest::default()
    };
    let refused = [
        change(&eve, GroupChangeKind::GroupJoin, vec![]),
        change(&eve, GroupChangeKind::GroupAdd, users.clone()),
        change(&eve, GroupChangeKind::GroupRemove, vec![ann.user]),
        change(&eve, GroupChangeKind::GroupLeave, vec![]),
    ];
    for request in refused {
        assert_eq!(
            reason(node.change_group(request, default_call()).await),
            Reason::NotMember
        );
    }
    let malformed = [
        change(&ann, GroupChangeKind::GroupAdd, vec![]),
        change(&ann, GroupChangeKind::GroupAdd, vec![0]),
        change(&ann, GroupChangeKind::GroupAdd, (1..=201).collect()),
        change(&ann, GroupChangeKind::GroupJoin, users.clone()),
        change(&ann, GroupChangeKind::Unspecified, users.clone()),
        ChangeGroupRequest {
            kind: 99,
            ..change(&ann, GroupChangeKind::GroupAdd, users.clone())
        },
    ];
    for request in malformed {
        assert_eq!(
            reason(node.change_group(request, default_call()).await),
            Reason::Invalid
        );
    }
    let full = change(&ann, GroupChangeKind::GroupAdd, (1..=200).collect());
    assert_eq!(reason(node.change_group(full, default_call()).await), Reason::GroupFull);
    let nowhere = ChangeGroupRequest {
        group: group ^ 2,
        ..change(&ann, GroupChangeKind::GroupAdd, users)
    };
    assert_eq!(
        reason(node.change_group(nowhere, default_call()).await),
        Reason::NoSuchConversation
    );
    let group_send = SendRequest {
        recipient: 0,
        group,
        ..eve.message(&ann, 1)
    };
    assert_eq!(reason(node.send(group_send, default_call()).await), Reason::NotMember);
    let bob = cluster.new_user("20000005").await;
    let direct = node.send(ann.message(&bob, 9), default_call()).await.unwrap();
    for conversation in [group, direct.conversation] {
        for (caller, expected) in [
            (Some(eve.caller(1)), Some(Reason::NotMember)),
            (None, Some(Reason::NotMember)),
            (Some(ann.caller(1)), None),
        ] {
            let read = HistoryRequest {
                conversation,
                caller,
                ..HistoryRequest::default()
            };
            let read = node.history(read, default_call()).await;
            assert_eq!(read.is_ok(), expected.is_none(), "{caller:?}");
            if let Some(expected) = expected {
                assert_eq!(reason(read), expected);
            }
        }
    }
    let members = MembersRequest {
        caller: Some(eve.caller(1)),
        group,
        epoch: 0,
    };
    assert_eq!(reason(node.members(members, default_call()).await), Reason::NotMember);
    let update_receipt = UpdateReceiptRequest {
        caller: Some(eve.caller(1)),
        conversation: group,
        read: 1,
        ..UpdateReceiptRequest::default()
    };
    assert_eq!(
        reason(node.update_receipt(update_receipt, default_call()).await),
        Reason::NoSuchConversation
    );
    let audit = AuditRequest {
        conversation: group,
        ..AuditRequest::default()
    };
    let audited = node.audit(audit, default_call()).await.unwrap();
    assert_eq!(
        (audited.last_position, audited.members.len()),
        (1, 1),
        "refused requests must not change the group"
    );
}

#[tokio::test(start_paused = true)]
async fn random_requests_get_defined_errors() {
    let (cluster, node) = single_node().await;
    let ann = cluster.new_user("20000001").await;
    let mut rng = Streams::new(5).stream("noise");
    let mut seen: BTreeMap<Reason, u32> = BTreeMap::new();
    for round in 0..300 {
        let mut any = || match rng.random_range(0..5) {
            0 => 0,
            1 => u64::MAX,
            2 => ann.user,
            3 => ann.sessions[&1],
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
        let answered = match round % 10 {
            0 => node.open(open, default_call()).await.map(drop),
            1 => node.sync(open, default_call()).await.map(drop),
            2 => {
                let (conversation, delivered, read) = (a, b, c);
                let request = UpdateReceiptRequest {
                    caller,
                    conversation,
                    delivered,
                    read,
                    epoch: 0,
                };
                node.update_receipt(request, default_call()).await.map(drop)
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
                node.change_group(request, default_call()).await.map(drop)
            }
            4 => node
                .members(
                    MembersRequest {
                        caller,
                        group: a,
                        epoch: 0,
                    },
                    default_call(),
                )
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
                node.history(request, default_call()).await.map(drop)
            }
            6 => node
                .presence(
                    PresenceRequest {
                        user: a,
                        epoch: 0,
                        caller,
                    },
                    default_call(),
                )
                .await
                .map(drop),
            7 => {
                let after = "\u{10ffff}".repeat((b % 3) as usize);
                node.contacts(
                    ContactsRequest {
                        caller,
                        after,
                        epoch: 0,
                    },
                    default_call(),
                )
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
                node.subscribe(request, default_call()).await.map(drop)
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
                node.send(request, default_call()).await.map(drop)
            }
        };
        if answered.is_err() {
            *seen.entry(reason(answered)).or_default() += 1;
        }
    }
    assert!(seen.len() >= 4, "expected at least four refusal reasons: {seen:?}");
    assert!(!seen.contains_key(&Reason::Maybe), "{seen:?}");
    let bob = cluster.new_user("20000002").await;
    assert!(
        node.send(ann.message(&bob, 1 << 40), default_call()).await.is_ok(),
        "the node must still serve requests"
    );
}
