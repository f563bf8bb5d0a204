//! Reads the messages that a system has stored for each inbox.

use std::{sync::Arc, time::Duration};

use firedrill_core::history::{ReadBack, ReadItem};

use super::{
    POLL_INTERVAL, Shared,
    markers::{self, Path},
};
use crate::{ReadBackSummary, read_back};

const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a delivered marker may take to appear in a read.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);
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

/// Reads and records every inbox that a load writes to.
pub(super) async fn read_all(shared: Arc<Shared>) -> ReadBackSummary {
    let read_inbox = |inbox: usize| {
        let shared = Arc::clone(&shared);
        async move {
            let began = shared.engine.clock.now();
            let found = read(&shared, inbox).await;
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
    read_back::read_logs(&shared.engine.recorder, reads).await
}
