//! Tests of the `group` load.

use super::*;
use crate::history::{ChangeKind, Notice, memberships};

fn group_load() -> LoadSpec {
    LoadSpec {
        class: class::GROUP,
        probe: None,
        settings: settings(json!({"users": 20, "groups": 2, "members": 10, "changes_percent": 50})),
        ..load()
    }
}

fn subjects(recorder: &Recorder) -> Vec<Operation> {
    let classes = [class::GROUP, Class::Send];
    classes.into_iter().flat_map(|class| ops(recorder, class)).collect()
}

#[tokio::test(start_paused = true)]
async fn group_load_covers_all_changes_and_reaches_members() {
    let (mut workload, recorder, service) = setup(Behaviour::default(), [group_load()]).await;
    assert!(run(&mut workload, &service).await, "it drains");
    assert_eq!(workload.pending(), 0);
    let operations = subjects(&recorder);
    let done = |wanted: ChangeKind| {
        let done = operations.iter().filter(|op| {
            op.outcome == Outcome::Ok
                && matches!(op.subject.get(), Some(ChatSubject::Change { change, .. }) if *change == wanted)
        });
        done.count()
    };
    for kind in [
        ChangeKind::Create,
        ChangeKind::Add,
        ChangeKind::Join,
        ChangeKind::Leave,
        ChangeKind::Remove,
    ] {
        assert!(done(kind) > 1, "{kind:?} happened {} times", done(kind));
    }
    let refused = |error: &str| {
        operations
            .iter()
            .filter(|op| op.error.as_deref() == Some(error))
            .count()
    };
    assert!(refused("GROUP_FULL") > 0, "no join hit a full group");
    assert!(refused("NOT_MEMBER") > 0, "no non-member tried to post");
    let events = recorder.recorded().events;
    let history_reads = events.iter().filter(
        |event| matches!(event.get(), Some(QueryResult { answer: Answer::Log { items, .. }, .. }) if !items.is_empty()),
    );
    assert!(history_reads.count() > 5);
    let notifications = events.iter().filter(|event| {
        matches!(
            event,
            Event::Notification(it) if matches!(it.notice.get(), Some(Notice::Change { .. }))
        )
    });
    assert!(notifications.count() > 50, "every member is notified of every change");

    let history = assert_passes(&recorder, &[]);
    let system = &history.systems["main"];
    assert!(memberships(system).len() > 2, "users created additional groups");
    let writes = firedrill_analysis::checks::testing::writes(system);
    let posted: Vec<_> = writes
        .clone()
        .filter(|item| item.group && item.acked.is_some())
        .collect();
    assert!(posted.len() > 100);
    assert!(
        posted.iter().all(|item| item.recipients.contains(&item.author)),
        "its author is a member"
    );
    let required = writes
        .flat_map(|item| system.deliveries_of(item))
        .filter(|it| it.is_due());
    assert!(required.clone().count() > 1000);
    assert!(
        required.clone().all(|it| it.delivered.is_some()),
        "every message was delivered"
    );
}

#[tokio::test(start_paused = true)]
async fn lost_group_delivery_stays_pending() {
    let behaviour = Behaviour::with(|it| it.bug = Some(InjectedBug::DropDelivery));
    let (mut workload, _, service) = setup(behaviour, [group_load()]).await;
    assert!(!run(&mut workload, &service).await, "the drain must time out");
    assert!(workload.pending() > 0);
}
