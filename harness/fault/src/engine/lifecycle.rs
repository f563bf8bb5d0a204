//! The lifecycle of a fault: journalled, applied once and undone once.

use std::sync::{Arc, atomic::AtomicU64};

use firedrill_backend::journal::{JournalAction, Undo};
use firedrill_core::{
    base::virtual_time,
    history::{
        FaultChange, FaultEvent,
        FaultOutcome::{self, Indeterminate, Installed, Skipped},
    },
};
use tokio::sync::watch;

use super::{Engine, FaultError, Injection};
use crate::{
    footprint::Footprint,
    injector::{ActiveFault, FaultContext, Injected, Injector, Stage},
    nodes::HealError,
    registry::FaultSpec,
};

impl Engine {
    /// Journals a fault and registers it as active.
    pub(super) async fn register(
        &self,
        event: FaultEvent,
        spec: &FaultSpec,
        footprint: Footprint,
    ) -> Result<FaultContext, FaultError> {
        let (id, shared) = (event.id.clone(), Arc::clone(&self.shared));
        if shared.active().contains_key(&id) {
            return Err(FaultError::AlreadyActive(id));
        }
        let act = JournalAction::Fault {
            id: id.clone(),
            kind: event.kind.clone(),
            targets: event.targets.clone(),
            undo: match footprint.ends_with_harness {
                true => Undo::EndsWithHarness,
                false => Undo::EndProcesses,
            },
        };
        let journal = shared.journal.clone();
        let state = Arc::new(ActiveFault {
            seq: virtual_time::blocking(move || journal.begin(act)).await??,
            lasts: spec.info().heals,
            has_bursts: spec.bursts() > 0,
            resolved_at: AtomicU64::new(event.resolved.unwrap_or(event.at).0),
            expires: event.at.plus(self.lease),
            event,
            footprint,
            cancel: watch::Sender::new(false),
            stage: tokio::sync::Mutex::new(Stage::Armed),
            ended: watch::Sender::new(false),
        });
        let registered = shared.active().entry(id.clone()).or_insert(Arc::clone(&state)).seq;
        let fault = FaultContext { shared, state };
        if registered != fault.state.seq {
            fault.unregister();
            return Err(FaultError::AlreadyActive(id));
        }
        Ok(fault)
    }
}

impl FaultContext {
    pub(super) async fn fire(&self, mut injector: Box<dyn Injector>) -> Injection {
        let (id, mut stage) = (self.id(), self.state.stage.lock().await);
        let injection = |outcome: FaultOutcome, lasts, effective, evidence| Injection {
            outcome: outcome.as_str(),
            lasts,
            targets: self.targets().to_vec(),
            effective,
            lasts_from: effective,
            evidence,
        };
        if !matches!(*stage, Stage::Armed) {
            return injection(Skipped, false, None, "healed before it was applied".to_owned());
        }
        if !self.state.has_bursts {
            self.record(id, FaultChange::Requested);
        }
        let injected = injector.inject(self).await;
        self.record_skipped_targets();
        let done = match injected {
            Ok(Injected::Active(seen)) => {
                self.record_injection(id, Ok(&seen));
                injection(Installed, self.state.lasts, Some(seen.at), seen.text)
            }
            Ok(Injected::Acknowledged { requested, at }) => {
                self.record_injection(id, Ok(&requested));
                Injection {
                    lasts_from: Some(at),
                    ..injection(Installed, self.state.lasts, Some(requested.at), requested.text)
                }
            }
            Ok(Injected::Finished { began, ended }) => {
                self.record_injection(id, Ok(&began));
                self.record_heal(id, Ok(ended));
                injection(Installed, false, Some(began.at), began.text)
            }
            Ok(Injected::Rejected(reason)) => {
                self.record(id, FaultChange::Skipped { reason: reason.clone() });
                injection(Skipped, false, None, reason)
            }
            Ok(Injected::Recorded {
                effective,
                text,
                confirmed,
                undone,
            }) => {
                let outcome = if confirmed && undone { Installed } else { Indeterminate };
                injection(outcome, !undone, effective, text)
            }
            Err(error) => {
                self.record_injection(id, Err(error.to_string()));
                injection(Indeterminate, self.state.lasts, None, error.to_string())
            }
        };
        if done.lasts {
            *stage = Stage::Applied(injector);
            self.start_lease();
        } else {
            // Otherwise a waiting heal would undo and record it a second time.
            *stage = Stage::Undone;
            self.unregister();
        }
        done
    }

    /// Marks the run inconclusive if some targets were skipped, because the fault then differs from the plan.
    fn record_skipped_targets(&self) {
        let (applied, skipped) = (self.targets().join(", "), self.state.footprint.not_running.join(", "));
        if !skipped.is_empty() {
            self.record_inconclusive(&format!("was applied to {applied} but not {skipped} (not running)"));
        }
    }

    pub(super) async fn heal(&self) -> Result<(), FaultError> {
        self.state.cancel.send_replace(true);
        // A fault in bursts is only healed here if the heal of a burst has failed, which that burst has recorded.
        let (id, is_recorded) = (self.id(), !self.state.has_bursts);
        let mut stage = self.state.stage.lock().await;
        let result = match &mut *stage {
            Stage::Undone => return Ok(()),
            Stage::Armed => Ok(()),
            Stage::Applied(injector) => {
                if is_recorded {
                    self.record(id, FaultChange::HealRequested);
                }
                match injector.heal(self).await {
                    Ok(evidence) if is_recorded => {
                        self.record_heal(id, Ok(evidence));
                        Ok(())
                    }
                    Ok(_) => Ok(()),
                    // The fault is undone, but the system did not recover. No heal is recorded, so the run cannot pass.
                    Err(HealError::NotReady(why)) => Err(FaultError::NotReady(format!("after fault `{id}`: {why}"))),
                    Err(HealError::Dirty(why)) => {
                        self.record_heal(id, Err(why.clone()));
                        return Err(FaultError::HealFailed(format!(
                            "fault `{id}` could not be undone: {why}"
                        )));
                    }
                }
            }
        };
        *stage = Stage::Undone;
        self.unregister();
        result
    }

    /// Heals the fault when its lease expires, even if the caller is gone.
    fn start_lease(&self) {
        let (fault, clock) = (self.clone(), self.clock());
        tokio::spawn(async move {
            let mut has_ended = fault.state.ended.subscribe();
            tokio::select! {
                biased;
                _ = has_ended.wait_for(|has_ended| *has_ended) => return,
                () = clock.sleep_until(fault.state.expires) => {}
            }
            // The heal records its own result, and does nothing if the fault is already healed.
            let _ = fault.heal().await;
        });
    }

    /// Removes a fault that has ended or was never applied.
    pub(super) fn unregister(&self) {
        {
            let mut active = self.shared.active();
            if active.get(self.id()).is_some_and(|active| active.seq == self.state.seq) {
                active.remove(self.id());
                if let Some(problem) = self.network().finish(self.id()) {
                    self.record_inconclusive(&problem);
                }
            }
        }
        // If this write is lost, a later sweep undoes the fault again, which is harmless.
        let _ = self.shared.journal.done(self.state.seq);
        self.state.ended.send_replace(true);
    }
}
