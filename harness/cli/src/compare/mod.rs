//! `firedrill compare`: tests whether the metrics of two sets of runs differ significantly.

mod interleaved;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use firedrill_analysis::{
    runs::{Column, Comparison, OutageChange, OutageVerdict, Readings, Scorecard, compare, describe_runs},
    verdict::{RunAnalysis, analyze},
};
use firedrill_core::{
    base::{Exit, HumanDuration, expr::Metric},
    history,
};
use firedrill_report::{comparison_table, outage_comparison_table};

use crate::{
    batch, catalogue,
    check::{exit_for_truncation, find_runs},
    error::{Ended, OrExit as _, fail},
    output::{note, out, out_json},
    scheduler::{self, describe_settings},
    settings::Axis,
};

const EXAMPLES: &str = "\
Examples:
  firedrill compare --run old.yaml new.yaml     run both in turns until the downtime decides, for at most an hour
  firedrill compare --run etcd-leader-freeze --set system.env.ETCD_ELECTION_TIMEOUT=1000,1300 --jobs auto
                                                the same for two values of a setting
  firedrill run leader-kill --repeat 10 --out /tmp/before
  firedrill run leader-kill --repeat 10 --out /tmp/after
  firedrill compare /tmp/before /tmp/after      show the medians, difference and verdict for every metric
  firedrill compare /tmp/before /tmp/after --metric downtime --metric worst_gap
                                                compare fewer metrics, which needs fewer runs
  firedrill compare --mitigation /tmp/outage /tmp/gate
                                                compare an outage with a scenario that mitigates it
  firedrill compare /tmp/nats /tmp/rabbitmq     compare two results of `firedrill run outages`, on any two systems
  firedrill compare /tmp/once /tmp/again        the same system twice: at most a 5% chance of a false `worse`

B - A is how much longer B takes, and the interval is the confidence interval of that difference. `worse` and `better`
mean that the difference is statistically significant and exceeds the measurement error. `noise` means that the whole
interval is too small to matter, and `undecided` that it is not. `inconclusive` means too few runs or an unresolved reading
of B, and the output says which. This build analyzes all runs again. See docs/recovery-time.md.

Exit codes:
  7  a run of B violated a check
  6  a metric is worse, or a run of B exceeded a budget that no run of A exceeded
  5  B may be worse: there are too few runs, an interval is too wide, a run was inconclusive, or one of B incomplete
  2  there is nothing to compare
  0  B is no worse than A
Two scorecards are compared outage by outage: 6 for a new failure or loss, and 5 if one lacks a result.";

/// Arguments of `compare`.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Runs before the change: a run directory, a directory that contains runs, or a scorecard. With --run, a scenario
    a: PathBuf,
    /// Runs after the change. With --run, a scenario
    #[arg(required_unless_present = "run")]
    b: Option<PathBuf>,
    /// Run both sides in turns, until a sequential test decides
    #[arg(long, conflicts_with = "mitigation")]
    run: bool,
    /// With --run and one scenario: the values of A and of B. A single value applies to both sides
    #[arg(long, value_name = "PATH=A,B", requires = "run")]
    set: Vec<Axis>,
    /// With --run: start no run after this time [default: 1h]
    #[arg(long = "for", value_name = "DURATION", requires = "run")]
    time: Option<HumanDuration>,
    /// With --run: the backend [default: process]
    #[arg(long, requires = "run")]
    backend: Option<String>,
    /// With --run: the output directory; defaults to a new runs/compare-N
    #[arg(long, value_name = "DIR", requires = "run")]
    out: Option<PathBuf>,
    /// Continue the comparison in --out
    #[arg(long, requires = "out")]
    resume: bool,
    /// Compare different scenarios: B is A's scenario with a mitigation applied
    #[arg(long)]
    mitigation: bool,
    /// Compare only this metric, such as `downtime` or `time_to_first_success`; can be repeated, and the first leads
    #[arg(long = "metric", value_name = "NAME")]
    metrics: Vec<Column>,
    /// Exit with 6 if a run of B exceeded a budget, even if runs of A did too; with scorecards, also compare the times
    #[arg(long)]
    strict: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    scheduler: scheduler::Options,
}

