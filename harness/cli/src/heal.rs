//! `firedrill heal`: cleans up what earlier runs left behind and reports what it did.

use std::path::{Path, PathBuf};

use firedrill_backend::{
    SweepReport,
    journal::{JournalError, StateDir},
    sweep,
};
use firedrill_core::base::{Exit, RunClock};
use serde_json::{Value, json};

use crate::{
    error::{Ended, OrExit as _},
    output::{Format, out, out_json},
    runtime,
};

const EXAMPLES: &str = "\
Examples:
  firedrill heal                    clean up after a run that was killed
  firedrill heal --format json      the same, with JSON output

A run heals its own faults, and the next run cleans up after one that was killed. This command does that cleanup now.
For each run whose harness is gone, it removes the processes marked with the run's id (including frozen ones), disks,
containers and networks, and nothing else. Active runs are not touched.
Runs register in FIREDRILL_STATE_DIR, or else under XDG_STATE_HOME or ~/.local/state.

Exits with 0 if nothing is left, and with 8 if something could not be cleaned up.";

/// Arguments of `heal`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Directory in which runs register; defaults to the user's state directory
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

pub(crate) fn main(args: &Args) -> Ended {
    let state = state_dir(args.state_dir.as_deref()).or_exit(Exit::HealFailed)?;
    runtime::try_block_on(async {
        let swept = sweep(&state, RunClock::start()).await.or_exit(Exit::HealFailed)?;
        match args.format {
            Format::Json => out_json(&reports(&swept)),
            Format::Human | Format::Github => out(&text(&swept)),
        }
        Ok(exit_of(&swept))
    })
}

/// Returns the given state directory, or the user's default.
pub(crate) fn state_dir(said: Option<&Path>) -> Result<StateDir, JournalError> {
    said.map_or_else(StateDir::of_user, |directory| Ok(StateDir::at(directory)))
}

fn exit_of(swept: &[SweepReport]) -> Exit {
    if swept.iter().all(|run| run.left.is_empty()) {
        Exit::Pass
    } else {
        Exit::HealFailed
    }
}

/// Returns the JSON output.
pub(crate) fn reports(swept: &[SweepReport]) -> Value {
    let report = |it: &SweepReport| json!({ "run": it.run, "under_way": it.owned, "killed": it.killed, "undone": it.undone, "left": it.left });
    swept.iter().map(report).collect()
}

pub(crate) fn text(swept: &[SweepReport]) -> String {
    if swept.is_empty() {
        return "There is nothing to heal: no run has left anything behind.\n".to_owned();
    }
    let mut text = String::new();
    for run in swept {
        if run.owned {
            text.push_str(&format!("run {}: still active, skipped\n", run.run));
            continue;
        }
        let pids: Vec<String> = run.killed.iter().map(u32::to_string).collect();
        let ended = if pids.is_empty() {
            "no processes were left".to_owned()
        } else {
            format!("killed process {}", pids.join(", "))
        };
        text.push_str(&format!("run {}: {ended}\n", run.run));
        for line in &run.undone {
            text.push_str(&format!("  {line}\n"));
        }
        for line in &run.left {
            text.push_str(&format!("  NOT UNDONE: {line}\n"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_cleaned_active_and_failed_runs() {
        assert!(text(&[]).contains("nothing to heal"));
        let clean = SweepReport {
            run: "r1".into(),
            killed: vec![7, 8],
            undone: vec!["fault 1-freeze (freeze on n1): ended with its processes".into()],
            ..SweepReport::default()
        };
        let live = SweepReport {
            run: "r2".into(),
            owned: true,
            ..SweepReport::default()
        };
        let dirty = SweepReport {
            run: "r3".into(),
            left: vec!["process 9 still runs".into()],
            ..SweepReport::default()
        };
        let all = [clean, live, dirty];
        let said = text(&all);
        for part in [
            "killed process 7, 8",
            "1-freeze",
            "r2: still active",
            "NOT UNDONE: process 9",
        ] {
            assert!(said.contains(part), "{said}");
        }
        assert_eq!(exit_of(&all), Exit::HealFailed);
        assert_eq!(exit_of(&all[..2]), Exit::Pass);
    }

    #[test]
    fn empty_state_directory_has_nothing_to_heal() {
        let dir = tempfile::tempdir().unwrap();
        let args = Args {
            state_dir: Some(dir.path().to_owned()),
            format: Format::Human,
        };
        assert_eq!(main(&args), Ok(Exit::Pass));
    }
}
