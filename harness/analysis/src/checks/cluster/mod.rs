//! Checks on what the nodes report: leaders, replicas and shard ownership.

pub(crate) mod consensus;
pub(crate) mod handoff;
pub(crate) mod ownership;
pub(crate) mod replicas;
mod served;

use firedrill_core::history::{GroupStatus, Observed, Placement};

use crate::window::SystemView;

/// Returns the status of each replica group in each sample, unless its term is only the harness's own count.
fn group_reports(system: &SystemView) -> impl Iterator<Item = (&Observed, &GroupStatus)> {
    let samples = system.observed.iter();
    let reports = samples.flat_map(|sample| sample.groups().iter().map(move |group| (sample, group)));
    reports.filter(|(_, group)| !group.term_inferred)
}

/// Returns the samples that have a placement map, each with its map.
fn placements(system: &SystemView) -> impl Iterator<Item = (&Observed, &Placement)> {
    let samples = system.observed.iter();
    samples.filter_map(|sample| Some((sample, sample.status.as_ref()?.placement.as_ref()?)))
}
