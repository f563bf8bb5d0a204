//! `--system`: runs a scenario on another system, by its `portable` section or by exchanging its preset.

use std::path::Path;

use firedrill_core::base::{Exit, Name, did_you_mean};
use serde_json::{Value, json};

use super::{
    error::ScenarioError,
    layers::{Source, merge, read_merged},
    model::{PortableEntry, TimelineEntry, VERSION},
    parser::{LoadedScenario, read_text},
    paths::value_at,
    preset::{self, Preset},
    reader::read,
    rules::Driver,
    spelling::as_spelled,
};

/// Why a scenario cannot run on another system.
#[derive(Debug, thiserror::Error)]
pub enum OnSystemError {
    /// The scenario or the system's file is invalid.
    #[error(transparent)]
    Invalid(#[from] ScenarioError),
    /// The scenario is tied to its own system, or the other system lacks a key.
    #[error("{0}")]
    Unsupported(String),
}

impl OnSystemError {
    /// Returns the exit code for this error.
    #[must_use]
    pub const fn exit(&self) -> Exit {
        match self {
            Self::Invalid(_) => Exit::Invalid,
            Self::Unsupported(_) => Exit::Capability,
        }
    }
}

impl LoadedScenario {
    /// Returns this scenario on `system`: the name of a preset, or the path of a preset file or of a scenario. A
    /// suffix such as `:db` names the one of its systems that the faults hit.
    ///
    /// # Errors
    /// Fails if the scenario has neither a `portable` section nor a preset, if the system lacks a key that every
    /// timeline needs, or if the result is invalid.
    pub fn on_system(&self, system: &str) -> Result<Self, OnSystemError> {
        let (source, hit) = split_system_to_hit(system);
        let (mut merged, system_text) = system_sections(source)?;
        let hit = match merged.get("systems") {
            None if hit.is_none() => None,
            _ => system_to_hit(source, hit)?.filter(|name| merged["systems"].get(name).is_some()),
        };
        let mut file = as_spelled(&self.path, &self.text)?;
        let own_preset = file["system"].as_object_mut().and_then(|keys| keys.remove("preset"));
        let mut prefix = Vec::new();
        if let Some(portable) = &self.scenario.portable {
            let mut sections = merged.clone();
            if let Some(hit) = &hit {
                sections["system"] = merged["systems"][hit].clone();
            }
            let (index, mut replay) = self.replay(portable, &file, &sections, system)?;
            if let Some(hit) = &hit {
                move_to(&mut replay, hit);
            }
            prefix = ["portable", "timelines", &index.to_string()].map(str::to_owned).into();
            file = replay;
        } else if own_preset.is_none() || hit.is_some() {
            return Err(OnSystemError::Unsupported(format!(
                "{} runs only on its own system; omit `--system`, or give it a `portable` section or a `preset`",
                self.path
            )));
        }
        merge(&mut merged, &file);
        merged["name"] = name_on(self.scenario.name.as_str(), system).into();
        merged["on_system"] = system.into();
        let own = Source {
            path: &self.path,
            text: &self.text,
            prefix: &prefix,
        };
        let other = system_text.as_deref().map(|text| Source {
            path: source,
            text,
            prefix: &[],
        });
        let sources: Vec<Source<'_>> = std::iter::once(own).chain(other).collect();
        let read = |value: &Value| read_merged(&self.path, value, Driver::Steps, &sources);
        if let Some(PortableEntry { min_nodes, .. }) = self.scenario.portable {
            let mut steps = std::mem::replace(&mut merged["steps"], json!([]));
            let scenario = read(&without_step_budgets(merged.clone()))?.scenario;
            let entry = scenario.system_named(hit.as_deref()).map(|it| it.1.clone());
            let spares = entry.as_ref().map(|it| it.spare_names()).unwrap_or_default();
            let nodes = entry.as_ref().map_or(0, |it| it.topology().nodes.len()) - spares.len();
            if nodes < min_nodes as usize {
                let name = &self.scenario.name;
                return Err(OnSystemError::Unsupported(format!(
                    "{name} needs {min_nodes} nodes, but {system} has {nodes}"
                )));
            }
            let release = entry.and_then(|it| it.release);
            substitute(
                &mut steps,
                "$release",
                release.as_deref().unwrap_or(firedrill_system::INITIAL_RELEASE),
            );
            if let Some(spare) = spares.first() {
                substitute(&mut steps, "$spare", spare);
            }
            merged["steps"] = steps;
        }
        Ok(read(&merged)?)
    }

