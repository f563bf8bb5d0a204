//! Enumerates and samples the matrix cells: each valid combination of operation, phase and interrupt.

use firedrill_core::base::RngStreams;
use rand::seq::SliceRandom as _;

use super::operations::{ALL, Driver, OPEN_CLUSTER, Operation};

/// The fault that interrupts an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InterruptKind {
    /// Kills the source node.
    KillSource,
    /// Kills the target node.
    KillTarget,
    /// Kills the leader of the placement group.
    KillPlacementLeader,
    /// Kills the controller that started the operation and monitors it.
    KillController,
    /// Partitions the source from the target.
    Partition,
}

impl InterruptKind {
    /// All variants.
    pub(super) const ALL: &[Self] = &[
        Self::KillSource,
        Self::KillTarget,
        Self::KillPlacementLeader,
        Self::KillController,
        Self::Partition,
    ];

    /// Returns the name used in cell names.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::KillSource => "kill-source",
            Self::KillTarget => "kill-target",
            Self::KillPlacementLeader => "kill-placement-leader",
            Self::KillController => "kill-controller",
            Self::Partition => "partition-source-from-target",
        }
    }

    /// Returns the value of a step's `interrupt.with`.
    pub(super) const fn yaml(self) -> &'static str {
        match self {
            Self::KillSource => "kill: source",
            Self::KillTarget => "kill: target",
            Self::KillPlacementLeader => "kill: placement_leader",
            Self::KillController => "kill: controller",
            Self::Partition => "partition: source_from_target",
        }
    }

    /// Returns whether this fault has a target in `phase` of `operation`.
    fn applies_to(self, operation: &Operation, phase: &str) -> bool {
        match (operation.driver, self) {
            (_, Self::KillController) => true,
            // The old cluster takes no part in opening the new one.
            (Driver::Both, Self::KillSource | Self::KillPlacementLeader) => !OPEN_CLUSTER.contains(&phase),
            (Driver::Both, Self::KillTarget | Self::Partition) => false,
            (_, Self::KillSource) => true,
            (Driver::Harness, _) => false,
            (Driver::Service, Self::KillPlacementLeader) => true,
            // Leadership can go to any replica, so no target has been chosen yet.
            (Driver::Service, Self::KillTarget | Self::Partition) => phase != "hand_over",
        }
    }
}

/// One combination of operation, phase and interrupt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub(super) operation: &'static Operation,
    pub(super) phase: &'static str,
    pub(super) interrupt: InterruptKind,
}

impl Cell {
    /// Returns the cell's name, made of operation, phase and interrupt.
    pub(super) fn name(&self) -> String {
        format!("{}-{}-{}", self.operation.name, self.phase, self.interrupt.name()).replace('_', "-")
    }
}

/// Returns all cells in a fixed order.
pub(super) fn cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    for operation in ALL {
        for &phase in operation.phases {
            let interrupts = InterruptKind::ALL
                .iter()
                .filter(|interrupt| interrupt.applies_to(operation, phase));
            cells.extend(interrupts.map(|&interrupt| Cell {
                operation,
                phase,
                interrupt,
            }));
        }
    }
    cells
}

/// Picks `count` cells, deterministically for a seed. Each pick prefers the least-used operation, then interrupt, then
/// phase, so that the sample covers as many of them as it can.
pub(super) fn sample(mut cells: Vec<Cell>, count: usize, seed: u64) -> Vec<Cell> {
    cells.shuffle(&mut RngStreams::new(seed).stream("matrix"));
    let mut chosen: Vec<Cell> = Vec::new();
    while chosen.len() < count {
        let uses = |matches: &dyn Fn(&Cell) -> bool| chosen.iter().filter(|cell| matches(cell)).count();
        let next = cells.iter().enumerate().min_by_key(|(_, cell)| {
            (
                uses(&|it| it.operation.name == cell.operation.name),
                uses(&|it| it.interrupt == cell.interrupt),
                uses(&|it| it.phase == cell.phase),
            )
        });
        let Some((index, _)) = next else { break };
        chosen.push(cells.remove(index));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use firedrill_fault as fault;

    use super::*;

    #[test]
    fn cell_names_are_unique() {
        let names: BTreeSet<String> = cells().iter().map(Cell::name).collect();
        assert_eq!(names.len(), cells().len());
        assert!(names.contains("drain-node-catch-up-kill-source"), "{names:?}");
        assert!(
            !names
                .iter()
                .any(|name| name.starts_with("roll") && name.contains("target"))
        );
        assert!(!names.contains("drain-zone-hand-over-kill-target"));
        assert!(names.contains("move-cluster-freeze-kill-placement-leader"));
        assert!(names.contains("move-cluster-restore-kill-controller"));
        assert!(!names.contains("move-cluster-restore-kill-source"));
    }

    #[test]
    fn covers_every_interruptible_fault_kind() {
        let schema = firedrill::scenario::schema();
        let referenced_type = |value: &serde_json::Value| {
            let reference = value["$ref"].as_str().or_else(|| value["anyOf"][0]["$ref"].as_str())?;
            Some(reference.rsplit('/').next()?.to_owned())
        };
        let accepts_interrupt = |kind: &str| {
            let mut definition = &schema["$defs"]["Step"]["properties"][kind];
            // A fault kind's schema can be a reference to another's.
            while let Some(name) = referenced_type(definition) {
                definition = &schema["$defs"][name];
            }
            definition["properties"]["interrupt"].is_object()
        };
        // `restore` has its own scenario: cells run under load, and a restore discards writes made since the backup.
        // The other two can be interrupted only on external systems.
        let excluded = ["restore", "replace_node", "transfer_leader"];
        let interruptible: BTreeSet<&str> = fault::all()
            .iter()
            // The matrix does not run on Kubernetes. kubernetes/cases.py has the steps on pods.
            .filter(|it| !it.needs.contains(&firedrill::backend::Capability::PODS))
            .map(|it| it.name)
            .filter(|it| accepts_interrupt(it) && !excluded.contains(it))
            .collect();
        let in_matrix: BTreeSet<&str> = ALL.iter().map(|it| it.step.0).collect();
        assert_eq!(in_matrix, interruptible);
    }

    #[test]
    fn sample_is_deterministic_and_covers_everything() {
        let names = |seed| -> Vec<String> { sample(cells(), 20, seed).iter().map(Cell::name).collect() };
        assert_eq!(names(2014), names(2014));
        assert_ne!(names(2014), names(2015));
        for seed in 0..50 {
            let chosen = sample(cells(), 20, seed);
            let operations: BTreeSet<&str> = chosen.iter().map(|it| it.operation.name).collect();
            let interrupts: BTreeSet<InterruptKind> = chosen.iter().map(|it| it.interrupt).collect();
            let different: BTreeSet<String> = chosen.iter().map(Cell::name).collect();
            assert_eq!(
                (operations.len(), interrupts.len(), different.len()),
                (ALL.len(), InterruptKind::ALL.len(), 20),
                "{seed}"
            );
        }
        assert_eq!(sample(cells(), usize::MAX, 1).len(), cells().len());
    }
}
