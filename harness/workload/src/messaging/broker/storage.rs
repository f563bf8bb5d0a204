//! Reads the messages that a system has stored for each inbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{BrokenPath, Event, PathKind, PathsChecked, ReadBack, ReadItem},
};

use super::{
    POLL_INTERVAL, Shared,
    markers::{self, Acknowledged, Path},
    paths::BROKEN_LISTED_MAX,
};
use crate::{ReadBackSummary, read_back};

const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a delivered marker may take to appear in a read.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);
/// The same at the end of the run, where a missing marker is a violation.
const FINAL_STORE_TIMEOUT: Duration = Duration::from_secs(15);
/// A queue removes a message once it is acknowledged. The read waits this long, so that it does not find the marker first.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(200);

fn is_marker(found: &ReadItem) -> bool {
    found.item >= Some(markers::FIRST)
}

async fn read(shared: &Shared, inbox: usize) -> Result<Vec<ReadItem>, String> {
    let address = &shared.population.inboxes[inbox].address;
    let timed_out = format!("no result within {READ_TIMEOUT:?}");
    let read = || shared.sessions.read(address);
    read_back::retry(shared.engine.clock, READ_TIMEOUT, timed_out, read).await
}

/// Returns whether the client's reads cover inboxes. They do not if a delivered marker is missing from them, as with a
/// client that reads only the keys of a `put` load. Every message would otherwise count as lost.
pub(super) async fn covers_inboxes(shared: Arc<Shared>) -> bool {
    let (clock, inbox) = (shared.engine.clock, &shared.population.inboxes[0]);
    let path = Path::new(inbox.senders[0], [inbox.subscribers[0]].into());
    let undelivered = markers::test_all(&shared, vec![path], markers::Limits::patience(markers::PATIENCE)).await;
    if !undelivered.is_empty() {
        return true;
    }
    clock.sleep(ACKNOWLEDGEMENT_DELAY).await;
    let deadline = clock.now().plus(STORE_TIMEOUT);
    // A read that fails says nothing, and the final read reports it.
    while read(&shared, 0).await.is_ok_and(|found| !found.iter().any(is_marker)) {
        if clock.now() >= deadline {
            let text = format!(
                "the driver's `read` does not return the messages of the inbox {}, so only delivery is checked",
                inbox.address
            );
            shared.warn(text);
            return false;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    true
}

/// Reads an inbox, and waits for the `expected` markers to appear in it. Removes those from `expected` that do.
async fn read_with_markers(
    shared: &Shared,
    inbox: usize,
    expected: &mut Vec<Acknowledged>,
    deadline: Nanos,
) -> Result<Vec<ReadItem>, String> {
    loop {
        let found = read(shared, inbox).await?;
        let markers = BTreeSet::from_iter(found.iter().filter(|it| is_marker(it)).filter_map(|it| it.item));
        expected.retain(|it| !markers.contains(&it.id));
        if expected.is_empty() || shared.engine.clock.now() >= deadline {
            return Ok(found);
        }
        shared.engine.clock.sleep(4 * POLL_INTERVAL).await;
    }
}

/// Records the acknowledged markers that are `missing` from the reads, out of `count`.
fn record_markers(shared: &Shared, count: usize, missing: &[Acknowledged]) {
    let broken = missing.iter().take(BROKEN_LISTED_MAX).map(|it| {
        let (user, device) = shared.population.identity(it.sender);
        BrokenPath {
            inbox: shared.population.inboxes[it.inbox].log.clone(),
            user,
            device,
            from: shared.node_name(it.node).map(str::to_owned),
            to: None,
            error: "acknowledged but not stored".to_owned(),
        }
    });
    shared.engine.recorder.record(Event::custom(PathsChecked {
        system: shared.engine.system.clone(),
        at: shared.engine.clock.now(),
        kind: PathKind::IntoStorage,
        working: (count - missing.len()) as u64,
        undecided: 0,
        broken: broken.collect(),
    }));
}

/// Reads and records every inbox that a load writes to. Unless the system may lose messages, the final markers must be there
/// too. They show a node that no longer stores anything, although its users have left it.
pub(super) async fn read_all(shared: Arc<Shared>) -> ReadBackSummary {
    let mut expected = BTreeMap::<usize, Vec<Acknowledged>>::new();
    for marker in std::mem::take(&mut *lock(&shared.markers.acknowledged)) {
        if !shared.sessions.allows_loss() && !shared.population.inboxes[marker.inbox].senders.is_empty() {
            expected.entry(marker.inbox).or_default().push(marker);
        }
    }
    let (count, missing) = (expected.values().map(Vec::len).sum(), Arc::new(Mutex::new(Vec::new())));
    let deadline = shared.engine.clock.now().plus(FINAL_STORE_TIMEOUT);
    let mut read_inbox = |inbox: usize| {
        let (shared, missing) = (Arc::clone(&shared), Arc::clone(&missing));
        let mut expected = expected.remove(&inbox).unwrap_or_default();
        async move {
            let began = shared.engine.clock.now();
            let found = read_with_markers(&shared, inbox, &mut expected, deadline).await;
            lock(&missing).extend(expected.into_iter().filter(|_| found.is_ok()));
            ReadBack {
                began,
                ended: shared.engine.clock.now(),
                system: shared.engine.system.clone(),
                log: shared.population.inboxes[inbox].log.clone(),
                complete: found.is_ok(),
                after: None,
                items: found.into_iter().flatten().filter(|it| !is_marker(it)).collect(),
                changes: Vec::new(),
            }
        }
    };
    let reads = Vec::from_iter(shared.population.used_inboxes().map(|(index, _)| read_inbox(index)));
    let summary = read_back::read_logs(&shared.engine.recorder, reads).await;
    record_markers(&shared, count, &lock(&missing));
    summary
}
