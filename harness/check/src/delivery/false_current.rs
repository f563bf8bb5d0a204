//! Checks that a device is not reported up to date while it has pending messages.
//!
//! A report can be stale on arrival, so only two things contradict it: a higher sequence that the device already
//! received, or a missing message that another device of the account received before this device lost its previous
//! connection. All devices of an account are assigned a message atomically.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{Delivery, DeviceEvent, History, SessionChange, SystemView},
};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct FalseCurrent;

/// When a message first reached any device of the account, its item id, and when it reached this device.
type AccountDelivery = (Nanos, u64, Option<Nanos>);

impl Checker for FalseCurrent {
    fn name(&self) -> &'static str {
        "false-current"
    }

    fn description(&self) -> &'static str {
        "a device that is reported up to date has no pending messages"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no device was reported up to date");
        let mut expected: LookupMap<(u64, u32), Vec<AccountDelivery>> = LookupMap::default();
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
                let own = expected.entry((delivery.user, delivery.device)).or_default();
                own.push((known, delivery.item.item, delivery.delivered));
            }
        }
        for ((user, device), known) in &system.devices {
            // A new connection is requested no earlier than the loss of the previous one.
            let mut disconnected_at = Nanos(0);
            let mut furthest: BTreeMap<u64, u64> = BTreeMap::new();
            let mut list = expected.remove(&(*user, *device)).unwrap_or_default();
            list.sort_unstable();
            // Length of the prefix of `list` known to be delivered here, so that each entry is examined once.
            let mut settled = 0;
            for (at, event) in &known.timeline {
                let change = match event {
                    DeviceEvent::Delivered(_) | DeviceEvent::Notification(_) => {
                        let Some(entry) = system.entry(*event) else { continue };
                        let known = furthest.entry(entry.incarnation).or_default();
                        *known = (*known).max(entry.sequence);
                        continue;
                    }
                    DeviceEvent::Session(index) => &system.sessions[*index as usize].change,
                };
                match change {
                    SessionChange::Current { sequence, incarnation } => {
                        tally.add_assertions(1);
                        let shown = furthest.get(incarnation).copied().unwrap_or(0);
                        if *sequence < shown {
                            tally.violated(*at, || {
                                format!(
                                    "{} was reported up to date at {} with sequence {sequence}, but had \
                                     already received {shown}",
                                    describe::device(*user, *device),
                                    describe::timestamp(*at)
                                )
                            });
                        }
                        while let Some((_, _, here)) =
                            list.get(settled).filter(|(first, _, _)| *first < disconnected_at)
                        {
                            if here.is_none_or(|here| here > *at) {
                                break;
                            }
                            settled += 1;
                        }
                        if let Some((first, item, _)) =
                            list.get(settled).filter(|(first, _, _)| *first < disconnected_at)
                        {
                            tally.violated(*at, || {
                                let message = describe::message_by_id(system, *item);
                                format!(
                                    "{} was reported up to date at {} without {message}, which another device of \
                                 the account received at {}",
                                    describe::device(*user, *device),
                                    describe::timestamp(*at),
                                    describe::timestamp(*first)
                                )
                            });
                        }
                    }
                    SessionChange::Lost { .. } => disconnected_at = *at,
                    SessionChange::Connected { .. }
                    | SessionChange::Paused
                    | SessionChange::Resumed
                    | SessionChange::Fenced => {}
                }
            }
        }
    }
}
