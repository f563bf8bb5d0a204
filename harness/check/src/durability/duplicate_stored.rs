//! Checks that no item is stored at two positions (exactly-once storage by client id: Ongaro, Raft thesis, 6.3).
//! [`RetryDuplicate`] covers items that were retried after an attempt with an unknown outcome.

use firedrill_core::history::{History, Item, SystemView};

use crate::{CheckAccumulator, Checker, describe, item_table::ItemTable};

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
    let mut compare = |item, at, first: (&str, u64), found: (&str, u64)| {
        tally.add_assertions(1);
        if first != found {
            tally.violated(at, || {
                let message = describe::message_by_id(system, item);
                format!("{message} is at {}/{} and at {}/{}", first.0, first.1, found.0, found.1)
            });
        }
    };
    for item in system.items.values().filter(|item| in_scope(Some(item))) {
        for (position, at) in &item.positions {
            compare(item.item, *at, (&item.log, item.positions[0].0), (&item.log, *position));
        }
    }
    let mut first_read = ItemTable::new(&system.items);
    for (read, chunk) in system.final_read_chunks() {
        for found in chunk {
            let Some(id) = found.item else { continue };
            let item = system.items.get(&id);
            if !in_scope(item) {
                continue;
            }
            let answered = item.and_then(|item| Some((item.log.as_str(), item.positions.first()?.0)));
            let first = answered.unwrap_or_else(|| {
                let first = Option::get_or_insert(first_read.get_mut(id), (&read.log, found.position));
                (first.0.as_str(), first.1)
            });
            compare(id, read.ended, first, (&read.log, found.position));
        }
    }
}
