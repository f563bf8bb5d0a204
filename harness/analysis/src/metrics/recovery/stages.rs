//! Splits each time to recover into consecutive stages that add up to it.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{base::Nanos, history::FaultWindow};

use super::{
    boundaries::{Boundary, OutageEvidence, heal_was_needed},
    episode::{RUN, start},
    harness_lag::HarnessLag,
    outage::Outage,
    recover::SystemRecovery,
    row::Row,
    sample::ALL_CLIENTS,
    stage::{STAGE_METRICS, Stage, StageKind, total},
    status::term_changes,
};
use crate::{
    metrics::{Measurement, Series},
    window::{History, SystemView},
};

/// An outage that begins no later than this after its fault counts as beginning with the fault.
const ONSET_MAX: Duration = Duration::from_millis(500);

/// Fills in the stages of the rows over all clients. The row of the run, or of a flap, gets the longest total of each kind.
pub(crate) fn add_stages(
    history: &History,
    system: &SystemView,
    (series, harness_lag): (&Series, &HarnessLag),
    recovery: &mut SystemRecovery,
) {
    let term_changes = &term_changes(history, harness_lag);
    let faults = BTreeMap::from_iter(history.faults_affecting(system).map(|it| (it.id.as_str(), it)));
    let mut longest = BTreeMap::new();
    for row in recovery.rows.iter_mut().filter(|it| it.group == ALL_CLIENTS) {
        let Some(&fault) = faults.get(row.fault.as_str()).filter(|it| it.bursts == 0) else {
            continue;
        };
        let latency_limit = recovery
            .baselines
            .get(&row.class)
            .map(|it| it.p99_max)
            .unwrap_or_default();
        let (class, outages) = (
            row.class,
            recovery.outages.get(&row.class).map_or(&[][..], Vec::as_slice),
        );
        row.stages = stages(history, row, fault, outages, &|from, to, latest: Nanos| {
            let until = latest.plus(latency_limit);
            let next_fault = faults.values().map(|it| start(it)).filter(|at| *at > to).min();
            OutageEvidence {
                history,
                system,
                class,
                fault,
                series,
                harness_lag,
                term_changes,
                from,
                to,
                until,
                evidence_until: next_fault.map_or(until, |at| at.min(until)),
                latency_limit,
            }
            .boundaries()
        });
        let length = Duration::from_secs_f64(row.stages.last().map_or(0.0, |it| it.to_ms) / 1e3);
        let heal_was_needed = heal_was_needed(
            history,
            fault,
            fault.effective.unwrap_or_default().plus(length + latency_limit),
        );
        for (metric, kind) in STAGE_METRICS {
            let total = total(&row.stages, kind, row.time_to_recover_ms, heal_was_needed);
            row.stage_totals_ms.insert(metric, total);
            for whole in fault.parent.as_deref().into_iter().chain([RUN]) {
                let of_whole: &mut BTreeMap<_, Measurement> = longest.entry((whole.to_owned(), class)).or_default();
                let known = of_whole.entry(metric).or_default();
                *known = known.longer(total);
            }
        }
    }
    for row in recovery.rows.iter_mut().filter(|it| it.group == ALL_CLIENTS) {
        row.stage_totals_ms
            .extend(longest.remove(&(row.fault.clone(), row.class)).unwrap_or_default());
    }
}

/// `find` returns the boundaries of an outage, given its start, its end and the latest time at which it may have ended.
fn stages(
    history: &History,
    row: &Row,
    fault: &FaultWindow,
    outages: &[Outage],
    find: &dyn Fn(Nanos, Nanos, Nanos) -> Vec<Boundary>,
) -> Vec<Stage> {
    let origin = fault.effective.unwrap_or_default();
    let after = |ms: f64| origin.plus(Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default());
    let time = row.time_to_recover_ms;
    let [at, earliest, latest] = match time {
        Measurement::Never => [history.load_end(); 3],
        _ => [time.value(), time.low(), time.high()].map(|ms| after(ms.unwrap_or(0.0))),
    };
    if at <= origin {
        return Vec::new();
    }
    let edge = |kind, at: Nanos, bound: u64, evidence: &str| Boundary {
        kind,
        at,
        earliest: Nanos(at.0.saturating_sub(bound)),
        latest: Nanos(at.0.saturating_add(bound)),
        began: None,
        evidence: evidence.to_owned(),
    };
    let recovered = Boundary {
        earliest,
        latest,
        ..edge(StageKind::Unexplained, at, 0, "")
    };
    let during = Vec::from_iter(outages.iter().filter(|it| it.from < at && it.end(at) > origin));
    let (mut boundaries, mut from) = (Vec::new(), start(fault));
    for index in 0..during.len().max(1) {
        let is_late =
            |it: &&&Outage| index > 0 || it.from > origin.plus(ONSET_MAX).plus(Duration::from_nanos(it.from_bound));
        if let Some(outage) = during.get(index).filter(is_late) {
            boundaries.push(edge(
                StageKind::Served,
                outage.from,
                outage.from_bound,
                "operations were at their baseline until then",
            ));
            from = outage.from;
        }
        let end = match during.get(index).filter(|_| index + 1 < during.len()) {
            Some(outage) => edge(StageKind::Unexplained, outage.end(at), outage.to_bound, ""),
            None => recovered.clone(),
        };
        let mut found = find(from, end.at, end.latest);
        for boundary in found.iter_mut().filter(|it| it.at >= end.at) {
            // The evidence is later than the outage's end only because the first good operation waited for it.
            (boundary.at, boundary.earliest) = (end.at, boundary.earliest.min(end.earliest));
            boundary.latest = boundary.latest.max(end.latest);
        }
        let is_explained = found.last().is_some_and(|it| it.at == end.at);
        boundaries.extend(found.into_iter().chain((!is_explained).then_some(end)));
    }
    between(origin, boundaries)
}

/// Returns the stage that each of the `boundaries` ends.
fn between(origin: Nanos, boundaries: Vec<Boundary>) -> Vec<Stage> {
    // A graceful stop can cause an election before the fault counts as effective, so a time may be negative.
    let rounded = |ms: f64| (ms * 1e3).round() / 1e3;
    let ms = |at: Nanos| rounded(at.as_millis_f64() - origin.as_millis_f64());
    let (mut stages, mut from_ms, mut began) = (Vec::new(), 0.0_f64, [0.0; 2]);
    for boundary in boundaries {
        let (to_ms, ended) = (
            ms(boundary.at).max(from_ms),
            [ms(boundary.earliest), ms(boundary.latest)],
        );
        let length = to_ms - from_ms;
        let earliest_start = boundary.began.map_or(began[0], |at| ms(at).clamp(0.0, began[0]));
        stages.push(Stage {
            kind: boundary.kind,
            from_ms,
            to_ms,
            end_interval_ms: ended,
            length_interval_ms: [
                (ended[0] - began[1]).clamp(0.0, length),
                (ended[1] - earliest_start).max(length),
            ]
            .map(rounded),
            evidence: boundary.evidence,
        });
        (from_ms, began) = (to_ms, ended.map(|it| it.max(0.0)));
    }
    stages
}

#[cfg(test)]
mod tests;
