//! Reads a migration's goal and limits.

use firedrill_proto::chat::v1::{Migration, OperationPhase, migration_goal::Goal};

/// Maximum concurrent moves per migration.
pub(super) const MOVES_MAX: u32 = 8;

/// Maximum stages per migration.
pub(super) const STAGES_MAX: u32 = 100;

/// Returns whether a migration is in progress.
#[must_use]
pub fn migration_is_active(migration: &Migration) -> bool {
    !matches!(migration.phase(), OperationPhase::Done | OperationPhase::Aborted)
}

/// Returns a migration's goal.
#[must_use]
pub fn goal(migration: &Migration) -> Option<&Goal> {
    migration.goal.as_ref().and_then(|it| it.goal.as_ref())
}

/// Returns a goal's name.
#[must_use]
pub const fn goal_name(goal: &Goal) -> &'static str {
    match goal {
        Goal::MoveShards(_) => "move_shards",
        Goal::DrainNodes(_) => "drain_nodes",
        Goal::DrainZone(_) => "drain_zone",
        Goal::ReturnZone(_) => "return_zone",
        Goal::AddNodes(_) => "add_nodes",
        Goal::RemoveNodes(_) => "remove_nodes",
        Goal::Rebalance(_) => "rebalance",
        Goal::SpreadLeaders(_) => "spread_leaders",
        Goal::MoveLeader(_) => "move_leader",
        Goal::RollOut(_) => "roll_out",
    }
}

/// Returns how many of a migration's moves may run concurrently.
#[must_use]
pub fn moves_max(migration: &Migration) -> u32 {
    migration
        .throttle
        .map_or(1, |throttle| throttle.moves_max)
        .clamp(1, MOVES_MAX)
}

/// Returns the rate limit of each move, in bytes per second; 0 means that the migration sets none.
#[must_use]
pub fn bytes_per_second(migration: &Migration) -> u64 {
    match migration.throttle.map_or(0, |throttle| throttle.bytes_per_second) {
        0 => 0,
        all => (all / u64::from(moves_max(migration))).max(1),
    }
}

/// Returns the number of stages in a migration.
#[must_use]
pub fn stages(migration: &Migration) -> u32 {
    match goal(migration) {
        Some(Goal::ReturnZone(it)) => it.stages.clamp(1, STAGES_MAX),
        Some(Goal::RollOut(it)) => u32::try_from(it.stages.len()).map_or(STAGES_MAX, |it| it.clamp(1, STAGES_MAX)),
        _ => 1,
    }
}
