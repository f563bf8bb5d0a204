//! Episodes: the reference times from which each fault's metrics are measured.

use std::time::Duration;

use firedrill_core::{
    base::{Nanos, millis},
    history::{FaultOutcome, FaultWindow, Phase},
};

use crate::{
    metrics::Measurement,
    window::{History, SystemView},
};

/// The name of the row for the whole run.
pub const RUN: &str = "run";

/// Faults that start closer together than this cannot be told apart by timing.
const SEPARATION: Duration = Duration::from_millis(500);
/// How long after a fault's start or end the system's direct reaction may come.
pub(crate) const REACTION: Duration = Duration::from_secs(2);

/// The fault and time window that one row of metrics covers.
#[derive(Clone, Debug, PartialEq)]
pub struct Episode {
    /// The fault's id, or [`RUN`].
    pub fault: String,
    /// When the fault took effect. Most metrics count from here.
    pub effective: Nanos,
    /// The start of the window for gaps. For a fault this is `effective`. For the whole run it is the steady phase, so
    /// that outages unrelated to any fault are also seen.
    pub watched_from: Nanos,
    /// The start of the segment that is being measured. It is zero unless earlier segments have been closed.
    pub(crate) segment_start: Nanos,
    /// When this fault and all overlapping ones had ended, or `None` if one never did.
    pub healed: Option<Nanos>,
    /// Whether the fault needed healing, so that metrics from the heal apply.
    pub heals: bool,
    /// The end of the episode: the start of the first fault after the heal, or the end of the load.
    pub horizon: Nanos,
    /// The affected shards. Empty means all.
    pub shards: Vec<String>,
    /// The targets of the fault, or of all faults for the whole run.
    pub targets: Vec<String>,
    /// The start and end of each other fault, sorted by start.
    pub others: Vec<(Nanos, Option<Nanos>)>,
}

impl Episode {
    /// Returns the part of the episode that lies in the segment from `start` on.
    pub(crate) fn in_segment(mut self, start: Nanos) -> Self {
        (self.segment_start, self.watched_from) = (start, self.watched_from.max(start));
        self
    }

    /// Returns the time from which the segment's operations count: the effect, or else the start of the segment.
    pub(crate) fn counted_from(&self) -> Nanos {
        self.effective.max(self.segment_start)
    }

    /// Returns the time between the effect and the heal that lies in the segment.
    pub(crate) fn until_heal(&self) -> (Nanos, Nanos) {
        let end = self.healed.unwrap_or(self.horizon).min(self.horizon);
        (self.counted_from(), end.max(self.segment_start))
    }

    /// Returns the time from which the metrics after the heal count, if they apply and there was a heal.
    pub(crate) fn heal(&self) -> Option<Nanos> {
        self.healed.filter(|_| self.heals)
    }

    /// Returns whether `at` is at or after the start of the first fault that follows the heal.
    pub(crate) fn superseded(&self, at: Nanos) -> bool {
        at >= self.horizon && self.others.binary_search_by_key(&self.horizon, |it| it.0).is_ok()
    }

    /// Returns the starts of the faults that begin during the episode or end it.
    pub(crate) fn later_faults(&self) -> impl Iterator<Item = Nanos> {
        let later = &self.others[self.others.partition_point(|it| it.0 <= self.counted_from())..];
        later.iter().map(|it| it.0).take_while(|at| *at <= self.horizon)
    }

    /// Returns whether another fault, or the system's reaction to its end, overlaps the time from `from` to `to`.
    pub(crate) fn has_other_fault(&self, from: Nanos, to: Nanos) -> bool {
        let mut begun = self.others.iter().take_while(|(begin, _)| *begin < to);
        begun.any(|(_, ended)| ended.is_none_or(|ended| from <= ended.plus(REACTION)))
    }

    /// Returns whether a disturbance from `onset` to `end` began and ended with a later fault.
    pub(crate) fn caused_by_later(&self, onset: Nanos, end: Nanos) -> bool {
        let earliest = self.effective.plus(SEPARATION).max(onset.minus(REACTION));
        let later = &self.others[self.others.partition_point(|(begin, _)| *begin < earliest)..];
        let mut near = later.iter().take_while(|(begin, _)| *begin <= onset);
        near.any(|(_, ended)| ended.is_none_or(|ended| end <= ended.plus(REACTION)))
    }

