//! Tests three real nodes through the client library over loopback. Disks are in memory, because real disks can stall
//! for seconds on a busy test machine.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use firedrill_proto::chat::v1::{
    AcknowledgeRequest, Caller, HistoryRequest, Role, SendRequest, SendResponse, SubscribeRequest,
    messaging_client::MessagingClient, subscribe_event::Event,
};
use target_service::{
    client::{Attempt, CallError, ChannelOptions, Channels, Client, RetryPolicy, Subscription},
    env::{Clock, SimDisk, Streams},
    grpc::from_status,
    node::{Bounds, NodeConfig, Reason},
    process::{Ended, RunningNode},
};

const NODES: u64 = 3;
/// Generous timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(180);

struct Cluster {
    disks: BTreeMap<u64, SimDisk>,
    bounds: Bounds,
    clients: BTreeMap<u64, SocketAddr>,
    peers: BTreeMap<u64, SocketAddr>,
    running: BTreeMap<u64, RunningNode>,
    runtime: tokio::runtime::Runtime,
    client: Client,
}

impl Cluster {
    fn start(bounds: Bounds) -> Self {
        let bind = || TcpListener::bind("127.0.0.1:0").unwrap();
        let listeners: BTreeMap<u64, _> = (1..=NODES).map(|node| (node, (bind(), bind()))).collect();
        let at = |listener: &TcpListener| listener.local_addr().unwrap();
        let clients: BTreeMap<_, _> = listeners
            .iter()
            .map(|(node, (client, _))| (*node, at(client)))
            .collect();
        let peers = listeners.iter().map(|(node, (_, peer))| (*node, at(peer))).collect();
        let options = ChannelOptions {
            connect_timeout: Duration::from_secs(5),
            ..ChannelOptions::default()
        };
        let addresses = clients.iter().map(|(node, at)| (*node, at.to_string())).collect();
        let client = Client::new(Channels::new(addresses, options));
        let mut cluster = Self {
            disks: (1..=NODES).map(|node| (node, SimDisk::new())).collect(),
            bounds,
            clients,
            peers,
            running: BTreeMap::new(),
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap(),
            client: client.with_timeout(Duration::from_secs(10)).with_silence_max(TIMEOUT),
        };
        for (node, (client, peer)) in listeners {
            let running = cluster.run(node, client, peer);
            cluster.running.insert(node, running);
        }
        cluster.wait(async |cluster| cluster.client.refresh_routes().await.unwrap());
        cluster
    }

    fn config(&self, node: u64) -> NodeConfig {
        let listen = [self.clients[&node], self.peers[&node]];
        NodeConfig {
            zone: format!("zone-{node}"),
            bootstrap: true,
            seed: 11,
            bounds: self.bounds.clone(),
            ..NodeConfig::new(node, self.peers.clone(), listen, "on-no-real-disk".into(), 4)
        }
    }

    fn run(&self, node: u64, client: TcpListener, peer: TcpListener) -> RunningNode {
        RunningNode::start_on(self.config(node), client, peer, Arc::new(self.disks[&node].clone())).unwrap()
    }

    fn restart(&mut self, node: u64) {
        let bind = |at: &SocketAddr| TcpListener::bind(at).expect("a dead node's port is free again");
        let running = self.run(node, bind(&self.clients[&node]), bind(&self.peers[&node]));
        self.running.insert(node, running);
    }

