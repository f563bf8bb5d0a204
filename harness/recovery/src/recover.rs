//! Builds the recovery table: one row per fault and one for the run, for each class, client group and system.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::history::{Class, History, SystemView};

use crate::{
    backlog::Backlog,
    baseline::Baseline,
    episode::{RUN, episodes, start},
    harness_lag::HarnessLag,
    measurement::Measurement,
    outage::{Outage, PrefixSums, find, split},
    row::Row,
    row_builder::RowBuilder,
    sample::{ALL_CLIENTS, Members, classes, groups, samples_of},
    status::{StatusContext, elections},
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
    /// The intervals that count as downtime: the outages without the healthy intervals inside them.
    pub downtime: BTreeMap<Class, Vec<Outage>>,
}

/// Returns the rows of all systems.
#[must_use]
pub fn rows(history: &History) -> Vec<Row> {
    history
        .systems
        .values()
        .flat_map(|system| analyze_recovery(history, system).rows)
        .collect()
}

/// Filters `rows` to one fault, all clients, and the classes that the plan's loads generate.
#[must_use]
pub fn rows_of(history: &History, fault: &str, rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
    let is_planned = |row: &Row| history.facts.loads.iter().any(|load| load.class == row.class);
    rows.into_iter()
        .filter(|row| row.fault == fault && row.group == ALL_CLIENTS && is_planned(row))
        .collect()
}

/// Analyzes the recovery of one system. The rows for the whole run come first.
#[must_use]
pub fn analyze_recovery(history: &History, system: &SystemView) -> SystemRecovery {
    let mut found = SystemRecovery::default();
    let episodes = episodes(history, system);
    let lag = HarnessLag::of(system);
    let context = StatusContext {
        history,
        system,
        harness_lag: &lag,
    };
    // Election times are the same for all classes and groups.
    let election_times: Vec<(Measurement, Measurement)> =
        episodes.iter().map(|episode| elections(&context, episode)).collect();
    let faults = history
        .faults_of(&system.name)
        .filter(|fault| fault.effective.is_some());
    let starts: Vec<_> = faults.map(start).collect();
    let classes = classes(history, system);
    for group in groups(system) {
        let members = Members::of(system, &group);
        for &class in &classes {
            let samples = samples_of(history, system, class, &members, &lag);
            if samples.is_empty() {
                continue;
            }
            let baseline = Baseline::of(history, &system.name, class, &group, &samples);
            let stable_for = history.facts.stable_for;
            let sums = baseline.map(|it| PrefixSums::new(&samples, &it, stable_for, history.load_end()));
            let outages = |success_min| Some(find(sums.as_ref()?, success_min));
            let pieces = |outages: &[Outage]| Some(split(outages, sums.as_ref()?, &starts));
            let whole = baseline.and_then(|it| outages(it.success_min));
            let mut successes: Vec<_> = samples.iter().filter(|s| s.ok).collect();
            successes.sort_by_key(|s| s.done);
            let mut users = BTreeSet::new();
            users.extend(samples.iter().filter(|s| !s.probe).map(|s| s.session));
            let backlog = || Backlog::of(&context, &|delivery| members.contains(delivery.session));
            let builder = RowBuilder {
                history,
                system,
                context: &context,
                class,
                group: &group,
                members: &members,
                successes,
                users: users.len(),
                backlog: (class == Class::Deliver).then(backlog).flatten(),
                outages: whole.as_deref().and_then(pieces),
                outages_by_threshold: THRESHOLDS
                    .iter()
                    .filter_map(|(name, ratio)| Some((*name, *ratio, pieces(&outages(*ratio)?)?)))
                    .collect(),
                samples: &samples,
                baseline,
            };
            if group == ALL_CLIENTS {
                found.baselines.extend(baseline.map(|baseline| (class, baseline)));
                found.outages.extend(whole.map(|whole| (class, whole)));
                found
                    .downtime
                    .extend(builder.outages.clone().map(|pieces| (class, pieces)));
            }
            let each = episodes.iter().zip(&election_times);
            let rows: Vec<Row> = each
                .map(|(episode, election_times)| builder.row(episode, *election_times))
                .collect();
            found.rows.extend(rows.iter().map(|row| aggregate(history, row, &rows)));
        }
    }
    let order: Vec<&str> = classes.into_iter().map(Class::name).collect();
    found.rows.sort_by_cached_key(|row| {
        let episode_index = episodes.iter().position(|e| e.fault == row.fault);
        let class = order.iter().position(|name| *name == row.class);
        (episode_index, class, row.group != ALL_CLIENTS, row.group.clone())
    });
    found
}

/// Takes the reaction times of the run, or of a flap, from its single faults. Counted from the first fault, they would
/// include the wait for a later one and hide every reaction but the first.
fn aggregate(history: &History, row: &Row, rows: &[Row]) -> Row {
    let parts: Vec<&Row> = history
        .faults_of(&row.system)
        .filter(|fault| fault.bursts == 0 && (row.fault == RUN || fault.parent.as_ref() == Some(&row.fault)))
        .filter_map(|fault| rows.iter().find(|part| part.fault == fault.id))
        .collect();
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
        if let Some(first) = parts.iter().find(|part| part.time_to_impact_ms.value().is_some()) {
            row.time_to_impact_ms = first.time_to_impact_ms;
        }
    }
    row.collect_bounds();
    row
}
