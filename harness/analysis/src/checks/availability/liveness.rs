//! Checks liveness: the service makes progress after all faults are healed (Dwork, Lynch and Stockmeyer, Consensus in
//! the Presence of Partial Synchrony, 1988).

use firedrill_core::{
    base::Nanos,
    history::{Class, HarnessKind, PathKind, Phase, SessionChange, SystemDrained},
};

use super::paths;
use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, delivery::PerDevice, describe},
    window::{DeviceEvent, History, Input, OperationCount, SystemView},
};

/// A shard is stuck only if at least this many operations had no success.
const ATTEMPTS_MIN: u64 = 10;

pub(crate) struct Liveness;

impl Checker for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn description(&self) -> &'static str {
        "after the last heal, every shard makes progress before the deadline, and every session gets messages"
    }

    fn policy(&self) -> Policy {
        Policy {
            depends_on_speed: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        // Per device, its highest sequence, and the one that its last session change reported as current.
        let mut devices = PerDevice::<(u64, Option<u64>)>::default();
        let mut current_at_timeout = None;
        Some(Monitor::new(move |input, history, system, tally| {
            match (input, input.on_device()) {
                (_, Some((_, device, event))) => {
                    let (shown, current) = devices.of(device);
                    match event {
                        DeviceEvent::Entry(entry) => *shown = entry.sequence.max(*shown),
                        DeviceEvent::Session(SessionChange::Current { sequence, .. }) => *current = Some(*sequence),
                        DeviceEvent::Session(_) => *current = None,
                    }
                }
                (Input::Harness(HarnessKind::NotDrained), _) => {
                    let current = devices.0.iter().filter(|(shown, current)| *current >= Some(*shown));
                    current_at_timeout.get_or_insert(current.count());
                }
                (Input::End, _) => check_drained(history, system, current_at_timeout.unwrap_or(0), tally),
                _ => {}
            }
        }))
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
        if healed < load_end {
            for kind in [PathKind::ToSession, PathKind::ToGroupMember, PathKind::ToOfflineSession] {
                paths::check(history, system, kind, tally);
            }
        }
        for ((class, shard), OperationCount { all: total, ok }) in system.count_operations(healed..load_end) {
            if ok > 0 {
                tally.add_assertions(1);
            } else if class == Class::Write {
                // They follow no schedule, so they may all have fallen into the moment after the heal.
                tally.inconclusive(|| format!("none of {total} single writes after the last heal was acknowledged"));
            } else if total >= ATTEMPTS_MIN {
                tally.add_assertions(1);
                tally.violated(healed, || {
                    let shard = if shard.is_empty() { "the service" } else { shard.as_str() };
                    format!("none of {total} operations ({}) on {shard} succeeded from the last heal at {} to the end of the load at {}{}", class.name(), describe::timestamp(healed), describe::timestamp(load_end), describe::why_not_recovered(history, system, None))
                });
            }
        }
    }
}

/// Returns when the last effective fault ended, `disturbed` if there was none, or `None` if one never ended.
fn last_heal(history: &History, system: &SystemView, disturbed: Nanos) -> Option<Nanos> {
    let ends: Option<Vec<Nanos>> = history
        .faults_affecting(system)
        .filter(|f| f.effective.is_some())
        .map(firedrill_core::history::FaultWindow::ended)
        .collect();
    Some(ends?.into_iter().max().unwrap_or(disturbed))
}

/// `current` devices had a stream, and had been reported up to date on it, when the drain timed out.
fn check_drained(history: &History, system: &SystemView, current: usize, tally: &mut CheckAccumulator) {
    let has_sessions = system.has_consumer() && !system.sessions.is_empty();
    // A session that gets nothing is starved, even if that kept the run from its steady state.
    let undisturbed = history.phases.start(Phase::WarmUp).filter(|_| has_sessions);
    let disturbed = history.phases.start(Phase::Disturb).or(undisturbed);
    let disturbed = history.phases.start(Phase::Drain).and(disturbed);
    let Some(healed) = disturbed.and_then(|at| last_heal(history, system, at)) else {
        return;
    };
    let timeout = history.harness.iter().find(|e| e.kind == HarnessKind::NotDrained);
    let Some(timeout) = timeout.filter(|_| system.events::<SystemDrained>().next().is_none()) else {
        return;
    };
    tally.add_assertions(1);
    // Sessions log in again after the drain, which may release what the system held back.
    let mut pending = system.deliveries_pending_at(if has_sessions { timeout.at } else { Nanos(u64::MAX) });
    if let Some(first) = pending.next() {
        let (missing, last) = pending.fold((1, first), |(count, _), it| (count + 1, it));
        tally.violated(timeout.at, || {
            format!(
                "{missing} deliveries were still pending when the drain timed out at {}; the last heal was at {}, and the \
                 latest is {} to {}",
                describe::timestamp(timeout.at),
                describe::timestamp(healed),
                describe::message(&last.item),
                describe::device(last.user, last.device)
            )
        });
        return;
    }
    if has_sessions {
        let at = describe::timestamp(timeout.at);
        return tally
            .inconclusive(|| format!("the drain timed out at {at}, perhaps because a session had not reconnected"));
    }
    let behind = system.devices.len() - current;
    tally.inconclusive(|| {
        format!(
            "the drain timed out at {} with no known pending deliveries, but {behind} devices had not been \
             reported up to date",
            describe::timestamp(timeout.at)
        )
    });
}
