//! Finds the stalls of the harness in a list of samples.
//!
//! During a stall nothing is sent, so an outage can go unseen. For example, after a stall from 5.0 s to 5.3 s, the
//! operation that was scheduled for 5.0 s has a lag of 300 ms, and shows the state of the service at 5.3 s.

use std::{ops::Range, time::Duration};

use firedrill_core::base::Nanos;

use crate::metrics::recovery::{baseline::Baseline, harness_lag::CATCH_UP, outage::BLIP_MAX, sample::Sample};

/// The stalls that delayed an operation by more than the normal lag.
#[derive(Default)]
pub(crate) struct Stalls {
    /// The stalls that count as a possible outage, in order: those longer than [`BLIP_MAX`], and all just after a fault's
    /// effect.
    pub(crate) as_outages: Vec<Range<Nanos>>,
    /// The start and length of each other stall.
    pub(crate) short: Vec<(Nanos, Duration)>,
}

impl Stalls {
    /// `effects` are the sorted times at which the faults took effect. A short stall is left out if it `is_in_outage`.
    pub(crate) fn of(
        samples: &[Sample<'_>],
        baseline: &Baseline,
        effects: &[Nanos],
        is_in_outage: impl Fn(Nanos) -> bool,
    ) -> Self {
        let (normal, mut as_outages) = (baseline.normal_latency(), Vec::<Range<Nanos>>::new());
        let mut short = Vec::new();
        for pair in samples.windows(2).filter(|pair| pair[1].lag > baseline.normal_lag()) {
            let (previous, late) = (&pair[0], &pair[1]);
            let earliest = late.intended.minus(BLIP_MAX);
            let faults = effects.partition_point(|at| *at <= late.intended);
            let effect = effects[..faults].last().copied().filter(|at| *at >= earliest);
            if effect.is_some() || late.lag > BLIP_MAX {
                // An operation in flight when a fault takes effect belongs to that fault, and so does the stall that it met.
                let next = effects
                    .get(faults)
                    .filter(|at| at.since(late.intended) <= CATCH_UP.min(normal));
                let start = effect.or(next.copied()).unwrap_or(earliest);
                let stall = previous.intended.max(start)..late.intended.plus(late.lag);
                match as_outages.last_mut() {
                    Some(last) if stall.start <= last.end => last.end = last.end.max(stall.end),
                    _ => as_outages.push(stall),
                }
            } else if as_outages.last().is_none_or(|it| it.end <= late.intended) && !is_in_outage(late.intended) {
                short.push((late.intended, late.lag));
            }
        }
        Self { as_outages, short }
    }
}

/// Finds the operations that were sent late in a stall that counts as a possible outage, as the operations come.
#[derive(Default)]
pub(crate) struct LateSends {
    stalled_until: Nanos,
}

impl LateSends {
    /// Takes the next operation in the order of `intended`, the normal lag, and the times at which the faults took effect.
    pub(crate) fn is_late(
        &mut self,
        (intended, sent): (Nanos, Nanos),
        normal: Duration,
        mut effects: impl Iterator<Item = Nanos>,
    ) -> bool {
        let (lag, near) = (sent.since(intended), intended.minus(BLIP_MAX)..=sent);
        if lag > BLIP_MAX || (lag > normal && effects.any(|at| near.contains(&at))) {
            self.stalled_until = self.stalled_until.max(sent);
        }
        // The last operations of a stall have little lag, but are delayed too.
        intended < self.stalled_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::recovery::tests::{at, sample};

    #[test]
    fn stall_belongs_to_the_next_fault_only_if_it_begins_with_that_fault() {
        let baseline = Baseline {
            success_min: 0.999,
            p99_max: Duration::from_secs(2),
            success: 1.0,
            p99: Duration::from_millis(400),
            operations: 500,
            carried_over: 0,
            usual_lag: Duration::ZERO,
            doubts: crate::metrics::recovery::doubts::Doubts::NONE,
        };
        assert!(baseline.normal_latency() >= Duration::from_millis(400));
        for (stalled_from, start) in [(9990, 10_000), (9700, 9690)] {
            let operation = |ms: u64| {
                let lag = if ms >= stalled_from { 12_000 - ms } else { 0 };
                Sample {
                    lag: Duration::from_millis(lag),
                    ..sample(ms, lag + 1, true)
                }
            };
            let samples = Vec::from_iter((9000..10_100).step_by(10).map(operation));
            let stalls = Stalls::of(&samples, &baseline, &[at(1000), at(10_000)], |_| false);
            assert_eq!(stalls.as_outages, [at(start)..at(12_000)]);
        }
    }
}
