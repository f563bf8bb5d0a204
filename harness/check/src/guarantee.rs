//! Decides which checks apply to a system that is tested through a driver.

use firedrill_core::history::SystemView;

use crate::{Finding, Requirement, Verdict};

/// Turns the finding of a check that does not apply into `not-exercised`. The count of violations is kept, so that
/// reports can show what the guarantee allowed.
pub(crate) fn apply(system: &SystemView, requires: Option<Requirement>, finding: Finding) -> Finding {
    let Some(guarantee) = system.guarantee else {
        return finding;
    };
    let why = match requires {
        Some(Requirement::ExactlyOnce) if !guarantee.exactly_once => "the guarantee is `at_least_once`",
        Some(Requirement::Order) if !guarantee.ordered => "the guarantee does not include `ordered`",
        Some(Requirement::Cursors) => "a driver's consumer has no cursor",
        _ => return finding,
    };
    let reason = match finding.violated {
        0 => why.to_owned(),
        count => format!(
            "{} occurred {count} times, which is allowed because {why}",
            finding.name
        ),
    };
    Finding {
        verdict: Verdict::NotExercised,
        assertions: 0,
        counterexample: None,
        reason: Some(reason),
        ..finding
    }
}
