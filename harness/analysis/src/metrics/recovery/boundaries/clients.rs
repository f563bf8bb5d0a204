//! The evidence for the clients' steps: reconnecting, back-off and backlog.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{Class, SessionChange},
    plan::LogMilestone,
    target::qualified,
};

use super::{Boundary, Elected, OutageEvidence};
use crate::{
    metrics::{Bucket, recovery::stage::StageKind},
    window::FailurePeriod,
};

/// The fewest operations that count as a backlog.
const BACKLOG_MIN: i64 = 5;
/// A node that is silent about its backlog for longer than this may have stopped working on it.
const BACKLOG_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A longer pause still counts as backlog if the lines span this many such pauses. The bounds then cover both readings.
const BACKLOG_SPAN_IN_PAUSES: u32 = 4;

impl<'a> OutageEvidence<'a> {
    /// Returns when the last node that connects to a dependency after `since` did so for the first time.
    pub(super) fn reconnection(&self, since: Nanos, elected: Option<&Elected<'_>>) -> Option<Boundary> {
        let lines = self.milestones(LogMilestone::Reconnect).filter(|it| it.at >= since);
        let logged = last_of_firsts(lines.map(|it| ((&it.system, &it.node), self.logged(StageKind::Reconnect, it))));
        logged.or_else(|| {
            let connections = self.systems().flat_map(|it| &it.clues.connections);
            let opened = connections.filter(|it| {
                let is_to_leader = |new: &Elected<'_>| (new.system, new.node) == (&it.to_system, &it.to_node);
                let is_affected = [&it.system, &it.to_system].contains(&&self.fault.system);
                !it.refused
                    && (since..=self.evidence_until).contains(&it.at)
                    && elected.map_or(is_affected, is_to_leader)
            });
            last_of_firsts(opened.map(|it| {
                let (from, to) = (qualified(&it.node, &it.system), qualified(&it.to_node, &it.to_system));
                // Of several connections, the first ends the stage.
                let (earliest, evidence) = (self.with_lag(it.since), format!("{from} opened a connection to {to}"));
                let at = if it.count > 1 { it.since.max(since) } else { it.at };
                let boundary = Boundary::seen(StageKind::Reconnect, earliest, at, evidence);
                (
                    (&it.system, &it.node),
                    Boundary {
                        latest: it.at,
                        ..boundary
                    },
                )
            }))
        })
    }

