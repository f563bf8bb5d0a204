//! `firedrill replay`: checks that an earlier run's scenario still resolves to the same plan, and optionally reruns it.

use std::path::{Path, PathBuf};

use firedrill::{
    plan::{self, Plan},
    scenario,
};
use firedrill_core::{base::Exit, history};

use crate::{
    check::exit_for_truncation,
    error::{Ended, OrExit as _, fail},
    output::{Format, note, out, out_json, plan_changes},
    run,
};

const EXAMPLES: &str = "\
Examples:
  firedrill replay runs/leader-kill/42              resolve the run's scenario again and compare the plans
  firedrill replay runs/leader-kill/42 --run        also rerun it if the plans match
  firedrill replay runs/leader-kill/42 --format json

The original plan is stored in the history's header. The scenario file is read from its original location, regardless
of the current directory, and resolved with the same seed and backend. Exits with 0 if the plans match, or prints the
differences and exits with 3. If they match but the history is truncated, its header cannot be verified, and the exit
code is 5. With --run, the exit code is that of the new run.";

/// Arguments of `replay`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Directory of the earlier run
    dir: PathBuf,
    /// Rerun the scenario if the plan is unchanged
    #[arg(long)]
    run: bool,
    /// Output directory of the new run; defaults to runs/<scenario>/<seed>, with a numeric suffix
    #[arg(long, value_name = "DIR", requires = "run")]
    out: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

pub(crate) fn main(args: &Args) -> Ended {
    let verified = history::Reader::open(&args.dir.join(history::FILE_NAME)).and_then(history::Reader::verify);
    let (header, torn) = verified.or_fail_to("read the old run", Exit::Usage)?;
    let exit = exit_for_truncation(&args.dir, torn.as_deref());
    let (plan, file) = plan_again(&args.dir, header)?;
    if args.run {
        note("same plan; running it again");
        let file = file.display().to_string();
        let run_args = run::Args::single(file, plan.seed, plan.backend, args.out.clone(), args.format);
        return run::main(&run_args.in_variant(plan.profile, plan.on_system, plan.settings));
    }
    match args.format {
        Format::Json => out_json(&plan),
        Format::Human | Format::Github => {
            out(&plan::table(&plan));
            note(&format!(
                "same plan; run it again with: firedrill replay {} --run",
                args.dir.display()
            ));
        }
    }
    Ok(exit)
}

/// Returns the plan of the run in `dir` and the path of its scenario, if that still resolves to the same plan.
fn plan_again(dir: &Path, header: history::Header) -> Ended<(Plan, PathBuf)> {
    let directory = header.versions.get("directory").cloned().unwrap_or_default();
    let old = header.plan;
    let file = locate_scenario(&old.path, Path::new(&directory), dir);
    let profile = old.profile.as_deref().unwrap_or(scenario::SCALED);
    let loaded = crate::scenarios::load_variant(&file, profile, old.on_system.as_deref())?;
    let mut loaded = loaded.with_settings(&old.settings).or_exit(Exit::Invalid)?;
    // Use the original path, so that the plan does not depend on the current directory.
    let path = std::mem::replace(&mut loaded.path, old.path.clone());
    let new = plan::plan(&loaded, Some(old.seed), &old.backend).or_else(|error| fail(error.exit(), error))?;
    match plan_changes(&old, &new) {
        None => Ok((new, file)),
        Some(changes) => fail(
            Exit::Invalid,
            format!("different: {path} now resolves to another plan:\n{changes}"),
        ),
    }
}

/// Locates the scenario that was given as `path` relative to `directory`. If the tree has moved since, tries the
/// ancestors of the run directory. Falls back to `path`, so that the error shows the path that the run recorded.
fn locate_scenario(path: &str, directory: &Path, run: &Path) -> PathBuf {
    let run = run.canonicalize().unwrap_or_else(|_| run.to_owned());
    std::iter::once(directory)
        .chain(run.ancestors())
        .map(|from| from.join(path))
        .find(|file| file.is_file())
        .unwrap_or_else(|| PathBuf::from(path))
}
