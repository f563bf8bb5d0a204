//! The lifecycle of a fault: journalled, applied once and undone once.

use std::{
    collections::BTreeMap,
    sync::{Arc, MutexGuard, atomic::AtomicU64},
};

use firedrill_backend::journal::{JournalAction, Undo};
use firedrill_core::{
    base::{Nanos, lock, virtual_time},
    history::FaultChange,
};
use tokio::sync::watch;

use super::{
    FaultError, Injection, Shared,
    actions::InjectionOutcome,
    active::{ActiveFault, Stage},
    bursts::FlapSchedule,
};
use crate::{
    process::nodes::HealError,
    resolve::{Action, ResolvedFault},
};

impl Shared {
    pub(super) fn active(&self) -> MutexGuard<'_, BTreeMap<String, Arc<ActiveFault>>> {
        lock(&self.active)
    }

    pub(super) async fn register(
        &self,
        id: String,
        kind: &'static str,
        (resolved, resolved_at): (ResolvedFault, Nanos),
        needs: Vec<String>,
        expires: Nanos,
    ) -> Result<Arc<ActiveFault>, FaultError> {
        if self.active().contains_key(&id) {
            return Err(FaultError::AlreadyActive(id));
        }
        let act = JournalAction::Fault {
            id: id.clone(),
            kind: kind.to_owned(),
            targets: resolved.targets.clone(),
            undo: match resolved.action {
                Action::LinkRules(_)
                | Action::LimitConnections { .. }
                | Action::Flap { .. }
                | Action::UntilRepaired { .. }
                | Action::Load { .. }
                | Action::PauseClients { .. }
                | Action::Disconnect { .. }
                | Action::RestartClients { .. } => Undo::EndsWithHarness,
                _ => Undo::EndProcesses,
            },
        };
        let journal = self.journal.clone();
        let seq = virtual_time::blocking(move || journal.begin(act)).await??;
        let tracked = Arc::new(ActiveFault {
            id: id.clone(),
            kind,
            resolved,
            needs,
            resolved_at: AtomicU64::new(resolved_at.0),
            seq,
            expires,
            cancel: watch::Sender::new(false),
            stage: tokio::sync::Mutex::new(Stage::Armed),
            ended: watch::Sender::new(false),
        });
        let mut active = self.active();
        if active.contains_key(&id) {
            drop(active);
            self.unregister(&tracked);
            return Err(FaultError::AlreadyActive(id));
        }
        active.insert(id, Arc::clone(&tracked));
        Ok(tracked)
    }

    pub(super) async fn fire(self: &Arc<Self>, fault: &Arc<ActiveFault>, lasts: bool) -> Injection {
        let mut stage = fault.stage.lock().await;
        let injection = |outcome, lasts, effective, evidence| Injection {
            outcome,
            lasts,
            targets: fault.resolved.targets.clone(),
            effective,
            evidence,
        };
        if *stage != Stage::Armed {
            let reason = "healed before it was applied".to_owned();
            return injection("skipped", false, None, reason);
        }
        if let Action::Flap { rules, on, off, times } = &fault.resolved.action {
            *stage = Stage::Applied;
            let flap = FlapSchedule {
                rules,
                on: *on,
                off: *off,
                times: *times,
            };
            let bursts = self.flap(fault, flap).await;
            if bursts.failed {
                // The fault stays active so that the heal is retried.
                return injection("indeterminate", true, bursts.effective, bursts.text);
            }
            *stage = Stage::Undone;
            self.unregister(fault);
            let outcome = if bursts.unverified {
                "indeterminate"
            } else {
                "installed"
            };
            return injection(outcome, false, bursts.effective, bursts.text);
        }
        if let Action::UntilRepaired { rules, repair } = &fault.resolved.action {
            *stage = Stage::Applied;
            let repaired = self.until_repaired(fault, rules, *repair).await;
            if repaired.healed {
                *stage = Stage::Undone;
                self.unregister(fault);
            }
            // If the heal failed, the fault stays active so that it is retried.
            let lasts = !repaired.healed;
            return match repaired.began {
                Ok(seen) if repaired.healed => injection("installed", lasts, Some(seen.at), seen.text),
                Ok(seen) => injection("indeterminate", lasts, Some(seen.at), seen.text),
                Err(error) => injection("indeterminate", lasts, None, error.to_string()),
            };
        }
        if let Action::Operation(plan) = &fault.resolved.action {
            *stage = Stage::Applied;
            let done = self.run_operation(fault, plan).await;
            *stage = Stage::Undone;
            self.unregister(fault);
            return match done {
                Ok(began) => injection("installed", false, Some(began.at), began.text),
                Err(error) => injection("indeterminate", false, None, error.to_string()),
            };
        }
        self.record_change(fault, &fault.id, FaultChange::Requested);
        *stage = Stage::Applied;
        let applied = self.apply(fault).await;
        if matches!(
            applied,
            InjectionOutcome::Finished { .. } | InjectionOutcome::Rejected(_)
        ) {
            // Otherwise a waiting heal would undo and record it a second time.
            *stage = Stage::Undone;
        }
        drop(stage);
        self.record_skipped_targets(fault);
        let done = match applied {
            InjectionOutcome::Active(seen) => {
                self.record_installed(fault, &fault.id, &seen);
                injection("installed", lasts, Some(seen.at), seen.text)
            }
            InjectionOutcome::Finished { began, ended } => {
                self.record_installed(fault, &fault.id, &began);
                self.record_healed(fault, &fault.id, ended);
                self.unregister(fault);
                return injection("installed", false, Some(began.at), began.text);
            }
            InjectionOutcome::Rejected(reason) => {
                self.record_change(fault, &fault.id, FaultChange::Skipped { reason: reason.clone() });
                self.unregister(fault);
                return injection("skipped", false, None, reason);
            }
            InjectionOutcome::Unverified(reason) => {
                self.record_change(fault, &fault.id, FaultChange::Indeterminate { reason: reason.clone() });
                injection("indeterminate", lasts, None, reason)
            }
        };
        if lasts {
            self.start_lease(fault);
        } else {
            self.unregister(fault);
        }
        done
    }

    pub(super) async fn heal(&self, fault: &ActiveFault) -> Result<(), FaultError> {
        fault.cancel.send_replace(true);
        let is_flap = matches!(fault.resolved.action, Action::Flap { .. });
        let mut stage = fault.stage.lock().await;
        match *stage {
            Stage::Undone => return Ok(()),
            Stage::Armed => {
                *stage = Stage::Undone;
                self.unregister(fault);
                return Ok(());
            }
            Stage::Applied => {}
        }
        if !is_flap {
            self.record_change(fault, &fault.id, FaultChange::HealRequested);
        }
        // A flap has already healed its last burst, unless that failed.
        let healed = self.undo(fault).await;
        match healed {
            Ok(evidence) => {
                *stage = Stage::Undone;
                if !is_flap {
                    self.record_healed(fault, &fault.id, evidence);
                }
                self.unregister(fault);
                Ok(())
            }
            // The harness undid the fault, but the system did not recover. No heal is recorded, so the run cannot pass.
            Err(HealError::NotReady(reason)) => {
                *stage = Stage::Undone;
                self.unregister(fault);
                Err(FaultError::NotReady(format!("after fault `{}`: {reason}", fault.id)))
            }
            Err(HealError::Dirty(reason)) => {
                self.record_change(fault, &fault.id, FaultChange::HealFailed { reason: reason.clone() });
                Err(FaultError::HealFailed(format!(
                    "fault `{}` could not be undone: {reason}",
                    fault.id
                )))
            }
        }
    }

    /// Heals the fault when its lease expires, even if the caller is gone.
    fn start_lease(self: &Arc<Self>, fault: &Arc<ActiveFault>) {
        let (shared, fault) = (Arc::clone(self), Arc::clone(fault));
        tokio::spawn(async move {
            let mut has_ended = fault.ended.subscribe();
            tokio::select! {
                biased;
                _ = has_ended.wait_for(|has_ended| *has_ended) => return,
                () = shared.clock.sleep_until(fault.expires) => {}
            }
            // The heal records its own result, and does nothing if the fault is already healed.
            let _ = shared.heal(&fault).await;
        });
    }

    /// Removes a fault that has ended or was never applied.
    pub(super) fn unregister(&self, fault: &ActiveFault) {
        {
            let mut active = self.active();
            if active.get(&fault.id).is_some_and(|active| active.seq == fault.seq) {
                active.remove(&fault.id);
                if let Some(problem) = self.network.finish(&fault.id) {
                    self.record_inconclusive(fault, &problem);
                }
            }
        }
        // If this write is lost, a later sweep undoes the fault again, which is harmless.
        let _ = self.journal.done(fault.seq);
        fault.ended.send_replace(true);
    }
}
