//! Measures how long an admin operation left a replica group with fewer up-to-date replicas than at its start.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{Move, Observed},
};

use crate::window::SystemView;

/// A replica is up to date if it has applied everything committed this long ago. The slack is needed because nodes are
/// polled at different instants under load, and samples are recorded every 200 ms.
const LAG_MAX: Duration = Duration::from_millis(500);

/// Duration of reduced redundancy, and its error bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReducedRedundancy {
    pub(crate) duration: Duration,
    pub(crate) bound: Duration,
}

/// The number of up-to-date replicas of each group over time.
pub(crate) struct Redundancy {
    changes: Vec<Change>,
    last_sample: Nanos,
}

struct Change {
    at: Nanos,
    /// The time since the same node's previous sample.
    bound: Duration,
    counts: BTreeMap<String, usize>,
}

impl Redundancy {
    pub(crate) fn of(system: &SystemView) -> Self {
        let (mut replicas, mut changes) = (Replicas::default(), Vec::<Change>::new());
        for sample in &system.observed {
            let (at, bound, counts) = (sample.at, sample.at.since(replicas.record(sample)), replicas.counts());
            if changes.last().is_none_or(|last| last.counts != counts) {
                changes.push(Change { at, bound, counts });
            }
        }
        let last_sample = system.observed.last().map_or(Nanos(0), |sample| sample.at);
        Self { changes, last_sample }
    }

    /// Returns how long some group had fewer up-to-date replicas than at `began`, or `None` unless nodes reported both
    /// before and after that.
    pub(crate) fn reduced(&self, (began, ended): (Nanos, Nanos), until: Nanos) -> Option<ReducedRedundancy> {
        let (before, after) = self.changes.split_at(self.changes.partition_point(|it| it.at <= began));
        let initial = &before.last()?.counts;
        if initial.is_empty() || self.last_sample <= began {
            return None;
        }
        let (mut total, mut fewer_since) = (ReducedRedundancy::default(), None);
        for change in after.iter().take_while(|it| it.at <= until) {
            let fewer = initial
                .iter()
                .any(|(group, count)| change.counts.get(group).unwrap_or(&0) < count);
            match (fewer, fewer_since) {
                (_, None) if change.at > ended => break,
                (true, None) => fewer_since = Some(change.at),
                (false, Some(since)) => {
                    fewer_since = None;
                    total.duration += change.at.since(since);
                }
                _ => continue,
            }
            total.bound += change.bound;
        }
        total.duration += fewer_since.map_or(Duration::ZERO, |since| until.since(since));
        Some(total)
    }
}

/// The known state of a system's replicas at one instant.
#[derive(Default)]
struct Replicas {
    /// By node: the time of its last sample, and the groups for which it was up to date then.
    latest: BTreeMap<String, (Nanos, BTreeSet<String>)>,
    /// By group: each increase of the commit index, with the time it was first observed.
    commits: BTreeMap<String, Vec<(Nanos, u64)>>,
    /// Epoch of the newest placement map, whose moves are in `moves`.
    epoch: u64,
    moves: Vec<Move>,
}

impl Replicas {
    /// Records a status sample and returns the time of the node's previous sample.
    fn record(&mut self, sample: &Observed) -> Nanos {
        let groups = sample.status.iter().flat_map(|status| &status.groups);
        let mut up_to_date = BTreeSet::new();
        for group in groups {
            let commits = self.commits.entry(group.group.clone()).or_default();
            if commits.last().is_none_or(|(_, known)| group.commit > *known) {
                commits.push((sample.at, group.commit));
            }
            let old = sample.at.minus(LAG_MAX);
            let then = commits.partition_point(|(at, _)| *at <= old);
            let needed = then.checked_sub(1).map_or(0, |last| commits[last].1);
            if group.applied >= needed {
                up_to_date.insert(group.group.clone());
            }
        }
        let placement = sample.status.as_ref().and_then(|status| status.placement.as_ref());
        if let Some(placement) = placement.filter(|placement| placement.epoch >= self.epoch) {
            self.epoch = placement.epoch;
            self.moves.clone_from(&placement.moves);
        }
        let node_state = (sample.at, up_to_date);
        self.latest
            .insert(sample.node.clone(), node_state)
            .map_or(sample.at, |(before, _)| before)
    }

