//! Checks that every observed message was sent (Adya's G1b; "garbage reads" in Jepsen's Elle).

use firedrill_core::history::Phase;

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct Phantom;

impl Checker for Phantom {
    fn name(&self) -> &'static str {
        "phantom"
    }

    fn description(&self) -> &'static str {
        "every observed message was sent"
    }

    fn monitor(&self) -> Option<Monitor> {
        Some(Monitor::new(|input, _, _, tally| {
            let Input::Seen(seen_item) = input else { return };
            let Some(item) = seen_item.item else { return };
            tally.add_assertions(1);
            if seen_item.write.is_none() {
                tally.violated(seen_item.at, || {
                    format!(
                        "message {item} was {}, but was never sent",
                        describe::seen_item(seen_item)
                    )
                });
            }
        }))
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed");
        tally.add_assertions(system.totals.digested);
        // A send is recorded when it ends, so a truncated history lacks those that were in flight.
        if history.phases.start(Phase::TearDown).is_none() {
            tally.doubt("the history is truncated and may lack its send");
        }
        if system.late_write.is_some() {
            tally.doubt("its send may have been recorded later");
        }
    }
}
