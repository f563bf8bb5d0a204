//! Tests of conversation slot handoffs between the shards of a running cluster.

use super::*;

const SHARDS: u32 = 2;
/// The upper half of the slots of shard 0, which a split hands off by default.
const MOVED: [u32; 8] = [16, 18, 20, 22, 24, 26, 28, 30];

async fn split(cluster: &Cluster, split: SplitShard, bytes_per_second: u64) -> u64 {
    let started = cluster.start_operation(Operation::SplitShard(split), bytes_per_second);
    started.await.unwrap()
}

fn first_to_second() -> SplitShard {
    SplitShard {
        shard: 0,
        to: 1,
        ..SplitShard::default()
    }
}

async fn handoff(cluster: &Cluster, id: u64) -> HandoffOperation {
    let known = cluster.placement().await.handoffs;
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

/// Returns a cluster, and pairs of users whose conversations are in the slots that move.
async fn start() -> (Cluster, Vec<(TestUser, TestUser)>) {
    let cluster = Cluster::start(3, SHARDS, |_| {});
    cluster.upgraded().await;
    let pairs = cluster.pairs(|id| MOVED.contains(&ids::slot(id, SHARDS))).await;
    (cluster, pairs)
}

/// Sends once in each conversation, and returns how often a sender was told to wait.
async fn send_while_slots_move(cluster: &Cluster, epoch: &mut u64, pairs: &[(TestUser, TestUser)], id: u64) -> u64 {
    let mut moving = 0;
    for (from, to) in pairs {
        moving += cluster.send_routed(epoch, from, to, id).await;
    }
    moving
}

#[tokio::test(start_paused = true)]
async fn half_of_the_slots_move_under_writes() {
    let (cluster, pairs) = start().await;
    let mut epoch = 1;
    send_while_slots_move(&cluster, &mut epoch, &pairs, 1).await;
    let id = split(&cluster, first_to_second(), 0).await;
    assert_eq!(
        split(&cluster, first_to_second(), 0).await,
        id,
        "repeating the request is idempotent"
    );
    let mut n = 1;
    while handoff(&cluster, id).await.phase() != OperationPhase::Done {
        n += 1;
        send_while_slots_move(&cluster, &mut epoch, &pairs, n).await;
        cluster.sleep_ms(5).await;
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
    let routes = cluster.rpc(RoutesRequest {}).await;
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
    let again = cluster.rpc(again).await;
    assert!(again.repeated && again.position == 1, "{again:?}");
    let request = a.read(b);
    for node in cluster.nodes() {
        let refusal = cluster.handle(node).refusal(request).await;
        assert_eq!((refusal.reason, refusal.epoch), (Reason::StaleRoute, routes.epoch));
    }
    send_while_slots_move(&cluster, &mut epoch, &pairs, n + 1).await;
}

#[tokio::test(start_paused = true)]
async fn handoff_can_be_aborted_during_copy() {
    let (cluster, pairs) = start().await;
    let mut epoch = 1;
    for n in 1..20 {
        send_while_slots_move(&cluster, &mut epoch, &pairs, n).await;
    }
    let id = split(&cluster, first_to_second(), 1024).await;
    wait_for_phase(&cluster, id, &[OperationPhase::Copy]).await;
    assert_eq!(cluster.abort(id).await, Ok(OperationPhase::Aborting));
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
        let id = split(&cluster, split_shard, 0).await;
        wait_for_phase(&cluster, id, &[OperationPhase::Done]).await;
        send_while_slots_move(&cluster, &mut epoch, &pairs, at).await;
    }
}

#[tokio::test(start_paused = true)]
async fn freeze_does_not_time_out_when_log_time_lags() {
    let (cluster, pairs) = start().await;
    send_while_slots_move(&cluster, &mut 1, &pairs, 1).await;
    // Simulate all nodes having been down for days.
    cluster.wall_ms.fetch_add(3 * 24 * 60 * 60 * 1000, Ordering::Relaxed);
    let id = split(&cluster, first_to_second(), 0).await;
    let ended = wait_for_phase(&cluster, id, &[OperationPhase::Aborted, OperationPhase::Done]).await;
    assert_eq!(ended.phase(), OperationPhase::Done, "{}", ended.reason);
}
