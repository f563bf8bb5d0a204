//! Derives the time windows of faults and phases from their events.

use std::collections::BTreeMap;

use super::{FaultChange, FaultEvent, Phase, PhaseEvent};
use crate::base::{Nanos, millis};

/// The outcome of injecting a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FaultOutcome {
    /// It was confirmed to take effect.
    Installed,
    /// It was not applicable.
    Skipped,
    /// It may or may not have taken effect. Also used if the history ends before confirmation.
    #[default]
    Indeterminate,
}

impl FaultOutcome {
    /// Returns the name used in run.json.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Installed => "installed",
            Self::Skipped => "skipped",
            Self::Indeterminate => "indeterminate",
        }
    }
}

/// One fault, from request to heal.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultWindow {
    /// Its id within the run.
    pub id: String,
    /// The fault kind.
    pub kind: String,
    /// The system.
    pub system: String,
    /// The targeted nodes or links.
    pub targets: Vec<String>,
    /// The affected shards, named as in an operation's `needs`.
    pub shards: Vec<String>,
    /// What it declares about itself.
    pub effects: super::FaultEffects,
    /// Whether it took effect.
    pub outcome: FaultOutcome,
    /// The time of the oldest status sample used to resolve the targets.
    pub resolved: Option<Nanos>,
    /// When injection was requested.
    pub requested: Option<Nanos>,
    /// The earliest instant at which it can have had an effect. Set only once evidence confirmed the fault.
    pub effective: Option<Nanos>,
    /// When healing was requested.
    pub heal_requested: Option<Nanos>,
    /// When it was healed, according to the evidence.
    pub healed: Option<Nanos>,
    /// Why healing failed.
    pub heal_failed: Option<String>,
    /// The evidence or reason for the outcome.
    pub evidence: String,
    /// For a burst, the id of the flap that it belongs to.
    pub parent: Option<String>,
    /// For a flap, the number of bursts. Otherwise 0.
    pub bursts: usize,
}

impl FaultWindow {
    fn new(event: &FaultEvent) -> Self {
        Self {
            id: event.id.clone(),
            kind: event.kind.clone(),
            system: event.system.clone(),
            targets: event.targets.clone(),
            shards: event.shards.clone(),
            effects: event.effects.clone(),
            outcome: FaultOutcome::Indeterminate,
            resolved: event.resolved,
            requested: None,
            effective: None,
            heal_requested: None,
            healed: None,
            heal_failed: None,
            evidence: "no evidence that it took effect".to_owned(),
            parent: None,
            bursts: 0,
        }
    }

    fn apply(&mut self, event: &FaultEvent) {
        merge(&mut self.targets, &event.targets);
        merge(&mut self.shards, &event.shards);
        match &event.change {
            FaultChange::Requested => self.requested = Some(event.at),
            FaultChange::Installed { effective, evidence } => {
                self.outcome = FaultOutcome::Installed;
                self.effective = Some(*effective);
                self.evidence.clone_from(evidence);
            }
            FaultChange::Skipped { reason } => {
                self.outcome = FaultOutcome::Skipped;
                self.evidence.clone_from(reason);
            }
            FaultChange::Indeterminate { reason } => {
                self.outcome = FaultOutcome::Indeterminate;
                self.evidence.clone_from(reason);
            }
            FaultChange::HealRequested => self.heal_requested = Some(event.at),
            FaultChange::Healed { healed, evidence } => {
                self.healed = Some(*healed);
                self.heal_failed = None;
                if !evidence.is_empty() {
                    self.evidence.push_str("; healed: ");
                    self.evidence.push_str(evidence);
                }
            }
            FaultChange::HealFailed { reason } => self.heal_failed = Some(reason.clone()),
        }
    }

    /// Returns when the fault ended, or `None` if it is still active. A fault that needs no heal, such as a restart or
    /// leader transfer, ends when it takes effect.
    #[must_use]
    pub fn ended(&self) -> Option<Nanos> {
        match (self.healed, self.heal_requested) {
            (Some(healed), _) => Some(healed),
            (None, None) if self.heal_failed.is_none() => self.effective,
            _ => None,
        }
    }

