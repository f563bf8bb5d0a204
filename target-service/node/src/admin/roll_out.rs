//! The placement leader's logic for rolling restarts. It detects restarts and releases from node reports, so the tool
//! that restarts nodes need not notify it and can be replaced midway.

use std::time::Duration;

use chat_state::placement;
use firedrill_proto::chat::v1::{
    AdvanceMigration, BeginMigration, Migration, MigrationGoal, NodeRestart, NodesRestarted, OperationPhase, RollOut,
    migration_goal::Goal, placement_command::Command,
};

use crate::{
    admin::placement_replica::{PlacementReplica, Start},
    serving::answer::{Answer, Reason},
};

impl PlacementReplica {
    /// Validates and starts a rollout.
    pub(crate) fn start_roll_out(&self, roll_out: &RollOut, now: Duration) -> Answer<Start> {
        let mut restarts = placement::restarts(roll_out);
        for restart in &mut restarts {
            let Some((release, started_ms)) = self.monitor.start_of(restart.node, now) else {
                let message = format!("node {} has not reported recently: start it first", restart.node);
                return Err(self.refusal(Reason::Invalid, message));
            };
            (restart.release, restart.started_ms) = (release.to_owned(), started_ms);
            placement::can_spare(self.machine.map(), restart.node, &|node| self.monitor.is_up(node, now))
                .map_err(|obstacle| self.refusal(Reason::Invalid, obstacle.to_string()))?;
        }
        // A placement replica that does not support rollouts would compute a different map.
        let reports_release = |node: u64| {
            self.monitor
                .start_of(node, now)
                .is_some_and(|(release, _)| !release.is_empty())
        };
        if let Some(member) = self.members.iter().find(|node| !reports_release(**node)) {
            let message = format!("node {member} is a member of the placement group and does not report its release");
            return Err(self.refusal(Reason::Invalid, message));
        }
        Ok(Start::Propose(Command::BeginMigration(BeginMigration {
            goal: Some(MigrationGoal {
                goal: Some(Goal::RollOut(roll_out.clone())),
            }),
            items_total: restarts.len() as u64,
            restarts,
            ..BeginMigration::default()
        })))
    }

    /// Returns the rollout's next command. A rollout never times out while waiting for a restart.
    pub(crate) fn next_roll_out_command(
        &mut self,
        migration: &Migration,
        roll_out: &RollOut,
        now: Duration,
    ) -> Option<Command> {
        let id = migration.id;
        let has_restarted = |restart: &&NodeRestart| {
            let start = self.monitor.start_of(restart.node, now);
            let fits = |release: &str| roll_out.to.is_empty() || roll_out.to == release;
            !restart.done && start.is_some_and(|(release, at)| at != restart.started_ms && fits(release))
        };
        let restarted = migration.restarts.iter().filter(has_restarted);
        let nodes: Vec<u64> = restarted.map(|restart| restart.node).collect();
        if !nodes.is_empty() {
            return Some(Command::Restarted(NodesRestarted { migration: id, nodes }));
        }
        let leaders = self.monitor.leaders(now);
        let up = |node: u64| self.monitor.is_up(node, now);
        let mut waits = placement::roll_out_blocker(self.machine.map(), migration, &leaders, &up);
        if waits.is_some() {
            self.monitor.progressed_at.insert(id, now);
        }
        let since = self.monitor.progressed_at.get(&id).copied().unwrap_or(now);
        let settled = now.saturating_sub(since) >= Duration::from_millis(roll_out.settle_ms);
        if waits.is_none() && migration.phase() == OperationPhase::Settle && !settled {
            waits = Some(format!("the cluster must stay healthy for {} ms", roll_out.settle_ms));
        }
        if let Some(why) = waits {
            self.monitor.waits.insert(id, why);
            return None;
        }
        Some(Command::AdvanceMigration(AdvanceMigration {
            migration: id,
            from: migration.phase,
            stage: migration.stage,
            items_added: 0,
        }))
    }
}