    /// Returns the index of the first timeline that fits `sections`, and the scenario's keys for it.
    fn replay(
        &self,
        portable: &PortableEntry,
        file: &Value,
        sections: &Value,
        system: &str,
    ) -> Result<(usize, Value), OnSystemError> {
        let missing = |timeline: &TimelineEntry| {
            let missing = timeline.needs.iter().filter(|key| !meets(sections, key));
            missing.map(|key| format!("`{key}`")).collect::<Vec<_>>().join(" and ")
        };
        let mut timelines = portable.timelines.iter().enumerate();
        let Some((index, timeline)) = timelines.find(|(_, timeline)| missing(timeline).is_empty()) else {
            // Another system cannot take the kind that a timeline was written for.
            let general = portable
                .timelines
                .iter()
                .filter(|it| !it.needs.iter().any(|it| it.starts_with("system.kind=")));
            let mut wanted = Vec::from_iter(general.map(missing));
            if wanted.is_empty() {
                wanted.extend(portable.timelines.iter().map(missing));
            }
            let alternatives = wanted.clone();
            wanted.retain(|it| !alternatives.iter().any(|less| less != it && it.contains(less)));
            wanted.dedup();
            return Err(OnSystemError::Unsupported(format!(
                "{} needs {}, which {system} does not define; see docs/outages.md",
                self.scenario.name,
                wanted.join(" or ")
            )));
        };
        let mut not_carried_over = [&timeline.not_carried_over[..], &portable.not_carried_over].concat();
        if !self.scenario.sweep.is_empty() {
            not_carried_over
                .push("the `sweep`, whose paths name the scenario's own system and steps; use --set".to_owned());
        }
        let mut replay = json!({
            "version": file["version"],
            "description": portable.description,
            "seed": file["seed"],
            "repeat": file["repeat"],
            "incident": file["incident"],
            "scope": {
                "covered": [],
                "not_carried_over": not_carried_over,
            },
            "system": timeline.system,
            "steps": timeline.steps,
        });
        if portable.settle.is_some() {
            replay["settle"] = file["portable"]["settle"].clone();
        }
        Ok((index, replay))
    }
}

/// Splits a value of `--system` such as `shop.yaml:db` into the file or preset, and the name of the system that faults hit.
#[must_use]
pub fn split_system_to_hit(system: &str) -> (&str, Option<&str>) {
    let split = system
        .rsplit_once(':')
        .filter(|it| it.1.parse::<Name>().is_ok() && !Path::new(system).is_file());
    split.map_or((system, None), |(source, hit)| (source, Some(hit)))
}

/// Returns the name of the system of `source` that faults hit.
fn system_to_hit(source: &str, hit: Option<&str>) -> Result<Option<String>, ScenarioError> {
    let alone = system_alone(&hit.map_or_else(|| source.to_owned(), |hit| format!("{source}:{hit}")))?;
    Ok(alone.scenario.system_named(hit).map(|it| it.0.to_owned()))
}

/// Makes a replay act on the system `hit`. Faults of clients stay with the system that has the load.
fn move_to(replay: &mut Value, hit: &str) {
    let own = replay.as_object_mut().and_then(|it| it.remove("system"));
    replay["systems"] = json!({ hit: own });
    for step in replay["steps"].as_array_mut().into_iter().flatten() {
        let mut kinds = step
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|it| firedrill_fault::find(it.0));
        if kinds.all(|kind| kind.group != firedrill_fault::FaultGroup::Client) {
            step["system"] = hit.into();
        }
    }
}

