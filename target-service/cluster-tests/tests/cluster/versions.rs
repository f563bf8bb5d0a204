//! Tests of mixed protocol versions: negotiation, upgrade under load, and a build that cannot send.

use firedrill_proto::chat::v1::{command, peer_message::Message};
use prost::Message as _;

use super::*;

/// Records the applied version 2 entries by shard and index.
#[derive(Default)]
struct Version2Entries(Mutex<BTreeMap<(u32, u64), &'static str>>);

impl Observer for Version2Entries {
    fn applied(&self, shard: u32, index: u64, _: u64, data: &[u8]) {
        let kind = match Command::decode(data).ok().and_then(|command| command.command) {
            Some(command::Command::SetVersion(_)) => "set",
            Some(command::Command::TrimOutboxes(_)) => "trim",
            _ => return,
        };
        self.0.lock().unwrap().insert((shard, index), kind);
    }
}

impl Version2Entries {
    fn count(&self, kind: &str) -> usize {
        self.0
            .lock()
            .unwrap()
            .values()
            .filter(|observed| **observed == kind)
            .count()
    }

    /// Asserts that no version 2 entry precedes its shard's upgrade entry.
    fn in_order(&self) {
        let mut upgraded = BTreeSet::new();
        for ((shard, index), kind) in &*self.0.lock().unwrap() {
            match *kind {
                "set" => assert!(upgraded.insert(*shard), "shard {shard} was upgraded again at {index}"),
                _ => assert!(upgraded.contains(shard), "shard {shard} was not upgraded by {index}"),
            }
        }
    }
}

fn cluster_of(protocols: [u32; 3]) -> (Cluster, Arc<Version2Entries>) {
    let mut cluster = Cluster::start(3, 3, |config| {
        config.versions.protocol = protocols[config.node as usize - 1];
        config.retention.checkpoint_every = 20;
        config.retention.keep_behind = 5;
        config.retention.chunk_bytes = 256;
    });
    // Restart the nodes so that the observer sees everything from the beginning.
    let observed = Arc::new(Version2Entries::default());
    cluster.observer = Some(observed.clone());
    for node in 1..=3 {
        cluster.crash(node, true);
    }
    (1..=3).for_each(|node| cluster.start_node(node));
    (cluster, observed)
}

async fn users(cluster: &Cluster) -> Vec<TestUser> {
    let mut users = Vec::new();
    for number in 0..5 {
        users.push(cluster.new_user(&format!("1555000{number}")).await);
    }
    users
}

/// Sends between all users, so that each shard has outbox items for every other.
async fn load(cluster: &Cluster, users: &[TestUser], ids: std::ops::RangeInclusive<u64>) {
    for id in ids {
        for (at, from) in users.iter().enumerate() {
            cluster
                .send(from, &users[(at + id as usize % 4 + 1) % users.len()], id)
                .await;
        }
        cluster.sleep_ms(20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_version_pairs_negotiate_or_report_mismatch() {
    for protocols in [[1, 1, 1], [1, 1, 2], [1, 2, 2], [2, 2, 2]] {
        let (cluster, _) = cluster_of(protocols);
        let (a, b) = cluster.two_users().await;
        let shard = ids::owner(ids::conversation_id(a.user, b.user), 3);
        let mut id = 0;
        for speaks in [(1, 1), (1, 2), (2, 2), (3, 4)] {
            let speaks = Protocols::new(speaks.0, speaks.1).unwrap();
            for node in 1..=3 {
                id += 1;
                let own = Protocols::new(1, protocols[node as usize - 1]).unwrap();
                let result = cluster
                    .handle(node)
                    .ask_with(
                        a.message(&b, id),
                        Call {
                            speaks,
                            ..default_call()
                        },
                    )
                    .await;
                let leads = cluster.leader(shard).await == node;
                match (speaks.shared(own), result) {
                    (None, Err(refusal)) => {
                        assert_eq!(refusal.reason, Reason::UnsupportedVersion);
                        let expected = format!("the caller supports {speaks}, this node supports {own}");
                        assert!(refusal.message.contains(&expected), "{refusal}");
                    }
                    (Some(_), Ok(_)) => assert!(leads),
                    (Some(_), Err(refusal)) => {
                        assert!(!leads && refusal.reason == Reason::NotLeader, "{refusal}");
                    }
                    (None, Ok(_)) => panic!("{speaks} and {own} have no common version"),
                }
                let status = cluster.status(node).await.unwrap();
                assert_eq!((status.protocol_min, status.protocol_max), (1, own.most()));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn version_2_entries_wait_for_all_members() {
    let (mut cluster, observed) = cluster_of([1, 1, 1]);
    let users = users(&cluster).await;
    load(&cluster, &users, 1..=10).await;
    for (node, last) in [(1, 30), (2, 60)] {
        cluster.restart(node, |config| config.versions.protocol = 2).await;
        load(&cluster, &users, last - 19..=last).await;
        load(&cluster, &users, last - 19..=last).await;
        assert_eq!(
            (observed.count("set"), observed.count("trim")),
            (0, 0),
            "node 3 is still on version 1"
        );
    }
    cluster.restart(3, |config| config.versions.protocol = 2).await;
    load(&cluster, &users, 11..=40).await;
    cluster.sleep_ms(3000).await;
    load(&cluster, &users, 61..=100).await;
    assert_eq!(observed.count("set"), 3, "one upgrade per shard");
    assert!(observed.count("trim") > 0, "version 2 entries are used");
    observed.in_order();
    for shard in 0..3 {
        cluster.converge(shard).await;
        assert_eq!(cluster.shard(1, shard).await.unwrap().version, 2);
    }
    // A downgrade now fails with an explanation.
    cluster.restart(2, |config| config.versions.protocol = 1).await;
    let what = cluster.exit_error(2).await;
    assert!(
        what.contains("upgraded to protocol version 2") && what.contains("versions.protocol = 2"),
        "{what}"
    );
}

/// A version 1 node gets a snapshot in one message, and a version 2 node gets it in chunks.
#[tokio::test(start_paused = true)]
async fn snapshot_reaches_followers_of_both_versions() {
    for (protocols, chunks) in [
        ([2, 2, 2], true),
        ([1, 1, 1], false),
        ([1, 2, 2], false),
        ([2, 1, 1], false),
    ] {
        let (cluster, _) = cluster_of(protocols);
        let users = users(&cluster).await;
        let lagging = 1;
        cluster.isolate(lagging, &[2, 3]);
        load(&cluster, &users, 1..=60).await;
        let sent = Arc::new(Mutex::new((0, 0)));
        let counts = sent.clone();
        *cluster.network.filter.lock().unwrap() = Some(Box::new(move |_, to, messages| {
            let mut counts = counts.lock().unwrap();
            for message in messages.iter().filter(|_| to == lagging) {
                match &message.message {
                    Some(Message::SnapshotChunk(_)) => counts.0 += 1,
                    Some(Message::Raft(raft)) if raft.snapshot.is_some() => counts.1 += 1,
                    _ => {}
                }
            }
            messages
        }));
        cluster.heal();
        for shard in 0..3 {
            cluster.converge(shard).await;
        }
        let (in_chunks, whole) = *sent.lock().unwrap();
        assert!(
            if chunks {
                whole == 0 && in_chunks > 10
            } else {
                whole > 0
            },
            "{in_chunks} chunks, {whole} whole"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn bad_build_opens_app_but_fails_sends_until_rollback() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    let build = async |cluster: &mut Cluster, build| {
        for node in 1..=3 {
            cluster.restart(node, |config| config.versions.build = build).await;
        }
        cluster.leader(0).await
    };
    let leader = build(&mut cluster, Build::SecondBad).await;
    let both = Call {
        speaks: Protocols::ALL,
        ..default_call()
    };
    let open = a.open(1);
    let opened = cluster.handle(leader).ask_with(open, both).await.unwrap();
    assert!(opened.current, "opening the app uses another code path");
    let failed = cluster
        .handle(leader)
        .ask_with(a.message(&b, 2), both)
        .await
        .unwrap_err();
    assert_eq!(
        (failed.reason, failed.reason.definitely_not_applied()),
        (Reason::BrokenBuild, true)
    );
    let status = cluster.status(leader).await.unwrap();
    assert_eq!(status.build, "2-bad");
    // A version 1 client uses the old code path.
    let old: SendRequest = a.message(&b, 3);
    assert_eq!(cluster.handle(leader).ask(old).await.unwrap().position, 2);
    let leader = build(&mut cluster, Build::Good).await;
    let sent = cluster.handle(leader).ask_with(a.message(&b, 4), both).await.unwrap();
    assert_eq!((sent.position, sent.repeated), (3, false));
}
