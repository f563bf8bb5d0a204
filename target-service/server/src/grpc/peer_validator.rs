//! Validates the identity and configuration of peers.
//!
//! A peer that returns with a different data directory has lost its votes and is rejected. So is a peer that differs in
//! a setting that must be the same on all nodes, because its state would diverge.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use chat_node::{Identity, PROTOCOL_HEADER, Protocols};
use chat_state::env::{Disk, DiskError, read_all, replace};

/// File in the data directory with one `node incarnation` line per known peer.
const FILE: &str = "peers";

/// Records each peer's first incarnation and validates peers against it.
#[derive(Debug)]
pub(crate) struct PeerValidator {
    own: Identity,
    /// The settings that must be the same on every node.
    agreed: BTreeMap<String, String>,
    disk: Arc<dyn Disk>,
    known: Mutex<BTreeMap<u64, u64>>,
    /// Held while a new peer is persisted.
    writing: tokio::sync::Mutex<()>,
    /// The protocol versions that this node supports.
    protocols: Protocols,
}

/// Failure to load the peer file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerFileError {
    #[error("the disk failed to {0}")]
    Disk(#[from] DiskError),
    #[error(
        "{FILE} in the data directory has an invalid line {0:?}, expected a node id and an incarnation; keep \
         the directory for a post-mortem"
    )]
    Unreadable(String),
}