/// Returns whether `sections` has the key in `need`, with the value that follows any `=`. A list has its length as its value.
fn meets(sections: &Value, need: &str) -> bool {
    match need.split_once('=') {
        Some((key, value)) => value_at(sections, key).is_some_and(|it| match it {
            Value::Array(list) => value.parse() == Ok(list.len()),
            Value::Number(number) => number.to_string() == value,
            other => other == value,
        }),
        None => value_at(sections, need).is_some(),
    }
}

/// Removes the budgets that are valid only with steps. A guarantee may depend on the others.
fn without_step_budgets(mut scenario: Value) -> Value {
    merge(
        &mut scenario,
        &json!({ "expect": { "recovery": null, "operations": null } }),
    );
    scenario
}

/// Returns a scenario without steps for what `--system` names.
///
/// # Errors
/// Fails if there is no such system, or if it is invalid or has no load.
pub fn system_alone(system: &str) -> Result<LoadedScenario, ScenarioError> {
    let (system, hit) = split_system_to_hit(system);
    let (mut merged, text) = system_sections(system)?;
    merge(
        &mut merged,
        &json!({ "version": VERSION, "name": "alone", "description": "No faults." }),
    );
    let source = text.as_deref().map(|text| Source {
        path: system,
        text,
        prefix: &[],
    });
    let alone = read_merged(system, &without_step_budgets(merged), Driver::Steps, source.as_slice())?;
    if alone.scenario.system_named(hit).is_some() {
        return Ok(alone);
    }
    let names = Vec::from_iter(alone.scenario.systems().into_iter().map(|it| it.0));
    Err(match hit {
        Some(hit) => ScenarioError::for_file(system, format!("there is no system `{hit}`"), &did_you_mean(hit, names)),
        None => ScenarioError::for_file(
            system,
            "it has several systems",
            &format!("name the one to hit, as in `{system}:{}`", names[0]),
        ),
    })
}

/// Returns the scenario sections that `system` provides, and its text if it is a file.
fn system_sections(system: &str) -> Result<(Value, Option<String>), ScenarioError> {
    let path = Path::new(system);
    if !path.is_file() {
        let preset = Preset::named(system).map_err(|message| {
            ScenarioError::located(system, "", None, &format!("there is no such file, and {message}"))
        })?;
        return Ok((preset.sections()?, None));
    }
    let text = read_text(path)?;
    let mut file = as_spelled(system, &text)?;
    let is_scenario = file.get("version").is_some();
    if is_scenario {
        read(system, &text)?;
    }
    if is_scenario && let Some(keys) = file.as_object_mut() {
        let kept = [
            "system",
            "systems",
            "load",
            "steady_state",
            "settle",
            "drain_timeout",
            "expect",
            "fault_model",
        ];
        keys.retain(|key, _| kept.contains(&key.as_str()));
        // Its own budgets refer to its own steps. Those of its preset still hold.
        if let Some(expect) = keys.get_mut("expect").and_then(Value::as_object_mut) {
            expect.retain(|key, _| key == "standby_nodes");
        }
    }
    file = preset::expand(system, &text, &file, Driver::Steps)?.map_or(file, |it| it.value);
    Ok((preset::sections(system, &text, &file)?, Some(text)))
}

/// Replaces each string `variable` in `value` with `name`.
fn substitute(value: &mut Value, variable: &str, name: &str) {
    match value {
        Value::String(text) if text == variable => name.clone_into(text),
        Value::Array(list) => list.iter_mut().for_each(|child| substitute(child, variable, name)),
        Value::Object(map) => map.values_mut().for_each(|child| substitute(child, variable, name)),
        _ => {}
    }
}

/// Returns a valid scenario name such as `whatsapp-2014-vlan-on-nats`, which keeps the runs of each system apart.
fn name_on(scenario: &str, system: &str) -> String {
    let (source, hit) = split_system_to_hit(system);
    let stem = Path::new(source).file_stem().unwrap_or_default().to_string_lossy();
    let hit = hit.map(|hit| format!("-{hit}")).unwrap_or_default();
    let name = format!("{scenario}-on-{stem}{hit}").to_ascii_lowercase();
    let valid = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '-' };
    name.chars().map(valid).take(64).collect()
}