    /// Runs `work` with an overall timeout.
    fn wait<T>(&self, work: impl AsyncFnOnce(&Self) -> T) -> T {
        self.runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, work(self)).await.expect("test timed out") })
    }

    /// Retries with backoff until an attempt succeeds.
    async fn retry<T>(&self, mut attempt: impl AsyncFnMut(&Client) -> Attempt<T>) -> T {
        let mut policy = RetryPolicy::new(u32::MAX, Streams::new(5).stream("retry"));
        policy.max = Duration::from_millis(100);
        let clock = Clock::system();
        for attempts in 1.. {
            match attempt(&self.client).await.outcome {
                Ok(answer) => return answer,
                Err(error) => {
                    let wait = policy
                        .wait(attempts, &error)
                        .unwrap_or_else(|| panic!("non-retryable error: {error}"));
                    clock.sleep(wait).await;
                }
            }
        }
        unreachable!("the caller's timeout bounds this loop")
    }

    async fn user(&self, phone: &str) -> u64 {
        self.retry(async |client| client.sign_up(phone).await).await.user
    }

    async fn session(&self, user: u64, device: u32) -> u64 {
        self.retry(async |client| client.open_session(user, device, 1).await)
            .await
            .session
    }

    async fn send(&self, from: (u64, u64), to: u64, client_id: u64) -> SendResponse {
        let request = SendRequest {
            sender: from.0,
            device: 1,
            session: from.1,
            recipient: to,
            client_id,
            body: format!("message {client_id}").into_bytes().into(),
            ..SendRequest::default()
        };
        self.retry(async |client| client.send(request.clone()).await).await
    }

    /// Asserts that `conversation` holds the messages with client ids `1..=last` in order, as read by `reader`.
    async fn assert_stored(&self, (user, session): (u64, u64), conversation: u64, last: u64) {
        let read = HistoryRequest {
            conversation,
            caller: Some(Caller {
                user,
                device: 1,
                session,
            }),
            ..HistoryRequest::default()
        };
        let page = self.retry(async |client| client.history(read).await).await;
        let stored: Vec<_> = page.messages.iter().map(|it| (it.position, it.client_id)).collect();
        assert_eq!(stored, (1..=last).map(|n| (n, n)).collect::<Vec<_>>());
    }

    async fn subscribe(&self, user: u64, device: u32, session: u64, after: u64) -> Subscription {
        let request = SubscribeRequest {
            user,
            device,
            session,
            after,
            ..SubscribeRequest::default()
        };
        self.retry(async |client| client.subscribe(request).await).await
    }

    fn leader_of(&self, shard: u32) -> u64 {
        self.wait(async |cluster| {
            loop {
                for node in cluster.running.keys() {
                    let Ok(status) = cluster.client.status(*node).await else {
                        continue;
                    };
                    if status
                        .shards
                        .iter()
                        .any(|replica| replica.shard == shard && replica.role == i32::from(Role::Leader))
                    {
                        return *node;
                    }
                }
                tokio::task::yield_now().await;
            }
        })
    }
}

/// Returns the sequences and bodies of the next `count` deliveries.
async fn deliveries(stream: &mut Subscription, count: usize) -> Vec<(u64, String)> {
    let mut got = Vec::new();
    while got.len() < count {
        if let Event::Delivery(delivery) = stream.next().await.expect("the stream stays open") {
            got.push((delivery.sequence, String::from_utf8(delivery.body.to_vec()).unwrap()));
        }
    }
    got
}

/// Retries until the call fails with a non-retryable error, and returns that error.
async fn permanent_error(mut attempt: impl AsyncFnMut() -> Result<(), CallError>) -> CallError {
    loop {
        match attempt().await {
            Ok(()) => panic!("the call unexpectedly succeeded"),
            Err(error) if error.may_retry() => tokio::task::yield_now().await,
            Err(error) => return error,
        }
    }
}

fn expected(sequences: impl Iterator<Item = u64>) -> Vec<(u64, String)> {
    sequences.map(|n| (n, format!("message {n}"))).collect()
}

#[test]
fn devices_receive_in_order_and_resume_from_cursor() {
    let cluster = Cluster::start(Bounds::default());
    cluster.wait(async |cluster| {
        let (ann, bob) = (cluster.user("+4930000001").await, cluster.user("+4930000002").await);
        assert_eq!(
            cluster.user("+49 30 000001").await,
            ann,
            "the same number must map to the same account"
        );
        let from = (ann, cluster.session(ann, 1).await);
        let sessions = [cluster.session(bob, 1).await, cluster.session(bob, 2).await];
        let mut streams = Vec::new();
        for (device, session) in (1..).zip(sessions) {
            streams.push(cluster.subscribe(bob, device, session, 0).await);
        }
        for client_id in 1..=20 {
            assert_eq!(cluster.send(from, bob, client_id).await.position, client_id);
        }
        for stream in &mut streams {
            assert_eq!(deliveries(stream, 20).await, expected(1..=20));
        }
        // Nothing is pending, so the stream reports that it is current.
        let current = loop {
            if let Event::Position(position) = streams[0].next().await.expect("the stream stays open")
                && position.current
            {
                break position;
            }
        };
        assert_eq!(current.last_sequence, 20);

        streams.clear();
        let cursor = AcknowledgeRequest {
            user: bob,
            device: 1,
            session: sessions[0],
            sequence: 10,
            ..AcknowledgeRequest::default()
        };
        let moved = cluster.retry(async |client| client.acknowledge(cursor).await).await;
        assert_eq!(moved.acknowledged, 10);
        let mut resumed = cluster.subscribe(bob, 1, sessions[0], 10).await;
        assert_eq!(deliveries(&mut resumed, 10).await, expected(11..=20));

        // A retried send returns the original response.
        let again = cluster.send(from, bob, 7).await;
        assert_eq!((again.position, again.repeated), (7, true));
        cluster.assert_stored(from, again.conversation, 20).await;
    });
}

