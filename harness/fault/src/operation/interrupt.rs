//! Interrupts: faults injected when an operation reaches a given phase or percentage.

use std::{fmt, time::Duration};

use firedrill_core::{
    base::{HumanDuration, did_you_mean},
    target::Target,
};
use firedrill_system::{ABORTING, MOVE_PHASES, ReplicaMove};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::context::ObservedProgress;
use crate::{network::Partition, process::Kill, registry::FaultSpec, spec_error::SpecError};

/// Default duration of an interrupt.
const DEFAULT_HEAL_AFTER: HumanDuration = HumanDuration::from_secs(2);
/// Maximum duration of an interrupt. The end of the operation waits for it.
const HEAL_AFTER_MAX: HumanDuration = HumanDuration::from_secs(600);

/// Interrupts an operation once, as soon as it is observed to reach `at`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Interrupt {
    /// The trigger: a phase such as `catch_up`, or a percentage of items such as `50%`. If the phase passes between two
    /// polls, the next phase triggers instead. In an operation with several moves, the first move to reach the phase
    /// triggers.
    pub at: Trigger,
    /// The action to take.
    pub with: InterruptAction,
    /// Time until the killed node is restarted or the partition is healed. Defaults to 2s, at most 600s. A controller
    /// is replaced immediately.
    pub heal_after: Option<HumanDuration>,
}

/// The point in an operation that triggers an interrupt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub enum Trigger {
    /// The operation, or one of its moves, has reached this phase or a later forward phase.
    Phase(String),
    /// This percentage of the operation's items is done.
    Percent(u8),
}

impl TryFrom<String> for Trigger {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if let Some(number) = text.strip_suffix('%') {
            let percent = number
                .trim_end()
                .parse()
                .ok()
                .filter(|percent| (1..=100).contains(percent));
            let invalid = format!("`{text}` is not a valid percentage; use 1% to 100%");
            return percent.map(Self::Percent).ok_or(invalid);
        }
        let valid = !text.is_empty() && text.len() <= 64 && text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        if valid {
            return Ok(Self::Phase(text));
        }
        Err("expected a phase such as `catch_up`, or a percentage such as `50%`".to_owned())
    }
}

impl From<Trigger> for String {
    fn from(trigger: Trigger) -> Self {
        trigger.to_string()
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Phase(phase) => f.write_str(phase),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// The action of an interrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum InterruptAction {
    /// Kills a node with SIGKILL, or kills the controller.
    Kill(KillTarget),
    /// Partitions the network between nodes.
    Partition(PartitionSides),
    /// Aborts the operation. The expected outcome defaults to `aborted`, with the source still serving.
    Abort,
}

/// What an interrupt kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KillTarget {
    /// The node that data moves from, or the first of several.
    Source,
    /// The node that data moves to, or the first of several.
    Target,
    /// The leader of the placement group.
    PlacementLeader,
    /// The harness task that drives the operation. A replacement resumes from the journal.
    Controller,
}

/// The nodes that an interrupt partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PartitionSides {
    /// The source and the target cannot reach each other.
    SourceFromTarget,
}

impl Interrupt {
    /// Validates the trigger against the operation's `phases`, and the duration.
    ///
    /// # Errors
    /// Returns the valid phases or the allowed duration.
    pub fn check(&self, phases: &[&str]) -> Result<(), SpecError> {
        SpecError::check_duration("heal_after", self.heal_after, HEAL_AFTER_MAX)?;
        if let (InterruptAction::Abort, Some(back_after)) = (self.with, self.heal_after) {
            return SpecError::invalid(format!(
                "`heal_after: {back_after}` does not apply to `with: abort`, which has nothing to heal; remove it"
            ));
        }
        match &self.at {
            Trigger::Phase(phase) if phase == ABORTING && self.with == InterruptAction::Abort => Err(
                SpecError::Invalid("`at: aborting` is too late to abort; use an earlier phase".to_owned()),
            ),
            Trigger::Phase(phase) if !phases.contains(&phase.as_str()) => SpecError::invalid(format!(
                "`at: {phase}` is not a phase of this operation; {}",
                did_you_mean(phase, phases.iter().copied())
            )),
            _ => Ok(()),
        }
    }

    /// Returns the time until the interrupt is healed.
    pub(super) fn heal_after(&self) -> Duration {
        self.heal_after.unwrap_or(DEFAULT_HEAL_AFTER).get()
    }

    /// Returns whether the trigger has been reached. `order` lists the phases in sequence, or is `None` if they repeat.
    pub(super) fn is_due(&self, progress: &ObservedProgress, order: Option<&[&str]>) -> bool {
        match &self.at {
            Trigger::Percent(percent) => {
                let (done, total) = (progress.done.items, progress.done.items_total);
                total > 0 && u128::from(done) * 100 >= u128::from(*percent) * u128::from(total)
            }
            Trigger::Phase(wanted) => {
                let position_of = |name: &str| order.and_then(|order| order.iter().position(|it| *it == name));
                let later = |phase_name: &str| {
                    position_of(phase_name)
                        .zip(position_of(wanted))
                        .is_some_and(|(current, wanted)| current > wanted)
                };
                progress.entered.iter().any(|phase| {
                    let phase_name = phase.split(' ').next().unwrap_or(phase);
                    // Aborting does not imply that the phases before it in `order` were reached.
                    phase_name == wanted || (phase_name != ABORTING && later(phase_name))
                }) || self.matching_move(progress).is_some()
            }
        }
    }

