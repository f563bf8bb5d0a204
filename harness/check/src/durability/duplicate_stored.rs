//! Checks that no item is stored at two positions (exactly-once storage by client id: Ongaro, Raft thesis, 6.3).
//! [`RetryDuplicate`] covers items that were retried after an attempt with an unknown outcome.

use std::ptr;

use firedrill_core::history::{History, Item, ReadBack, SystemView};

use crate::{CheckAccumulator, Checker, Policy, Requirement, describe, item_table::ItemTable};

pub(crate) struct DuplicateStored;
pub(crate) struct RetryDuplicate;

impl Checker for DuplicateStored {
    fn name(&self) -> &'static str {
        "duplicate-stored"
    }

    fn description(&self) -> &'static str {
        "each message is stored at one position"
    }

    fn policy(&self) -> Policy {
        Requirement::ExactlyOnce.into()
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no response or read reported a position");
        evaluate(history, system, tally, |item| {
            !item.is_some_and(|i| i.retried_after_unknown)
        });
    }
}

impl Checker for RetryDuplicate {
    fn name(&self) -> &'static str {
        "retry-duplicate"
    }

    fn description(&self) -> &'static str {
        "a retry after an attempt with an unknown outcome does not create a second message"
    }

    fn policy(&self) -> Policy {
        Requirement::ExactlyOnce.into()
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no stored message was retried after an attempt with an unknown outcome");
        evaluate(history, system, tally, |item| {
            item.is_some_and(|i| i.retried_after_unknown)
        });
    }
}

fn evaluate(
    history: &History,
    system: &SystemView,
    tally: &mut CheckAccumulator,
    in_scope: impl Fn(Option<&Item>) -> bool,
) {
    let mut compare = |item, at, first: (&str, u64), found: (&str, u64), is_repeated: bool| {
        tally.add_assertions(1);
        if first != found || is_repeated {
            tally.violated(at, || {
                let message = describe::message_by_id(system, item);
                match first == found {
                    true => format!("{message} is twice in one read, at {}/{}", found.0, found.1),
                    false => format!("{message} is at {}/{} and at {}/{}", first.0, first.1, found.0, found.1),
                }
            });
        }
    };
    for item in system.items.values().filter(|item| in_scope(Some(item))) {
        for (position, at) in &item.positions {
            let first = (item.log.as_str(), item.positions[0].0);
            compare(item.item, *at, first, (&item.log, *position), false);
        }
    }
    // A restore may discard a message that was read, and a retry then stores it elsewhere.
    let has_restore = !history.restores(system).is_empty();
    let other_reads = system.other_reads().filter(|_| !has_restore);
    let chunks = other_reads.map(|read| (read, &read.items[..]));
    let mut latest: ItemTable<'_, Option<(&ReadBack, u64)>> = ItemTable::new(&system.items);
    for (read, chunk) in chunks.chain(system.final_read_chunks()) {
        for found in chunk {
            let Some(id) = found.item else { continue };
            let item = system.items.get(&id);
            if !in_scope(item) {
                continue;
            }
            let here = (read.log.as_str(), found.position);
            let previous = latest.get_mut(id).replace((read, found.position));
            let answered = item.and_then(|item| Some((item.log.as_str(), item.positions.first()?.0)));
            let first = answered.or(previous.map(|(read, position)| (read.log.as_str(), position)));
            let is_repeated = previous.is_some_and(|it| ptr::eq(it.0, read) && it.1 == found.position);
            compare(id, read.ended, first.unwrap_or(here), here, is_repeated);
        }
    }
}
