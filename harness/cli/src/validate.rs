//! `firedrill validate`: validates scenario files.

use std::path::PathBuf;

use firedrill::{
    plan,
    scenario::{OnSystemError, Problem, ScenarioError, load_preset},
};
use firedrill_core::base::Exit;
use serde_json::json;

use crate::{
    error::{Ended, OrExit as _, fail},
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

impl Finding {
    fn problems(&self) -> &[Problem] {
        self.result.as_ref().err().map_or(&[], |error| &error.problems)
    }
}

pub(crate) fn main(args: &Args) -> Ended {
    let mut files = Vec::new();
    for path in &args.files {
        if !path.is_dir() {
            files.push(scenarios::find(&path.to_string_lossy()).unwrap_or_else(|| path.clone()));
            continue;
        }
        let found = scenarios::files(path).or_fail_to(format!("read directory {}", path.display()), Exit::Usage)?;
        if found.is_empty() {
            return fail(Exit::Usage, format!("there is no .yaml file in {}", path.display()));
        }
        files.extend(found);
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
    let are_valid = findings.iter().all(|finding| finding.result.is_ok());
    Ok(if are_valid { Exit::Pass } else { Exit::Invalid })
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
            let why = finding.unsupported.as_ref();
            let remark = why.map_or(String::new(), |why| format!(" (cannot run here: {why})"));
            out(&format!("ok      {} {name}{remark}\n", finding.path));
        }
        Err(error) => {
            out(&format!("invalid {}\n", finding.path));
            note(&error.render(colour()));
        }
    }
}

fn annotations(finding: &Finding) {
    for it in finding.problems() {
        let text = Vec::from_iter([&it.message].into_iter().chain(&it.help).cloned()).join("; ");
        out(&github("error", &finding.path, it.line, it.column, &text));
    }
    if let Some(why) = &finding.unsupported {
        out(&github("notice", &finding.path, 0, 0, why));
    }
}

fn as_json(finding: &Finding) -> serde_json::Value {
    let problem =
        |it: &Problem| json!({ "line": it.line, "column": it.column, "message": it.message, "help": it.help });
    let problems = Vec::from_iter(finding.problems().iter().map(problem));
    json!({
        "path": finding.path,
        "scenario": finding.result.as_ref().ok(),
        "valid": finding.result.is_ok(),
        "problems": problems,
        "unsupported": finding.unsupported,
    })
}
