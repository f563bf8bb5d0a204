//! Sweeps: variants of a scenario that differ in some settings, such as `load[0].rate`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    error::ScenarioError,
    locate::locate,
    parser::{LoadedScenario, options},
    paths::{Segment, segments},
    preset,
    reader::read,
    rules::Driver,
    spelling::{as_spelled, as_spelled_below, is_for_a_program},
};

/// One value for each path. A value is text as on the command line, such as `200/s`, `3` or `[a, b]`.
pub type Settings = BTreeMap<String, String>;
/// The values to try for each path.
pub type Grid = BTreeMap<String, Vec<String>>;

/// The most combinations of a sweep.
const COMBINATIONS_MAX: usize = 1000;
/// The sections that change what a run does.
const SECTIONS: [&str; 10] = [
    "system",
    "systems",
    "load",
    "steady_state",
    "steps",
    "settle",
    "drain_timeout",
    "status_interval",
    "expect",
    "validity",
];
/// A value that starts with one of these is read as YAML.
const YAML_STARTS: [char; 4] = ['{', '[', '"', '\''];

impl LoadedScenario {
    /// Returns the scenario's own `sweep`, with the paths of `overrides` added or replaced.
    #[must_use]
    pub fn grid(&self, overrides: &Grid) -> Grid {
        // Without its quotes, `set` would read such a text as another value.
        let needs_quotes = |text: &str| text.starts_with(YAML_STARTS) || text == "null" || text.trim() != text;
        let text = |value: &Value| match value {
            Value::String(text) if !needs_quotes(text) => text.clone(),
            other => other.to_string(),
        };
        let own = self.scenario.sweep.iter();
        let own = own.map(|(path, values)| (path.clone(), values.iter().map(text).collect()));
        let applied = self
            .scenario
            .settings
            .iter()
            .map(|(path, text)| (path.clone(), vec![text.clone()]));
        applied.chain(own).chain(overrides.clone()).collect()
    }

    /// Returns the scenario for each combination of [`Self::grid`]. Without a sweep, that is only the scenario itself.
    ///
    /// # Errors
    /// Fails if a path has no value, if there are over 1000 combinations, or if a combination is invalid.
    pub fn combinations(&self, overrides: &Grid) -> Result<Vec<Self>, ScenarioError> {
        let mut all = vec![Settings::new()];
        for (path, values) in self.grid(overrides) {
            let count = all.len() * values.len();
            if !(1..=COMBINATIONS_MAX).contains(&count) {
                let message = format!("with `{path}`, the sweep has {count} combinations; use 1 to {COMBINATIONS_MAX}");
                return Err(self.error_in_sweep(&path, &message));
            }
            for settings in std::mem::take(&mut all) {
                let with = |value: &String| {
                    settings
                        .clone()
                        .into_iter()
                        .chain([(path.clone(), value.clone())])
                        .collect()
                };
                all.extend(values.iter().map(with));
            }
        }
        all.iter().map(|settings| self.with_settings(settings)).collect()
    }

    /// Applies `settings` instead of the scenario's `sweep`. A path can also name what only a preset defines.
    ///
    /// # Errors
    /// Fails if a path does not exist, or if the resulting scenario is invalid.
    pub fn with_settings(&self, settings: &Settings) -> Result<Self, ScenarioError> {
        if settings.is_empty() {
            return Ok(self.clone());
        }
        for outer in settings.keys() {
            let is_inside = |it: &&String| {
                it.strip_prefix(outer.as_str())
                    .is_some_and(|rest| rest.starts_with(['.', '[']))
            };
            if let Some(inner) = settings.keys().find(is_inside) {
                return Err(self.error_in_sweep(
                    inner,
                    &format!("`{inner}` is a part of `{outer}`; set only one of them"),
                ));
            }
        }
        let mut file = as_spelled(&self.path, &self.text)?;
        let apply = |file: &mut Value, is_preset: bool| {
            let mut chosen = settings.iter().filter(|it| it.0.ends_with(".preset") == is_preset);
            chosen.try_for_each(|(path, text)| {
                set(file, path, text).map_err(|why| self.error_in_sweep(path, &format!("cannot set `{path}`: {why}")))
            })
        };
        apply(&mut file, true)?;
        file = preset::expand(&self.path, &self.text, &file, Driver::Steps)?.map_or(file, |it| it.value);
        apply(&mut file, false)?;
        file["sweep"] = serde_json::json!({});
        file["settings"] = serde_json::json!(settings);
        read(&self.path, &format!("{file:#}")).map_err(|error| {
            // The error's position is in the generated text, which the user never sees.
            let all = Vec::from_iter(settings.iter().map(|(path, text)| format!("`{path}={text}`"))).join(" and ");
            let problem = &error.problems[0];
            let help = problem.help.as_deref().unwrap_or("see docs/scenarios.md");
            let first = settings.keys().next().map_or("", String::as_str);
            self.error_in_sweep(first, &format!("with {all}: {}; {help}", problem.message))
        })
    }

    /// Points at `path` in the file's `sweep`, if the file has it.
    fn error_in_sweep(&self, path: &str, message: &str) -> ScenarioError {
        let location = locate(&self.text, options(), &["sweep".to_owned(), path.to_owned()], true);
        let location = location.filter(|_| self.scenario.sweep.contains_key(path));
        ScenarioError::located(&self.path, &self.text, location, message)
    }
}

