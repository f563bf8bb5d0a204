//! Shard placement: which nodes hold which shard, and how replicas move between nodes. Uses no clock, network or disk.
//!
//! The placement group is an extra Raft group of up to five nodes. Its state machine ([`Machine`]) holds the shard map
//! with its epoch, and the operations, each in a named phase. A phase ends when the shard's leader reports that its
//! condition is met. The leader's next action is [`next_step`], a function of the map and the shard's membership. There
//! is no other state, so a new leader of either group can resume after a crash.

//!
//! A migration is a series of moves with one goal, such as draining nodes, moving shards or spreading leaders. It is
//! stored in the same map, and its next action ([`next_relocation`], [`next_leader`]) is a function of the map and the
//! goal. A rollout works the same way, except that an external controller restarts the nodes ([`roll_out_blocker`]).

mod cluster;
mod goals;
mod machine;
mod migrations;
mod nodes;
mod planner;
mod roll_out;
mod slots;
mod step;
#[cfg(test)]
mod tests;

pub use cluster::{ClusterNext, moved_cluster, moving_cluster, must_retire, next_for_cluster, writers};
pub use goals::{bytes_per_second, goal, goal_name, migration_is_active, moves_max, stages};
pub use machine::{Machine, OPERATIONS_MAX, Reply, SnapshotError, initial_map};
pub use migrations::{FAILURES_MAX, children, requested_leader};
pub use nodes::{Layout, is_leaving, state, zone};
pub use planner::{
    NextMove, Obstacle, PlannedMoves, Relocation, next_leader, next_relocation, plan_migration, will_leave,
};
pub use roll_out::{can_spare, restarts, roll_out_blocker};
pub use slots::{SlotsNext, handoff_is_active, moving_slots, next_for_slots, slot_owner};
pub use step::{Step, active, holds, is_active, next_step, phase_complete};
