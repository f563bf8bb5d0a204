//! Wipes a node's data directory, after checking that it belongs to that node and that the cluster keeps its quorums.
//!
//! The remaining voters of each shard, and of the placement group, must form a majority of all voters including the
//! wiped node. A replica does not count if its node did not answer, if it knows no leader, or if it lags far behind.

use std::{collections::BTreeSet, sync::Arc};

use chat_state::env::{Disk, DiskError, replace};
use firedrill_proto::chat::v1::{Role, StatusResponse};

use crate::{
    config::NodeConfig,
    serving::routes::placement_nodes,
    startup::{
        data_dir,
        identity::{Identity, IdentityError},
    },
};

/// Marker file that exists while a wipe is in progress.
const IN_PROGRESS_MARKER: &str = "wiping";
/// Maximum entries by which a replica may lag behind the commit index and still count as healthy.
const LAG_MAX: u64 = 1024;

/// Why a wipe failed or was refused.
#[derive(Debug, thiserror::Error)]
pub enum WipeError {
    /// The disk failed.
    #[error("the disk failed to {0}")]
    Disk(#[from] DiskError),
    /// The directory's identity is unreadable or belongs to another node.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The directory has no identity.
    #[error("the data directory has no identity, so it cannot be verified as node {0}'s")]
    NoIdentity(u64),
    /// A group would lose its quorum.
    #[error(
        "{what} would be left with {left:?} of its voters {voters:?}, and needs {needed} of them: bring the others back first, \
         or move its replicas to other nodes"
    )]
    Quorum {
        /// The group.
        what: String,
        /// Its voters.
        voters: Vec<u64>,
        /// The healthy voters other than this node.
        left: Vec<u64>,
        /// The size of a majority.
        needed: usize,
    },
    /// A queried node belongs to another cluster.
    #[error(
        "queried node {node} belongs to cluster {theirs:?}, but the configuration is for {ours:?}: query the \
         nodes of that cluster"
    )]
    ForeignNode {
        /// The queried node.
        node: u64,
        /// Its cluster.
        theirs: String,
        /// The expected cluster.
        ours: String,
    },
    /// None of the queried nodes holds a group.
    #[error("no queried node holds {0}: query the nodes that do")]
    Unknown(String),
}

/// Checks that every group keeps a quorum without `config.node`, given the statuses of the other nodes.
///
/// # Errors
/// Returns the first group that would not.
pub fn check_removable(config: &NodeConfig, others: &[StatusResponse]) -> Result<(), WipeError> {
    let me = config.node;
    if let Some(foreign) = others.iter().find(|status| status.cluster != config.cluster) {
        return Err(WipeError::ForeignNode {
            node: foreign.node,
            theirs: foreign.cluster.clone(),
            ours: config.cluster.clone(),
        });
    }
    let others: Vec<&StatusResponse> = others.iter().filter(|status| status.node != me).collect();
    for shard in 0..config.shards {
        let reports: Vec<_> = others
            .iter()
            .flat_map(|status| status.shards.iter().map(move |report| (status.node, report)))
            .filter(|(_, report)| report.shard == shard)
            .collect();
        // Trust the report with the highest term, and then the highest commit index.
        let best = reports.iter().max_by_key(|(_, report)| (report.term, report.commit));
        let Some((_, best)) = best else {
            return Err(WipeError::Unknown(format!("shard {shard}")));
        };
        let voters: BTreeSet<u64> = best.voters.iter().copied().collect();
        let healthy = reports.iter().filter(|(node, report)| {
            let follows = report.leader != 0 && report.term == best.term;
            let votes = matches!(report.role(), Role::Leader | Role::Follower);
            voters.contains(node) && follows && votes && report.applied + LAG_MAX >= best.commit
        });
        let left: BTreeSet<u64> = healthy.map(|(node, _)| *node).collect();
        check_quorum(&format!("shard {shard}"), me, &voters, &left)?;
    }
    let placement_group: BTreeSet<u64> = placement_nodes(config).into_iter().collect();
    let is_healthy_member = |status: &&StatusResponse| {
        let placement = status.placement.clone().unwrap_or_default();
        placement_group.contains(&status.node) && placement.leader != 0 && placement.role() != Role::Unspecified
    };
    let left = others
        .iter()
        .copied()
        .filter(is_healthy_member)
        .map(|status| status.node);
    check_quorum("the placement group", me, &placement_group, &left.collect())
}

fn check_quorum(what: &str, me: u64, voters: &BTreeSet<u64>, left: &BTreeSet<u64>) -> Result<(), WipeError> {
    let needed = voters.len() / 2 + 1;
    if !voters.contains(&me) || left.len() >= needed {
        return Ok(());
    }
    Err(WipeError::Quorum {
        what: what.to_owned(),
        voters: voters.iter().copied().collect(),
        left: left.iter().copied().collect(),
        needed,
    })
}

