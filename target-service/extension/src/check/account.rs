//! Checks that accepted sign-ups are durable and that each phone number has one account (uniqueness constraints:
//! Kleppmann, Designing Data-Intensive Applications, chapter 9).
//!
//! To verify durability, every number signs up again after the load and must get its existing account.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_check::{CheckAccumulator, Checker, describe, register_checker};
use firedrill_core::{
    base::Nanos,
    history::{Class, History, Outcome, Phase, SystemView},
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

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user signed up");
        // Sign-ups are repeated only if the run reached the read-back phase.
        let read_back_start = history.phases.start(Phase::ReadBack);
        let mut unconfirmed: BTreeSet<&str> = BTreeSet::new();
        let mut by_phone: BTreeMap<&str, (u64, Nanos)> = BTreeMap::new();
        let mut by_user: BTreeMap<u64, (&str, Nanos)> = BTreeMap::new();
        for attempt in system
            .attempts
            .iter()
            .filter(|a| a.class == class::SIGN_UP && a.outcome == Outcome::Ok)
        {
            let Some(ChatSubject::Account {
                phone,
                user: Some(user),
                created,
            }) = attempt.subject.get()
            else {
                continue;
            };
            tally.add_assertions(1);
            let at = attempt.done;
            if read_back_start.is_some_and(|from| attempt.sent >= from) {
                unconfirmed.remove(phone.as_str());
            } else {
                unconfirmed.insert(phone);
            }
            let (first, since) = *by_phone.entry(phone).or_insert((*user, at));
            if *created == Some(true) && since < attempt.sent && first == *user {
                tally.violated(at, || {
                    format!(
                        "phone {phone} has had account {first} since {}, but it was created again at {}: the \
                         first sign-up was lost",
                        describe::timestamp(since),
                        describe::timestamp(at)
                    )
                });
            }
            if first != *user {
                tally.violated(at, || {
                    format!(
                        "phone {phone} has account {first} (signed up {}) and account {user} (signed up {})",
                        describe::timestamp(since),
                        describe::timestamp(at)
                    )
                });
            }
            let (other, since) = *by_user.entry(*user).or_insert((phone, at));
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
        if let (Some(first), Some(_)) = (unconfirmed.first(), read_back_start) {
            tally.inconclusive(|| {
                format!(
                    "{} accounts could not be confirmed after the load, such as that of phone {first}",
                    unconfirmed.len()
                )
            });
        }
        for attempt in system.attempts.iter().filter(|a| a.class == Class::LogIn) {
            let (Some((user, _)), Some(error)) = (attempt.subject.device(), &attempt.error) else {
                continue;
            };
            let Some((phone, since)) = by_user.get(&user).filter(|(_, since)| *since < attempt.sent) else {
                continue;
            };
            // The service's error codes for an unknown account.
            if matches!(error.as_str(), "NO_SUCH_USER" | "NOT_FOUND") {
                tally.violated(attempt.done, || {
                    format!(
                        "account {user} (phone {phone}, signed up {}) was not found by the log-in at {}",
                        describe::timestamp(*since),
                        describe::timestamp(attempt.done)
                    )
                });
            }
        }
    }
}
