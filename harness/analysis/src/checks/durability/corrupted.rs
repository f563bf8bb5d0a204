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
            let Input::Sighting(sighting) = input else { return };
            if *sighting.log == ID_SET {
                return;
            }
            tally.add_assertions(1);
            if sighting.item.is_none() {
                tally.violated(sighting.at, || {
                    format!("an unreadable body was {}", describe::sighting(sighting))
                });
            } else if let Some(sent) = sighting.write.as_ref().filter(|it| it.hash != sighting.hash) {
                tally.violated(sighting.at, || {
                    let (message, seen) = (describe::message(sent), describe::sighting(sighting));
                    format!(
                        "{message} was {seen} with hash {:016x} instead of {:016x}",
                        sighting.hash, sent.hash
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
