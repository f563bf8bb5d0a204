//! Builds the recovery table: one row per fault and one for the run, for each class, client group and system.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{base::Nanos, history::Class};

use crate::{
    metrics::{
        Measurement,
        recovery::{
            baseline::Baseline,
            doubts::Suspects,
            episode::{Episode, RUN, episodes},
            full_recovery::{StatusPage, all_clear, full_recovery},
            harness_lag::HarnessLag,
            outage::Outage,
            replica_catch_up::{Commits, replica_catch_up},
            row::Row,
            sample::{ALL_CLIENTS, Members},
            segment::{Findings, Segment, Surroundings},
            status::{Elections, OpenSessions, StatusContext, elections, sessions_back},
        },
    },
    window::{History, SystemView},
};

/// The recovery analysis of one system, used by reports and validity checks.
#[derive(Clone, Debug, Default)]
pub struct SystemRecovery {
    /// The rows.
    pub rows: Vec<Row>,
    /// The baseline of each class, over all clients.
    pub baselines: BTreeMap<Class, Baseline>,
    /// The outages of each class, over all clients.
    pub outages: BTreeMap<Class, Vec<Outage>>,
    /// For each of those outages, when one of its operations first failed or exceeded the latency limit. That is later than
    /// the outage's start, which is a scheduled time. `None` if only the harness was late.
    pub onsets: BTreeMap<Class, Vec<Option<Nanos>>>,
    /// The intervals that count as downtime: the outages without the healthy intervals inside them.
    pub downtime: BTreeMap<Class, Vec<Outage>>,
    /// For each class and the id of each fault, the longest time without any success before the heal was requested. Times of
    /// about 100 ms or less are left out.
    pub(crate) silences: BTreeMap<Class, Vec<(String, Range<Nanos>)>>,
    /// The operations that only a doubtful baseline counts as normal, with their class and client group.
    pub(crate) suspects: Vec<(Class, String, Suspects)>,
    /// Each class and client group whose latency limit may be too low, and by how much.
    pub(crate) too_strict_by: Vec<(Class, String, Duration)>,
}

impl SystemRecovery {
    /// Adds the baseline and the outages of a class, as all clients saw it.
    fn add_class(&mut self, class: Class, baseline: Option<Baseline>, found: Findings) {
        self.silences.insert(class, found.silences);
        if let Some(baseline) = baseline {
            let (outages, onsets) = found.outages.into_iter().unzip();
            self.baselines.insert(class, baseline);
            self.outages.insert(class, outages);
            self.onsets.insert(class, onsets);
            self.downtime.insert(class, found.downtime);
        }
    }
}

/// The metrics of an episode that are the same for all classes and client groups.
struct SharedMetrics {
    detect: Measurement,
    failover: Measurement,
    replica_catch_up: Measurement,
    all_clear: Measurement,
}

/// Filters `rows` to one fault, all clients, and the classes that the plan's loads generate, including their deliveries.
#[must_use]
pub fn rows_of(history: &History, fault: &str, rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
    let is_loaded = |class: Class| history.plan().loads.iter().any(|load| load.class == class);
    let delivers = is_loaded(Class::Send) || is_loaded(Class::Put);
    let is_planned = |row: &Row| is_loaded(row.class) || (delivers && row.class == Class::Deliver);
    rows.into_iter()
        .filter(|row| row.fault == fault && row.group == ALL_CLIENTS && is_planned(row))
        .collect()
}

/// All that the recovery metrics of one system need of its operations and deliveries.
pub(crate) struct RecoverySamples {
    pub(crate) harness_lag: HarnessLag,
    /// The last segment of each class and client group.
    pub(crate) segments: Vec<Segment>,
}

