//! Decides whether the count of lost writes is evidence. For example, 0 lost writes mean nothing if the final read failed.

use firedrill_core::history::FinalValue;

use super::model::RunResult;
use crate::{
    checks::{Checker as _, DataLoss, Finding, LostAcked, Verdict},
    verdict::validity::driver_failure,
    window::History,
};

/// Returns `writes`, or the reason why data loss was not checked.
pub(in crate::verdict) fn checked_data_loss(
    history: &History,
    findings: &[Finding],
    writes: DataLoss,
) -> Result<DataLoss, &'static str> {
    let mut registers = history.systems.values().flat_map(|it| it.events::<FinalValue>());
    if writes.acknowledged == 0 && registers.next().is_some() {
        Err("registers are overwritten, so a lost write shows in the check `linearizable` instead")
    } else if writes.acknowledged == 0 {
        Err("no write that can be read back was acknowledged")
    } else if driver_failure(history).is_some() {
        Err("the driver failed")
    } else if loss_verdict(findings).is_none() {
        Err("`lost-acked` is not in `expect.checks`")
    } else if writes.unverified == writes.acknowledged {
        Err("the final read did not complete")
    } else {
        Ok(writes)
    }
}

fn loss_verdict(findings: &[Finding]) -> Option<Verdict> {
    let finding = findings.iter().find(|finding| finding.name == LostAcked.name());
    finding.map(|finding| finding.verdict)
}

impl RunResult {
    /// Returns the verdict of the check `lost-acked`, or `None` if the scenario does not ask for the check.
    #[must_use]
    pub fn loss_verdict(&self) -> Option<Verdict> {
        loss_verdict(&self.findings)
    }

    /// Returns the counts of lost writes, unless they would show a 0 that the check `lost-acked` does not confirm.
    #[must_use]
    pub fn confirmed_data_loss(&self) -> Option<DataLoss> {
        let is_confirmed = matches!(self.loss_verdict(), Some(Verdict::Pass | Verdict::NotExercised));
        self.data_loss
            .filter(|it| it.lost > 0 || it.unverified > 0 || is_confirmed)
    }
}
