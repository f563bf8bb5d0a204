//! Tests of contact matching and of the origin recorded for each contact.

use std::assert_matches;

use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, ContactProbe, ImportContactsCommand, ImportContactsResponse, OutboxItem,
    command::Command as Kind,
};

use super::support::Shard;
use crate::chat::{
    Refused, Reply, Settings, ids,
    validate::{CONTACTS_MAX, IMPORT_MAX, INTERESTED_MAX},
};

const ANN: &str = "4930111";
const BOB: &str = "4930222";
const CARL: &str = "4930333";
const LATE: &str = "4930444";

fn import(of: (u64, u64), phones: &[&str]) -> Kind {
    Kind::ImportContacts(ImportContactsCommand {
        user: of.0,
        device: 1,
        session: of.1,
        phones: phones.iter().map(|&phone| phone.to_owned()).collect(),
    })
}

/// Returns a contact list as (number, account, imported, matched).
fn list(shard: &Shard, of: (u64, u64)) -> Vec<(String, u64, bool, bool)> {
    let found = shard.machine.contacts(of.0, 1, of.1, "").unwrap().unwrap();
    found
        .into_iter()
        .map(|it| (it.phone, it.user, it.imported, it.matched))
        .collect()
}

fn person(shard: &mut Shard, phone: &str) -> (u64, u64) {
    let user = shard.user(phone);
    (user, shard.session(user, 1, 1))
}

#[test]
fn contact_appears_for_importer_and_imported() {
    let mut shard = Shard::alone();
    let (ann, bob, carl) = (
        person(&mut shard, ANN),
        person(&mut shard, BOB),
        person(&mut shard, CARL),
    );
    let imported = shard.run(import(ann, &["+49 30 222", LATE, ANN]));
    assert_eq!(
        imported,
        Reply::Imported(ImportContactsResponse { added: 2, total: 2 }),
        "a user's own number is skipped"
    );
    assert_eq!(
        shard.run(import(ann, &[BOB])),
        Reply::Imported(ImportContactsResponse { added: 0, total: 2 })
    );
    assert_eq!(list(&shard, ann)[0], (BOB.into(), 0, true, false), "not looked up yet");
    shard.pump();
    shard.pump();
    let all = [(BOB.into(), bob.0, true, false), (LATE.into(), 0, true, false)];
    assert_eq!(list(&shard, ann), all);
    assert_eq!(list(&shard, bob), [(ANN.into(), ann.0, false, true)]);
    assert_eq!(list(&shard, carl), []);

    let late = person(&mut shard, LATE);
    assert_eq!(list(&shard, late), [(ANN.into(), ann.0, false, true)]);
    shard.pump();
    assert_eq!(list(&shard, ann)[1], (LATE.into(), late.0, true, false));
    shard.run(import(bob, &[ANN]));
    shard.pump();
    shard.pump();
    assert_eq!(
        list(&shard, bob),
        [(ANN.into(), ann.0, true, true)],
        "the contact is both imported and matched"
    );
    let notices = shard.machine.entries(ann.0, 1, 0, 100).unwrap().len();
    assert_eq!(notices, 3, "two matches of her imports, and one user who imported her");
}

