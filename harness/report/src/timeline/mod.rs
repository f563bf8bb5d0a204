//! What the charts show: time series, and labelled lanes of faults, outages and recoveries.
//!
//! chart.svg and the script in report.html both draw a [`Timeline`]. All times are milliseconds since the run started.

mod lanes;
mod milestones;
mod nodes;

use firedrill_analysis::{
    metrics::series::{Bucket, width},
    verdict::{RunAnalysis, headline::is_main_class},
    window::{History, SystemView},
};
use firedrill_core::{
    base::{Nanos, millis},
    history::{Class, Phase},
};
use serde::Serialize;

pub(crate) use self::{
    lanes::{Bar, Lane},
    milestones::milestones,
    nodes::logs,
};

/// Defines the CSS classes that [`Bar::colour`] and [`ClassSeries::colour`] name.
pub(crate) const PALETTE: &str = include_str!("palette.css");
/// Classes that have the same colour in every run.
const FIXED_COLOURS: [Class; 5] = [Class::Send, Class::Deliver, Class::Put, Class::Request, Class::LogIn];
/// Number of colours in the palette for the other classes.
const OTHER_COLOURS: usize = 5;
/// A point of a rate covers about this many operations, as long as the whole run keeps [`POINTS_MIN`] points.
const OPERATIONS_PER_POINT: f64 = 6.0;
const POINTS_MIN: f64 = 12.0;

/// The charts of a run.
#[derive(Serialize)]
pub(crate) struct Timeline {
    /// The start of the load.
    pub(crate) from_ms: f64,
    pub(crate) load_end_ms: f64,
    /// The end of the drain.
    pub(crate) to_ms: f64,
    /// The width of a bucket. The first one starts at 0.
    pub(crate) bucket_ms: f64,
    pub(crate) phases: Lane,
    /// The documented timeline of the real incident. It may be empty.
    pub(crate) incident: Lane,
    pub(crate) systems: Vec<SystemTimeline>,
}

/// The charts of one system.
#[derive(Serialize)]
pub(crate) struct SystemTimeline {
    pub(crate) name: String,
    /// The lanes that have bars.
    pub(crate) lanes: Vec<Lane>,
    /// The role of each node. Only report.html shows these lanes.
    nodes: Vec<Lane>,
    /// How many buckets one point of a rate should cover at least, so that a sparse load does not look like noise.
    pub(crate) buckets_per_point: f64,
    /// The intervals in which any main class had an outage, in order.
    pub(crate) outages: Vec<(f64, f64)>,
    /// The end of each main class's slowest recovery.
    pub(crate) recovered: Vec<f64>,
    pub(crate) classes: Vec<ClassSeries>,
    sessions: Vec<u64>,
    backlog: Vec<u64>,
}

/// The fields of each [`Bucket`] of one class.
#[derive(Serialize)]
pub(crate) struct ClassSeries {
    pub(crate) name: &'static str,
    pub(crate) colour: String,
    /// Whether the class is under load. Others are hidden at first, because a burst of logins would flatten the rest.
    pub(crate) main: bool,
    pub(crate) offered: Vec<u64>,
    pub(crate) ok: Vec<u64>,
    failed: Vec<u64>,
    unknown: Vec<u64>,
    shed: Vec<u64>,
    lost: Vec<u64>,
    p50: Vec<Option<f64>>,
    p99: Vec<Option<f64>>,
}

impl Timeline {
    pub(crate) fn of(analysis: &RunAnalysis) -> Self {
        let history = &analysis.history;
        let from = history.phases.start(Phase::WarmUp).unwrap_or_default();
        let load_end_ms = ms(history.load_end()).max(ms(from) + 1.0);
        let systems = history.systems.values();
        let mut systems: Vec<_> = systems.map(|it| SystemTimeline::of(analysis, it, from)).collect();
        // Systems to which nothing happened come last.
        systems.sort_by_key(|it| it.lanes.is_empty());
        Self {
            from_ms: ms(from),
            load_end_ms,
            to_ms: ms(history.fenced_from()).max(load_end_ms),
            bucket_ms: millis(width(history)),
            phases: lanes::phases(history),
            incident: lanes::incident(history),
            systems,
        }
    }
}

