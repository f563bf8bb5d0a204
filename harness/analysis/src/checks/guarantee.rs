//! Decides which checks apply to a system that is tested through a driver.

use firedrill_core::plan::Order;

use crate::{
    checks::{Finding, Requirement, Verdict},
    window::SystemView,
};

/// Returns why a check with this requirement does not apply to the system, if it does not.
pub(crate) fn excuse(system: &SystemView, requires: Option<Requirement>) -> Option<&'static str> {
    let guarantee = system.guarantee?;
    match requires? {
        Requirement::NoLoss => guarantee.allows_loss.then_some("the guarantee allows loss"),
        Requirement::NoDuplicates => guarantee.allows_duplicates.then_some("the guarantee allows duplicates"),
        Requirement::SenderOrder => (guarantee.order < Order::PerSender).then_some("the guarantee includes no order"),
        Requirement::Order => (guarantee.order < Order::Total).then_some("the guarantee does not include `ordered`"),
        Requirement::Cursors => Some("a driver's consumer has no cursor"),
    }
}

/// Turns the finding of a check that does not apply into `not-exercised`. The count of violations is kept, so that
/// reports can show what the guarantee allowed.
pub(crate) fn apply(system: &SystemView, requires: Option<Requirement>, finding: Finding) -> Finding {
    let Some(why) = excuse(system, requires) else {
        return finding;
    };
    // Without cursors or a total order, those checks count nothing that a user would notice.
    let violated = if matches!(requires, Some(Requirement::Cursors | Requirement::Order)) {
        0
    } else {
        finding.violated
    };
    let reason = match violated {
        0 => why.to_owned(),
        count => format!(
            "{} occurred {count} times, which is allowed because {why}",
            finding.name
        ),
    };
    Finding {
        verdict: Verdict::NotExercised,
        assertions: 0,
        violated,
        counterexample: None,
        message: None,
        reason: Some(reason),
        ..finding
    }
}
