//! Builds a scenario from several files, and reports each error in the file that caused it.

use serde_json::Value;

use super::{
    error::ScenarioError,
    locate::Outline,
    parser::{LoadedScenario, options, parse},
    rules::Driver,
};

/// A file that contributes to a merged scenario.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) path: &'a str,
    pub(super) text: &'a str,
    /// The keys in the file below which the scenario's top-level keys are.
    pub(super) prefix: &'a [String],
}

/// Applies `patch` as in RFC 7386: maps merge by key, null removes a key, and any other value replaces the old one.
pub(super) fn merge(base: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        return base.clone_from(patch);
    };
    let mut merged = base.as_object_mut().map(std::mem::take).unwrap_or_default();
    for (key, value) in patch {
        // The key of `ready` selects one kind of probe, so two must not be combined.
        if value.is_null() || key == "ready" {
            merged.remove(key);
        }
        if !value.is_null() {
            merge(merged.entry(key).or_insert(Value::Null), value);
        }
    }
    *base = merged.into();
}

/// Parses the merged scenario `value`. Each error is located in the first of `sources` that has the most of its path.
pub(super) fn read_merged(
    path: &str,
    value: &Value,
    driver: Driver,
    sources: &[Source<'_>],
) -> Result<LoadedScenario, ScenarioError> {
    // JSON is valid YAML, and serialising a `Value` cannot fail.
    let text = serde_json::to_string_pretty(value).unwrap_or_default();
    parse(path, &text, value.clone(), driver).map_err(|error| relocate(&error, &text, sources).unwrap_or(error))
}

fn relocate(error: &ScenarioError, merged: &str, sources: &[Source<'_>]) -> Option<ScenarioError> {
    let merged = Outline::parse(merged, options())?;
    let outlines = sources.iter().map(|source| Outline::parse(source.text, options()));
    let outlines: Vec<Outline> = outlines.collect::<Option<_>>()?;
    let mut relocated: Option<ScenarioError> = None;
    for problem in &error.problems {
        let (path, in_key) = merged.path_at(problem.line, problem.column);
        let candidates = sources.iter().zip(&outlines).map(|(source, outline)| {
            let (location, depth) = outline.find(&[source.prefix, &path].concat(), in_key);
            (source, location, depth.saturating_sub(source.prefix.len()))
        });
        let (source, location, depth) = candidates.rev().max_by_key(|(.., depth)| *depth)?;
        let mut found = ScenarioError::located(source.path, source.text, Some(location), "");
        found.problems[0].help.clone_from(&problem.help);
        found.problems[0].message = if depth == path.len() {
            problem.message.clone()
        } else {
            format!("in the preset's `{}`: {}", path.join("."), problem.message)
        };
        match &mut relocated {
            None => relocated = Some(found),
            Some(first) if first.path == found.path => first.problems.append(&mut found.problems),
            // An error names one file, so this problem is reported once the others are fixed.
            Some(_) => {}
        }
    }
    relocated
}
