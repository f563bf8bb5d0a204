//! Checks that some node serves a shard's data after it has moved.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    history::{Attempt, FaultWindow, History, Migration, Outcome, SystemView},
};

use crate::{CheckAccumulator, describe};

/// How long a shard with traffic may go unserved after a move.
const SERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that at least one operation in `requested` between `moved` and `until` succeeded. `describe` returns what had to
/// be served and why.
pub(crate) fn check_any_served<'a>(
    history: &History,
    system: &SystemView,
    requested: impl Iterator<Item = &'a Attempt>,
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
    let requested: Vec<_> = requested.filter(|it| it.sent > moved && it.done <= until).collect();
    if disturbed || due > until || !requested.iter().any(|it| it.done >= due) {
        return;
    }
    tally.add_assertions(1);
    if requested.iter().all(|it| it.outcome != Outcome::Ok) {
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
