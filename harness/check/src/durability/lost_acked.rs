//! Checks that acknowledged writes are in the final read and are delivered to every recipient device (Jepsen's "lost
//! write"; Kleppmann, Designing Data-Intensive Applications, chapters 5 and 9). An unacknowledged write that was
//! observed, in a read or on a device, counts as acknowledged.
//!
//! A message that is merely undelivered at the end of the run is covered by `unseen`. It is lost if the device received
//! a later message of the same log, or if every node reports an empty backlog. Otherwise the result is inconclusive.
//!
//! A counterexample says whether the loss is at the beginning, middle or end of the log, and whether it affects all
//! replicas.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::{IdSet, Nanos},
    history::{CommitStatus, History, Item, ReadBack, SystemView},
};

use crate::{
    CheckAccumulator, Checker,
    cluster::replicas::ReplicaAgreement,
    describe,
    durability::delivery_status::{DeliveryIndex, DeliveryStatus},
};

/// The check for lost writes, on which [`DataLoss`] rests.
#[derive(Debug)]
pub struct LostAcked;

impl Checker for LostAcked {
    fn name(&self) -> &'static str {
        "lost-acked"
    }

    fn description(&self) -> &'static str {
        "every acknowledged write is in the final read and is delivered to every recipient device"
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no write was acknowledged");
        if !is_consumed_only(system) {
            check_final_reads(history, system, tally);
        }
        check_deliveries(history, system, tally);
    }
}

/// Returns whether the system is a queue that cannot be read back, so that only its consumer sees the items.
fn is_consumed_only(system: &SystemView) -> bool {
    system.has_consumer() && system.reads.is_empty()
}

/// What the final read and a driver's consumer show about acknowledged writes. The true loss is between `lost` and
/// `lost + unverified`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, schemars::JsonSchema)]
pub struct DataLoss {
    /// Writes that were acknowledged.
    pub acknowledged: u64,
    /// Of those, the ones missing from a complete final read, or never delivered by a drained broker.
    pub lost: u64,
    /// Of those, the ones whose log has no complete final read, or that the consumer may yet receive.
    pub unverified: u64,
}

impl DataLoss {
    /// Counts each acknowledged write of every system once, however many devices should have received it.
    #[must_use]
    pub fn count(history: &History) -> Self {
        let mut loss = Self::default();
        for system in history.systems.values() {
            let reads = system.final_reads();
            let stored = stored_items(system);
            let consumed = consumer_statuses(history, system);
            for item in system.items.values().filter(|item| item.acked.is_some()) {
                let is_stored = match reads.get(item.log.as_str()) {
                    Some(_) => Some(stored.contains(item.item)),
                    None => is_consumed_only(system).then_some(true),
                };
                let delivery = consumed.get(&item.item).copied().unwrap_or(DeliveryStatus::Delivered);
                loss.acknowledged += 1;
                if is_stored == Some(false) || delivery.is_missing() {
                    loss.lost += 1;
                } else if is_stored.is_none() || delivery == DeliveryStatus::Unknown {
                    loss.unverified += 1;
                }
            }
        }
        loss
    }
}

/// Returns the acknowledged writes that are missing from a complete final read.
pub fn lost_writes(system: &SystemView) -> impl Iterator<Item = &Item> {
    let (reads, stored) = (system.final_reads(), stored_items(system));
    let missing = (system.items.values()).filter(move |item| item.acked.is_some() && !stored.contains(item.item));
    missing.filter(move |item| reads.contains_key(item.log.as_str()))
}

/// Returns the status of each item's delivery to a driver's consumer, if there is one.
fn consumer_statuses(history: &History, system: &SystemView) -> BTreeMap<u64, DeliveryStatus> {
    if !system.has_consumer() {
        return BTreeMap::new();
    }
    let index = DeliveryIndex::of(history, system);
    system.deliveries().map(|it| (it.item.item, index.status(it))).collect()
}