/// Sets the value at `path`, and adds the maps that lead to it.
fn set(file: &mut Value, path: &str, text: &str) -> Result<(), String> {
    let segments = segments(path).ok_or("it is not a path; write one such as load[0].rate")?;
    if !matches!(segments.first(), Some(Segment::Key(key)) if SECTIONS.contains(&key.as_str())) {
        return Err(format!(
            "it is not a setting; start the path with one of {}",
            SECTIONS.join(", ")
        ));
    }
    let mut place = file;
    for segment in &segments {
        place = match (segment, place) {
            // The system's own keys would override those of the preset.
            (Segment::Key(key), Value::Object(system))
                if key == "preset" && system.contains_key("kind") && !system.contains_key(key) =>
            {
                return Err(
                    "this system is already defined, in the file or by --system; run each preset with its own --system"
                        .to_owned(),
                );
            }
            (Segment::Key(key), map @ (Value::Object(_) | Value::Null)) => &mut map[key],
            (Segment::Index(index), Value::Array(list)) => {
                let length = list.len();
                let missing = || format!("the list's length is {length}; its first entry is [0]");
                list.get_mut(*index).ok_or_else(missing)?
            }
            (Segment::Key(key), Value::Array(_)) => {
                return Err(format!("a list has no key `{key}`; choose an entry with [0]"));
            }
            (Segment::Key(key), other) => return Err(format!("{other} has no key `{key}`; set the whole value")),
            (Segment::Index(index), _) => return Err(format!("there is no list before [{index}]; check the path")),
        };
    }
    *place = match serde_json::from_str::<Value>(text) {
        _ if text.starts_with(YAML_STARTS) => {
            let keys = Vec::from_iter(path.split('.'));
            as_spelled_below(&keys, text, text).map_err(|error| error.to_string())?
        }
        // A program must get a version such as 1.10 as it was written.
        Ok(Value::Number(number)) if is_for_a_program(path) && number.to_string() != text => text.into(),
        Ok(scalar) => scalar,
        Err(_) => text.into(),
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(sweep: &str) -> LoadedScenario {
        let text = format!(
            "version: 2\nname: x\ndescription: X.\nsystem: {{ preset: etcd }}\n\
             steps: [{{ at: 0s, kill: leader, heal_after: 1s }}]\nsweep: {{ {sweep} }}"
        );
        read("x.yaml", &text).unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn grid_changes_the_file_and_its_preset() {
        let file = file(r#"system.env.VERSION: [1.10, 7], "load[0].put.keys": [1]"#);
        let overrides = [("load[0].put.keys".to_owned(), vec!["2".to_owned(), "3".to_owned()])].into();
        let seen = file.combinations(&overrides).unwrap().into_iter().map(|it| {
            let again = serde_json::json!(read("x.yaml", &it.standalone_text()).unwrap().scenario);
            assert_eq!(again["system"]["env"]["ETCDCTL_COMMAND_TIMEOUT"], "2s");
            assert!(again["sweep"].is_null());
            format!(
                "{} {}",
                again["load"][0]["put"]["keys"],
                again["system"]["env"]["VERSION"].to_string().trim_matches('"')
            )
        });
        assert_eq!(Vec::from_iter(seen), ["2 1.10", "2 7", "3 1.10", "3 7"]);
    }

    #[test]
    fn text_in_a_sweep_stays_text() {
        let texts = ["null", " true", " [1]", "[1]", "1.10"];
        let file = file(&format!("system.env.VALUE: {texts:?}"));
        let combinations = file.combinations(&Grid::new()).unwrap().into_iter();
        let seen = combinations.map(|it| serde_json::json!(it.scenario)["system"]["env"]["VALUE"].clone());
        assert_eq!(Vec::from_iter(seen), texts);
    }

    #[test]
    fn another_preset_keeps_nothing_of_the_first() {
        let other = file("system.preset: [nats]").combinations(&Grid::new()).unwrap();
        assert!(other[0].text.contains("nats-server") && !other[0].text.contains("ETCDCTL"));
    }

    #[test]
    fn preset_cannot_replace_a_system_that_is_already_defined() {
        let replayed = file("system.preset: [nats]").on_system("valkey").unwrap();
        let error = replayed.combinations(&Grid::new()).unwrap_err().to_string();
        assert!(error.contains("already defined"), "{error}");
    }

    #[test]
    fn replay_keeps_repeat_and_says_that_it_drops_the_sweep() {
        let portable =
            "portable: { description: X., not_carried_over: [y], timelines: [{ steps: [{ at: 0s, kill: leader }] }] }";
        let text = format!("{}\nrepeat: 3\n{portable}", file("system.nodes: [3, 5]").text);
        let replay = read("x.yaml", &text).unwrap().on_system("nats").unwrap().scenario;
        assert_eq!(replay.repeat, 3);
        assert!(serde_json::json!(replay.scope).to_string().contains("`sweep`"));
    }

    #[test]
    fn wrong_path_or_value_is_refused_with_its_line() {
        for (sweep, expected) in [
            (r#""steps[0].heal_after": [1s, soon]"#, "heal_after=soon"),
            (r#""steps[1].heal_after": [1s]"#, "length is 1"),
            ("settle.timeot: [1s]", "`timeout`"),
            ("load.rate: [1/s]", "choose an entry"),
            ("settle: [{}], settle.timeout: [9s]", "is a part of"),
            ("seed: [1, 2]", "not a setting"),
            ("system.nodes: []", "0 combinations"),
        ] {
            let error = file(sweep).combinations(&Grid::new()).unwrap_err().to_string();
            assert!(error.starts_with("x.yaml:6:") && error.contains(expected), "{error}");
        }
    }
}
