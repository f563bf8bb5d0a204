//! The parts of the plan that analysis needs, read from the JSON in the history's header.
//!
//! This module does not depend on the plan's types. Missing or invalid values fall back to defaults, so that histories
//! from later versions stay readable.

use std::time::Duration;

use serde_json::Value;

use super::Guarantee;
use crate::base::Class;

/// Default for how long metrics must stay at the baseline before a system counts as recovered.
pub const HOLD: Duration = Duration::from_secs(2);
/// Default limit on the generator's p99 lag (send time minus scheduled time). Above it a run has a warning.
pub const LAG_P99_MS_MAX: f64 = 25.0;
/// Default limit on the fraction of operations that the generator sheds. Above it a run is inconclusive.
pub const SHED_RATIO_MAX: f64 = 0.01;
/// Default minimum number of operations per phase. Below it a run is inconclusive.
pub const PHASE_OPERATIONS_MIN: u64 = 20;
/// Default for [`RunFacts::bystander_loss_percent`].
const BYSTANDER_LOSS_PERCENT: u64 = 5;

/// The parts of the plan that analysis needs.
#[derive(Clone, Debug, PartialEq)]
pub struct RunFacts {
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's description.
    pub description: String,
    /// The seed.
    pub seed: u64,
    /// The backend.
    pub backend: String,
    /// The name and kind of each system.
    pub systems: Vec<(String, String)>,
    /// The systems whose nodes prove their readiness by answering an HTTP request on the client port.
    pub ready_over_http: Vec<String>,
    /// The name and guarantee of each system that is tested through a driver.
    pub guarantees: Vec<(String, Guarantee)>,
    /// One entry per load.
    pub loads: Vec<LoadFacts>,
    /// How long metrics must stay at the baseline. Defaults to [`HOLD`].
    pub stable_for: Duration,
    /// How long the load may continue after the last heal, if the plan sets it.
    pub settle_timeout: Option<Duration>,
    /// The thresholds of the steady state, as written (`send.success >= 99.9%`).
    pub steady_require: Vec<String>,
    /// Recovery budgets, as written.
    pub recovery_budgets: Vec<String>,
    /// Service-level budgets, as written.
    pub slo_budgets: Vec<String>,
    /// Budgets for admin operations, as written.
    pub operation_budgets: Vec<String>,
    /// The checks selected by name, or `None` for all checks.
    pub checks: Option<Vec<String>>,
    /// Percentage of their operations, 0 to 100, that clients not targeted by any fault may lose beyond their baseline.
    pub bystander_loss_percent: u64,
    /// Nodes that may refuse the load at the end of the run.
    pub standby_nodes: Vec<String>,
    /// The limit on the generator's p99 lag, in milliseconds.
    pub lag_p99_ms_max: f64,
    /// Added to the latency limit of every baseline. It is zero, except when the analysis asks whether an overloaded
    /// host explains a slow recovery.
    pub latency_margin: Duration,
    /// The limit on the fraction of operations shed, from 0 to 1.
    pub shed_ratio_max: f64,
    /// The minimum number of operations per load and phase.
    pub phase_operations_min: u64,
    /// The interval between status polls of each node, if the plan sets one.
    pub observe_every: Option<Duration>,
    /// The sources of the scenario's numbers, as table rows. Used only in reports.
    pub provenance: Vec<Vec<(String, String)>>,
    /// The ratios that were preserved or waived, as table rows. Used only in reports.
    pub ratios: Vec<Vec<(String, String)>>,
    /// The timeline of the real incident: milliseconds after the first step in the run, milliseconds in real time,
    /// description, and confidence. Used only in reports.
    pub milestones: Vec<(f64, u64, String, String)>,
    /// The factor by which the real incident's timeline is compressed, or 0 if there is none.
    pub time_scale: u64,
    /// The identifiers of the planned steps, in order.
    pub steps: Vec<String>,
}

/// One load of the plan.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadFacts {
    /// The target system, or empty if there is only one.
    pub system: String,
    /// The class, in snake case.
    pub class: String,
}

impl LoadFacts {
    /// Returns the name of the class by which the load is measured: that of most of its operations.
    #[must_use]
    pub fn measured_class(&self) -> &str {
        match Class::named(&self.class).and_then(|class| class.info().mostly) {
            Some(class) => class.name(),
            None => &self.class,
        }
    }
}

