//! The error of journal operations.

use std::{io, path::PathBuf};

/// The journal could not be written or read. The host was not changed.
#[derive(Debug, thiserror::Error)]
#[error("failed to {what} {}: {source}", path.display())]
pub struct JournalError {
    /// The attempted operation.
    pub what: &'static str,
    /// The file involved.
    pub path: PathBuf,
    /// The underlying error.
    pub source: io::Error,
}