/// Returns the items that are in the final read of their own log.
fn stored_items(system: &SystemView) -> IdSet {
    let chunks = system.final_read_chunks();
    let found = chunks.flat_map(|(read, chunk)| chunk.iter().filter_map(|it| Some((read.log.as_str(), it.item?))));
    let in_own_log = found.filter(|(log, item)| system.items.get(item).is_some_and(|it| it.log == *log));
    in_own_log.map(|(_, item)| item).collect()
}

fn check_final_reads(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let (reads, stored) = (system.final_reads(), stored_items(system));
    let mut replicas: BTreeMap<&str, String> = BTreeMap::new();
    let mut unread = BTreeSet::new();
    for item in system
        .items
        .values()
        .filter(|i| i.commit_status == CommitStatus::Committed)
    {
        let Some(read) = reads.get(item.log.as_str()) else {
            unread.insert(item.log.as_str());
            continue;
        };
        // A driver has no fence, so an unacknowledged write can take effect after the read and still be consumed.
        if system.has_consumer() && item.acked.is_none() && item.known_committed_at() > read.began {
            continue;
        }
        tally.add_assertions(1);
        if !stored.contains(item.item) {
            tally.violated(item.known_committed_at(), || {
                let location = location(item, read);
                let shard = item.shard.as_str();
                let describe_replicas = || ReplicaAgreement::of(history, system, shard).report();
                let replicas = replicas.entry(shard).or_insert_with(describe_replicas);
                let read_at = describe::timestamp(read.began);
                format!(
                    "{} is not in the complete read of {} at {read_at}: lost {location}{replicas}{}",
                    describe::message(item),
                    item.log,
                    recovery_point_note(history, system, item.known_committed_at())
                )
            });
        }
    }
    if !unread.is_empty() {
        tally.inconclusive(|| {
            let first = unread.first().copied().unwrap_or_default();
            format!(
                "{} logs with acknowledged writes have no complete final read, such as {first}",
                unread.len()
            )
        });
    }
}

/// Returns a note if `at` is after the recovery point of the next restore. The note explains the loss but does not
/// excuse it.
fn recovery_point_note(history: &History, system: &SystemView, at: Nanos) -> String {
    let next = history.restores(system).into_iter().find(|(began, _)| *began > at);
    match next {
        Some((began, Some(covers))) if covers < at => format!(
            "; that was {:.3} s beyond the recovery point of the restore at {}",
            at.since(covers).as_secs_f64(),
            describe::timestamp(began)
        ),
        _ => String::new(),
    }
}

/// Describes where in the log the item is missing.
fn location(item: &Item, read: &ReadBack) -> &'static str {
    let Some(position) = item.position else {
        return "at an unknown position";
    };
    let before = read.items.iter().any(|i| i.position < position);
    let after = read.items.iter().any(|i| i.position >= position);
    match (before, after) {
        (true, true) => "from the middle",
        (false, true) => "from the beginning",
        (true, false) => "from the end",
        (false, false) => "with its entire log",
    }
}

fn check_deliveries(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let index = DeliveryIndex::of(history, system);
    let mut unknown = 0;
    let mut example = None;
    for delivery in system.deliveries().filter(|d| d.is_due()) {
        tally.add_assertions(1);
        let (item, status) = (delivery.item, index.status(delivery));
        let device = || describe::device(delivery.user, delivery.device);
        if status.is_missing() {
            tally.violated(item.known_committed_at(), || {
                let message = describe::message(item);
                format!("{message} was never delivered to {}: {}", device(), status.describe())
            });
        } else if status == DeliveryStatus::Unknown {
            unknown += 1;
            example = example.or_else(|| Some((item, device())));
        }
    }
    if let Some((item, device)) = example {
        tally.inconclusive(|| {
            let message = describe::message(item);
            let doubt = match system.has_consumer() {
                true => "the broker never reported that it had nothing left",
                false => "not every node reports an empty backlog",
            };
            format!("{unknown} deliveries never arrived, such as {message} to {device}, but {doubt}")
        });
    }
}
