//! Names faults in words, for readers who have not seen the scenario.

use firedrill_core::history::{FaultScope, FaultWindow};

/// Maximum number of targets that a description lists.
const TARGETS_MAX: usize = 3;

/// Returns a few words for the fault's kind, such as `network partition`.
pub(crate) fn name(fault: &FaultWindow) -> String {
    (fault.effects.label.clone()).unwrap_or_else(|| fault.kind.replace('_', " "))
}

/// Returns the name with the fault's main parameter or its targets, such as `kill of n1`.
pub(crate) fn describe(fault: &FaultWindow) -> String {
    let lists_nodes = fault.effects.scope == FaultScope::Nodes && (1..=TARGETS_MAX).contains(&fault.targets.len());
    match &fault.effects.description {
        Some(description) => description.clone(),
        None if fault.bursts > 0 => format!("{}, {} bursts", name(fault), fault.bursts),
        None if lists_nodes => format!("{} of {}", name(fault), fault.targets.join(", ")),
        None => name(fault),
    }
}
