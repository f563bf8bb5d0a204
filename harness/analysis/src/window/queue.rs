//! Puts what devices experience in time order, and holds back each item that was seen until its write has ended.

use std::{collections::VecDeque, time::Duration};

use firedrill_core::{
    base::{IdSet, Nanos, sort_nearly_sorted},
    history::{HarnessKind, Notification, ReadItem, SessionChange},
};

use super::{Entry, Input, SeenItem, Source, SystemView, deliveries::Added, operations::OperationRow};

/// The most inputs that are passed on at once. They fit in the processor's cache.
pub(super) const BATCH: usize = 64;

/// An event that checkers have yet to see. Devices and logs are given by their numbers.
#[derive(Debug)]
pub(super) enum Waiting {
    Arrival(ReadItem, Entry, Added),
    Read(ReadItem, u32, Source<'static>),
    Notification(usize, Box<Notification>),
    Session(usize, SessionChange),
    Harness(HarnessKind),
}

/// How long an item that was seen waits for the next attempt of its write to be recorded.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitLimits {
    /// If there has been none.
    pub(super) first: Duration,
    /// After one that was not the last.
    pub(super) retry: Duration,
}

/// The waiting events of one system. They are bounded by the rate and by the time for which [`Queue::release`] waits.
#[derive(Debug, Default)]
pub(super) struct Queue {
    events: VecDeque<(Nanos, Waiting)>,
    /// How many of them are sorted.
    sorted: usize,
    /// The items that were passed on as seen before their write had ended.
    pub(super) abandoned: IdSet,
}

fn order((at, event): &(Nanos, Waiting)) -> (Nanos, u8, u64) {
    match event {
        Waiting::Session(..) => (*at, 0, 0),
        Waiting::Arrival(_, entry, _) => (*at, 1, entry.sequence),
        Waiting::Notification(_, it) => (*at, 1, it.sequence),
        Waiting::Read(..) | Waiting::Harness(_) => (*at, 2, 0),
    }
}

impl Queue {
    pub(super) fn push(&mut self, at: Nanos, event: Waiting) {
        self.events.push_back((at, event));
    }

    /// Passes on the events up to `until`. It stops at an item whose write may still be open, unless nothing has been
    /// heard of that write within `wait_limits`.
    pub(super) fn release(
        &mut self,
        system: &SystemView,
        until: Nanos,
        wait_limits: WaitLimits,
        each: &mut dyn FnMut(&[Input<'_>]),
    ) {
        if let Some(earliest) = self.events.range(self.sorted..).map(|it| it.0).min() {
            let events = self.events.make_contiguous();
            let settled = events[..self.sorted].partition_point(|it| it.0 < earliest);
            sort_nearly_sorted(&mut events[settled..], order);
        }
        let (mut seen_items, mut count) = (Vec::new(), BATCH);
        while count == BATCH {
            // The deliveries of one message tend to follow each other.
            let mut latest: Option<(u64, Option<OperationRow>)> = None;
            count = 0;
            for (at, event) in self.events.iter().take(BATCH).take_while(|it| it.0 <= until) {
                let (found, log, source, order) = match event {
                    Waiting::Arrival(found, entry, added) => {
                        let (device, earlier) = (&system.devices[added.device], added.earlier);
                        (
                            found,
                            added.log,
                            Source::Delivery {
                                device,
                                entry: *entry,
                                earlier,
                            },
                            added.first_in,
                        )
                    }
                    Waiting::Read(found, log, source) => (found, *log, *source, None),
                    _ => {
                        count += 1;
                        continue;
                    }
                };
                let mut write = None;
                if let Some(item) = found.item {
                    latest.take_if(|it| it.0 != item);
                    write = latest
                        .get_or_insert_with(|| (item, system.operations.write(item)))
                        .1
                        .as_ref();
                    if !write.is_some_and(|it| it.is_settled) {
                        if write.map_or(at.plus(wait_limits.first), |it| {
                            it.finished.max(*at).plus(wait_limits.retry)
                        }) > until
                        {
                            break;
                        }
                        self.abandoned.insert(item);
                    }
                }
                seen_items.push(SeenItem {
                    order,
                    ..system.seen_item(*at, found, log, write, source)
                });
                count += 1;
            }
            let mut seen = seen_items.iter();
            let inputs = self.events.iter().take(count).filter_map(|(at, event)| match event {
                Waiting::Arrival(..) | Waiting::Read(..) => seen.next().map(Input::Seen),
                Waiting::Notification(device, it) => Some(Input::Notification(&system.devices[*device], it)),
                Waiting::Session(device, change) => Some(Input::Session(*at, &system.devices[*device], change)),
                Waiting::Harness(kind) => Some(Input::Harness(*kind)),
            });
            if count > 0 {
                each(&Vec::from_iter(inputs));
            }
            seen_items.clear();
            self.events.drain(..count);
        }
        self.sorted = self.events.len();
    }
}

impl SystemView {
    #[inline]
    pub(super) fn seen_item<'a>(
        &'a self,
        at: Nanos,
        found: &ReadItem,
        log: u32,
        write: Option<&OperationRow>,
        source: Source<'a>,
    ) -> SeenItem<'a> {
        SeenItem {
            at,
            item: found.item,
            write: write.and_then(|row| self.item_of(row)),
            hash: found.hash,
            author: found.author,
            log: self.names.at(log),
            position: found.position,
            source,
            order: None,
        }
    }
}
