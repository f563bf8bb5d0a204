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
            let Input::Sighting(sighting) = input else { return };
            let Some(sent) = sighting.write.as_ref().filter(|_| *sighting.log != ID_SET) else {
                return;
            };
            tally.add_assertions(1);
            let mismatch = if sent.author != sighting.author {
                format!("attributed to user {}", sighting.author)
            } else if sent.log != sighting.log {
                format!("in {} instead of {}", sighting.log, sent.log)
            } else {
                return;
            };
            tally.violated(sighting.at, || {
                format!(
                    "{} was {}, {mismatch}",
                    describe::message(sent),
                    describe::sighting(sighting)
                )
            });
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed");
        tally.add_assertions(system.totals.digested);
    }
}
