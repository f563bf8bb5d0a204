//! Steps that start an admin operation: migrations, rollouts, backups and leader transfers.

pub(crate) mod add_nodes;
pub(crate) mod backup;
pub(crate) mod drain;
pub(crate) mod exec;
pub(crate) mod leader_handoff;
pub(crate) mod migrate;
pub(crate) mod move_cluster;
pub(crate) mod move_leader;
pub(crate) mod move_replica;
pub(crate) mod rebalance;
pub(crate) mod remove_nodes;
pub(crate) mod replace_node;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod rolling_restart;
pub(crate) mod split_shard;
pub(crate) mod spread_leaders;
pub(crate) mod transfer_leader;
pub(crate) mod undrain_zone;
pub(crate) mod upgrade;
pub(crate) mod wipe;

use firedrill_backend::Capability;

use crate::spec::{FaultGroup, FaultKindInfo};

/// What the operations of the placement group have in common. Each adds its name, summary and example.
const PLACEMENT_OPERATION: FaultKindInfo = FaultKindInfo {
    name: "",
    group: FaultGroup::Migration,
    summary: "",
    evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
    example: "",
    needs: &[Capability::Placement, Capability::Observe],
    heals: false,
};
