//! Rollouts: an external controller restarts nodes stage by stage. The placement group tracks which node is next and
//! which are done, so no progress is lost if the controller fails.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{
    Migration, NodeRestart, NodesRestarted, OperationPhase, PlacementMap, RollOut, migration_goal::Goal,
};

use super::{
    goals::{STAGES_MAX, goal},
    machine::{Machine, Reply},
    planner::{IsUp, Obstacle},
};

/// Maximum size of a release name.
const RELEASE_MAX: usize = 64;

/// Why a rollout request is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum RollOutError {
    #[error("a rollout needs 1 to {STAGES_MAX} stages, each with at least one node")]
    Stages,
    #[error("node {0} is listed twice")]
    DuplicateNode(u64),
    #[error("{0:?} is not a valid release name")]
    Release(String),
}

/// Validates a rollout request.
pub(super) fn check(request: &RollOut) -> Result<(), RollOutError> {
    let (stages, to) = (&request.stages, &request.to);
    if !(1..=STAGES_MAX as usize).contains(&stages.len()) || stages.iter().any(|stage| stage.nodes.is_empty()) {
        return Err(RollOutError::Stages);
    }
    let mut seen = BTreeSet::new();
    if let Some(twice) = stages.iter().flat_map(|it| &it.nodes).find(|node| !seen.insert(**node)) {
        return Err(RollOutError::DuplicateNode(*twice));
    }
    if to.len() > RELEASE_MAX || !to.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(RollOutError::Release(to.clone()));
    }
    Ok(())
}

/// Returns a rollout's restarts in order, without the nodes' current state.
#[must_use]
pub fn restarts(request: &RollOut) -> Vec<NodeRestart> {
    let mut restarts = Vec::new();
    for (stage, it) in (1..).zip(&request.stages) {
        restarts.extend(it.nodes.iter().map(|&node| NodeRestart {
            node,
            stage,
            ..NodeRestart::default()
        }));
    }
    restarts
}

/// Returns the next pending restart of the current stage.
pub(super) fn next(migration: &Migration) -> Option<&NodeRestart> {
    let mut restarts = migration.restarts.iter();
    restarts.find(|restart| !restart.done && restart.stage <= migration.stage)
}

/// Checks that a node can be restarted: each of its shards keeps a live majority without it or, if it is too small for
/// that, has all its other members up.
///
/// # Errors
/// Returns the shard at risk and its live members.
pub fn can_spare(map: &PlacementMap, node: u64, up: IsUp<'_>) -> Result<(), Obstacle> {
    for (shard, placed) in map.shards.iter().enumerate() {
        let members = &placed.members;
        let others = members.iter().copied().filter(|it| *it != node);
        let live: Vec<u64> = others.filter(|it| up(*it)).collect();
        let needed = (members.len() / 2 + 1).min(members.len().saturating_sub(1));
        if members.contains(&node) && live.len() < needed {
            return Err(Obstacle(format!(
                "without node {node} shard {shard} would lose its quorum: of {members:?} only {live:?} \
                 reported recently"
            )));
        }
    }
    Ok(())
}

/// Describes what the rollout's current phase is waiting for, such as a node's restart or recovery. `leaders` maps
/// shards to their leaders.
#[must_use]
pub fn roll_out_blocker(
    map: &PlacementMap,
    migration: &Migration,
    leaders: &BTreeMap<u32, u64>,
    up: IsUp<'_>,
) -> Option<String> {
    if let Some(NodeRestart { node, .. }) = next(migration) {
        let release = match goal(migration) {
            Some(Goal::RollOut(it)) if !it.to.is_empty() => format!(" as release {}", it.to),
            _ => String::new(),
        };
        return Some(match can_spare(map, *node, up) {
            Ok(()) => format!("node {node} is to be restarted{release}"),
            Err(obstacle) => obstacle.to_string(),
        });
    }
    if migration.phase() != OperationPhase::Settle {
        return None;
    }
    if let Some(down) = migration.restarts.iter().find(|restart| !up(restart.node)) {
        return Some(format!("node {} has not reported recently", down.node));
    }
    let mut shards = (0_u32..).zip(&map.shards).map(|(shard, _)| shard);
    let leaderless = shards.find(|shard| !leaders.contains_key(shard));
    leaderless.map(|shard| format!("no node reports that it leads shard {shard}"))
}

