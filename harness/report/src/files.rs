//! The list of report files, and writing them to a run directory.

use std::{fs, io, path::Path};

use firedrill_analysis::verdict::RunAnalysis;

use crate::{chart, csv, html, junit, render_error::RenderError};

/// A report file in the run directory.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// The file's name.
    pub file_name: &'static str,
    /// A short description.
    pub description: &'static str,
    /// Renders the file's contents.
    pub render: fn(&RunAnalysis) -> Result<Vec<u8>, RenderError>,
}

/// All report files.
pub const ALL: &[Output] = &[
    Output {
        file_name: "run.json",
        description: "verdict, faults, recovery metrics, checks and budgets as JSON",
        render: |analysis| Ok((analysis.to_json()? + "\n").into_bytes()),
    },
    Output {
        file_name: "junit.xml",
        description: "the run as a test suite, for CI",
        render: junit::render,
    },
    Output {
        file_name: "report.html",
        description: "the run as one self-contained page",
        render: html::render,
    },
    Output {
        file_name: "chart.svg",
        description: "the run as a standalone image",
        render: chart::render,
    },
    Output {
        file_name: "series.csv",
        description: "the run over time: one row for each bucket and class",
        render: csv::render,
    },
    Output {
        file_name: "latency.hlog",
        description: "latency per interval and class, as an HdrHistogram interval log",
        render: |analysis| Ok(analysis.latency_log.to_bytes()?),
    },
    #[cfg(feature = "otlp")]
    Output {
        file_name: "trace.otlp.json",
        description: "the run as an OTLP/JSON trace, with a span for each phase, fault and outage",
        render: crate::trace::otlp::render,
    },
];

/// Writes all report files into the existing directory `dir`. Each is written to a temporary file and renamed, so it is
/// never partial.
///
/// # Errors
/// Fails if a file cannot be rendered or written. The message names the file.
pub fn write_all(analysis: &RunAnalysis, dir: &Path) -> io::Result<()> {
    for output in ALL {
        let path = dir.join(output.file_name);
        let with_path = |e: RenderError| io::Error::other(format!("{}: {e}", path.display()));
        let content = (output.render)(analysis).map_err(with_path)?;
        let temporary = dir.join(format!(".{}.partial", output.file_name));
        fs::write(&temporary, content).map_err(|e| with_path(e.into()))?;
        fs::rename(&temporary, &path).map_err(|e| with_path(e.into()))?;
    }
    Ok(())
}
