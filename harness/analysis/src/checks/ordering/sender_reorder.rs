//! Checks FIFO order per sender: a message sent after another was acknowledged is never seen before it (Hadzilacos and
//! Toueg, 1994). Concurrent sends have no required order.

use firedrill_core::base::{LookupMap, Nanos};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct SenderReorder;

impl Checker for SenderReorder {
    fn name(&self) -> &'static str {
        "sender-reorder"
    }

    fn description(&self) -> &'static str {
        "messages that one device sent sequentially are seen in that order"
    }

    fn policy(&self) -> Policy {
        Requirement::SenderOrder.into()
    }

    fn monitor(&self) -> Option<Monitor> {
        // Per order and sender, the most recently sent message seen so far.
        let mut latest: LookupMap<(usize, u64), (Nanos, u64)> = LookupMap::default();
        Some(Monitor::new(move |input, _, system, tally| {
            let (Input::Seen(seen) | Input::Stored(seen)) = input else {
                return;
            };
            let (Some(order), Some(write)) = (seen.order, &seen.write) else {
                return;
            };
            let Some((sent, before)) = latest.get_mut(&(order, write.session)) else {
                latest.insert((order, write.session), (write.sent, write.item));
                return;
            };
            tally.add_assertions(1);
            if write.acked.is_some_and(|acked| acked < *sent) {
                tally.violated(seen.at, || {
                    format!(
                        "{} saw {} before {}, which its sender had sent first",
                        describe::observer(seen),
                        describe::message_by_id(system, *before),
                        describe::message(write)
                    )
                });
            }
            if write.sent > *sent {
                (*sent, *before) = (write.sent, write.item);
            }
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no observer saw two messages from the same device in one conversation");
        tally.add_assertions(system.totals.digested);
    }
}
