//! Builds the indexes of a [`SystemView`] in O(n log n) time.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    CONSUMER, Class, Outcome, SessionChange, Subject, extension,
    items::{CommitStatus, Item, LogicalOp},
    view::{Delivery, DeviceEvent, SystemView},
};
use crate::base::Nanos;

impl SystemView {
    pub(super) fn index(&mut self) {
        self.attempts.sort_by_key(|o| (o.done, o.id, o.attempt));
        self.delivered.sort_by_key(|e| e.at);
        self.notifications.sort_by_key(|e| e.at);
        self.custom.sort_by_key(|e| (e.began(), e.at()));
        self.sessions.sort_by_key(|e| e.at);
        self.observed.sort_by_key(|e| e.at);
        self.processes.sort_by_key(|e| e.at);
        self.reads.sort_by_key(|e| (e.began, e.ended));
        self.index_operations();
        self.index_sightings();
        for extension in extension::all() {
            extension.index(self);
        }
        self.index_devices();
        self.index_deliveries();
    }

    fn index_operations(&mut self) {
        let mut operations: BTreeMap<(Class, u64), LogicalOp> = BTreeMap::new();
        let mut conflicts = BTreeSet::new();
        for attempt in &self.attempts {
            let groups = self.session_groups.entry(attempt.session).or_default();
            for (label, value) in &attempt.groups {
                groups.insert(format!("{label}:{value}"));
            }
            operations
                .entry((attempt.class, attempt.id))
                .and_modify(|op| op.merge(attempt))
                .or_insert_with(|| LogicalOp::new(attempt));
            let Subject::Item { item, .. } = &attempt.subject else {
                continue;
            };
            match self.items.get_mut(item) {
                None => {
                    self.items.extend(Item::new(attempt).map(|new| (*item, new)));
                }
                Some(known) if known.operation == attempt.id => known.merge(attempt),
                Some(_) => {
                    conflicts.insert(*item);
                }
            }
        }
        self.item_conflicts = conflicts.into_iter().collect();
        self.operations = operations.into_values().collect();
        self.operations.sort_by_key(|o| (o.intended, o.id));
    }

    /// Marks observed items with an unknown outcome as committed. A failed item stays failed, because observing it is a
    /// separate violation. The final read is authoritative for positions.
    fn index_sightings(&mut self) {
        let mut first_seen: BTreeMap<u64, (Nanos, u64)> = BTreeMap::new();
        let shown = self
            .delivered
            .iter()
            .filter_map(|s| Some((s.item?, s.log.as_str(), s.at, s.position)));
        let read = self
            .reads
            .iter()
            .flat_map(|r| {
                r.items
                    .iter()
                    .map(move |i| (i.item, r.log.as_str(), r.ended, i.position))
            })
            .filter_map(|(item, log, at, position)| Some((item?, log, at, position)));
        let client_reads = self.custom.iter().filter_map(|e| Some((e.client_read()?, e.at())));
        let queried = client_reads.flat_map(|(read, at)| {
            let found = read.items.iter();
            found.filter_map(move |it| Some((it.item?, read.log, at, it.position)))
        });
        for (item, log, at, position) in shown.chain(read).chain(queried) {
            // A sighting in the wrong log does not count for the item's own log.
            if self.items.get(&item).is_some_and(|known| known.log == log) {
                let first = first_seen.entry(item).or_insert((at, position));
                *first = (*first).min((at, position));
            }
        }
        let mut final_positions: BTreeMap<u64, u64> = BTreeMap::new();
        for (log, read) in self.final_reads() {
            for found in &read.items {
                if let Some(item) = found
                    .item
                    .filter(|i| self.items.get(i).is_some_and(|known| known.log == log))
                {
                    final_positions.entry(item).or_insert(found.position);
                }
            }
        }
        for item in self.items.values_mut() {
            let sighting = first_seen.get(&item.item).copied();
            item.first_seen = sighting.map(|(at, _)| at);
            if item.first_seen.is_some() && item.commit_status == CommitStatus::Indeterminate {
                item.commit_status = CommitStatus::Committed;
            }
            let answered = item.positions.first().map(|(position, _)| *position);
            let read = final_positions.get(&item.item).copied();
            item.position = read.or(answered).or(sighting.map(|(_, position)| position));
        }
    }

