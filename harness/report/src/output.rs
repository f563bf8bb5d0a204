//! The trait for report files. Each has its own module and an entry in [`OUTPUTS`](crate::OUTPUTS).

use crate::{analysis::RunAnalysis, render_error::RenderError};

/// A report file in the run directory.
pub trait Output: Sync {
    /// Returns the file name.
    fn file_name(&self) -> &'static str;
    /// Returns a short description.
    fn about(&self) -> &'static str;
    /// Renders the file's contents.
    ///
    /// # Errors
    /// Returns a message if rendering fails.
    fn render(&self, analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError>;
}