/// Analyzes the recovery of one system. The rows for the whole run come first.
///
/// `latency_margin` is added to the latency limit of every baseline. It is zero, except to ask whether an overloaded host
/// or too strict a baseline explains a slow recovery.
pub(crate) fn analyze(
    history: &History,
    system: &SystemView,
    samples: &RecoverySamples,
    latency_margin: Duration,
) -> SystemRecovery {
    let mut found = SystemRecovery::default();
    let episodes = episodes(history, system);
    let context = StatusContext {
        history,
        system,
        harness_lag: &samples.harness_lag,
    };
    let (mut reports, commits, page) = (Elections::of(&context), Commits::of(system), StatusPage::of(system));
    let of_system = |episode: &Episode| {
        let (detect, failover) = elections(&context, &mut reports, episode);
        // The last episode includes the drain, because users are still connected then.
        let until = match episode.horizon < history.load_end() {
            true => episode.horizon,
            false => history.fenced_from(),
        };
        SharedMetrics {
            detect,
            failover,
            replica_catch_up: replica_catch_up(system, &commits, episode, episode.heal()),
            all_clear: all_clear(&page, episode, episode.heal(), until),
        }
    };
    let shared: Vec<SharedMetrics> = episodes.iter().map(of_system).collect();
    let positions: BTreeMap<&str, usize> = episodes.iter().map(|e| e.fault.as_str()).zip(0..).collect();
    // The episodes that make up the run, and each flap.
    let mut parts: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for fault in history.faults_affecting(system).filter(|fault| fault.bursts == 0) {
        for whole in fault.parent.as_deref().into_iter().chain([RUN]) {
            parts.entry(whole).or_default().extend(positions.get(fault.id.as_str()));
        }
    }
    let run = Surroundings {
        history,
        system,
        harness_lag: &samples.harness_lag,
    };
    for segment in &samples.segments {
        let mut findings = segment.finish(run, latency_margin);
        let members = Members::of(system, &segment.group);
        let mut sessions = OpenSessions::new(&members);
        let row = |(episode, shared): (&Episode, &SharedMetrics)| {
            let partial = findings.rows.remove(&episode.fault).unwrap_or_default();
            // A flap can go on after a long pause, and so change episodes that had seemed to be over.
            if partial.horizon != episode.horizon {
                system.miss_forgotten_events();
            }
            let sessions_back = sessions_back(&context, &mut sessions, episode, episode.heal());
            complete(partial.row, episode, shared, sessions_back)
        };
        let rows = Vec::from_iter(episodes.iter().zip(&shared).map(row));
        found.rows.extend(rows.iter().map(|row| aggregate(&parts, row, &rows)));
        let suspects = segment.suspects.iter().cloned();
        found
            .suspects
            .extend(suspects.map(|it| (segment.class, segment.group.clone(), it)));
        if let Some(margin) = segment
            .baseline
            .map(|it| it.doubts.too_strict_by)
            .filter(|it| !it.is_zero())
        {
            found.too_strict_by.push((segment.class, segment.group.clone(), margin));
        }
        if segment.group == ALL_CLIENTS {
            found.add_class(
                segment.class,
                segment.baseline.map(|it| it.slower_by(latency_margin)),
                findings,
            );
        }
    }
    found.rows.sort_by_cached_key(|row| {
        let episode_index = positions.get(row.fault.as_str());
        (episode_index, row.class, row.group != ALL_CLIENTS, row.group.clone())
    });
    found
}

/// Adds the metrics that come from statuses and sessions to those from samples.
fn complete(mut row: Row, episode: &Episode, shared: &SharedMetrics, sessions_back: Measurement) -> Row {
    (row.detect_ms, row.failover_ms) = (shared.detect, shared.failover);
    row.all_clear_after_heal_ms = shared.all_clear;
    row.sessions_back_after_heal_ms = episode.widen(episode.heal(), sessions_back);
    row.replica_catch_up_ms = episode.widen(episode.heal(), shared.replica_catch_up);
    row.time_to_first_success_ms = episode.up_to_recovery(row.time_to_first_success_ms, row.time_to_recover_ms);
    // Only deliveries have a backlog, so full recovery is reported for that class.
    if row.class == Class::Deliver {
        row.time_to_full_recovery_ms = full_recovery([
            row.time_to_recover_after_heal_ms,
            row.sessions_back_after_heal_ms,
            row.drained_after_heal_ms,
        ]);
    }
    row
}

/// Takes the reaction times of the run, or of a flap, from its single faults. Counted from the first fault, they would
/// include the wait for a later one and hide every reaction but the first.
fn aggregate(parts: &BTreeMap<&str, Vec<usize>>, row: &Row, rows: &[Row]) -> Row {
    let parts = parts.get(row.fault.as_str()).into_iter().flatten();
    let parts: Vec<&Row> = parts.map(|index| &rows[*index]).collect();
    let mut row = row.clone();
    if !parts.is_empty() {
        let longest = |metric: fn(&Row) -> Measurement| {
            parts
                .iter()
                .copied()
                .map(metric)
                .fold(Measurement::None, Measurement::longer)
        };
        row.detect_ms = longest(|part| part.detect_ms);
        row.failover_ms = longest(|part| part.failover_ms);
        row.time_to_first_success_ms = longest(|part| part.time_to_first_success_ms);
        if let Some(first) = parts.iter().find(|part| part.time_to_impact_ms != Measurement::None) {
            row.time_to_impact_ms = first.time_to_impact_ms;
        }
    }
    row.collect_bounds();
    row
}
