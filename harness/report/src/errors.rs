//! Finds the errors that clients saw most often.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
};

use firedrill_analysis::{verdict::RunAnalysis, window::History};
use firedrill_core::{base::Exit, history::is_application_error};
use serde::Serialize;

const ERRORS_MAX: usize = 5;

/// How often one error occurred on one system.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(crate) struct CommonError<'a> {
    system: &'a str,
    error: &'a str,
    /// Attempts and health checks that ended with it.
    count: u64,
    /// The nodes they were sent to, where known.
    nodes: BTreeSet<&'a str>,
}

/// Returns the most common errors, the most frequent first. After a driver's failure they may all be its own.
pub(crate) fn most_common(history: &History) -> Vec<CommonError<'_>> {
    if firedrill_analysis::verdict::validity::driver_failure(history).is_some() {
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
        let checks = system
            .health_checks
            .iter()
            .filter(|it| served.contains(it.node.as_str()));
        let checks = checks.map(|it| (it.error.as_deref(), Some(it.node.as_str()), 1));
        for (error, node, count) in attempts.into_iter().chain(checks) {
            let Some(error) = error.filter(|_| !is_application_error(error)) else {
                continue;
            };
            let entry = errors.entry((&system.name, error)).or_insert_with(|| CommonError {
                system: &system.name,
                error,
                count: 0,
                nodes: BTreeSet::new(),
            });
            entry.count += count;
            entry.nodes.extend(node);
        }
    }
    let mut errors: Vec<_> = errors.into_values().collect();
    errors.sort_by_key(|it| Reverse(it.count));
    errors.truncate(ERRORS_MAX);
    errors
}

/// Returns lines such as `200 × status 401 (n1, n2)`; none for a run that passed.
pub(crate) fn lines(analysis: &RunAnalysis) -> Vec<String> {
    if analysis.exit() == Exit::Pass {
        return Vec::new();
    }
    let line = |it: CommonError<'_>| {
        let system = (analysis.history.systems.len() > 1).then_some(it.system);
        let places: Vec<&str> = system.into_iter().chain(it.nodes).collect();
        if places.is_empty() {
            format!("{} × {}", it.count, it.error)
        } else {
            format!("{} × {} ({})", it.count, it.error, places.join(", "))
        }
    };
    most_common(&analysis.history).into_iter().map(line).collect()
}

/// Writes [`lines`] for the terminal.
pub(crate) fn write(out: &mut String, analysis: &RunAnalysis) -> fmt::Result {
    let lines = lines(analysis);
    if lines.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n  most common errors\n    {}", lines.join("\n    "))
}
