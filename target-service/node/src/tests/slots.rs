//! Tests of conversation slot handoffs between the shards of a running cluster.

use std::{sync::atomic::Ordering, time::Duration};

use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, HandoffOperation, HistoryRequest, OperationPhase, RoutesRequest, SendRequest, SplitShard,
    StartOperationRequest, StartOperationResponse, Throttle, start_operation_request::Operation,
};

use super::{
    cluster::{Cluster, TestUser, default_call, not_leader, rpc},
    migrations::{placement, send_while_slots_move},
};
use crate::{Answer, ClientApi as _, NodeHandle, Reason};

const SHARDS: u32 = 2;
/// The upper half of the slots of shard 0, which a split hands off by default.
const MOVED: [u32; 8] = [16, 18, 20, 22, 24, 26, 28, 30];

async fn split(cluster: &Cluster, split_shard: SplitShard, bytes_per_second: u64) -> Answer<StartOperationResponse> {
    let request = StartOperationRequest {
        operation: Some(Operation::SplitShard(split_shard)),
        throttle: Some(Throttle {
            bytes_per_second,
            moves_max: 0,
        }),
    };
    let ask = async |node: NodeHandle| node.start_operation(request.clone(), default_call()).await;
    cluster.decision(not_leader, ask).await
}

fn first_to_second() -> SplitShard {
    SplitShard {
        shard: 0,
        to: 1,
        ..SplitShard::default()
    }
}

async fn handoff(cluster: &Cluster, id: u64) -> HandoffOperation {
    let known = placement(cluster).await.handoffs;
    known.into_iter().find(|it| it.id == id).unwrap_or_default()
}

async fn wait_for_phase(cluster: &Cluster, id: u64, phases: &[OperationPhase]) -> HandoffOperation {
    cluster
        .until("expected phase", async || {
            let it = handoff(cluster, id).await;
            phases.contains(&it.phase()).then_some(it)
        })
        .await
}

/// Returns pairs of users whose conversations are in `slots`.
async fn pairs_in_slots(cluster: &Cluster, slots: &[u32]) -> Vec<(TestUser, TestUser)> {
    let mut users = Vec::new();
    for number in 0..8 {
        users.push(cluster.new_user(&format!("1777000{number:04}")).await);
    }
    let mut pairs = Vec::new();
    for a in 0..users.len() {
        for b in 0..a {
            let slot = ids::slot(ids::conversation_id(users[a].user, users[b].user), SHARDS);
            // A client id identifies one message, so each user sends in only one conversation.
            let sends = pairs
                .iter()
                .any(|(from, _): &(TestUser, TestUser)| from.user == users[a].user);
            if slots.contains(&slot) && !sends {
                pairs.push((users[a].clone(), users[b].clone()));
            }
        }
    }
    assert!(pairs.len() > 1);
    pairs
}

