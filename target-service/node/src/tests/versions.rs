//! Tests of mixed protocol versions: negotiation, upgrade and downgrade under load, and a build that cannot send.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use chat_state::chat::ids;
use firedrill_proto::chat::v1::{Command, SendRequest, command, peer_message::Message};
use prost::Message as _;

use super::cluster::{Cluster, TestUser, assert_sequence, default_call};
use crate::{Answer, Build, ClientApi as _, Observer, Protocols, Reason};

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

fn cluster_of(protocols: [u32; 3], finalize: bool) -> (Cluster, Arc<Version2Entries>) {
    let mut cluster = Cluster::start(3, 3, |config| {
        config.versions.protocol = protocols[config.node as usize - 1];
        config.versions.finalize = finalize;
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
        cluster.clock.sleep(Duration::from_millis(20)).await;
    }
}

/// Asserts that every user's messages are stored.
async fn assert_all_stored(cluster: &Cluster, users: &[TestUser], last: u64) {
    let mut stored: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (at, a) in users.iter().enumerate() {
        for b in &users[at + 1..] {
            for message in cluster.history(ids::conversation_id(a.user, b.user)).await.messages {
                stored.entry(message.sender).or_default().push(message.client_id);
            }
        }
    }
    for person in users {
        let mut ids = stored.remove(&person.user).unwrap_or_default();
        ids.sort_unstable();
        assert_sequence(1..=last, ids);
    }
}

pub(super) async fn restart_as(cluster: &mut Cluster, node: u64, protocol: u32) {
    cluster.handle(node).stop().await;
    cluster.network.nodes.lock().unwrap().remove(&node);
    cluster.tasks.remove(&node).unwrap().await.unwrap().unwrap();
    cluster.disks[&node].crash();
    cluster.configs.get_mut(&node).unwrap().versions.protocol = protocol;
    cluster.start_node(node);
}

#[tokio::test(start_paused = true)]
async fn all_version_pairs_negotiate_or_report_mismatch() {
    for protocols in [[1, 1, 1], [1, 1, 2], [1, 2, 2], [2, 2, 2]] {
        let (cluster, _) = cluster_of(protocols, true);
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
                    .send(a.message(&b, id), default_call().with_protocols(speaks))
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
    let (mut cluster, observed) = cluster_of([1, 1, 1], true);
    let users = users(&cluster).await;
    load(&cluster, &users, 1..=10).await;
    for (node, last) in [(1, 30), (2, 60)] {
        restart_as(&mut cluster, node, 2).await;
        load(&cluster, &users, last - 19..=last).await;
        load(&cluster, &users, last - 19..=last).await;
        assert_eq!(
            (observed.count("set"), observed.count("trim")),
            (0, 0),
            "node 3 is still on version 1"
        );
    }
    restart_as(&mut cluster, 3, 2).await;
    load(&cluster, &users, 11..=40).await;
    cluster.clock.sleep(Duration::from_secs(3)).await;
    load(&cluster, &users, 61..=100).await;
    assert_eq!(observed.count("set"), 3, "one upgrade per shard");
    assert!(observed.count("trim") > 0, "version 2 entries are used");
    observed.in_order();
    for shard in 0..3 {
        cluster.converge(shard).await;
        assert_eq!(cluster.shard(1, shard).await.unwrap().version, 2);
    }
    // A downgrade now fails with an explanation.
    cluster.handle(2).stop().await;
    cluster.crash(2, true);
    cluster.configs.get_mut(&2).unwrap().versions.protocol = 1;
    cluster.start_node(2);
    let what = cluster.exit_error(2).await;
    assert!(
        what.contains("upgraded to protocol version 2") && what.contains("versions.protocol = 2"),
        "{what}"
    );
}

#[tokio::test(start_paused = true)]
async fn upgrade_and_downgrade_under_load_lose_nothing() {
    let (mut cluster, observed) = cluster_of([1, 1, 1], false);
    let users = users(&cluster).await;
    load(&cluster, &users, 1..=10).await;
    let mut last = 10;
    for protocol in [2, 1, 2] {
        for node in 1..=3 {
            restart_as(&mut cluster, node, protocol).await;
            load(&cluster, &users, last + 1..=last + 10).await;
            last += 10;
        }
    }
    cluster.clock.sleep(Duration::from_secs(3)).await;
    assert_eq!(
        (observed.count("set"), observed.count("trim")),
        (0, 0),
        "the upgrade was withheld"
    );
    assert_all_stored(&cluster, &users, last).await;
    for shard in 0..3 {
        cluster.converge(shard).await;
    }
    for person in &users {
        let (delivered, _) = cluster.deliveries(person, 2, 0).await;
        // The stream includes both sent and received messages.
        assert_sequence(
            1..=delivered.len() as u64,
            delivered.iter().map(|delivery| delivery.sequence),
        );
        assert!(delivered.iter().filter(|it| it.sender == person.user).count() as u64 == last);
    }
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
        let (cluster, _) = cluster_of(protocols, true);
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
            cluster.handle(node).stop().await;
            cluster.crash(node, true);
            cluster.configs.get_mut(&node).unwrap().versions.build = build;
            cluster.start_node(node);
        }
        cluster.leader(0).await
    };
    let leader = build(&mut cluster, Build::SecondBad).await;
    let both = default_call().with_protocols(Protocols::ALL);
    let open = a.open(1);
    let opened = cluster.handle(leader).open(open, both).await.unwrap();
    assert!(opened.current, "opening the app uses another code path");
    let failed = cluster.handle(leader).send(a.message(&b, 2), both).await.unwrap_err();
    assert_eq!(
        (failed.reason, failed.reason.definitely_not_applied()),
        (Reason::BrokenBuild, true)
    );
    let status = cluster.status(leader).await.unwrap();
    assert_eq!(status.build, "2-bad");
    // A version 1 client uses the old code path.
    let old: SendRequest = a.message(&b, 3);
    assert_eq!(
        cluster.handle(leader).send(old, default_call()).await.unwrap().position,
        2
    );
    let leader = build(&mut cluster, Build::Good).await;
    let sent = cluster.handle(leader).send(a.message(&b, 4), both).await.unwrap();
    assert_eq!((sent.position, sent.repeated), (3, false));
}