    /// Returns the number of up-to-date replicas per group. The source and target of a move count as one, so that the
    /// target cannot hide the loss of another replica.
    fn counts(&self) -> BTreeMap<String, usize> {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for (_, groups) in self.latest.values() {
            for group in groups {
                *counts.entry(group.clone()).or_default() += 1;
            }
        }
        let has = |node: &String, group: &String| self.latest.get(node).is_some_and(|(_, has)| has.contains(group));
        for it in self.moves.iter().filter(|it| it.phase.in_progress()) {
            if has(&it.from, &it.group)
                && has(&it.to, &it.group)
                && let Some(count) = counts.get_mut(&it.group)
            {
                *count -= 1;
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{MovePhase, NodeStatus, Placement, build};

    use super::*;

    const OPERATION_SPAN: (Nanos, Nanos) = (Nanos::from_millis(1000), Nanos::from_millis(3000));
    const UNTIL: Nanos = Nanos::from_millis(5000);

    /// Samples each node every 200 ms until [`UNTIL`]. `status_at` returns `None` for a node that does not answer.
    fn sampled_system(nodes: &[&str], status_at: impl Fn(&str, u64) -> Option<NodeStatus>) -> SystemView {
        let observed = (0..=25).flat_map(|i| {
            let status_at = &status_at;
            nodes
                .iter()
                .map(move |node| build::observed(i * 200, node, status_at(node, i * 200)))
        });
        let mut system = SystemView::default();
        system.observed = observed.collect();
        system
    }

    /// Returns the status of a node whose group commits 100 entries per second, and which has applied `applied` of
    /// them.
    fn status_with(ms: u64, applied: u64) -> NodeStatus {
        build::status(|it| (it.commit, it.applied) = (ms / 10, applied))
    }

    const THREE: &[&str] = &["n1", "n2", "n3"];

    #[test]
    fn unresponsive_replica_counts_as_missing() {
        let system = sampled_system(THREE, |node, ms| {
            (node != "n2" || !(1600..2600).contains(&ms)).then(|| status_with(ms, ms / 10))
        });
        let it = Redundancy::of(&system).reduced(OPERATION_SPAN, UNTIL).unwrap();
        assert_eq!((it.duration.as_millis(), it.bound.as_millis()), (1000, 400));
        let healthy = sampled_system(THREE, |_, ms| Some(status_with(ms, ms / 10)));
        let it = Redundancy::of(&healthy).reduced(OPERATION_SPAN, UNTIL);
        assert_eq!(it, Some(ReducedRedundancy::default()));
    }

    #[test]
    fn restarted_replica_is_missing_until_caught_up() {
        // The log has only 500 entries. The node restarts empty at 2 s and has caught up at 3 s.
        let system = sampled_system(THREE, |node, ms| {
            let applied = if node == "n2" && (2000..3000).contains(&ms) {
                0
            } else {
                ms / 10
            };
            Some(status_with(ms, applied))
        });
        let it = Redundancy::of(&system).reduced(OPERATION_SPAN, UNTIL).unwrap();
        assert_eq!(it.duration.as_millis(), 1000);
    }

    #[test]
    fn move_target_does_not_hide_a_lost_replica() {
        let system = sampled_system(&["n1", "n2", "n3", "n4"], |node, ms| {
            let mut status = status_with(ms, ms / 10);
            if node == "n4" && ms < 1400 {
                status.groups.clear();
            }
            let it = build::replica_move(1, "n1", "n4", MovePhase::UnderWay);
            status.placement = Some(Placement {
                epoch: 1,
                moves: (ms >= 1200).then_some(it).into_iter().collect(),
                ..Placement::default()
            });
            (node != "n3" || !(1800..2600).contains(&ms)).then_some(status)
        });
        let it = Redundancy::of(&system).reduced(OPERATION_SPAN, UNTIL).unwrap();
        assert_eq!(it.duration.as_millis(), 800);
    }

    #[test]
    fn no_metric_without_earlier_samples() {
        let system = sampled_system(THREE, |_, ms| (ms > 1200).then(|| status_with(ms, ms / 10)));
        assert_eq!(Redundancy::of(&system).reduced(OPERATION_SPAN, UNTIL), None);
        assert_eq!(
            Redundancy::of(&sampled_system(&[], |_, _| None)).reduced(OPERATION_SPAN, UNTIL),
            None
        );
    }

    #[test]
    fn lost_replica_is_missing_until_the_load_ends() {
        let system = sampled_system(THREE, |node, ms| {
            (node != "n2" || ms < 2000).then(|| status_with(ms, ms / 10))
        });
        let it = Redundancy::of(&system).reduced(OPERATION_SPAN, UNTIL).unwrap();
        assert_eq!(it.duration.as_millis(), 3000);
    }
}
