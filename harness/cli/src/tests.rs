//! Tests of the command-line interface as a whole.

use std::path::Path;

use clap::Parser as _;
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

/// Returns the part of a run.json that a batch reads.
pub(crate) fn run_json(exit: Exit, recovery: Vec<firedrill::recovery::Row>) -> String {
    let result = firedrill_report::RunResult {
        scenario: "x".to_owned(),
        backend: "process".to_owned(),
        verdict: match exit {
            Exit::Pass => firedrill_check::Verdict::Pass,
            Exit::Budget | Exit::Violation => firedrill_check::Verdict::Fail,
            _ => firedrill_check::Verdict::Unknown,
        },
        exit_code: exit.code(),
        recovery,
        versions: [].into(),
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
