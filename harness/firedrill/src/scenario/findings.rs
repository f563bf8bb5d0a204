//! Collects validation findings.

use std::{fmt::Display, ops::RangeInclusive};

use firedrill_core::base::did_you_mean;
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

    /// Adds a finding at `path` unless its `value` is in `range`.
    pub fn check_range<T: PartialOrd + Display>(&mut self, path: &str, value: T, range: RangeInclusive<T>) {
        let (key, min, max) = (path.rsplit('.').next().unwrap_or(path), range.start(), range.end());
        self.check(range.contains(&value), path, || {
            format!("`{key}: {value}` is out of range; use {min} to {max}")
        });
    }

    /// Adds a finding at `path` unless `name` is among the `known` names of `what`, such as `node`.
    pub fn check_known(&mut self, path: &str, what: &str, name: &str, known: &[impl AsRef<str>]) {
        let known = || known.iter().map(AsRef::as_ref);
        self.check(known().any(|it| it == name), path, || {
            format!("there is no {what} `{name}`; {}", did_you_mean(name, known()))
        });
    }

    /// Adds a finding at `path` unless `holds` is true.
    pub fn check(&mut self, holds: bool, path: &str, message: impl FnOnce() -> String) {
        if !holds {
            self.add(path, message());
        }
    }
}
