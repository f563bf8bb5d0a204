//! `firedrill report`: regenerates a run's report files from its history.

use std::path::PathBuf;

use firedrill_core::base::Exit;
use firedrill_report as report;

use crate::{
    check,
    error::{Ended, OrExit as _, fail},
    output::out,
};

const EXAMPLES: &str = "\
Examples:
  firedrill report runs/leader-kill/42          regenerate report.html and the other files in place
  firedrill report runs/leader-kill/42 --out /tmp/look

The history is not modified. Exits with 0 if the files were written, regardless of the run's verdict, or with 5
if they were written from a truncated history.";

/// Arguments of `report`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Run directory
    dir: PathBuf,
    /// Output directory; defaults to the run directory
    #[arg(long)]
    out: Option<PathBuf>,
}

pub(crate) fn main(args: &Args) -> Ended {
    let runs = check::find_runs(&args.dir).or_exit(Exit::Usage)?.runs;
    if args.out.is_some() && runs.len() > 1 {
        let (dir, count) = (args.dir.display(), runs.len());
        let why = format!("{dir} contains {count} runs, but --out works with only one; name a single run");
        return fail(Exit::Usage, why);
    }
    let mut exits = Vec::new();
    for run in runs {
        let analysis = check::analyze(&run);
        let analysis = analysis.or_fail_to(format!("analyze {}", run.display()), Exit::Usage)?;
        let out_dir = args.out.clone().unwrap_or_else(|| run.clone());
        let in_place = out_dir.canonicalize().ok() == run.canonicalize().ok();
        let mut files = report::OUTPUTS.iter().map(|output| out_dir.join(output.file_name));
        if !in_place && let Some(existing) = files.find(|file| file.symlink_metadata().is_ok()) {
            let remedy = "remove it, or name another directory with --out";
            return fail(Exit::Usage, format!("{} already exists: {remedy}", existing.display()));
        }
        let written = std::fs::create_dir_all(&out_dir).and_then(|()| report::write_all(&analysis, &out_dir));
        written.or_fail_to("write the report", Exit::Internal)?;
        for output in report::OUTPUTS {
            let path = out_dir.join(output.file_name);
            out(&format!("{}  {}\n", path.display(), output.description));
        }
        exits.push(check::exit_for_truncation(&run, analysis.torn.as_deref()));
    }
    Ok(Exit::worst(exits))
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::synthetic::Script;

    use super::*;

    #[test]
    fn writes_reports_in_place_or_to_out_directory() {
        let dir = tempfile::tempdir().unwrap();
        crate::tests::run_in(dir.path(), &Script::default());
        let elsewhere = dir.path().join("look/here");
        let generate = |out: Option<PathBuf>| {
            main(&Args {
                dir: dir.path().to_owned(),
                out,
            })
        };
        assert_eq!(generate(Some(elsewhere.clone())), Ok(Exit::Pass));
        assert!(elsewhere.join("report.html").is_file() && !dir.path().join("report.html").exists());
        std::fs::write(elsewhere.join("report.html"), "mine").unwrap();
        assert_eq!(generate(Some(elsewhere.clone())), Err(Exit::Usage));
        assert_eq!(std::fs::read(elsewhere.join("report.html")).unwrap(), b"mine");
        assert_eq!(generate(None), Ok(Exit::Pass));
        assert!(dir.path().join("run.json").is_file());
    }
}
