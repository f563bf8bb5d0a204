//! Tests replacing a node that lost its disk. Its id is retired, and no other node may be wiped while that would cost a
//! quorum.

use std::assert_matches;

use super::{
    replica_moves::{begin, ended, held_by},
    *,
};

async fn statuses(cluster: &Cluster, nodes: &[u64]) -> Vec<StatusResponse> {
    let mut responses = Vec::new();
    for node in nodes {
        responses.push(cluster.status(*node).await.unwrap());
    }
    responses
}

#[tokio::test(start_paused = true)]
async fn lost_node_is_rebuilt_under_new_id_and_blocks_wipes() {
    let mut cluster = Cluster::start(4, 1, |config| config.initial_members = vec![1, 2, 3]);
    let (mut a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=20).await;
    held_by(&cluster, &[1, 2, 3]).await;
    let wiped = cluster.configs[&2].clone();
    // The placement group elects its leader independently of the shards.
    let led = cluster.until("placement leader", async || {
        let all = statuses(&cluster, &[1, 3, 4]).await;
        let known = all
            .iter()
            .all(|it| it.placement.as_ref().is_some_and(|placement| placement.leader != 0));
        known.then_some(all)
    });
    let all = led.await;
    check_removable(&wiped, &all).expect("all nodes are healthy");
    assert_matches!(
        check_removable(&wiped, &all[..1]),
        Err(WipeError::Quorum { .. }),
        "a node that was not queried counts as lost"
    );

    cluster.crash(3, true);
    cluster.disks.insert(3, SimDisk::new());
    cluster.configs.get_mut(&3).unwrap().bootstrap = false;
    cluster.start_node(3);
    let refused = cluster.exit_error(3).await;
    assert!(refused.contains("under an id that was never used"), "{refused}");
    cluster.network.nodes.lock().unwrap().remove(&3);

    // One of three voters is already lost, so wiping another would lose the majority.
    let left = statuses(&cluster, &[1, 4]).await;
    let refused = check_removable(&wiped, &left).unwrap_err().to_string();
    assert!(
        refused.contains("shard 0 would be left with [1] of its voters [1, 2, 3], and needs 2"),
        "{refused}"
    );

    let operation = begin(&cluster, 3, 4).await;
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Done);
    held_by(&cluster, &[1, 2, 4]).await;
    // The shard has recovered, but the placement group still lacks one of its members.
    let left = statuses(&cluster, &[1, 4]).await;
    let refused = check_removable(&wiped, &left).unwrap_err().to_string();
    assert!(
        refused.contains("the placement group would be left with [1]"),
        "{refused}"
    );

    // Acknowledged writes survive when the new node is part of the majority.
    (cluster.epoch, a.epoch) = (3, 3);
    cluster.crash(1, true);
    let history = cluster.history(ids::conversation_id(a.user, b.user)).await;
    assert_sequence(1..=20, history.messages.iter().map(|it| it.position));
    assert_eq!(cluster.send(&a, &b, 21).await.position, 21);
    held_by(&cluster, &[2, 4]).await;
}
