//! Checks that each contact comes from an import, either by the user or by the contact (Buneman, Khanna and Tan, "Why
//! and where: a characterization of data provenance"). An import with an unknown outcome counts; one that definitely
//! failed does not.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::{base::Nanos, history::Outcome};

use crate::{
    history::{Answer, ChatSubject, Contact, Notice, QueryResult},
    workload::class,
};

pub(crate) struct PhantomContact;

register_checker!(PhantomContact);

impl Checker for PhantomContact {
    fn name(&self) -> &'static str {
        "phantom-contact"
    }

    fn description(&self) -> &'static str {
        "each contact comes from an import by the user or by the contact's account"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user received a contact");
        let index = ContactIndex::of(system);
        let listed = system.events::<QueryResult>().filter_map(|query| match &query.answer {
            Answer::Contacts { contacts } => Some((query, contacts)),
            _ => None,
        });
        let listed = listed.flat_map(|(query, contacts)| contacts.iter().map(move |it| (query.user, query.ended, it)));
        let noticed = system
            .notifications
            .iter()
            .filter_map(|noticed| match noticed.notice.get::<Notice>()? {
                Notice::Contact { contact } => Some((noticed.user, noticed.at, contact)),
                _ => None,
            });
        for (user, at, contact) in listed.chain(noticed) {
            tally.add_assertions(1);
            match index.provenance(user, at, contact) {
                Provenance::Found => {}
                Provenance::Unknown(reason) => tally.inconclusive(|| reason),
                Provenance::Missing(reason) => tally.violated(at, || {
                    format!(
                        "at {}, user {user} received the contact {}, {reason}",
                        describe::timestamp(at),
                        contact.phone
                    )
                }),
            }
        }
    }
}

/// The result of tracing a contact to its import.
enum Provenance {
    Found,
    Missing(String),
    Unknown(String),
}

/// Returns the digits of a phone number, because services format the same number in different ways.
fn digits(phone: &str) -> String {
    phone.chars().filter(char::is_ascii_digit).collect()
}

/// The phone numbers and address books that the run created.
#[derive(Default)]
struct ContactIndex {
    /// When each user first tried to import each number, excluding attempts that definitely failed.
    imports: BTreeMap<(u64, String), Nanos>,
    /// The accounts that sign-ups returned for each number.
    accounts: BTreeMap<String, BTreeSet<u64>>,
    /// The phone number of each account.
    phones: BTreeMap<u64, String>,
    /// Numbers for which a sign-up was sent.
    sign_ups_sent: BTreeSet<String>,
}

impl ContactIndex {
    fn of(system: &SystemView) -> Self {
        let mut index = Self::default();
        for attempt in system.attempts_with_subject() {
            match attempt.subject.get() {
                Some(ChatSubject::Import { user, phones, .. })
                    if matches!(attempt.outcome, Outcome::Ok | Outcome::Unknown) =>
                {
                    for phone in phones {
                        let first = index.imports.entry((*user, digits(phone))).or_insert(attempt.sent);
                        *first = attempt.sent.min(*first);
                    }
                }
                Some(ChatSubject::Account { phone, user, .. }) if attempt.class == class::SIGN_UP => {
                    let phone = digits(phone);
                    if attempt.outcome != Outcome::Shed {
                        index.sign_ups_sent.insert(phone.clone());
                    }
                    if let Some(user) = user {
                        index.phones.insert(*user, phone.clone());
                        index.accounts.entry(phone).or_default().insert(*user);
                    }
                }
                _ => {}
            }
        }
        index
    }

    fn imported(&self, user: u64, phone: &str, by: Nanos) -> bool {
        let sent = self.imports.get(&(user, phone.to_owned()));
        sent.is_some_and(|sent| *sent <= by)
    }

    fn provenance(&self, user: u64, at: Nanos, contact: &Contact) -> Provenance {
        let phone = digits(&contact.phone);
        if !contact.imported && !contact.matched {
            return Provenance::Missing("which has no source".to_owned());
        }
        if contact.imported && !self.imported(user, &phone, at) {
            return Provenance::Missing("which the user had never imported".to_owned());
        }
        if contact.user != 0 {
            let accounts = self.accounts.get(&phone);
            if accounts.is_some_and(|accounts| !accounts.contains(&contact.user)) {
                return Provenance::Missing(format!("as account {}, which belongs to another number", contact.user));
            }
            if !self.sign_ups_sent.contains(&phone) {
                return Provenance::Missing(format!(
                    "as account {}, but that number was never signed up",
                    contact.user
                ));
            }
        }
        if contact.matched {
            let Some(own) = self.phones.get(&user) else {
                return Provenance::Unknown(format!(
                    "the phone number of user {user} is unknown, so its importers cannot be determined"
                ));
            };
            if !self.imported(contact.user, own, at) {
                return Provenance::Missing(format!(
                    "as a reverse match, but account {} had never imported {own}",
                    contact.user
                ));
            }
        }
        Provenance::Found
    }
}
