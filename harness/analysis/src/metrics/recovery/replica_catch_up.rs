//! Measures when every group has regained its full number of up-to-date replicas, on any nodes.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::Nanos,
    history::{Move, NodeStatus},
};

use crate::{
    metrics::{Measurement, recovery::episode::Episode},
    window::SystemView,
};

/// Each node's latest status, by node name.
type LatestStatus<'a> = BTreeMap<&'a str, &'a NodeStatus>;

/// Bounds on a group's commit index at the time of the heal.
#[derive(Clone, Copy, Debug, Default)]
struct Committed {
    /// The highest index reported before the heal.
    lower: u64,
    /// The highest index in any node's first report after the heal.
    upper: u64,
}

/// The highest commit index of each group, after each sample that raised it.
pub(crate) struct Commits<'a>(BTreeMap<&'a str, Vec<(Nanos, u64)>>);

impl<'a> Commits<'a> {
    pub(crate) fn of(system: &'a SystemView) -> Self {
        let mut groups: BTreeMap<&str, Vec<(Nanos, u64)>> = BTreeMap::new();
        for observed in &system.observed {
            for group in observed.groups() {
                let highest = groups.entry(&group.group).or_default();
                if highest.last().is_none_or(|(_, commit)| *commit < group.commit) {
                    highest.push((observed.at, group.commit));
                }
            }
        }
        Self(groups)
    }

    fn at(&self, at: Nanos) -> BTreeMap<&'a str, Committed> {
        let committed = |(group, highest): (&&'a str, &Vec<(Nanos, u64)>)| {
            let &(_, lower) = highest[..highest.partition_point(|it| it.0 <= at)].last()?;
            Some((*group, Committed { lower, upper: lower }))
        };
        self.0.iter().filter_map(committed).collect()
    }
}

/// Returns the time from the heal until each group has as many caught-up replicas as it had before the first fault. A
/// replica is caught up once it has applied the commit index at the heal.
///
/// Replicas are counted rather than matched by node, because they can move. Status is sampled, so the error bound
/// reaches back to when a replica was last seen behind, or to the heal. The result is unresolved if no node reported a
/// group before the first fault.
pub(crate) fn replica_catch_up(
    system: &SystemView,
    commits: &Commits<'_>,
    episode: &Episode,
    heal: Option<Nanos>,
) -> Measurement {
    if !episode.heals || commits.0.is_empty() {
        return Measurement::None;
    }
    let Some(healed) = heal else { return Measurement::Never };
    let wanted = initial_replica_counts(system, episode);
    if wanted.is_empty() {
        return Measurement::Unresolved;
    }
    let mut committed = commits.at(healed);
    let mut last = LatestStatus::new();
    let mut reported: BTreeSet<&str> = BTreeSet::new();
    // When a replica was last known to be behind.
    let mut behind = healed;
    for observed in &system.observed[system.observed.partition_point(|it| it.at <= healed)..] {
        let requested = observed.requested.unwrap_or(observed.at);
        // This sample may predate the heal.
        if requested < healed {
            continue;
        }
        let Some(status) = &observed.status else {
            last.remove(observed.node.as_str());
            continue;
        };
        last.insert(&observed.node, status);
        let first = reported.insert(&observed.node);
        for group in &status.groups {
            let known = committed.entry(&group.group).or_default();
            if first {
                known.upper = known.upper.max(group.commit);
            }
            // Only one end of a move needs to be caught up.
            let lags = group.applied < known.lower || group.in_sync == Some(false);
            if lags && active_moves(&observed.node, status, &group.group).next().is_none() {
                behind = behind.max(requested);
            }
        }
        let caught_up = wanted.iter().all(|(group, count)| {
            let upper = committed.get(group).map_or(0, |known| known.upper);
            replicas(&last, group, upper) >= *count
        });
        if caught_up {
            // All replicas caught up at some time between `behind` and this sample.
            return Measurement::between(healed, observed.at, observed.at.0.saturating_sub(behind.0));
        }
    }
    Measurement::Never
}

/// Returns each group's replica count just before the first fault took effect.
fn initial_replica_counts<'a>(system: &'a SystemView, episode: &Episode) -> BTreeMap<&'a str, usize> {
    let others = episode.others.iter().map(|(effective, _)| *effective);
    let first = others.fold(episode.effective, Nanos::min);
    let earlier = system.observed.iter().take_while(|it| it.at < first);
    let last: LatestStatus<'a> = earlier
        .filter_map(|it| Some((it.node.as_str(), it.status.as_deref()?)))
        .collect();
    let groups = last.values().copied().flat_map(|status| &status.groups);
    groups
        .map(|it| (it.group.as_str(), replicas(&last, &it.group, 0)))
        .collect()
}

