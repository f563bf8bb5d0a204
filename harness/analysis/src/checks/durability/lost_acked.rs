//! Checks that acknowledged writes are in the final read and are delivered to every recipient device (Jepsen's "lost
//! write"; Kleppmann, Designing Data-Intensive Applications, chapters 5 and 9). An unacknowledged write that was
//! observed, in a read or on a device, counts as acknowledged, unless the system does not
//! [promise](SystemView::is_promised) that.
//!
//! A message that is merely undelivered at the end of the run is covered by `unseen`. It is lost if the device received
//! a later message of the same log, or if every node reports an empty backlog. Otherwise the result is inconclusive.
//!
//! A counterexample says whether the loss is at the beginning, middle or end of the log, and whether it affects all
//! replicas.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::base::Nanos;

use crate::{
    checks::{
        CheckAccumulator, Checker, Policy, Requirement,
        cluster::replicas::ReplicaAgreement,
        describe,
        durability::delivery_status::{DeliveryIndex, DeliveryStatus},
    },
    window::{History, Item, StoredRead, SystemView},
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

    fn policy(&self) -> Policy {
        Requirement::NoLoss.into()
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
pub struct DataLoss {
    /// Writes that were acknowledged.
    pub acknowledged: u64,
    /// Of those, the ones missing from a complete final read, or never delivered by a drained broker.
    pub lost: u64,
    /// Of those, the ones whose log has no complete final read, or that the consumer may yet receive.
    pub unverified: u64,
    /// Of the acknowledged writes, the ones on a system that cannot be read back. Only their delivery was checked.
    #[serde(default)]
    pub delivery_only: u64,
}

impl DataLoss {
    /// Counts each acknowledged write of every system once, however many devices should have received it.
    #[must_use]
    pub fn count(history: &History) -> Self {
        let each = history.systems.values().map(|system| Self::of(history, system));
        each.fold(Self::default(), |sum, it| Self {
            acknowledged: sum.acknowledged + it.acknowledged,
            lost: sum.lost + it.lost,
            unverified: sum.unverified + it.unverified,
            delivery_only: sum.delivery_only + it.delivery_only,
        })
    }

    /// Like [`DataLoss::count`], for one system.
    #[must_use]
    pub fn of(history: &History, system: &SystemView) -> Self {
        let mut loss = Self {
            acknowledged: system.totals.acknowledged,
            delivery_only: system.totals.acknowledged * u64::from(is_consumed_only(system)),
            ..Self::default()
        };
        let reads = system.final_reads();
        let is_stored = |item: &Item<'_>| match reads.contains_key(item.log.as_str()) {
            true => Some(system.is_stored(item.item)),
            false => is_consumed_only(system).then_some(true),
        };
        let unconfirmed = (!is_consumed_only(system)).then(|| system.unconfirmed_items());
        for item in unconfirmed.into_iter().flatten().filter(|it| it.acked.is_some()) {
            loss.lost += u64::from(is_stored(&item) == Some(false));
            loss.unverified += u64::from(is_stored(&item).is_none());
        }
        let index = DeliveryIndex::of(history, system);
        let unconsumed = system.has_consumer().then(|| system.missing_deliveries());
        let mut unconsumed = unconsumed
            .into_iter()
            .flatten()
            .filter(|it| it.item.acked.is_some())
            .peekable();
        while let Some(delivery) = unconsumed.next() {
            let mut is_lost = index.status(delivery).is_missing();
            while let Some(other) = unconsumed.next_if(|it| it.item.item == delivery.item.item) {
                is_lost |= index.status(other).is_missing();
            }
            match (is_stored(&delivery.item), is_lost) {
                (Some(true), true) => loss.lost += 1,
                (Some(true), false) => loss.unverified += 1,
                (None, true) => (loss.lost, loss.unverified) = (loss.lost + 1, loss.unverified.saturating_sub(1)),
                (None, false) | (Some(false), _) => {}
            }
        }
        loss
    }

    /// Counts the deliveries of one system instead: one for each message and device. One that arrived only after a
    /// driver's session logged in again at the end is unverified, because a user who stays connected never gets it.
    #[must_use]
    pub fn of_deliveries(history: &History, system: &SystemView) -> Self {
        let index = DeliveryIndex::of(history, system);
        let count = |(lost, all), it| (lost + u64::from(index.status(it).is_missing()), all + 1);
        let (lost, missing) = system.missing_deliveries().fold((0, 0), count);
        let fence = history.fenced_from();
        let may_be_late = system.has_consumer() && !system.sessions.is_empty() && system.last_arrival > fence;
        let pending = system.deliveries_pending_at(fence).take_while(|_| may_be_late);
        let late = pending.filter(|it| it.delivered.is_some()).count() as u64;
        Self {
            acknowledged: system.totals.due,
            lost,
            unverified: missing - lost + late,
            delivery_only: 0,
        }
    }
}

/// Returns the acknowledged writes that are missing from a complete final read.
pub fn lost_writes(system: &SystemView) -> impl Iterator<Item = Item<'_>> {
    let reads = system.final_reads();
    let unconfirmed = (!reads.is_empty()).then(|| system.unconfirmed_items());
    unconfirmed
        .into_iter()
        .flatten()
        .filter(move |item| item.acked.is_some() && reads.contains_key(item.log.as_str()))
}

fn check_final_reads(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let reads = system.final_reads();
    let mut replicas: BTreeMap<&str, String> = BTreeMap::new();
    let (mut unread, mut unchecked) = (BTreeSet::new(), 0);
    for item in system.unconfirmed_items() {
        let item = &item;
        if !system.is_promised(item) {
            unchecked += 1;
            continue;
        }
        let Some(read) = reads.get(item.log.as_str()) else {
            unread.insert(item.log.as_str());
            unchecked += 1;
            continue;
        };
        // A driver has no fence, so an unacknowledged write can take effect after the read and still be consumed.
        if system.has_consumer() && item.acked.is_none() && item.known_committed_at() > read.began {
            unchecked += 1;
        } else if !system.is_stored(item.item) {
            tally.violated_by(system, item.item, item.known_committed_at(), || {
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
    tally.add_assertions(system.totals.committed - unchecked);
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
fn location(item: &Item<'_>, read: &StoredRead) -> &'static str {
    let Some(position) = item.position else {
        return "at an unknown position";
    };
    let before = read.items().any(|i| i.position < position);
    let after = read.items().any(|i| i.position >= position);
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
    tally.add_assertions(system.totals.due);
    for delivery in system.missing_deliveries() {
        let (item, status) = (delivery.item, index.status(delivery));
        let device = || describe::device(delivery.user, delivery.device);
        if status.is_missing() {
            tally.violated_by(system, item.item, item.known_committed_at(), || {
                let message = describe::message(&item);
                format!("{message} was never delivered to {}: {}", device(), status.describe())
            });
        } else if status == DeliveryStatus::Unknown {
            unknown += 1;
            example = example.or_else(|| Some((item, device())));
        }
    }
    if let Some((item, device)) = example {
        tally.inconclusive(|| {
            let message = describe::message(&item);
            let doubt = match system.has_consumer() {
                true if !system.sessions.is_empty() => "new messages do not reach it either",
                true => "the broker never reported that it had nothing left",
                false => "not every node reports an empty backlog",
            };
            format!("{unknown} deliveries never arrived, such as {message} to {device}, but {doubt}")
        });
    }
}