#[test]
fn imports_are_bounded_and_need_a_session() {
    let mut shard = Shard::alone();
    let ann = person(&mut shard, ANN);
    let many: Vec<String> = (0..=IMPORT_MAX).map(|n| format!("88{n:05}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert_matches!(shard.refused(import(ann, &many)), Refused::TooMany { .. });
    for part in 0..10 {
        let phones: Vec<String> = (0..IMPORT_MAX).map(|n| format!("9{part}{n:05}")).collect();
        let phones: Vec<&str> = phones.iter().map(String::as_str).collect();
        assert_matches!(
            shard.run(import(ann, &phones)),
            Reply::Imported(ImportContactsResponse { added: 500, .. })
        );
    }
    let full = shard.run(import(ann, &[BOB]));
    assert_matches!(full, Reply::Refused(Refused::Full { max: 5000, .. }));
    assert_eq!(shard.refused(import(ann, &["nonsense"])), Refused::PhoneInvalid);
    let ended = shard.run(import((ann.0, ann.1 + 1), &[BOB]));
    assert_eq!(ended, Reply::Refused(Refused::SessionEnded { session: ann.1 + 1 }));
}

/// Builds an outbox batch from another shard in which `many` importers, numbered from `from`, each look up `phone`.
fn probes(from: u64, many: u64, phone: &str) -> Kind {
    let probe = |n: u64| OutboxItem {
        outbox_sequence: n,
        probe: Some(ContactProbe {
            importer: ids::user_id(ids::phone_bucket(&importer(n)), n),
            importer_phone: importer(n),
            phones: vec![phone.to_owned()],
        }),
        ..OutboxItem::default()
    };
    Kind::AcceptOutbox(AcceptOutboxCommand {
        from_shard: 1,
        items: (from..from + many).map(probe).collect(),
    })
}

fn importer(n: u64) -> String {
    format!("8800{n:05}")
}

/// Returns shard 0 of 2 at protocol version 2, and phone numbers that it owns.
fn v2_shard(settings: Settings) -> (Shard, impl Iterator<Item = String>) {
    let mut shard = Shard::with(0, 2, settings);
    shard.upgrade(2);
    let numbers = (0..).map(|n| format!("49{n:07}"));
    (shard, numbers.filter(|phone| ids::phone_shard(phone, 2) == Ok(0)))
}

#[test]
fn importer_over_limit_finds_account_on_reimport() {
    let (mut shard, mut numbers) = v2_shard(Settings::default());
    let (ann, late) = (numbers.next().unwrap(), numbers.next().unwrap());
    let ann = person(&mut shard, &ann);
    shard.run(probes(1, INTERESTED_MAX, &late));
    shard.run(import(ann, &[&late]));
    shard.pump();
    let found = person(&mut shard, &late);
    shard.pump();
    let unknown = [(late.clone(), 0, true, false)];
    assert_eq!(
        list(&shard, ann),
        unknown,
        "earlier importers reached the notification limit"
    );
    assert_eq!(
        shard.run(import(ann, &[&late])),
        Reply::Imported(ImportContactsResponse { added: 0, total: 1 })
    );
    shard.pump();
    shard.pump();
    assert_eq!(list(&shard, ann), [(late.clone(), found.0, true, false)]);
    let backlog = shard.machine.counts().outbox_backlog;
    shard.run(import(ann, &[&late]));
    assert_eq!(
        shard.machine.counts().outbox_backlog,
        backlog,
        "a matched number is not looked up again"
    );
}

#[test]
fn importers_cannot_fill_log_or_address_book() {
    let (mut shard, mut numbers) = v2_shard(Settings {
        stream_max: 4,
        ..Settings::default()
    });
    let phone = numbers.next().unwrap();
    let bob = person(&mut shard, &phone);
    shard.run(probes(1, 10, &phone));
    assert_eq!(list(&shard, bob).len(), 10, "all importers are in the address book");
    let notices = shard.machine.entries(bob.0, 1, 0, 100).unwrap().len();
    assert_eq!(notices, 4, "notifications are limited by the log's capacity");
    shard.run(probes(11, 3000, &phone));
    shard.run(probes(3011, CONTACTS_MAX - 3010, &phone));
    let contacts_after = |shard: &Shard, n: u64| {
        let found = shard.machine.contacts(bob.0, 1, bob.1, &importer(n)).unwrap().unwrap();
        found.len()
    };
    assert_eq!(
        contacts_after(&shard, CONTACTS_MAX - 1),
        1,
        "the last importer within the limit"
    );
    shard.run(probes(CONTACTS_MAX + 1, 5, &phone));
    assert_eq!(contacts_after(&shard, CONTACTS_MAX), 0);
    // His own imports have a separate limit, and importing a matched contact frees its place.
    let own = [importer(7), "7700001".to_owned()];
    let own: Vec<&str> = own.iter().map(String::as_str).collect();
    assert_eq!(
        shard.run(import(bob, &own)),
        Reply::Imported(ImportContactsResponse { added: 2, total: 2 })
    );
    shard.run(probes(CONTACTS_MAX + 6, 2, &phone));
    assert_eq!(contacts_after(&shard, CONTACTS_MAX), 1);
}
