//! Finds the stalls of the harness in a list of samples.
//!
//! During a stall nothing is sent, so an outage can go unseen. For example, after a stall from 5.0 s to 5.3 s, the
//! operation that was scheduled for 5.0 s has a lag of 300 ms, and shows the state of the service at 5.3 s.

use std::{ops::Range, time::Duration};

use firedrill_core::base::Nanos;

use crate::metrics::recovery::{baseline::Baseline, outage::BLIP_MAX, sample::Sample};

/// The stalls that delayed an operation by more than the normal latency.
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
        for pair in samples.windows(2).filter(|pair| pair[1].lag > normal) {
            let (previous, late) = (&pair[0], &pair[1]);
            let earliest = late.intended.minus(BLIP_MAX);
            let faults = effects.partition_point(|at| *at <= late.intended);
            let effect = effects[..faults].last().copied().filter(|at| *at >= earliest);
            if effect.is_some() || late.lag > BLIP_MAX {
                // An operation in flight when a fault takes effect belongs to that fault, and so does the stall that it met.
                let next = effects.get(faults).filter(|at| at.since(late.intended) <= normal);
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
