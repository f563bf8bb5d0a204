//! Retry amplification: the mean number of attempts per operation during a fault. It is 1 for a healthy service and
//! much higher in a retry storm.

use firedrill_core::{base::Nanos, history::Class};

use crate::metrics::{
    Measurement,
    recovery::{
        harness_lag::CATCH_UP,
        row_builder::RowBuilder,
        sample::{Sample, count},
        thinning::rank,
    },
};

/// Minimum number of operations for a meaningful mean.
const OPERATIONS_MIN: usize = 20;

/// Returns the mean attempts per operation scheduled in a period, and the number of those operations. Excludes probes, which
/// never retry, and deliveries, which have no attempts.
///
/// Without a stall of the harness, an operation that met it might have needed one attempt, or all that its load allows.
pub(crate) fn amplification(segment: &RowBuilder<'_>, (start, end): (Nanos, Nanos)) -> (Measurement, usize) {
    let (class, samples) = (segment.class, segment.samples);
    if class == Class::Deliver || end <= start {
        return (Measurement::Unresolved, 0);
    }
    let [first, last] = [start, end].map(|at| samples.partition_point(|s| s.intended < at));
    let sampled = samples[first..last].iter().filter(|s| !s.probe);
    // Each dropped sample had one attempt.
    let dropped = rank(samples, last) - rank(samples, first) - (last - first);
    let (mut operations, mut sum, mut max_attempts) = (dropped, count(dropped), 0);
    let (allowed, mut fewer, mut more) = (attempts_allowed(segment), 0.0, 0.0);
    for sample in sampled {
        let attempts = f64::from(sample.attempts);
        (operations, sum) = (operations + 1, sum + attempts);
        max_attempts = sample.attempts.max(max_attempts);
        if has_met_stall(segment, sample) {
            (fewer, more) = (fewer + attempts - 1.0, more + (allowed - attempts).max(0.0));
        }
    }
    if operations < OPERATIONS_MIN {
        return (Measurement::Unresolved, operations);
    }
    let mean = |sum: f64| sum / count(operations);
    let rounded = |value: f64| (value * 1e3).round() / 1e3;
    // One operation at each edge may belong to the other side.
    let edges = 2.0 * f64::from(max_attempts.saturating_sub(1));
    let [value, below, above] = [sum, edges + fewer, edges + more].map(|it| rounded(mean(it)));
    (Measurement::Value { value, below, above }, operations)
}

/// Returns the largest `retry.attempts` of the system's loads.
fn attempts_allowed(segment: &RowBuilder<'_>) -> f64 {
    let loads = segment
        .history
        .plan()
        .loads
        .iter()
        .filter(|it| it.system == segment.system.name);
    loads
        .filter_map(|it| it.spec["retry"]["attempts"].as_f64())
        .fold(1.0, f64::max)
}

/// Returns whether the operation was scheduled, or failed for the first time, during a stall that counts as a possible outage.
fn has_met_stall(segment: &RowBuilder<'_>, sample: &Sample<'_>) -> bool {
    let mut times = [sample.intended]
        .into_iter()
        .chain(sample.first_error.get().map(|at| at.minus(CATCH_UP)));
    times.any(|at| {
        let stall = segment.stalls.get(segment.stalls.partition_point(|it| it.end <= at));
        stall.is_some_and(|it| it.start < at)
    })
}
