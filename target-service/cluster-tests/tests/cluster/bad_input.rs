//! Tests that a node refuses invalid client and operator requests with a reason, and keeps serving.

use std::fmt::Debug;

use firedrill_proto::chat::v1::migration_goal::Goal;
use prost::encoding;
use rand::RngExt as _;

use super::*;

/// Starts one node, and waits until it leads both of its shards and the placement group.
pub(super) async fn single_node() -> (Cluster, NodeHandle) {
    let cluster = Cluster::start(1, 2, |_| {});
    cluster.sleep_ms(5000).await;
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
        assert_eq!(reason(node.ask(request).await), expected);
    }
    // A cursor beyond the end of the stream.
    let ahead = bob.subscribe(1, 99);
    assert_eq!(reason(node.ask(ahead).await.map(drop)), Reason::Resync);
    // A retry gets the original response. Reusing the id with another body is refused.
    for repeated in [false, true] {
        let sent = node.ask(ann.message(&bob, 1)).await.unwrap();
        assert_eq!((sent.position, sent.repeated), (1, repeated));
    }
    let other = changed(|it| it.body = "y".into());
    assert_eq!(reason(node.ask(other).await), Reason::Invalid);
    for phone in ["", "nonsense", "1", &"9".repeat(4000)] {
        let request = SignUpRequest {
            phone: phone.to_owned(),
            ..SignUpRequest::default()
        };
        assert_eq!(reason(node.ask(request).await), Reason::Invalid);
    }
    assert_eq!(reason(node.ask(DigestRequest { shard: 2 }).await), Reason::Invalid);
    let fence = FenceRequest {
        shard: 2,
        sessions: vec![1],
        epoch: 0,
    };
    assert_eq!(reason(node.ask(fence).await), Reason::Invalid);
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
        assert_eq!(reason(node.ask(ramp).await), Reason::Invalid);
    }
    let import = ImportContactsRequest {
        caller: Some(ann.caller(1)),
        phones: vec!["2000000".to_owned(); 501],
        epoch: 0,
    };
    assert_eq!(reason(node.ask(import).await), Reason::Invalid);
    let no_caller = ContactsRequest::default();
    assert_eq!(reason(node.ask(no_caller).await), Reason::NoSuchDevice);
}

#[tokio::test(start_paused = true)]
async fn out_of_order_requests_never_regress_state() {
    let (cluster, node) = single_node().await;
    let (ann, bob) = (cluster.new_user("20000001").await, cluster.new_user("20000002").await);
    let mut conversation = 0;
    for (client_id, position) in [(9, 1), (3, 2)] {
        let sent = node.ask(ann.message(&bob, client_id)).await.unwrap();
        assert_eq!((sent.position, sent.repeated), (position, false), "{client_id}");
        conversation = sent.conversation;
    }
    let has_both = async || (node.ask(bob.open(1)).await.ok()?.last_sequence == 2).then_some(());
    cluster.until("delivery of both messages", has_both).await;
    // A position beyond the end, then one below the current position.
    for mark in [99, 1] {
        let read = UpdateReceiptRequest {
            caller: Some(bob.caller(1)),
            conversation,
            read: mark,
            ..UpdateReceiptRequest::default()
        };
        let marks = node.ask(read).await.unwrap();
        assert_eq!((marks.delivered, marks.read, marks.unread), (2, 2, 0), "{mark}");
    }
    for sequence in [2, 1, 0] {
        let answer = node.ask(bob.acknowledge(1, sequence)).await.unwrap();
        assert_eq!(answer.acknowledged, 2, "{sequence}");
    }
    // Acknowledged entries are discarded, so an earlier cursor cannot be resumed.
    let behind = bob.subscribe(1, 1);
    assert_eq!(reason(node.ask(behind).await.map(drop)), Reason::Resync);
    // A login superseded by a newer one is refused, and so is a request from the replaced session.

    node.ask(login(bob.user, 1, 0, 3)).await.unwrap();
    let overtaken = node.ask(login(bob.user, 1, 0, 1)).await;
    assert_eq!(reason(overtaken), Reason::SessionEnded);
    let late = node.ask(bob.acknowledge(1, 3)).await;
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
    let made = node.ask(make.clone()).await.unwrap();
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
        assert_eq!(reason(node.ask(request).await), Reason::NotMember);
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
        assert_eq!(reason(node.ask(request).await), Reason::Invalid);
    }
    let full = change(&ann, GroupChangeKind::GroupAdd, (1..=200).collect());
    assert_eq!(reason(node.ask(full).await), Reason::GroupFull);
    let nowhere = ChangeGroupRequest {
        group: group ^ 2,
        ..change(&ann, GroupChangeKind::GroupAdd, users)
    };
    assert_eq!(reason(node.ask(nowhere).await), Reason::NoSuchConversation);
    let group_send = SendRequest {
        recipient: 0,
        group,
        ..eve.message(&ann, 1)
    };
    assert_eq!(reason(node.ask(group_send).await), Reason::NotMember);
    let bob = cluster.new_user("20000005").await;
    let direct = node.ask(ann.message(&bob, 9)).await.unwrap();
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
            let read = node.ask(read).await;
            assert_eq!(read.is_ok(), expected.is_none(), "{caller:?}");
            if let Some(expected) = expected {
                assert_eq!(reason(read), expected);
            }
        }
    }
    let update_receipt = UpdateReceiptRequest {
        caller: Some(eve.caller(1)),
        conversation: group,
        read: 1,
        ..UpdateReceiptRequest::default()
    };
    assert_eq!(reason(node.ask(update_receipt).await), Reason::NoSuchConversation);
    let audit = AuditRequest {
        conversation: group,
        ..AuditRequest::default()
    };
    let audited = node.ask(audit).await.unwrap();
    assert_eq!(
        (audited.last_position, audited.members.len()),
        (1, 1),
        "refused requests must not change the group"
    );
}

