//! Tests of rollouts: the test restarts the nodes, and the current placement leader tracks the progress.

use std::{sync::atomic::Ordering, time::Duration};

use firedrill_proto::chat::v1::{OperationPhase, RollOut, RollOutStage, migration_goal::Goal};

use super::{
    cluster::Cluster,
    migrations::{blocked_on, done, migration, rejected, start},
    versions::restart_as,
};

fn roll_out(stages: &[&[u64]], to: &str) -> Goal {
    let stage = |nodes: &&[u64]| RollOutStage { nodes: nodes.to_vec() };
    Goal::RollOut(RollOut {
        stages: stages.iter().map(stage).collect(),
        to: to.to_owned(),
        settle_ms: 300,
    })
}

#[tokio::test(start_paused = true)]
async fn rollout_counts_restarts_with_the_target_release() {
    let mut cluster = Cluster::start(3, 2, |config| config.versions.protocol = 1);
    cluster.clock.sleep(Duration::from_secs(3)).await;
    let goal = roll_out(&[&[1], &[2, 3]], "2");
    let id = start(&cluster, goal.clone()).await;
    assert_eq!(start(&cluster, goal).await, id, "repeating the request is idempotent");
    // Every node restarts, including the placement leader. Node 1 first comes back with its old release.
    for (node, protocol, restarted) in [(1, 1, 0), (1, 2, 1), (2, 2, 2), (3, 2, 3)] {
        let next = cluster
            .until("restart request", async || {
                blocked_on(&cluster, id)
                    .await
                    .filter(|why| why.contains("is to be restarted"))
            })
            .await;
        assert_eq!(next, format!("node {node} is to be restarted as release 2"));
        cluster.wall_ms.fetch_add(1000, Ordering::Relaxed);
        restart_as(&mut cluster, node, protocol).await;
        cluster.clock.sleep(Duration::from_secs(2)).await;
        let counted = async || migration(&cluster, id).await.filter(|it| it.items_done == restarted);
        cluster.until("expected restart count", counted).await;
    }
    let ended = done(&cluster, id).await;
    let restarts = ended.restarts.iter().map(|it| (it.stage, it.node, it.release.as_str()));
    assert_eq!(restarts.collect::<Vec<_>>(), [(1, 1, "1"), (2, 2, "1"), (2, 3, "1")]);
    let phases = ended.phases.iter().map(|mark| (mark.phase(), mark.stage));
    let phases: Vec<_> = phases.collect();
    let stage = |stage: u32| [(OperationPhase::RestartNodes, stage), (OperationPhase::Settle, stage)];
    assert_eq!(
        phases,
        [&stage(1)[..], &stage(2), &[(OperationPhase::Done, 2)]].concat()
    );
}

#[tokio::test(start_paused = true)]
async fn rollout_is_refused_if_quorum_is_at_risk() {
    let mut cluster = Cluster::start(3, 2, |_| {});
    cluster.leader(0).await;
    cluster.crash(3, true);
    cluster.clock.sleep(Duration::from_secs(4)).await;
    for (node, why) in [
        (1, "without node 1 shard 0 would lose its quorum"),
        (3, "node 3 has not reported recently"),
    ] {
        let goal = roll_out(&[&[node]], "");
        let refused = rejected(&cluster, goal).await;
        assert!(refused.message.contains(why), "{refused}");
    }
}
