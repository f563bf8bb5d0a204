//! Converts a node's status response to history types.

use std::collections::BTreeMap;

use firedrill_core::{
    history::{GroupStatus, Move, MovePhase, NodeStatus, Placement, ReplicaChecksums, ShardHandoff},
    target::group_of,
};
use firedrill_proto::chat::v1::{OperationPhase, PlacementStatus, Role, StatusResponse};

use super::{attach::Attachment, layout::node_name, releases};

/// Converts a node's status. Digests are queried separately, because they need a full scan.
pub(super) fn translate(status: &StatusResponse, attachment: &Attachment) -> NodeStatus {
    let placement = status.placement.as_ref().map(placement);
    let placement = placement.map(|placement| attachment.without_earlier_operations(placement));
    // Once a successor cluster serves, the data left on this one no longer counts as replicas.
    let superseded = placement
        .as_ref()
        .is_some_and(|placement| !placement.successors.is_empty());
    let shards = status.shards.iter().filter(|_| !superseded);
    let groups = shards.clone().map(|shard| GroupStatus {
        group: group_of(shard.shard),
        leader: shard.role() == Role::Leader,
        term: shard.term,
        commit: shard.commit,
        applied: shard.applied,
        digest: 0,
        in_sync: None,
        term_inferred: false,
    });
    // Every replica reports its shard's backlog, so sum only the leaders'.
    let leading = shards.filter(|shard| shard.role() == Role::Leader);
    let backlog = leading.map(|shard| shard.outbox_backlog + shard.delivery_backlog).sum();
    NodeStatus {
        groups: groups.collect(),
        backlog,
        placement,
        release: releases::from_status(status),
        gauges: gauges(status),
    }
}

/// Returns the nodes of the cluster that has replaced this one, if any.
fn successors(status: &PlacementStatus) -> Vec<String> {
    let moved = status.cluster_move.as_ref();
    let moved = moved.filter(|it| matches!(it.phase(), OperationPhase::Certify | OperationPhase::Done));
    let nodes = moved.into_iter().flat_map(|it| &it.nodes);
    nodes.map(|it| node_name(it.node)).collect()
}

/// Returns the handoffs for which both shards have reported record counts and digests.
fn handoffs(status: &PlacementStatus) -> Vec<ShardHandoff> {
    let all = status.handoffs.iter();
    let counted = all.filter(|it| (it.records, it.digest_source, it.digest_target) != (0, 0, 0));
    counted
        .map(|it| ShardHandoff {
            id: it.id,
            from: group_of(it.from_shard),
            to: group_of(it.to_shard),
            records: it.records,
            source: it.digest_source,
            target: it.digest_target,
        })
        .collect()
}

fn placement(status: &PlacementStatus) -> Placement {
    let operations = status.operations.iter().filter_map(|it| it.operation.as_ref());
    Placement {
        epoch: status.epoch,
        successors: successors(status),
        hand_overs: handoffs(status),
        moves: operations
            .map(|it| Move {
                id: it.id,
                group: group_of(it.shard),
                from: node_name(it.from),
                to: node_name(it.to),
                phase: match it.phase() {
                    OperationPhase::Done => MovePhase::Done,
                    OperationPhase::Aborting => MovePhase::Aborting,
                    OperationPhase::Aborted => MovePhase::Aborted,
                    _ => MovePhase::UnderWay,
                },
                compared: (it.compared != 0).then_some(ReplicaChecksums {
                    index: it.compared,
                    source: it.digest_source,
                    target: it.digest_target,
                }),
            })
            .collect(),
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts and byte sizes far below 2^53")]
fn gauges(status: &StatusResponse) -> BTreeMap<String, f64> {
    let mut gauges = BTreeMap::new();
    let mut add = |name: &str, value: u64| {
        gauges.insert(name.to_owned(), value as f64);
    };
    if let Some(queues) = &status.queues {
        add("inbox", queues.inbox);
        add("proposals", queues.proposals);
        add("streams", queues.streams);
        add("refused", queues.refused);
    }
    if let Some(storage) = &status.storage {
        add("log_bytes", storage.log_bytes);
        add("syncs", storage.syncs);
        add("sync_us_p50", storage.sync_us_p50);
        add("sync_us_p99", storage.sync_us_p99);
    }
    gauges
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{HandoffOperation, QueueStatus, ShardStatus};

    use super::*;

    #[test]
    fn handoff_is_reported_once_counted() {
        let handoff = |id, records, digest_target| HandoffOperation {
            id,
            from_shard: 1,
            records,
            digest_source: records * 11,
            digest_target,
            ..HandoffOperation::default()
        };
        let translated = placement(&PlacementStatus {
            handoffs: vec![handoff(4, 0, 0), handoff(5, 7, 78)],
            ..PlacementStatus::default()
        });
        let wanted = ShardHandoff {
            id: 5,
            from: "shard:1".to_owned(),
            to: "shard:0".to_owned(),
            records: 7,
            source: 77,
            target: 78,
        };
        assert_eq!(translated.hand_overs, [wanted]);
    }

    #[test]
    fn backlog_counts_only_leaders() {
        let shard = |shard, role: Role| ShardStatus {
            shard,
            role: role.into(),
            term: 7,
            commit: 20,
            applied: 19,
            outbox_backlog: 3,
            delivery_backlog: 4,
            ..ShardStatus::default()
        };
        let status = translate(
            &StatusResponse {
                shards: vec![shard(0, Role::Leader), shard(1, Role::Follower), shard(2, Role::Leader)],
                queues: Some(QueueStatus {
                    inbox: 5,
                    ..QueueStatus::default()
                }),
                ..StatusResponse::default()
            },
            &Attachment::default(),
        );
        assert_eq!(status.backlog, 14);
        assert_eq!(status.groups[1].group, "shard:1");
        assert!(status.groups[0].leader && !status.groups[1].leader);
        assert_eq!((status.groups[0].term, status.groups[0].applied), (7, 19));
        assert!((status.gauges["inbox"] - 5.0).abs() < f64::EPSILON);
    }
}