pub(super) async fn wait_for_version_2(cluster: &Cluster) {
    cluster
        .until("upgrade to version 2", async || {
            for node in cluster.nodes() {
                let status = cluster.status(node).await.ok()?;
                if status.shards.iter().any(|shard| shard.version < 2) {
                    return None;
                }
            }
            Some(())
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn half_of_the_slots_move_under_writes() {
    let cluster = Cluster::start(3, SHARDS, |_| {});
    wait_for_version_2(&cluster).await;
    let pairs = pairs_in_slots(&cluster, &MOVED).await;
    let mut epoch = 1;
    send_while_slots_move(&cluster, &mut epoch, &pairs, 1).await;
    let id = split(&cluster, first_to_second(), 0).await.unwrap().operation;
    assert_eq!(
        split(&cluster, first_to_second(), 0).await.unwrap().operation,
        id,
        "repeating the request is idempotent"
    );
    let mut n = 1;
    while handoff(&cluster, id).await.phase() != OperationPhase::Done {
        n += 1;
        send_while_slots_move(&cluster, &mut epoch, &pairs, n).await;
        cluster.clock.sleep(Duration::from_millis(5)).await;
        assert!(n < 1000, "{:?}", handoff(&cluster, id).await);
    }
    assert!(epoch > 1, "old routes are stale");
    let done = handoff(&cluster, id).await;
    let phases: Vec<_> = done.phases.iter().map(|mark| mark.phase()).collect();
    assert_eq!(
        phases,
        [
            OperationPhase::Prepare,
            OperationPhase::Copy,
            OperationPhase::Freeze,
            OperationPhase::CutOver,
            OperationPhase::Clean,
            OperationPhase::Done
        ]
    );
    assert!(done.records > 0 && done.digest_source == done.digest_target);
    let routes = rpc!(cluster, routes, RoutesRequest {}).await;
    assert!(
        routes
            .slots
            .iter()
            .all(|it| it.shard == 1 && it.since_epoch == routes.epoch)
    );
    assert_eq!(routes.slots.iter().map(|it| it.slot).collect::<Vec<_>>(), MOVED);
    // Deduplication state has moved too, and a read with an old route is refused.
    let (a, b) = &pairs[0];
    let again = SendRequest {
        epoch,
        ..a.message(b, 1)
    };
    let again = rpc!(cluster, send, again).await;
    assert!(again.repeated && again.position == 1, "{again:?}");
    let request = HistoryRequest {
        conversation: ids::conversation_id(a.user, b.user),
        caller: Some(a.caller(1)),
        epoch: 1,
        ..HistoryRequest::default()
    };
    for node in cluster.nodes() {
        let refusal = cluster.handle(node).history(request, default_call()).await.unwrap_err();
        assert_eq!((refusal.reason, refusal.epoch), (Reason::StaleRoute, routes.epoch));
    }
    send_while_slots_move(&cluster, &mut epoch, &pairs, n + 1).await;
}

#[tokio::test(start_paused = true)]
async fn handoff_can_be_aborted_during_copy() {
    let cluster = Cluster::start(3, SHARDS, |_| {});
    wait_for_version_2(&cluster).await;
    let pairs = pairs_in_slots(&cluster, &MOVED).await;
    let mut epoch = 1;
    for n in 1..20 {
        send_while_slots_move(&cluster, &mut epoch, &pairs, n).await;
    }
    let id = split(&cluster, first_to_second(), 1024).await.unwrap().operation;
    wait_for_phase(&cluster, id, &[OperationPhase::Copy]).await;
    let phase = rpc!(cluster, abort_operation, AbortOperationRequest { operation: id })
        .await
        .phase();
    assert_eq!(phase, OperationPhase::Aborting);
    let ended = wait_for_phase(&cluster, id, &[OperationPhase::Aborted, OperationPhase::Done]).await;
    assert_eq!(ended.phase(), OperationPhase::Aborted);
    assert!(ended.reason.contains("operator"));
    assert_eq!(send_while_slots_move(&cluster, &mut epoch, &pairs, 20).await, 0);
    assert_eq!(epoch, 1, "no route became stale");
    // The aborted handoff can be retried and then reversed.
    for (split_shard, at) in [
        (first_to_second(), 21),
        (
            SplitShard {
                shard: 1,
                to: 0,
                slots: MOVED.into(),
                ..SplitShard::default()
            },
            22,
        ),
    ] {
        let id = split(&cluster, split_shard, 0).await.unwrap().operation;
        wait_for_phase(&cluster, id, &[OperationPhase::Done]).await;
        send_while_slots_move(&cluster, &mut epoch, &pairs, at).await;
    }
}

#[tokio::test(start_paused = true)]
async fn freeze_does_not_time_out_when_log_time_lags() {
    let cluster = Cluster::start(3, SHARDS, |_| {});
    wait_for_version_2(&cluster).await;
    let pairs = pairs_in_slots(&cluster, &MOVED).await;
    send_while_slots_move(&cluster, &mut 1, &pairs, 1).await;
    // Simulate all nodes having been down for days.
    cluster.wall_ms.fetch_add(3 * 24 * 60 * 60 * 1000, Ordering::Relaxed);
    let id = split(&cluster, first_to_second(), 0).await.unwrap().operation;
    let ended = wait_for_phase(&cluster, id, &[OperationPhase::Aborted, OperationPhase::Done]).await;
    assert_eq!(ended.phase(), OperationPhase::Done, "{}", ended.reason);
}

#[tokio::test(start_paused = true)]
async fn invalid_handoff_changes_nothing() {
    let cluster = Cluster::start(3, SHARDS, |_| {});
    wait_for_version_2(&cluster).await;
    let pairs = pairs_in_slots(&cluster, &MOVED).await;
    let mut epoch = 1;
    send_while_slots_move(&cluster, &mut epoch, &pairs, 1).await;
    let too_short = SplitShard {
        freeze_ms_max: 5,
        ..first_to_second()
    };
    let refused = split(&cluster, too_short, 0).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Invalid, "{refused}");
    let slow = split(&cluster, first_to_second(), 10).await.unwrap_err();
    assert_eq!(slow.reason, Reason::Invalid, "{slow}");
    cluster.clock.sleep(Duration::from_millis(10)).await;
    assert_eq!(send_while_slots_move(&cluster, &mut epoch, &pairs, 2).await, 0);
}
