//! Checks that no item is stored at two positions (exactly-once storage by client id: Ongaro, Raft thesis, 6.3).
//! [`RetryDuplicate`] covers items that were retried after an attempt with an unknown outcome.

use firedrill_core::{
    base::LookupMap,
    history::{History, Item, SystemView},
};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct DuplicateStored;
pub(crate) struct RetryDuplicate;

impl Checker for DuplicateStored {
    fn name(&self) -> &'static str {
        "duplicate-stored"
    }

    fn description(&self) -> &'static str {
        "each message is stored at one position"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no response or read reported a position");
        evaluate(system, tally, |item| !item.is_some_and(|i| i.retried_after_unknown));
    }
}

impl Checker for RetryDuplicate {
    fn name(&self) -> &'static str {
        "retry-duplicate"
    }

    fn description(&self) -> &'static str {
        "a retry after an attempt with an unknown outcome does not create a second message"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no stored message was retried after an attempt with an unknown outcome");
        evaluate(system, tally, |item| item.is_some_and(|i| i.retried_after_unknown));
    }
}

fn evaluate(system: &SystemView, tally: &mut CheckAccumulator, in_scope: impl Fn(Option<&Item>) -> bool) {
    let mut positions: LookupMap<u64, (&str, u64)> = LookupMap::default();
    let answered = system.items.values().flat_map(|i| {
        i.positions
            .iter()
            .map(|(position, at)| (i.item, i.log.as_str(), *position, *at))
    });
    let read = system.final_reads().into_values().flat_map(|r| {
        r.items
            .iter()
            .filter_map(|i| Some((i.item?, r.log.as_str(), i.position, r.ended)))
    });
    for (item, log, position, at) in answered.chain(read) {
        let known = system.items.get(&item);
        if !in_scope(known) {
            continue;
        }
        tally.add_assertions(1);
        let first = *positions.entry(item).or_insert((log, position));
        if first != (log, position) {
            tally.violated(at, || {
                let message = describe::message_by_id(system, item);
                format!("{message} is at {}/{} and at {log}/{position}", first.0, first.1)
            });
        }
    }
}
