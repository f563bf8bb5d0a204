//! Reads a scenario file, with its presets filled in.

use std::path::Path;

use serde_json::Value;

use super::{
    error::ScenarioError,
    layers::{Source, read_merged},
    parser::{BYTES_MAX, LoadedScenario, decode, parse, read_text},
    preset,
    rules::Driver,
    spelling::respell,
    untyped,
};

/// Parses the scenario in `text`. `path` is used in error messages.
///
/// # Errors
/// Returns all problems found, with line and column.
pub fn read(path: &str, text: &str) -> Result<LoadedScenario, ScenarioError> {
    read_with(path, text, Driver::Steps)
}

/// Like [`read`], with the rules that apply to `driver`.
pub(crate) fn read_with(path: &str, text: &str, driver: Driver) -> Result<LoadedScenario, ScenarioError> {
    if text.len() > BYTES_MAX {
        return Err(ScenarioError::for_file(
            path,
            format!("the file has {} bytes, more than the limit of {BYTES_MAX}", text.len()),
            "split it into several files",
        ));
    }
    let value = untyped(path, text)?;
    let spelled = respell(value.clone(), &[], path, text)?;
    if let Some(expanded) = preset::expand(path, text, &spelled, driver)? {
        let mut loaded = expanded.read(path, text, driver)?;
        let merged = std::mem::replace(&mut loaded.text, text.to_owned());
        loaded.inlined = expanded.uses_files().then_some(merged);
        return Ok(loaded);
    }
    // The keys of a system's kind are parsed from untyped values, which lose the spelling of numbers.
    if spelled == value && !has_numeric_key(&value) {
        return parse(path, text, value, driver);
    }
    let source = Source {
        path,
        text,
        prefix: &[],
    };
    Ok(LoadedScenario {
        text: text.to_owned(),
        ..read_merged(path, &spelled, driver, &[source])?
    })
}

fn has_numeric_key(value: &Value) -> bool {
    let mut entries = value.as_object().into_iter().flatten();
    entries.any(|(key, child)| key.parse::<f64>().is_ok() || has_numeric_key(child))
}

/// Reads and parses a scenario file.
///
/// # Errors
/// Fails if the file cannot be read or is invalid.
pub fn load(path: &Path) -> Result<LoadedScenario, ScenarioError> {
    read(&path.display().to_string(), &read_text(path)?)
}

/// Fuzzing entry point: parses arbitrary bytes as a scenario. A panic indicates a bug in the parser.
#[doc(hidden)]
pub fn fuzz_load(bytes: &[u8]) {
    if let Err(error) = decode("fuzz.yaml", bytes.to_vec()).and_then(|text| read("fuzz.yaml", &text)) {
        assert!(!error.problems.is_empty(), "an error has at least one problem");
        let _ = (error.to_string(), error.render(false));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_number_is_accepted() {
        let text = "version: 2\nname: x\ndescription: X.\nseed: '7'\nload: [{ request: {}, rate: 1/s }]\n\
                    system: { kind: command, nodes: 1, ready: { tcp: client }, client: tcp, command: [web] }";
        let loaded = read("x.yaml", text).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(loaded.scenario.seed, Some(7));
    }

    #[test]
    fn numbers_in_a_request_or_an_exec_step_stay_as_written() {
        let text = "version: 2\nname: x\ndescription: X.\nload: [{ request: { expect: 1.10 }, rate: 1/s }]\n\
                    system: { kind: command, nodes: 1, ready: { tcp: client }, client: http, command: [web] }\n\
                    steps: [{ at: 1s, exec: { on: all, command: [chmod, 0x10, 0.5] } }]\n\
                    profiles: { other: { description: X., set: { 'load[0].request.expect': 2.10 } } }";
        let file = || read("x.yaml", text).unwrap_or_else(|error| panic!("{error}"));
        let with = |path: &str, value: &str| file().with_settings(&[(path.to_owned(), value.to_owned())].into());
        for (loaded, expected) in [
            (Ok(file()), "1.10"),
            (file().in_profile("other"), "2.10"),
            (with("steps[0].at", "2s"), "1.10"),
            (with("load[0].request.expect", "3.10"), "3.10"),
            (with("load[0].request", "{ expect: 4.10 }"), "4.10"),
        ] {
            let scenario = serde_json::json!(loaded.unwrap_or_else(|error| panic!("{error}")).scenario);
            assert_eq!(scenario["load"][0]["request"]["expect"], expected);
            let command = &scenario["steps"][0]["exec"]["command"];
            assert_eq!(*command, serde_json::json!(["chmod", "0x10", "0.5"]));
        }
    }

    #[test]
    fn alias_keeps_the_spelling_of_its_anchor() {
        let text = "version: 2\nname: x\ndescription: X.\n\
                    system: { kind: command, nodes: 1, ready: { tcp: client }, client: http, command: &all [web, &one 1.10] }\n\
                    load: [{ request: { expect: *one, status: [0xC8] }, rate: 1/s }]\n\
                    steps: [{ at: 1s, exec: { on: all, command: *all } }]";
        let loaded = read("x.yaml", text).unwrap_or_else(|error| panic!("{error}"));
        let scenario = serde_json::json!(loaded.scenario);
        assert_eq!(scenario["load"][0]["request"]["expect"], "1.10");
        assert_eq!(scenario["load"][0]["request"]["status"][0], 200);
        assert_eq!(scenario["steps"][0]["exec"]["command"][1], "1.10");
    }

    #[test]
    fn tagged_scalar_leaves_the_spelling_of_later_numbers() {
        for (tagged, expected) in [
            ("!!int 5", "5"),
            ("!!bool true", "true"),
            ("!!float 0.50", "0.5"),
            ("!!str 0.50", "0.50"),
        ] {
            let text = format!(
                "version: 2\nname: x\ndescription: X.\n\
                 system: {{ kind: command, nodes: 1, ready: {{ tcp: client }}, client: http, command: [web, 0.5, {tagged}] }}\n\
                 load: [{{ request: {{ expect: 1.10 }}, rate: 1/s }}]"
            );
            let loaded = read("x.yaml", &text).unwrap_or_else(|error| panic!("{error}"));
            let scenario = serde_json::json!(loaded.scenario);
            assert_eq!(scenario["load"][0]["request"]["expect"], "1.10", "{tagged}");
            assert_eq!(loaded.scenario.system.unwrap().command().unwrap().command[2], expected);
        }
    }

    #[test]
    fn numbers_reach_a_command_as_written() {
        for (keys, argument, release) in [
            ("command: [web, 1.10], releases: { a: {} }", "1.10", "a"),
            ("command: [web, 0.5], releases: { a: {} }", "0.5", "a"),
            ("command: [web, 7], releases: { 2: {} }", "7", "2"),
            (
                "command: [web, 123456789012345678901234567890], releases: { a: {} }",
                "123456789012345678901234567890",
                "a",
            ),
            (
                "command: [web, 0xfedcba98765432100], releases: { a: {} }",
                "0xfedcba98765432100",
                "a",
            ),
        ] {
            let text = format!(
                "version: 2\nname: x\ndescription: X.\nload: [{{ request: {{}}, rate: 1/s }}]\n\
                 system: {{ kind: command, nodes: 1, ready: {{ tcp: client }}, client: tcp, {keys} }}"
            );
            let loaded = read("x.yaml", &text).unwrap_or_else(|error| panic!("{error}"));
            let own = loaded.scenario.system.unwrap().command().unwrap().clone();
            assert_eq!(own.command, ["web", argument]);
            assert!(own.releases.contains_key(release));
        }
    }
}