impl Args {
    /// Returns the metrics that `--metric` names.
    fn wanted(&self) -> Vec<Metric> {
        let default = (self.run && self.metrics.is_empty()).then_some(&Column::PRIMARY);
        self.metrics.iter().chain(default).map(|column| column.metric).collect()
    }

    fn b(&self) -> &Path {
        self.b.as_ref().unwrap_or(&self.a)
    }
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
    if args.run {
        return interleaved::main(args);
    } else if args.scheduler.is_parallel() || args.scheduler.needs_batch() {
        return fail(Exit::Usage, "--jobs, --pods, --retries and --timeout need --run");
    }
    let dirs = [&*args.a, args.b()].map(|path| {
        let is_card = [catalogue::JSON_FILE, catalogue::HTML_FILE]
            .iter()
            .any(|it| path.ends_with(it));
        if is_card {
            path.with_file_name(".")
        } else {
            path.to_owned()
        }
    });
    if !args.mitigation
        && let (Some(a), Some(b)) = (catalogue::read(&dirs[0])?, catalogue::read(&dirs[1])?)
    {
        return scorecards(args, &dirs, &a, &b);
    }
    if let [Ok(a), Ok(b)] = dirs.each_ref().map(|it| it.canonicalize())
        && a.starts_with(&b) != b.starts_with(&a)
    {
        let (a, b) = (args.a.display(), args.b().display());
        let message = format!("one of {a} and {b} contains the other, so its runs would count on both sides; move it");
        return fail(Exit::Usage, message);
    }
    let ((a, exit_a), (mut b, exit_b)) = (readings(&dirs[0])?, readings(&dirs[1])?);
    if args.mitigation {
        b = b.relabel_as(&a).or_exit(Exit::Usage)?;
    }
    let comparison = compare(&a, &b, &args.wanted());
    if comparison.metrics.is_empty() {
        note(&format!(
            "{} and {} have no metric in common; they must contain runs of the same scenario, or use \
             --mitigation to compare an outage with its mitigation",
            args.a.display(),
            args.b().display()
        ));
        for remark in &comparison.notes {
            note(&format!("  {remark}"));
        }
        return if b.violated > 0 {
            fail(Exit::Violation, "a run of B violated a check")
        } else {
            Err(Exit::Usage)
        };
    }
    let names = [&*args.a, args.b()].map(|it| it.display().to_string());
    Ok(Exit::worst([
        conclude(args, &names, &a, &b, &comparison),
        exit_a,
        exit_b,
    ]))
}

/// Prints a comparison of the sides with these `names`, and returns its exit code.
fn conclude(args: &Args, [name_a, name_b]: &[String; 2], a: &Readings, b: &Readings, comparison: &Comparison) -> Exit {
    let [runs_a, runs_b] = [a, b].map(|it| describe_runs(it.runs.values().sum()));
    match args.format {
        Format::Human => out(&format!(
            "A  {name_a}, {runs_a}\nB  {name_b}, {runs_b}\n\n{}",
            comparison_table(comparison)
        )),
        Format::Json => out_json(&comparison.document()),
    }
    verdict(args, a, b, comparison)
        .inspect(|it| note(&it.1))
        .map_or(Exit::Pass, |it| it.0)
}

/// Returns the exit code and its reason, unless the runs show that B is no worse than A.
fn verdict(args: &Args, a: &Readings, b: &Readings, comparison: &Comparison) -> Option<(Exit, String)> {
    if b.violated > 0 {
        Some((
            Exit::Violation,
            format!("{} of B violated a check", describe_runs(b.violated)),
        ))
    } else if comparison.is_worse() {
        Some((Exit::Budget, "B is worse than A".to_owned()))
    } else if let Some((_, budget)) = b.exceeded.difference(&a.exceeded).next().filter(|_| b.failed > 0) {
        Some((Exit::Budget, format!("only B exceeded the budget {budget}")))
    } else if b.failed > 0 && (a.failed == 0 || args.strict) {
        Some((
            Exit::Budget,
            format!("{} of B exceeded a budget", describe_runs(b.failed)),
        ))
    } else {
        why_undecided(args, a, b, comparison).map(|why| (Exit::Inconclusive, format!("inconclusive: {why}")))
    }
}

