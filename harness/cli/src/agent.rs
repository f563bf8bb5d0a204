//! `firedrill agent`: a daemon that cleans up after runs whose harness has died.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use firedrill_backend::{SweepReport, journal::StateDir, sweep};
use firedrill_core::base::{Exit, RunClock};

use crate::{
    error::{Ended, OrExit as _},
    heal,
    output::{Format, note, out, out_json},
    runtime::{self, Signals},
};

/// Interval between sweeps. Runs register in the state directory, so one that starts and dies between two sweeps is
/// also found.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  firedrill agent                   run until Ctrl-C, on a shared or unattended machine
  firedrill agent --format json     print each cleanup as a JSON list

A run heals its own faults, and the next run cleans up after one that was killed. Use the agent where no further run
follows soon. Every second it removes what a killed harness left behind: processes marked with the run's id (including
frozen ones), disks, containers and networks. Active runs are not touched. `firedrill heal` does the same once.

Runs register in FIREDRILL_STATE_DIR, or else under XDG_STATE_HOME or ~/.local/state, so start the agent as the user
who starts the runs.";

/// Arguments of `agent`.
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
    let state = heal::state_dir(args.state_dir.as_deref()).or_exit(Exit::Internal)?;
    runtime::try_block_on(watch(&state, args.format))
}

async fn watch(state: &StateDir, format: Format) -> Ended {
    let mut signals = Signals::listen_or_report()?;
    let clock = RunClock::start();
    let mut leftovers = Leftovers::default();
    note("watching for abandoned runs on this machine; press Ctrl-C to stop");
    loop {
        match sweep(state, clock).await {
            Ok(swept) => {
                let changes = leftovers.changes(swept);
                match format {
                    _ if changes.is_empty() => {}
                    Format::Json => out_json(&heal::reports(&changes)),
                    Format::Human | Format::Github => out(&heal::text(&changes)),
                }
            }
            // The error may be transient, so report it and retry on the next sweep.
            Err(error) => note(&format!("firedrill agent: {error}")),
        }
        tokio::select! {
                    biased;
        _ = signals.next() => break,
                    () = clock.sleep(SWEEP_INTERVAL) => {}
                }
    }
    let is_clean = leftovers.left.is_empty();
    Ok(if is_clean { Exit::Pass } else { Exit::HealFailed })
}

/// What could not be cleaned up so far, by run. Used to report each failure once instead of on every sweep.
#[derive(Debug, Default)]
struct Leftovers {
    left: BTreeMap<String, Vec<String>>,
}

impl Leftovers {
    /// Records a sweep and returns the abandoned runs whose result changed.
    fn changes(&mut self, swept: Vec<SweepReport>) -> Vec<SweepReport> {
        let mut left = BTreeMap::new();
        let mut changes = Vec::new();
        for run in swept.into_iter().filter(|run| !run.owned) {
            let known = self.left.get(&run.run);
            if !run.left.is_empty() {
                left.insert(run.run.clone(), run.left.clone());
            }
            if known != Some(&run.left) {
                changes.push(run);
            }
        }
        self.left = left;
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn swept(run: &str, owned: bool, left: &[&str]) -> SweepReport {
        SweepReport {
            run: run.to_owned(),
            owned,
            left: left.iter().map(|&text| text.to_owned()).collect(),
            ..SweepReport::default()
        }
    }

    #[test]
    fn reports_a_run_only_when_its_result_changes() {
        let mut leftovers = Leftovers::default();
        let mut reported = |runs| Vec::from_iter(leftovers.changes(runs).into_iter().map(|run| run.run));
        let stuck = |left| swept("stuck", false, left);
        let first = vec![swept("live", true, &[]), swept("clean", false, &[]), stuck(&["pid 7"])];
        assert_eq!(reported(first), ["clean", "stuck"]);
        assert!(reported(vec![stuck(&["pid 7"])]).is_empty(), "already reported");
        assert_eq!(reported(vec![stuck(&["pid 8"])]), ["stuck"], "the leftovers changed");
        assert_eq!(reported(vec![stuck(&[])]), ["stuck"], "the cleanup succeeded");
        assert!(leftovers.left.is_empty());
    }
}
