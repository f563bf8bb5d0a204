//! Carries out admin operations: moves, migrations, rollouts, backups and restores.

pub(crate) mod backup;
pub(crate) mod backup_state;
pub(crate) mod cluster_monitor;
pub(crate) mod cluster_move;
pub(crate) mod comparison_state;
pub(crate) mod handoff_pacer;
pub(crate) mod leader_placement;
pub(crate) mod migrations;
pub(crate) mod operators;
pub(crate) mod placement_replica;
pub(crate) mod replica_comparison;
pub(crate) mod replica_moves;
pub(crate) mod restore;
pub(crate) mod roll_out;
pub(crate) mod slots;
pub(crate) mod versions;
pub(crate) mod wipe;