/// Returns why B may be worse than A although no metric shows it.
fn why_undecided(args: &Args, a: &Readings, b: &Readings, comparison: &Comparison) -> Option<String> {
    let is_uncovered = |scenario: &&String| {
        let own = comparison.metrics.iter().filter(|it| it.key.scenario == **scenario);
        let compared = Vec::from_iter(own.map(|it| it.key.column.metric));
        compared.is_empty() || args.wanted().iter().any(|it| !compared.contains(it))
    };
    let why = match a.runs.keys().chain(b.runs.keys()).find(is_uncovered) {
        _ if b.excluded + b.inconclusive > 0 => "not every run of B has a verdict",
        _ if b.failed_and_inconclusive > 0 => "a run of B that exceeded a budget also has a reason to be inconclusive",
        _ if args.run && a.excluded > 0 => "not every run of A has completed",
        _ if a.inconclusive > 0 => "not every run of A has a verdict, so its readings may be too high",
        Some(scenario) => return Some(format!("{scenario} does not have each metric on both sides")),
        None if args.run && !comparison.is_decided() => "the runs so far do not decide; raise --for and add --resume",
        None if comparison.is_inconclusive() => "there are too few readings; raise --repeat, or choose with --metric",
        None if comparison.may_be_worse() => "a wide interval or a slow run may be a regression; raise --repeat",
        None => return None,
    };
    Some(why.to_owned())
}

/// Compares verdicts and loss, and the times too if the outages were repeated.
fn scorecards(args: &Args, dirs: &[PathBuf; 2], a: &Scorecard, b: &Scorecard) -> Ended {
    let outages = a.compare(b);
    let mut exits = Vec::from_iter(outages.iter().filter_map(|it| match it.change {
        OutageChange::Worse => Some(Exit::Budget),
        OutageChange::Unknown => Some(Exit::Inconclusive),
        OutageChange::Better | OutageChange::Same => None,
    }));
    exits.extend(dirs.iter().map(|it| batch::exit_if_unfinished(it)));
    // The worst run stands for a repeated outage, so a failure on both sides would hide a run without a verdict.
    let is_open = |verdict| matches!(verdict, OutageVerdict::NotRun | OutageVerdict::Inconclusive);
    if let Some(row) = b.rows.iter().find(|it| is_open(it.verdict)) {
        note(&format!(
            "inconclusive: not every run of {} in B has a verdict",
            row.outage
        ));
        exits.push(Exit::Inconclusive);
    }
    if outages.iter().all(|it| it.b.verdict == OutageVerdict::NotApplicable) {
        note("inconclusive: no outage applies to B");
        exits.push(Exit::Inconclusive);
    }
    let mut read = |dir: &Path, card: &Scorecard| -> Ended<Readings> {
        let runs = card
            .rows
            .iter()
            .filter_map(|it| Some((dir.join(&it.run.as_ref()?.dir), Some(it.outage.clone()))));
        let (readings, exit) = readings_of(runs)?;
        exits.push(exit);
        Ok(readings)
    };
    let is_repeated = |card: &Scorecard| card.rows.array_windows().any(|[a, b]| a.outage == b.outage);
    let times = match args.strict || !args.metrics.is_empty() || (is_repeated(a) && is_repeated(b)) {
        true => {
            let (a, b) = (read(&dirs[0], a)?, read(&dirs[1], b)?);
            let times = compare(&a, &b, &args.wanted());
            // An outage that fails on both sides is no regression, unless every run must pass.
            let undecided = why_undecided(args, &a, &b, &times).map(|why| (Exit::Inconclusive, why));
            let (exit, why) = if args.strict {
                verdict(args, &a, &b, &times)
            } else {
                undecided
            }
            .unzip();
            why.as_deref().into_iter().for_each(note);
            exits.extend(exit);
            Some(times)
        }
        false => None,
    };
    let is_worse = exits.contains(&Exit::Budget) || times.as_ref().is_some_and(|it| it.is_worse());
    match args.format {
        Format::Human => out(&format!(
            "A  {}, {}\nB  {}, {}\n\n{}\n{}",
            args.a.display(),
            a.system,
            args.b().display(),
            b.system,
            outage_comparison_table(&outages),
            times.map_or(
                "  `change` covers verdicts and loss; to test the times too, run both with --repeat\n".to_owned(),
                |it| comparison_table(&it)
            ),
        )),
        Format::Json => out_json(
            &serde_json::json!({ "worse": is_worse, "outages": outages, "times": times.map(|it| it.document()) }),
        ),
    }
    Ok(Exit::worst(exits.into_iter().chain(is_worse.then_some(Exit::Budget))))
}

