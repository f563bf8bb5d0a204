//! Retry amplification: the mean number of attempts per operation during a fault. It is 1 for a healthy service and
//! much higher in a retry storm.

use firedrill_core::history::Class;

use crate::metrics::{
    Measurement,
    recovery::{
        episode::Episode,
        sample::{Sample, count},
        thinning::rank,
    },
};

/// Minimum number of operations for a meaningful mean.
const OPERATIONS_MIN: usize = 20;

/// Returns the mean attempts per operation scheduled between the fault's effect and its heal. Excludes probes, which
/// never retry, and deliveries, which have no attempts.
pub(crate) fn amplification(class: Class, samples: &[Sample<'_>], episode: &Episode) -> Measurement {
    let end = episode.healed.unwrap_or(episode.horizon).min(episode.horizon);
    if class == Class::Deliver || end <= episode.effective {
        return Measurement::Unresolved;
    }
    let [first, last] = [episode.effective, end].map(|at| samples.partition_point(|s| s.intended < at));
    let sampled = samples[first..last].iter().filter(|s| !s.probe);
    // Each dropped sample had one attempt.
    let dropped = rank(samples, last) - rank(samples, first) - (last - first);
    let (mut operations, mut sum, mut max_attempts) = (dropped, count(dropped), 0);
    for attempts in sampled.map(|s| s.attempts) {
        (operations, sum) = (operations + 1, sum + f64::from(attempts));
        max_attempts = attempts.max(max_attempts);
    }
    if operations < OPERATIONS_MIN {
        return Measurement::Unresolved;
    }
    let mean = |sum: f64| sum / count(operations);
    let rounded = |value: f64| (value * 1e3).round() / 1e3;
    Measurement::symmetric(
        rounded(mean(sum)),
        // One operation at each edge may belong to the other side.
        rounded(mean(2.0 * f64::from(max_attempts.saturating_sub(1)))),
    )
}
