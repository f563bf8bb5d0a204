//! Tests of whole nodes under the faults that they must survive.

mod accounts;
mod backup;
mod bad_input;
mod clock_skew;
mod cluster;
mod cluster_move;
mod features;
mod full_user_log;
mod groups;
mod leader_transfer;
mod migrations;
mod overload;
mod rebuild;
mod replica_moves;
mod sessions;
mod slots;
mod snapshots;
mod storage;
mod traces;
mod versions;

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use chat_state::{
    chat::ids,
    env::{Disk, SimDisk, Streams},
};
use firedrill_proto::chat::v1::{peer_message::Message, start_operation_request::Operation, subscribe_event::Event, *};

use chat_node::{Refusal, *};
use cluster::*;

#[tokio::test(start_paused = true)]
async fn messages_are_stored_and_delivered_in_order() {
    let cluster = Cluster::start(3, 4, |_| {});
    let (a, b) = cluster.two_users().await;
    for id in 1..=20 {
        let sent = cluster.send(&a, &b, id).await;
        assert_eq!((sent.position, sent.repeated), (id, false));
    }
    assert!(
        cluster.send(&a, &b, 7).await.repeated,
        "a repeated send returns the first result"
    );
    assert_sequence(1..=20, cluster.client_ids(&a, &b).await);
    for device in 1..=2 {
        let (delivered, position) = cluster.deliveries(&b, device, 0).await;
        assert_sequence(1..=20, delivered.iter().map(|delivery| delivery.sequence));
        assert_sequence(1..=20, delivered.iter().map(|delivery| delivery.position));
        assert_eq!(position.last_sequence, 20);
    }
    let (delivered, _) = cluster.deliveries(&b, 1, 15).await;
    assert_sequence(16..=20, delivered.iter().map(|delivery| delivery.sequence));
    let answer = cluster.rpc(b.acknowledge(2, 12)).await;
    assert_eq!(answer.acknowledged, 12);
    let early = b.subscribe(2, 11);
    let leader = cluster.handle(cluster.leader(ids::owner(b.user, 4)).await);
    let refused = leader.refusal(early).await;
    assert_eq!(refused.reason, Reason::Resync);
    assert!(
        refused.message.contains("11") && refused.message.contains("12"),
        "{refused}"
    );
    let (delivered, _) = cluster.deliveries(&b, 2, 12).await;
    assert_sequence(13..=20, delivered.iter().map(|delivery| delivery.sequence));
    for shard in 0..4 {
        cluster.converge(shard).await;
    }
}

