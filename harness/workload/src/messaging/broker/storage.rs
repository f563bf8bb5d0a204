//! Reads the messages that a system has stored for each inbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{BrokenPath, PathKind, ReadBack, ReadItem},
    plan::Order,
};

use super::{POLL_INTERVAL, Shared, integrity::Marker, markers};
use crate::{
    ReadBackSummary,
    read_back::{self, Log, ReplicaReader},
};

const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a final marker may take to appear in a read.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

fn is_marker(found: &ReadItem) -> bool {
    found.item >= Some(markers::FIRST)
}

async fn read(shared: &Shared, inbox: usize) -> Result<Vec<ReadItem>, String> {
    let address = &shared.population.inboxes[inbox].address;
    let timed_out = format!("no result within {READ_TIMEOUT:?}");
    let read = || shared.sessions.read(address);
    read_back::retry(shared.engine.clock, READ_TIMEOUT, timed_out, read).await
}

/// Reads an inbox, and waits for the `expected` markers to appear in it. Removes those from `expected` that do.
async fn read_with_markers(
    shared: &Shared,
    inbox: usize,
    expected: &mut Vec<Marker>,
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

/// Returns whether the markers that both lists have are first stored in the same order.
fn have_same_marker_order(a: &[ReadItem], b: &[ReadItem]) -> bool {
    let ids = |list: &[ReadItem]| Vec::from_iter(list.iter().filter(|it| is_marker(it)).map(|it| it.item));
    let common = |own: &[ReadItem], other: &[ReadItem]| {
        let mut unseen = BTreeSet::from_iter(ids(other));
        Vec::from_iter(ids(own).into_iter().filter(|id| unseen.remove(id)))
    };
    common(a, b) == common(b, a)
}

/// What the reads showed about the final markers.
#[derive(Default)]
struct MarkerResults {
    stored: usize,
    /// The acknowledged markers whose inbox has not been read.
    unread: usize,
    /// The markers that are missing or break the guarantee, and how.
    broken: Vec<(Marker, &'static str)>,
}

fn record_markers(shared: &Shared, results: &MarkerResults) {
    let broken = results.broken.iter().map(|(it, error)| {
        let (user, device) = shared.population.identity(it.sender);
        BrokenPath {
            inbox: shared.population.inboxes[it.inbox].log.clone(),
            user,
            device,
            from: shared.node_name(it.node).map(str::to_owned),
            to: None,
            error: (*error).to_owned(),
            is_refused: false,
        }
    });
    shared.record_paths(PathKind::IntoStorage, results.stored, results.unread, broken);
}

/// Reads and records every inbox that a load writes to. Unless the system may lose messages, the final markers must be there
/// too. They show a node that no longer stores anything, although its users have left it.
pub(super) async fn read_all(shared: Arc<Shared>) -> ReadBackSummary {
    let mut expected = BTreeMap::<usize, Vec<Marker>>::new();
    let acknowledged = Vec::from_iter(lock(&shared.markers.integrity).acknowledged());
    let ids = Arc::new(BTreeSet::from_iter(acknowledged.iter().map(|it| it.id)));
    for marker in acknowledged {
        if !shared.sessions.guarantee().allows_loss && !shared.population.inboxes[marker.inbox].senders.is_empty() {
            expected.entry(marker.inbox).or_default().push(marker);
        }
    }
    let results = Arc::new(Mutex::new(MarkerResults {
        unread: expected.values().map(Vec::len).sum(),
        ..MarkerResults::default()
    }));
    let replicas = ReplicaReader::new(&shared.engine, &shared.client);
    let deadline = shared.engine.clock.now().plus(STORE_TIMEOUT);
    let mut read_inbox = |inbox: usize| {
        let (shared, results, replicas) = (Arc::clone(&shared), Arc::clone(&results), Arc::clone(&replicas));
        let (mut expected, ids) = (expected.remove(&inbox).unwrap_or_default(), Arc::clone(&ids));
        async move {
            let (began, count) = (shared.engine.clock.now(), expected.len());
            let found = read_with_markers(&shared, inbox, &mut expected, deadline).await;
            let guarantee = shared.sessions.guarantee();
            let defect = |items: &[ReadItem]| lock(&shared.markers.integrity).stored_defect(guarantee, inbox, items);
            if let Ok(items) = &found {
                let mut results = lock(&results);
                results.unread -= count;
                results.stored += count - expected.len();
                let missing = expected.into_iter().map(|it| (it, "acknowledged but not stored"));
                results.broken.extend(missing.chain(defect(items)));
            }
            let complete = found.is_ok();
            let (markers, items): (Vec<_>, _) = found.into_iter().flatten().partition(is_marker);
            let mut result = ReadBack {
                began,
                ended: shared.engine.clock.now(),
                system: shared.engine.system.clone(),
                log: shared.population.inboxes[inbox].log.clone(),
                complete,
                after: None,
                items,
                changes: Vec::new(),
            };
            let log = Log {
                address: &shared.population.inboxes[inbox].address,
                timeout: READ_TIMEOUT,
                is_load: &|it| !is_marker(it),
                markers: markers
                    .iter()
                    .filter_map(|it| it.item)
                    .filter(|id| ids.contains(id))
                    .collect(),
                marker_defect: &|copy| {
                    let is_reordered = guarantee.order == Order::Total && !have_same_marker_order(&markers, copy);
                    let reordered = is_reordered.then_some("stored in another order than in the final read");
                    defect(copy).map(|(_, error)| error).or(reordered).map(str::to_owned)
                },
            };
            replicas.compare(&mut result, || read(&shared, inbox), &log).await;
            result
        }
    };
    let reads = Vec::from_iter(shared.population.used_inboxes().map(|(index, _)| read_inbox(index)));
    let summary = read_back::read_logs(&shared.engine.recorder, reads).await;
    record_markers(&shared, &lock(&results));
    if summary.complete > 0 && summary.items == 0 {
        let text = "the driver's `read` found every inbox empty; if it cannot read inboxes, set `reads_only_logs`";
        shared.engine.warn(text.to_owned());
    }
    summary
}
