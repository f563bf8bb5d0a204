//! The labelled bars above the charts.

use std::{cmp::Reverse, time::Duration};

use firedrill_analysis::{
    metrics::{Measurement, losses::Losses, recovery::Outage},
    verdict::{
        RunAnalysis,
        headline::{is_main_class, slowest_recoveries},
    },
    window::{History, SystemView},
};
use firedrill_core::{
    base::Nanos,
    history::{Class, FaultWindow, Phase},
};
use serde::Serialize;

use super::{milestones, ms};
use crate::text::{fault_names, outages};

/// The colour of a recovery that succeeded.
pub(super) const RECOVERED: &str = "pass";
/// Maximum number of outages, bursts or phases in a lane. This bounds the file size.
pub(super) const BARS_MAX: usize = 500;
/// An outage's label names a fault that began at most this long before it.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(5);

/// Bars of one kind, in order of their start.
#[derive(Serialize)]
pub(crate) struct Lane {
    pub(crate) title: String,
    /// The number of rows over which labels may be spread. With 0, a label must fit above its own bar.
    pub(crate) rows: usize,
    pub(crate) bars: Vec<Bar>,
}

/// A labelled interval or instant.
#[derive(Serialize)]
pub(crate) struct Bar {
    pub(crate) from_ms: f64,
    pub(crate) to_ms: f64,
    pub(crate) label: String,
    /// The label to use if the lane has no room for the full ones.
    pub(crate) short: String,
    /// A class of the palette.
    pub(crate) colour: &'static str,
    /// For a flap, the intervals in which it was active.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) bursts: Vec<(f64, f64)>,
}

impl Lane {
    pub(super) fn new(title: &str, rows: usize, bars: impl Iterator<Item = Bar>) -> Self {
        let mut bars: Vec<Bar> = bars.collect();
        bars.sort_by(|a, b| a.from_ms.total_cmp(&b.from_ms));
        let title = title.to_owned();
        Self { title, rows, bars }
    }
}

impl Bar {
    pub(super) fn new((from_ms, to_ms): (f64, f64), colour: &'static str, label: String, short: String) -> Self {
        Self {
            from_ms,
            to_ms,
            label,
            short,
            colour,
            bursts: Vec::new(),
        }
    }
}

/// Returns the phases of the run in which there is traffic.
pub(super) fn phases(history: &History) -> Lane {
    let phases = [
        (Phase::WarmUp, "warm up"),
        (Phase::Steady, "steady"),
        (Phase::Disturb, "disturb"),
        (Phase::Settle, "settle"),
        (Phase::Drain, "drain"),
    ];
    let bars = phases.into_iter().filter_map(|(phase, name)| {
        let (from, to) = history.phases.window(phase, history.ended)?;
        Some(Bar::new((ms(from), ms(to)), "soft", name.to_owned(), name.to_owned()))
    });
    Lane::new("run", 0, bars)
}

/// Returns the milestones of the real incident. One that comes after the load is placed at its end.
pub(super) fn incident(history: &History) -> Lane {
    let end = ms(history.load_end());
    let bars = milestones(history).into_iter().map(|it| {
        let later = if it.at_ms > end { " (after the run)" } else { "" };
        let label = format!("{} ({}){later}", it.description, it.confidence);
        let at = it.at_ms.min(end);
        Bar::new((at, at), "soft", label, it.offset)
    });
    Lane::new("incident", 12, bars)
}

/// Returns the lane of faults, and that of the phases of admin operations.
pub(super) fn faults_and_phases(analysis: &RunAnalysis, system: &SystemView) -> [Lane; 2] {
    let history = &analysis.history;
    let operations = Vec::from_iter(analysis.operations.iter().filter(|it| it.system == system.name));
    let window = |fault: &FaultWindow| Some((ms(fault.effective?), ms(fault.ended().unwrap_or(history.ended))));
    let faults = history.faults_of(&system.name).filter(|it| it.parent.is_none());
    let faults = faults.filter_map(|fault| {
        let (from, to) = window(fault)?;
        let operation = operations.iter().find(|it| it.id == fault.id);
        let to = operation.map_or(to, |it| to.max(it.began_ms + it.lasted_ms));
        let bursts = history.faults.iter().filter(|it| it.parent.as_ref() == Some(&fault.id));
        let label = fault_names::describe(fault);
        Some(Bar {
            bursts: bursts.filter_map(window).take(BARS_MAX).collect(),
            ..Bar::new((from, to), "ink", label, fault_names::name(fault))
        })
    });
    let phases = operations.iter().flat_map(|it| &it.phases).take(BARS_MAX).map(|it| {
        let name = it.name.replace('_', " ");
        Bar::new((it.from_ms, it.to_ms), "soft", name.clone(), name)
    });
    [Lane::new("faults", 3, faults), Lane::new("phases", 0, phases)]
}

/// Returns the periods in which lost writes and deliveries were scheduled. Of too many, it keeps the largest.
pub(super) fn losses(losses: &[Losses]) -> Lane {
    let periods = losses
        .iter()
        .flat_map(|it| it.periods.iter().map(|period| (it.what, period)));
    let mut periods: Vec<_> = periods.collect();
    periods.sort_by_key(|(_, it)| Reverse(it.lost));
    let bars = periods.into_iter().take(BARS_MAX).map(|(what, it)| {
        let label = format!("lost {what}: {}", it.lost);
        Bar::new((ms(it.from), ms(it.to)), "lost", label, it.lost.to_string())
    });
    Lane::new("losses", 2, bars)
}

