//! Runs `until_repaired`: retries operator tools until they reach a node or an operator arrives on site.

use std::time::Duration;

use firedrill_core::{base::Nanos, history::FaultChange};
use firedrill_system::SystemError;
use tokio::sync::watch;

use super::{Shared, active::ActiveFault};
use crate::{
    evidence::Evidence,
    network::{
        error::LinkError,
        repair::{OperatorAccess, Repair},
    },
    resolve::LinkRules,
};

/// How long after the on-site time the link rules expire if nothing removes them.
const MARGIN: Duration = Duration::from_secs(5);

/// The result of an `until_repaired` fault.
pub(super) struct RepairResult {
    pub(super) began: Result<Evidence, LinkError>,
    /// Whether the links were restored.
    pub(super) healed: bool,
}

/// What ended the fault.
enum RepairMethod {
    ByTools(String),
    OnSite,
    /// The run cancelled the fault.
    Cancelled,
}

impl Shared {
    pub(super) async fn until_repaired(&self, fault: &ActiveFault, rules: &LinkRules, repair: Repair) -> RepairResult {
        let mut cancel = fault.cancel.subscribe();
        let began = self.clock.now();
        let on_site = began.plus(repair.on_site_after);
        self.record_change(fault, &fault.id, FaultChange::Requested);
        let observed = self.apply_rules(&fault.id, rules, on_site.plus(MARGIN)).await;
        match &observed {
            Ok(observed) => self.record_installed(fault, &fault.id, observed),
            Err(error) => self.record_change(
                fault,
                &fault.id,
                FaultChange::Indeterminate {
                    reason: error.to_string(),
                },
            ),
        }
        let (method, attempts, last_error) = self.await_repair(&mut cancel, began, repair).await;
        self.record_change(fault, &fault.id, FaultChange::HealRequested);
        let healed = match self.network.lift(&fault.id, rules).await {
            Ok(mut observed) => {
                let after = observed.at.since(began);
                let method = match method {
                    RepairMethod::ByTools(reached) => format!("by operator tools, which reached {reached}"),
                    RepairMethod::OnSite => "manually, by an operator on site".to_owned(),
                    RepairMethod::Cancelled => "when the steps ended".to_owned(),
                };
                let failed = match last_error {
                    Some(last_error) => {
                        format!("; {attempts} attempts by the tools failed, the last with: {last_error}")
                    }
                    None => String::new(),
                };
                observed.text = format!(
                    "repaired after {:.1} s {method}{failed}; {}",
                    after.as_secs_f64(),
                    observed.text
                );
                self.record_healed(fault, &fault.id, observed);
                true
            }
            Err(error) => {
                let reason = error.to_string();
                self.record_change(fault, &fault.id, FaultChange::HealFailed { reason });
                false
            }
        };
        RepairResult {
            began: observed,
            healed,
        }
    }

    /// Retries the tools until they reach a node or an operator is on site. Also returns the number of failed attempts
    /// and the last error.
    async fn await_repair(
        &self,
        cancel: &mut watch::Receiver<bool>,
        began: Nanos,
        repair: Repair,
    ) -> (RepairMethod, u32, Option<SystemError>) {
        let on_site = began.plus(repair.on_site_after);
        let (mut next, mut failed, mut last_error) = (began.plus(repair.noticed_after), 0, None);
        loop {
            let until = next.min(on_site);
            tokio::select! {
                biased;
                _ = cancel.wait_for(|cancelled| *cancelled) => return (RepairMethod::Cancelled, failed, last_error),
                () = self.clock.sleep_until(until) => {}
            }
            if self.clock.now() >= on_site {
                return (RepairMethod::OnSite, failed, last_error);
            }
            let attempt = tokio::select! {
                biased;
                _ = cancel.wait_for(|cancelled| *cancelled) => return (RepairMethod::Cancelled, failed, last_error),
                () = self.clock.sleep_until(on_site) => return (RepairMethod::OnSite, failed, last_error),
                attempt = self.nodes.reach(repair.tools) => attempt,
                () = self.clock.sleep(repair.try_every) => Err(SystemError::TimedOut(repair.try_every)),
            };
            match attempt {
                Ok(reached) => return (RepairMethod::ByTools(reached), failed, last_error),
                Err(reason) => (failed, last_error) = (failed + 1, Some(reason)),
            }
            next = next.plus(repair.try_every).max(self.clock.now());
        }
    }
}

impl crate::process::nodes::Nodes {
    /// Tries to reach any node with the operator tools.
    async fn reach(&self, tools: OperatorAccess) -> Result<String, SystemError> {
        match tools {
            OperatorAccess::InBand => self.system.operator_tools()?.probe_in_band_access().await,
            OperatorAccess::OutOfBand => {
                let observed = self.observe().await;
                let silent = || SystemError::Unavailable("no node answers on its direct address".to_owned());
                let first = observed.keys().next().ok_or_else(silent)?;
                Ok(format!("{first} on its direct address"))
            }
        }
    }
}
