//! Writes the faults that were injected by hand as a scenario, which `firedrill run` repeats.

use std::path::Path;

use firedrill::{
    analysis::verdict::RunResult,
    scenario::{self, Preset},
};
use firedrill_core::base::{Exit, HumanDuration, expr::Metric};
use serde_json::{Value, json};

use crate::{
    error::{Ended, OrExit as _, fail},
    output::colour,
    scenarios,
};

/// In the run's directory.
pub(super) const FILE_NAME: &str = "scenario.yaml";
/// The keys of a scenario that do not depend on its steps.
const KEPT: [&str; 13] = [
    "version",
    "name",
    "description",
    "seed",
    "system",
    "systems",
    "load",
    "steady_state",
    "settle",
    "drain_timeout",
    "status_interval",
    "validity",
    "expect",
];

/// The systems and the load of a cluster, as a scenario without steps.
pub(super) struct Base {
    /// Where the scenario came from. Relative paths in it start there.
    pub(super) path: String,
    document: Value,
}

impl Base {
    /// Takes them from a preset or a scenario.
    pub(super) fn of(source: &str) -> Ended<Self> {
        let file =
            scenarios::find(source).filter(|it| Preset::named(source).is_err() && scenario::load_preset(it).is_none());
        let (loaded, mut document) = match file {
            Some(file) => {
                let loaded = scenarios::load_variant(&file, scenario::SCALED, None)?;
                let mut document = json!(loaded.scenario);
                // The other expectations are about the scenario's own steps.
                let expect = &loaded.scenario.expect;
                let losses = expect
                    .slo
                    .iter()
                    .filter(|it| it.metric.id == Metric::Lost && !it.select.contains_key("fault"));
                document["expect"] = json!({ "slo": Vec::from_iter(losses), "standby_nodes": expect.standby_nodes });
                document["expect"]["checks"] = json!(expect.checks);
                document["expect"]["bystander_loss_percent"] = expect.bystander_loss_percent.into();
                (loaded, document)
            }
            None => {
                let loaded =
                    scenario::system_alone(source).or_else(|error| fail(Exit::Invalid, error.render(colour())))?;
                let document = scenario::untyped(&loaded.path, &loaded.standalone_text()).or_exit(Exit::Internal)?;
                (loaded, document)
            }
        };
        scenarios::make_paths_absolute(&mut document, &loaded);
        document["name"] = "by-hand".into();
        document["description"] = format!("Faults that were injected by hand into {source}.").into();
        if let Some(keys) = document.as_object_mut() {
            keys.retain(|key, value| KEPT.contains(&key.as_str()) && !value.is_null());
        }
        Ok(Self {
            path: loaded.path,
            document,
        })
    }

    pub(super) fn yaml(&self) -> String {
        yaml(&self.document)
    }

    /// Writes the scenario with `steps`, given by id and YAML, at the times at which `results` says that they happened.
    pub(super) fn write_with_steps(&self, steps: &[(String, String)], results: &RunResult, dir: &Path) -> Ended<()> {
        let duration = |ms: f64| json!(HumanDuration::from_millis(ms.round().max(0.0) as u64));
        let faults = results.faults.iter().filter(|it| it.effective_ms.is_some());
        let mut faults = Vec::from_iter(faults.filter_map(|fault| {
            let step = scenario::untyped(&fault.id, &steps.iter().find(|(id, _)| *id == fault.id)?.1).ok()?;
            Some((fault.requested_ms?, fault, step))
        }));
        faults.sort_by(|a, b| a.0.total_cmp(&b.0));
        let first_ms = faults.first().map_or(0.0, |it| it.0);
        let timed = faults.into_iter().map(|(at_ms, fault, mut step)| {
            step["at"] = duration(at_ms - first_ms + 1000.0);
            let ends_by_itself = |it: scenario::Step| !it.fault.info().heals || it.fault.duration().is_some();
            if !serde_json::from_value(step.clone()).is_ok_and(ends_by_itself)
                && let Some((from_ms, to_ms)) = fault.effective_ms.zip(fault.heal_requested_ms)
            {
                step["heal_after"] = duration((to_ms - from_ms).max(1.0));
            }
            step
        });
        let (mut document, path) = (self.document.clone(), dir.join(FILE_NAME));
        document["steps"] = timed.collect();
        std::fs::write(&path, yaml(&document)).or_fail_to(format!("write {}", path.display()), Exit::Internal)
    }
}

/// Returns `document` with its keys in the usual order.
fn yaml(document: &Value) -> String {
    let mut entries = Vec::from_iter(document.as_object().into_iter().flatten());
    entries.sort_by_key(|(key, _)| KEPT.iter().position(|it| it == key).unwrap_or(KEPT.len()));
    // Serializing a `Value` cannot fail.
    entries
        .into_iter()
        .map(|(key, value)| serde_saphyr::to_string(&json!({ key: value })).unwrap_or_default())
        .collect()
}