    /// Returns the systems at the two ends of each of its links, if it is a fault between systems. Otherwise returns none.
    pub fn linked_systems(&self) -> impl Iterator<Item = (&str, &str)> {
        self.targets.iter().filter_map(|link| {
            let (from, to) = link.strip_suffix("/peer")?.split_once("->")?;
            Some((
                crate::target::split_qualified(from)?.1,
                crate::target::split_qualified(to)?.1,
            ))
        })
    }
}

fn merge(into: &mut Vec<String>, from: &[String]) {
    for name in from {
        if !into.contains(name) {
            into.push(name.clone());
        }
    }
}

/// Returns the faults in the order in which they took effect. A flap (`2-flap`) precedes its bursts (`2-flap.1`,
/// `2-flap.2`), and is derived from them if it has no events of its own.
#[must_use]
pub fn fault_windows(events: &[FaultEvent]) -> Vec<FaultWindow> {
    let mut windows: BTreeMap<String, FaultWindow> = BTreeMap::new();
    for event in events {
        windows
            .entry(event.id.clone())
            .or_insert_with(|| FaultWindow::new(event))
            .apply(event);
    }
    let mut bursts_by_parent: BTreeMap<String, Vec<FaultWindow>> = BTreeMap::new();
    for window in windows.values_mut() {
        if let Some(parent) = parent_of(&window.id) {
            window.parent = Some(parent.to_owned());
            bursts_by_parent
                .entry(parent.to_owned())
                .or_default()
                .push(window.clone());
        }
    }
    for (id, bursts) in bursts_by_parent {
        let own = windows.remove(&id);
        windows.insert(id.clone(), combined(id, own, &bursts));
    }
    let mut windows: Vec<_> = windows.into_values().collect();
    windows.sort_by_key(|w| (w.effective.or(w.requested).unwrap_or_default(), w.bursts == 0));
    windows
}

/// Returns the parent id of a burst: `2-flap` for `2-flap.3`.
fn parent_of(id: &str) -> Option<&str> {
    let (parent, number) = id.rsplit_once('.')?;
    (!number.is_empty() && number.bytes().all(|b| b.is_ascii_digit())).then_some(parent)
}

fn combined(id: String, own: Option<FaultWindow>, bursts: &[FaultWindow]) -> FaultWindow {
    let first = &bursts[0];
    let mut combined = own.unwrap_or_else(|| FaultWindow {
        kind: first.kind.clone(),
        ..first.clone()
    });
    for burst in bursts {
        merge(&mut combined.targets, &burst.targets);
        merge(&mut combined.shards, &burst.shards);
    }
    let confirmed = bursts.iter().filter(|b| b.outcome == FaultOutcome::Installed).count();
    combined.outcome = match confirmed {
        n if n == bursts.len() => FaultOutcome::Installed,
        0 if bursts.iter().all(|b| b.outcome == FaultOutcome::Skipped) => FaultOutcome::Skipped,
        _ => FaultOutcome::Indeterminate,
    };
    combined.evidence = format!(
        "{confirmed} of {} bursts confirmed; the first: {}",
        bursts.len(),
        first.evidence
    );
    combined.requested = earliest(bursts.iter().map(|b| b.requested)).or(combined.requested);
    combined.effective = earliest(bursts.iter().map(|b| b.effective)).or(combined.effective);
    combined.heal_requested = bursts.iter().filter_map(|b| b.heal_requested).max();
    combined.healed = bursts
        .iter()
        .all(|b| b.healed.is_some())
        .then(|| bursts.iter().filter_map(|b| b.healed).max())
        .flatten();
    combined.heal_failed = bursts.iter().find_map(|b| b.heal_failed.clone());
    combined.parent = None;
    combined.bursts = bursts.len();
    combined.id = id;
    combined
}

