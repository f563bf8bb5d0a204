//! Options shared by operations in which the system makes several moves towards one goal.

use std::collections::BTreeSet;

use firedrill_core::target::ShardRef;
use firedrill_system::{AdminOperation, Goal, MOVE_PHASES, MOVE_REPLICAS, Throttle};

use super::{
    checkpoint::Checkpoint,
    plan::{CommonOptions, check_timeout},
};
use crate::prelude::*;

/// The parameters of such an operation, other than its goal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GoalOptions<'a> {
    pub(crate) throttle: Option<Throttle>,
    pub(crate) common: CommonOptions<'a>,
}

/// Like [`operation_step!`], and also adds a `throttle` field and an `options` method that returns [`GoalOptions`].
macro_rules! goal_step {
    (
        $(#[$meta:meta])*
        pub struct $name:ident { $($fields:tt)* }
        $(#[$interrupt:meta])*
        interrupt
    ) => {
        $crate::operation::operation_step! {
            $(#[$meta])*
            pub struct $name {
                $($fields)*
                /// Rate limits for the operation's moves.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub throttle: Option<firedrill_system::Throttle>,
            }
            $(#[$interrupt])*
            interrupt
        }

        impl $name {
            const fn options(&self) -> $crate::operation::GoalOptions<'_> {
                $crate::operation::GoalOptions {
                    throttle: self.throttle,
                    common: self.common(),
                }
            }
        }
    };
}
pub(crate) use goal_step;

impl GoalOptions<'_> {
    /// Validates the options for a goal with `phases`. If replicas move, the phases of a single move are also valid
    /// triggers.
    pub(crate) fn check(&self, phases: &[&str]) -> Result<(), SpecError> {
        check_timeout(self.common.timeout)?;
        if let Some(throttle) = self.throttle {
            check_throttle(throttle)?;
        }
        let Some(interrupt) = self.common.interrupt else {
            return Ok(());
        };
        let mut all = phases.to_vec();
        if phases.contains(&MOVE_REPLICAS) {
            all.extend(MOVE_PHASES.iter().filter(|phase| !phases.contains(phase)));
        }
        interrupt.check(&all)
    }

    /// Validates the options for a procedure with `phases`.
    pub(crate) fn check_procedure(&self, phases: &[&str]) -> Result<(), SpecError> {
        if self.throttle.is_some() {
            return SpecError::invalid("a system of kind command copies data at its own rate; remove `throttle`");
        }
        self.common.check_procedure(phases)
    }

    /// Builds the operation for `goal`. See [`CommonOptions::resolve`] for the other arguments.
    pub(crate) fn resolve_goal(&self, goal: Goal, targets: Vec<NodeName>, needs: Vec<String>) -> ResolvedFault {
        let throttle = self.throttle.unwrap_or_default();
        let work = Checkpoint::request(AdminOperation::Migration { goal, throttle });
        self.common.resolve(work, targets, needs)
    }
}

fn check_throttle(throttle: Throttle) -> Result<(), SpecError> {
    if let Some(bytes) = throttle.bytes_per_second.filter(|bytes| *bytes < Throttle::BYTES_MIN) {
        let minimum = Throttle::BYTES_MIN;
        return SpecError::invalid(format!(
            "`bytes_per_second: {bytes}` is too low; use at least {minimum}, or remove it"
        ));
    }
    SpecError::check_count("moves_max", throttle.moves_max, Throttle::MOVES_MAX)
}

/// Validates that `shard` exists.
pub(crate) fn check_shard(shard: u32, topology: &Topology) -> Result<(), SpecError> {
    Ok(target::check(&Target::LeaderOf(ShardRef { shard }), topology)?)
}

/// Validates that `target` exists and is not a gateway.
pub(crate) fn check_node_target(target: &Target, topology: &Topology) -> Result<(), SpecError> {
    target::check(target, topology)?;
    match target {
        Target::Gateway(name) => Err(SpecError::Invalid(format!(
            "{name} is a gateway and holds no replicas; select nodes instead"
        ))),
        _ => Ok(()),
    }
}

/// Validates that `nodes` exist and contain no duplicates.
pub(crate) fn check_node_list(nodes: &[NodeName], topology: &Topology) -> Result<(), SpecError> {
    target::check(&Target::Nodes(nodes.to_vec()), topology)?;
    match nodes.iter().enumerate().find(|(i, node)| nodes[..*i].contains(node)) {
        Some((_, duplicate)) => Err(SpecError::Invalid(format!(
            "`{duplicate}` is listed twice; remove the duplicate"
        ))),
        None => Ok(()),
    }
}

/// Returns the groups of which any of `nodes` currently reports a replica.
pub(crate) fn groups_held_by(nodes: &[NodeName], context: &ResolveContext<'_>) -> Vec<String> {
    let statuses = nodes.iter().filter_map(|node| context.statuses.get(node));
    let held: BTreeSet<&String> = statuses.flat_map(|it| &it.groups).map(|it| &it.group).collect();
    held.into_iter().cloned().collect()
}
