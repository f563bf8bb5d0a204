//! Builds the recovery table: one row per fault and one for the run, for each class, client group and system.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{LookupSet, Nanos},
    history::{Class, Trigger},
};

use crate::{
    metrics::{
        Measurement,
        recovery::{
            baseline::Baseline,
            collect::Collected,
            episode::{Episode, RUN, episodes, start},
            full_recovery::{StatusPage, all_clear},
            gaps::Gaps,
            harness_lag::HarnessLag,
            outage::{Outage, Outages, PrefixSums},
            replica_catch_up::{Commits, replica_catch_up},
            row::Row,
            row_builder::{RowBuilder, SharedMetrics, is_dense, is_in_proven_outage, tolerated, with_onsets},
            sample::{ALL_CLIENTS, Members},
            sample_index::SampleIndex,
            stall::Stalls,
            starvation::Series,
            status::{Elections, OpenSessions, StatusContext, elections, sessions_back},
        },
    },
    window::{History, SystemView},
};

/// Additional success ratios for which `time_to_recover` is reported, given enough operations.
pub const THRESHOLDS: &[(&str, f64)] = &[("99%", 0.99), ("99.9%", 0.999), ("99.999%", 0.99999)];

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
}

/// Filters `rows` to one fault, all clients, and the classes that the plan's loads generate, including their deliveries.
#[must_use]
pub fn rows_of(history: &History, fault: &str, rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
    let is_loaded = |class: &str| history.plan().loads.iter().any(|load| load.class.name() == class);
    let delivers = is_loaded(Class::Send.name()) || is_loaded(Class::Put.name());
    let is_planned = |row: &Row| is_loaded(row.class) || (delivers && row.class == Class::Deliver.name());
    rows.into_iter()
        .filter(|row| row.fault == fault && row.group == ALL_CLIENTS && is_planned(row))
        .collect()
}

/// All that the recovery metrics of one system need of its operations and deliveries.
pub(crate) struct RecoverySamples {
    pub(crate) harness_lag: HarnessLag,
    pub(crate) collected: Vec<Collected>,
}

/// Analyzes the recovery of one system. The rows for the whole run come first.
///
/// `latency_margin` is added to the latency limit of every baseline. It is zero, except to ask whether an overloaded host
/// explains a slow recovery.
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
            sessions_back: Measurement::None,
        }
    };
    let shared: Vec<SharedMetrics> = episodes.iter().map(of_system).collect();
    let faults = history
        .faults_affecting(system)
        .filter(|fault| fault.effective.is_some());
    let mut starts: Vec<_> = faults.map(start).collect();
    starts.sort_unstable();
    let positions: BTreeMap<&str, usize> = episodes.iter().map(|e| e.fault.as_str()).zip(0..).collect();
    // The episodes that make up the run, and each flap.
    let mut parts: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for fault in history.faults_affecting(system).filter(|fault| fault.bursts == 0) {
        for whole in fault.parent.as_deref().into_iter().chain([RUN]) {
            parts.entry(whole).or_default().extend(positions.get(fault.id.as_str()));
        }
    }
    for collected in &samples.collected {
        let members = &Members::of(system, &collected.group);
        let mut sessions = OpenSessions::new(members);
        let of_group = |(episode, shared): (&Episode, &SharedMetrics)| SharedMetrics {
            sessions_back: sessions_back(&context, &mut sessions, episode, episode.heal()),
            ..*shared
        };
        let shared = episodes.iter().zip(&shared).map(of_group);
        let baseline = collected.baseline.map(|it| it.slower_by(latency_margin));
        let subset = Subset {
            collected,
            members,
            baseline,
        };
        let rows = rows_of_subset(&context, (&episodes, &starts), shared, subset, &mut found);
        found.rows.extend(rows.iter().map(|row| aggregate(&parts, row, &rows)));
    }
    found.rows.sort_by_cached_key(|row| {
        let episode_index = positions.get(row.fault.as_str());
        let class = Class::named(row.class);
        (episode_index, class, row.group != ALL_CLIENTS, row.group.clone())
    });
    found
}

