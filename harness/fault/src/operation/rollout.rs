//! The plan of a rollout: batches, releases, health gate and failure policy.

use std::collections::BTreeMap;

use firedrill_core::{
    base::HumanDuration,
    target::{NodeName, Topology},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::health_gate::Health;

/// The size of a rollout batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub enum BatchSize {
    /// This percentage of the nodes, and at least one.
    Percent(u8),
    /// All nodes of one zone.
    Zone,
}

impl Default for BatchSize {
    fn default() -> Self {
        Self::Percent(100)
    }
}

impl TryFrom<String> for BatchSize {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text == "zone" {
            return Ok(Self::Zone);
        }
        let percent = text.strip_suffix('%').and_then(|number| number.trim_end().parse().ok());
        percent
            .filter(|percent| (1..=100).contains(percent))
            .map(Self::Percent)
            .ok_or(format!(
                "`{text}` is not a batch size; use a percentage such as 25%, or `zone`"
            ))
    }
}

impl From<BatchSize> for String {
    fn from(batch_size: BatchSize) -> Self {
        match batch_size {
            BatchSize::Percent(percent) => format!("{percent}%"),
            BatchSize::Zone => "zone".to_owned(),
        }
    }
}

/// The action when a health gate fails or a node does not recover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// Stops the rollout and leaves the nodes as they are.
    #[default]
    Stop,
    /// Rolls back the restarted nodes in reverse order.
    Rollback,
}

/// Limits the speed of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutThrottle {
    /// Pause between two nodes. It does not apply to a rollback after a failure.
    pub pause: HumanDuration,
}

/// A resolved rollout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Rollout {
    /// The nodes of each batch, in order.
    pub(super) steps: Vec<Vec<NodeName>>,
    /// The old and new release of each node. Nodes without an entry keep their release.
    pub(super) releases: BTreeMap<NodeName, ReleaseChange>,
    /// The health gate after each batch.
    pub(super) gate: Option<Health>,
    /// The action on failure.
    pub(super) on_failure: OnFailure,
    /// Pause between two nodes, in milliseconds.
    pub(super) pause_ms: u64,
}

/// A node's change of release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReleaseChange {
    /// The release that the node ran when the rollout began.
    pub(super) from: String,
    /// The release to run.
    pub(super) to: String,
}

/// The name of the rollback phase.
pub(crate) const ROLLBACK_PHASE: &str = "back";
/// The phases of a rollout. Recorded names are followed by the node or batch number.
pub(crate) const ROLLOUT_PHASES: &[&str] = &["stop", "start", "catch_up", "lead", "gate", ROLLBACK_PHASE];

impl Rollout {
    /// Returns the number of nodes.
    pub(super) fn nodes(&self) -> usize {
        self.steps.iter().map(Vec::len).sum()
    }

    /// Returns the release to start `node` on, going forward or rolling back, or `None` if it keeps its release.
    pub(super) fn release(&self, node: &str, is_rollback: bool) -> Option<&str> {
        let change = self.releases.get(node)?;
        Some(if is_rollback { &change.from } else { &change.to })
    }
}

/// Splits `nodes` into batches.
#[must_use]
pub(crate) fn steps(nodes: &[NodeName], batch_size: BatchSize, topology: &Topology) -> Vec<Vec<NodeName>> {
    match batch_size {
        BatchSize::Zone => {
            let mut zones: Vec<(&str, Vec<NodeName>)> = Vec::new();
            for node in topology.nodes.iter().filter(|node| nodes.contains(&node.name)) {
                match zones.iter_mut().find(|(zone, _)| *zone == node.zone) {
                    Some((_, of_zone)) => of_zone.push(node.name.clone()),
                    None => zones.push((&node.zone, vec![node.name.clone()])),
                }
            }
            zones.into_iter().map(|(_, nodes)| nodes).collect()
        }
        BatchSize::Percent(percent) => {
            let until = |step: usize| {
                (nodes.len() * step * usize::from(percent))
                    .div_ceil(100)
                    .min(nodes.len())
            };
            let all = (1..).map(|step| (until(step - 1), until(step)));
            all.take_while(|(from, _)| *from < nodes.len())
                .filter(|(from, to)| to > from)
                .map(|(from, to)| nodes[from..to].to_vec())
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::{NODES, topology};

    fn sizes(count: usize, batch_size: &str) -> Vec<usize> {
        let (topology, nodes) = (topology(&[]), Vec::from_iter((1..=count).map(|i| format!("n{i}"))));
        let steps = steps(&nodes, BatchSize::try_from(batch_size.to_owned()).unwrap(), &topology);
        assert_eq!(steps.concat().len(), count, "every node is in exactly one batch");
        steps.iter().map(Vec::len).collect()
    }

    #[test]
    fn batches_split_by_percentage_or_zone() {
        assert_eq!(sizes(4, "25%"), [1, 1, 1, 1]);
        assert_eq!(sizes(5, "20%"), [1, 1, 1, 1, 1]);
        assert_eq!(sizes(3, "50%"), [2, 1]);
        assert_eq!(sizes(7, "34%"), [3, 2, 2]);
        assert_eq!(sizes(3, "1%"), [1, 1, 1]);
        assert_eq!(sizes(4, "100%"), [4]);
        assert_eq!(sizes(NODES.len() - 1, "zone"), [2, 1]);
    }

    #[test]
    fn invalid_batch_size_is_rejected() {
        for invalid in ["0%", "101%", "node", "", "%", "-5%"] {
            assert!(BatchSize::try_from(invalid.to_owned()).is_err(), "{invalid}");
        }
    }
}
