//! The placement leader's view of the nodes, built from their reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chat_state::placement;
use firedrill_proto::chat::v1::{Migration, PlacementMap, PlacementReport};

/// How long a node counts as up after a report. Nodes report several times in this interval.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a new leader collects reports before it treats silent nodes as down.
pub(crate) const WARM_UP: Duration = Duration::from_millis(500);

/// A node's latest report.
#[derive(Debug)]
struct NodeReport {
    at: Duration,
    version: u64,
    led: BTreeMap<u32, u64>,
    release: String,
    started_ms: u64,
}

/// The placement leader's unreplicated state: node liveness and migration timers.
#[derive(Debug, Default)]
pub(crate) struct ClusterMonitor {
    since: Duration,
    latest: BTreeMap<u64, NodeReport>,
    /// Reported zones that are not in the map yet.
    pub(crate) zones: BTreeMap<u64, String>,
    /// When each migration entered its current phase and stage.
    entered: BTreeMap<u64, (u64, Duration)>,
    pub(crate) progressed_at: BTreeMap<u64, Duration>,
    /// When each leader transfer was requested.
    pub(crate) transfer_requested_at: BTreeMap<(u32, u64), Duration>,
    /// What each migration is waiting for.
    pub(crate) waits: BTreeMap<u64, String>,
}

impl ClusterMonitor {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            since: now,
            ..Self::default()
        }
    }

    pub(crate) fn on_report(&mut self, map: &PlacementMap, report: &PlacementReport, now: Duration) {
        let latest = NodeReport {
            at: now,
            version: report.version,
            led: report.led.iter().map(|it| (it.shard, it.term)).collect(),
            release: report.release.clone(),
            started_ms: report.started_ms,
        };
        self.latest.insert(report.node, latest);
        match report.zone.is_empty() || placement::zone(map, report.node) == report.zone {
            true => drop(self.zones.remove(&report.node)),
            false => drop(self.zones.insert(report.node, report.zone.clone())),
        }
    }

    pub(crate) fn is_up(&self, node: u64, now: Duration) -> bool {
        self.latest
            .get(&node)
            .is_some_and(|latest| now.saturating_sub(latest.at) < LIVENESS_TIMEOUT)
    }

    /// Returns the release of a live node and its start time on its own clock.
    pub(crate) fn start_of(&self, node: u64, now: Duration) -> Option<(&str, u64)> {
        let latest = self.latest.get(&node).filter(|_| self.is_up(node, now))?;
        Some((latest.release.as_str(), latest.started_ms))
    }

    pub(crate) fn is_warmed_up(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= WARM_UP
    }

    /// Returns each shard's leader according to the live nodes. The higher term wins a conflict.
    pub(crate) fn leaders(&self, now: Duration) -> BTreeMap<u32, u64> {
        let mut best = BTreeMap::<u32, (u64, u64)>::new();
        for (node, latest) in self.latest.iter().filter(|(node, _)| self.is_up(**node, now)) {
            for (shard, term) in &latest.led {
                let known = best.entry(*shard).or_default();
                *known = (*known).max((*term, *node));
            }
        }
        best.into_iter().map(|(shard, (_, node))| (shard, node)).collect()
    }

    /// Returns whether `node` is down, or has reported leading nothing at map version `since` or later.
    pub(crate) fn leads_nothing(&self, node: u64, since: u64, now: Duration) -> bool {
        let latest = self.latest.get(&node);
        !self.is_up(node, now) || latest.is_some_and(|latest| latest.version >= since && latest.led.is_empty())
    }

    /// Returns how long a migration has been in its current phase and stage.
    pub(crate) fn time_in_phase(&mut self, migration: &Migration, now: Duration) -> Duration {
        let entered = self.entered.entry(migration.id).or_insert((0, now));
        if entered.0 != migration.start_version {
            *entered = (migration.start_version, now);
            self.progressed_at.insert(migration.id, now);
        }
        now.saturating_sub(entered.1)
    }

    pub(crate) fn prune(&mut self, map: &PlacementMap) {
        let active: BTreeSet<u64> = map
            .migrations
            .iter()
            .filter(|it| placement::migration_is_active(it))
            .map(|it| it.id)
            .collect();
        self.entered.retain(|id, _| active.contains(id));
        self.progressed_at.retain(|id, _| active.contains(id));
        self.waits.retain(|id, _| active.contains(id));
        self.transfer_requested_at
            .retain(|(shard, to), _| placement::requested_leader(map, *shard) == Some(*to));
    }
}