/// One class as one client group saw it.
struct Subset<'a> {
    collected: &'a Collected,
    members: &'a Members,
    baseline: Option<Baseline>,
}

/// Returns one row for each episode. For the group of all clients, also adds the baseline and outages to `found`.
fn rows_of_subset(
    context: &StatusContext<'_>,
    (episodes, starts): (&[Episode], &[Nanos]),
    shared: impl Iterator<Item = SharedMetrics>,
    Subset {
        collected,
        members,
        baseline,
    }: Subset<'_>,
    found: &mut SystemRecovery,
) -> Vec<Row> {
    let (history, class, group) = (context.history, collected.class, collected.group.as_str());
    let (samples, totals) = collected.thinned.resolve(context.system);
    let stable_for = history.stable_for();
    // A surge can make an episode dense on average. An outage in its quiet parts must still be found.
    let extends = class.info().trigger != Trigger::Connection
        && episodes.iter().any(|episode| is_dense(&samples, episode, stable_for));
    let sums =
        baseline.map(|it| PrefixSums::new(&samples, &totals, &it, stable_for, history.load_end()).extending(extends));
    let series = baseline
        .map(|it| Series::of(&samples, &totals, &it))
        .unwrap_or_default();
    let outages = |success_min| Some(Outages::of(sums.as_ref()?, success_min, &series.outages, starts));
    let own = baseline.and_then(|it| outages(it.success_min));
    let (whole, pieces) = own.map(|it| (it.whole, it.pieces)).unzip();
    let with_onsets = |outages: Vec<Outage>| Some(with_onsets(outages, &samples, &baseline?));
    let users: LookupSet<u64> = samples.iter().filter(|s| !s.probe).map(|s| s.session).collect();
    let faults = history.faults_affecting(context.system);
    let mut effects: Vec<Nanos> = faults.filter_map(|it| it.effective).collect();
    effects.sort_unstable();
    let tolerated = baseline
        .zip(pieces.as_deref())
        .map(|(baseline, pieces)| tolerated(&samples, &baseline, &series, pieces, starts));
    let own = pieces.and_then(with_onsets);
    let is_in_outage = |at| is_in_proven_outage(own.as_deref().unwrap_or_default(), at);
    let builder = RowBuilder {
        history,
        system: context.system,
        context,
        class,
        group,
        members,
        index: SampleIndex::new(&samples),
        users: users.len(),
        backlog: collected.backlog.as_ref(),
        unevaluated: sums.as_ref().map(PrefixSums::unevaluated).unwrap_or_default(),
        tolerated: tolerated.unwrap_or_default(),
        stalls: baseline
            .map(|baseline| Stalls::of(&samples, &baseline, &effects, is_in_outage))
            .unwrap_or_default(),
        series: &series,
        outages: own,
        outages_by_threshold: THRESHOLDS
            .iter()
            .filter_map(|(name, ratio)| Some((*name, *ratio, with_onsets(outages(*ratio)?.pieces)?)))
            .collect(),
        samples: &samples,
        totals: &totals,
        baseline,
    };
    if group == ALL_CLIENTS {
        found.baselines.extend(baseline.map(|baseline| (class, baseline)));
        if let Some((outages, onsets)) = whole.and_then(with_onsets).map(|it| it.into_iter().unzip()) {
            found.outages.insert(class, outages);
            found.onsets.insert(class, onsets);
        }
        found.downtime.extend(
            builder
                .outages
                .as_ref()
                .map(|pieces| (class, pieces.iter().map(|it| it.0).collect())),
        );
    }
    let mut gaps = Gaps::new(&samples, &totals);
    let row = |(episode, shared)| builder.row(episode, &shared, gaps.worst(episode));
    episodes.iter().zip(shared).map(row).collect()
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
