//! Checks that a message whose attempts all definitely failed is never observed (Adya's G1a).

use firedrill_core::{
    base::IdSet,
    history::{CommitStatus, History, SystemView},
};

use crate::{CheckAccumulator, Checker, describe, durability::sightings};

pub(crate) struct AbortedRead;

impl Checker for AbortedRead {
    fn name(&self) -> &'static str {
        "aborted-read"
    }

    fn description(&self) -> &'static str {
        "a write that definitely failed is never observed"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no send definitely failed");
        let mut failed = IdSet::default();
        for item in system.items.values() {
            if item.commit_status == CommitStatus::Failed {
                tally.add_assertions(1);
                failed.insert(item.item);
            }
        }
        for sighting in sightings::all(system) {
            let id = sighting.item.filter(|id| failed.contains(*id));
            if let Some(item) = id.and_then(|id| system.items.get(&id)) {
                tally.violated(sighting.at, || {
                    format!(
                        "{} failed in all {} attempts, but was {}",
                        describe::message(item),
                        item.attempts,
                        sighting.describe()
                    )
                });
            }
        }
    }
}
