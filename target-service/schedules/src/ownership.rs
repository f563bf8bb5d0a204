//! Checks shard ownership by replaying the placement group's committed commands on a separate state machine.
//!
//! Only a node that holds a shard may respond to a linearizable call for it. A response from a node that did not hold
//! the shard at any point during the call means that a former owner is still serving.

use std::collections::BTreeMap;

use chat_state::{
    chat::ids,
    placement::{self, Machine},
};
use firedrill_proto::chat::v1::{PlacementCommand, PlacementMap, PlacementOperation};
use prost::Message as _;

use crate::{Violation, report};

/// The committed placement map, and how many times each node gained or lost each shard.
#[derive(Debug)]
pub(crate) struct OwnershipChecker {
    machine: Machine,
    nodes: u64,
    tenures: BTreeMap<(u32, u64), u64>,
    violations: Vec<Violation>,
}

/// Whether a node held a shard when a call began, with a counter that detects later changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    holds: bool,
    number: u64,
}

impl OwnershipChecker {
    /// Creates a checker with the initial map of a cluster of `nodes` nodes.
    pub(crate) const fn new(initial_map: PlacementMap, nodes: u64) -> Self {
        Self {
            machine: Machine::new(initial_map),
            nodes,
            tenures: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    /// Returns the committed placement map.
    pub(crate) const fn map(&self) -> &PlacementMap {
        self.machine.map()
    }

    /// Returns the home shard of a conversation.
    pub(crate) fn home(&self, conversation: u64) -> u32 {
        let shards = u32::try_from(self.map().shards.len()).unwrap_or(u32::MAX);
        placement::slot_owner(self.map(), ids::slot(conversation, shards))
    }

    /// Applies a placement entry the first time that any node applies it. Returns the (shard, node) pairs whose
    /// ownership changed.
    pub(crate) fn applied(&mut self, index: u64, term: u64, data: &[u8]) -> Vec<(u32, u64)> {
        if index != self.machine.applied().0 + 1 {
            return Vec::new();
        }
        let before = self.machine.map().clone();
        let command = PlacementCommand::decode(data).ok().filter(|_| !data.is_empty());
        self.machine.apply(index, term, command);
        let differ = |it: &&PlacementOperation| it.began == index && it.digest_source != it.digest_target;
        if let Some(it) = self.machine.map().operations.iter().find(differ) {
            let what = format!("shard {}: {}", it.shard, it.reason);
            report(&mut self.violations, "copies are alike", what);
        }
        let shards = 0..u32::try_from(before.shards.len()).unwrap_or(0);
        let all = shards.flat_map(|shard| (1..=self.nodes).map(move |node| (shard, node)));
        let changed = all.filter(|(shard, node)| {
            placement::holds(&before, *shard, *node) != placement::holds(self.machine.map(), *shard, *node)
        });
        let changed: Vec<_> = changed.collect();
        for key in &changed {
            *self.tenures.entry(*key).or_default() += 1;
        }
        changed
    }

    /// Returns the current tenure of `node` on `shard`.
    pub(crate) fn tenure(&self, shard: u32, node: u64) -> Tenure {
        Tenure {
            holds: placement::holds(self.machine.map(), shard, node),
            number: self.tenures.get(&(shard, node)).copied().unwrap_or(0),
        }
    }

    /// Checks a response from `node` to a linearizable call, given its tenure when the call began.
    pub(crate) fn check_response(&mut self, shard: u32, node: u64, at_start: Tenure, what: &str) {
        if !at_start.holds && self.tenure(shard, node) == at_start {
            let members = &self.machine.map().shards[shard as usize].members;
            let what = format!("node {node} served {what} for shard {shard}, which is held by {members:?}");
            report(&mut self.violations, "one owner", what);
        }
    }

    /// Returns the violations found so far.
    pub(crate) fn violations(&self) -> &[Violation] {
        &self.violations
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{AdvanceOperation, BeginMove, OperationPhase, placement_command::Command};

    use super::*;

    fn entry(command: Command) -> Vec<u8> {
        PlacementCommand {
            proposer: 1,
            ticket: 1,
            command: Some(command),
            ..PlacementCommand::default()
        }
        .encode_to_vec()
    }

    #[test]
    fn flags_only_responses_from_removed_replica() {
        let mut owners = OwnershipChecker::new(placement::initial_map(1, &[1, 2, 3, 4], [vec![1, 2, 3]]), 4);
        let outsider = owners.tenure(0, 4);
        let begin = BeginMove {
            shard: 0,
            from: 3,
            to: 4,
            ..BeginMove::default()
        };
        assert_eq!(owners.applied(1, 1, &entry(Command::Begin(begin))), [(0, 4)]);
        owners.check_response(0, 4, outsider, "a call during which it gained the shard");
        let before_removal = owners.tenure(0, 3);
        let phases = [
            OperationPhase::AddLearner,
            OperationPhase::CatchUp,
            OperationPhase::EnterJoint,
            OperationPhase::LeaveJoint,
        ];
        for (index, from) in (2..).zip(phases) {
            let advance = AdvanceOperation {
                operation: 1,
                from: from.into(),
                term: 1,
                ..AdvanceOperation::default()
            };
            owners.applied(index, 1, &entry(Command::Advance(advance)));
        }
        owners.check_response(0, 3, before_removal, "a call during which it lost the shard");
        assert!(owners.violations().is_empty());
        let after_removal = owners.tenure(0, 3);
        owners.check_response(0, 3, after_removal, "history");
        assert_eq!(owners.violations().len(), 1);
        assert_eq!(owners.violations()[0].check, "one owner");
    }
}