impl SystemTimeline {
    fn of(analysis: &RunAnalysis, system: &SystemView, from: Nanos) -> Self {
        let history = &analysis.history;
        let series = analysis.series(system);
        let under_load = system.count_operations(from..history.load_end());
        let is_shown = |class: Class| class == Class::Deliver || under_load.keys().any(|(it, _)| *it == class);
        let classes = series.classes.iter().filter(|(class, _)| is_shown(**class));
        let mut main_first = Vec::from_iter(classes.clone().map(|it| *it.0));
        main_first.sort_by_key(|class| !is_main_class(history, *class));
        let classes = classes.map(|(class, buckets)| ClassSeries::of(history, *class, buckets, &main_first));
        let classes = Vec::from_iter(classes);
        let offered = classes
            .iter()
            .filter(|it| it.main)
            .map(|it| it.offered.iter().sum::<u64>());
        let buckets = millis(history.load_end().since(from)) / millis(series.width);
        let per_bucket = offered
            .filter(|count| *count > 0)
            .min()
            .map_or(f64::INFINITY, |count| count as f64 / buckets);
        let outages = lanes::outages(analysis, system);
        let recovery = lanes::recovery(analysis, system);
        let recovered = recovery.bars.iter().filter(|bar| bar.colour == lanes::RECOVERED);
        Self {
            name: system.name.clone(),
            outages: union(outages.iter().flat_map(|lane| &lane.bars)),
            recovered: recovered.map(|bar| bar.to_ms).collect(),
            lanes: lanes::faults_and_phases(analysis, system)
                .into_iter()
                .chain([recovery, lanes::stages(analysis, system)])
                .chain(outages)
                .chain([lanes::losses(&series.losses)])
                .filter(|lane| !lane.bars.is_empty())
                .collect(),
            nodes: nodes::lanes(history, system),
            buckets_per_point: (OPERATIONS_PER_POINT / per_bucket)
                .min(buckets / POINTS_MIN)
                .round()
                .max(1.0),
            classes,
            sessions: series.sessions.clone(),
            backlog: series.pending.clone(),
        }
    }
}

impl ClassSeries {
    fn of(history: &History, class: Class, buckets: &[Bucket], shown: &[Class]) -> Self {
        let counts = |field: fn(&Bucket) -> u64| buckets.iter().map(field).collect();
        let rounded = |ms: Option<f64>| ms.map(|ms| (ms * 100.0).round() / 100.0);
        Self {
            name: class.name(),
            colour: colour(class, shown),
            main: is_main_class(history, class),
            offered: counts(|it| it.offered),
            ok: counts(|it| it.done_ok),
            failed: counts(|it| it.failed),
            unknown: counts(|it| it.unknown),
            shed: counts(|it| it.shed),
            lost: counts(|it| it.lost),
            p50: buckets.iter().map(|it| rounded(it.p50_ms)).collect(),
            p99: buckets.iter().map(|it| rounded(it.p99_ms)).collect(),
        }
    }
}

/// Returns the CSS class of `class`. The classes without a fixed colour take the other colours in the order of `shown`.
fn colour(class: Class, shown: &[Class]) -> String {
    let index = FIXED_COLOURS.iter().position(|it| *it == class).unwrap_or_else(|| {
        let mut others = shown.iter().filter(|it| !FIXED_COLOURS.contains(it));
        FIXED_COLOURS.len() + others.position(|it| *it == class).unwrap_or(0) % OTHER_COLOURS
    });
    format!("c{index}")
}

/// Merges overlapping bars into intervals.
fn union<'a>(bars: impl Iterator<Item = &'a Bar>) -> Vec<(f64, f64)> {
    let mut intervals: Vec<(f64, f64)> = bars.map(|bar| (bar.from_ms, bar.to_ms)).collect();
    intervals.sort_by(|a, b| a.0.total_cmp(&b.0));
    intervals.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1;
        if overlaps {
            kept.1 = kept.1.max(next.1);
        }
        overlaps
    });
    intervals
}

/// Converts to milliseconds with one decimal.
fn ms(at: Nanos) -> f64 {
    (at.as_millis_f64() * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_colours_go_to_the_classes_that_are_shown() {
        let shown = [Class::Write, Class::Deliver, Class::Register];
        assert_eq!(shown.map(|class| colour(class, &shown)), ["c5", "c1", "c6"]);
    }
}
