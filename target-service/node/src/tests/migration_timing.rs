//! Tests of how long migrations pause and when they give up.

use std::time::Duration;

use firedrill_proto::chat::v1::{MoveLeader, OperationPhase, ReturnZone, migration_goal::Goal};

use super::{
    cluster::Cluster,
    migrations::{done, drain_zone, ended, migration, placement, start, start_throttled, zoned},
    replica_moves::{begin, spread},
};

/// Drops messages to `nodes` while still delivering messages from them.
fn block_inbound(cluster: &Cluster, nodes: &[u64]) {
    let mut cut = cluster.network.cut.lock().unwrap();
    for from in cluster.nodes() {
        cut.extend(nodes.iter().filter(|to| **to != from).map(|to| (from, *to)));
    }
}

#[tokio::test(start_paused = true)]
async fn stage_pause_starts_after_last_move() {
    let cluster = Cluster::start(6, 4, zoned);
    cluster.leader(0).await;
    cluster.clock.sleep(Duration::from_secs(2)).await;

    let out = drain_zone("b");
    let id = start_throttled(&cluster, out, 3).await;
    done(&cluster, id).await;
    let pause = Duration::from_secs(2);
    let back = Goal::ReturnZone(ReturnZone {
        zone: "b".to_owned(),
        stages: 2,
        pause_ms: 2000,
    });
    // The targets can send but not receive, so the first stage's last moves outlast the pause.
    block_inbound(&cluster, &[2, 5]);
    cluster.clock.sleep(Duration::from_secs(4)).await;
    let id = start_throttled(&cluster, back, 3).await;
    let active_moves = async || {
        let operations = placement(&cluster).await.operations.into_iter();
        let operations = operations.filter_map(|it| it.operation);
        operations
            .filter(|it| it.migration == id && chat_state::placement::is_active(it))
            .count()
    };
    cluster
        .until("active moves", async || (active_moves().await >= 2).then_some(()))
        .await;
    cluster.clock.sleep(pause + Duration::from_millis(500)).await;
    cluster.heal();
    cluster
        .until("end of the moves", async || (active_moves().await == 0).then_some(()))
        .await;
    let paused = cluster.clock.now();
    cluster
        .until("second stage", async || {
            let found = migration(&cluster, id).await?;
            (found.stage == 2).then_some(())
        })
        .await;
    let paused = cluster.clock.now() - paused;
    assert!(paused + Duration::from_millis(100) >= pause, "paused for {paused:?}");
    done(&cluster, id).await;
}

#[tokio::test(start_paused = true)]
async fn leader_move_aborts_when_target_loses_its_replica() {
    let cluster = Cluster::start(4, 1, spread);
    cluster.leader(0).await;
    cluster.isolate(3, &[1, 2, 4]);
    cluster.clock.sleep(Duration::from_secs(4)).await;
    let id = start(&cluster, Goal::MoveLeader(MoveLeader { shard: 0, to: 3 })).await;
    begin(&cluster, 3, 4).await;
    let ended = ended(&cluster, id).await;
    assert_eq!(ended.phase(), OperationPhase::Aborted);
    assert!(ended.reason.contains("no longer by node 3"), "{}", ended.reason);
    assert!(ended.failures <= 1, "{ended:?}");
}
