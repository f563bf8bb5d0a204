//! Checks that a device is not reported up to date while it has pending messages.
//!
//! A report can be stale on arrival, so only two things contradict it: a higher sequence that the device already
//! received, or a missing message that another device of the account received before this device lost its previous
//! connection. All devices of an account are assigned a message atomically.

use std::collections::{BTreeMap, VecDeque};

use firedrill_core::{
    base::{LookupMap, Nanos, sort_nearly_sorted},
    history::{Delivery, DeviceEvent, History, SessionChange, SystemView},
};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct FalseCurrent;

/// What one device has received so far.
#[derive(Default)]
struct Progress {
    /// When it last lost a connection. A new one is requested no earlier.
    disconnected_at: Nanos,
    /// The highest sequence of each incarnation.
    furthest: BTreeMap<u64, u64>,
    /// The messages that another device of the account received first, sorted by that time: the time, the item id, and
    /// when this device received it. Each is removed once it is known to be here.
    behind: VecDeque<(Nanos, u64, Option<Nanos>)>,
}

impl Checker for FalseCurrent {
    fn name(&self) -> &'static str {
        "false-current"
    }

    fn description(&self) -> &'static str {
        "a device that is reported up to date has no pending messages"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no device was reported up to date");
        let mut devices = initial_progress(system);
        for (at, (user, device), event) in system.device_events() {
            let known = devices.entry((user, device)).or_default();
            match event {
                DeviceEvent::Entry(entry) => {
                    let furthest = known.furthest.entry(entry.incarnation).or_default();
                    *furthest = entry.sequence.max(*furthest);
                }
                DeviceEvent::Session(SessionChange::Current { sequence, incarnation }) => {
                    let report = || {
                        let device = describe::device(user, device);
                        format!("{device} was reported up to date at {}", describe::timestamp(at))
                    };
                    tally.add_assertions(1);
                    let shown = known.furthest.get(incarnation).copied().unwrap_or(0);
                    if *sequence < shown {
                        tally.violated(at, || {
                            format!(
                                "{} with sequence {sequence}, but had already received {shown}",
                                report()
                            )
                        });
                    }
                    if let Some((first, item)) = known.first_missing(at) {
                        tally.violated(at, || {
                            format!(
                                "{} without {}, which another device of the account received at {}",
                                report(),
                                describe::message_by_id(system, item),
                                describe::timestamp(first)
                            )
                        });
                    }
                }
                DeviceEvent::Session(SessionChange::Lost { .. }) => known.disconnected_at = at,
                DeviceEvent::Session(_) => {}
            }
        }
    }
}

impl Progress {
    /// Returns the first message that the account had before the disconnection and this device lacks at `at`.
    fn first_missing(&mut self, at: Nanos) -> Option<(Nanos, u64)> {
        loop {
            let &(first, item, here) = self.behind.front().filter(|it| it.0 < self.disconnected_at)?;
            if here.is_none_or(|here| here > at) {
                return Some((first, item));
            }
            self.behind.pop_front();
        }
    }
}

fn initial_progress(system: &SystemView) -> LookupMap<(u64, u32), Progress> {
    let mut behind: LookupMap<(u64, u32), Vec<_>> = LookupMap::default();
    let mut deliveries = system.deliveries().peekable();
    let mut account = Vec::new();
    while let Some(first) = deliveries.next() {
        account.clear();
        account.push(first);
        let same_account = |it: &Delivery<'_>| (it.item.item, it.user) == (first.item.item, first.user);
        account.extend(std::iter::from_fn(|| deliveries.next_if(same_account)));
        let Some(known) = account.iter().filter_map(|it| it.delivered).min() else {
            continue;
        };
        // Only a device that got the message later than another can be behind.
        for delivery in account.iter().filter(|it| it.delivered != Some(known)) {
            let own = behind.entry((delivery.user, delivery.device)).or_default();
            own.push((known, delivery.item.item, delivery.delivered));
        }
    }
    let progress = |(device, mut behind): (_, Vec<_>)| {
        sort_nearly_sorted(&mut behind, |it| *it);
        let behind = behind.into();
        (
            device,
            Progress {
                behind,
                ..Progress::default()
            },
        )
    };
    behind.into_iter().map(progress).collect()
}
