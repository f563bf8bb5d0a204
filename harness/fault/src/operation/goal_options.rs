//! Options shared by operations in which the system makes several moves towards one goal.

use std::collections::BTreeSet;

use firedrill_core::target::ShardRef;
use firedrill_system::{AdminOperation, Goal, MOVE_PHASES, MOVE_REPLICAS, Throttle};

use super::{checkpoint::Checkpoint, plan::CommonOptions};
use crate::prelude::*;

/// Like [`operation_step!`], and also adds a `throttle` field.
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
                pub throttle: Option<firedrill_system::Throttle>,
            }
            $(#[$interrupt])*
            interrupt, throttle
        }
    };
}
pub(crate) use goal_step;

impl CommonOptions<'_> {
    /// Validates the options for a goal with `phases`. If replicas move, the phases of a single move are also valid
    /// triggers.
    pub(crate) fn check_goal(&self, phases: &[&str]) -> Result<(), SpecError> {
        let throttle = self.throttle.unwrap_or_default();
        check_rate(throttle.bytes_per_second)?;
        SpecError::check_count("moves_max", throttle.moves_max, Throttle::MOVES_MAX)?;
        let mut all = phases.to_vec();
        if phases.contains(&MOVE_REPLICAS) {
            all.extend(MOVE_PHASES.iter().filter(|phase| !phases.contains(phase)));
        }
        self.check(&all, |_, _| None)
    }

    /// Builds the operation for `goal`. See [`CommonOptions::resolve`] for the other arguments.
    pub(crate) fn resolve_goal(&self, goal: Goal, targets: Vec<NodeName>, needs: Vec<String>) -> ResolvedFault {
        let throttle = self.throttle.unwrap_or_default();
        let work = Checkpoint::request(AdminOperation::Migration { goal, throttle });
        self.resolve(work, targets, needs)
    }
}

/// Validates a rate limit for copying data.
pub(crate) fn check_rate(bytes_per_second: Option<u64>) -> Result<(), SpecError> {
    let minimum = Throttle::BYTES_MIN;
    match bytes_per_second.filter(|bytes| *bytes < minimum) {
        Some(bytes) => SpecError::invalid(format!(
            "`bytes_per_second: {bytes}` is too low; use at least {minimum}, or remove it"
        )),
        None => Ok(()),
    }
}

/// Returns the first of `items` that equals an earlier one.
pub(crate) fn repeated<T: PartialEq>(items: &[T]) -> Option<&T> {
    let mut items_seen = items.iter().zip(0..);
    items_seen.find(|(item, i)| items[..*i].contains(item)).map(|it| it.0)
}

/// Validates that `shard` exists.
pub(crate) fn check_shard(shard: u32, topology: &Topology) -> Result<(), SpecError> {
    Ok(target::check(&Target::LeaderOf(ShardRef { shard }), topology)?)
}

/// Validates that `target` exists and is not a gateway.
pub(crate) fn check_node_target(target: &Target, topology: &Topology) -> Result<(), SpecError> {
    target::check(target, topology)?;
    match target {
        Target::Gateway(name) => SpecError::invalid(format!(
            "{name} is a gateway and holds no replicas; select nodes instead"
        )),
        _ => Ok(()),
    }
}

/// Validates that `nodes` exist and contain no duplicates.
pub(crate) fn check_node_list(nodes: &[NodeName], topology: &Topology) -> Result<(), SpecError> {
    target::check(&Target::Nodes(nodes.to_vec()), topology)?;
    match repeated(nodes) {
        Some(duplicate) => SpecError::invalid(format!("`{duplicate}` is listed twice; remove the duplicate")),
        None => Ok(()),
    }
}

/// Returns the groups of which any of `nodes` currently reports a replica.
pub(crate) fn groups_held_by(nodes: &[NodeName], context: &ResolveContext<'_>) -> Vec<String> {
    let statuses = nodes.iter().filter_map(|node| context.statuses.get(node));
    let held: BTreeSet<&String> = statuses.flat_map(|it| &it.groups).map(|it| &it.group).collect();
    held.into_iter().cloned().collect()
}
