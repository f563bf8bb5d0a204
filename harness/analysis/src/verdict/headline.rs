//! Selects the results that lead every report: the main classes, and the slowest recovery of each.
//!
//! For example, if `send` recovered from one kill in 1 s and from another in 3 s, its slowest recovery is the second.

use firedrill_core::history::{Class, PathsChecked, ReplicaRead, TrafficChecked};

use super::run_analysis::RunAnalysis;
use crate::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, RUN, Row},
    },
    window::{History, NodeState, SystemView, judge_traffic, node_results},
};

/// Returns whether `class` is under load, unlike the logins and other operations that only accompany it.
#[must_use]
pub fn is_main_class(history: &History, class: Class) -> bool {
    // In a load that consists mostly of another class, its own operations are too few to measure.
    let mut loads = history.plan().loads.iter();
    matches!(
        class,
        Class::Send | Class::Deliver | Class::Put | Class::Register | Class::Request
    ) || loads.any(|load| load.class == class && load.measured_class() == load.class)
}

/// Returns whether `row` covers all clients and a main class, and is not a single burst of a flap.
#[must_use]
pub fn is_main_row(history: &History, row: &Row) -> bool {
    let is_main = is_main_class(history, row.class);
    is_main && row.group == ALL_CLIENTS && !row.fault.contains('.')
}

/// Returns the row over the whole run of each main class.
pub fn run_rows(analysis: &RunAnalysis) -> impl Iterator<Item = &Row> {
    let rows = analysis.rows();
    rows.filter(|row| row.fault == RUN && is_main_row(&analysis.history, row))
}

/// The slowest recovery of one class.
#[derive(Debug)]
pub struct SlowestRecovery<'a> {
    /// The row of the fault that took longest.
    pub row: &'a Row,
    /// The time to recover from that fault. Its bounds cover the other faults too.
    pub time: Measurement,
    /// The number of faults compared.
    pub faults: usize,
}

/// Returns the slowest recovery of each main class that met a fault.
#[must_use]
pub fn slowest_recoveries(analysis: &RunAnalysis) -> Vec<SlowestRecovery<'_>> {
    let mut found = Vec::new();
    for run in run_rows(analysis) {
        let of_class = |row: &&Row| row.system == run.system && row.class == run.class && row.fault != RUN;
        let rows = analysis.rows().filter(of_class);
        let mut rows: Vec<&Row> = rows.filter(|row| is_main_row(&analysis.history, row)).collect();
        let never = |row: &Row| row.time_to_recover_ms == Measurement::Never;
        // A class that is down at the end has not recovered, even if no fault's row covers that outage.
        if never(run) && !rows.iter().any(|row| never(row)) {
            rows = vec![run];
        }
        let times = rows.iter().map(|row| row.time_to_recover_ms);
        let time = times.fold(Measurement::None, Measurement::longer);
        let row = rows.iter().find(|row| row.time_to_recover_ms.rank() >= time.rank());
        let faults = rows.len();
        found.extend(row.map(|row| SlowestRecovery { row, time, faults }));
    }
    found
}

/// Returns whether a node was broken at the end, or a marker or a read through a node failed after the load.
#[must_use]
pub fn fails_at_end(history: &History, system: &SystemView) -> bool {
    let (mut paths, mut reads) = (system.events::<PathsChecked>(), system.events::<ReplicaRead>());
    let is_unread = |it: &ReplicaRead| it.error.is_some() && !history.plan().expect.is_standby(&system.name, &it.node);
    let traffic = judge_traffic(history, system);
    paths.any(|it| !it.broken.is_empty() || it.undecided > 0)
        || system.events::<TrafficChecked>().any(|it| it.undecided > 0)
        || !(traffic.broken.is_empty() && traffic.unexplained.is_empty())
        || reads.any(|it| is_unread(it) || system.defect_of(it).is_some())
        || node_results(history, system)
            .iter()
            .any(|it| it.state == NodeState::Broken)
}
