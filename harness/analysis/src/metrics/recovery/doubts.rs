//! Bounds how far a disturbed steady phase may have moved the baseline, and finds the operations that it may hide.
//!
//! For example, a busy host raises the steady p99 from 2 ms to 80 ms, and so the derived latency limit from 22 ms to 240 ms. If
//! the host is then calm and a fault slows the service to 150 ms, no outage is measured. Those operations are *suspects*.

use std::{ops::Range, time::Duration};

use firedrill_core::{base::Nanos, history::HostSample};

use super::{
    baseline::{Baseline, STEADY_LAG_MAX},
    outage::WINDOW,
    sample::StoredSample,
};
use crate::window::host::delay_during;

/// A server is assumed to be idle for at least this share of the time, in which it works off a queue.
const IDLE_MIN: f64 = 0.05;

/// What the steady phase leaves open about a baseline.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Doubts {
    /// Up to this time, a stall of the harness kept operations out of the p99.
    pub(crate) stalled_until: Nanos,
    /// By how much the latency limit may be too low, because slow operations were left out or cut short. A required
    /// limit is too low for a queue that a stall left at the end of the phase.
    pub(crate) too_strict_by: Duration,
    /// The lowest that the derived latency limit might be without the disturbances, if that is lower.
    pub(crate) calm_limit: Option<Duration>,
    /// The same for the longest latency, which decides what counts as a backlog.
    pub(crate) calm_backlog_limit: Option<Duration>,
    /// Whether the derived success ratio allows for errors that the disturbances may have caused.
    pub(crate) allows_errors: bool,
}

impl Doubts {
    /// Those of an undisturbed phase.
    pub(crate) const NONE: Self = Self {
        stalled_until: Nanos(0),
        too_strict_by: Duration::ZERO,
        calm_limit: None,
        calm_backlog_limit: None,
        allows_errors: false,
    };
}

/// Follows the longest queue that stalls of the harness and delays of the host can have left in the system.
#[derive(Default)]
pub(super) struct Disturbances {
    /// The scheduled time of the latest sample, and the queue's delay at that time.
    latest: Option<Nanos>,
    queue: Duration,
    /// The end of the latest stall, and of the latest sample of the host that is part of `queue`.
    stalled_until: Nanos,
    sampled_until: Nanos,
}

impl Disturbances {
    /// Returns the queue's delay at the time of the latest sample.
    pub(super) const fn queue(&self) -> Duration {
        self.queue
    }

    /// Takes the next sample in the order of `intended`, and the part of its lag that is a stall. Returns the most that the
    /// disturbances can have added to its latency.
    pub(super) fn delay_of(&mut self, sample: &StoredSample, stall: Duration, host: &[HostSample]) -> Duration {
        let (now, previous) = (sample.intended, self.latest.replace(sample.intended));
        let drained = now.since(previous.unwrap_or(now)).mul_f64(IDLE_MIN);
        self.queue = self.queue.saturating_sub(drained);
        if stall > STEADY_LAG_MAX {
            self.queue += now.plus(stall).since(self.stalled_until.max(now));
            self.stalled_until = self.stalled_until.max(now.plus(stall));
        }
        if now >= self.sampled_until {
            let from = previous.map_or(now, |_| self.sampled_until);
            self.queue += delay_during(host, from..now.plus(Duration::from_nanos(1)));
            let current = host.get(host.partition_point(|it| it.at <= now));
            self.sampled_until = current.map_or(Nanos(u64::MAX), |it| if it.from <= now { it.at } else { it.from });
        }
        let direct = stall + delay_during(host, now..sample.done);
        direct.max(self.queue + delay_during(host, self.sampled_until..sample.done))
    }
}

/// Operations after the steady phase that are normal only by a doubtful baseline, at most [`WINDOW`] apart.
#[derive(Clone, Debug)]
pub(crate) struct Suspects {
    /// Whether they may be a hidden backlog, and not a hidden outage.
    pub(crate) is_backlog: bool,
    /// Their scheduled times.
    pub(crate) during: Range<Nanos>,
    pub(crate) count: usize,
}

/// Finds the suspects of one class and client group.
#[derive(Clone, Default)]
pub(super) struct SuspectFinder {
    pub(super) found: Vec<Suspects>,
}

impl SuspectFinder {
    /// Takes the next sample after the steady phase, in the order of `intended`. A host that stays busy clears no operation: the
    /// host may have delayed it, but so may the fault.
    pub(super) fn add(&mut self, sample: &StoredSample, baseline: &Baseline) {
        let (doubts, now) = (&baseline.doubts, sample.intended);
        if !sample.ok {
            return self.note(doubts.allows_errors, false, now);
        }
        let exceeds = |limit: Duration| sample.latency().saturating_sub(sample.lag) > limit;
        let may_be_slow = doubts.calm_limit.is_some_and(exceeds) && sample.latency() <= baseline.p99_max;
        self.note(may_be_slow, false, now);
        self.note(doubts.calm_backlog_limit.is_some_and(exceeds), true, now);
    }

    fn note(&mut self, is_suspect: bool, is_backlog: bool, at: Nanos) {
        if !is_suspect {
            return;
        }
        let last = self.found.iter_mut().rfind(|it| it.is_backlog == is_backlog);
        match last.filter(|it| at <= it.during.end.plus(WINDOW)) {
            Some(last) => (last.during.end, last.count) = (at, last.count + 1),
            None => self.found.push(Suspects {
                is_backlog,
                during: at..at,
                count: 1,
            }),
        }
    }
}
