//! Collects validation findings.

use garde::{Path, Report};

use super::paths::{Segment, segments};

/// Collects the problems found while validating a scenario.
#[derive(Debug)]
pub struct Findings<'a> {
    pub(super) report: &'a mut Report,
}

impl Findings<'_> {
    /// Adds a finding at `path`. `message` should end with `; remedy`.
    pub fn add(&mut self, path: &str, message: impl Into<String>) {
        let path = segments(path)
            .unwrap_or_default()
            .iter()
            .fold(Path::empty(), |path, segment| match segment {
                Segment::Key(key) => path.join(key.as_str()),
                Segment::Index(index) => path.join(*index),
            });
        self.report.append(path, garde::Error::new(message.into()));
    }

    /// Adds a finding at `path` unless `holds` is true.
    pub fn check(&mut self, holds: bool, path: &str, message: impl FnOnce() -> String) {
        if !holds {
            self.add(path, message());
        }
    }
}
