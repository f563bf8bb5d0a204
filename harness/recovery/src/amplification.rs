//! Retry amplification: the mean number of attempts per operation during a fault. It is 1 for a healthy service and
//! much higher in a retry storm.

use firedrill_core::history::{Class, LogicalOp};

use crate::{
    episode::Episode,
    measurement::Measurement,
    sample::{Members, count},
};

/// Minimum number of operations for a meaningful mean.
const OPERATIONS_MIN: usize = 20;

/// Returns the mean attempts per operation scheduled between the fault's effect and its heal. Excludes probes, which
/// never retry, and deliveries, which have no attempts. `operations` must be sorted by `intended`.
pub(crate) fn amplification(
    class: Class,
    operations: &[LogicalOp],
    members: &Members,
    episode: &Episode,
) -> Measurement {
    let end = episode.healed.unwrap_or(episode.horizon).min(episode.horizon);
    let first = operations.partition_point(|it| it.intended < episode.effective);
    let in_window = operations[first..].iter().take_while(|it| it.intended < end);
    let selected = in_window.filter(|it| it.class == class && !it.probe && members.contains(it.session));
    let attempts: Vec<u32> = selected.map(|it| it.attempts).collect();
    if attempts.len() < OPERATIONS_MIN {
        return Measurement::Unresolved;
    }
    let mean = |sum: f64| sum / count(attempts.len());
    let rounded = |value: f64| (value * 1e3).round() / 1e3;
    let max_attempts = attempts.iter().copied().max().unwrap_or(0);
    Measurement::symmetric(
        rounded(mean(attempts.iter().map(|it| f64::from(*it)).sum())),
        // One operation at each edge may belong to the other side.
        rounded(mean(2.0 * f64::from(max_attempts.saturating_sub(1)))),
    )
}
