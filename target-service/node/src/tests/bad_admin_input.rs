//! Tests that invalid admin requests are refused with a reason and start no operation.

use std::fmt::Debug;

use chat_state::env::Streams;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AddNodes, BackupAction, BackupRequest, DrainNodes, FenceRequest, MigrationGoal, MoveCluster,
    MoveLeader, MoveReplicaRequest, MoveShards, NodeSelector, PlacementStatus, RemoveNodes, ReturnZone, RollOut,
    RollOutStage, SplitShard, StartOperationRequest, StatusRequest, Throttle, TransferLeaderRequest,
    migration_goal::Goal, start_operation_request::Operation,
};
use rand::RngExt as _;

use super::{
    bad_input::{reason, single_node},
    cluster::default_call,
};
use crate::{Answer, ClientApi as _, NodeHandle, Reason};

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
    let status = node.status(StatusRequest {}, default_call()).await.unwrap();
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
    let returns = ReturnZone {
        zone: "x".to_owned(),
        ..ReturnZone::default()
    };
    for (operation, why) in [
        (moves(2, 1), "there is no shard 2"),
        (moves(0, 9), "node 9 is not in this cluster"),
        (splits(0, 2), "there is no shard 2"),
        (splits(0, 0), "cannot hand off slots to itself"),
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
        assert_invalid(
            node.start_operation(start_request(operation), default_call()).await,
            why,
        );
    }
    let without = StartOperationRequest::default();
    assert_invalid(
        node.start_operation(without, default_call()).await,
        "the request names no operation",
    );
    let slow = StartOperationRequest {
        throttle: Some(Throttle {
            bytes_per_second: 1,
            moves_max: 0,
        }),
        ..start_request(moves(0, 1))
    };
    assert_invalid(
        node.start_operation(slow, default_call()).await,
        "bytes per second is too low",
    );
    let unknown = AbortOperationRequest { operation: 99 };
    assert_invalid(
        node.abort_operation(unknown, default_call()).await,
        "there is no operation 99",
    );
    for (shard, to, why) in [
        (2, 1, "there is no shard 2"),
        (0, 9, "cannot transfer leadership to node 9 of [1]"),
    ] {
        let transfer = TransferLeaderRequest { shard, to };
        assert_invalid(node.transfer_leader(transfer, default_call()).await, why);
    }
    let backup = BackupRequest {
        action: BackupAction::BackupStart.into(),
        id: "../one".to_owned(),
        ..BackupRequest::default()
    };
    assert_invalid(node.backup(backup, default_call()).await, "invalid backup id");
    assert_no_operations(&node).await;
}

#[tokio::test(start_paused = true)]
async fn random_admin_requests_get_defined_errors() {
    let (cluster, node) = single_node().await;
    let mut rng = Streams::new(6).stream("noise");
    let mut refused = 0;
    for round in 0..200 {
        let mut any = || match rng.random_range(0..4) {
            0 => 0,
            1 => 1,
            2 => u64::MAX,
            _ => rng.random(),
        };
        let (a, b, c) = (any(), any(), any());
        let (shard, to, nodes, any_zone) = ((a % 4) as u32, (b % 4) as u32, vec![b, c], true);
        let place = |node| {
            Some(NodeSelector {
                nodes: vec![node],
                zone: String::new(),
            })
        };
        let operation = match round % 8 {
            0 => Operation::MoveReplica(MoveReplicaRequest { shard, from: b, to: c }),
            1 => Operation::SplitShard(SplitShard {
                shard,
                to,
                slots: vec![b as u32, c as u32],
                freeze_ms_max: 0,
            }),
            2 => migration(Goal::MoveShards(MoveShards {
                shards: vec![shard, to],
                from: place(b),
                to: place(c),
            })),
            3 => migration(Goal::DrainNodes(DrainNodes { nodes, any_zone })),
            4 => migration(Goal::RemoveNodes(RemoveNodes { nodes, any_zone })),
            5 => migration(Goal::AddNodes(AddNodes { nodes })),
            6 => migration(Goal::MoveLeader(MoveLeader { shard, to: c })),
            _ => migration(Goal::RollOut(RollOut {
                stages: vec![RollOutStage { nodes }],
                to: String::new(),
                settle_ms: a,
            })),
        };
        let request = StartOperationRequest {
            operation: Some(operation),
            throttle: Some(Throttle {
                bytes_per_second: a,
                moves_max: to,
            }),
        };
        let fence = FenceRequest {
            shard,
            sessions: vec![b, c],
            epoch: a,
        };
        let transfer = TransferLeaderRequest { shard, to: b };
        let answers = [
            node.start_operation(request, default_call()).await.map(drop),
            node.abort_operation(AbortOperationRequest { operation: a }, default_call())
                .await
                .map(drop),
            node.transfer_leader(transfer, default_call()).await.map(drop),
            node.fence(fence, default_call()).await.map(drop),
        ];
        for answer in answers.into_iter().filter(Result::is_err) {
            assert_ne!(reason(answer), Reason::Maybe);
            refused += 1;
        }
    }
    assert!(refused > 200, "too few requests were refused: {refused}");
    cluster.new_user("20000001").await;
}
