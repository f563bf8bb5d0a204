//! Checks the invariants of Raft that clients cannot see, from what the nodes sync, send and apply. Section numbers refer
//! to Ongaro, "Consensus: Bridging Theory and Practice".
//!
//! - Election safety (3.4): a term has at most one leader. Only a leader sends appends and heartbeats.
//! - Log matching (3.5): an index and a term identify one entry.
//! - State machine safety (3.6.3): all nodes apply the same entry at an index, also after a restart.
//! - Persistence (3.8): a vote or an acknowledgement is on disk before it is sent, and is still there after a crash.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
};

use firedrill_core::base::lock;
use firedrill_proto::chat::v1::{HardState, RaftMessage, RaftMessageKind};
use target_service::node::{Identity, Observer};
use xxhash_rust::xxh3::xxh3_64;

/// Terms and entries that are remembered per group, so that a long run needs no more memory than a short one.
const REMEMBERED_MAX: usize = 4096;

/// What the nodes of a system have reported, by cluster name. A cluster move runs two clusters at once.
#[derive(Debug, Default)]
pub(crate) struct Clusters(Mutex<BTreeMap<String, Cluster>>);

#[derive(Debug, Default)]
struct Cluster {
    /// The incarnation of each node's data directory.
    incarnations: BTreeMap<u64, u64>,
    groups: BTreeMap<u32, Group>,
}

/// The history of one Raft group.
#[derive(Debug, Default)]
struct Group {
    /// By term.
    leaders: BTreeMap<u64, u64>,
    /// Hashes of the entries sent, by index and term.
    sent: BTreeMap<(u64, u64), u64>,
    /// Terms and hashes of the entries applied, by index.
    applied: BTreeMap<u64, (u64, u64)>,
    /// By node.
    replicas: BTreeMap<u64, Replica>,
}

#[derive(Debug, Default)]
struct Replica {
    on_disk: Progress,
    /// What it has told other nodes in the latest term in which it voted or acknowledged.
    claimed: Progress,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    term: u64,
    /// 0 if there is none.
    vote: u64,
    last_index: u64,
}

/// Records `value` under `key`. Returns the value that was recorded earlier if it differs.
fn conflict<K: Ord, V: Copy + Eq>(known: &mut BTreeMap<K, V>, key: K, value: V) -> Option<V> {
    let first = *known.entry(key).or_insert(value);
    if known.len() > REMEMBERED_MAX {
        known.pop_first();
    }
    (first != value).then_some(first)
}

impl Group {
    fn synced(&mut self, node: u64, on_disk: Progress) -> Result<(), String> {
        let replica = self.replicas.entry(node).or_default();
        replica.on_disk = on_disk;
        replica.check()
    }

    fn sends(&mut self, node: u64, message: &RaftMessage) -> Result<(), String> {
        use RaftMessageKind as Kind;
        let (vote, last_index) = match message.kind() {
            Kind::Append | Kind::Heartbeat | Kind::Snapshot | Kind::TimeoutNow => return self.leads(node, message),
            _ if message.reject => return Ok(()),
            Kind::AppendResponse => (0, message.index),
            Kind::RequestVoteResponse => (message.to, 0),
            Kind::RequestVote => (node, 0),
            _ => return Ok(()),
        };
        let (replica, term) = (self.replicas.entry(node).or_default(), message.term);
        let claimed = &mut replica.claimed;
        if term > claimed.term {
            *claimed = Progress { term, vote, last_index };
        } else if term == claimed.term {
            if vote != 0 && claimed.vote != 0 && vote != claimed.vote {
                return Err(format!("it voted for nodes {} and {vote} in term {term}", claimed.vote));
            }
            (claimed.vote, claimed.last_index) = (claimed.vote.max(vote), claimed.last_index.max(last_index));
        }
        replica.check()
    }

    fn leads(&mut self, node: u64, message: &RaftMessage) -> Result<(), String> {
        if let Some(other) = conflict(&mut self.leaders, message.term, node) {
            return Err(format!("nodes {other} and {node} both lead term {}", message.term));
        }
        for entry in &message.entries {
            let (index, term) = (entry.index, entry.term);
            if conflict(&mut self.sent, (index, term), xxh3_64(&entry.data)).is_some() {
                return Err(format!("two different entries have index {index} and term {term}"));
            }
        }
        Ok(())
    }

    fn applied(&mut self, index: u64, term: u64, data: &[u8]) -> Result<(), String> {
        conflict(&mut self.applied, index, (term, xxh3_64(data))).map_or(Ok(()), |(earlier, _)| {
            Err(format!(
                "index {index} was applied with an entry of term {earlier}, and now with another of term {term}"
            ))
        })
    }
}

impl Replica {
    /// Checks that the disk backs the claims. A later term may replace the vote and the entries.
    fn check(&self) -> Result<(), String> {
        let Self { on_disk, claimed } = self;
        let has_vote = claimed.vote == 0 || claimed.vote == on_disk.vote;
        let has_all = on_disk.term == claimed.term && has_vote && on_disk.last_index >= claimed.last_index;
        match has_all || on_disk.term > claimed.term {
            true => Ok(()),
            false => Err(format!(
                "a vote or acknowledgement is not durable: it sent {claimed:?}, but has {on_disk:?} on disk"
            )),
        }
    }
}

