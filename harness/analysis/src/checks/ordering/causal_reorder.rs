//! Checks causal order within a conversation: if a user received `m1` before sending `m2`, every observer sees `m1`
//! first (Lamport, Time, Clocks and the Ordering of Events, 1978).

use firedrill_core::base::{LookupMap, Nanos};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct CausalReorder;

impl Checker for CausalReorder {
    fn name(&self) -> &'static str {
        "causal-reorder"
    }

    fn description(&self) -> &'static str {
        "no observer sees a reply before a message that its sender had already received"
    }

    fn policy(&self) -> Policy {
        Requirement::Order.into()
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut users: LookupMap<(usize, u64), Participant> = LookupMap::default();
        Some(Monitor::new(move |input, _, system, tally| {
            let (Input::Seen(seen) | Input::Stored(seen)) = input else {
                return;
            };
            let (Some(order), Some(item)) = (seen.order.filter(|_| !system.streams.is_empty()), seen.item) else {
                return;
            };
            let arrivals = seen
                .write
                .as_ref()
                .map_or_else(|| system.arrivals_of_id(item), |it| system.arrivals_of(it));
            let mut overtaken = None;
            for arrival in arrivals.iter().filter(|it| it.is_first && it.log == seen.log) {
                let user = users.entry((order, arrival.device.user)).or_default();
                user.first_received = Some(user.first_received.map_or(arrival.at, |at| at.min(arrival.at)));
                if let Some(reply) = user.latest_reply.filter(|it| arrival.at < it.sent) {
                    let found = (reply.seen, reply.item, arrival.at);
                    overtaken = Some(overtaken.map_or(found, |earlier| found.min(earlier)));
                }
            }
            if let Some((at, reply, received)) = overtaken {
                tally.violated(at, || {
                    format!(
                        "{} saw {} before {}, which the sender of the former had received at {}",
                        describe::observer(seen),
                        describe::message_by_id(system, reply),
                        describe::message_by_id(system, item),
                        describe::timestamp(received)
                    )
                });
            }
            let Some(write) = &seen.write else { return };
            let author = users.entry((order, write.author)).or_default();
            tally.add_assertions(u64::from(
                overtaken.is_some() || author.first_received.is_some_and(|at| at < write.sent),
            ));
            if author.latest_reply.is_none_or(|it| it.sent < write.sent) {
                author.latest_reply = Some(Reply {
                    item,
                    sent: write.sent,
                    seen: seen.at,
                });
            }
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no observer saw both a message and a later reply from one of its recipients");
    }
}

/// What one observer's order of a log shows so far about one user.
#[derive(Default)]
struct Participant {
    /// When the user first received one of its messages.
    first_received: Option<Nanos>,
    /// The one among them that the user sent last.
    latest_reply: Option<Reply>,
}

#[derive(Clone, Copy)]
struct Reply {
    item: u64,
    sent: Nanos,
    /// When the observer saw it.
    seen: Nanos,
}
