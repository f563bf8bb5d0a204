//! Steps that start an admin operation: migrations, rollouts, backups and leader transfers.

mod add_nodes;
mod backup;
mod drain;
mod exec;
mod migrate;
mod move_cluster;
mod move_leader;
mod move_replica;
mod rebalance;
mod remove_nodes;
mod replace_node;
mod restore;
mod rollback;
mod rolling_restart;
mod split_shard;
mod spread_leaders;
mod transfer_leader;
mod undrain_zone;
mod upgrade;
mod wipe;

pub use add_nodes::AddNodes;
pub use backup::Backup;
pub use drain::Drain;
pub use exec::Exec;
pub use migrate::{Migrate, Shards};
pub use move_cluster::MoveCluster;
pub use move_leader::MoveLeader;
pub use move_replica::MoveReplica;
pub use rebalance::Rebalance;
pub use remove_nodes::RemoveNodes;
pub use replace_node::ReplaceNode;
pub use restore::Restore;
pub use rollback::Rollback;
pub use rolling_restart::RollingRestart;
pub use split_shard::SplitShard;
pub use spread_leaders::SpreadLeaders;
pub use transfer_leader::TransferLeader;
pub use undrain_zone::UndrainZone;
pub use upgrade::Upgrade;
pub use wipe::Wipe;

use firedrill_system::capability;

use crate::spec::{FaultGroup, FaultKindInfo};

/// What the operations of the placement group have in common. Each adds its name, summary and example.
const PLACEMENT_OPERATION: FaultKindInfo = FaultKindInfo {
    name: "",
    group: FaultGroup::Migration,
    summary: "",
    evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
    example: "",
    needs: &[capability::PLACEMENT, capability::OBSERVE],
    heals: false,
};