/// Checks the events of one start of a node.
pub(crate) struct InvariantChecker {
    clusters: Arc<Clusters>,
    identity: OnceLock<Identity>,
    violation: OnceLock<String>,
    on_violation: Box<dyn Fn() + Send + Sync>,
}

impl InvariantChecker {
    pub(crate) fn new(clusters: Arc<Clusters>, on_violation: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            clusters,
            identity: OnceLock::new(),
            violation: OnceLock::new(),
            on_violation: Box::new(on_violation),
        }
    }

    /// Describes the node's first violation.
    pub(crate) fn violation(&self) -> Option<&String> {
        self.violation.get()
    }

    /// Runs `check` on a group, with the node's id.
    fn check(&self, shard: u32, check: impl FnOnce(&mut Group, u64) -> Result<(), String>) {
        let Some(identity) = self.identity.get() else { return };
        let mut clusters = lock(&self.clusters.0);
        let Some(cluster) = clusters.get_mut(&identity.cluster) else {
            return;
        };
        if let Err(what) = check(cluster.groups.entry(shard).or_default(), identity.node) {
            self.violation
                .get_or_init(|| format!("a violated Raft invariant in shard {shard}: {what}"));
            (self.on_violation)();
        }
    }
}

impl Observer for InvariantChecker {
    fn started(&self, identity: &Identity) {
        let Identity {
            node,
            cluster,
            incarnation,
            ..
        } = self.identity.get_or_init(|| identity.clone());
        let mut clusters = lock(&self.clusters.0);
        let cluster = clusters.entry(cluster.clone()).or_default();
        // A restore replaces the data directories, and continues the logs from an earlier point.
        if cluster.incarnations.get(node).is_some_and(|known| known != incarnation) {
            *cluster = Cluster::default();
        }
        cluster.incarnations.insert(*node, *incarnation);
    }

    fn synced(&self, shard: u32, HardState { term, vote, .. }: HardState, last_index: u64) {
        self.check(shard, |group, node| {
            group.synced(node, Progress { term, vote, last_index })
        });
    }

    fn sends(&self, shard: u32, message: &RaftMessage) {
        self.check(shard, |group, node| group.sends(node, message));
    }

    fn applied(&self, shard: u32, index: u64, term: u64, data: &[u8]) {
        self.check(shard, |group, _| group.applied(index, term, data));
    }

    fn removed(&self, shard: u32) {
        self.check(shard, |group, node| {
            // Its term and vote must outlive the replica.
            group.replicas.entry(node).or_default().claimed.last_index = 0;
            Ok(())
        });
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::LogEntry;

    use super::*;

    fn message(kind: RaftMessageKind, term: u64, to: u64, index: u64) -> RaftMessage {
        RaftMessage {
            kind: kind.into(),
            term,
            to,
            index,
            ..RaftMessage::default()
        }
    }

    fn append(term: u64, data: &'static str) -> RaftMessage {
        let entry = LogEntry {
            term,
            index: 5,
            data: data.into(),
            ..LogEntry::default()
        };
        RaftMessage {
            entries: vec![entry],
            ..message(RaftMessageKind::Append, term, 3, 4)
        }
    }

    #[test]
    fn only_a_later_term_may_have_another_leader_or_entry() {
        let mut group = Group::default();
        group.sends(1, &append(3, "a")).unwrap();
        assert!(group.sends(2, &append(3, "a")).unwrap_err().contains("both lead"));
        assert!(
            group
                .sends(1, &append(3, "b"))
                .unwrap_err()
                .contains("two different entries")
        );
        group.sends(2, &append(4, "b")).unwrap();
    }

    #[test]
    fn applied_entry_never_changes() {
        let mut group = Group::default();
        for (term, data, is_same) in [(3, b"a", true), (3, b"a", true), (4, b"a", false), (3, b"b", false)] {
            assert_eq!(group.applied(5, term, data).is_ok(), is_same);
        }
    }

    #[test]
    fn crash_keeps_the_term_vote_and_entries_that_were_claimed() {
        let mut group = Group::default();
        let on_disk = |term, vote, last_index| Progress { term, vote, last_index };
        group.synced(1, on_disk(5, 2, 20)).unwrap();
        group
            .sends(1, &message(RaftMessageKind::RequestVoteResponse, 5, 2, 0))
            .unwrap();
        for index in [20, 10] {
            group
                .sends(1, &message(RaftMessageKind::AppendResponse, 5, 2, index))
                .unwrap();
        }
        for lost in [on_disk(4, 2, 90), on_disk(5, 3, 20), on_disk(5, 2, 19)] {
            assert!(group.synced(1, lost).is_err(), "{lost:?}");
        }
        group.synced(1, on_disk(6, 3, 1)).unwrap();
        let second_vote = message(RaftMessageKind::RequestVoteResponse, 5, 3, 0);
        assert!(group.sends(1, &second_vote).unwrap_err().contains("nodes 2 and 3"));
    }
}