#[test]
fn leader_stop_and_crash_lose_no_acked_sends() {
    let mut cluster = Cluster::start(Bounds::default());
    let (ann, bob, from) = cluster.wait(async |cluster| {
        let (ann, bob) = (cluster.user("+4930000001").await, cluster.user("+4930000002").await);
        (ann, bob, (ann, cluster.session(ann, 1).await))
    });
    let shard = cluster.client.router().shard_of_pair(ann, bob);
    let send = |cluster: &Cluster, ids: std::ops::RangeInclusive<u64>| {
        cluster.wait(async |cluster| {
            for client_id in ids {
                cluster.send(from, bob, client_id).await;
            }
        });
    };
    send(&cluster, 1..=10);

    let stopped = cluster.leader_of(shard);
    let ended = cluster.running.remove(&stopped).unwrap().stop();
    assert_eq!(ended, Ended::Stopped);
    send(&cluster, 11..=20);
    cluster.restart(stopped);

    let killed = cluster.leader_of(shard);
    drop(cluster.running.remove(&killed));
    send(&cluster, 21..=30);
    cluster.restart(killed);

    let conversation = target_service::chat::ids::conversation_id(ann, bob);
    cluster.wait(async |cluster| cluster.assert_stored(from, conversation, 30).await);
}

#[test]
fn refusals_carry_leader_and_retry_hints() {
    let cluster = Cluster::start(Bounds {
        logins_per_second: 1,
        login_burst: 1,
        ..Bounds::default()
    });
    let user = cluster.wait(async |cluster| cluster.user("+4930000001").await);
    let shard = cluster.client.router().shard_of_user(user);

    // A follower redirects to the leader. Leadership can change during the test, so try nodes until one redirects.
    cluster.wait(async |cluster| {
        let request = SubscribeRequest {
            user,
            device: 1,
            session: 1,
            epoch: 1,
            ..SubscribeRequest::default()
        };
        for (node, address) in cluster.clients.iter().cycle() {
            let mut raw = MessagingClient::connect(format!("http://{address}")).await.unwrap();
            let refusal =
                from_status(&raw.subscribe(request).await.unwrap_err()).expect("a refusal defined by the API");
            assert_eq!((refusal.shard, refusal.epoch), (Some(shard), 1), "{refusal:?}");
            if refusal.reason == Reason::NotLeader && refusal.leader.is_some() {
                assert!(refusal.leader != Some(*node) && refusal.term > 0, "{refusal:?}");
                break;
            }
        }
    });

    cluster.wait(async |cluster| {
        // At one login per second, a few consecutive logins exceed the limit even on a slow machine.
        let refused = loop {
            match cluster.client.open_session(user, 1, 1).await.outcome {
                Err(error) if error.code() == "OVERLOADED" => break error,
                Ok(_) => {}
                Err(error) => assert!(error.may_retry(), "{error}"),
            }
        };
        assert!(
            refused
                .retry_after()
                .is_some_and(|after| after <= Duration::from_secs(2)),
            "{refused:?}"
        );
        // A client that honours the retry delay gets in.
        cluster.session(user, 1).await;

        let unknown_user = SubscribeRequest {
            user: 12,
            device: 1,
            ..SubscribeRequest::default()
        };
        let refused = permanent_error(async || cluster.client.subscribe(unknown_user).await.outcome.map(drop)).await;
        assert!(refused.surely_not_done(), "{refused}");
        let number = permanent_error(async || cluster.client.sign_up("not a number").await.outcome.map(drop)).await;
        assert_eq!(number.code(), "INVALID");
    });
}