/// Analyzes every run at or below `dir` again, so that a change in the analysis does not show up as a change in the
/// system. A truncated history is left out, because it may end before its outage does; the exit code then says so.
fn readings(dir: &Path) -> Ended<(Readings, Exit)> {
    let found = find_runs(dir).or_exit(Exit::Usage)?;
    let (readings, exit) = readings_of(found.runs.iter().map(|run| (run.clone(), None)))?;
    Ok((readings, Exit::worst([exit, found.exit_for_batches()])))
}

/// Like [`readings`], for run directories that may each have another name for their scenario.
fn readings_of(runs: impl Iterator<Item = (PathBuf, Option<String>)>) -> Ended<(Readings, Exit)> {
    let (mut readings, mut exits, runs) = (Readings::default(), Vec::new(), Vec::from_iter(runs));
    let settings_of = |run: &Path| {
        Some(
            history::Reader::open(&run.join(history::FILE_NAME))
                .ok()?
                .header()
                .plan
                .settings
                .clone(),
        )
    };
    // Runs with different settings must not be pooled, or a regression in one setting would be lost among the others.
    let is_sweep = BTreeSet::from_iter(runs.iter().filter_map(|it| settings_of(&it.0))).len() > 1;
    for (run, name) in runs {
        let analysis = analyze(&run).or_fail_to(format!("analyze {}", run.display()), Exit::Usage)?;
        exits.push(exit_for_truncation(&run, analysis.torn.as_deref()));
        let (mut name, settings) = (
            name.unwrap_or_else(|| analysis.scenario.clone()),
            &analysis.history.plan().settings,
        );
        if is_sweep && !settings.is_empty() {
            name = format!("{name} {}", describe_settings(settings));
        }
        add_run(&mut readings, analysis, name);
    }
    Ok((readings, Exit::worst(exits)))
}

