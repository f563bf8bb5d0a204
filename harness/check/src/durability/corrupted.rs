//! Checks that message bodies arrive unchanged. Each body carries its item id and hash.

use firedrill_core::history::{History, ID_SET, SystemView};

use crate::{CheckAccumulator, Checker, describe, durability::sightings};

pub(crate) struct Corrupted;

impl Checker for Corrupted {
    fn name(&self) -> &'static str {
        "corrupted"
    }

    fn description(&self) -> &'static str {
        "a message body arrives unchanged"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed");
        for sighting in sightings::all(system).filter(|it| it.log != ID_SET) {
            tally.add_assertions(1);
            match sighting.item {
                None => tally.violated(sighting.at, || {
                    format!("an unreadable body was {}", sighting.describe())
                }),
                Some(item) => {
                    let Some(sent) = system.items.get(&item) else { continue };
                    if sent.hash != sighting.hash {
                        tally.violated(sighting.at, || {
                            let message = describe::message(sent);
                            format!(
                                "{message} was {} with hash {:016x} instead of {:016x}",
                                sighting.describe(),
                                sighting.hash,
                                sent.hash
                            )
                        });
                    }
                }
            }
        }
    }
}