    /// Returns the first move that has reached the trigger phase, if the operation consists of moves.
    fn matching_move<'a>(&self, progress: &'a ObservedProgress) -> Option<&'a ReplicaMove> {
        let Trigger::Phase(wanted) = &self.at else { return None };
        // `aborting` always refers to the whole operation, never to a single move.
        let position_of = |name: &str| MOVE_PHASES.iter().position(|it| *it == name && name != ABORTING);
        let wanted = position_of(wanted)?;
        let mut moves = progress.moves.iter();
        moves.find(|one| position_of(&one.phase).is_some_and(|current| current >= wanted))
    }

    /// Returns `None` while no node has the required role, or a partition's source and target are the same node.
    /// Otherwise returns the fault to inject, of which a controller kill and an abort have none.
    pub(super) fn fault(&self, progress: &ObservedProgress) -> Option<Option<FaultSpec>> {
        let one = self.matching_move(progress);
        let source = one.map(|one| &one.from).or(progress.source.first());
        let target = one.map(|one| &one.to).or(progress.target.first());
        let node = |name: Option<&String>| name.cloned().map(Target::Node);
        let fault = match self.with {
            InterruptAction::Kill(KillTarget::Controller) | InterruptAction::Abort => return Some(None),
            InterruptAction::Kill(KillTarget::Source) => Kill(node(source)?).into(),
            InterruptAction::Kill(KillTarget::Target) => Kill(node(target)?).into(),
            InterruptAction::Kill(KillTarget::PlacementLeader) => Kill(node(progress.coordinator.as_ref())?).into(),
            InterruptAction::Partition(PartitionSides::SourceFromTarget) if source == target => return None,
            InterruptAction::Partition(PartitionSides::SourceFromTarget) => FaultSpec::from(Partition {
                groups: Some(vec![node(source)?, node(target)?]),
                ..Partition::default()
            }),
        };
        Some(Some(fault))
    }
}

/// Returns the ID of the fault that interrupts operation `id`.
#[must_use]
pub fn interrupt_id(id: &str) -> String {
    format!("{id}-interrupt")
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::ProgressCounts;
    use firedrill_system::DRAIN_PHASES;

    use super::*;

    const PHASES: &[&str] = &["add_learner", "catch_up", "enter_joint", ABORTING];

    fn interrupt(at: &str) -> Interrupt {
        let yaml = format!("{{ at: {at}, with: {{ kill: source }} }}");
        serde_saphyr::from_str(&yaml).unwrap()
    }

    fn entered(phases: &[&str]) -> ObservedProgress {
        ObservedProgress {
            entered: phases.iter().map(|it| (*it).to_owned()).collect(),
            source: vec!["n2".to_owned()],
            ..ObservedProgress::default()
        }
    }

    #[test]
    fn phase_trigger_fires_at_or_after_phase() {
        let at = interrupt("catch_up");
        assert!(!at.is_due(&entered(&["add_learner"]), Some(PHASES)));
        assert!(at.is_due(&entered(&["add_learner", "catch_up"]), Some(PHASES)));
        assert!(at.is_due(&entered(&["add_learner", "enter_joint"]), Some(PHASES)));
        // `aborting` matches only by name and does not imply other phases.
        assert!(!interrupt("enter_joint").is_due(&entered(&["catch_up", ABORTING]), Some(PHASES)));
        assert!(interrupt(ABORTING).is_due(&entered(&["catch_up", ABORTING]), Some(PHASES)));
        assert!(!interrupt(ABORTING).is_due(&entered(&["catch_up", "enter_joint"]), Some(PHASES)));
        // Repeating phases have no order.
        assert!(!interrupt("start").is_due(&entered(&["stop n1"]), None));
        assert!(interrupt("start").is_due(&entered(&["stop n1", "start n1"]), None));
    }

    #[test]
    fn phase_trigger_fires_once_a_move_reaches_the_phase() {
        let one = |number, phase: &str| ReplicaMove {
            number,
            group: "shard:0".to_owned(),
            from: format!("n{number}"),
            to: format!("n{}", number + 1),
            phase: phase.to_owned(),
        };
        let with = |moves: &[(u64, &str)]| ObservedProgress {
            moves: moves.iter().map(|(number, phase)| one(*number, phase)).collect(),
            ..entered(&["hand_over", "move_replicas"])
        };
        let order = Some(DRAIN_PHASES);
        let at = interrupt("enter_joint");
        for not_yet in [
            &[][..],
            &[(5, "catch_up")],
            &[(5, "aborting")],
            &[(5, "done"), (6, "add_learner")],
        ] {
            assert!(!at.is_due(&with(not_yet), order), "{not_yet:?}");
        }
        let due = with(&[(4, "done"), (5, "catch_up"), (6, "leave_joint")]);
        assert!(at.is_due(&due, order));
        // The operation's own phases, including `aborting`, still match as usual.
        assert!(interrupt("hand_over").is_due(&with(&[]), order));
        assert!(!interrupt(ABORTING).is_due(&with(&[(5, ABORTING)]), order));
    }

    #[test]
    fn percent_trigger_fires_at_threshold() {
        let with = |items, items_total| ObservedProgress {
            done: ProgressCounts {
                items,
                items_total,
                bytes: 0,
            },
            ..ObservedProgress::default()
        };
        let half = interrupt("50%");
        assert!(!half.is_due(&with(0, 0), None), "the total is not known yet");
        assert!(!half.is_due(&with(4, 10), None));
        assert!(half.is_due(&with(5, 10), None));
    }

    #[test]
    fn partition_waits_until_source_and_target_are_known() {
        let partition = Interrupt {
            with: InterruptAction::Partition(PartitionSides::SourceFromTarget),
            ..interrupt("50%")
        };
        let mut progress = entered(&[]);
        assert_eq!(partition.fault(&progress), None);
        progress.target.push("n4".to_owned());
        let expected = serde_saphyr::from_str("partition: { groups: [{ node: n2 }, { node: n4 }] }").unwrap();
        assert_eq!(partition.fault(&progress), Some(Some(expected)));
    }
}
