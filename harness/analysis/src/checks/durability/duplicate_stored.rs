//! Checks that no item is stored at two positions (exactly-once storage by client id: Ongaro, Raft thesis, 6.3).
//! [`RetryDuplicate`] covers items that were retried after an attempt with an unknown outcome.

use firedrill_core::{
    base::{IdSet, LookupMap},
    history::Subject,
};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, describe},
    window::{History, Input, Name, SeenItem, Source, SystemView},
};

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
        Requirement::NoDuplicates.into()
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(monitor(false))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no response or read reported a position");
        tally.add_assertions(system.totals.digested);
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
        Requirement::NoDuplicates.into()
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(monitor(true))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no stored message was retried after an attempt with an unknown outcome");
    }
}

/// Checks either the items that were retried after an attempt with an unknown outcome, or the others.
fn monitor(of_retried: bool) -> Monitor {
    // Where a read last found each item for which no response reported a position.
    let mut latest: LookupMap<u64, (Name, u64)> = LookupMap::default();
    // The items that were found at a wrong position. Their entry at the right one is not a second violation.
    let mut strays = IdSet::default();
    Monitor::with_attempts(move |input, history, system, tally| {
        let mut compare = |item, at, first: (&Name, u64), found: (&Name, u64), is_repeat: bool| {
            tally.add_assertions(1);
            if first != found || is_repeat {
                tally.violated_by(system, item, at, || {
                    let message = describe::message_by_id(system, item);
                    match first == found {
                        true => format!("{message} is twice in one read, at {}/{}", found.0, found.1),
                        false => format!("{message} is at {}/{} and at {}/{}", first.0, first.1, found.0, found.1),
                    }
                });
            }
        };
        match *input {
            Input::Attempt {
                event,
                write: Some(item),
                ..
            } if item.retried_after_unknown == of_retried => {
                if let (
                    Subject::Item {
                        position: Some(position),
                        ..
                    },
                    Some(first),
                ) = (&event.subject, item.answered)
                {
                    compare(item.item, event.done, (item.log, first), (item.log, *position), false);
                }
            }
            Input::Seen(
                found @ &SeenItem {
                    item: Some(id),
                    source: Source::Read { is_full, is_repeat, .. },
                    ..
                },
            ) => {
                let item = found.write.as_ref();
                // A restore may discard a message that was read, and a retry then stores it elsewhere.
                let may_have_moved = || !is_full && !history.restores(system).is_empty();
                if item.is_some_and(|it| it.retried_after_unknown) != of_retried || may_have_moved() {
                    return;
                }
                let here = (found.log, found.position);
                let answered = item.and_then(|it| Some((it.log, it.answered?)));
                let previous = answered
                    .is_none()
                    .then(|| latest.insert(id, (here.0.clone(), here.1)))
                    .flatten();
                let first = answered.or(previous.as_ref().map(|(log, position)| (log, *position)));
                if first.is_some_and(|it| it != here) {
                    strays.insert(id);
                }
                compare(
                    id,
                    found.at,
                    first.unwrap_or(here),
                    here,
                    is_repeat && !strays.contains(id),
                );
            }
            _ => {}
        }
    })
}
