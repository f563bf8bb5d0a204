//! Faults on the links between nodes, and between clients and nodes.

pub(crate) mod bandwidth;
pub(crate) mod connections;
pub(crate) mod delay;
pub(crate) mod duplicate;
pub(crate) mod error;
pub(crate) mod flap;
pub(crate) mod isolate;
pub(crate) mod links;
pub(crate) mod loss;
pub(crate) mod partition;
pub(crate) mod reorder;
pub(crate) mod repair;
pub(crate) mod reset;
mod tally;
pub(crate) mod until_repaired;

use firedrill_core::target::{self, Topology};

use crate::{spec::FaultKind, spec_error::SpecError};

fn check_targets(fault: &impl FaultKind, topology: &Topology) -> Result<(), SpecError> {
    let mut targets = fault.targets().into_iter();
    Ok(targets.try_for_each(|target| target::check(target, topology))?)
}

fn check_percent(percent: u32, max: u32) -> Result<(), SpecError> {
    if (1..=max).contains(&percent) {
        return Ok(());
    }
    Err(SpecError::Invalid(format!(
        "`percent: {percent}` is out of range; use 1 to {max}"
    )))
}
