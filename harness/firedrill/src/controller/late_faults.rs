//! Decides what a fault that takes effect late means for the rest of the timeline.
//!
//! For example, a power loss is planned from 1 s to 1.5 s, but takes effect at 3 s. It is then healed at 3.5 s. If no other fault is
//! under way, the later steps move by 2 s, so the run still follows its plan. Another fault keeps its own times. If that one is healed at
//! 2 s, the two never overlap as they should, and the run is inconclusive.

use std::time::Duration;

use firedrill_core::base::Nanos;

/// A fault is late if its delay exceeds a tenth of its duration, within these limits.
const TOLERANCE_MIN: Duration = Duration::from_millis(20);
const TOLERANCE_MAX: Duration = Duration::from_millis(100);

/// The times of one step.
pub(super) struct StepTimes {
    pub(super) id: String,
    /// When it should take effect.
    pub(super) start: Nanos,
    /// When it should be healed. For a step that ends by itself, such as a migration, when it did.
    pub(super) end: Option<Nanos>,
}

/// What follows from the time at which a fault took effect.
pub(super) enum Delay {
    Negligible,
    /// No other fault is under way, so the later steps can move too.
    MovesLaterSteps,
    /// Other faults are under way, but none starts or ends near this one.
    MovesOnlyItsHeal,
    /// The fault did not meet the start or end of this step as planned.
    Disturbs(String),
}

impl StepTimes {
    /// Judges a `delay` of this step, given the steps that have `begun`, and those that have not and have a planned time.
    pub(super) fn judge(&self, delay: Duration, begun: &[Self], pending: &[Self]) -> Delay {
        let tolerance = |heal: Nanos| (heal.since(self.start) / 10).clamp(TOLERANCE_MIN, TOLERANCE_MAX);
        if delay <= self.end.map_or(TOLERANCE_MAX, tolerance) {
            return Delay::Negligible;
        }
        let others = begun.iter().filter(|it| it.id != self.id);
        if others.clone().all(|it| it.end.unwrap_or(it.start) < self.start) {
            return Delay::MovesLaterSteps;
        }
        // The delay has taken more than half of the time between the fault and these events, or has reversed their order.
        let is_too_near = |at: Nanos| self.start < at && at < self.start.plus(2 * delay);
        let precedes_moved_heal = |at: Nanos| self.end.is_some_and(|heal| (heal..heal.plus(delay)).contains(&at));
        for other in others.chain(pending) {
            if is_too_near(other.start) || precedes_moved_heal(other.start) {
                return Delay::Disturbs(format!("step {}", other.id));
            } else if other.end.is_some_and(is_too_near) {
                return Delay::Disturbs(format!("the end of {}", other.id));
            }
        }
        Delay::MovesOnlyItsHeal
    }
}
