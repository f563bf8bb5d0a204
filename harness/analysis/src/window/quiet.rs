//! Finds the times in which nothing happened to a system. Their status samples are dropped.
//!
//! *Activity* is a fault, a heal, a phase, a process event, a session change, a failed health check, a change of role, or a
//! replica that lags. A time is *quiet* if there is no activity within a margin around it. For example, with a leader kill from
//! 10 s to 15 s in a run of an hour, the samples from 27 s until 12 s before the end of the load are dropped.

use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{NodeStatus, Observed},
};

/// The margin is this much longer than `settle.stable_for`.
const MARGIN: Duration = Duration::from_secs(10);
/// A replica lags if it has not applied what some node reported as committed this long ago.
const LAG_MAX: Duration = Duration::from_secs(5);
/// Quiet times are looked for at this interval, so a short run keeps everything.
const INTERVAL: Duration = Duration::from_secs(30);

/// The recent activity of one system.
#[derive(Debug, Default)]
pub(super) struct Activity {
    times: Vec<Nanos>,
    /// Each node's latest status.
    statuses: LookupMap<String, Option<Arc<NodeStatus>>>,
    /// For each group, the highest commit index after each recent sample.
    commits: LookupMap<String, VecDeque<(Nanos, u64)>>,
    /// The quiet times before this one have been found.
    searched_until: Nanos,
    /// Those times rest on the activity before this one.
    known_until: Nanos,
    /// Whether activity was recorded too late for that.
    pub(super) is_outdated: bool,
}

/// Returns whether the later of a node's two statuses shows only progress.
fn continues(before: &NodeStatus, after: &NodeStatus) -> bool {
    let mut groups = before.groups.iter().zip(&after.groups);
    (before.groups.len(), &before.release) == (after.groups.len(), &after.release)
        && groups.all(|(a, b)| {
            (&a.group, a.leader, a.term, a.in_sync) == (&b.group, b.leader, b.term, b.in_sync) && a.commit <= b.commit
        })
}

impl Activity {
    pub(super) fn add(&mut self, at: Nanos) {
        self.is_outdated |= at < self.known_until;
        self.times.push(at);
    }

    /// Adds a status sample, if it is activity.
    pub(super) fn add_status(&mut self, sample: &Observed) {
        let mut is_active = match (
            self.statuses.insert(sample.node.clone(), sample.status.clone()),
            &sample.status,
        ) {
            (Some(Some(before)), Some(after)) => !continues(&before, after),
            (Some(None), None) => false,
            _ => true,
        };
        for group in sample.groups() {
            let commits = self.commits.entry(group.group.clone()).or_default();
            commits.push_back((sample.at, group.commit.max(commits.back().map_or(0, |it| it.1))));
            let is_old = |it: &(Nanos, u64)| it.0.plus(LAG_MAX) <= sample.at;
            while commits.get(1).is_some_and(is_old) {
                commits.pop_front();
            }
            is_active |= is_old(&commits[0]) && group.applied < commits[0].1;
        }
        if is_active {
            self.add(sample.at);
        }
    }

    /// Returns the quiet times since the last call, given all activity and all sorted `changes` of the timeline up to `now`.
    pub(super) fn quiet_times(&mut self, changes: &[Nanos], stable_for: Duration, now: Nanos) -> Vec<Range<Nanos>> {
        let margin = MARGIN + stable_for;
        let (mut from, until) = (self.searched_until, now.minus(margin));
        if until < from.plus(INTERVAL) {
            return Vec::new();
        }
        self.times.extend(
            &changes[changes.partition_point(|at| *at < self.known_until)..changes.partition_point(|at| *at < now)],
        );
        self.times.sort_unstable();
        let mut quiet = Vec::new();
        for at in self.times.iter().copied().take_while(|at| *at < now).chain([now]) {
            quiet.extend(Some(from..at.minus(margin)).filter(|it| !it.is_empty()));
            from = from.max(at.plus(margin));
        }
        self.times.retain(|at| at.plus(margin) > until);
        (self.searched_until, self.known_until) = (until, now);
        quiet
    }
}