/// Encodes a protobuf field with a random number. It holds an integer, the user's identity or a nested message.
fn random_field(rng: &mut impl rand::Rng, user: &TestUser, depth: u32) -> Vec<u8> {
    let (mut field, number) = (Vec::new(), rng.random_range(1..=if depth == 0 { 9 } else { 4 }));
    match rng.random_range(0..5) {
        0 => encoding::message::encode(number, &user.caller(1), &mut field),
        1 | 2 if depth < 3 => {
            let fields = (0..rng.random_range(0..3)).flat_map(|_| random_field(rng, user, depth + 1));
            encoding::bytes::encode(number, &fields.collect::<Vec<u8>>(), &mut field);
        }
        _ => {
            let values = [0, 1, 2, u64::MAX, user.user, user.sessions[&1], rng.random()];
            encoding::uint64::encode(number, &values[rng.random_range(0..values.len())], &mut field);
        }
    }
    field
}

#[tokio::test(start_paused = true)]
async fn random_requests_get_defined_errors() {
    let (mut cluster, node) = single_node().await;
    let ann = cluster.new_user("20000001").await;
    let (mut rng, mut seen) = (Streams::new(5).stream("noise"), BTreeSet::new());
    let client = "Open UpdateReceipt ChangeGroup History Presence Contacts ImportContacts Subscribe Send Acknowledge";
    let operator = "StartOperation StartOperation StartOperation AbortOperation TransferLeader Fence Audit";
    let paths = client.split(' ').map(|method| format!("/chat.v1.Messaging/{method}"));
    let paths = paths.chain(operator.split(' ').map(|method| format!("/chat.v1.Admin/{method}")));
    for path in paths.cycle().take(1000) {
        let decode = |body: &[u8]| Request::decode(&path, body.to_vec().into()).unwrap();
        // Keep the fields that fit the request's schema.
        let body = (0..40).fold(Vec::new(), |body, _| {
            let longer = [&body[..], &random_field(&mut rng, &ann, 0)].concat();
            if decode(&longer).is_ok() { longer } else { body }
        });
        let mut request = decode(&body).unwrap();
        if let Some(epoch) = request.epoch_mut() {
            *epoch %= 3;
        }
        let answer = node.call(request, default_call()).await;
        seen.extend(answer.is_err().then(|| reason(answer)));
    }
    assert!(seen.len() >= 4 && !seen.contains(&Reason::Maybe), "{seen:?}");
    cluster.epoch = 0;
    cluster.two_users().await;
}

fn migration(goal: Goal) -> Operation {
    Operation::Migration(MigrationGoal { goal: Some(goal) })
}

