//! The placement leader's logic for the migration phase that moves shard leaders.

use std::{collections::BTreeMap, time::Duration};

use chat_state::placement::{self, Obstacle};
use firedrill_proto::chat::v1::{
    AbortMove, AdvanceMigration, BeginLeaderTransfer, EndLeaderTransfer, LeaderTransfer, Migration, OperationPhase,
    PlacementMap, migration_goal::Goal, placement_command::Command,
};

use crate::admin::placement_replica::PlacementReplica;

/// Time after which a requested leader transfer is abandoned.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The next leader transfer that a migration needs.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NextTransfer {
    /// No further transfer is needed.
    Nothing,
    /// This transfer is needed.
    BeginTransfer(LeaderTransfer),
    /// This transfer is needed, but the given migration is already moving that shard's leader.
    Blocked(LeaderTransfer, u64),
    /// The goal can no longer be reached.
    Impossible(String),
}

/// Returns the next transfer needed beyond those that the migration has already requested.
fn next_transfer(
    map: &PlacementMap,
    (migration, goal): (&Migration, &Goal),
    leaders: &BTreeMap<u32, u64>,
    up: &dyn Fn(u64) -> bool,
) -> NextTransfer {
    let more = match goal {
        Goal::MoveLeader(it) => {
            let members = map
                .shards
                .get(it.shard as usize)
                .map_or(&[][..], |placed| &placed.members);
            if !members.contains(&it.to) {
                return NextTransfer::Impossible(format!(
                    "shard {} is held by {members:?} and no longer by node {}",
                    it.shard, it.to
                ));
            }
            (leaders.get(&it.shard) != Some(&it.to)).then_some(LeaderTransfer {
                shard: it.shard,
                to: it.to,
            })
        }
        _ => {
            // Treat requested transfers as complete.
            let mut expected_leaders = leaders.clone();
            expected_leaders.extend(
                migration
                    .leader_transfers
                    .iter()
                    .map(|transfer| (transfer.shard, transfer.to)),
            );
            placement::next_leader(map, &expected_leaders, up)
        }
    };
    let Some(transfer) = more else {
        return NextTransfer::Nothing;
    };
    if migration.leader_transfers.iter().any(|own| own.shard == transfer.shard) {
        return NextTransfer::Nothing;
    }
    let mut others = map.migrations.iter().filter(|it| placement::migration_is_active(it));
    match others.find(|it| it.leader_transfers.iter().any(|other| other.shard == transfer.shard)) {
        Some(other) => NextTransfer::Blocked(transfer, other.id),
        None => NextTransfer::BeginTransfer(transfer),
    }
}

impl PlacementReplica {
    /// Returns the next command for a migration in the `MOVE_LEADERS` phase.
    pub(crate) fn next_leader_command(
        &mut self,
        migration: &Migration,
        goal: &Goal,
        now: Duration,
    ) -> Result<Option<Command>, Obstacle> {
        let id = migration.id;
        let leaders = self.monitor.leaders(now);
        for transfer in &migration.leader_transfers {
            let since = *self
                .monitor
                .transfer_requested_at
                .entry((transfer.shard, transfer.to))
                .or_insert(now);
            let completed = leaders.get(&transfer.shard) == Some(&transfer.to);
            if completed || now.saturating_sub(since) >= TRANSFER_TIMEOUT {
                return Ok(Some(Command::EndTransfer(EndLeaderTransfer {
                    migration: id,
                    transfer: Some(*transfer),
                    abandoned: !completed,
                })));
            }
        }
        let map = self.machine.map();
        // Elections move leaders too, so balancing may never converge. Cap the number of transfers.
        let bound = 4 * map.shards.len() as u64 + migration.items_total;
        let next_transfer = match migration.items_done < bound {
            true => next_transfer(map, (migration, goal), &leaders, &|node| self.monitor.is_up(node, now)),
            false => NextTransfer::Nothing,
        };
        match next_transfer {
            NextTransfer::BeginTransfer(transfer)
                if migration.leader_transfers.len() < placement::moves_max(migration) as usize =>
            {
                Ok(Some(Command::BeginTransfer(BeginLeaderTransfer {
                    migration: id,
                    transfer: Some(transfer),
                })))
            }
            NextTransfer::Impossible(reason) => Ok(Some(Command::Abort(AbortMove { operation: id, reason }))),
            _ if !migration.leader_transfers.is_empty() => Ok(None),
            NextTransfer::Blocked(transfer, other) => Err(Obstacle(format!(
                "operation {other} is transferring the leadership of shard {}, which should go to node {}",
                transfer.shard, transfer.to
            ))),
            _ => Ok(Some(Command::AdvanceMigration(AdvanceMigration {
                migration: id,
                from: OperationPhase::MoveLeaders.into(),
                stage: migration.stage,
                items_added: 0,
            }))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use firedrill_proto::chat::v1::{MigrationGoal, MoveLeader};

    use super::*;

    #[test]
    fn waits_for_leader_transfer_of_another_migration() {
        let mut map = placement::initial_map(1, &[1, 2, 3], [vec![1, 2, 3]]);
        let goal = Goal::MoveLeader(MoveLeader { shard: 0, to: 2 });
        let own = Migration {
            id: 7,
            phase: OperationPhase::MoveLeaders.into(),
            goal: Some(MigrationGoal {
                goal: Some(goal.clone()),
            }),
            ..Migration::default()
        };
        let next_for = |map: &PlacementMap, leader: u64| {
            next_transfer(map, (&own, &goal), &BTreeMap::from([(0, leader)]), &|_| true)
        };
        let transfer = LeaderTransfer { shard: 0, to: 2 };
        assert_eq!(next_for(&map, 1), NextTransfer::BeginTransfer(transfer));
        assert_eq!(next_for(&map, 2), NextTransfer::Nothing);
        map.migrations.push(Migration {
            id: 6,
            phase: OperationPhase::MoveLeaders.into(),
            leader_transfers: vec![LeaderTransfer { shard: 0, to: 3 }],
            ..Migration::default()
        });
        assert_eq!(next_for(&map, 1), NextTransfer::Blocked(transfer, 6));
        map.migrations[0].phase = OperationPhase::Done.into();
        assert_eq!(
            next_for(&map, 1),
            NextTransfer::BeginTransfer(transfer),
            "a finished migration blocks nothing"
        );
        map.shards[0].members = vec![1, 3];
        assert_matches!(next_for(&map, 1), NextTransfer::Impossible(_));
    }
}
