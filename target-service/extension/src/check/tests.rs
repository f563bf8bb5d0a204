//! Runs the checkers on valid and on mutated chat histories. Each mutation names the check that must catch it.

mod chat_fixture;
mod contacts;
mod features;
mod groups;
mod status_page;
mod user_state;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_analysis::checks::{
    Finding, Verdict, all, checker_named, evaluate, registered_names,
    testing::{Mutation, assert_passed, assert_verdicts},
};
use firedrill_core::{
    base::Nanos,
    history::{
        Class, Delivered, Event, Operation, Outcome, ReadBack, SessionChange, Subject,
        fixture::{apply_mutations, delivered_mut, op_mut, script, set_backlog},
        synthetic::{Effect, OutageSpec, Script},
    },
};
use proptest::prelude::*;

use crate::{history::ChatSubject, workload::class};

fn findings(script: &Script, events: Vec<Event>) -> BTreeMap<&'static str, Finding> {
    let mut header = script.header();
    header.plan.systems[0].kind = "messaging".into();
    evaluate(header, events, all())
        .into_iter()
        .map(|f| (f.name, f))
        .collect()
}

/// Returns the events of `script`, with a sign-up of each user before and after the load.
fn events_with_accounts(script: &Script) -> Vec<Event> {
    let mut events = script.events();
    let mut sign_ups = Vec::new();
    let ops = events.iter_mut().filter_map(op_mut);
    for log_in in ops.filter(|op| op.class == Class::LogIn && op.session.is_multiple_of(10)) {
        let user = log_in.session / 10;
        for (id, at, created) in [
            (1_000_000, Nanos::from_millis(10 + user), true),
            (
                3_000_000,
                script.load_end.plus(Duration::from_millis(3300 + user)),
                false,
            ),
        ] {
            sign_ups.push(Event::Op(Operation {
                id: id + user,
                class: class::SIGN_UP,
                intended: at,
                sent: at,
                done: at.plus(Duration::from_millis(1)),
                subject: Subject::custom(ChatSubject::Account {
                    phone: format!("+{user:05}"),
                    user: Some(user),
                    created: Some(created),
                }),
                ..log_in.clone()
            }));
        }
    }
    events.extend(sign_ups);
    events.sort_by_key(Event::at);
    events
}

const VIOLATIONS: &[Mutation] = &[
    ("cross-user-leak", |events| {
        let shown = events.iter_mut().filter_map(delivered_mut).nth(5).unwrap();
        shown.user ^= 2;
    }),
    ("account", |events| {
        for op in events.iter_mut().filter_map(op_mut) {
            if let Some(ChatSubject::Account { phone, .. }) = op.subject.get_mut() {
                *phone = "+1".to_owned();
            }
        }
    }),
    // The repeated sign-up after the load returns a different account.
    ("account", |events| {
        let (user, _) = repeated_sign_ups(events).nth(2).unwrap();
        *user = Some(77);
    }),
    // It returns the same account, but as newly created.
    ("account", |events| {
        let (_, created) = repeated_sign_ups(events).nth(2).unwrap();
        *created = Some(true);
    }),
    ("account", |events| {
        for op in events.iter_mut().filter_map(op_mut) {
            if op.class == Class::LogIn {
                op.outcome = Outcome::Failed;
                op.error = Some("NOT_FOUND".to_owned());
                return;
            }
        }
    }),
];

/// Mutations that make a check inconclusive instead of failing it.
const INCONCLUSIVE: &[Mutation] = &[
    // No sign-up is repeated after the load.
    ("account", |events| {
        events.retain(
            |e| !matches!(e, Event::Op(op) if op.class == class::SIGN_UP && op.sent > Nanos::from_millis(13_000)),
        );
    }),
    // An account exists before the first sign-up.
    ("assumptions", |events| {
        let first = events
            .iter_mut()
            .filter_map(op_mut)
            .find(|op| op.class == class::SIGN_UP);
        if let Some(ChatSubject::Account { created, .. }) = first.unwrap().subject.get_mut() {
            *created = Some(false);
        }
    }),
    // No node reports a digest.
    ("consensus", |events| {
        for event in events {
            if let Event::Observed(observed) = event {
                for group in observed.status_mut().into_iter().flat_map(|status| &mut status.groups) {
                    group.digest = 0;
                }
            }
        }
    }),
];

/// Returns the `user` and `created` fields of the sign-ups after the load.
fn repeated_sign_ups(events: &mut [Event]) -> impl Iterator<Item = (&mut Option<u64>, &mut Option<bool>)> {
    let late = events
        .iter_mut()
        .filter_map(op_mut)
        .filter(|op| op.sent > Nanos::from_millis(13_000));
    late.filter_map(|op| match op.subject.get_mut::<ChatSubject>()? {
        ChatSubject::Account { user, created, .. } => Some((user, created)),
        _ => None,
    })
}