fn start_request(operation: Operation) -> StartOperationRequest {
    StartOperationRequest {
        operation: Some(operation),
        ..StartOperationRequest::default()
    }
}

/// Asserts that `answer` is an `Invalid` refusal whose message contains `why`.
fn assert_invalid<T: Debug>(answer: Answer<T>, why: &str) {
    let refusal = answer.unwrap_err();
    assert_eq!(refusal.reason, Reason::Invalid, "{refusal:?}");
    assert!(refusal.message.contains(why), "{why:?} is not in {refusal:?}");
}

async fn assert_no_operations(node: &NodeHandle) {
    let status = node.ask(StatusRequest {}).await.unwrap();
    let PlacementStatus {
        operations,
        migrations,
        handoffs,
        cluster_move,
        ..
    } = status.placement.unwrap();
    let begun = (operations.len(), migrations.len(), handoffs.len(), cluster_move);
    assert_eq!(begun, (0, 0, 0, None));
}

#[tokio::test(start_paused = true)]
async fn invalid_operations_are_refused_with_reason() {
    let (_cluster, node) = single_node().await;
    let moves = |shard, to| Operation::MoveReplica(MoveReplicaRequest { shard, from: 1, to });
    let splits = |shard, to| {
        Operation::SplitShard(SplitShard {
            shard,
            to,
            ..SplitShard::default()
        })
    };
    let leads = |shard, to| migration(Goal::MoveLeader(MoveLeader { shard, to }));
    let adds = |nodes| migration(Goal::AddNodes(AddNodes { nodes }));
    let (nodes, any_zone) = (vec![1], false);
    let drains = Goal::DrainNodes(DrainNodes {
        nodes: nodes.clone(),
        any_zone,
    });
    let short_freeze = SplitShard {
        to: 1,
        freeze_ms_max: 5,
        ..SplitShard::default()
    };
    let returns = ReturnZone {
        zone: "x".to_owned(),
        ..ReturnZone::default()
    };
    for (operation, why) in [
        (moves(2, 1), "there is no shard 2"),
        (moves(0, 9), "node 9 is not in this cluster"),
        (splits(0, 2), "there is no shard 2"),
        (splits(0, 0), "cannot hand off slots to itself"),
        (Operation::SplitShard(short_freeze), "freeze"),
        (
            Operation::MoveCluster(MoveCluster::default()),
            "is not a valid cluster name",
        ),
        (
            Operation::Migration(MigrationGoal::default()),
            "the migration names no goal",
        ),
        (leads(2, 1), "there is no shard 2"),
        (leads(0, 9), "not by node 9"),
        (adds(vec![9]), "node 9 is not in this cluster"),
        (adds(vec![]), "the migration names no node"),
        (migration(drains), "shard 0"),
        (
            migration(Goal::RemoveNodes(RemoveNodes { nodes, any_zone })),
            "node 1 is a member of the placement group",
        ),
        (migration(Goal::ReturnZone(returns)), "zone \"x\""),
        (migration(Goal::RollOut(RollOut::default())), "1 to 100 stages"),
    ] {
        assert_invalid(node.ask(start_request(operation)).await, why);
    }
    let without = StartOperationRequest::default();
    assert_invalid(node.ask(without).await, "the request names no operation");
    let slow = StartOperationRequest {
        throttle: Some(Throttle {
            bytes_per_second: 1,
            moves_max: 0,
        }),
        ..start_request(moves(0, 1))
    };
    assert_invalid(node.ask(slow).await, "bytes per second is too low");
    let unknown = AbortOperationRequest { operation: 99 };
    assert_invalid(node.ask(unknown).await, "there is no operation 99");
    for (shard, to, why) in [
        (2, 1, "there is no shard 2"),
        (0, 9, "cannot transfer leadership to node 9 of [1]"),
    ] {
        let transfer = TransferLeaderRequest { shard, to };
        assert_invalid(node.ask(transfer).await, why);
    }
    let backup = BackupRequest {
        action: BackupAction::BackupStart.into(),
        id: "../one".to_owned(),
        ..BackupRequest::default()
    };
    assert_invalid(node.ask(backup).await, "invalid backup id");
    assert_no_operations(&node).await;
}
