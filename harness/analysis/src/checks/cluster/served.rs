//! Checks that some node serves a shard's data after it has moved.

use std::time::Duration;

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

/// Checks that at least one operation in `requested` between `moved` and `until` succeeded. `describe` returns what had to
/// be served and why.
pub(crate) fn check_any_served<'a>(
    history: &History,
    system: &SystemView,
    requested: impl Iterator<Item = Attempt<'a>>,
    (moved, until): (Nanos, Nanos),
    tally: &mut CheckAccumulator,
    describe: impl FnOnce() -> (String, String),
) {
    let due = moved.plus(SERVE_TIMEOUT);
    // An active or recently healed fault could explain the unavailability.
    let disturbed = history.faults_of(&system.name).any(|fault| {
        let ended = fault.ended().map_or(Nanos(u64::MAX), |at| at.plus(SERVE_TIMEOUT));
        fault.effective.is_some_and(|effective| effective < until) && ended > moved && !is_move(history, fault)
    });
    if disturbed || due > until {
        return;
    }
    let (mut is_due, mut is_served) = (false, false);
    let mut requested = requested.filter(|it| it.sent > moved && it.done <= until);
    while !(is_due && is_served)
        && let Some(it) = requested.next()
    {
        (is_due, is_served) = (is_due || it.done >= due, is_served || it.outcome == Outcome::Ok);
    }
    tally.add_assertions(is_due.into());
    if is_due && !is_served {
        tally.violated(due, || {
            let (what, why) = describe();
            let (moved, until) = (describe::timestamp(moved), describe::timestamp(until));
            format!("no node served {what} from {moved} to {until}, although {why}")
        });
    }
}

/// Returns whether the fault is itself a move, which should not cause unavailability.
fn is_move(history: &History, fault: &FaultWindow) -> bool {
    let asked_for = |it: &Migration| it.id == fault.id && it.operation.is_some();
    history.migrations.iter().any(asked_for)
}
