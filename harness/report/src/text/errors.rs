//! Describes the errors that clients saw most often.

use std::fmt::{self, Write as _};

use firedrill_analysis::verdict::{RunAnalysis, result::CommonError};
use firedrill_core::base::Exit;

/// Returns lines such as `200 × status 401 (n1, n2)`; none for a run that passed.
pub(crate) fn lines(analysis: &RunAnalysis) -> Vec<String> {
    if analysis.exit() == Exit::Pass {
        return Vec::new();
    }
    let line = |it: &CommonError| {
        let system = (analysis.history.systems.len() > 1).then_some(&it.system);
        let places: Vec<&str> = system.into_iter().chain(&it.nodes).map(String::as_str).collect();
        if places.is_empty() {
            format!("{} × {}{}", it.count, it.error, sample(it))
        } else {
            format!("{} × {} ({}){}", it.count, it.error, places.join(", "), sample(it))
        }
    };
    analysis.errors.iter().map(line).collect()
}

/// Returns the start of the error's full text after a colon, or nothing.
pub(crate) fn sample(error: &CommonError) -> String {
    error
        .sample
        .as_ref()
        .map(|it| format!(": {}", super::outages::cut(it, 200)))
        .unwrap_or_default()
}

/// Writes [`lines`] for the terminal.
pub(crate) fn write(out: &mut String, analysis: &RunAnalysis) -> fmt::Result {
    let lines = lines(analysis);
    if lines.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n  most common errors\n    {}", lines.join("\n    "))
}
