//! Checks causal order within a conversation: if a user received `m1` before sending `m2`, every observer sees `m1`
//! first (Lamport, Time, Clocks and the Ordering of Events, 1978).

use std::collections::BTreeMap;

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{History, SystemView},
};

use crate::{CheckAccumulator, Checker, describe, ordering::order};

pub(crate) struct CausalReorder;

impl Checker for CausalReorder {
    fn name(&self) -> &'static str {
        "causal-reorder"
    }

    fn description(&self) -> &'static str {
        "no observer sees a reply before a message that its sender had already received"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no observer saw both a message and a later reply from one of its recipients");
        let mut shown_to: LookupMap<(u64, &str), Vec<(Nanos, u64)>> = LookupMap::default();
        for shown in system.delivered.iter().filter(|s| !s.repeated_on_wire) {
            if let Some(item) = shown.item {
                shown_to
                    .entry((shown.user, &shown.log))
                    .or_default()
                    .push((shown.at, item));
            }
        }
        for order in order::all(system) {
            let indexes: LookupMap<u64, usize> = order.items.iter().zip(0..).map(|((item, _), n)| (*item, n)).collect();
            // Per sender: after each delivery, the highest index in this order of any message received so far.
            let mut furthest: BTreeMap<u64, Vec<(Nanos, usize, u64)>> = BTreeMap::new();
            for (index, (number, at)) in order.items.iter().enumerate() {
                let Some(reply) = system.items.get(number) else {
                    continue;
                };
                let seen = furthest.entry(reply.author).or_insert_with(|| {
                    let deliveries = shown_to.get(&(reply.author, order.log)).map_or(&[][..], Vec::as_slice);
                    running_max_index(deliveries, &indexes)
                });
                let before = seen.partition_point(|(shown, _, _)| *shown < reply.sent);
                let Some((shown, max_index, question)) = before.checked_sub(1).map(|i| seen[i]) else {
                    continue;
                };
                tally.add_assertions(1);
                if max_index > index {
                    tally.violated(*at, || {
                        let question = describe::message_by_id(system, question);
                        format!(
                            "{} saw {} before {question}, which the sender of the former had received at {}",
                            order.observer,
                            describe::message(reply),
                            describe::timestamp(shown)
                        )
                    });
                }
            }
        }
    }
}

/// Returns the deliveries in time order, each with the highest index so far in the observer's order and the item at
/// that index.
fn running_max_index(deliveries: &[(Nanos, u64)], indexes: &LookupMap<u64, usize>) -> Vec<(Nanos, usize, u64)> {
    let mut furthest: Option<(usize, u64)> = None;
    let mut running = Vec::new();
    for (at, item) in deliveries {
        let Some(index) = indexes.get(item) else { continue };
        if furthest.is_none_or(|(max_index, _)| *index > max_index) {
            furthest = Some((*index, *item));
        }
        running.extend(furthest.map(|(max_index, item)| (*at, max_index, item)));
    }
    running
}