#[tokio::test(start_paused = true)]
async fn batch_interval_limits_the_rounds_of_the_event_loop() {
    for (batch_ms, expected) in [(0, 200..usize::MAX), (10, 1..50)] {
        let cluster = Cluster::start(3, 1, |config| config.timing.batch_ms = batch_ms);
        let (a, b) = cluster.two_users().await;
        let leader = cluster.leader(0).await;
        let (follower, rounds) = (leader % 3 + 1, Arc::new(Mutex::new(BTreeSet::new())));
        let (seen, clock) = (rounds.clone(), cluster.clock.clone());
        *cluster.network.filter.lock().unwrap() = Some(Box::new(move |from, to, messages| {
            seen.lock()
                .unwrap()
                .extend(((from, to) == (leader, follower)).then(|| clock.now()));
            messages
        }));
        let mut sends = Vec::new();
        for id in 1..=200 {
            sends.push(cluster.handle(leader).spawn(a.message(&b, id)));
            cluster.clock.sleep(Duration::from_millis(1)).await;
        }
        for send in sends {
            send.await.unwrap().unwrap();
        }
        let rounds = rounds.lock().unwrap().len();
        assert!(expected.contains(&rounds), "{rounds} rounds with {batch_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_of_streams_share_slots() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let fourth_heartbeat = async |request, delay_ms| {
        cluster.clock.sleep(Duration::from_millis(delay_ms)).await;
        let mut stream = cluster.subscribe(request).await;
        for _ in 0..4 {
            while !matches!(stream.recv().await.unwrap().unwrap().event, Some(Event::Position(_))) {}
        }
        cluster.clock.now()
    };
    let times = tokio::join!(
        fourth_heartbeat(a.subscribe(1, 0), 0),
        fourth_heartbeat(b.subscribe(1, 0), 125)
    );
    for at in <[_; 2]>::from(times) {
        assert!(at.as_millis() % 250 < 25, "{times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn open_stream_resumes_after_backpressure() {
    let cluster = Cluster::start(3, 2, |_| {});
    let (a, b) = cluster.two_users().await;
    let mut stream = cluster.subscribe(b.subscribe(1, 0)).await;
    // Send more than the queue holds without reading. The rest arrives once reading starts.
    cluster.send_all(&a, &b, 1..=200).await;
    let read = cluster.clock.now();
    let mut sequences = Vec::new();
    while sequences.len() < 200 {
        if let Event::Delivery(delivery) = stream.recv().await.unwrap().unwrap().event.unwrap() {
            sequences.push(delivery.sequence);
        }
    }
    assert_sequence(1..=200, sequences);
    let took = cluster.clock.now() - read;
    assert!(
        took < Duration::from_millis(200),
        "pushing resumes before the next heartbeat: {took:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn failover_is_fast_on_reset_and_timed_on_silence() {
    for reset in [true, false] {
        let mut cluster = Cluster::start(3, 1, |_| {});
        let (a, b) = cluster.two_users().await;
        cluster.send(&a, &b, 1).await;
        let old = cluster.leader(0).await;
        let killed = cluster.clock.now();
        cluster.crash(old, reset);
        let sent = cluster.send(&a, &b, 2).await;
        let took = cluster.clock.now() - killed;
        assert_eq!(sent.position, 2);
        match reset {
            true => assert!(took < Duration::from_millis(50), "{took:?}"),
            false => assert!(
                (Duration::from_millis(200)..Duration::from_secs(2)).contains(&took),
                "{took:?}"
            ),
        }
        assert_ne!(cluster.leader(0).await, old);
        cluster.start_node(old);
        cluster.converge(0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_nodes_do_not_transfer_to_each_other() {
    for stopping in [2, 3] {
        let cluster = Cluster::start(3, 6, |_| {});
        for shard in 0..6 {
            cluster.leader(shard).await;
        }
        let started = cluster.clock.now();
        let mut stops = tokio::task::JoinSet::new();
        for node in 1..=stopping {
            let handle = cluster.handle(node);
            stops.spawn(async move { handle.stop().await });
        }
        while stops.join_next().await.is_some() {}
        let took = cluster.clock.now() - started;
        assert!(took < Duration::from_millis(200), "{stopping} nodes: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_stop_caller_waits_for_shutdown() {
    let mut cluster = Cluster::start(3, 2, |_| {});
    let node = cluster.leader(0).await;
    let mut stops = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let handle = cluster.handle(node);
        stops.spawn(async move {
            handle.stop().await;
            handle.is_alive()
        });
    }
    while let Some(alive) = stops.join_next().await {
        assert!(!alive.unwrap(), "stop returned while the node was alive");
    }
    assert!(cluster.tasks.remove(&node).unwrap().await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_on_request() {
    let cluster = Cluster::start(3, 1, |_| {});
    let old = cluster.leader(0).await;
    let to = 1 + old % 3;
    let request = TransferLeaderRequest { shard: 0, to };
    let other = cluster.handle(to).refusal(request).await;
    assert_eq!((other.reason, other.leader), (Reason::NotLeader, Some(old)));
    cluster.rpc(request).await;
    cluster.wait("new leader", async || cluster.leader(0).await == to).await;
}

#[tokio::test(start_paused = true)]
async fn acked_writes_survive_cluster_wide_power_loss() {
    let mut cluster = Cluster::start(3, 2, |config| config.retention.checkpoint_every = 10);
    let (a, b) = cluster.two_users().await;
    let mut rng = Streams::new(1).stream("power");
    for round in 0..4 {
        for id in 1..=15 {
            cluster.send(&a, &b, round * 15 + id).await;
        }
        for node in 1..=3 {
            cluster.crash(node, false);
            cluster.disks[&node].power_loss(&mut rng);
        }
        (1..=3).for_each(|node| cluster.start_node(node));
    }
    assert_sequence(1..=60, cluster.client_ids(&a, &b).await);
    let (delivered, _) = cluster.deliveries(&b, 2, 0).await;
    assert_sequence(1..=60, delivered.iter().map(|delivery| delivery.client_id));
    for shard in 0..2 {
        cluster.converge(shard).await;
    }
}

/// A crash between installing a snapshot and recording it in the log leaves the state ahead of the log.
#[tokio::test(start_paused = true)]
async fn lost_log_is_reset_but_lost_state_is_quarantined() {
    let mut cluster = Cluster::start(1, 1, |config| config.retention.checkpoint_every = 1);
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=5).await;
    cluster.crash(1, false);
    cluster.clear_dir(1, "log");
    cluster.start_node(1);
    assert_eq!(cluster.send(&a, &b, 6).await.position, 6);
    let log = cluster.shard(1, 0).await.unwrap();
    assert!(log.first_index > 5, "the log continues after the state: {log:?}");
    cluster.handle(1).stop().await;
    cluster.clear_dir(1, "state");
    cluster.start_node(1);
    let status = cluster.status(1).await.unwrap();
    let [found] = &status.quarantined[..] else {
        panic!("{status:?}");
    };
    assert!(
        found.file == "state/shard-0000.redb" && found.what.contains("the log starts after"),
        "{found:?}"
    );
}

/// Two nodes with the old configuration and three with the new one would form two majorities.
#[tokio::test(start_paused = true)]
async fn config_with_other_members_than_log_is_refused() {
    let mut cluster = Cluster::start(3, 2, |_| {});
    cluster.leader(0).await;
    cluster.crash(1, false);
    cluster.disks[&1].power_loss(&mut Streams::new(1).stream("power"));
    let old = cluster.configs[&1].clone();
    let at = old.peers[&1];
    cluster.configs.get_mut(&1).unwrap().peers.extend([(4, at), (5, at)]);
    cluster.start_node(1);
    let what = cluster.exit_error(1).await;
    assert!(what.contains("[1, 2, 3]") && what.contains("[1, 2, 3, 4, 5]"), "{what}");
    cluster.configs.insert(1, old);
    cluster.start_node(1);
    cluster.converge(0).await;
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_steps_down_with_unknown_outcomes() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let old = cluster.leader(0).await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    let mut stream = cluster.subscribe(b.subscribe(1, 0)).await;
    cluster.isolate(old, &others);
    let started = cluster.clock.now();
    let stranded = cluster.send_at(old, &a, &b, 1).await.unwrap_err();
    assert_eq!(stranded.reason, Reason::Maybe);
    let took = cluster.clock.now() - started;
    assert!(
        took < Duration::from_secs(1),
        "the call fails on step-down, not at its deadline: {took:?}"
    );
    let ended = loop {
        if let Err(refusal) = stream.recv().await.expect("the stream ends with an error") {
            break refusal;
        }
    };
    assert_eq!(ended.reason, Reason::NotLeader);
    let read = a.read(&b);
    cluster.sleep_ms(3000).await;
    let refused = cluster.handle(old).refusal(read).await;
    assert_eq!(refused.reason, Reason::NoQuorum);
    assert!(refused.retry_after.is_some());
    // The majority keeps serving, and a retry with the same client id is stored exactly once.
    for node in others {
        let _ = cluster.send_at(node, &a, &b, 1).await;
    }
    cluster.heal();
    cluster.send(&a, &b, 1).await;
    cluster.converge(0).await;
    let history = cluster.history(read.conversation).await;
    assert_sequence(1..=1, history.messages.iter().map(|message| message.client_id));
}

#[tokio::test(start_paused = true)]
async fn call_over_limit_is_refused_with_retry_delay() {
    let cluster = Cluster::start(3, 1, |config| config.bounds.proposals_per_shard = 3);
    let (a, b) = cluster.two_users().await;
    let leader = cluster.leader(0).await;
    cluster.cut_off(leader);
    let handle = cluster.handle(leader);
    let stuck = [1, 2, 3].map(|id| handle.spawn(a.message(&b, id)));
    tokio::task::yield_now().await;
    let started = cluster.clock.now();
    let refused: Refusal = handle.refusal(a.message(&b, 4)).await;
    assert_eq!((refused.reason, cluster.clock.now()), (Reason::Overloaded, started));
    assert!(refused.retry_after.is_some());
    for stuck in stuck {
        assert_eq!(stuck.await.unwrap().unwrap_err().reason, Reason::Maybe);
    }
}

#[tokio::test(start_paused = true)]
async fn logins_over_the_rate_get_a_retry_delay() {
    let cluster = Cluster::start(1, 1, |config| {
        config.bounds.logins_per_second = 10;
        config.bounds.login_burst = 2;
    });
    let a = cluster.new_user("15550001").await;
    let again = login(a.user, 3, 1, 9);
    let refused = cluster.handle(1).refusal(again).await;
    assert_eq!(refused.reason, Reason::Overloaded);
    cluster.clock.sleep(refused.retry_after.unwrap()).await;
    // Logins that fail anyway use no tokens.
    for n in 1..=5 {
        let unknown_user = OpenSessionRequest {
            user: a.user + n,
            ..again
        };
        let refused = cluster.handle(1).refusal(unknown_user).await;
        assert_eq!(refused.reason, Reason::NoSuchUser);
        let no_device = OpenSessionRequest { device: 99, ..again };
        let refused = cluster.handle(1).refusal(no_device).await;
        assert_eq!(refused.reason, Reason::Invalid);
    }
    assert!(cluster.handle(1).ask(again).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn fenced_session_cannot_send_or_receive() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let mut stream = cluster.subscribe(a.subscribe(1, 0)).await;
    let fence = FenceRequest {
        shard: 0,
        sessions: vec![a.sessions[&1]],
        epoch: 1,
    };
    cluster.rpc(fence).await;
    let leader = cluster.handle(cluster.leader(0).await);
    let refused = leader.refusal(a.message(&b, 1)).await;
    assert_eq!(refused.reason, Reason::SessionEnded);
    loop {
        match stream.recv().await {
            Some(Err(refusal)) => break assert_eq!(refusal.reason, Reason::SessionEnded),
            Some(Ok(_)) => {}
            None => panic!("the stream ended without an error"),
        }
    }
    assert!(leader.ask(b.message(&a, 1)).await.is_ok(), "other sessions still work");
}

/// Each of these messages once crashed a node or blocked its outbox forever.
#[tokio::test(start_paused = true)]
async fn malformed_peer_messages_do_not_crash_or_block_node() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    let (delivered, _) = cluster.deliveries(&b, 1, 0).await;
    assert_eq!(delivered.len(), 1);
    let leader = cluster.leader(0).await;
    let follower = 1 + leader % 3;
    let status = cluster.shard(leader, 0).await.unwrap();
    let inject = |from: u64, to: u64, message| {
        let message = PeerMessage {
            shard: 0,
            message: Some(message),
            traces: Vec::new(),
        };
        cluster.handle(to).deliver(from, vec![message]);
    };

    for (index, term) in [(status.last_index + 1000, status.term), (status.commit, status.term)] {
        let snapshot = Snapshot {
            index,
            term,
            conf_state: Some(ConfState {
                voters: vec![1, 2, 3],
                ..ConfState::default()
            }),
            data: "no state at all".into(),
        };
        let raft = RaftMessage {
            kind: RaftMessageKind::Snapshot.into(),
            to: follower,
            from: leader,
            term: status.term,
            snapshot: Some(snapshot),
            ..RaftMessage::default()
        };
        inject(leader, follower, Message::Raft(raft));
    }
    for (from_shard, to_shard, through) in [(0, 0, 1 << 40), (0, 9, 0), (7, 0, 1)] {
        let ack = OutboxAck {
            from_shard,
            to_shard,
            through,
        };
        inject(follower, leader, Message::OutboxAck(ack));
    }
    let items = (2..70).map(|outbox_sequence| OutboxItem {
        outbox_sequence,
        body: vec![0; 1 << 20].into(),
        ..OutboxItem::default()
    });
    let batch = OutboxBatch {
        from_shard: 0,
        to_shard: 0,
        items: items.collect(),
    };
    inject(follower, leader, Message::Outbox(batch));

    cluster.send_all(&a, &b, 2..=20).await;
    let (delivered, _) = cluster.deliveries(&b, 1, 1).await;
    assert_sequence(2..=20, delivered.iter().map(|delivery| delivery.client_id));
    assert_eq!(cluster.leader(0).await, leader, "the malformed messages had no effect");
    cluster.converge(0).await;
    assert!((1..=3).all(|node| cluster.handle(node).is_alive()));
}

#[tokio::test(start_paused = true)]
async fn failed_sync_stops_only_that_node() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let leader = cluster.leader(0).await;
    cluster.disks[&leader].fail_next_sync("log");
    let refused = cluster.send_at(leader, &a, &b, 1).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Maybe);
    let ended = cluster.tasks.remove(&leader).unwrap().await.unwrap();
    assert_matches!(ended, Err(NodeError::Storage(_)));
    cluster.network.nodes.lock().unwrap().remove(&leader);
    cluster.send(&a, &b, 1).await;
}

#[tokio::test(start_paused = true)]
async fn noise_from_peers_is_ignored() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let leader = cluster.leader(0).await;
    let follower = 1 + leader % 3;
    let term = cluster.shard(follower, 0).await.unwrap().term;
    let raft = |kind: i32, to, from, index, commit| RaftMessage {
        kind,
        to,
        from,
        term,
        index,
        commit,
        entries: vec![LogEntry::default(); (index % 3) as usize],
        ..Default::default()
    };
    for kind in -1..20 {
        for (to, from) in [
            (follower, leader),
            (leader, follower),
            (9, leader),
            (follower, 9),
            (follower, follower),
        ] {
            for (index, commit) in [(0, u64::MAX), (u64::MAX, 0), (1 << 40, 1 << 40), (4, 1 << 40)] {
                let message = raft(kind, to, from, index, commit);
                let wrapped = PeerMessage {
                    shard: 0,
                    message: Some(Message::Raft(message)),
                    traces: Vec::new(),
                };
                let receiver = if to == leader { leader } else { follower };
                cluster
                    .handle(receiver)
                    .deliver(from, vec![wrapped, PeerMessage::default()]);
            }
        }
    }
    cluster.send_all(&a, &b, 1..=5).await;
    cluster.converge(0).await;
    assert!(
        cluster.tasks.values().all(|task| !task.is_finished()),
        "no node panicked"
    );
}

#[tokio::test(start_paused = true)]
async fn queued_calls_are_redirected_on_stop() {
    // More calls than one loop iteration reads, all queued before the iteration that stops.
    const CALLS: usize = 1500;
    let cluster = Cluster::start(1, 1, |_| {});
    let node = cluster.handle(1);
    let read = HistoryRequest {
        conversation: 1,
        ..HistoryRequest::default()
    };
    let stop = tokio::spawn({
        let node = node.clone();
        async move { node.stop().await }
    });
    let calls: Vec<_> = (0..CALLS).map(|_| node.spawn(read)).collect();
    for call in calls {
        let refusal = call.await.unwrap().unwrap_err();
        assert_eq!(refusal.reason, Reason::NotLeader, "{refusal:?}");
    }
    stop.await.unwrap();
    assert!(!node.is_alive());
}
