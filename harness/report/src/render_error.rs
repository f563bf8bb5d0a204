//! The error of report generation.

use std::io;

/// Why a report file could not be generated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenderError {
    /// The history header has an invalid start time.
    #[error("invalid `started` timestamp `{started}` in the history header: {source}")]
    StartTime {
        /// The value in the header.
        started: String,
        /// The cause.
        source: jiff::Error,
    },
    /// JSON serialization failed.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A template failed.
    #[error(transparent)]
    Template(#[from] minijinja::Error),
    /// JUnit serialization failed.
    #[error(transparent)]
    Junit(#[from] quick_junit::SerializeError),
    /// Text formatting failed.
    #[error(transparent)]
    Format(#[from] std::fmt::Error),
    /// Writing failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}
