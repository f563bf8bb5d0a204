//! Checks the assumption that no account predates the run.

use std::collections::BTreeMap;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::{base::Nanos, history::Outcome};

use crate::history::ChatSubject;

pub(crate) struct PreexistingAccount;

register_checker!(PreexistingAccount);

impl Checker for PreexistingAccount {
    fn name(&self) -> &'static str {
        "preexisting-account"
    }

    fn description(&self) -> &'static str {
        "no account exists before the run signs it up"
    }

    fn part_of(&self) -> Option<&'static str> {
        Some("assumptions")
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        let signed_up = || {
            system
                .attempts_with_subject()
                .filter_map(|it| match it.subject.get::<ChatSubject>()? {
                    ChatSubject::Account { phone, created, .. } => Some((phone.as_str(), *created, it)),
                    _ => None,
                })
        };
        // The earliest attempt per phone number that may have created its account. Concurrent attempts can execute in
        // either order, so an account predates the run only if it was reported before any such attempt was sent.
        let mut first_creation: BTreeMap<&str, Nanos> = BTreeMap::new();
        for (phone, created, attempt) in signed_up() {
            let may_have_created = match attempt.outcome {
                Outcome::Ok => created != Some(false),
                Outcome::Unknown => true,
                Outcome::Failed | Outcome::Shed => false,
            };
            if may_have_created {
                let first = first_creation.entry(phone).or_insert(attempt.sent);
                *first = attempt.sent.min(*first);
            }
        }
        let preexisting = signed_up().find(|(phone, created, attempt)| {
            attempt.outcome == Outcome::Ok
                && *created == Some(false)
                && first_creation.get(phone).is_none_or(|sent| attempt.done < *sent)
        });
        if let Some((phone, _, attempt)) = preexisting {
            let at = describe::timestamp(attempt.sent);
            tally.inconclusive(|| {
                format!("the system was not empty: {phone} was signed up before this run did so ({at})")
            });
        }
    }
}
