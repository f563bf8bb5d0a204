//! Converts version 1 scenario files to version 2, which differs only in names.
//!
//! The names are replaced in the text, so comments and line numbers stay as they are.

use std::ops::Range;

use firedrill_core::base::v1_names;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use super::paths::{Segment, segments};

/// Renamed keys: the version 1 path and the new name of its last key. `*` matches one key and `**` any number.
/// List indexes are not part of a path, and `system` also stands for each entry of `systems`.
const KEYS: &[(&str, &str)] = &[
    ("about", "description"),
    ("story", "background"),
    ("claims", "scope"),
    ("claims.now", "covered"),
    ("claims.later", "not_covered"),
    ("documented", "incident"),
    ("documented.k", "time_scale"),
    ("documented.**.is", "confidence"),
    ("documented.**.row", "source"),
    ("provenance.is", "confidence"),
    ("provenance.row", "source"),
    ("profiles.*.about", "description"),
    ("limits", "validity"),
    ("drain_within", "drain_timeout"),
    ("steady_state.within", "timeout"),
    ("settle.within", "timeout"),
    ("settle.hold", "stable_for"),
    ("expect.promises", "checks"),
    ("expect.breaks", "violates"),
    ("system.plant", "inject_bug"),
    ("system.without", "disable_protections"),
    ("system.home_in_zone", "zone_affinity"),
    ("system.status_page.calm", "backlog_threshold"),
    ("load.sign_up.refugees", "spillover"),
    ("steps.doze", "pause_clients"),
    ("steps.relaunch", "restart_clients"),
    ("steps.roll", "rolling_restart"),
    ("steps.return_zone", "undrain_zone"),
    ("steps.load.x", "factor"),
    ("steps.load.over", "ramp"),
    ("steps.*.by", "batch"),
    ("steps.*.on_red", "on_failure"),
    ("steps.*.ends", "expect_outcome"),
    ("steps.*.**.within", "timeout"),
    ("steps.*.interrupt.back_after", "heal_after"),
];

/// Renamed values: the version 1 path, the old value and the new one.
const VALUES: &[(&str, &str, &str)] = &[
    ("system.disk", "lying", "ignore_fsync"),
    ("steps.**.plane", "back_end", "peer"),
    ("steps.*.ends", "whole", "completed_or_aborted"),
    ("steps.until_repaired.tools", "share_fate", "in_band"),
    ("steps.until_repaired.tools", "own_way", "out_of_band"),
];

/// Returns the version 1 scenario `text` with the names of version 2. Anything after a syntax error is left as it is.
#[must_use]
pub fn upgrade(text: &str) -> String {
    let mut upgraded = text.to_owned();
    for (range, replacement) in replacements(text).into_iter().rev() {
        upgraded.replace_range(range, &replacement);
    }
    upgraded
}

/// Returns the current name of a fault kind, check or metric, which is `name` itself unless it was renamed.
#[must_use]
pub fn current_name(name: &str) -> String {
    new_key(&["steps".to_owned()], v1_names::check(v1_names::metric(name)))
}

/// An open mapping or sequence.
struct Frame {
    path: Vec<String>,
    is_mapping: bool,
    /// The key whose value comes next.
    key: Option<String>,
}

impl Frame {
    /// Returns the path of the next value, and moves on to the next key.
    fn next_path(&mut self) -> Vec<String> {
        let key = self.key.take();
        match key {
            // A profile sets values by their path from the top.
            Some(key) if matches("profiles.*.set", &self.path) => keys_of(&key),
            _ => self.path.iter().cloned().chain(key).collect(),
        }
    }
}

