//! Runs a flap: applies the same link rules repeatedly and records each burst as a separate fault.

use std::time::Duration;

use firedrill_core::{base::Nanos, history::FaultChange};
use tokio::sync::watch;

use super::{Shared, active::ActiveFault};
use crate::resolve::LinkRules;

/// How long after its scheduled end a burst's rules expire.
const BURST_MARGIN: Duration = Duration::from_secs(5);
/// Parameters of a running flap.
pub(super) struct FlapSchedule<'a> {
    pub(super) rules: &'a LinkRules,
    pub(super) on: Duration,
    pub(super) off: Duration,
    pub(super) times: u32,
}

/// The result of a flap's bursts.
#[derive(Default)]
pub(super) struct FlapResult {
    pub(super) effective: Option<Nanos>,
    pub(super) text: String,
    pub(super) unverified: bool,
    pub(super) failed: bool,
}

impl Shared {
    /// Runs the bursts on a schedule fixed at the start. On cancellation, heals the current burst and returns.
    pub(super) async fn flap(&self, fault: &ActiveFault, flap: FlapSchedule<'_>) -> FlapResult {
        let mut cancel = fault.cancel.subscribe();
        let began = self.clock.now();
        let mut bursts = FlapResult::default();
        let mut played = 0;
        for burst in 0..flap.times {
            let from = began.plus((flap.on + flap.off) * burst);
            if self.cancelled(&mut cancel, from).await {
                break;
            }
            played += 1;
            let id = format!("{}.{played}", fault.id);
            self.record_change(fault, &id, FaultChange::Requested);
            let until = from.plus(flap.on);
            // The rules expire on their own if this task is gone by then.
            match self.apply_rules(&fault.id, flap.rules, until.plus(BURST_MARGIN)).await {
                Ok(evidence) => {
                    bursts.effective = bursts.effective.or(Some(evidence.at));
                    self.record_installed(fault, &id, &evidence);
                }
                Err(error) => {
                    bursts.unverified = true;
                    self.record_change(
                        fault,
                        &id,
                        FaultChange::Indeterminate {
                            reason: error.to_string(),
                        },
                    );
                }
            }
            let cancelled = self.cancelled(&mut cancel, until).await;
            self.record_change(fault, &id, FaultChange::HealRequested);
            match self.network.lift(&fault.id, flap.rules).await {
                Ok(evidence) => self.record_healed(fault, &id, evidence),
                Err(error) => {
                    bursts.failed = true;
                    self.record_change(
                        fault,
                        &id,
                        FaultChange::HealFailed {
                            reason: error.to_string(),
                        },
                    );
                }
            }
            if cancelled {
                break;
            }
        }
        bursts.text = format!(
            "{played} of {} bursts on {} link directions",
            flap.times,
            flap.rules.len()
        );
        bursts
    }

    /// Sleeps until `at`. Returns true if the flap is cancelled first.
    async fn cancelled(&self, cancel: &mut watch::Receiver<bool>, at: Nanos) -> bool {
        tokio::select! {
            biased;
            _ = cancel.wait_for(|cancelled| *cancelled) => true,
            () = self.clock.sleep_until(at) => false,
        }
    }
}
