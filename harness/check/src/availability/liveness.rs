//! Checks liveness: the service makes progress after all faults are healed (Dwork, Lynch and Stockmeyer, Consensus in
//! the Presence of Partial Synchrony, 1988).

use std::collections::BTreeMap;

use firedrill_core::{
    base::Nanos,
    history::{Class, DeviceEvent, HarnessKind, History, Outcome, Phase, SessionChange, SystemView},
};

use crate::{CheckAccumulator, Checker, Policy, describe};

/// A shard is stuck only if at least this many operations had no success.
const ATTEMPTS_MIN: u64 = 10;

pub(crate) struct Liveness;

impl Checker for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn description(&self) -> &'static str {
        "after the last heal, every shard makes progress before the deadline"
    }

    fn policy(&self) -> Policy {
        Policy {
            depends_on_speed: true,
            ..Policy::default()
        }
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        // Failures say nothing about recovery unless the service reached its steady state and the load ran to its end.
        let starts = |phase| history.phases.start(phase);
        let (Some(disturbed), Some(load_end)) = (starts(Phase::Disturb), starts(Phase::Drain)) else {
            tally.if_not_exercised("the run ended before reaching the steady state or the end of the load");
            return;
        };
        tally.if_not_exercised("no operation was scheduled after the last heal");
        let Some(healed) = last_heal(history, system, disturbed) else {
            return;
        };
        let mut shards: BTreeMap<(Class, &str), (u64, bool)> = BTreeMap::new();
        for operation in &system.operations {
            if operation.intended >= healed && operation.intended < load_end {
                let shard = shards.entry((operation.class, &operation.shard)).or_default();
                shard.0 += 1;
                shard.1 |= operation.outcome == Outcome::Ok;
            }
        }
        for ((class, shard), (total, succeeded)) in shards {
            if succeeded {
                tally.add_assertions(1);
            } else if class == Class::Write {
                // They follow no schedule, so they may all have fallen into the moment after the heal.
                tally.inconclusive(|| format!("none of {total} single writes after the last heal was acknowledged"));
            } else if total >= ATTEMPTS_MIN {
                tally.add_assertions(1);
                tally.violated(healed, || {
                    let shard = if shard.is_empty() { "the service" } else { shard };
                    format!("none of {total} operations ({}) on {shard} succeeded from the last heal at {} to the end of the load at {}{}", class.name(), describe::timestamp(healed), describe::timestamp(load_end), describe::why_not_recovered(history, system, None))
                });
            }
        }
        check_drained(history, system, healed, tally);
    }
}

/// Returns when the last effective fault ended, `disturbed` if there was none, or `None` if one never ended.
fn last_heal(history: &History, system: &SystemView, disturbed: Nanos) -> Option<Nanos> {
    let ends: Option<Vec<Nanos>> = history
        .faults_of(&system.name)
        .filter(|f| f.effective.is_some())
        .map(firedrill_core::history::FaultWindow::ended)
        .collect();
    Some(ends?.into_iter().max().unwrap_or(disturbed))
}

fn check_drained(history: &History, system: &SystemView, healed: Nanos, tally: &mut CheckAccumulator) {
    let timeout = history.harness.iter().find(|e| e.kind == HarnessKind::NotDrained);
    let pending = system.deliveries().filter(|d| d.is_due() && d.delivered.is_none());
    let Some(timeout) = timeout else { return };
    tally.add_assertions(1);
    let missing = pending.count();
    if missing > 0 {
        tally.violated(timeout.at, || {
            format!(
                "{missing} deliveries were still pending when the drain timed out at {}; the last heal was at {}",
                describe::timestamp(timeout.at),
                describe::timestamp(healed)
            )
        });
        return;
    }
    let behind = not_current(system, timeout.at);
    // With several systems, the drain timeout may belong to another one.
    if behind > 0 || history.systems.len() == 1 {
        tally.inconclusive(|| {
            format!(
                "the drain timed out at {} with no known pending deliveries, but {behind} devices had not been \
                 reported up to date",
                describe::timestamp(timeout.at)
            )
        });
    }
}

/// Counts the devices that, at `at`, had no stream or had not been reported up to date on it.
fn not_current(system: &SystemView, at: Nanos) -> usize {
    // Per device, its highest sequence, and the one that its last session change reported as current.
    let mut devices: BTreeMap<(u64, u32), (u64, Option<u64>)> = BTreeMap::new();
    for (_, device, event) in system.device_events().take_while(|(when, ..)| *when <= at) {
        let (shown, current) = devices.entry(device).or_default();
        match event {
            DeviceEvent::Entry(entry) => *shown = entry.sequence.max(*shown),
            DeviceEvent::Session(SessionChange::Current { sequence, .. }) => *current = Some(*sequence),
            DeviceEvent::Session(_) => *current = None,
        }
    }
    let settled = devices.values().filter(|(shown, current)| *current >= Some(*shown));
    system.devices.len() - settled.count()
}
