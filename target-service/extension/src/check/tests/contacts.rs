//! Tests `phantom-contact` on a run in which users import address books.

use firedrill_core::history::{Operation, Outcome, Subject};

use super::{
    chat_fixture::{ChatFixture, header},
    *,
};
use crate::{
    check::phantom_contact::PhantomContact,
    history::{Answer, ChatSubject, Contact, Notice, QueryResult},
    workload::class,
};

/// The checks that this file violates.
pub(super) const COVERED: [&str; 1] = ["phantom-contact"];

fn phone(user: u64) -> String {
    format!("+99900{user}")
}

fn contact(user: u64, imported: bool, matched: bool) -> Contact {
    Contact {
        // Formatted as the service returns it.
        phone: format!("99900{user}"),
        user,
        imported,
        matched,
    }
}

fn import(chat: &mut ChatFixture, user: u64, of: u64) -> Operation {
    let subject = Subject::custom(ChatSubject::Import {
        user,
        phones: vec![phone(of)],
        added: Some(1),
    });
    chat.operation(class::CONTACTS, user, subject)
}

fn list_contacts(chat: &mut ChatFixture, user: u64, contacts: Vec<Contact>) {
    let began = chat.tick();
    chat.record_query(user, began, Answer::Contacts { contacts });
}

/// User 1 imports user 2 and the unregistered number 3. User 2 is notified of the match.
fn valid_events() -> Vec<Event> {
    let mut chat = ChatFixture::of(4);
    for user in [1, 2, 4] {
        let subject = Subject::custom(ChatSubject::Account {
            phone: phone(user),
            user: Some(user),
            created: Some(true),
        });
        let signed_up = chat.operation(class::SIGN_UP, user, subject);
        chat.events.push(Event::Op(signed_up));
    }
    for of in [2, 3] {
        let imported = import(&mut chat, 1, of);
        chat.events.push(Event::Op(imported));
    }
    let found = Notice::Contact {
        contact: contact(1, false, true),
    };
    chat.notice(&BTreeSet::from([2]), &found);
    let unregistered = Contact {
        user: 0,
        ..contact(3, true, false)
    };
    list_contacts(&mut chat, 1, vec![contact(2, true, false), unregistered]);
    list_contacts(&mut chat, 2, vec![contact(1, false, true)]);
    chat.finish()
}

fn run_check(events: Vec<Event>) -> Finding {
    evaluate(header(), events, &[&PhantomContact]).remove(0)
}

/// Checks the valid history after applying `mutate`.
fn check_mutated(mutate: impl FnOnce(&mut Vec<Event>)) -> Finding {
    let mut events = valid_events();
    mutate(&mut events);
    run_check(events)
}

fn contacts_of(events: &mut [Event], user: u64) -> &mut Vec<Contact> {
    let told = events.iter_mut().find_map(|event| match event.get_mut() {
        Some(QueryResult {
            user: whose,
            answer: Answer::Contacts { contacts },
            ..
        }) if *whose == user => Some(contacts),
        _ => None,
    });
    told.expect("the user listed its contacts")
}

fn imports(event: &mut Event) -> Option<&mut Operation> {
    match event {
        Event::Op(op) if matches!(op.subject.get(), Some(ChatSubject::Import { .. })) => Some(op),
        _ => None,
    }
}

#[test]
fn imported_contacts_pass() {
    let found = run_check(valid_events());
    assert_eq!((found.verdict, found.assertions), (Verdict::Pass, 5), "{found:?}");
}

#[test]
fn unknown_import_counts_but_failed_import_does_not() {
    let with = |outcome| {
        check_mutated(|events| {
            for op in events.iter_mut().filter_map(imports) {
                op.outcome = outcome;
            }
        })
    };
    assert_eq!(with(Outcome::Unknown).verdict, Verdict::Pass);
    assert_eq!(with(Outcome::Failed).verdict, Verdict::Fail);
}

#[test]
fn detects_each_kind_of_phantom_contact() {
    let cases: [Mutation; 6] = [
        ("never imported", |events| {
            contacts_of(events, 2).push(contact(4, true, false));
        }),
        ("has no source", |events| {
            contacts_of(events, 2).push(contact(4, false, false));
        }),
        ("as a reverse match", |events| {
            contacts_of(events, 2).push(contact(4, false, true));
        }),
        ("belongs to another number", |events| {
            contacts_of(events, 1)[0].user = 4;
        }),
        ("that number was never signed up", |events| {
            contacts_of(events, 1)[1].user = 9;
        }),
        ("never imported", |events| {
            // Listed before it was imported.
            for event in events.iter_mut() {
                if let Some(told) = event.get_mut::<QueryResult>() {
                    told.ended = Nanos::from_millis(160);
                }
            }
        }),
    ];
    for (expected, mutate) in cases {
        let found = check_mutated(mutate);
        assert_eq!(found.verdict, Verdict::Fail, "{expected}: {found:?}");
        let counterexample = found.counterexample.unwrap_or_default();
        assert!(counterexample.contains(expected), "{counterexample}");
    }
}

#[test]
fn unknown_own_number_is_inconclusive() {
    let found = check_mutated(|events| {
        events.retain(
            |event| !matches!(event, Event::Op(op) if matches!(op.subject.get(), Some(ChatSubject::Account { user: Some(2), .. }))),
        );
        // Without the sign-up of user 2, that contact cannot be verified either.
        contacts_of(events, 1).remove(0);
    });
    assert_eq!(found.verdict, Verdict::Unknown, "{found:?}");
}