    fn index_devices(&mut self) {
        if self.has_consumer() {
            let consumer = self.devices.entry((CONSUMER, 0)).or_default();
            (consumer.session, consumer.registered) = (CONSUMER, Some(Nanos(0)));
        }
        for attempt in &self.attempts {
            let Subject::Device { user, device, .. } = attempt.subject else {
                continue;
            };
            let known = self.devices.entry((user, device)).or_default();
            known.session = attempt.session;
            if attempt.outcome == Outcome::Ok {
                known.registered = Some(known.registered.map_or(attempt.done, |r| r.min(attempt.done)));
            }
        }
        for (index, event) in self.sessions.iter().enumerate() {
            let known = self.devices.entry((event.user, event.device)).or_default();
            known.session = event.session;
            known.timeline.push((event.at, DeviceEvent::Session(index)));
            if matches!(event.change, SessionChange::Connected { .. }) {
                known.registered = Some(known.registered.map_or(event.at, |r| r.min(event.at)));
            }
        }
        for (index, event) in self.delivered.iter().enumerate() {
            let known = self.devices.entry((event.user, event.device)).or_default();
            known.session = event.session;
            known.timeline.push((event.at, DeviceEvent::Delivered(index)));
        }
        for (index, event) in self.notifications.iter().enumerate() {
            let known = self.devices.entry((event.user, event.device)).or_default();
            known.session = event.session;
            known.timeline.push((event.at, DeviceEvent::Notification(index)));
        }
        let mut devices = std::mem::take(&mut self.devices);
        for device in devices.values_mut() {
            // At equal times, session events sort before stream entries, and entries sort by sequence.
            device
                .timeline
                .sort_by_key(|(at, event)| (*at, self.entry(*event).map(|entry| entry.sequence)));
        }
        self.devices = devices;
    }

    fn index_deliveries(&mut self) {
        let mut first_shown: BTreeMap<(u64, u64, u32), Nanos> = BTreeMap::new();
        for shown in self.delivered.iter().filter(|s| !s.repeated_on_wire) {
            if let Some(item) = shown.item {
                first_shown.entry((item, shown.user, shown.device)).or_insert(shown.at);
            }
        }
        let operations: BTreeMap<u64, &LogicalOp> = self
            .operations
            .iter()
            .filter(|o| o.class.is_load(o.session))
            .map(|o| (o.id, o))
            .collect();
        let mut deliveries = Vec::new();
        for item in self.items.values() {
            let operation = operations.get(&item.operation);
            for user in &item.recipients {
                for ((_, device), known) in self.devices.range((*user, 0)..=(*user, u32::MAX)) {
                    // A device that registered after the send may or may not be a recipient.
                    if known.registered.is_none_or(|r| r > item.sent) {
                        continue;
                    }
                    deliveries.push(Delivery {
                        item: item.item,
                        user: *user,
                        device: *device,
                        session: known.session,
                        intended: operation.map_or(item.sent, |o| o.intended),
                        sent: item.sent,
                        acked: item.acked,
                        delivered: first_shown.get(&(item.item, *user, *device)).copied(),
                        commit_status: item.commit_status,
                        finished: item.finished,
                        needs: operation.map_or_else(String::new, |o| o.needs.clone()),
                        probe: operation.is_some_and(|o| o.probe),
                        shed: operation.is_some_and(|o| o.outcome == Outcome::Shed),
                    });
                }
            }
        }
        deliveries.sort_by_key(|d| (d.intended, d.item, d.user, d.device));
        self.deliveries = deliveries;
    }
}
