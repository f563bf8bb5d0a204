//! Checks that a message is observed with its original sender and log.

use firedrill_core::history::{History, ID_SET, SystemView};

use crate::{CheckAccumulator, Checker, describe, durability::sightings};

pub(crate) struct Misattributed;

impl Checker for Misattributed {
    fn name(&self) -> &'static str {
        "misattributed"
    }

    fn description(&self) -> &'static str {
        "a message keeps its sender and its conversation"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed");
        for sighting in sightings::all(system).filter(|it| it.log != ID_SET) {
            let Some(sent) = sighting.item.and_then(|item| system.items.get(&item)) else {
                continue;
            };
            tally.add_assertions(1);
            let mismatch = if sent.author != sighting.author {
                format!("attributed to user {}", sighting.author)
            } else if sent.log != sighting.log {
                format!("in {} instead of {}", sighting.log, sent.log)
            } else {
                continue;
            };
            tally.violated(sighting.at, || {
                format!("{} was {}, {mismatch}", describe::message(sent), sighting.describe())
            });
        }
    }
}
