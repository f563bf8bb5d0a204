//! Checks causal order within a conversation: if a user received `m1` before sending `m2`, every observer sees `m1`
//! first (Lamport, Time, Clocks and the Ordering of Events, 1978).

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{History, SystemView},
};

use crate::{
    CheckAccumulator, Checker, Policy, Requirement, describe,
    item_table::ItemSequence,
    ordering::order::{self, Observer, Order},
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

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no observer saw both a message and a later reply from one of its recipients");
        let origin = |id| system.items.get(&id).map(|item| (item.author, item.sent));
        let devices = order::on_devices(system, origin);
        let mut received: LookupMap<(u64, &str), Vec<&Order<'_, Origin>>> = LookupMap::default();
        for order in &devices {
            if let Observer::Device(user, _) = order.observer {
                received.entry((user, order.log)).or_default().push(order);
            }
        }
        if received.is_empty() {
            return;
        }
        let mut indexes = ItemSequence::new(&system.items);
        for order in devices.iter().chain(&order::in_reads(system, origin)) {
            indexes.reset(order.items.iter().map(|it| it.item));
            let mut furthest: LookupMap<u64, Vec<(Nanos, usize)>> = LookupMap::default();
            for (index, reply) in order.items.iter().enumerate() {
                let Some((author, sent)) = reply.details else { continue };
                let seen = furthest.entry(author).or_insert_with(|| {
                    let devices = received.get(&(author, order.log));
                    running_max_index(devices.map_or(&[], Vec::as_slice), &indexes)
                });
                let before = seen.partition_point(|(shown, _)| *shown < sent);
                let Some(&(shown, max_index)) = seen[..before].last() else {
                    continue;
                };
                tally.add_assertions(1);
                if max_index > index {
                    tally.violated(reply.at, || {
                        format!(
                            "{} saw {} before {}, which the sender of the former had received at {}",
                            order.observer,
                            describe::message_by_id(system, reply.item),
                            describe::message_by_id(system, order.items[max_index].item),
                            describe::timestamp(shown)
                        )
                    });
                }
            }
        }
    }
}

/// The author and send time of an item, if the run sent it.
type Origin = Option<(u64, Nanos)>;

/// Returns each time at which one of a user's `devices` received an item later in the observer's order than all before,
/// with that item's index.
fn running_max_index(devices: &[&Order<'_, Origin>], indexes: &ItemSequence<'_>) -> Vec<(Nanos, usize)> {
    let deliveries = devices.iter().flat_map(|it| &it.items);
    let mut running: Vec<_> = deliveries
        .filter_map(|it| Some((it.at, indexes.index_of(it.item)?)))
        .collect();
    running.sort_by_key(|(at, _)| *at);
    running.dedup_by(|next, furthest| next.1 <= furthest.1);
    running
}