/// Counts the group's replicas that have applied `wanted`. Both ends of a move count as one, so that a new replica does
/// not mask a missing one.
fn replicas(last: &LatestStatus<'_>, group: &str, wanted: u64) -> usize {
    let has = |node: &str| {
        let mut groups = last.get(node).into_iter().flat_map(|status| &status.groups);
        groups.any(|it| it.group == group && it.applied >= wanted && it.in_sync != Some(false))
    };
    let holders = last.keys().filter(|node| has(node)).count();
    let moves = last.iter().flat_map(|(node, status)| active_moves(node, status, group));
    let double_counted: BTreeSet<u64> = moves
        .filter(|it| has(&it.from) && has(&it.to))
        .map(|it| it.id)
        .collect();
    holders.saturating_sub(double_counted.len())
}

/// Returns the group's moves to or from `node` that the node reports as in progress.
fn active_moves<'a>(node: &'a str, status: &'a NodeStatus, group: &'a str) -> impl Iterator<Item = &'a Move> {
    let moves = status.placement.iter().flat_map(|placement| &placement.moves);
    moves.filter(move |it| it.group == group && (it.from == node || it.to == node) && it.phase.in_progress())
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{MovePhase, Placement, build};

    use super::*;
    use crate::metrics::recovery::tests::episode;

    /// Measures a fault from 1 s to 2 s. Four nodes report `status_at` every 200 ms.
    fn measure(status_at: impl Fn(&str, u64) -> Option<NodeStatus>) -> Measurement {
        let observed = (0..=30)
            .map(|i| i * 200)
            .flat_map(|ms| ["n1", "n2", "n3", "n4"].map(|node| build::observed(ms, node, status_at(node, ms))));
        let mut system = SystemView::default();
        system.observed = observed.collect();
        let episode = episode(1000, Some(2000), 6000);
        replica_catch_up(&system, &Commits::of(&system), &episode, episode.healed)
    }

    /// Returns the status of a replica that has applied `applied` entries, in a group that commits 100 per second.
    fn replica(ms: u64, applied: u64) -> NodeStatus {
        build::status(|it| (it.commit, it.applied) = (ms / 10, applied))
    }

    /// Like `replica`, with a move from n1 to n4 in progress.
    fn moves(ms: u64, applied: u64) -> NodeStatus {
        NodeStatus {
            placement: Some(Placement {
                moves: vec![build::replica_move(1, "n1", "n4", MovePhase::UnderWay)],
                ..Placement::default()
            }),
            ..replica(ms, applied)
        }
    }

    #[test]
    fn waits_for_replacement_of_lost_replica() {
        let measurement = measure(|node, ms| match node {
            "n3" => (ms < 1000).then(|| replica(ms, ms / 10)),
            "n4" if ms < 3000 => Some(NodeStatus::default()),
            _ => Some(replica(ms, ms / 10)),
        });
        assert_eq!(measurement.value(), Some(1000.0), "{measurement:?}");
    }

    #[test]
    fn new_replica_does_not_mask_lagging_one() {
        let measurement = measure(|node, ms| match node {
            "n3" if (1000..4000).contains(&ms) => Some(replica(ms, 100)),
            "n1" | "n4" if (2400..3000).contains(&ms) => Some(moves(ms, ms / 10)),
            "n1" if ms >= 3000 => Some(NodeStatus::default()),
            "n4" if ms < 2400 => Some(NodeStatus::default()),
            _ => Some(replica(ms, ms / 10)),
        });
        assert_eq!(measurement.value(), Some(2000.0), "{measurement:?}");
        assert!(
            measurement.bound() < Some(400.0),
            "it was behind at 3.8 s: {measurement:?}"
        );
    }

    #[test]
    fn later_move_does_not_delay_catch_up() {
        let measurement = measure(|node, ms| match node {
            "n4" if ms < 4000 => Some(NodeStatus::default()),
            "n4" => Some(moves(ms, 0)),
            _ => Some(replica(ms, ms / 10)),
        });
        assert_eq!(measurement.value(), Some(200.0), "{measurement:?}");
    }

    #[test]
    fn node_that_lost_its_replica_is_not_counted() {
        let measurement = measure(|node, ms| match node {
            "n4" => Some(NodeStatus::default()),
            "n2" if ms >= 1000 => Some(NodeStatus::default()),
            _ => Some(replica(ms, ms / 10)),
        });
        assert_eq!(measurement, Measurement::Never);
    }

    #[test]
    fn unresolved_without_initial_replica_count() {
        let measurement = measure(|_, ms| (ms > 1200).then(|| replica(ms, ms / 10)));
        assert_eq!(measurement, Measurement::Unresolved);
    }
}