/// Wipes the data directory of `config.node`, whose process must be down. The identity is removed first, so no node can
/// start on partial data. An interrupted wipe can be rerun.
///
/// # Errors
/// See [`WipeError`].
pub fn wipe(config: &NodeConfig, disk: &Arc<dyn Disk>, others: &[StatusResponse]) -> Result<(), WipeError> {
    if Identity::exists(&**disk)? {
        Identity::read(config, &**disk)?;
    } else if !disk.exists(IN_PROGRESS_MARKER)? {
        return Err(WipeError::NoIdentity(config.node));
    }
    check_removable(config, others)?;
    replace(&**disk, IN_PROGRESS_MARKER, b"")?;
    Identity::remove(&**disk)?;
    data_dir::clear(&**disk)?;
    disk.remove(IN_PROGRESS_MARKER)?;
    Ok(disk.sync_dir("")?)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use chat_state::env::{Clock, SimDisk, Streams};
    use firedrill_proto::chat::v1::{PlacementStatus, ShardStatus};

    use super::*;
    use crate::config::tests::config;

    fn status_of(node: u64, voters: &[u64], leader: u64, applied: u64) -> StatusResponse {
        let shard = ShardStatus {
            role: Role::Follower.into(),
            term: 3,
            leader,
            commit: applied,
            applied,
            voters: voters.to_vec(),
            ..ShardStatus::default()
        };
        StatusResponse {
            node,
            shards: vec![shard],
            placement: Some(PlacementStatus {
                role: Role::Follower.into(),
                leader: 1,
                ..PlacementStatus::default()
            }),
            ..StatusResponse::default()
        }
    }

    fn refused(config: &NodeConfig, others: &[StatusResponse]) -> String {
        check_removable(config, others).unwrap_err().to_string()
    }

    #[test]
    fn node_is_removable_only_if_quorum_remains() {
        let three = config(3, 3, 1);
        let all = [1, 2, 3];
        assert!(check_removable(&three, &[status_of(1, &all, 1, 9), status_of(2, &all, 1, 9)]).is_ok());
        let one = refused(&three, &[status_of(1, &all, 1, 9)]);
        assert!(
            one.contains("shard 0 would be left with [1] of its voters [1, 2, 3], and needs 2"),
            "{one}"
        );
        // The node's own status does not count.
        assert!(check_removable(&three, &[status_of(1, &all, 1, 9), status_of(3, &all, 1, 9)]).is_err());
        let leaderless = refused(&three, &[status_of(1, &all, 1, 9), status_of(2, &all, 0, 9)]);
        assert!(leaderless.contains("left with [1]"), "{leaderless}");
        let behind = refused(&three, &[status_of(1, &all, 1, 9000), status_of(2, &all, 1, 9)]);
        assert!(behind.contains("left with [1]"), "{behind}");
        assert!(refused(&three, &[]).contains("no queried node holds shard 0"));
        // After its replica moved away it is no longer a shard voter, but it may still be in the placement group.
        let others = [1, 2, 4];
        assert!(check_removable(&three, &[status_of(1, &others, 1, 9), status_of(2, &others, 1, 9)]).is_ok());
        let placement_group = refused(&three, &[status_of(1, &others, 1, 9)]);
        assert!(
            placement_group.contains("the placement group would be left with [1]"),
            "{placement_group}"
        );
        let mut staging = [status_of(1, &all, 1, 9), status_of(2, &all, 1, 9)];
        staging[1].cluster = "staging".to_owned();
        let wrong_cluster = refused(&three, &staging);
        assert!(
            wrong_cluster.contains("node 2 belongs to cluster \"staging\""),
            "{wrong_cluster}"
        );
        let alone = config(1, 1, 1);
        assert!(refused(&alone, &[]).contains("no queried node"), "the only copy");
    }

    #[tokio::test]
    async fn wipe_checks_identity_and_survives_power_loss() {
        let (mut config, others) = (
            config(3, 3, 1),
            [status_of(1, &[1, 2, 3], 1, 9), status_of(2, &[1, 2, 3], 1, 9)],
        );
        for calls in 1..40 {
            let disk = SimDisk::new();
            let attached: Arc<dyn Disk> = Arc::new(disk.attach());
            Identity::open(&config, &*attached, &Clock::system()).unwrap();
            for name in ["log/1", "state/a", "state/b", "peers"] {
                attached.create(name).unwrap().sync().unwrap();
            }
            for dir in ["", "log", "state"] {
                attached.sync_dir(dir).unwrap();
            }
            config.node = 2;
            let wrong = wipe(&config, &attached, &others).unwrap_err().to_string();
            assert!(wrong.contains("belongs to node 3"), "{wrong}");
            config.node = 3;
            disk.cut_power_after(calls, Streams::new(calls).stream("cut"));
            let wiped = wipe(&config, &attached, &others);
            disk.disarm();
            disk.power_loss(&mut Streams::new(calls).stream("power"));
            let attached: Arc<dyn Disk> = Arc::new(disk.attach());
            let left = ["log", "state"].map(|dir| attached.list(dir).unwrap().len());
            config.bootstrap = false;
            let starts = Identity::open(&config, &*attached, &Clock::system());
            config.bootstrap = true;
            match wiped {
                Ok(()) => assert!(left == [0, 0] && starts.is_err(), "{left:?}"),
                Err(_) => {
                    assert!(
                        left == [1, 2] || starts.is_err(),
                        "a node started on a partly wiped directory"
                    );
                    let again = wipe(&config, &attached, &others);
                    assert_matches!(again, Ok(()) | Err(WipeError::NoIdentity(3)));
                }
            }
        }
        let no_identity = wipe(&config, &(Arc::new(SimDisk::new()) as Arc<dyn Disk>), &others).unwrap_err();
        assert_matches!(no_identity, WipeError::NoIdentity(3));
    }
}
