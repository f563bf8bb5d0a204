//! Preconditions of a backup: which nodes hold each shard, and how far each shard has been applied.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{BackupPoint, StatusResponse};

/// Returns the highest applied index of each shard in `statuses`.
#[must_use]
pub fn backup_points(statuses: &[StatusResponse]) -> Vec<BackupPoint> {
    let mut points: BTreeMap<u32, u64> = BTreeMap::new();
    for shard in statuses.iter().flat_map(|status| &status.shards) {
        let index = points.entry(shard.shard).or_default();
        *index = shard.applied.max(*index);
    }
    let points = points.into_iter();
    points.map(|(shard, index)| BackupPoint { shard, index }).collect()
}

/// Why the chosen nodes cannot take a complete backup.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoverageError {
    /// No writer holds these shards.
    #[error("no node in --at holds shards {0:?}; add nodes that hold them")]
    MissingShards(Vec<u32>),
    /// This shard has no leader.
    #[error("shard {0} has no known leader; retry once it has one")]
    NoLeader(u32),
    /// This node leads this shard, but its status is missing.
    #[error("node {0} leads shard {1} but was not queried; add it with --ask or --at")]
    LeaderNotQueried(u64, u32),
}

/// Checks that the first `writers` nodes together hold every shard, and that each shard's leader is in `statuses`. Only
/// the leader knows everything that was acknowledged.
///
/// # Errors
/// Names the shards that no writer holds, or a shard whose leader is unknown or was not queried.
pub fn backup_covers(statuses: &[StatusResponse], writers: usize) -> Result<(), CoverageError> {
    let queried: BTreeSet<u64> = statuses.iter().map(|status| status.node).collect();
    let copied: BTreeSet<u32> = statuses
        .iter()
        .take(writers)
        .flat_map(|status| status.shards.iter().map(|shard| shard.shard))
        .collect();
    let shards = statuses
        .iter()
        .map(|status| status.shards_total)
        .max()
        .unwrap_or_default();
    let missing: Vec<u32> = (0..shards).filter(|shard| !copied.contains(shard)).collect();
    if !missing.is_empty() {
        return Err(CoverageError::MissingShards(missing));
    }
    for number in 0..shards {
        let reports = statuses.iter().flat_map(|status| &status.shards);
        let latest = reports
            .filter(|it| it.shard == number)
            .max_by_key(|it| (it.term, it.leader != 0));
        match latest.map_or(0, |it| it.leader) {
            0 => {
                return Err(CoverageError::NoLeader(number));
            }
            leader if !queried.contains(&leader) => {
                return Err(CoverageError::LeaderNotQueried(leader, number));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::ShardStatus;

    use super::*;

    fn node_status(node: u64, shards: &[(u32, u64, u64, u64)]) -> StatusResponse {
        let shard = |&(shard, term, leader, applied): &(u32, u64, u64, u64)| ShardStatus {
            shard,
            term,
            leader,
            applied,
            ..ShardStatus::default()
        };
        StatusResponse {
            node,
            shards_total: 2,
            shards: shards.iter().map(shard).collect(),
            ..StatusResponse::default()
        }
    }

    #[test]
    fn backup_needs_every_shard_and_its_leader() {
        let both = [
            node_status(1, &[(0, 2, 1, 9), (1, 2, 2, 5)]),
            node_status(2, &[(0, 2, 1, 8), (1, 2, 2, 7)]),
        ];
        assert_eq!(backup_covers(&both, 1), Ok(()));
        let ends = backup_points(&both).into_iter().map(|it| (it.shard, it.index));
        assert_eq!(ends.collect::<Vec<_>>(), [(0, 9), (1, 7)]);
        let alone = backup_covers(&both[..1], 1).unwrap_err().to_string();
        assert!(alone.contains("node 2 leads shard 1 but was not queried"), "{alone}");
        let half = [
            node_status(1, &[(0, 2, 1, 9)]),
            node_status(2, &[(0, 2, 1, 8), (1, 2, 2, 7)]),
        ];
        assert_eq!(backup_covers(&half, 2), Ok(()));
        let missing = backup_covers(&half, 1).unwrap_err().to_string();
        assert!(missing.contains("no node in --at holds shards [1]"), "{missing}");
        // A partitioned node still considers itself leader, but another node reports a later term.
        let partitioned = [
            node_status(1, &[(0, 2, 1, 9), (1, 2, 1, 5)]),
            node_status(2, &[(0, 3, 3, 9), (1, 2, 1, 5)]),
        ];
        let error = backup_covers(&partitioned, 1).unwrap_err();
        assert!(error.to_string().contains("node 3 leads shard 0"), "{error}");
        let leaderless = [node_status(1, &[(0, 2, 1, 9), (1, 4, 0, 5)])];
        let error = backup_covers(&leaderless, 1).unwrap_err();
        assert!(error.to_string().contains("shard 1 has no known leader"), "{error}");
    }
}
