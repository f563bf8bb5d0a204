//! Tests of leader transfer with calls in flight.

use firedrill_proto::chat::v1::peer_message::Message;
use tokio::task::JoinSet;

use super::*;

/// Number of sends queued before the transfer request, and again after it.
const EACH: u64 = 20;

/// Starts three nodes with one shard. Returns the cluster, two users, the leader and the transfer target.
async fn setup() -> (Cluster, TestUser, TestUser, u64, u64) {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1000).await;
    let old = cluster.leader(0).await;
    (cluster, a, b, old, 1 + old % 3)
}

/// Queues sends before and after a transfer request, all at once. Returns their results in order.
async fn send_around_transfer(
    node: &NodeHandle,
    (a, b): (&TestUser, &TestUser),
    to: u64,
) -> Vec<(u64, Answer<SendResponse>)> {
    let mut calls = JoinSet::new();
    for id in 1..=2 * EACH {
        if id == EACH + 1 {
            let node = node.clone();
            calls.spawn(async move {
                let asked = node.ask(TransferLeaderRequest { shard: 0, to }).await;
                asked.map(|answer| assert_eq!(answer.to, to)).unwrap();
                None
            });
        }
        let (node, request) = (node.clone(), a.message(b, id));
        calls.spawn(async move { Some((id, node.ask(request).await)) });
    }
    let mut answers: Vec<_> = calls.join_all().await.into_iter().flatten().collect();
    answers.sort_by_key(|(id, _)| *id);
    answers
}

/// Splits results into those of the sends before and after the transfer request.
fn halves(answers: Vec<(u64, Answer<SendResponse>)>) -> (Vec<Answer<SendResponse>>, Vec<Answer<SendResponse>>) {
    let (before, after): (Vec<_>, Vec<_>) = answers.into_iter().partition(|(id, _)| *id <= EACH);
    let strip = |half: Vec<(u64, Answer<SendResponse>)>| half.into_iter().map(|(_, answer)| answer).collect();
    (strip(before), strip(after))
}

fn refusals(answers: Vec<Answer<SendResponse>>) -> Vec<Refusal> {
    answers.into_iter().map(|answer| answer.unwrap_err()).collect()
}

/// Drops the Raft messages for which `keep` is false.
fn filter_raft(cluster: &Cluster, keep: impl Fn(u64, RaftMessageKind) -> bool + Send + 'static) {
    *cluster.network.filter.lock().unwrap() = Some(Box::new(move |from, _, messages: Vec<PeerMessage>| {
        let kept = messages.into_iter().filter(|message| match &message.message {
            Some(Message::Raft(raft)) => keep(from, raft.kind()),
            _ => true,
        });
        kept.collect()
    }));
}

#[tokio::test(start_paused = true)]
async fn earlier_calls_complete_and_held_calls_are_redirected() {
    let (cluster, a, b, old, to) = setup().await;
    let (before, after) = halves(send_around_transfer(&cluster.handle(old), (&a, &b), to).await);
    let positions: BTreeSet<u64> = before.into_iter().map(|sent| sent.unwrap().position).collect();
    assert_eq!(positions, (2..=1 + EACH).collect(), "each send was applied once");
    for refused in refusals(after) {
        assert_eq!((refused.reason, refused.leader), (Reason::NotLeader, Some(to)));
        assert_eq!(refused.retry_after, None, "the redirect needs no delay");
    }
    for id in EACH + 1..=2 * EACH {
        let sent = cluster.send_at(to, &a, &b, id).await.unwrap();
        assert_eq!(
            (sent.position, sent.repeated),
            (id + 1, false),
            "the redirected send had not been applied"
        );
    }
    cluster.converge(0).await;
}

