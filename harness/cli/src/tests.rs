//! Tests of the command-line interface as a whole.

use std::path::Path;

use firedrill_core::history::{FILE_NAME, Recorder, RecorderLimits, synthetic::Script};

use crate::*;

/// Writes the history of `script` into the run directory `dir`.
pub(crate) fn run_in(dir: &Path, script: &Script) {
    std::fs::create_dir_all(dir).unwrap();
    let recorder = Recorder::create(&dir.join(FILE_NAME), script.header(), RecorderLimits::default()).unwrap();
    for event in script.events() {
        recorder.record(event);
    }
    recorder.finish().unwrap();
}

/// Returns a run.json with the fields that a batch reads.
pub(crate) fn run_json(exit: Exit, recovery: Vec<firedrill::analysis::metrics::recovery::Row>) -> String {
    let result = firedrill_analysis::verdict::RunResult {
        scenario: "x".to_owned(),
        backend: "process".to_owned(),
        verdict: match exit {
            Exit::Pass => firedrill_analysis::checks::Verdict::Pass,
            Exit::Budget | Exit::Violation => firedrill_analysis::checks::Verdict::Fail,
            _ => firedrill_analysis::checks::Verdict::Unknown,
        },
        exit_code: exit.code(),
        rows: recovery,
        ..Default::default()
    };
    serde_json::to_string(&result).unwrap()
}

#[test]
fn command_definition_is_valid() {
    command().debug_assert();
}

#[test]
fn every_subcommand_has_description_and_example() {
    for subcommand in command()
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
    {
        let name = subcommand.get_name();
        assert!(subcommand.get_about().is_some(), "{name} has a description");
        assert!(
            subcommand.get_after_help().is_some() || name == "help",
            "{name} has an example"
        );
    }
}

#[test]
fn rejects_invalid_arguments() {
    for argv in [
        vec!["firedrill"],
        vec!["firedrill", "lst"],
        vec!["firedrill", "list", "nothing"],
        vec!["firedrill", "plan"],
    ] {
        assert!(Cli::try_parse_from(&argv).is_err(), "{argv:?}");
    }
    assert!(Cli::try_parse_from(["firedrill", "list", "faults", "--format", "json"]).is_ok());
}

/// Returns the files below `dir`.
fn files_in(dir: &Path) -> Vec<std::path::PathBuf> {
    let paths = std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] })
        .collect()
}

#[test]
fn commands_in_the_guides_parse_and_name_existing_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut files = ["docs", "target-service/docs", "scenarios"]
        .map(|it| files_in(&root.join(it)))
        .concat();
    files.extend(["README.md", "CONTRIBUTING.md", "target-service/README.md"].map(|it| root.join(it)));
    let is_plain = |word: &str, others: &str| {
        word.chars()
            .all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-') || others.contains(it))
    };
    let (mut parsed, mut problems) = (0, Vec::new());
    for page in files.iter().filter(|it| it.extension() == Some("md".as_ref())) {
        let text = std::fs::read_to_string(page).unwrap().replace("\\\n", "");
        let blocks = text.split("```").filter_map(|block| block.strip_prefix("sh\n"));
        for line in blocks.flat_map(str::lines) {
            let mut report = |problem: String| problems.push(format!("{}: {line}: {problem}", page.display()));
            let words = shlex::split(line).unwrap_or_default();
            for word in words.iter().filter(|it| is_plain(it, "/._")) {
                let dirs = [".ci/", "harness/", "kubernetes/", "python/", "release/", "scenarios/"];
                if dirs.iter().any(|dir| word.starts_with(dir)) && !root.join(word).exists() {
                    report(format!("there is no {word}"));
                }
            }
            for command in words.split(|word| word.starts_with(['|', '&', '>'])) {
                let command = Vec::from_iter(command.iter().map(String::as_str).skip_while(|it| it.contains('=')));
                let ["firedrill", arguments @ ..] = &command[..] else {
                    continue;
                };
                parsed += 1;
                if let Some(error) = Cli::try_parse_from(&command).err().filter(clap::Error::use_stderr) {
                    report(error.to_string());
                }
                if let ["run" | "plan" | "explore", name, ..] = arguments
                    && is_plain(name, "")
                    && !name.starts_with('-')
                    && *name != scenarios::CATALOGUE
                    && !files.iter().any(|it| it.ends_with(format!("{name}.yaml")))
                {
                    report(format!("there is no scenario {name}"));
                }
            }
        }
    }
    assert!(
        problems.is_empty() && parsed > 50,
        "{parsed} commands:\n{}",
        problems.join("\n")
    );
}

#[test]
fn every_listed_name_can_be_explained() {
    for name in explain::names() {
        let text = explain::explain(&name).unwrap_or_else(|| panic!("`{name}` is not explained"));
        assert!(text.contains(&name) || name == "exit-codes", "{text}");
    }
    assert!(explain::explain("nonsense").is_none());
}

#[test]
fn explain_shows_scenario_scope() {
    let text = new::template(new::Kind::Messaging, "my-drill");
    let claims = "scope: { covered: [the cut], not_covered: [the membership storm, the cold start] }\n";
    let loaded = firedrill::scenario::read("my-drill.yaml", &format!("{text}{claims}"))
        .unwrap_or_else(|error| panic!("{}", error.render(false)));
    let explanation = explain::scenario_text(&loaded);
    for part in [
        "Covered\n  - the cut\n",
        "Not covered\n  - the membership storm\n  - the cold start\n",
    ] {
        assert!(explanation.contains(part), "{explanation}");
    }
}

#[test]
fn templates_parse_and_plan() {
    for kind in [new::Kind::Messaging, new::Kind::Command] {
        let text = new::template(kind, "my-drill");
        let loaded =
            firedrill::scenario::read("my-drill.yaml", &text).unwrap_or_else(|error| panic!("{}", error.render(false)));
        assert_eq!(loaded.scenario.name.as_str(), "my-drill");
        firedrill::plan::plan(&loaded, None, "process").unwrap();
        assert!(explain::scenario_text(&loaded).contains("timeline"));
    }
}

#[test]
fn github_annotation_is_escaped() {
    let line = output::github("error", "a,b:c.yaml", 3, 7, "100 %\nof it");
    assert_eq!(line, "::error file=a%2Cb%3Ac.yaml,line=3,col=7::100 %25%0Aof it\n");
}