fn outages_of<'a>(analysis: &'a RunAnalysis, system: &SystemView) -> impl Iterator<Item = (Class, &'a [Outage])> {
    let recovery = analysis.recovery.get(&system.name);
    let classes = recovery.into_iter().flat_map(|it| &it.downtime);
    classes
        .filter(|(class, _)| is_main_class(&analysis.history, **class))
        .map(|(class, outages)| (*class, outages.as_slice()))
}

/// Returns a lane of outages for each main class. Of too many, it keeps the longest.
pub(super) fn outages(analysis: &RunAnalysis, system: &SystemView) -> Vec<Lane> {
    let history = &analysis.history;
    let lane = |(class, outages): (Class, &[Outage])| {
        let baseline = analysis
            .recovery
            .get(&system.name)
            .and_then(|it| it.baselines.get(&class));
        let latency_limit = baseline.map(|it| it.p99_max).unwrap_or_default();
        let mut outages = outages.to_vec();
        outages.sort_by_key(|it| Reverse(it.end(history.load_end()).since(it.from)));
        outages.truncate(BARS_MAX);
        let bar = |it: Outage| outage_bar(history, it, preceding_fault(history, system, &it, latency_limit));
        Lane::new(class.name(), 2, outages.into_iter().map(bar))
    };
    outages_of(analysis, system).map(lane).collect()
}

/// Returns the fault nearest to the start of `outage`, if it is near enough. An outage can seem to begin before its
/// fault, because operations that were in flight count at their scheduled time.
fn preceding_fault<'a>(
    history: &'a History,
    system: &'a SystemView,
    outage: &Outage,
    latency_limit: Duration,
) -> Option<&'a FaultWindow> {
    let latest = Nanos(outage.from.0.saturating_add(outage.from_bound)).plus(latency_limit);
    let near = outage.from.minus(FOLLOWS_WITHIN)..latest.min(outage.end(history.load_end()));
    let faults = history.faults_of(&system.name);
    faults
        .filter(|it| it.effective.is_some_and(|at| near.contains(&at)))
        .min_by_key(|it| it.effective.map(|at| at.0.abs_diff(outage.from.0)))
}

fn outage_bar(history: &History, mut outage: Outage, fault: Option<&FaultWindow>) -> Bar {
    // As in `downtime`, an outage starts no earlier than its fault.
    if let Some(at) = fault.and_then(|it| it.effective) {
        (outage.from, outage.from_bound) = (at.max(outage.from), outage.from_bound.min(at.0.abs_diff(outage.from.0)));
    }
    let to = outage.end(history.load_end());
    let bound = outage.from_bound.saturating_add(outage.to_bound);
    let at_least = if outage.to.is_none() { "≥ " } else { "" };
    let length = Measurement::between(outage.from, to, bound).with_bound();
    let after = fault.map_or_else(String::new, |it| format!(" after {}", fault_names::name(it)));
    let (label, short) = (
        format!("outage{after}: {at_least}{length}"),
        format!("{at_least}{length}"),
    );
    Bar::new((ms(outage.from), ms(to)), "fail", label, short)
}

/// Returns the headline's time to recover for each class that had an outage: from the fault to the recovery.
pub(super) fn recovery(analysis: &RunAnalysis, system: &SystemView) -> Lane {
    let history = &analysis.history;
    let slowest = slowest_recoveries(analysis);
    let bars = outages_of(analysis, system).filter_map(|(class, outages)| {
        let mut slowest = slowest.iter();
        let it = slowest.find(|it| it.row.system == system.name && it.row.class == class)?;
        let fault = history.faults.iter().find(|fault| fault.id == it.row.fault);
        let from = ms(fault
            .and_then(|fault| fault.effective)
            .or(outages.last().map(|it| it.from))?);
        if it.time == Measurement::Never {
            let (label, short) = (format!("{class} did not recover"), format!("{class}: never"));
            return Some(Bar::new((from, ms(history.load_end())), "fail", label, short));
        }
        // The time is rounded to its bound, so the bar ends with the nearest outage instead.
        let rounded = from + it.time.value().filter(|ms| *ms > 0.0)?;
        let ends = outages.iter().filter_map(|it| it.to).map(ms);
        let to = ends.min_by(|a, b| (a - rounded).abs().total_cmp(&(b - rounded).abs()))?;
        let time = it.time.with_bound();
        let (label, short) = (format!("{class} recovered after {time}"), format!("{class}: {time}"));
        Some(Bar::new((from, to), RECOVERED, label, short))
    });
    Lane::new("recovery", 4, bars)
}

/// Returns the stages of the system's explained outages.
pub(super) fn stages(analysis: &RunAnalysis, system: &SystemView) -> Lane {
    let outages = analysis.outages.iter().filter(|it| it.system == system.name);
    let bars = outages.flat_map(|outage| {
        outage.stages.iter().map(|stage| {
            let (window, name) = (
                (outage.from_ms + stage.from_ms, outage.from_ms + stage.to_ms),
                stage.kind.name(),
            );
            Bar::new(
                window,
                outages::colour(stage.kind),
                format!("{name} {}", stage.length().human()),
                name.to_owned(),
            )
        })
    });
    Lane::new("stages", 0, bars.take(BARS_MAX))
}
