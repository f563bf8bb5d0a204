//! `firedrill compare`: tests whether the metrics of two sets of runs differ significantly.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use firedrill_core::base::{Exit, did_you_mean};
use firedrill_report as report;
use firedrill_report::{METRICS, Readings};

use crate::{
    check::{exit_for_truncation, find_runs},
    error::{Ended, OrExit as _, fail},
    output::{note, out, out_json},
};

const EXAMPLES: &str = "\
Examples:
  firedrill run leader-kill --repeat 10 --out /tmp/before
  firedrill run leader-kill --repeat 10 --out /tmp/after
  firedrill compare /tmp/before /tmp/after      show the medians, difference and verdict for every metric
  firedrill compare /tmp/before /tmp/after --metric downtime --metric worst_gap
                                                compare fewer metrics, which needs fewer runs
  firedrill compare --mitigation /tmp/outage /tmp/gate
                                                compare an outage with a scenario that mitigates it
  firedrill compare /tmp/once /tmp/again        the same system twice: at most a 5% chance of a false `worse`

B - A is how much longer B takes, and the interval is the confidence interval of that difference. `worse` and `better`
mean that the difference is statistically significant and exceeds the measurement error; `noise` means that it is not.
`inconclusive` means too few runs, and the output states how many are needed. This build analyzes all runs again.
See docs/recovery-time.md.

Exits with 6 if any metric is worse, 2 if there is nothing to compare, 5 if a run was left out because its history is
truncated, and 0 otherwise.";

/// Arguments of `compare`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Runs before the change: a run directory, or a directory that contains runs
    a: PathBuf,
    /// Runs after the change
    b: PathBuf,
    /// Compare different scenarios: B is A's scenario with a mitigation applied
    #[arg(long)]
    mitigation: bool,
    /// Compare only this metric, such as `downtime` or `time_to_first_success`; can be repeated
    #[arg(long = "metric", value_name = "NAME")]
    metrics: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Output format of the comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable text
    #[default]
    Human,
    /// A single JSON value
    Json,
}

pub(crate) fn main(args: &Args) -> Ended {
    let known = || METRICS.iter().map(|(name, _)| name.trim_end_matches("_ms"));
    if let Some(unknown) = args
        .metrics
        .iter()
        .find(|name| !known().any(|known| known == name.as_str()))
    {
        let hint = did_you_mean(unknown, known());
        return fail(Exit::Usage, format!("unknown metric `{unknown}`; {hint}"));
    }
    let ((a, exit_a), (mut b, exit_b)) = (readings(&args.a)?, readings(&args.b)?);
    if args.mitigation {
        b = b.relabel_as(&a).or_exit(Exit::Usage)?;
    }
    let comparison = report::compare(&a, &b, &args.metrics);
    if comparison.metrics.is_empty() {
        note(&format!(
            "{} and {} have no metric in common; they must contain runs of the same scenario, or use \
             --mitigation to compare an outage with its mitigation",
            args.a.display(),
            args.b.display()
        ));
        for remark in &comparison.notes {
            note(&format!("  {remark}"));
        }
        return Err(Exit::Usage);
    }
    match args.format {
        Format::Human => {
            let count = |readings: &Readings| readings.runs.values().sum::<usize>();
            out(&format!(
                "A  {}, {} runs\nB  {}, {} runs\n\n{}",
                args.a.display(),
                count(&a),
                args.b.display(),
                count(&b),
                comparison.table()
            ));
        }
        Format::Json => out_json(&comparison.document()),
    }
    let worse = comparison.is_worse().then_some(Exit::Budget);
    Ok(Exit::worst(worse.into_iter().chain([exit_a, exit_b])))
}

/// Analyzes every run at or below `dir` again, so that a change in the analysis does not show up as a change in the
/// system. A truncated history is left out, because it may end before its outage does; the exit code then says so.
fn readings(dir: &Path) -> Ended<(Readings, Exit)> {
    let (mut readings, mut exits) = (Readings::default(), Vec::new());
    for run in find_runs(dir).or_exit(Exit::Usage)? {
        let analysis = report::analyze(&run).or_fail_to(format!("analyze {}", run.display()), Exit::Usage)?;
        exits.push(exit_for_truncation(&run, analysis.torn.as_deref()));
        let result = analysis.torn.is_none().then(|| report::RunResult::of(&analysis));
        readings.add_run(result.as_ref());
    }
    Ok((readings, Exit::worst(exits)))
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use firedrill_core::{
        base::Nanos,
        history::{
            FILE_NAME,
            synthetic::{Effect, OutageSpec, Script},
        },
    };

    use super::*;
    use crate::tests::run_in;

    /// Writes `count` runs with an outage of about `outage_ms`, varied by seed.
    fn runs_in(dir: &Path, outage_ms: u64, count: u64) {
        for seed in 1..=count {
            let outage = OutageSpec::ms(5000, 5000 + outage_ms + seed * 15, Effect::Refuse);
            let script = Script {
                gap: Duration::from_millis(25),
                users: 4,
                devices: 1,
                outages: vec![outage],
                load_end: Nanos::from_millis(11_000),
                ..Script::default()
            };
            run_in(&dir.join("scripted").join(seed.to_string()), &script);
        }
    }

    fn run_compare(a: &Path, b: &Path, metrics: &[&str]) -> Exit {
        main(&Args {
            a: a.to_owned(),
            b: b.to_owned(),
            mitigation: false,
            metrics: metrics.iter().map(|name| (*name).to_owned()).collect(),
            format: Format::Json,
        })
        .unwrap_or_else(|exit| exit)
    }

    #[test]
    fn fails_only_on_significant_regression() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        runs_in(&at("before"), 1000, 5);
        runs_in(&at("slow"), 3000, 5);
        assert_eq!(run_compare(&at("before"), &at("slow"), &["downtime"]), Exit::Budget);
        assert_eq!(
            run_compare(&at("slow"), &at("before"), &["downtime"]),
            Exit::Pass,
            "better"
        );
        assert_eq!(run_compare(&at("before"), &at("before"), &[]), Exit::Pass, "noise");
        let one = at("before").join("scripted/1");
        assert_eq!(run_compare(&one, &at("slow"), &[]), Exit::Pass, "one run is too few");
        let (before, slow) = (readings(&at("before")).unwrap().0, readings(&at("slow")).unwrap().0);
        let table = report::compare(&before, &slow, &["downtime".to_owned()]).table();
        let line = table
            .lines()
            .find(|line| line.contains("send downtime"))
            .expect("a line");
        assert!(line.contains("+2.0") && line.ends_with("worse"), "{table}");
    }

    #[test]
    fn invalid_input_is_usage_error() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        runs_in(&at("a"), 1000, 1);
        assert_eq!(run_compare(&at("a"), &at("nowhere"), &[]), Exit::Usage);
        assert_eq!(run_compare(&at("a"), &at("a"), &["downtme"]), Exit::Usage);
        fs::create_dir_all(at("noise")).unwrap();
        fs::write(at("noise").join(FILE_NAME), "noise").unwrap();
        assert_eq!(run_compare(&at("a"), &at("noise"), &[]), Exit::Usage);
    }
}
