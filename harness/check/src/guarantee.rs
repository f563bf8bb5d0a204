//! Decides which checks apply to a system that is tested through a driver.

use firedrill_core::history::SystemView;

use crate::{Finding, Verdict};

const DUPLICATES: &[&str] = &["duplicate-stored", "duplicate-delivered", "retry-duplicate"];
const ORDER: &[&str] = &["divergent-order", "sender-reorder", "causal-reorder"];
/// These check sequence numbers that the system assigns. Those of a driver's consumer are the harness's own count.
const CURSORS: &[&str] = &["stream-regress", "stream-gap", "bad-resume"];

/// Turns the finding of a check that does not apply into `not-exercised`. The count of violations is kept, so that
/// reports can show what the guarantee allowed.
pub(crate) fn apply(system: &SystemView, finding: Finding) -> Finding {
    let Some(guarantee) = system.guarantee else {
        return finding;
    };
    let why = match finding.name {
        name if DUPLICATES.contains(&name) && !guarantee.exactly_once => "the guarantee is `at_least_once`",
        name if ORDER.contains(&name) && !guarantee.ordered => "the guarantee does not include `ordered`",
        name if CURSORS.contains(&name) => "a driver's consumer has no cursor",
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
