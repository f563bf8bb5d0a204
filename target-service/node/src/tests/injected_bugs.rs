//! Positive controls: each bug injected into the node has its intended effect.

use chat_state::{chat::ids, env::Streams};
use firedrill_proto::chat::v1::OperationPhase;

use super::{
    cluster::{Cluster, default_call},
    replica_moves::{begin, compacting, ended, held_by},
};
use crate::{ClientApi as _, InjectedBug};

#[tokio::test(start_paused = true)]
async fn ack_before_durable_loses_write_on_isolated_leader() {
    let cluster = Cluster::start(3, 1, |config| config.inject_bug = InjectedBug::AckBeforeDurable.into());
    let (a, b) = cluster.two_users().await;
    assert_eq!(cluster.send(&a, &b, 1).await.position, 1);
    let leader = cluster.leader(0).await;
    let status = cluster.status(leader).await.unwrap();
    assert_eq!(status.injected_bugs, "ack-before-durable");
    let others = cluster.cut_off(leader);
    let early = cluster.send_at(leader, &a, &b, 2).await.unwrap();
    assert_eq!(early.position, 2, "acknowledged by the leader alone");
    cluster
        .until("successor", async || {
            let mut led = false;
            for node in &others {
                led |= cluster.send_at(*node, &b, &a, 3).await.is_ok();
            }
            led.then_some(())
        })
        .await;
    cluster.heal();
    cluster.converge(0).await;
    let history = cluster.history(ids::conversation_id(a.user, b.user)).await;
    assert!(
        history
            .messages
            .iter()
            .all(|message| message.sender != a.user || message.client_id != 2)
    );
}

#[tokio::test(start_paused = true)]
async fn diverged_replica_is_never_promoted() {
    let cluster = Cluster::start(4, 1, |config| {
        compacting(config);
        config.inject_bug = InjectedBug::ForgetDedup.into();
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=30).await;
    cluster.upgraded().await;
    let operation = begin(&cluster, 1, 4).await;
    assert_eq!(ended(&cluster, operation).await, OperationPhase::Aborted);
    held_by(&cluster, &[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn unsynced_writes_are_lost_on_power_loss() {
    let mut cluster = Cluster::start(3, 1, |config| {
        config.inject_bug = InjectedBug::ForgetAfterPowerLoss.into()
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=10).await;
    let mut rng = Streams::new(1).stream("power");
    for node in 1..=3 {
        cluster.crash(node, false);
        cluster.disks[&node].power_loss(&mut rng);
    }
    (1..=3).for_each(|node| cluster.start_node(node));
    let history = cluster.history(ids::conversation_id(a.user, b.user)).await;
    assert!(history.messages.len() < 10, "some messages are lost");
}

#[tokio::test(start_paused = true)]
async fn stale_bug_serves_old_reads_on_isolated_leader() {
    for (bug, answers) in [(None, false), (Some(InjectedBug::Stale), true)] {
        let cluster = Cluster::start(3, 1, |config| config.inject_bug = bug.into());
        let (a, b) = cluster.two_users().await;
        assert_eq!(cluster.send(&a, &b, 1).await.position, 1);
        let old = cluster.leader(0).await;
        let others = cluster.cut_off(old);
        cluster
            .until("successor", async || {
                let mut sent = false;
                for node in &others {
                    sent |= cluster.send_at(*node, &a, &b, 2).await.is_ok();
                }
                sent.then_some(())
            })
            .await;
        let request = a.read(&b);
        let read = cluster.handle(old).history(request, default_call()).await;
        assert_eq!(read.is_ok(), answers, "{read:?}");
        assert!(read.is_err() || read.is_ok_and(|read| read.last_position == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn state_machine_bugs_are_enabled_by_config() {
    let cluster = Cluster::start(3, 2, |config| config.inject_bug = InjectedBug::Redeliver.into());
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=120).await;
    // Every second delivery goes to the second device, and every 50th is repeated.
    let (delivered, _) = cluster.deliveries(&b, 2, 0).await;
    assert!(
        delivered.len() > 120,
        "some messages are delivered twice: {}",
        delivered.len()
    );
}

#[tokio::test(start_paused = true)]
async fn serve_after_removal_bug_answers_for_moved_shard() {
    for (bug, answers) in [(None, false), (Some(InjectedBug::ServeAfterRemoval), true)] {
        let cluster = Cluster::start(4, 1, |config| {
            config.everywhere_up_to = 0;
            config.inject_bug = bug.into();
        });
        let (a, b) = cluster.two_users().await;
        cluster.send(&a, &b, 1).await;
        super::replica_moves::moved(&cluster, 3, 4).await;
        let request = a.read(&b);
        let read = cluster.handle(3).history(request, default_call()).await;
        assert_eq!(read.is_ok(), answers, "{read:?}");
    }
}