fn earliest(times: impl Iterator<Item = Option<Nanos>>) -> Option<Nanos> {
    times.flatten().min()
}

/// The start time of each phase, and the CPU time of the harness at that time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Phases {
    starts: Vec<(Phase, Nanos)>,
    processor_ms: Vec<Option<f64>>,
}

impl Phases {
    /// Collects the phases in time order. If the run returned to an earlier phase because the steady state was lost,
    /// the abandoned phases are dropped, so each phase starts once.
    #[must_use]
    pub fn new(events: &[PhaseEvent]) -> Self {
        let mut in_time: Vec<_> = events.iter().collect();
        in_time.sort_by_key(|e| e.at);
        let mut kept: Vec<&PhaseEvent> = Vec::new();
        for event in in_time {
            while kept.last().is_some_and(|last| last.phase > event.phase) {
                kept.pop();
            }
            if kept.last().is_none_or(|last| last.phase < event.phase) {
                kept.push(event);
            }
        }
        Self {
            starts: kept.iter().map(|e| (e.phase, e.at)).collect(),
            processor_ms: kept.iter().map(|e| e.processor_ms).collect(),
        }
    }

    /// Returns the average number of processors that the harness used, from the steady phase (or else the disturb
    /// phase) to the end of the load. Returns `None` if the history lacks the data.
    #[must_use]
    pub fn processors(&self) -> Option<f64> {
        let first = |from: Phase| self.starts.iter().position(|(phase, _)| *phase >= from);
        let (from, to) = first(Phase::Steady).zip(first(Phase::Drain))?;
        let used = self.processor_ms[to]? - self.processor_ms[from]?;
        let elapsed = millis(self.starts[to].1.since(self.starts[from].1));
        (elapsed > 0.0).then(|| used / elapsed)
    }

    /// Returns when `phase` began.
    #[must_use]
    pub fn start(&self, phase: Phase) -> Option<Nanos> {
        self.starts.iter().find(|(p, _)| *p == phase).map(|(_, at)| *at)
    }

    /// Returns the start and end of `phase`. The last phase ends at `ended`.
    #[must_use]
    pub fn window(&self, phase: Phase, ended: Nanos) -> Option<(Nanos, Nanos)> {
        let index = self.starts.iter().position(|(p, _)| *p == phase)?;
        let end = self.starts.get(index + 1).map_or(ended, |(_, at)| *at);
        Some((self.starts[index].1, end.max(self.starts[index].1)))
    }

    /// Returns all phases in order, with their start times.
    #[must_use]
    pub fn all(&self) -> &[(Phase, Nanos)] {
        &self.starts
    }