impl Machine {
    /// Marks nodes as restarted, regardless of their stage.
    pub(super) fn mark_restarted(&mut self, report: &NodesRestarted, index: u64) -> Reply {
        let Some(migration) = self.running(report.migration) else {
            return Reply::Nothing;
        };
        for restart in &mut migration.restarts {
            if !restart.done && report.nodes.contains(&restart.node) {
                restart.done = true;
                migration.items_done += 1;
            }
        }
        let migration = migration.clone();
        self.map_mut().version = index;
        Reply::Migration(Box::new(migration))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use firedrill_proto::chat::v1::{
        AbortMove, AdvanceMigration, BeginMigration, MigrationGoal, PlacementCommand, RollOutStage,
        placement_command::Command,
    };

    use super::*;
    use crate::placement::initial_map;

    fn request(stages: &[&[u64]]) -> RollOut {
        let stage = |nodes: &&[u64]| RollOutStage { nodes: nodes.to_vec() };
        RollOut {
            stages: stages.iter().map(stage).collect(),
            ..RollOut::default()
        }
    }

    fn begin(machine: &mut Machine, request: RollOut) -> Reply {
        let begin = BeginMigration {
            restarts: restarts(&request),
            goal: Some(MigrationGoal {
                goal: Some(Goal::RollOut(request)),
            }),
            ..BeginMigration::default()
        };
        apply(machine, Command::BeginMigration(begin))
    }

    fn apply(machine: &mut Machine, command: Command) -> Reply {
        let (index, term) = machine.applied();
        let command = PlacementCommand {
            command: Some(command),
            ..PlacementCommand::default()
        };
        machine.apply(index + 1, term, Some(command))
    }

    /// Tries to advance the rollout and returns its resulting phase and stage.
    fn advance(machine: &mut Machine) -> (OperationPhase, u32) {
        let it = &machine.map().migrations[0];
        let advance = AdvanceMigration {
            migration: it.id,
            from: it.phase,
            stage: it.stage,
            items_added: 0,
        };
        apply(machine, Command::AdvanceMigration(advance));
        let it = &machine.map().migrations[0];
        (it.phase(), it.stage)
    }

    #[test]
    fn stage_waits_for_nodes_and_abort_stops_in_place() {
        use OperationPhase::{Aborted, RestartNodes, Settle};
        let mut machine = Machine::new(initial_map(1, &[1, 2, 3], [vec![1, 2, 3]]));
        let wrong: [(&[&[u64]], &str); 3] = [
            (&[], "1 to 100"),
            (&[&[1], &[]], "1 to 100"),
            (&[&[1], &[2, 1]], "node 1"),
        ];
        for (stages, why) in wrong {
            let refused = begin(&mut machine, request(stages));
            assert_matches!(&refused, Reply::Invalid(message) if message.contains(why));
        }
        begin(&mut machine, request(&[&[1, 2], &[3]]));
        let other = begin(&mut machine, request(&[&[3]]));
        assert_matches!(&other, Reply::Busy(why) if why.contains("roll_out"));
        for (node, after) in [(1, (RestartNodes, 1)), (2, (Settle, 1))] {
            let nodes = vec![node];
            apply(&mut machine, Command::Restarted(NodesRestarted { migration: 1, nodes }));
            assert_eq!(advance(&mut machine), after);
        }
        let roll_out_blocker = |machine: &Machine, led: &[(u32, u64)], down: u64| {
            let leaders: BTreeMap<u32, u64> = led.iter().copied().collect();
            roll_out_blocker(machine.map(), &machine.map().migrations[0], &leaders, &|node| {
                node != down
            })
        };
        assert!(roll_out_blocker(&machine, &[], 0).unwrap().contains("leads shard 0"));
        assert!(roll_out_blocker(&machine, &[(0, 2)], 1).unwrap().contains("node 1"));
        assert_eq!(roll_out_blocker(&machine, &[(0, 2)], 0), None);
        assert_eq!(advance(&mut machine), (RestartNodes, 2));
        assert_eq!(roll_out_blocker(&machine, &[], 0).unwrap(), "node 3 is to be restarted");
        assert!(
            roll_out_blocker(&machine, &[], 1)
                .unwrap()
                .contains("would lose its quorum")
        );
        let reason = "asked for".to_owned();
        apply(&mut machine, Command::Abort(AbortMove { operation: 1, reason }));
        assert_eq!(
            (advance(&mut machine), machine.map().migrations[0].items_done),
            ((Aborted, 2), 2)
        );
    }
}
