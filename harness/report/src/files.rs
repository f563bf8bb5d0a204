//! The list of report files, and writing them to a run directory.

use std::{fs, io, path::Path};

use crate::{
    analysis::RunAnalysis, chart, hlog, html, junit, output::Output, render_error::RenderError, run_json, series,
};

/// All report files.
pub const ALL: &[&dyn Output] = &[
    &run_json::RunJson,
    &junit::Junit,
    &html::Html,
    &chart::Chart,
    &series::SeriesCsv,
    &hlog::LatencyLog,
    #[cfg(feature = "otlp")]
    &crate::otlp::TraceJson,
];

/// Writes all report files into the existing directory `dir`. Each is written to a temporary file and renamed, so it is
/// never partial.
///
/// # Errors
/// Fails if a file cannot be rendered or written. The message names the file.
pub fn write_all(analysis: &RunAnalysis, dir: &Path) -> io::Result<()> {
    for output in ALL {
        let path = dir.join(output.file_name());
        let with_path = |e: RenderError| io::Error::other(format!("{}: {e}", path.display()));
        let content = output.render(analysis).map_err(with_path)?;
        let temporary = dir.join(format!(".{}.partial", output.file_name()));
        fs::write(&temporary, content).map_err(|e| with_path(e.into()))?;
        fs::rename(&temporary, &path).map_err(|e| with_path(e.into()))?;
    }
    Ok(())
}