/// Counts a client's call outcomes (`ok` or the refusal reason), ignoring `NOT_LEADER`.
#[derive(Default)]
struct OutcomeCounts(BTreeMap<&'static str, u64>);

impl OutcomeCounts {
    fn add<T>(&mut self, answer: &Answer<T>) {
        let outcome = answer.as_ref().map_or_else(|refusal| refusal.reason.as_str(), |_| "ok");
        if outcome != "NOT_LEADER" {
            *self.0.entry(outcome).or_default() += 1;
        }
    }

    fn take(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.0).into_keys().collect()
    }
}

/// A small-scale version of the May 2017 incident: the bad build rolls out node by node while clients send and open the
/// app.
#[tokio::test(start_paused = true)]
async fn bad_build_fails_only_version_2_sends_under_load() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    let both = default_call().with_protocols(Protocols::ALL);
    let open = a.open(1);
    let mut id = 0;
    let (mut opens, mut new, mut old) = (
        OutcomeCounts::default(),
        OutcomeCounts::default(),
        OutcomeCounts::default(),
    );
    for updated in 0..=3_u64 {
        if updated > 0 {
            cluster.handle(updated).stop().await;
            cluster.crash(updated, true);
            cluster.configs.get_mut(&updated).unwrap().versions.build = Build::SecondBad;
            cluster.start_node(updated);
        }
        cluster.leader(0).await;
        for _ in 0..150 {
            id += 2;
            for node in 1..=3 {
                let node = cluster.handle(node);
                let (opened, sent, sent_before) = tokio::join!(
                    node.open(open, both),
                    node.send(a.message(&b, id), both),
                    node.send(a.message(&b, id + 1), default_call()),
                );
                opens.add(&opened);
                new.add(&sent);
                old.add(&sent_before);
            }
            cluster.clock.sleep(Duration::from_millis(3)).await;
        }
        assert_eq!(opens.take(), ["ok"], "{updated} of 3 nodes run the bad build");
        assert_eq!(old.take(), ["ok"], "{updated} of 3 nodes run the bad build");
        let observed = new.take();
        match updated {
            0 => assert_eq!(observed, ["ok"]),
            3 => assert_eq!(observed, ["BROKEN_BUILD"]),
            // The outcome depends on which node leads.
            _ => assert!(
                observed.iter().all(|outcome| ["ok", "BROKEN_BUILD"].contains(outcome)),
                "{observed:?}"
            ),
        }
    }
}
