//! Builds the indexes of a [`SystemView`] in O(n log n) time.

use std::collections::hash_map::Entry;

use super::{CONSUMER, CommitStatus, Device, Item, Items, LogicalOp, Outcome, SessionChange, SystemView, extension};
use crate::base::{IdSet, LookupMap, Nanos, sort_nearly_sorted};

/// Converts an index into one of the lists. The reader's limit on events keeps them shorter than 2^32.
pub(super) fn narrow(index: usize) -> u32 {
    u32::try_from(index).expect("a history has fewer than 2^32 events")
}

/// Sorts a list that is complete, and frees its spare capacity.
fn sort<T, K: Ord>(list: &mut Vec<T>, key: impl Fn(&T) -> K + Copy) {
    list.shrink_to_fit();
    sort_nearly_sorted(list, key);
}

impl SystemView {
    /// `writes` has one entry per attempt of a write.
    pub(super) fn index(&mut self, writes: Vec<Item>) {
        (self.items, self.item_conflicts) = Items::merge(writes);
        sort(&mut self.attempts, |o| (o.done, o.id, o.attempt));
        sort(&mut self.delivered, |e| (e.at, e.sequence));
        sort(&mut self.notifications, |e| (e.at, e.sequence));
        sort(&mut self.custom, |e| (e.began(), e.at()));
        sort(&mut self.sessions, |e| e.at);
        sort(&mut self.observed, |e| e.at);
        self.processes.sort_by_key(|e| e.at);
        self.reads.sort_by_key(|e| (e.began, e.ended));
        self.index_operations();
        self.index_late_acks();
        self.index_sightings();
        for extension in extension::all() {
            extension.index(self);
        }
        self.index_devices();
        self.index_deliveries();
    }

    fn index_operations(&mut self) {
        // Most operations have one attempt, and need no entry in the table.
        let mut seen = IdSet::default();
        let ids = self.attempts.iter().map(|it| it.id);
        let repeated: IdSet = ids.filter(|id| !seen.insert(*id)).collect();
        let mut indexes = LookupMap::default();
        for attempt in &self.attempts {
            if !repeated.contains(attempt.id) {
                self.operations.push(LogicalOp::new(attempt));
                continue;
            }
            match indexes.entry((attempt.id, attempt.class)) {
                Entry::Occupied(index) => self.operations[*index.get() as usize].merge(attempt),
                Entry::Vacant(index) => {
                    index.insert(narrow(self.operations.len()));
                    self.operations.push(LogicalOp::new(attempt));
                }
            }
        }
        sort(&mut self.operations, |o| (o.intended, o.id, o.class));
    }

    /// Marks observed items with an unknown outcome as committed. A failed item stays failed, because observing it is a
    /// separate violation. The final read is authoritative for positions.
    fn index_sightings(&mut self) {
        /// The first sighting's time and position, and the position in the final read.
        type Seen = (Option<(Nanos, u64)>, Option<u64>);
        let mut seen: Vec<Seen> = vec![(None, None); self.items.values().len()];
        // A sighting in the wrong log does not count for the item's own log.
        let in_own_log = |item, log: &str| self.items.index_of(item).filter(|it| self.items.at(*it).log == log);
        let shown = self
            .delivered
            .iter()
            .filter_map(|s| Some((s.item?, s.log.as_str(), s.at, s.position)));
        let read = self.read_chunks().flat_map(|(read, chunk)| {
            let found = chunk.iter();
            found.filter_map(|it| Some((it.item?, read.log.as_str(), read.ended, it.position)))
        });
        let client_reads = self.custom.iter().filter_map(|e| Some((e.client_read()?, e.at())));
        let queried = client_reads.flat_map(|(read, at)| {
            let found = read.items.iter();
            found.filter_map(move |it| Some((it.item?, read.log, at, it.position)))
        });
        for (item, log, at, position) in shown.chain(read).chain(queried) {
            if let Some(index) = in_own_log(item, log) {
                let first = seen[index as usize].0.get_or_insert((at, position));
                *first = (*first).min((at, position));
            }
        }
        for (read, chunk) in self.final_read_chunks() {
            for found in chunk {
                if let Some(index) = found.item.and_then(|item| in_own_log(item, &read.log)) {
                    seen[index as usize].1.get_or_insert(found.position);
                }
            }
        }
        for (item, (sighting, read)) in self.items.values_mut().zip(seen) {
            item.first_seen = sighting.map(|(at, _)| at);
            if item.first_seen.is_some() && item.commit_status == CommitStatus::Indeterminate {
                item.commit_status = CommitStatus::Committed;
            }
            let answered = item.positions.first().map(|(position, _)| *position);
            item.position = read.or(answered).or(sighting.map(|(_, position)| position));
        }
    }

    fn index_devices(&mut self) {
        let mut devices: LookupMap<(u64, u32), Device> = LookupMap::default();
        let register =
            |known: &mut Device, at: Nanos| known.registered = Some(known.registered.map_or(at, |r| r.min(at)));
        if self.has_consumer() {
            let consumer = devices.entry((CONSUMER, 0)).or_default();
            (consumer.session, consumer.registered) = (CONSUMER, Some(Nanos(0)));
        }
        for attempt in &self.attempts {
            let Some(device) = attempt.subject.device() else {
                continue;
            };
            let known = devices.entry(device).or_default();
            known.session = attempt.session;
            if attempt.outcome == Outcome::Ok {
                register(known, attempt.done);
            }
        }
        for event in &self.sessions {
            let known = devices.entry((event.user, event.device)).or_default();
            known.session = event.session;
            if matches!(event.change, SessionChange::Connected { .. }) {
                register(known, event.at);
            }
        }
        for event in &self.delivered {
            devices.entry((event.user, event.device)).or_default().session = event.session;
        }
        for event in &self.notifications {
            devices.entry((event.user, event.device)).or_default().session = event.session;
        }
        self.devices = devices.into_iter().collect();
    }
}
