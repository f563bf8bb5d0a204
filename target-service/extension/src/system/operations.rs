//! Starts and aborts admin operations through the placement group.

use std::{collections::BTreeSet, time::Duration};

use firedrill_core::{base::RunClock, target::NodeName};
use firedrill_proto::chat::v1::{
    AddNodes, DrainNodes, DrainZone, MigrationGoal, MoveCluster, MoveLeader, MoveReplicaRequest, MoveShards,
    NodeAddress, NodeSelector, Rebalance, RemoveNodes, ReturnZone, RollOut, RollOutStage, SplitShard, SpreadLeaders,
    StartOperationRequest, Throttle as Limits, migration_goal::Goal as Asked, start_operation_request::Operation,
};
use target_service::{
    client::{CallError, Channels, Client},
    node::Reason,
};

use super::layout::{node_id, node_name};
use firedrill_system::{AcceptedOperation, AdminOperation, Goal, SystemError, Throttle};

/// Timeout for finding a placement leader that accepts the request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Tries the nodes in turn until the placement leader accepts the operation. Repeating the request while it is in
/// progress returns the same operation.
pub(super) async fn start(direct: &Client, admin_operation: &AdminOperation) -> Result<AcceptedOperation, SystemError> {
    let clock = RunClock::start_virtual();
    let deadline = clock.now().plus(ACCEPT_TIMEOUT);
    let direct = direct.with_timeout(Duration::from_secs(2));
    let nodes: BTreeSet<u64> = direct.channels().nodes().collect();
    let request = request(admin_operation, direct.channels())?;
    loop {
        let mut refusals = Vec::new();
        for node in &nodes {
            match direct.start_operation(*node, request.clone()).await {
                Ok(accepted) => {
                    return Ok(AcceptedOperation {
                        operation: accepted.operation,
                        text: format!("{} accepted operation {}", node_name(*node), accepted.operation),
                    });
                }
                Err(error) => refusals.push(format!("{}: {error}", node_name(*node))),
            }
        }
        if clock.now() >= deadline {
            return Err(SystemError::Rejected(format!(
                "no node accepted the operation: {}",
                refusals.join("; ")
            )));
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Tries the nodes in turn until the placement leader accepts or rejects the abort.
pub(super) async fn abort(direct: &Client, operation: u64) -> Result<String, SystemError> {
    let clock = RunClock::start_virtual();
    let deadline = clock.now().plus(ACCEPT_TIMEOUT);
    let direct = direct.with_timeout(Duration::from_secs(2));
    let nodes: BTreeSet<u64> = direct.channels().nodes().collect();
    loop {
        let mut refusals = Vec::new();
        for node in &nodes {
            match direct.abort_operation(*node, operation).await {
                Ok(accepted) => {
                    let phase = accepted.phase().as_str_name().to_lowercase();
                    return Ok(format!(
                        "{} reports that operation {operation} is {phase}",
                        node_name(*node)
                    ));
                }
                // The leader rejected the abort, so retrying cannot help.
                Err(CallError::Refused(refusal)) if refusal.reason == Reason::Invalid => {
                    return Err(SystemError::Rejected(refusal.message));
                }
                Err(error) => refusals.push(format!("{}: {error}", node_name(*node))),
            }
        }
        if clock.now() >= deadline {
            return Err(SystemError::Rejected(format!(
                "no node accepted the abort: {}",
                refusals.join("; ")
            )));
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

fn request(admin_operation: &AdminOperation, channels: &Channels) -> Result<StartOperationRequest, SystemError> {
    let rate_limit = |bytes_per_second: &Option<u64>| {
        bytes_per_second.map(|bytes_per_second| Limits {
            bytes_per_second,
            moves_max: 0,
        })
    };
    let (operation, throttle) = match admin_operation {
        AdminOperation::MoveReplica {
            group,
            from,
            to,
            bytes_per_second,
        } => {
            let moved = MoveReplicaRequest {
                shard: shard(group)?,
                from: id(from)?,
                to: id(to)?,
            };
            (Operation::MoveReplica(moved), rate_limit(bytes_per_second))
        }
        AdminOperation::SplitShard {
            from,
            to,
            slots,
            freeze_ms_max,
            bytes_per_second,
        } => {
            let split = SplitShard {
                shard: shard(from)?,
                to: shard(to)?,
                slots: slots.clone(),
                freeze_ms_max: freeze_ms_max.unwrap_or(0),
            };
            (Operation::SplitShard(split), rate_limit(bytes_per_second))
        }
        AdminOperation::Migration { goal, throttle } => {
            let goal = Some(encoded(goal)?);
            (Operation::Migration(MigrationGoal { goal }), Some(limits(*throttle)))
        }
        AdminOperation::MoveCluster { to, bytes_per_second } => {
            let node = |name: &NodeName| {
                let node = id(name)?;
                let address = channels
                    .address(node)
                    .ok_or_else(|| SystemError::Invalid(format!("the address of {name} is unknown")))?;
                Ok::<_, SystemError>(NodeAddress { node, address })
            };
            let moved = MoveCluster {
                cluster: format!("of-{}", to.join("-")),
                nodes: to.iter().map(node).collect::<Result<_, _>>()?,
                freeze_ms_max: 0,
            };
            let throttle = Throttle {
                bytes_per_second: *bytes_per_second,
                moves_max: None,
            };
            (Operation::MoveCluster(moved), Some(limits(throttle)))
        }
    };
    Ok(StartOperationRequest {
        operation: Some(operation),
        throttle,
    })
}

fn encoded(goal: &Goal) -> Result<Asked, SystemError> {
    Ok(match goal {
        Goal::MoveShards { groups, from, to } => Asked::MoveShards(MoveShards {
            shards: groups.iter().map(|group| shard(group)).collect::<Result<_, _>>()?,
            from: from.as_deref().map(place).transpose()?,
            to: Some(place(to)?),
        }),
        Goal::DrainNodes { nodes, any_zone } => Asked::DrainNodes(DrainNodes {
            nodes: ids(nodes)?,
            any_zone: *any_zone,
        }),
        Goal::DrainZone { zone, any_zone } => Asked::DrainZone(DrainZone {
            zone: zone.clone(),
            any_zone: *any_zone,
        }),
        Goal::ReturnZone { zone, stages, pause_ms } => Asked::ReturnZone(ReturnZone {
            zone: zone.clone(),
            stages: *stages,
            pause_ms: *pause_ms,
        }),
        Goal::AddNodes { nodes } => Asked::AddNodes(AddNodes { nodes: ids(nodes)? }),
        Goal::RemoveNodes { nodes, any_zone } => Asked::RemoveNodes(RemoveNodes {
            nodes: ids(nodes)?,
            any_zone: *any_zone,
        }),
        Goal::Rebalance => Asked::Rebalance(Rebalance {}),
        Goal::SpreadLeaders => Asked::SpreadLeaders(SpreadLeaders {}),
        Goal::MoveLeader { group, to } => Asked::MoveLeader(MoveLeader {
            shard: shard(group)?,
            to: id(to)?,
        }),
        Goal::RollOut { stages, to } => {
            let stage = |nodes: &Vec<NodeName>| Ok::<_, SystemError>(RollOutStage { nodes: ids(nodes)? });
            Asked::RollOut(RollOut {
                stages: stages.iter().map(stage).collect::<Result<_, _>>()?,
                to: to.clone(),
                settle_ms: 0,
            })
        }
    })
}

fn limits(throttle: Throttle) -> Limits {
    Limits {
        bytes_per_second: throttle.bytes_per_second.unwrap_or(0),
        moves_max: throttle.moves_max.unwrap_or(0),
    }
}

fn place(nodes: &[NodeName]) -> Result<NodeSelector, SystemError> {
    Ok(NodeSelector {
        nodes: ids(nodes)?,
        zone: String::new(),
    })
}

pub(super) fn shard(group: &str) -> Result<u32, SystemError> {
    let shard = group.strip_prefix("shard:").and_then(|shard| shard.parse().ok());
    shard.ok_or_else(|| SystemError::Invalid(format!("unknown group {group}")))
}

pub(super) fn id(node: &str) -> Result<u64, SystemError> {
    node_id(node).ok_or_else(|| SystemError::Invalid(format!("unknown node {node}")))
}

pub(super) fn ids(nodes: &[NodeName]) -> Result<Vec<u64>, SystemError> {
    nodes.iter().map(|node| id(node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn no_channels() -> Channels {
        Channels::new(Default::default(), target_service::client::ChannelOptions::default())
    }

    #[test]
    fn cluster_move_request_has_name_and_addresses() {
        let admin_operation = |to: &[u64]| AdminOperation::MoveCluster {
            to: names(to),
            bytes_per_second: Some(4096),
        };
        let channels = no_channels();
        channels.add_nodes(&[4, 5].map(|node| NodeAddress {
            node,
            address: format!("h:{node}"),
        }));
        let encoded = request(&admin_operation(&[4, 5]), &channels).unwrap();
        let Some(Operation::MoveCluster(it)) = encoded.operation else {
            panic!("{encoded:?}")
        };
        assert_eq!((it.cluster.as_str(), it.nodes[1].address.as_str()), ("of-n4-n5", "h:5"));
        assert_eq!(encoded.throttle.unwrap().bytes_per_second, 4096);
        let error = request(&admin_operation(&[6]), &channels).unwrap_err();
        assert!(error.to_string().contains("n6"), "{error}");
    }

    fn names(ids: &[u64]) -> Vec<NodeName> {
        ids.iter().map(|id| node_name(*id)).collect()
    }

    fn goal_of(goal: Goal, throttle: Throttle) -> (Asked, Limits) {
        let encoded = request(&AdminOperation::Migration { goal, throttle }, &no_channels()).unwrap();
        let Some(Operation::Migration(MigrationGoal { goal: Some(goal) })) = encoded.operation else {
            panic!("not a migration: {encoded:?}")
        };
        (goal, encoded.throttle.unwrap())
    }

    #[test]
    fn every_goal_maps_to_its_request() {
        let none = Throttle::default();
        let moved = Goal::MoveShards {
            groups: vec!["shard:1".to_owned(), "shard:2".to_owned()],
            from: None,
            to: names(&[4, 5]),
        };
        let throttle = Throttle {
            bytes_per_second: Some(4096),
            moves_max: Some(2),
        };
        let (encoded, limits) = goal_of(moved, throttle);
        let Asked::MoveShards(it) = encoded else {
            panic!("{encoded:?}")
        };
        assert_eq!(
            (it.shards, it.from),
            (vec![1, 2], None),
            "an unset source means all nodes"
        );
        assert_eq!(it.to.unwrap().nodes, [4, 5]);
        assert_eq!((limits.bytes_per_second, limits.moves_max), (4096, 2));

        let zone = || "b".to_owned();
        for (goal, wanted) in [
            (
                Goal::DrainNodes {
                    nodes: names(&[3]),
                    any_zone: true,
                },
                Asked::DrainNodes(DrainNodes {
                    nodes: vec![3],
                    any_zone: true,
                }),
            ),
            (
                Goal::DrainZone {
                    zone: zone(),
                    any_zone: false,
                },
                Asked::DrainZone(DrainZone {
                    zone: zone(),
                    any_zone: false,
                }),
            ),
            (
                Goal::ReturnZone {
                    zone: zone(),
                    stages: 3,
                    pause_ms: 500,
                },
                Asked::ReturnZone(ReturnZone {
                    zone: zone(),
                    stages: 3,
                    pause_ms: 500,
                }),
            ),
            (
                Goal::AddNodes { nodes: names(&[6, 7]) },
                Asked::AddNodes(AddNodes { nodes: vec![6, 7] }),
            ),
            (
                Goal::RemoveNodes {
                    nodes: names(&[6]),
                    any_zone: false,
                },
                Asked::RemoveNodes(RemoveNodes {
                    nodes: vec![6],
                    any_zone: false,
                }),
            ),
            (Goal::Rebalance, Asked::Rebalance(Rebalance {})),
            (Goal::SpreadLeaders, Asked::SpreadLeaders(SpreadLeaders {})),
            (
                Goal::MoveLeader {
                    group: "shard:2".to_owned(),
                    to: node_name(3),
                },
                Asked::MoveLeader(MoveLeader { shard: 2, to: 3 }),
            ),
            (
                Goal::RollOut {
                    stages: vec![names(&[1]), names(&[2, 3])],
                    to: "2".to_owned(),
                },
                Asked::RollOut(RollOut {
                    stages: [vec![1], vec![2, 3]].map(|nodes| RollOutStage { nodes }).into(),
                    to: "2".to_owned(),
                    settle_ms: 0,
                }),
            ),
        ] {
            let (encoded, limits) = goal_of(goal, none);
            assert_eq!(encoded, wanted);
            assert_eq!(
                (limits.bytes_per_second, limits.moves_max),
                (0, 0),
                "0 selects the default"
            );
        }
    }

    #[test]
    fn shard_split_request_has_shards_and_slots() {
        let split = |slots: &[u32], freeze_ms_max, bytes_per_second| {
            let encoded = request(
                &AdminOperation::SplitShard {
                    from: "shard:2".to_owned(),
                    to: "shard:0".to_owned(),
                    slots: slots.to_vec(),
                    freeze_ms_max,
                    bytes_per_second,
                },
                &no_channels(),
            );
            let encoded = encoded.unwrap();
            let Some(Operation::SplitShard(split)) = encoded.operation else {
                panic!("not a shard split: {:?}", encoded.operation)
            };
            (split, encoded.throttle.map(|it| it.bytes_per_second))
        };
        let (encoded, throttle) = split(&[2, 5], Some(700), Some(4096));
        assert_eq!((encoded.shard, encoded.to, encoded.freeze_ms_max), (2, 0, 700));
        assert_eq!((encoded.slots, throttle), (vec![2, 5], Some(4096)));
        let (encoded, throttle) = split(&[], None, None);
        assert_eq!(
            (encoded.slots.len(), encoded.freeze_ms_max, throttle),
            (0, 0, None),
            "0 selects the default"
        );
    }

    #[test]
    fn unknown_node_or_group_is_rejected() {
        let moved = |group: &str, to: &str| {
            let admin_operation = AdminOperation::MoveReplica {
                group: group.to_owned(),
                from: "n1".to_owned(),
                to: to.to_owned(),
                bytes_per_second: Some(4096),
            };
            request(&admin_operation, &no_channels())
        };
        let limits = moved("shard:1", "n4").unwrap().throttle.unwrap();
        assert_eq!((limits.bytes_per_second, limits.moves_max), (4096, 0));
        assert!(moved("shard:x", "n4").unwrap_err().to_string().contains("shard:x"));
        assert!(moved("shard:1", "gw-1").unwrap_err().to_string().contains("gw-1"));
    }
}
