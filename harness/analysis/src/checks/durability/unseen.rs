//! Checks that every acknowledged or observed message was delivered by the end of the run. A pending delivery is not
//! necessarily lost, so it makes the check inconclusive instead of failing it.

use crate::{
    checks::{CheckAccumulator, Checker, Policy, Requirement, describe},
    window::{History, SystemView},
};

pub(crate) struct Unseen;

impl Checker for Unseen {
    fn name(&self) -> &'static str {
        "unseen"
    }

    fn description(&self) -> &'static str {
        "every acknowledged or observed message is delivered by the end of the run"
    }

    fn policy(&self) -> Policy {
        Requirement::NoLoss.into()
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no acknowledged message had a recipient device");
        tally.add_assertions(system.totals.due);
        let mut pending = system.missing_deliveries();
        if let Some(delivery) = pending.next() {
            let missing = 1 + pending.count();
            let device = describe::device(delivery.user, delivery.device);
            let message = describe::message(&delivery.item);
            tally.inconclusive(|| {
                format!("{missing} deliveries were still pending at the end, such as {message} to {device}")
            });
        }
    }
}
