//! Checks that some node serves a shard's data after it has moved.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{FaultWindow, Migration, Outcome},
};

use crate::{
    checks::{CheckAccumulator, describe},
    window::{Attempt, History, SystemView},
};

/// How long a shard with traffic may go unserved after a move.
const SERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The expectation that at least one of the attempts in some period after a move succeeds.
pub(super) struct Served {
    period: Range<Nanos>,
    /// What had to be served, and why.
    what: String,
    why: String,
    /// Whether an attempt ended after the [`SERVE_TIMEOUT`].
    is_due: bool,
    is_served: bool,
}

impl Served {
    /// Returns `None` if `period` is too short, or if an active or recently healed fault could explain an outage during it.
    pub(super) fn expected(
        history: &History,
        system: &SystemView,
        period: Range<Nanos>,
        what: String,
        why: String,
    ) -> Option<Self> {
        let is_disturbed = history.faults_of(&system.name).any(|fault| {
            let ended = fault.ended().map_or(Nanos(u64::MAX), |at| at.plus(SERVE_TIMEOUT));
            fault.effective.is_some_and(|at| at < period.end) && ended > period.start && !is_move(history, fault)
        });
        (!is_disturbed && period.start.plus(SERVE_TIMEOUT) <= period.end).then_some(Self {
            period,
            what,
            why,
            is_due: false,
            is_served: false,
        })
    }

    /// Takes an attempt on the data that was moved.
    pub(super) fn add(&mut self, attempt: &Attempt<'_>) {
        if attempt.sent > self.period.start && attempt.done <= self.period.end {
            self.is_due |= attempt.done >= self.period.start.plus(SERVE_TIMEOUT);
            self.is_served |= attempt.outcome == Outcome::Ok;
        }
    }

    pub(super) fn finish(self, tally: &mut CheckAccumulator) {
        let Self { period, what, why, .. } = self;
        tally.add_assertions(self.is_due.into());
        if self.is_due && !self.is_served {
            tally.violated(period.start.plus(SERVE_TIMEOUT), || {
                let (moved, until) = (describe::timestamp(period.start), describe::timestamp(period.end));
                format!("no node served {what} from {moved} to {until}, although {why}")
            });
        }
    }
}

/// Returns whether the fault is itself a move, which should not cause unavailability.
fn is_move(history: &History, fault: &FaultWindow) -> bool {
    let asked_for = |it: &Migration| it.id == fault.id && it.operation.is_some();
    history.migrations.iter().any(asked_for)
}
