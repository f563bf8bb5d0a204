//! Checks that message bodies arrive unchanged. Each body carries its item id and hash.

use firedrill_core::history::ID_SET;

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct Corrupted;

impl Checker for Corrupted {
    fn name(&self) -> &'static str {
        "corrupted"
    }

    fn description(&self) -> &'static str {
        "a message body arrives unchanged"
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(Monitor::new(|input, _, _, tally| {
            let Input::Seen(seen_item) = input else { return };
            if *seen_item.log == ID_SET {
                return;
            }
            tally.add_assertions(1);
            if seen_item.item.is_none() {
                tally.violated(seen_item.at, || {
                    format!("an unreadable body was {}", describe::seen_item(seen_item))
                });
            } else if let Some(sent) = seen_item.write.as_ref().filter(|it| it.hash != seen_item.hash) {
                tally.violated(seen_item.at, || {
                    let (message, seen) = (describe::message(sent), describe::seen_item(seen_item));
                    format!(
                        "{message} was {seen} with hash {:016x} instead of {:016x}",
                        seen_item.hash, sent.hash
                    )
                });
            }
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed");
        tally.add_assertions(system.totals.digested);
    }
}
