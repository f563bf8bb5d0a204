//! `firedrill validate`: validates scenario files.

use std::path::PathBuf;

use firedrill::{
    plan::{self, Plan},
    scenario::{LoadedScenario, OnSystemError, Problem, ScenarioError, load_preset},
};
use firedrill_core::base::Exit;
use serde_json::json;

use crate::{
    error::{Ended, OrExit as _, fail},
    output::{Format, colour, github, note, out, out_json},
    runtime, scenarios,
};

const EXAMPLES: &str = "\
Examples:
  firedrill validate scenarios/chat/fault/leader-kill.yaml
  firedrill validate --any-machine my/          validate every .yaml file below my/, even without its servers
  firedrill validate --start-driver my.yaml     also check that the driver has the features that my.yaml needs
  firedrill validate --format github my/*.yaml  annotate errors in a pull request

Exits with 3 if a file is invalid. Exits with 4 if no backend of this build can run it, or if this machine lacks something
that it needs, such as a program. A scenario that needs another backend than the default gets a note and is still valid.
Without --start-driver, nothing that a scenario names is executed.";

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
    /// Accept a scenario although this machine lacks a program or a capability that it needs
    #[arg(long)]
    any_machine: bool,
    /// Start each driver, without its system, and check its features against the loads and steps
    #[arg(long, conflicts_with = "any_machine")]
    start_driver: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Validation result for one file.
struct Finding {
    path: String,
    result: Result<String, ScenarioError>,
    /// Why `run` would refuse the scenario with the default backend, if it would.
    unsupported: Option<String>,
    /// What this machine lacks to run a valid scenario, such as a program.
    missing: Option<String>,
    /// Whether it has a driver whose features were not checked.
    has_unasked_driver: bool,
    exit: Exit,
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
            scenarios::refuse_catalogue(path)?;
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
        .map(|path| validate_file(path, args))
        .collect::<Result<_, _>>()?;
    match args.format {
        Format::Human => findings.iter().for_each(print_human),
        Format::Github => findings.iter().for_each(annotations),
        Format::Json => out_json(&findings.iter().map(as_json).collect::<Vec<_>>()),
    }
    Ok(Exit::worst(findings.iter().map(|finding| finding.exit)))
}

/// Returns the exit code and the reason with which `run` would refuse the scenario on `backend`, on any machine.
fn refusal(loaded: &LoadedScenario, backend: &str) -> Option<(Exit, String)> {
    match plan::plan(loaded, None, backend) {
        Ok(plan) => plan::unsupported(&plan).map(|why| (Exit::Capability, why)),
        Err(error) => Some((error.exit(), error.to_string())),
    }
}

/// Returns why a run would stop at one of the plan's drivers, if it would.
fn ask_drivers(plan: &Plan) -> Ended<Option<String>> {
    let log = tempfile::NamedTempFile::new().or_fail_to("create a file for the driver's output", Exit::Internal)?;
    let mut missing = None;
    runtime::try_block_on(async {
        missing = plan::missing_in_drivers(plan, log.path()).await;
        Ok(Exit::Pass)
    })?;
    Ok(missing)
}

fn validate_file(path: &std::path::Path, args: &Args) -> Ended<Finding> {
    // The scenario must also be valid in each of its profiles, and with each setting of its sweep.
    let scenario = || {
        scenarios::load(path).and_then(|loaded| {
            loaded
                .all_profiles()
                .and_then(|_| loaded.combinations(&Default::default()))
                .map(|_| loaded)
        })
    };
    let mut loaded = load_preset(path).unwrap_or_else(scenario);
    let mut unsupported = None;
    if let (Ok(own), Some(system)) = (&loaded, &args.system) {
        match own.on_system(system) {
            Ok(moved) => loaded = Ok(moved),
            Err(OnSystemError::Invalid(error)) => loaded = Err(error),
            Err(OnSystemError::Unsupported(why)) => unsupported = Some(why),
        }
    }
    let mut exit = match (&loaded, &unsupported) {
        (Err(_), _) => Exit::Invalid,
        (Ok(_), Some(_)) => Exit::Capability,
        (Ok(_), None) => Exit::Pass,
    };
    let backends = &firedrill_backend::ALL;
    if let (Ok(own), Exit::Pass) = (&loaded, exit)
        && let Some((code, why)) = refusal(own, backends[0].name)
    {
        let runs_elsewhere = backends[1..].iter().any(|backend| refusal(own, backend.name).is_none());
        exit = if runs_elsewhere { Exit::Pass } else { code };
        unsupported = Some(why);
    }
    let runnable = loaded.as_ref().ok().filter(|_| unsupported.is_none());
    let mut missing = None;
    let profiles = runnable.and_then(|own| own.all_profiles().ok()).unwrap_or_default();
    for profile in profiles.iter().filter(|it| refusal(it, backends[0].name).is_none()) {
        if let (None, Ok(plan)) = (&missing, plan::plan(profile, None, backends[0].name)) {
            missing = match plan::missing(&plan) {
                None if args.start_driver => ask_drivers(&plan)?,
                other => other,
            };
        }
    }
    if missing.is_some() && !args.any_machine {
        exit = Exit::Capability;
    }
    let has_driver = runnable.is_some_and(|own| own.scenario.systems().iter().any(|(_, it)| it.has_driver()));
    Ok(Finding {
        missing,
        has_unasked_driver: has_driver && !args.start_driver && !args.any_machine,
        path: path.display().to_string(),
        result: loaded.map(|loaded| loaded.scenario.name.to_string()),
        unsupported,
        exit,
    })
}

fn print_human(finding: &Finding) {
    match &finding.result {
        Ok(name) if finding.exit != Exit::Pass => {
            out(&format!("refused {} {name}\n", finding.path));
            note(
                finding
                    .unsupported
                    .as_ref()
                    .or(finding.missing.as_ref())
                    .map_or("", String::as_str),
            );
        }
        Ok(name) => {
            let why = finding.unsupported.as_ref();
            let remark = why.map_or(String::new(), |why| format!(" (needs another backend: {why})"));
            out(&format!("ok      {} {name}{remark}\n", finding.path));
            if let Some(why) = &finding.missing {
                note(&format!("this machine cannot run it yet: {why}"));
            } else if finding.has_unasked_driver {
                note("the driver's features were not checked; add --start-driver to check them");
            }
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
    if let Some(why) = finding.unsupported.as_ref().or(finding.missing.as_ref()) {
        let level = if finding.exit == Exit::Pass { "notice" } else { "error" };
        out(&github(level, &finding.path, 0, 0, why));
    }
}

fn as_json(finding: &Finding) -> serde_json::Value {
    let problem =
        |it: &Problem| json!({ "line": it.line, "column": it.column, "message": it.message, "help": it.help });
    let problems = Vec::from_iter(finding.problems().iter().map(problem));
    json!({
        "path": finding.path,
        "scenario": finding.result.as_ref().ok(),
        "valid": finding.exit == Exit::Pass,
        "problems": problems,
        "unsupported": finding.unsupported,
        "missing": finding.missing,
    })
}
