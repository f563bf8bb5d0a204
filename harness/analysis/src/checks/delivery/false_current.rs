//! Checks that a device is not reported up to date while it has pending messages.
//!
//! A report can be stale on arrival, so only two things contradict it: a higher sequence that the device already
//! received, or a missing message that another device of the account received before this device lost its previous
//! connection. All devices of an account are assigned a message atomically.

use std::collections::{BTreeMap, VecDeque};

use firedrill_core::{
    base::{LookupSet, Nanos},
    history::SessionChange,
};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, delivery::PerDevice, describe},
    window::{Device, DeviceEvent, History, Input, SeenItem, Source, SystemView},
};

pub(crate) struct FalseCurrent;

/// What one device has received so far.
#[derive(Default)]
struct Progress {
    /// When it last lost a connection. A new one is requested no earlier.
    disconnected_at: Nanos,
    /// The highest sequence of each incarnation.
    furthest: BTreeMap<u64, u64>,
    /// The messages that another device of the account received first, in that order: the time and the item id.
    behind: VecDeque<(Nanos, u64)>,
    /// Those of them that this device has not received since.
    missing: LookupSet<u64>,
}

impl Checker for FalseCurrent {
    fn name(&self) -> &'static str {
        "false-current"
    }

    fn description(&self) -> &'static str {
        "a device that is reported up to date has no pending messages"
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut devices = PerDevice::<Progress>::default();
        Some(Monitor::new(move |input, _, system, tally| {
            let Some((at, device, event)) = input.on_device() else {
                return;
            };
            let known = devices.of(device);
            match event {
                DeviceEvent::Entry(entry) => {
                    let furthest = known.furthest.entry(entry.incarnation).or_default();
                    *furthest = entry.sequence.max(*furthest);
                    if let Input::Seen(seen_item) = input {
                        note_delivery(&mut devices, system, seen_item);
                    }
                }
                DeviceEvent::Session(SessionChange::Current { sequence, incarnation }) => {
                    let report = || {
                        let device = describe::device(device.user, device.device);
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
                    if let Some((first, item)) = known.first_missing(system, device, at) {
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
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no device was reported up to date");
    }
}

/// The first device of an account that receives a message leaves the others behind.
fn note_delivery(devices: &mut PerDevice<Progress>, system: &SystemView, seen_item: &SeenItem<'_>) {
    let (
        Source::Delivery {
            device,
            entry,
            earlier: None,
        },
        Some(item),
    ) = (seen_item.source, &seen_item.write)
    else {
        return;
    };
    let is_addressed = item.group || item.recipients.contains(&device.user);
    if entry.repeated_on_wire || !is_addressed || !device.expects(item) {
        return;
    }
    let own = devices.of(device);
    if own.missing.remove(&item.item) {
        while own.behind.front().is_some_and(|it| !own.missing.contains(&it.1)) {
            own.behind.pop_front();
        }
        return;
    }
    for other in system
        .devices_of(device.user)
        .filter(|it| it.index != device.index && it.expects(item))
    {
        let other = devices.of(other);
        other.missing.insert(item.item);
        other.behind.push_back((seen_item.at, item.item));
    }
}

impl Progress {
    /// Returns the first message that the account had before the disconnection and this device lacks at `at`.
    fn first_missing(&mut self, system: &SystemView, device: &Device, at: Nanos) -> Option<(Nanos, u64)> {
        loop {
            let &(first, item) = self.behind.front().filter(|it| it.0 < self.disconnected_at)?;
            // A message that arrives at this very time comes after the report, but counts.
            let mut arrivals = system.arrivals_of_id(item).into_iter();
            if !arrivals.any(|it| it.device.index == device.index && it.at <= at && !it.repeated_on_wire) {
                return Some((first, item));
            }
            self.behind.pop_front();
        }
    }
}
