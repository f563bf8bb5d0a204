//! Finds the errors that clients saw most often. For example: `status 401` occurred 200 times, on n1 and n2.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use firedrill_core::{base::Nanos, history::is_application_error};
use serde::{Deserialize, Serialize};

use crate::{
    verdict::validity::driver_failure,
    window::{History, SystemView},
};

const ERRORS_MAX: usize = 5;

/// How often one error occurred on one system.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct CommonError {
    /// The system.
    pub system: String,
    /// The error's text.
    pub error: String,
    /// Attempts and health checks that ended with the error.
    pub count: u64,
    /// The nodes they were sent to, where known.
    pub nodes: BTreeSet<String>,
    /// The full text of one of these errors, if the client reported more than `error`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample: Option<String>,
}

impl CommonError {
    /// Creates an error that has not occurred yet, with the first sample from `since` on, or else the last before.
    fn new(system: &SystemView, error: &str, since: Nanos) -> Self {
        let mut samples = system.clues.error_samples.iter().filter(|it| it.error == error);
        let sample = samples
            .clone()
            .find(|it| it.at >= since)
            .or_else(|| samples.next_back());
        Self {
            system: system.name.clone(),
            error: error.to_owned(),
            count: 0,
            nodes: BTreeSet::new(),
            sample: sample.map(|it| it.text.clone()),
        }
    }
}

/// Returns the most common errors, the most frequent first. After a driver's failure they may all be its own.
pub(super) fn most_common(history: &History) -> Vec<CommonError> {
    if driver_failure(history).is_some() {
        return Vec::new();
    }
    let mut errors = BTreeMap::new();
    for system in history.systems.values() {
        let attempts = system
            .attempt_counts()
            .map(|(it, count)| (it.error.as_deref(), it.node.as_deref(), count));
        let attempts: Vec<_> = attempts.collect();
        // Failed health checks are normal for a node that never serves.
        let served: BTreeSet<_> = attempts
            .iter()
            .filter(|it| it.0.is_none())
            .filter_map(|it| it.1)
            .collect();
        let health = system.health.iter().filter(|(node, _)| served.contains(node.as_str()));
        let checks = health.flat_map(|(node, it)| {
            it.periods
                .iter()
                .map(|it| (it.error.as_deref(), Some(node.as_str()), it.count))
        });
        for (error, node, count) in attempts.into_iter().chain(checks) {
            let Some(error) = error.filter(|_| !is_application_error(error)) else {
                continue;
            };
            let entry = errors
                .entry((&system.name, error))
                .or_insert_with(|| CommonError::new(system, error, Nanos(0)));
            entry.count += count;
            entry.nodes.extend(node.map(str::to_owned));
        }
    }
    most_frequent(errors.into_values().collect())
}

/// Returns the most common errors of the attempts that were sent during `period`. Counts near its edges are approximate.
pub(super) fn during(system: &SystemView, period: &std::ops::Range<Nanos>) -> Vec<CommonError> {
    let mut errors = BTreeMap::new();
    let failures = system
        .clues
        .failures
        .iter()
        .filter(|it| it.first_sent < period.end && it.last_sent >= period.start);
    for it in failures.filter(|it| !is_application_error(Some(&it.error))) {
        let entry = errors
            .entry(&it.error)
            .or_insert_with(|| CommonError::new(system, &it.error, period.start));
        entry.count += it.count;
        entry.nodes.extend(it.node.clone());
    }
    most_frequent(errors.into_values().collect())
}

fn most_frequent(mut errors: Vec<CommonError>) -> Vec<CommonError> {
    errors.sort_by_key(|it| Reverse(it.count));
    errors.truncate(ERRORS_MAX);
    errors
}