    /// Returns when the load ended: the start of the first phase after it.
    #[must_use]
    pub fn load_end(&self) -> Option<Nanos> {
        self.starts.iter().find(|(p, _)| *p >= Phase::Drain).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::build;

    fn event(at: u64, id: &str, change: FaultChange) -> FaultEvent {
        build::fault(Nanos::from_millis(at), id, &format!("n{at}"), change)
    }

    fn installed(at: u64) -> FaultChange {
        build::installed(Nanos::from_millis(at))
    }

    fn heal(at: u64) -> FaultChange {
        build::healed(Nanos::from_millis(at))
    }

    fn at(phase: Phase, ms: u64) -> PhaseEvent {
        PhaseEvent::new(Nanos::from_millis(ms), phase)
    }

    #[test]
    fn cpu_usage_covers_steady_phase_to_load_end() {
        let at = |phase, ms, used| PhaseEvent {
            at: Nanos::from_millis(ms),
            phase,
            processor_ms: used,
        };
        let events = [
            at(Phase::WarmUp, 0, Some(900.0)),
            at(Phase::Steady, 1000, Some(1000.0)),
            at(Phase::Drain, 5000, Some(2000.0)),
            at(Phase::Fence, 6000, Some(9000.0)),
        ];
        assert_eq!(Phases::new(&events).processors(), Some(0.25));
        let silent = events.map(|event| PhaseEvent::new(event.at, event.phase));
        assert_eq!(Phases::new(&silent).processors(), None);
    }

    #[test]
    fn window_uses_evidence_times() {
        let windows = fault_windows(&[
            event(10, "1-kill", FaultChange::Requested),
            event(14, "1-kill", installed(12)),
            event(20, "1-kill", FaultChange::HealRequested),
            event(25, "1-kill", heal(24)),
        ]);
        assert_eq!(windows[0].effective, Some(Nanos::from_millis(12)));
        assert_eq!(windows[0].ended(), Some(Nanos::from_millis(24)));
        assert_eq!(windows[0].outcome, FaultOutcome::Installed);
    }

    #[test]
    fn unconfirmed_fault_is_indeterminate() {
        let windows = fault_windows(&[event(10, "1-kill", FaultChange::Requested)]);
        assert_eq!(windows[0].outcome, FaultOutcome::Indeterminate);
        assert_eq!(windows[0].ended(), None);
    }

    #[test]
    fn flap_spans_first_effect_to_last_heal() {
        let windows = fault_windows(&[
            event(1, "2-flap.1", installed(10)),
            event(2, "2-flap.1", heal(14)),
            event(3, "2-flap.2", installed(17)),
            event(4, "2-flap.2", heal(21)),
        ]);
        assert_eq!(windows.len(), 3);
        assert_eq!(windows[0].id, "2-flap");
        assert_eq!(windows[0].bursts, 2);
        assert_eq!(windows[0].effective, Some(Nanos::from_millis(10)));
        assert_eq!(windows[0].healed, Some(Nanos::from_millis(21)));
        assert_eq!(windows[1].parent.as_deref(), Some("2-flap"));
    }

    #[test]
    fn unconfirmed_burst_makes_flap_indeterminate() {
        let skipped = FaultChange::Skipped {
            reason: "no".to_owned(),
        };
        let windows = fault_windows(&[event(1, "2-flap.1", installed(10)), event(3, "2-flap.2", skipped)]);
        assert_eq!(
            windows.iter().find(|w| w.bursts == 2).unwrap().outcome,
            FaultOutcome::Indeterminate
        );
    }

    #[test]
    fn unconfirmed_heal_does_not_end_fault() {
        let windows = fault_windows(&[
            event(1, "1-kill", installed(10)),
            event(3, "1-kill", FaultChange::HealRequested),
        ]);
        assert_eq!(windows[0].ended(), None);
        let momentary = fault_windows(&[event(1, "1-restart", installed(10))]);
        assert_eq!(momentary[0].ended(), Some(Nanos::from_millis(10)));
    }

    #[test]
    fn phase_ends_when_next_begins() {
        let phases = Phases::new(&[at(Phase::Steady, 5), at(Phase::Disturb, 9), at(Phase::Drain, 20)]);
        let end = Nanos::from_millis(30);
        assert_eq!(
            phases.window(Phase::Steady, end),
            Some((Nanos::from_millis(5), Nanos::from_millis(9)))
        );
        assert_eq!(phases.window(Phase::Drain, end).unwrap().1, end);
        assert_eq!(phases.window(Phase::Fence, end), None);
        assert_eq!(phases.load_end(), Some(Nanos::from_millis(20)));
    }

    #[test]
    fn lost_steady_state_counts_as_warm_up() {
        let broken = [at(Phase::WarmUp, 1), at(Phase::Steady, 5), at(Phase::WarmUp, 7)];
        let phases = Phases::new(&broken);
        assert_eq!(phases.start(Phase::Steady), None);
        assert_eq!(phases.start(Phase::WarmUp), Some(Nanos::from_millis(1)));

        let mut recovered = broken.to_vec();
        recovered.extend([at(Phase::Steady, 12), at(Phase::Disturb, 20)]);
        let steady = Phases::new(&recovered).window(Phase::Steady, Nanos::from_millis(30));
        assert_eq!(steady, Some((Nanos::from_millis(12), Nanos::from_millis(20))));
    }
}