/// Returns the byte ranges of `text` to replace, in order.
fn replacements(text: &str) -> Vec<(Range<usize>, String)> {
    let mut found = Vec::new();
    let mut open: Vec<Frame> = Vec::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        match event {
            Event::MappingStart(..) | Event::SequenceStart(..) => {
                let path = open.last_mut().map(Frame::next_path).unwrap_or_default();
                let is_mapping = matches!(event, Event::MappingStart(..));
                open.push(Frame {
                    path,
                    is_mapping,
                    key: None,
                });
            }
            Event::MappingEnd | Event::SequenceEnd => drop(open.pop()),
            Event::Alias(_) => match open.last_mut() {
                Some(frame) if frame.is_mapping && frame.key.is_none() => frame.key = Some(String::new()),
                frame => drop(frame.map(Frame::next_path)),
            },
            Event::Scalar(old, style, ..) => {
                let Some(frame) = open.last_mut() else { continue };
                let new = if frame.is_mapping && frame.key.is_none() {
                    frame.key = Some(old.to_string());
                    new_key(&frame.path, &old)
                } else {
                    new_value(&frame.next_path(), &old)
                };
                let Some(range) = span.byte_range().filter(|_| new != old) else {
                    continue;
                };
                // The span includes quotes.
                match text.get(range.clone()).and_then(|written| written.find(&*old)) {
                    Some(at) => found.push((range.start + at..range.start + at + old.len(), new)),
                    // It has escapes or line breaks, so it is written again as a quoted string.
                    None if !matches!(style, ScalarStyle::Literal | ScalarStyle::Folded) => {
                        found.push((range, serde_json::Value::from(new).to_string()));
                    }
                    None => {}
                }
            }
            _ => {}
        }
    }
    found
}

fn new_key(parent: &[String], key: &str) -> String {
    if matches("profiles.*.set", parent) {
        return new_path(key);
    }
    let path = [parent, &[key.to_owned()]].concat();
    let renamed = KEYS.iter().find(|(pattern, _)| matches(pattern, &path));
    renamed.map_or(key, |(_, new)| new).to_owned()
}

fn new_value(path: &[String], value: &str) -> String {
    let any = |patterns: &[&str]| patterns.iter().any(|pattern| matches(pattern, path));
    if any(&["version"]) {
        "2".to_owned()
    } else if any(&["provenance.of"]) {
        new_path(value)
    } else if any(&["expect.promises", "expect.breaks"]) {
        v1_names::check(value).to_owned()
    } else if any(&[
        "expect.recovery",
        "expect.slo",
        "expect.operations",
        "steady_state.require",
        "steps.**.require",
    ]) {
        new_expression(value)
    } else {
        let renamed = VALUES
            .iter()
            .find(|(pattern, old, _)| *old == value && matches(pattern, path));
        renamed.map_or(value, |(_, _, new)| new).to_owned()
    }
}

/// Renames the keys of a path such as `steps[0].roll.within`.
fn new_path(path: &str) -> String {
    let mut parent = Vec::new();
    let parts = path.split('.').map(|part| {
        let (key, indexes) = part.split_at(part.find('[').unwrap_or(part.len()));
        let new = new_key(&parent, key) + indexes;
        parent.push(key.to_owned());
        new
    });
    parts.collect::<Vec<_>>().join(".")
}

/// Renames the metric and the fault kind in an expression such as `send[fault:1-roll].steady < 1.5s`.
fn new_expression(expression: &str) -> String {
    let expression = new_fault_id(expression).unwrap_or_else(|| expression.to_owned());
    let (left, comparison) = expression.split_at(expression.find(['<', '>', '=', '!']).unwrap_or(0));
    let name = left.trim_end();
    match name.rsplit_once('.') {
        Some((class, metric)) => format!(
            "{class}.{}{}{comparison}",
            v1_names::metric(metric),
            &left[name.len()..]
        ),
        None => expression.clone(),
    }
}

fn new_fault_id(expression: &str) -> Option<String> {
    let (before, id) = expression.split_once("fault:")?;
    let (number, kind) = id.split_once('-')?;
    let (kind, after) = kind.split_at(kind.find(|c: char| !c.is_ascii_lowercase() && c != '_')?);
    let kind = new_key(&["steps".to_owned()], kind);
    Some(format!("{before}fault:{number}-{kind}{after}"))
}