impl RunFacts {
    /// Extracts the facts from the plan's JSON, using defaults for missing values.
    #[must_use]
    pub fn from_plan(plan: &Value) -> Self {
        let limits = &plan["limits"];
        Self {
            scenario: text(&plan["scenario"], "unnamed"),
            description: text(&plan["about"], ""),
            seed: plan["seed"].as_u64().unwrap_or(0),
            backend: text(&plan["backend"], "unknown"),
            systems: list(&plan["systems"])
                .iter()
                .map(|system| (text(&system["name"], "main"), kind_of(system)))
                .collect(),
            ready_over_http: list(&plan["systems"])
                .iter()
                .filter(|system| text(&system["kind"]["command"]["ready"], "").starts_with("http:"))
                .map(|system| text(&system["name"], "main"))
                .collect(),
            guarantees: list(&plan["systems"])
                .iter()
                .filter_map(|system| {
                    let guarantee = system["kind"].as_object()?.values().next()?.get("driver")?["guarantee"].clone();
                    let guarantee = serde_json::from_value(guarantee).unwrap_or(Guarantee::STRICTEST);
                    Some((text(&system["name"], "main"), guarantee))
                })
                .collect(),
            loads: list(&plan["loads"])
                .iter()
                .map(|load| LoadFacts {
                    system: text(&load["system"], ""),
                    class: text(&load["class"], ""),
                })
                .collect(),
            stable_for: plan["settle"]["hold_ms"]
                .as_u64()
                .filter(|ms| *ms > 0)
                .map_or(HOLD, Duration::from_millis),
            settle_timeout: plan["settle"]["within_ms"].as_u64().map(Duration::from_millis),
            steady_require: expressions(&plan["steady"]["require"]),
            recovery_budgets: expressions(&plan["expect"]["recovery"]),
            slo_budgets: expressions(&plan["expect"]["slo"]),
            operation_budgets: expressions(&plan["expect"]["operations"]),
            checks: plan["expect"]["promises"].as_array().map(|names| {
                names
                    .iter()
                    .filter_map(|name| Some(crate::base::v1_names::check(name.as_str()?).to_owned()))
                    .collect()
            }),
            standby_nodes: serde_json::from_value(plan["expect"]["standby_nodes"].clone()).unwrap_or_default(),
            bystander_loss_percent: plan["expect"]["bystander_loss_percent"]
                .as_u64()
                .map_or(BYSTANDER_LOSS_PERCENT, |percent| percent.min(100)),
            lag_p99_ms_max: limits["lag_p99_ms"].as_f64().unwrap_or(LAG_P99_MS_MAX),
            latency_margin: Duration::ZERO,
            shed_ratio_max: limits["shed_ratio"].as_f64().unwrap_or(SHED_RATIO_MAX),
            phase_operations_min: limits["phase_operations"].as_u64().unwrap_or(PHASE_OPERATIONS_MIN),
            observe_every: plan["observe_ms"].as_u64().map(Duration::from_millis),
            provenance: rows(&plan["provenance"]),
            ratios: rows(&plan["ratios"]),
            milestones: list(&plan["documented"]["timeline"])
                .iter()
                .filter_map(|it| {
                    let (run, real) = (it["run_ms"].as_f64()?, it["after_ms"].as_u64()?);
                    Some((run, real, text(&it["what"], ""), text(&it["is"], "")))
                })
                .collect(),
            time_scale: plan["documented"]["k"].as_u64().unwrap_or(0),
            steps: list(&plan["steps"]).iter().map(|step| text(&step["id"], "?")).collect(),
        }
    }
}

fn text(value: &Value, fallback: &str) -> String {
    value.as_str().unwrap_or(fallback).to_owned()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a system's kind, given as a string, a `kind` tag, or the only key of an object.
fn kind_of(system: &Value) -> String {
    let kind = &system["kind"];
    if let Some(name) = kind.as_str() {
        return name.to_owned();
    }
    if let Some(name) = kind["kind"].as_str() {
        return name.to_owned();
    }
    kind.as_object()
        .and_then(|object| object.keys().next())
        .map_or_else(|| "unknown".to_owned(), Clone::clone)
}

/// Reads a list of expressions, each a string or an object that contains its text.
fn expressions(value: &Value) -> Vec<String> {
    list(value)
        .iter()
        .filter_map(|entry| {
            entry
                .as_str()
                .or_else(|| entry["expr"].as_str())
                .or_else(|| entry["text"].as_str())
                .map(str::to_owned)
        })
        .collect()
}

/// Converts an array or map of objects to rows of (name, text) cells.
fn rows(value: &Value) -> Vec<Vec<(String, String)>> {
    let cells = |entry: &Value| -> Vec<(String, String)> {
        match entry {
            Value::Object(fields) => fields
                .iter()
                .map(|(name, value)| (name.clone(), plain(value)))
                .collect(),
            other => vec![("value".to_owned(), plain(other))],
        }
    };
    match value {
        Value::Array(entries) => entries.iter().map(cells).collect(),
        Value::Object(entries) => entries
            .iter()
            .map(|(name, entry)| {
                let mut row = vec![("name".to_owned(), name.clone())];
                row.extend(cells(entry));
                row
            })
            .collect(),
        _ => Vec::new(),
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn empty_plan_uses_defaults() {
        let facts = RunFacts::from_plan(&Value::Null);
        assert_eq!(facts.scenario, "unnamed");
        assert_eq!(facts.stable_for, HOLD);
        assert!(facts.checks.is_none());
        assert!((facts.lag_p99_ms_max - LAG_P99_MS_MAX).abs() < f64::EPSILON);
    }

    #[test]
    fn reads_values_from_plan() {
        let facts = RunFacts::from_plan(&json!({
            "scenario": "x", "seed": 7, "backend": "process",
            "systems": [{"name": "w", "kind": {"broker": {"nodes": 3}}}, {"name": "t", "kind": "command"}],
            "loads": [{"system": "w", "class": "send"}],
            "settle": {"hold_ms": 500},
            "steady": {"require": ["send.success >= 99.9%", {"expr": "send.p99 < 50ms"}]},
            "expect": {"recovery": ["send.time_to_recover < 2s"], "promises": ["lost-acked"]},
            "limits": {"lag_p99_ms": 9},
            "ratios": {"one": {"kept": true, "why": "so"}},
            "provenance": [{"what": "k", "value": 210}],
            "steps": [{"id": "1-kill"}],
        }));
        assert_eq!(
            facts.systems,
            [("w".into(), "broker".into()), ("t".into(), "command".into())]
        );
        assert_eq!(facts.stable_for, Duration::from_millis(500));
        assert_eq!(facts.steady_require.len(), 2);
        assert_eq!(facts.checks, Some(vec!["lost-acked".to_owned()]));
        assert_eq!(facts.ratios[0][0], ("name".to_owned(), "one".to_owned()));
        assert_eq!(facts.provenance[0].len(), 2);
        assert_eq!(facts.steps, ["1-kill"]);
    }
}