    /// Moves the value of a time to first success that lies beyond the next fault's start towards the time to recover. Its
    /// limits stay the same.
    ///
    /// A sparse series can meet one burst after another, and so have no success long after the others have recovered.
    pub(crate) fn up_to_recovery(&self, first_success: Measurement, recovered: Measurement) -> Measurement {
        let next_fault = millis(self.horizon.since(self.effective));
        match (first_success, recovered.value()) {
            (Measurement::Value { value, below, above }, Some(outage))
                if self.superseded(self.horizon) && outage > 0.0 && value > outage.max(next_fault) =>
            {
                let earlier = (value - outage).min(below);
                let rounded = |ms: f64| (ms * 1e3).round() / 1e3;
                Measurement::Value {
                    value: rounded(value - earlier),
                    below: rounded(below - earlier),
                    above: rounded(above + earlier),
                }
            }
            _ => first_success,
        }
    }

    /// Lowers the lower limit of a time counted from `origin` by the part that falls after the next fault's start:
    /// either fault may be responsible for that part.
    pub(crate) fn widen(&self, origin: Option<Nanos>, measurement: Measurement) -> Measurement {
        match (measurement, origin) {
            (Measurement::Value { value, below, .. }, Some(origin)) if self.superseded(self.horizon) => {
                measurement.including(value.min(millis(self.horizon.since(origin))) - below)
            }
            _ => measurement,
        }
    }
}

/// Returns the earliest time at which the fault can have had an effect. Clients may notice before it is confirmed.
pub(crate) fn start(fault: &FaultWindow) -> Nanos {
    fault
        .requested
        .into_iter()
        .chain(fault.effective)
        .min()
        .unwrap_or_default()
}

/// Returns one episode for the whole run and one for each fault or burst that took effect.
#[must_use]
pub fn episodes(history: &History, system: &SystemView) -> Vec<Episode> {
    episodes_until(history, system, Nanos(u64::MAX), |_| true)
}

