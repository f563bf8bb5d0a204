//! Retry amplification: the mean number of attempts per operation during a fault. It is 1 for a healthy service and
//! much higher in a retry storm.

use firedrill_core::{base::Nanos, history::Class};

use crate::metrics::{
    Measurement,
    recovery::{
        sample::{Sample, count},
        thinning::rank,
    },
};

/// Minimum number of operations for a meaningful mean.
const OPERATIONS_MIN: usize = 20;

/// Returns the mean attempts per operation scheduled in a period, and the number of those operations. Excludes probes, which
/// never retry, and deliveries, which have no attempts.
pub(crate) fn amplification(
    class: Class,
    samples: &[Sample<'_>],
    (start, end): (Nanos, Nanos),
) -> (Measurement, usize) {
    if class == Class::Deliver || end <= start {
        return (Measurement::Unresolved, 0);
    }
    let [first, last] = [start, end].map(|at| samples.partition_point(|s| s.intended < at));
    let sampled = samples[first..last].iter().filter(|s| !s.probe);
    // Each dropped sample had one attempt.
    let dropped = rank(samples, last) - rank(samples, first) - (last - first);
    let (mut operations, mut sum, mut max_attempts) = (dropped, count(dropped), 0);
    for attempts in sampled.map(|s| s.attempts) {
        (operations, sum) = (operations + 1, sum + f64::from(attempts));
        max_attempts = attempts.max(max_attempts);
    }
    if operations < OPERATIONS_MIN {
        return (Measurement::Unresolved, operations);
    }
    let mean = |sum: f64| sum / count(operations);
    let rounded = |value: f64| (value * 1e3).round() / 1e3;
    let attempts = Measurement::symmetric(
        rounded(mean(sum)),
        // One operation at each edge may belong to the other side.
        rounded(mean(2.0 * f64::from(max_attempts.saturating_sub(1)))),
    );
    (attempts, operations)
}