fn keys_of(path: &str) -> Vec<String> {
    let keys = segments(path)
        .into_iter()
        .flatten()
        .filter_map(|segment| match segment {
            Segment::Key(key) => Some(key),
            Segment::Index(_) => None,
        });
    keys.collect()
}

fn matches(pattern: &str, path: &[String]) -> bool {
    let (first, rest) = pattern.split_once('.').unwrap_or((pattern, ""));
    match (first, path) {
        ("", _) => path.is_empty(),
        ("**", _) => (0..=path.len()).any(|skip| matches(rest, &path[skip..])),
        ("system", [systems, _, below @ ..]) if systems == "systems" => matches(rest, below),
        (_, [key, below @ ..]) => (first == "*" || first == key) && matches(rest, below),
        (_, []) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::read;

    #[test]
    fn renames_keys_values_paths_and_metrics_in_place() {
        for (old, new) in [
            (
                "about: né # about\nstory: |\n  about: x\n",
                "description: né # about\nbackground: |\n  about: x\n",
            ),
            ("{\"version\": 1, \"limits\": {}}", "{\"version\": 2, \"validity\": {}}"),
            (
                "systems: { plant: { plant: x, disk: lying, env: { plant: lying } } }",
                "systems: { plant: { inject_bug: x, disk: ignore_fsync, env: { plant: lying } } }",
            ),
            (
                "steps:\n- roll: { ends: whole, gate: { health: { within: 1s } } }",
                "steps:\n- rolling_restart: { expect_outcome: completed_or_aborted, gate: { health: { timeout: 1s } } }",
            ),
            (
                "expect: { breaks: [stuck], recovery: ['send[zone:steady].steady<1.5s'] }",
                "expect: { violates: [liveness], recovery: ['send[zone:steady].time_to_recover<1.5s'] }",
            ),
            (
                "expect: { operations: ['operation[fault:2-roll].failed < 1'] }",
                "expect: { operations: ['operation[fault:2-rolling_restart].failed < 1'] }",
            ),
            (
                "expect: { recovery: [\"send[fault:1-doze].steady \\u003c 5s\"] }",
                "expect: { recovery: [\"send[fault:1-pause_clients].time_to_recover < 5s\"] }",
            ),
            (
                "name: &k x\nsettle: { *k : 1s, hold: 2s }",
                "name: &k x\nsettle: { *k : 1s, stable_for: 2s }",
            ),
            (
                "provenance: [{ of: ['steps[1].load.x'], is: assumed }]",
                "provenance: [{ of: ['steps[1].load.factor'], confidence: assumed }]",
            ),
            (
                "profiles: { full: { set: { settle.hold: 9s, documented: { k: 1 } } } }",
                "profiles: { full: { set: { settle.stable_for: 9s, incident: { time_scale: 1 } } } }",
            ),
        ] {
            assert_eq!(upgrade(old), new);
        }
    }

    #[test]
    fn version_1_file_loads_and_reports_errors_at_their_line() {
        let file = "version: 1\nname: x\nabout: y\nsystem: { kind: scripted, nodes: 1, outages: [] }\n\
                    load: [{ put: { keys: 2 }, rate: 1/s }]\nsettle: { hold: 3s }\n";
        let loaded = read("x.yaml", file).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(loaded.scenario.settle.stable_for.as_millis(), 3000);
        let error = read("x.yaml", &file.replace("3s", "soon")).expect_err("not a duration");
        assert!(error.to_string().contains("x.yaml:6:"), "{error}");
        assert!(error.to_string().contains("shown with version 2 names"), "{error}");
        assert!(read("x.yaml", &file.replace("version: 1", "version: \"1\"")).is_ok());
        assert!(read("x.yaml", &file.replace("version: 1", "version: 2")).is_err());
    }
}
