//! `firedrill validate`: validates scenario files.

use std::path::PathBuf;

use firedrill::{
    plan,
    scenario::{OnSystemError, ScenarioError, load_preset},
};
use firedrill_core::base::Exit;
use serde_json::json;

use crate::{
    output::{Format, colour, github, note, out, out_json},
    scenarios,
};

const EXAMPLES: &str = "\
Examples:
  firedrill validate scenarios/chat/fault/leader-kill.yaml
  firedrill validate scenarios/                 validate every .yaml file below scenarios/
  firedrill validate --format github my/*.yaml  annotate errors in a pull request

Exits with 0 if every file is valid, and with 3 otherwise. A scenario that this machine or build cannot run gets a note
but is still valid; `firedrill plan` fails on it.";

/// Arguments of `validate`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Scenario or preset files, directories that contain them, or names of scenarios in scenarios/
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Use another system: a preset, a preset file or a scenario file; see `firedrill list presets`
    #[arg(long, value_name = "FILE_OR_PRESET")]
    system: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Validation result for one file.
struct Finding {
    path: String,
    result: Result<String, ScenarioError>,
    /// Why the scenario cannot run here, if it cannot.
    unsupported: Option<String>,
}

pub(crate) fn main(args: &Args) -> Exit {
    let mut files = Vec::new();
    for path in &args.files {
        if !path.is_dir() {
            files.push(scenarios::find(&path.to_string_lossy()).unwrap_or_else(|| path.clone()));
            continue;
        }
        match scenarios::files(path) {
            Ok(found) if !found.is_empty() => files.extend(found),
            Ok(_) => {
                note(&format!("there is no .yaml file in {}", path.display()));
                return Exit::Usage;
            }
            Err(error) => {
                note(&format!("failed to read directory {}: {error}", path.display()));
                return Exit::Usage;
            }
        }
    }
    let findings: Vec<Finding> = files
        .iter()
        .map(|path| validate_file(path, args.system.as_deref()))
        .collect();
    match args.format {
        Format::Human => findings.iter().for_each(print_human),
        Format::Github => findings.iter().for_each(annotations),
        Format::Json => out_json(&findings.iter().map(as_json).collect::<Vec<_>>()),
    }
    if findings.iter().all(|finding| finding.result.is_ok()) {
        Exit::Pass
    } else {
        Exit::Invalid
    }
}

fn validate_file(path: &std::path::Path, system: Option<&str>) -> Finding {
    // The scenario must also be valid in each of its profiles.
    let scenario = || scenarios::load(path).and_then(|loaded| loaded.all_profiles().map(|_| loaded));
    let mut loaded = load_preset(path).unwrap_or_else(scenario);
    let mut unsupported = None;
    if let (Ok(own), Some(system)) = (&loaded, system) {
        match own.on_system(system) {
            Ok(moved) => loaded = Ok(moved),
            Err(OnSystemError::Invalid(error)) => loaded = Err(error),
            Err(OnSystemError::Unsupported(why)) => unsupported = Some(why),
        }
    }
    let unsupported = unsupported.or_else(|| {
        let planned = plan::plan(loaded.as_ref().ok()?, None, firedrill_backend::ALL[0].name);
        planned.err().map(|error| error.to_string())
    });
    Finding {
        path: path.display().to_string(),
        result: loaded.map(|loaded| loaded.scenario.name.to_string()),
        unsupported,
    }
}

fn print_human(finding: &Finding) {
    match &finding.result {
        Ok(name) => {
            let remark = finding
                .unsupported
                .as_ref()
                .map(|why| format!(" (cannot run here: {why})"))
                .unwrap_or_default();
            out(&format!("ok      {} {name}{remark}\n", finding.path));
        }
        Err(error) => {
            out(&format!("invalid {}\n", finding.path));
            note(&error.render(colour()));
        }
    }
}

fn annotations(finding: &Finding) {
    for problem in finding.result.as_ref().err().iter().flat_map(|error| &error.problems) {
        let help = problem
            .help
            .as_ref()
            .map(|help| format!("; {help}"))
            .unwrap_or_default();
        out(&github(
            "error",
            &finding.path,
            problem.line,
            problem.column,
            &format!("{}{help}", problem.message),
        ));
    }
    if let Some(why) = &finding.unsupported {
        out(&github("notice", &finding.path, 0, 0, why));
    }
}

fn as_json(finding: &Finding) -> serde_json::Value {
    let problems: Vec<serde_json::Value> = finding
        .result
        .as_ref()
        .err()
        .iter()
        .flat_map(|error| &error.problems)
        .map(|problem| {
            json!({ "line": problem.line, "column": problem.column, "message": problem.message, "help": problem.help })
        })
        .collect();
    json!({
        "path": finding.path,
        "scenario": finding.result.as_ref().ok(),
        "valid": finding.result.is_ok(),
        "problems": problems,
        "unsupported": finding.unsupported,
    })
}
