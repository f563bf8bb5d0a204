//! Retry amplification: the mean number of attempts per operation during a fault. It is 1 for a healthy service and
//! much higher in a retry storm.

use firedrill_core::history::Class;

use crate::metrics::{
    Measurement,
    recovery::{
        episode::Episode,
        sample::{Members, Sample, count, load_window},
        status::StatusContext,
        thinning::rank,
    },
};

/// Minimum number of operations for a meaningful mean.
const OPERATIONS_MIN: usize = 20;

/// Returns the mean attempts per operation scheduled between the fault's effect and its heal. Excludes probes, which
/// never retry, and deliveries, which have no attempts.
pub(crate) fn amplification(
    context: &StatusContext<'_>,
    class: Class,
    members: &Members,
    samples: &[Sample<'_>],
    episode: &Episode,
) -> Measurement {
    let end = episode.healed.unwrap_or(episode.horizon).min(episode.horizon);
    if class == Class::Deliver || end <= episode.effective {
        return Measurement::Unresolved;
    }
    // A fault may begin before the samples do.
    let unsampled = episode.effective..load_window(context.history).start.clamp(episode.effective, end);
    let early = context.system.operations_in(unsampled);
    let early = early.filter(|it| it.class == class && !it.probe && members.contains(it.session));
    let [first, last] = [episode.effective, end].map(|at| samples.partition_point(|s| s.intended < at));
    let sampled = samples[first..last].iter().filter(|s| !s.probe);
    // Each dropped sample had one attempt.
    let dropped = rank(samples, last) - rank(samples, first) - (last - first);
    let (mut operations, mut sum, mut max_attempts) = (dropped, count(dropped), 0);
    for attempts in early.map(|it| it.attempts).chain(sampled.map(|s| s.attempts.into())) {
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
