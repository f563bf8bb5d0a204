//! Checks that accepted sign-ups are durable and that each phone number has one account (uniqueness constraints:
//! Kleppmann, Designing Data-Intensive Applications, chapter 9).
//!
//! To verify durability, every number signs up again after the load and must get its existing account.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, describe, register_checker},
    window::{History, Input, SystemView},
};
use firedrill_core::{
    base::Nanos,
    history::{Class, Operation, Outcome, Phase, Subject},
};

use crate::{history::ChatSubject, workload::class};

pub(crate) struct Account;

register_checker!(Account);

impl Checker for Account {
    fn name(&self) -> &'static str {
        "account"
    }

    fn description(&self) -> &'static str {
        "an accepted sign-up is durable, and each phone number has one account"
    }

    fn policy(&self) -> Policy {
        Policy {
            accepts_digests: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut accounts = Accounts::default();
        Some(Monitor::with_attempts(move |input, _, _, tally| {
            let Input::Attempt { event, .. } = input else { return };
            if let Some((phone, user, created)) = signed_up(event.class, event.outcome, event.subject.get()) {
                accounts.check_sign_up(event, phone, user, created, tally);
            } else if let (Class::LogIn, Subject::Device { user, .. }) = (event.class, &event.subject) {
                accounts.check_log_in(event, *user, tally);
            }
        }))
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user signed up");
        // Sign-ups are repeated only if the run reached the read-back phase.
        let Some(read_back_start) = history.phases.start(Phase::ReadBack) else {
            return;
        };
        let mut unconfirmed: BTreeSet<&str> = BTreeSet::new();
        for attempt in system.attempts_with_subject() {
            match signed_up(attempt.class, attempt.outcome, attempt.subject.get()) {
                Some((phone, ..)) if attempt.sent >= read_back_start => unconfirmed.remove(phone),
                Some((phone, ..)) => unconfirmed.insert(phone),
                None => continue,
            };
        }
        if let Some(first) = unconfirmed.first() {
            tally.inconclusive(|| {
                format!(
                    "{} accounts could not be confirmed after the load, such as that of phone {first}",
                    unconfirmed.len()
                )
            });
        }
    }
}

/// Returns the phone number, the account and whether it is new, if the attempt is an accepted sign-up.
fn signed_up(class: Class, outcome: Outcome, subject: Option<&ChatSubject>) -> Option<(&str, u64, Option<bool>)> {
    match subject? {
        ChatSubject::Account { phone, user, created } if class == class::SIGN_UP && outcome == Outcome::Ok => {
            Some((phone, (*user)?, *created))
        }
        _ => None,
    }
}

/// The first sign-up of each phone number and of each account.
#[derive(Default)]
struct Accounts {
    by_phone: BTreeMap<String, (u64, Nanos)>,
    by_user: BTreeMap<u64, (String, Nanos)>,
}

impl Accounts {
    fn check_sign_up(
        &mut self,
        attempt: &Operation,
        phone: &str,
        user: u64,
        created: Option<bool>,
        tally: &mut CheckAccumulator,
    ) {
        tally.add_assertions(1);
        let at = attempt.done;
        let (first, since) = *self.by_phone.entry(phone.to_owned()).or_insert((user, at));
        if created == Some(true) && since < attempt.sent && first == user {
            tally.violated(at, || {
                format!(
                    "phone {phone} has had account {first} since {}, but it was created again at {}: the \
                         first sign-up was lost",
                    describe::timestamp(since),
                    describe::timestamp(at)
                )
            });
        }
        if first != user {
            tally.violated(at, || {
                format!(
                    "phone {phone} has account {first} (signed up {}) and account {user} (signed up {})",
                    describe::timestamp(since),
                    describe::timestamp(at)
                )
            });
        }
        let (other, since) = self.by_user.entry(user).or_insert_with(|| (phone.to_owned(), at));
        let since = *since;
        if other != phone {
            tally.violated(at, || {
                format!(
                    "account {user} was given to phone {other} at {} and to phone {phone} at {}",
                    describe::timestamp(since),
                    describe::timestamp(at)
                )
            });
        }
    }

    fn check_log_in(&self, attempt: &Operation, user: u64, tally: &mut CheckAccumulator) {
        let Some((phone, since)) = self.by_user.get(&user).filter(|(_, since)| *since < attempt.sent) else {
            return;
        };
        // The service's error codes for an unknown account.
        if matches!(attempt.error.as_deref(), Some("NO_SUCH_USER" | "NOT_FOUND")) {
            tally.violated(attempt.done, || {
                let [since, at] = [*since, attempt.done].map(describe::timestamp);
                format!("account {user} (phone {phone}, signed up {since}) was not found by the log-in at {at}")
            });
        }
    }
}
