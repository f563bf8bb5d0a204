//! Tests of the `sign_up` and `contacts` loads.

use super::*;

pub(super) fn sign_up_load() -> LoadSpec {
    LoadSpec {
        class: class::SIGN_UP,
        users: 0,
        devices: 1,
        probe: None,
        settings: settings(json!({"again_percent": 30, "at_once_percent": 30})),
        ..load()
    }
}

fn contacts_load() -> LoadSpec {
    LoadSpec {
        class: class::CONTACTS,
        probe: None,
        settings: settings(json!({"users": 20, "book": 8})),
        ..load()
    }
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
        scheduled.array_windows().any(|[a, b]| a == b)
    });
    assert!(at_once.count() > 5, "too few concurrent sign-ups");
    for (phone, ops) in &tries {
        assert!(
            ops.iter().any(|op| op.session == 0),
            "{phone} was not verified after the load"
        );
    }
    assert_passes(&recorder, &["account"]);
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
    assert_passes(&recorder, &["phantom-contact"]);
}