/// Adds a run as one of `scenario`.
fn add_run(readings: &mut Readings, analysis: RunAnalysis, scenario: String) {
    let mut result = analysis.result;
    for budget in &result.budgets {
        let names = budget
            .exceeded_on
            .iter()
            .map(|system| format!("{} on {system}", budget.expr));
        readings.exceeded.extend(names.map(|name| (scenario.clone(), name)));
    }
    // A violation stands even if its run did not complete.
    let is_excluded = analysis.torn.is_some() || result.completed().is_none();
    readings.violated += usize::from(is_excluded && result.exits().contains(&Exit::Violation));
    result.scenario = scenario;
    readings.add_run(analysis.torn.is_none().then_some(&result));
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use firedrill_core::{
        base::Nanos,
        history::{
            FILE_NAME,
            synthetic::{Effect, OutageSpec, Script, exprs},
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
            b: Some(b.to_owned()),
            metrics: metrics.iter().map(|name| name.parse().unwrap()).collect(),
            ..Args::default()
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
        assert_eq!(
            run_compare(&at("before"), &at("before"), &["downtime"]),
            Exit::Pass,
            "noise"
        );
        let one = at("before").join("scripted/1");
        assert_eq!(
            run_compare(&one, &at("slow"), &[]),
            Exit::Inconclusive,
            "one run is too few"
        );
        let (before, slow) = (readings(&at("before")).unwrap().0, readings(&at("slow")).unwrap().0);
        let table = comparison_table(&compare(&before, &slow, &[Metric::Downtime]));
        let line = table
            .lines()
            .find(|line| line.starts_with("  send downtime"))
            .expect("a line");
        assert!(line.contains("+2.0") && line.ends_with("worse"), "{table}");
    }

    #[test]
    fn passes_only_if_the_runs_of_b_have_a_verdict_and_every_metric() {
        let dir = tempfile::tempdir().unwrap();
        runs_in(dir.path(), 1000, 5);
        let clean = readings(dir.path()).unwrap().0;
        let with = |[failed, violated, inconclusive, excluded]: [usize; 4]| Readings {
            failed,
            violated,
            inconclusive,
            excluded,
            // Each failed run exceeds another budget.
            exceeded: (0..failed).map(|it| ("scripted".to_owned(), it.to_string())).collect(),
            ..clean.clone()
        };
        let (none, failed) = ([0; 4], [1, 0, 0, 0]);
        for (metric, a, b, strict, expected) in [
            ("downtime", none, none, true, None),
            ("downtime", none, failed, false, Some(Exit::Budget)),
            ("downtime", failed, failed, false, None),
            ("downtime", failed, failed, true, Some(Exit::Budget)),
            ("downtime", [1, 1, 0, 0], [1, 1, 0, 0], false, Some(Exit::Violation)),
            ("downtime", none, [0, 0, 1, 0], false, Some(Exit::Inconclusive)),
            ("downtime", [0, 0, 1, 0], none, false, Some(Exit::Inconclusive)),
            ("downtime", failed, [2, 0, 0, 0], false, Some(Exit::Budget)),
            ("downtime", [2, 0, 0, 0], failed, false, None),
            ("downtime", none, [0, 0, 0, 1], false, Some(Exit::Inconclusive)),
            ("all_clear_after_heal", none, none, false, Some(Exit::Inconclusive)),
        ] {
            let metrics = vec![Column::PRIMARY, metric.parse().unwrap()];
            let args = Args {
                strict,
                metrics,
                ..Args::default()
            };
            let comparison = compare(&with(a), &with(b), &args.wanted());
            let exit = verdict(&args, &with(a), &with(b), &comparison).map(|it| it.0);
            assert_eq!(exit, expected, "{metric} {a:?} {b:?}");
        }
    }

    #[test]
    fn readings_name_the_budgets_that_a_run_exceeded() {
        let dir = tempfile::tempdir().unwrap();
        let mut script = Script {
            outages: vec![OutageSpec::ms(5000, 7000, Effect::Refuse)],
            ..Script::default()
        };
        script.plan.expect.recovery = exprs(&["send.downtime < 1s", "send.downtime < 9s"]);
        run_in(&dir.path().join("1"), &script);
        let exceeded = Vec::from_iter(readings(dir.path()).unwrap().0.exceeded);
        assert_eq!(
            exceeded,
            [("scripted".to_owned(), "send.downtime < 1s on main".to_owned())]
        );
    }

    #[test]
    fn budget_that_both_sides_exceed_hides_no_undecided_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut script = Script {
            outages: vec![OutageSpec::ms(5000, 7000, Effect::Refuse)],
            ..Script::default()
        };
        for (side, second_budget) in [("a", "send.downtime < 9s"), ("b", "send.election_stage < 1s")] {
            script.plan.expect.recovery = exprs(&["send.downtime < 1s", second_budget]);
            for seed in 1..=5 {
                run_in(&dir.path().join(format!("{side}/{seed}")), &script);
            }
        }
        let exits = ["a", "b"].map(|side| run_compare(&dir.path().join("a"), &dir.path().join(side), &["downtime"]));
        assert_eq!(exits, [Exit::Pass, Exit::Inconclusive]);
    }

    #[test]
    fn invalid_input_is_usage_error() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        runs_in(&at("a"), 1000, 1);
        assert_eq!(run_compare(&at("a"), &at("nowhere"), &[]), Exit::Usage);
        assert!("downtme".parse::<Column>().unwrap_err().contains("`downtime`"));
        assert_eq!(run_compare(dir.path(), &at("a"), &[]), Exit::Usage);
        fs::create_dir_all(at("noise")).unwrap();
        fs::write(at("noise").join(FILE_NAME), "noise").unwrap();
        assert_eq!(run_compare(&at("a"), &at("noise"), &[]), Exit::Usage);
    }
}
