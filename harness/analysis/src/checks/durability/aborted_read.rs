//! Checks that a message whose attempts all definitely failed is never observed (Adya's G1a).

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, describe},
    window::{CommitStatus, History, Input, SystemView},
};

pub(crate) struct AbortedRead;

impl Checker for AbortedRead {
    fn name(&self) -> &'static str {
        "aborted-read"
    }

    fn description(&self) -> &'static str {
        "a write that definitely failed is never observed"
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(Monitor::new(|input, _, _, tally| {
            let Input::Seen(seen_item) = input else { return };
            if let Some(item) = seen_item
                .write
                .as_ref()
                .filter(|it| it.commit_status == CommitStatus::Failed)
            {
                tally.violated(seen_item.at, || {
                    format!(
                        "{} failed in all {} attempts, but was {}",
                        describe::message(item),
                        item.attempts,
                        describe::seen_item(seen_item)
                    )
                });
            }
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no send definitely failed");
        tally.add_assertions(system.totals.failed);
        if system.late_write.is_some() {
            tally.doubt("a later attempt may have succeeded");
        }
    }
}
