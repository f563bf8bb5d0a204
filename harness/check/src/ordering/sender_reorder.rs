//! Checks FIFO order per sender: a message sent after another was acknowledged is never seen before it (Hadzilacos and
//! Toueg, 1994). Concurrent sends have no required order.

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{History, SystemView},
};

use crate::{
    CheckAccumulator, Checker, Policy, Requirement, describe,
    ordering::order::{self, Order},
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
        Requirement::Order.into()
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no observer saw two messages from the same device in one conversation");
        let send = |id| {
            system.items.get(&id).map(|item| Write {
                session: item.session,
                sent: item.sent,
                acked: item.acked.unwrap_or(Nanos(u64::MAX)),
            })
        };
        for order in order::on_devices(system, send) {
            check_order(system, &order, tally);
        }
        for order in order::in_reads(system, send) {
            check_order(system, &order, tally);
        }
    }
}

#[derive(Clone, Copy)]
struct Write {
    session: u64,
    sent: Nanos,
    /// The maximum if it was never acknowledged.
    acked: Nanos,
}

fn check_order(system: &SystemView, order: &Order<'_, Option<Write>>, tally: &mut CheckAccumulator) {
    // Per sender, the most recently sent message seen so far.
    let mut latest: LookupMap<u64, (Nanos, u64)> = LookupMap::default();
    for seen in &order.items {
        let Some(write) = seen.details else { continue };
        let Some((sent, before)) = latest.get_mut(&write.session) else {
            latest.insert(write.session, (write.sent, seen.item));
            continue;
        };
        tally.add_assertions(1);
        if write.acked < *sent {
            tally.violated(seen.at, || {
                format!(
                    "{} saw {} before {}, which its sender had sent first",
                    order.observer,
                    describe::message_by_id(system, *before),
                    describe::message_by_id(system, seen.item)
                )
            });
        }
        if write.sent > *sent {
            (*sent, *before) = (write.sent, seen.item);
        }
    }
}
