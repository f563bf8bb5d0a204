//! Records fault events in the history.

use std::sync::atomic::Ordering;

use firedrill_core::{
    base::Nanos,
    history::{Event, FaultChange, FaultEvent, HarnessEvent, HarnessKind},
};

use super::{Shared, active::ActiveFault};
use crate::evidence::Evidence;

impl Shared {
    /// Records an event for a fault that has no targets.
    pub(super) fn record_without_targets(&self, id: &str, kind: &str, resolved_at: Nanos, change: FaultChange) {
        self.record_event((id, kind), (&[], &[]), resolved_at, change);
    }

    pub(super) fn record_change(&self, fault: &ActiveFault, id: &str, change: FaultChange) {
        let resolved_at = Nanos(fault.resolved_at.load(Ordering::Relaxed));
        self.record_event(
            (id, fault.kind),
            (&fault.resolved.targets, &fault.needs),
            resolved_at,
            change,
        );
    }

    fn record_event(
        &self,
        (id, kind): (&str, &str),
        (targets, needs): (&[String], &[String]),
        resolved: Nanos,
        change: FaultChange,
    ) {
        self.recorder.record(Event::Fault(FaultEvent {
            at: self.clock.now(),
            id: id.to_owned(),
            kind: kind.to_owned(),
            system: self.nodes.system.name().to_owned(),
            targets: targets.to_vec(),
            needs: needs.to_vec(),
            resolved: Some(resolved),
            change,
        }));
    }

    /// Marks the run inconclusive if some targets were skipped, because the fault then differs from the plan.
    pub(super) fn record_skipped_targets(&self, fault: &ActiveFault) {
        let not_running = &fault.resolved.not_running;
        if not_running.is_empty() {
            return;
        }
        let (applied, skipped) = (fault.resolved.targets.join(", "), not_running.join(", "));
        self.record_inconclusive(
            fault,
            &format!("was applied to {applied} but not {skipped} (not running)"),
        );
    }

    /// Marks the run inconclusive because `fault` did less than planned. `problem` follows the fault's ID.
    pub(super) fn record_inconclusive(&self, fault: &ActiveFault, problem: &str) {
        self.recorder.record(Event::Harness(HarnessEvent {
            at: self.clock.now(),
            kind: HarnessKind::NotTriggered,
            text: format!("fault {} {problem}", fault.id),
        }));
    }

    pub(super) fn record_installed(&self, fault: &ActiveFault, id: &str, evidence: &Evidence) {
        let change = FaultChange::Installed {
            effective: evidence.at,
            evidence: evidence.text.clone(),
        };
        self.record_change(fault, id, change);
    }

    pub(super) fn record_healed(&self, fault: &ActiveFault, id: &str, evidence: Evidence) {
        let change = FaultChange::Healed {
            healed: evidence.at,
            evidence: evidence.text,
        };
        self.record_change(fault, id, change);
    }
}