    fn failures_after(&self, since: Nanos) -> impl Iterator<Item = &'a FailurePeriod> {
        let failures = self.system.clues.failures.iter();
        failures.filter(move |it| it.last_sent > since && it.first_sent <= self.to)
    }

    /// Returns when the last session that the outage disconnected was back, if that was after `since`.
    pub(super) fn sessions_back(&self, since: Nanos) -> Option<Boundary> {
        let sessions = &self.system.sessions;
        let during = sessions[sessions.partition_point(|it| it.at < self.from)..]
            .iter()
            .take_while(|it| it.at <= self.evidence_until);
        let (mut lost, mut back) = (BTreeSet::new(), None);
        for update in during {
            match update.change {
                SessionChange::Lost { .. } => drop(lost.insert(update.session)),
                SessionChange::Connected { .. } if lost.remove(&update.session) => back = Some(update.at),
                _ => {}
            }
        }
        let at = back.filter(|at| *at > since)?;
        // With no step of the servers before it, the last login only repeats that the outage ended.
        let (kind, why) = match self.failures_after(since).any(|it| it.class == Class::LogIn) {
            _ if since == self.from => return None,
            true => (StageKind::Reconnect, ""),
            false => (StageKind::Backoff, ", and no login had failed in this stage"),
        };
        Some(Boundary::seen(
            kind,
            self.with_lag(at),
            at,
            format!("the last session was connected again{why}"),
        ))
    }

    /// Returns the time after `since` in which attempts timed out only on nodes that the fault held, while the other nodes served.
    pub(super) fn client_timeouts(&self, since: Nanos) -> Vec<Boundary> {
        let fault = self.fault;
        let is_held = |it: &&FailurePeriod| {
            // An attempt that is refused at once goes on to another node, so only one that waits costs time.
            it.longest >= self.until.since(self.to)
                && fault.system == self.system.name
                && it.node.as_ref().is_some_and(|node| fault.targets.contains(node))
        };
        let of_class = self
            .failures_after(since)
            .filter(|it| it.class == self.class || self.class == Class::Deliver);
        let (held, others): (Vec<_>, Vec<_>) = of_class.partition(is_held);
        let held_until = fault.heal_requested.map_or(self.to, |at| at.min(self.to));
        let Some(last) = held
            .iter()
            .max_by_key(|it| it.last_sent)
            .filter(|it| it.last_sent.min(held_until) > since)
        else {
            return Vec::new();
        };
        let (at, slack) = (last.last_sent.min(held_until), self.until.since(self.to));
        let others_until = others
            .iter()
            .map(|it| it.last_sent)
            .max()
            .filter(|it| *it > since.plus(slack));
        let Some(served) = self.served_since(others_until.unwrap_or(since), at) else {
            return Vec::new();
        };
        let others_until = Some(served)
            .filter(|it| *it > since.plus(slack.max(2 * self.series.width)))
            .or(others_until);
        let node = last.node.as_deref().unwrap_or_default();
        let evidence = format!(
            "the load kept sending to {node} ({}), and nothing failed elsewhere",
            last.error
        );
        let unexplained = others_until.map(|at| Boundary::seen(StageKind::Unexplained, at, at, String::new()));
        unexplained
            .into_iter()
            .chain([Boundary::seen(StageKind::Backoff, at, at, evidence)])
            .collect()
    }

    fn buckets(&self) -> impl Iterator<Item = (Nanos, &'a Bucket)> + use<'a> {
        let (width, buckets) = (self.series.width, self.series.classes.get(&self.class));
        (1..)
            .map(move |number| Nanos::from_duration(width * number))
            .zip(buckets.into_iter().flatten())
    }

    /// Returns the time from which most successful operations were within their latency limit, until `to`.
    fn served_since(&self, from: Nanos, to: Nanos) -> Option<Nanos> {
        let limit_ms = self.latency_limit.as_secs_f64() * 1e3;
        let buckets = self.buckets().filter(|(end, _)| from < *end && *end <= to);
        let is_fast = Vec::from_iter(buckets.filter_map(|(end, it)| Some((end, it.p50_ms? <= limit_ms))));
        // By chance, most operations of one or two buckets can go to the node that the fault holds.
        let last_slow = is_fast
            .windows(3)
            .rposition(|it| it.iter().all(|(_, is_fast)| !is_fast));
        let (end, _) = is_fast[last_slow.unwrap_or(0)..].iter().find(|it| it.1)?;
        Some(end.minus(self.series.width).max(from))
    }

    /// Returns the time after the `previous` boundary in which a node says that it works off a queue.
    pub(super) fn logged_backlog(&self, previous: Option<&Boundary>) -> Vec<Boundary> {
        let mut lines = Vec::from_iter(self.milestones(LogMilestone::Backlog));
        lines.sort_by_key(|it| it.at);
        let count: i64 = lines.iter().map(|it| it.count.cast_signed()).sum();
        let Some(&last) = lines.last().filter(|_| count >= BACKLOG_MIN) else {
            return Vec::new();
        };
        let began = lines.iter().map(|it| self.with_lag(it.since)).min();
        let backlog = self.logged(StageKind::Backlog, last).begun_at(began);
        if let Some(previous) = previous.filter(|it| it.at >= last.at) {
            return vec![backlog.hidden_by(previous)];
        }
        let unbroken_since = |pause: Duration| {
            let lines = lines.iter().rev();
            lines.fold(last.since, |since, it| match it.at.plus(pause) >= since {
                true => since.min(it.since),
                false => since,
            })
        };
        let longest_pause = BACKLOG_PAUSE_MAX.max(last.at.since(lines[0].since) / BACKLOG_SPAN_IN_PAUSES);
        let (likely, latest) = (unbroken_since(longest_pause), unbroken_since(BACKLOG_PAUSE_MAX));
        let since = previous.map_or(self.from, |it| it.at);
        let unexplained = (latest > since.plus(2 * self.series.width)).then(|| Boundary {
            latest,
            ..Boundary::seen(
                StageKind::Unexplained,
                self.with_lag(likely),
                likely.max(since),
                String::new(),
            )
        });
        unexplained.into_iter().chain([backlog]).collect()
    }

    /// Returns the time after `since` in which the number of waiting operations fell steadily from its peak to at most half of it.
    pub(super) fn backlog(&self, since: Nanos) -> Vec<Boundary> {
        let (width, mut waiting, mut queue) = (self.series.width, 0, Vec::new());
        for (end, it) in self.buckets().take_while(|(end, _)| *end <= self.to) {
            // Only operations that succeed in the end are in the queue.
            waiting += it
                .offered
                .saturating_sub(it.failed + it.unknown + it.shed)
                .cast_signed()
                - it.done_ok.cast_signed();
            queue.extend((end.plus(width) > since).then_some((waiting, end)));
        }
        let Some(&(most, peaked)) = queue.iter().max() else {
            return Vec::new();
        };
        let (mut least, mut ended) = (most, self.to);
        for &(waiting, end) in queue.iter().filter(|(_, end)| *end > peaked) {
            least = least.min(waiting);
            if waiting <= most / 10 || waiting > least + most / 4 {
                ended = end;
                break;
            }
        }
        // Operations that a server holds and then answers all at once are no backlog.
        if most < BACKLOG_MIN || 2 * least > most || peaked.max(since).plus(3 * width) >= ended {
            return Vec::new();
        }
        // New operations wait behind a backlog. If they do not, the number fell only because a constant delay had ended.
        let is_above_half = |(waiting, end): &&(i64, Nanos)| *end <= ended && 2 * waiting > most + least;
        let halfway = queue.iter().rfind(is_above_half).map_or(peaked, |it| it.1);
        let latency = |from: Nanos| self.buckets().filter(|it| it.0 >= from).find_map(|it| it.1.p99_ms);
        let (later, at_peak) = (latency(halfway), latency(peaked));
        // They also wait less as it shrinks. Under a constant delay they do not, and the number rises and falls by chance.
        let waits_as_long = later.zip(at_peak).is_none_or(|(later, at_peak)| later > 0.9 * at_peak);
        if waits_as_long || later.map(|ms| 4.0 * ms) < at_peak {
            return Vec::new();
        }
        let around = |kind, at: Nanos, evidence| Boundary {
            latest: at.plus(width),
            ..Boundary::seen(kind, at.minus(width), at, evidence)
        };
        let unexplained =
            (peaked > since.plus(2 * width)).then(|| around(StageKind::Unexplained, peaked, String::new()));
        let backlog = around(
            StageKind::Backlog,
            ended,
            format!("{most} operations had queued up, and were worked off"),
        );
        unexplained.into_iter().chain([backlog]).collect()
    }
}

/// Takes the first boundary of each node, and returns the last of those.
fn last_of_firsts<K: Ord>(boundaries: impl Iterator<Item = (K, Boundary)>) -> Option<Boundary> {
    let mut firsts: BTreeMap<K, Boundary> = BTreeMap::new();
    for (node, boundary) in boundaries {
        if firsts.get(&node).is_none_or(|first| boundary.at < first.at) {
            firsts.insert(node, boundary);
        }
    }
    firsts.into_values().max_by_key(|it| it.at)
}
