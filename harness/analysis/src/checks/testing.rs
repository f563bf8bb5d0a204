//! Mutation tests for checkers: each mutation of a valid history names the check that must catch it.

use firedrill_core::history::Event;

use crate::{
    checks::{Finding, Verdict},
    window::{Item, SystemView},
};

/// The check that must catch a mutation, and the mutation.
pub type Mutation = (&'static str, fn(&mut Vec<Event>));

/// Asserts that each mutation of `good` gets `verdict` from its check: a failure with a detailed counterexample, or
/// another verdict with a reason. `check` evaluates the named check.
#[track_caller]
pub fn assert_verdicts(
    good: &[Event],
    mutations: &[Mutation],
    verdict: Verdict,
    check: impl Fn(&str, Vec<Event>) -> Finding,
) {
    let detailed = |text: &str| text.len() > 20 && text.contains(char::is_numeric);
    let mut missed = Vec::new();
    for (number, (name, mutate)) in mutations.iter().enumerate() {
        let mut events = good.to_vec();
        mutate(&mut events);
        let found = check(name, events);
        let explained = match verdict {
            Verdict::Fail => found.counterexample.as_deref().is_some_and(detailed),
            _ => found.reason.is_some(),
        };
        if found.verdict != verdict || !explained {
            missed.push(format!("mutation {number} for {name}: {found:?}"));
        }
    }
    assert!(
        missed.is_empty(),
        "expected {verdict:?} with an explanation: {missed:#?}"
    );
}

/// Asserts that each check passed, or was not exercised and says why. Returns the names of the latter.
#[track_caller]
pub fn assert_passed<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<&'static str> {
    let mut not_exercised = Vec::new();
    for finding in findings {
        match (finding.verdict, &finding.reason) {
            (Verdict::Pass, None) => {}
            (Verdict::NotExercised, Some(_)) => not_exercised.push(finding.name),
            _ => panic!("{finding:?}"),
        }
    }
    not_exercised
}

/// Returns the writes of a finished history, sorted by scheduled time.
pub fn writes(system: &SystemView) -> impl Iterator<Item = Item<'_>> + Clone {
    system.second_pass().filter_map(|it| it.write)
}
