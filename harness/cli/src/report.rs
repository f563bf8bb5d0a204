//! `firedrill report`: regenerates a run's report files from its history.

use std::path::PathBuf;

use firedrill_core::base::Exit;
use firedrill_report as report;

use crate::{
    check,
    output::{note, out},
};

const EXAMPLES: &str = "\
Examples:
  firedrill report runs/leader-kill/42          regenerate report.html and the other files in place
  firedrill report runs/leader-kill/42 --out /tmp/look

The history is not modified. Exits with 0 if the files were written, regardless of the run's verdict.";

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

pub(crate) fn main(args: &Args) -> Exit {
    let runs = match check::find_runs(&args.dir) {
        Ok(runs) => runs,
        Err(problem) => {
            note(&problem);
            return Exit::Usage;
        }
    };
    if args.out.is_some() && runs.len() > 1 {
        note(&format!(
            "{} contains {} runs, but --out works with only one; name a single run",
            args.dir.display(),
            runs.len()
        ));
        return Exit::Usage;
    }
    let mut analyzer = check::Analyzer::new();
    for run in runs {
        let analysis = match analyzer.analyze(&run) {
            Ok(analysis) => analysis,
            Err(error) => {
                note(&format!("failed to analyze {}: {error}", run.display()));
                return Exit::Usage;
            }
        };
        let out_dir = args.out.clone().unwrap_or_else(|| run.clone());
        let in_place = out_dir.canonicalize().ok() == run.canonicalize().ok();
        let mut files = report::OUTPUTS.iter().map(|output| out_dir.join(output.file_name));
        if !in_place && let Some(existing) = files.find(|file| file.symlink_metadata().is_ok()) {
            note(&format!(
                "{} already exists: remove it, or name another directory with --out",
                existing.display()
            ));
            return Exit::Usage;
        }
        let written = std::fs::create_dir_all(&out_dir).and_then(|()| report::write_all(analysis, &out_dir));
        if let Err(error) = written {
            note(&format!("failed to write the report: {error}"));
            return Exit::Internal;
        }
        for output in report::OUTPUTS {
            out(&format!(
                "{}  {}\n",
                out_dir.join(output.file_name).display(),
                output.description
            ));
        }
    }
    Exit::Pass
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{FILE_NAME, Recorder, RecorderLimits, synthetic::Script};

    use super::*;

    #[test]
    fn writes_reports_in_place_or_to_out_directory() {
        let dir = tempfile::tempdir().unwrap();
        let script = Script::default();
        let recorder =
            Recorder::create(&dir.path().join(FILE_NAME), script.header(), RecorderLimits::default()).unwrap();
        for event in script.events() {
            recorder.record(event);
        }
        recorder.finish().unwrap();
        let elsewhere = dir.path().join("look/here");
        let generate = |out: Option<PathBuf>| {
            main(&Args {
                dir: dir.path().to_owned(),
                out,
            })
        };
        assert_eq!(generate(Some(elsewhere.clone())), Exit::Pass);
        assert!(elsewhere.join("report.html").is_file() && !dir.path().join("report.html").exists());
        std::fs::write(elsewhere.join("report.html"), "mine").unwrap();
        assert_eq!(generate(Some(elsewhere.clone())), Exit::Usage);
        assert_eq!(std::fs::read(elsewhere.join("report.html")).unwrap(), b"mine");
        assert_eq!(generate(None), Exit::Pass);
        assert!(dir.path().join("run.json").is_file());
    }
}
