//! The fake service's address books, and tests of the `sign_up` and `contacts` loads.

use std::collections::BTreeSet;

use firedrill_check as check;
use firedrill_core::history::History;

use super::*;
use crate::history::{Answer, ChatSubject, Contact, QueryResult};
use crate::workload::{
    client::{Caller, ContactsClient, ImportResult},
    spec::{ActivitySpec, ContactsSpec, SignUpSpec},
};

#[async_trait]
impl ContactsClient for Client {
    async fn import_contacts(
        &self,
        caller: Caller,
        phones: &[String],
        _timeout: Duration,
    ) -> AttemptResult<ImportResult> {
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        let mut state = lock(&self.service.state);
        let book = state.books.entry(caller.user).or_default();
        let added = phones.iter().filter(|phone| book.insert((*phone).clone())).count() as u64;
        AttemptResult::ok(ImportResult { added }, None)
    }

    async fn contacts(&self, caller: Caller, _timeout: Duration) -> AttemptResult<Vec<Contact>> {
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        let state = lock(&self.service.state);
        let number_of = |user: u64| {
            state
                .users
                .iter()
                .find(|(_, known)| **known == user)
                .map(|(phone, _)| phone)
        };
        let own = number_of(caller.user);
        let knows = |user: u64, phone: &String| state.books.get(&user).is_some_and(|book| book.contains(phone));
        let imported = state.books.get(&caller.user).into_iter().flatten().cloned();
        let matched = state
            .books
            .keys()
            .filter(|other| own.is_some_and(|own| knows(**other, own)));
        let matched = matched.filter_map(|other| number_of(*other).cloned());
        let mut phones: BTreeSet<String> = imported.chain(matched).collect();
        if self.service.behaviour.phantom_contacts {
            phones.extend(state.users.keys().take(1).cloned());
        }
        let contacts = phones.into_iter().map(|phone| {
            let user = state.users.get(&phone).copied().unwrap_or(0);
            Contact {
                user,
                imported: self.service.behaviour.phantom_contacts || knows(caller.user, &phone),
                matched: own.is_some_and(|own| knows(user, own)),
                phone,
            }
        });
        AttemptResult::ok(contacts.collect(), None)
    }
}

pub(super) fn sign_up_load() -> LoadSpec {
    LoadSpec {
        class: class::SIGN_UP,
        users: 0,
        devices: 1,
        probe: None,
        settings: ActivitySpec::SignUp(SignUpSpec {
            again_percent: 30,
            at_once_percent: 30,
            spillover: None,
        })
        .to_settings(),
        ..load()
    }
}

fn contacts_load() -> LoadSpec {
    LoadSpec {
        class: class::CONTACTS,
        probe: None,
        settings: ActivitySpec::Contacts(ContactsSpec {
            book: 8,
            import_percent: 40,
        })
        .to_settings(),
        ..load()
    }
}

/// Runs check `name` on the recorded history.
pub(super) fn run_check(recorder: &Recorder, name: &str) -> check::Finding {
    let history = History::new(recorder.recorded().header, recorder.recorded().events);
    let checker = check::checker_named(name).expect("the check exists");
    check::evaluate(&history, &[checker]).remove(0)
}

#[tokio::test(start_paused = true)]
async fn new_repeated_and_concurrent_sign_ups_are_verified() {
    let recorder = drained_run(Behaviour::default(), sign_up_load()).await;
    let mut tries: BTreeMap<String, Vec<Operation>> = BTreeMap::new();
    for operation in ops(&recorder, class::SIGN_UP) {
        if let Some(ChatSubject::Account { phone, .. }) = operation.subject.get() {
            tries.entry(phone.clone()).or_default().push(operation);
        }
    }
    assert!(tries.len() > 50, "{} numbers", tries.len());
    let loaded = |op: &&Operation| op.session != 0;
    assert!(
        tries.values().any(|ops| ops.iter().filter(loaded).count() > 2),
        "no number was signed up again"
    );
    let at_once = tries.values().filter(|ops| {
        let mut scheduled: Vec<Nanos> = ops.iter().filter(loaded).map(|op| op.intended).collect();
        scheduled.sort_unstable();
        scheduled.windows(2).any(|two| two[0] == two[1])
    });
    assert!(at_once.count() > 5, "too few concurrent sign-ups");
    for (phone, ops) in &tries {
        assert!(
            ops.iter().any(|op| op.session == 0),
            "{phone} was not verified after the load"
        );
    }
    let found = run_check(&recorder, "account");
    assert_eq!(found.verdict, check::Verdict::Pass, "{found:?}");
    assert!(found.assertions > 100);
}

#[tokio::test(start_paused = true)]
async fn every_contact_traces_to_an_import() {
    let recorder = drained_run(Behaviour::default(), contacts_load()).await;
    let imports = ops(&recorder, class::CONTACTS).into_iter().filter(
        |op| matches!(op.subject.get(), Some(ChatSubject::Import { added: Some(added), phones, .. }) if *added > 0 && phones.len() > 1),
    );
    assert!(imports.count() > 20);
    let listings =
        recorder
            .recorded()
            .events
            .into_iter()
            .filter_map(|event| match event.get::<QueryResult>().cloned() {
                Some(QueryResult {
                    began,
                    answer: Answer::Contacts { contacts },
                    user,
                    ..
                }) => Some((began, user, contacts)),
                _ => None,
            });
    let listings: Vec<_> = listings.collect();
    assert!(
        listings
            .iter()
            .any(|(_, _, contacts)| contacts.iter().any(|it| it.matched && !it.imported))
    );
    assert!(
        listings
            .iter()
            .any(|(_, _, contacts)| contacts.iter().any(|it| it.imported && it.user == 0))
    );
    let last = listings
        .iter()
        .map(|(began, ..)| *began)
        .max()
        .expect("contacts were listed");
    let at_the_end: BTreeSet<u64> = listings
        .iter()
        .filter(|(began, ..)| last.since(*began) < Duration::from_secs(2))
        .map(|(_, user, _)| *user)
        .collect();
    assert_eq!(at_the_end.len(), 20, "every user lists contacts after the load");
    let found = run_check(&recorder, "phantom-contact");
    assert_eq!(found.verdict, check::Verdict::Pass, "{found:?}");
    assert!(found.assertions > 100);
}

#[tokio::test(start_paused = true)]
async fn detects_phantom_contact() {
    let behaviour = Behaviour::with(|it| it.phantom_contacts = true);
    let (mut workload, recorder, service) = setup(behaviour, contacts_load());
    run(&mut workload, &service).await;
    let found = run_check(&recorder, "phantom-contact");
    assert_eq!(found.verdict, check::Verdict::Fail, "{found:?}");
    assert!(
        found
            .counterexample
            .is_some_and(|counterexample| counterexample.contains("never imported"))
    );
}
