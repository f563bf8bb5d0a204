//! Generates series.csv.

use std::fmt::Write as _;

use firedrill_analysis::verdict::RunAnalysis;

use crate::render_error::RenderError;

/// Renders series.csv.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    let mut csv = String::from(
        "t_ms,system,class,offered,done_ok,failed,unknown,shed,p50_ms,p99_ms,sessions,pending_deliveries,lost\n",
    );
    for system in analysis.history.systems.values() {
        let series = analysis.series(system);
        let width = series.width.as_millis();
        for (class, buckets) in &series.classes {
            for (number, b) in (0u128..).zip(buckets) {
                let at = usize::try_from(number).unwrap_or(usize::MAX);
                let cell = |ms: Option<f64>| ms.map_or_else(String::new, |ms| format!("{ms:.3}"));
                writeln!(
                    csv,
                    "{},{},{},{},{},{},{},{},{},{},{},{},{}",
                    number * width,
                    quoted(&system.name),
                    class.name(),
                    b.offered,
                    b.done_ok,
                    b.failed,
                    b.unknown,
                    b.shed,
                    cell(b.p50_ms),
                    cell(b.p99_ms),
                    series.sessions.get(at).copied().unwrap_or(0),
                    series.pending.get(at).copied().unwrap_or(0),
                    b.lost,
                )?;
            }
        }
    }
    Ok(csv.into_bytes())
}

pub(crate) fn quoted(cell: &str) -> String {
    if cell.contains([',', '"', '\n']) {
        format!("\"{}\"", cell.replace('"', "\"\""))
    } else {
        cell.to_owned()
    }
}
