//! Starts and aborts admin operations through the placement group.

use std::time::Duration;

use firedrill_core::target::NodeName;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AddNodes, DrainNodes, DrainZone, MigrationGoal, MoveCluster, MoveLeader, MoveReplicaRequest,
    MoveShards, NodeAddress, NodeSelector, Rebalance, RemoveNodes, ReturnZone, RollOut, RollOutStage, SplitShard,
    SpreadLeaders, StartOperationRequest, StartOperationResponse, Throttle as Limits, migration_goal::Goal as Asked,
    start_operation_request::Operation,
};
use firedrill_system::{AcceptedOperation, AdminOperation, Goal, SystemError, Throttle};
use target_service::{
    client::{CallError, Channels, Client},
    node::{Reason, Rpc},
};

use super::{
    layout::{node_id, node_name},
    nodes::poll,
};

/// Timeout for finding a placement leader that accepts the request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Starts an operation. Repeating the request while it is in progress returns the same operation.
pub(super) async fn start(direct: &Client, admin_operation: &AdminOperation) -> Result<AcceptedOperation, SystemError> {
    let request = request(admin_operation, direct.channels())?;
    let (node, StartOperationResponse { operation }) = ask_leader(direct, request, "operation", false).await?;
    let text = format!("{node} accepted operation {operation}");
    Ok(AcceptedOperation { operation, text })
}

/// Aborts an operation.
pub(super) async fn abort(direct: &Client, operation: u64) -> Result<String, SystemError> {
    let (node, accepted) = ask_leader(direct, AbortOperationRequest { operation }, "abort", true).await?;
    let phase = accepted.phase().as_str_name().to_lowercase();
    Ok(format!("{node} reports that operation {operation} is {phase}"))
}

/// Tries the nodes in turn until the placement leader accepts `request`, or finds it invalid and that `is_final`.
async fn ask_leader<Q: Rpc + Clone>(
    direct: &Client,
    request: Q,
    what: &str,
    is_final: bool,
) -> Result<(NodeName, Q::Response), SystemError> {
    let (direct, request) = (&direct.with_timeout(Duration::from_secs(2)), &request);
    let round = || async move {
        let mut refusals = Vec::new();
        for node in direct.channels().nodes() {
            match direct.call_node(node, request.clone()).await {
                Ok(accepted) => return Ok(Ok((node_name(node), accepted))),
                Err(CallError::Refused(refusal)) if is_final && refusal.reason == Reason::Invalid => {
                    return Ok(Err(SystemError::Rejected(refusal.message)));
                }
                Err(error) => refusals.push(format!("{}: {error}", node_name(node))),
            }
        }
        Err(format!("no node accepted the {what}: {}", refusals.join("; ")))
    };
    poll(ACCEPT_TIMEOUT, RETRY_INTERVAL, round).await?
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