/// Returns the episode of the whole run and those of the faults whose id `is_wanted`, as if the run had ended at `end`.
pub(crate) fn episodes_until(
    history: &History,
    system: &SystemView,
    end: Nanos,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<Episode> {
    let confirmed: Vec<FaultWindow> = history
        .faults_affecting(system)
        .filter(|f| f.effective.is_some() && (f.outcome == FaultOutcome::Installed || f.bursts > 0))
        .filter(|fault| start(fault) < end)
        .map(|fault| seen_from(system, fault.clone()))
        .collect();
    let load_end = history.load_end().min(end);
    let mut episodes = vec![whole_run(history, &confirmed, load_end)];
    for fault in confirmed.iter().filter(|it| is_wanted(&it.id)) {
        let others: Vec<_> = confirmed
            .iter()
            .filter(|other| other.id != fault.id && !same_fault(fault, other) && other.bursts == 0)
            .map(|other| (start(other), other.ended()))
            .collect();
        episodes.push(fault_episode(fault, others, load_end));
    }
    episodes
}

/// Removes the nodes and shards from a fault of another system, because the same names mean different things there.
fn seen_from(system: &SystemView, mut fault: FaultWindow) -> FaultWindow {
    if fault.system != system.name {
        (fault.targets, fault.shards) = (Vec::new(), Vec::new());
    }
    fault
}

/// Returns whether one is a burst of the other, which makes them the same fault rather than overlapping faults.
fn same_fault(a: &FaultWindow, b: &FaultWindow) -> bool {
    a.parent.as_deref() == Some(&b.id) || b.parent.as_deref() == Some(&a.id)
}

fn fault_episode(fault: &FaultWindow, mut others: Vec<(Nanos, Option<Nanos>)>, load_end: Nanos) -> Episode {
    let effective = fault.effective.unwrap_or_default();
    let mut ended = fault.ended();
    // Extend the end over all transitively overlapping faults.
    others.sort_by_key(|(effective, _)| *effective);
    for (begin, end) in &others {
        let overlaps = ended.is_some_and(|own_end| *begin < own_end) && end.is_none_or(|end| end > effective);
        if overlaps {
            ended = end.and_then(|end| ended.map(|own_end| own_end.max(end)));
        }
    }
    let horizon = ended
        .and_then(|ended| others.iter().map(|(begin, _)| *begin).find(|begin| *begin >= ended))
        .map_or(load_end, |begin| begin.min(load_end));
    Episode {
        fault: fault.id.clone(),
        effective,
        watched_from: effective,
        segment_start: Nanos(0),
        healed: ended,
        heals: fault.healed.is_some() || fault.heal_requested.is_some() || fault.heal_failed.is_some(),
        horizon: horizon.max(effective),
        shards: fault.shards.clone(),
        targets: fault.targets.clone(),
        others,
    }
}

fn whole_run(history: &History, confirmed: &[FaultWindow], load_end: Nanos) -> Episode {
    let effective = confirmed
        .iter()
        .filter_map(|f| f.effective)
        .min()
        .or_else(|| history.phases.start(Phase::Disturb))
        .or_else(|| history.phases.start(Phase::Steady))
        .unwrap_or_default();
    let ended: Option<Vec<Nanos>> = confirmed.iter().map(FaultWindow::ended).collect();
    let mut shards: Vec<String> = Vec::new();
    // A fault that names no shards may affect all of them.
    if confirmed.iter().all(|f| !f.shards.is_empty()) {
        shards = confirmed.iter().flat_map(|f| f.shards.clone()).collect();
        shards.sort_unstable();
        shards.dedup();
    }
    Episode {
        fault: RUN.to_owned(),
        effective,
        watched_from: history.phases.start(Phase::Steady).unwrap_or(effective).min(effective),
        segment_start: Nanos(0),
        healed: ended.and_then(|ended| ended.into_iter().max()),
        heals: confirmed
            .iter()
            .any(|f| f.healed.is_some() || f.heal_requested.is_some()),
        horizon: load_end.max(effective),
        shards,
        targets: confirmed.iter().flat_map(|f| f.targets.clone()).collect(),
        others: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::recovery::tests::at;

    fn fault(id: &str, from: u64, to: Option<u64>) -> FaultWindow {
        FaultWindow {
            id: id.to_owned(),
            kind: "kill".to_owned(),
            system: "main".to_owned(),
            targets: Vec::new(),
            shards: Vec::new(),
            effects: Default::default(),
            outcome: FaultOutcome::Installed,
            resolved: None,
            requested: Some(at(from)),
            effective: Some(at(from)),
            heal_requested: to.map(at),
            healed: to.map(at),
            heal_failed: None,
            evidence: String::new(),
            parent: None,
            bursts: 0,
        }
    }

    #[test]
    fn overlapping_faults_share_the_last_heal() {
        let first = fault("1", 10, Some(20));
        let others = vec![(at(15), Some(at(30))), (at(28), Some(at(40))), (at(90), Some(at(95)))];
        let episode = fault_episode(&first, others, at(1000));
        assert_eq!(episode.healed, Some(at(40)), "the chain of overlaps ends at 40");
        assert_eq!(episode.horizon, at(90));
    }

    #[test]
    fn first_success_beyond_the_next_fault_is_shown_near_the_recovery() {
        let episode = fault_episode(
            &fault("1", 0, Some(4000)),
            vec![(at(7000), Some(at(11_000)))],
            at(60_000),
        );
        let starved = episode.widen(Some(at(0)), Measurement::millis(33_000.0, 100.0));
        for (recovered, value) in [(6600.0, 6900.0), (13_000.0, 13_000.0), (40_000.0, 33_000.0)] {
            let shown = episode.up_to_recovery(starved, Measurement::millis(recovered, 50.0));
            assert_eq!(
                (shown.value(), shown.low(), shown.high()),
                (Some(value), Some(6900.0), Some(33_100.0))
            );
        }
    }

    #[test]
    fn unhealed_overlap_leaves_episode_unhealed() {
        let episode = fault_episode(&fault("1", 10, Some(20)), vec![(at(15), None)], at(1000));
        assert_eq!(episode.healed, None);
        assert_eq!(episode.horizon, at(1000));
    }

    #[test]
    fn earlier_healed_fault_does_not_overlap() {
        let episode = fault_episode(&fault("2", 50, Some(60)), vec![(at(10), Some(at(20)))], at(1000));
        assert_eq!(episode.healed, Some(at(60)));
        assert_eq!(episode.horizon, at(1000));
    }
}