#[tokio::test(start_paused = true)]
async fn old_leader_serves_held_calls_if_transfer_fails() {
    let (cluster, a, b, old, to) = setup().await;
    filter_raft(&cluster, |_, kind| kind != RaftMessageKind::TimeoutNow);
    let answers = send_around_transfer(&cluster.handle(old), (&a, &b), to).await;
    let positions: BTreeSet<u64> = answers.into_iter().map(|(_, sent)| sent.unwrap().position).collect();
    assert_eq!(positions, (2..=1 + 2 * EACH).collect());
    assert_eq!(cluster.leader(0).await, old);
}

/// The new leader is elected and then goes silent. The old leader cannot learn the outcomes, and callers must not wait
/// forever.
#[tokio::test(start_paused = true)]
async fn proposals_time_out_if_new_leader_is_silent() {
    let (cluster, a, b, old, to) = setup().await;
    let quiet = |kind| {
        matches!(
            kind,
            RaftMessageKind::Append | RaftMessageKind::Heartbeat | RaftMessageKind::Snapshot
        )
    };
    filter_raft(&cluster, move |from, kind| from != to || !quiet(kind));
    // Only the new leader acknowledges the old leader's proposals, so it is unknown whether they committed.
    let asked = cluster.clock.now();
    let answers = send_around_transfer(&cluster.handle(old), (&a, &b), to).await;
    let took = cluster.clock.now() - asked;
    let timing = &cluster.configs[&old].timing;
    assert!(took.as_millis() < 3 * u128::from(timing.election_ms_max), "{took:?}");
    let (_, after) = halves(answers);
    for refused in refusals(after) {
        assert_eq!(refused.reason, Reason::NotLeader, "{refused}");
    }
    *cluster.network.filter.lock().unwrap() = None;
    cluster.converge(0).await;
}

/// Writes one message at a time until `end`. No write may fail, have an unknown outcome or outlast a transfer.
async fn write_until(cluster: Arc<Cluster>, (a, b): (TestUser, TestUser), end: Duration) {
    let (mut node, mut id, mut began) = (1, 1, cluster.clock.now());
    while began < end {
        let handle = cluster.network.nodes.lock().unwrap().get(&node).cloned();
        let answer = match handle {
            Some(handle) => handle.ask(a.message(&b, id)).await,
            None => Err(Refusal::new(Reason::NotLeader, "the node has stopped")),
        };
        assert!(cluster.clock.now() - began <= Duration::from_millis(60), "write {id}");
        cluster.clock.sleep(Duration::from_millis(1)).await;
        match answer {
            Ok(sent) => {
                assert_eq!((sent.position, sent.repeated), (id, false));
                (id, began) = (id + 1, cluster.clock.now());
            }
            Err(refusal) => {
                assert_eq!(refusal.reason, Reason::NotLeader, "{refusal}");
                node = refusal.leader.filter(|it| *it != node).unwrap_or(node % 3 + 1);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transfers_and_a_graceful_stop_under_load_fail_no_write() {
    let (cluster, mut writers) = (Arc::new(setup().await.0), JoinSet::new());
    let end = cluster.clock.now() + Duration::from_millis(400);
    for number in 0..24 {
        let from = cluster.new_user(&format!("1555{number:04}")).await;
        let to = cluster.new_user(&format!("1666{number:04}")).await;
        writers.spawn(write_until(cluster.clone(), (from, to), end));
    }
    for _ in 0..10 {
        let leader = cluster.leader(0).await;
        let request = TransferLeaderRequest {
            shard: 0,
            to: leader % 3 + 1,
        };
        cluster.handle(leader).ask(request).await.unwrap();
        cluster.clock.sleep(Duration::from_millis(20)).await;
        assert_eq!(cluster.leader(0).await, request.to);
    }
    let leader = cluster.leader(0).await;
    cluster.handle(leader).stop().await;
    cluster.network.nodes.lock().unwrap().remove(&leader);
    assert!(
        cluster.clock.now() + Duration::from_millis(60) < end,
        "the load outlasts the stop"
    );
    writers.join_all().await;
}
