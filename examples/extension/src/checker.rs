//! The `position-reuse` check. Stream consumers resume after the last ID they saw, so they skip an entry that reuses it.

use std::collections::BTreeMap;

use firedrill::{
    check::{CheckAccumulator, Checker, Monitor},
    history::{History, Input, Subject, SystemView},
};

firedrill::check::register_checker!(PositionReuse);

struct PositionReuse;

impl Checker for PositionReuse {
    fn name(&self) -> &'static str {
        "position-reuse"
    }

    fn description(&self) -> &'static str {
        "no two items are acknowledged at the same position of a log"
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut owners = BTreeMap::new();
        Some(Monitor::with_attempts(move |input, _, _, tally| {
            let Input::Attempt { event, .. } = input else { return };
            let Subject::Item {
                item,
                log,
                position: Some(position),
                ..
            } = &event.subject
            else {
                return;
            };
            tally.add_assertions(1);
            let owner = *owners.entry((log.clone(), *position)).or_insert(*item);
            if owner != *item {
                tally.violated(event.done, || {
                    format!("items {owner} and {item} were both acknowledged at {log}/{position}")
                });
            }
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no acknowledgement reported a position");
    }
}
