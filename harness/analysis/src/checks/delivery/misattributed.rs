//! Checks that a message is observed with its original sender and log.

use firedrill_core::history::ID_SET;

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct Misattributed;

impl Checker for Misattributed {
    fn name(&self) -> &'static str {
        "misattributed"
    }

    fn description(&self) -> &'static str {
        "a message keeps its sender and its conversation"
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(Monitor::new(|input, _, _, tally| {
            let Input::Seen(seen_item) = input else { return };
            let Some(sent) = seen_item.write.as_ref().filter(|_| *seen_item.log != ID_SET) else {
                return;
            };
            tally.add_assertions(1);
            let mismatch = if sent.author != seen_item.author {
                format!("attributed to user {}", seen_item.author)
            } else if sent.log != seen_item.log {
                format!("in {} instead of {}", seen_item.log, sent.log)
            } else {
                return;
            };
            tally.violated(seen_item.at, || {
                format!(
                    "{} was {}, {mismatch}",
                    describe::message(sent),
                    describe::seen_item(seen_item)
                )
            });
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed");
        tally.add_assertions(system.totals.digested);
    }
}