#[test]
fn valid_history_passes_all_exercised_checks() {
    let script = script();
    let found = findings(&script, events_with_accounts(&script));
    let not_exercised = assert_passed(found.values());
    assert_eq!(
        not_exercised,
        [
            "bad-resume",
            "blast-radius",
            "decryption",
            "early-expiry",
            "early-receipt",
            "false-all-clear",
            "file-integrity",
            "ghost-online",
            "history-leak",
            "key-reuse",
            "late-expiry",
            "linearizable",
            "membership-leak",
            "missed-after-join",
            "node-assertion",
            "node-recovery",
            "outsider-accepted",
            "own-device-staleness",
            "ownership",
            "phantom-contact",
            "pin-convergence",
            "plaintext-leak",
            "receipt-regress",
            "shrinking-history",
            "stale",
            "unread-count"
        ],
        "a run with one read and no groups, lists or reconnects does not exercise these"
    );
    assert!(
        found["retry-duplicate"].assertions > 0,
        "the outage leaves unknown attempts that are retried"
    );
    assert!(found["aborted-read"].assertions > 0);
}

#[test]
fn every_violation_is_caught_by_its_check() {
    let script = script();
    let good = events_with_accounts(&script);
    assert_verdicts(&good, VIOLATIONS, Verdict::Fail, |name, events| {
        findings(&script, events)[name].clone()
    });
}

#[test]
fn undecidable_histories_are_inconclusive() {
    let script = script();
    let good = events_with_accounts(&script);
    assert_verdicts(&good, INCONCLUSIVE, Verdict::Unknown, |name, events| {
        findings(&script, events)[name].clone()
    });
}

#[test]
fn names_are_unique_and_kebab_case() {
    let names: BTreeSet<_> = all().iter().map(|p| p.name()).collect();
    assert_eq!(names.len(), all().len());
    for checker in all() {
        assert!(checker.name().chars().all(|c| c.is_ascii_lowercase() || c == '-'));
        assert!(checker.description().len() > 20 && checker_named(checker.name()).is_some());
    }
}

/// Concurrent sign-ups of one number may execute in either order. An account predates the run only if it was reported
/// before the creating sign-up was sent.
#[test]
fn concurrent_sign_up_is_not_a_preexisting_account() {
    let script = script();
    for (later, verdict) in [(false, Verdict::Pass), (true, Verdict::Unknown)] {
        let mut events = events_with_accounts(&script);
        let first = events
            .iter_mut()
            .filter_map(op_mut)
            .find(|op| op.class == class::SIGN_UP)
            .unwrap();
        let mut creator = first.clone();
        (creator.id, creator.session) = (900_001, 900_001);
        first.done = first.done.max(first.sent.plus(Duration::from_millis(2)));
        creator.sent = if later { first.done } else { first.sent }.plus(Duration::from_millis(1));
        (creator.intended, creator.done) = (creator.sent, creator.sent.plus(Duration::from_millis(5)));
        let Some(ChatSubject::Account { created, .. }) = first.subject.get_mut() else {
            panic!("a sign-up has an account subject")
        };
        *created = Some(false);
        events.push(Event::Op(creator));
        let found = findings(&script, events);
        assert_eq!(found["assumptions"].verdict, verdict, "{:?}", found["assumptions"]);
    }
}

#[test]
fn every_registered_check_has_a_negative_test() {
    let mut covered: BTreeSet<&str> = VIOLATIONS.iter().chain(INCONCLUSIVE).map(|(name, _)| *name).collect();
    covered.extend(groups::VIOLATIONS.iter().map(|(name, _)| *name));
    covered.extend(features::COVERED.map(|it| it.0));
    covered.extend(contacts::COVERED);
    covered.extend(status_page::COVERED);
    covered.extend(user_state::VIOLATIONS.iter().map(|(name, _)| *name));
    for name in registered_names()
        .into_iter()
        .filter(|name| checker_named(name).is_some())
    {
        assert!(covered.contains(name), "no mutation covers {name}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn arbitrary_history_never_panics(mutations in proptest::collection::vec(any::<(usize, u8, u64)>(), 0..60)) {
        let script = Script { load_end: Nanos::from_millis(9000), gap: Duration::from_millis(60), ..script() };
        let mut events = events_with_accounts(&script);
        apply_mutations(&mut events, &mutations);
        prop_assert_eq!(findings(&script, events).len(), all().len());
    }
}