/// Why a peer's connection is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerRejection {
    #[error(
        "{key} is {theirs} at node {peer} and {ours} at node {node}, but must be the same on every node or replicas \
     diverge; set both to the value that the cluster was started with"
    )]
    Setting {
        key: String,
        theirs: String,
        peer: u64,
        ours: String,
        node: u64,
    },
    #[error("{PROTOCOL_HEADER} of node {peer} is {text:?}; expected a version such as `2` or a range such as `1-2`")]
    InvalidProtocol { peer: u64, text: String },
    #[error(
        "node {peer} supports protocol version {theirs} and node {node} version {ours}, with none in common; upgrade \
     the older node first"
    )]
    NoCommonProtocol {
        peer: u64,
        theirs: Protocols,
        node: u64,
        ours: Protocols,
    },
    #[error("node {peer} belongs to cluster {theirs:?}, but this is cluster {ours:?}")]
    Cluster { peer: u64, theirs: String, ours: String },
    #[error(
        "node {peer} returned with a different data directory and has lost its votes and acknowledgements; restore \
     its directory, or give it a new node id"
    )]
    NewIncarnation { peer: u64 },
    #[error("failed to persist the incarnation of node {peer}: {source}")]
    Persist {
        peer: u64,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl PeerValidator {
    /// Loads the known peers from `disk`, if there are any.
    pub(crate) fn open(
        own: Identity,
        agreed: BTreeMap<String, String>,
        protocols: Protocols,
        disk: Arc<dyn Disk>,
    ) -> Result<Self, PeerFileError> {
        let mut known = BTreeMap::new();
        if disk.exists(FILE)? {
            let text = read_all(&*disk.open(FILE)?)?;
            for line in String::from_utf8_lossy(&text).lines() {
                let pair = line.split_once(' ');
                let pair = pair.and_then(|(node, incarnation)| Some((node.parse().ok()?, incarnation.parse().ok()?)));
                let Some((node, incarnation)) = pair else {
                    return Err(PeerFileError::Unreadable(line.to_owned()));
                };
                known.insert(node, incarnation);
            }
        }
        let known = Mutex::new(known);
        Ok(Self {
            own,
            agreed,
            protocols,
            disk,
            known,
            writing: tokio::sync::Mutex::default(),
        })
    }

    /// Returns this node's identity.
    pub(crate) const fn own(&self) -> &Identity {
        &self.own
    }

    /// Returns the settings that must be the same on every node, as space-separated `key=value` pairs.
    pub(crate) fn agreed(&self) -> String {
        let pairs = self.agreed.iter().map(|(key, value)| format!("{key}={value}"));
        pairs.collect::<Vec<_>>().join(" ")
    }

    /// Compares a peer's [`PeerValidator::agreed`] settings with this node's. Keys that only one side has are ignored,
    /// because the versions may differ.
    pub(crate) fn check_settings(&self, peer: u64, reported: &str) -> Result<(), PeerRejection> {
        for (key, theirs) in reported.split(' ').filter_map(|pair| pair.split_once('=')) {
            match self.agreed.get(key) {
                Some(ours) if ours != theirs => {
                    let node = self.own.node;
                    return Err(PeerRejection::Setting {
                        key: key.to_owned(),
                        theirs: theirs.to_owned(),
                        peer,
                        ours: ours.clone(),
                        node,
                    });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the protocol versions that this node supports.
    pub(crate) const fn protocols(&self) -> Protocols {
        self.protocols
    }

    /// Checks that `peer` has a protocol version in common with this node. A missing header means the first version.
    pub(crate) fn check_protocol(&self, peer: u64, reported: Option<&str>) -> Result<(), PeerRejection> {
        let ours = self.protocols;
        let theirs = match reported {
            None => Protocols::FIRST,
            Some(text) => Protocols::parse(text).ok_or_else(|| PeerRejection::InvalidProtocol {
                peer,
                text: text.to_owned(),
            })?,
        };
        match ours.shared(theirs) {
            Some(_) => Ok(()),
            None => Err(PeerRejection::NoCommonProtocol {
                peer,
                theirs,
                node: self.own.node,
                ours,
            }),
        }
    }

    /// Checks that `peer` belongs to this cluster and has the incarnation first recorded for it. An unknown peer is
    /// persisted before it is accepted.
    pub(crate) async fn check(&self, peer: u64, cluster: &str, incarnation: u64) -> Result<(), PeerRejection> {
        if cluster != self.own.cluster {
            return Err(PeerRejection::Cluster {
                peer,
                theirs: cluster.to_owned(),
                ours: self.own.cluster.clone(),
            });
        }
        if let Some(result) = self.check_known(peer, incarnation) {
            return result;
        }
        // Writes are serialised and run on a blocking thread, so that they delay neither known peers nor client calls.
        let _guard = self.writing.lock().await;
        if let Some(result) = self.check_known(peer, incarnation) {
            return result;
        }
        let mut updated = self.known().clone();
        updated.insert(peer, incarnation);
        let lines = updated
            .iter()
            .map(|(node, incarnation)| format!("{node} {incarnation}\n"));
        let (text, disk) = (lines.collect::<String>(), Arc::clone(&self.disk));
        let failed = |source| PeerRejection::Persist { peer, source };
        let written = crate::host::blocking(move || replace(&*disk, FILE, text.as_bytes()));
        let written = written.await.map_err(|error| failed(error.into()))?;
        written.map_err(|error| failed(error.into()))?;
        *self.known() = updated;
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        // Every critical section leaves the map consistent.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the incarnation of a known peer. Returns `None` for an unknown one.
    fn check_known(&self, peer: u64, incarnation: u64) -> Option<Result<(), PeerRejection>> {
        let first = *self.known().get(&peer)?;
        if first == incarnation {
            return Some(Ok(()));
        }
        Some(Err(PeerRejection::NewIncarnation { peer }))
    }
}

#[cfg(test)]
mod tests {
    use chat_state::env::{SimDisk, Streams};

    use super::*;

    fn validator(disk: &SimDisk) -> PeerValidator {
        let own = Identity {
            node: 1,
            cluster: "c".to_owned(),
            incarnation: 7,
            origin: String::new(),
        };
        let agreed = [("shards", "4"), ("state.outbox_max", "1000")];
        let agreed = agreed.map(|(key, value)| (key.to_owned(), value.to_owned()));
        PeerValidator::open(own, agreed.into(), Protocols::ALL, Arc::new(disk.attach())).unwrap()
    }

    #[test]
    fn setting_mismatch_names_key_and_both_values() {
        let validator = validator(&SimDisk::new());
        validator.check_settings(2, &validator.agreed()).unwrap();
        validator
            .check_settings(2, "shards=4 state.invented=9")
            .expect("a newer version has an extra key");
        validator.check_settings(2, "").expect("an older version sends no keys");
        let refused = validator
            .check_settings(2, "shards=4 state.outbox_max=10")
            .unwrap_err()
            .to_string();
        assert!(
            refused.contains("state.outbox_max is 10 at node 2 and 1000 at node 1"),
            "{refused}"
        );
    }

    #[test]
    fn rejects_peer_without_common_protocol() {
        let validator = validator(&SimDisk::new());
        for reported in [None, Some("1"), Some("2"), Some("1-2"), Some("2-3")] {
            assert!(validator.check_protocol(2, reported).is_ok(), "{reported:?}");
        }
        let refused = validator.check_protocol(2, Some("3-4")).unwrap_err().to_string();
        assert!(
            refused.contains("node 2 supports protocol version 3-4") && refused.contains("node 1 version 1-2"),
            "{refused}"
        );
        assert!(validator.check_protocol(2, Some("two")).is_err());
    }

    #[tokio::test]
    async fn concurrent_new_peers_are_all_persisted() {
        let disk = SimDisk::new();
        let validator = Arc::new(validator(&disk));
        let mut checks = tokio::task::JoinSet::new();
        for peer in 2..=9 {
            let validator = Arc::clone(&validator);
            checks.spawn(async move { validator.check(peer, "c", 10 * peer).await });
        }
        while let Some(checked) = checks.join_next().await {
            checked.unwrap().unwrap();
        }
        disk.power_loss(&mut Streams::new(1).stream("power"));
        let reopened = self::validator(&disk);
        for peer in 2..=9 {
            assert!(reopened.check(peer, "c", 1).await.is_err(), "{peer} was forgotten");
        }
    }

    #[tokio::test]
    async fn first_incarnation_survives_power_loss() {
        let disk = SimDisk::new();
        let first = validator(&disk);
        first.check(2, "c", 20).await.unwrap();
        first.check(3, "c", 30).await.unwrap();
        assert!(first.check(2, "c", 21).await.is_err());
        disk.power_loss(&mut Streams::new(1).stream("power"));
        let reopened = validator(&disk);
        reopened.check(2, "c", 20).await.unwrap();
        let error = reopened.check(3, "c", 31).await.unwrap_err();
        assert!(error.to_string().contains("different data directory"), "{error}");
        let error = reopened.check(2, "d", 20).await.unwrap_err();
        assert!(error.to_string().contains("cluster \"d\""), "{error}");
    }

    #[tokio::test]
    async fn rejects_peer_that_cannot_be_persisted() {
        let disk = SimDisk::new();
        let validator = validator(&disk);
        disk.fail_next_sync("peers");
        assert!(validator.check(2, "c", 20).await.is_err());
        validator.check(2, "c", 21).await.expect("nothing was recorded");
    }
}
