//! `firedrill run`: runs scenarios, shows progress and exits with the verdict.

use std::{
    collections::BTreeMap,
    io::IsTerminal as _,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use firedrill::{
    plan,
    scenario::{self, LoadedScenario, Settings},
};
use firedrill_analysis::runs::Column;
use firedrill_core::{base::Exit, history};

use crate::{
    batch::{self, Results, Shard, is_non_empty},
    catalogue::Catalogue,
    error::{Ended, OrExit as _, fail},
    github, grpc, metrics,
    output::{Format, note, out, out_json, plan_changes},
    runtime::{self, Signals},
    scenarios,
    scheduler::{self, Connection, Display, Job, Order, Outcome, RunEntry, RunOptions, Scheduler},
    settings::{self, Axis},
    threshold::Search,
};

const EXAMPLES: &str = "\
Examples:
  firedrill run scenarios/outages/whatsapp-2014-vlan.yaml
                                            exit code 0 is a pass; the results are written to runs/
  firedrill run leader-kill --seed 7        look up the scenario by name in scenarios/ and override its seed
  firedrill run whatsapp-2014-vlan --system nats
                                            replay the outage's timeline on a NATS cluster
  firedrill run outages --system nats       replay every documented outage, and write a scorecard
  firedrill run meta-2021-backbone --backend sim --profile documented
                                            simulate the outage at its real length of six hours
  firedrill run leader-kill --repeat 100 --fail-fast
                                            stop at the first violation, within its run and within the batch
  firedrill run leader-kill --repeat 5 --out /tmp/five
                                            run five consecutive seeds and summarize each metric
  firedrill run leader-kill --repeat 9 --out /tmp/nine --resume
                                            run nine seeds; repeat the command to continue after an interruption
  firedrill run etcd-leader-freeze --set system.env.ETCD_ELECTION_TIMEOUT=500,1000,2000 --repeat 6 --jobs auto
                                            sweep a setting, with several runs at a time, and plot the result
  firedrill run leader-kill --find 'load[0].rate=100/s..5000/s'
                                            find the load at which a budget or check starts to fail
  firedrill run leader-kill --controller http://localhost:7414
                                            use a controller that `firedrill serve` started
  firedrill run leader-kill --backend kubernetes
                                            run it in the cluster of your kubeconfig; see docs/kubernetes.md
  firedrill run leader-kill --metrics-listen 127.0.0.1:9464
                                            let Prometheus scrape the run; OTEL_EXPORTER_OTLP_ENDPOINT exports traces
  firedrill run scenarios/chat/fault/*.yaml --format github
                                            in CI: annotate the failed expectation of each run that did not pass,
                                            and add all runs to the job summary

A run directory contains run.json, history.bin.zst, scenario.resolved.yaml, report.html, chart.svg, junit.xml,
series.csv, latency.hlog, trace.otlp.json and the nodes' logs. The nodes' data is kept unless the run passes.

A batch of runs ends with a table of each recovery metric: minimum, median, p95, maximum and, with six or more seeds,
the median's confidence interval. The same data is in DIR/summary.json, where DIR is --out or a new runs/batch-N.
`firedrill compare` compares two such directories. A batch exits with the worst exit code of its runs.
--format json prints one document: run.json for a single run, or the summary with each run.json embedded.

Ctrl-C heals all faults, analyzes the partial history and exits with 130. A second Ctrl-C exits immediately with 8
and lists what was not healed.";

/// Maximum number of attempts at one run across `--resume` invocations.
const ATTEMPTS_MAX: u32 = 100;
/// Maximum number of runs of one scenario.
const RUNS_MAX: usize = 10_000;

/// Arguments of `run`.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Scenario files, or names of scenarios in scenarios/; or `outages` for all portable outages
    #[arg(required = true)]
    scenarios: Vec<String>,
    /// Backend that runs the nodes; see `firedrill list backends`
    #[arg(long, default_value = firedrill_backend::DEFAULT)]
    backend: String,
    /// Size profile defined by the scenario; `scaled` is the file as written
    #[arg(long, default_value = scenario::SCALED)]
    profile: String,
    /// Use another system: a preset, a preset file or a scenario file; see `firedrill list presets`
    #[arg(long, value_name = "FILE_OR_PRESET", conflicts_with = "profile")]
    system: Option<String>,
    /// Random seed; defaults to the scenario's seed
    #[arg(long)]
    seed: Option<u64>,
    /// Number of consecutive seeds to run; defaults to the scenario's `repeat`
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    repeat: Option<u32>,
    /// Run with each of these values, such as 'steps[0].heal_after=5s,30s'; several --set form a grid
    #[arg(long, value_name = "PATH=A,B,C")]
    set: Vec<Axis>,
    /// Search for the value at which a budget or check starts to fail; exits with 0 if it finds one step from pass to fail
    #[arg(long, value_name = "PATH=LOW..HIGH", conflicts_with_all = ["shard", "merge", "as_expected", "fail_fast"])]
    find: Option<Search>,
    /// The metric that a sweep plots [default: downtime]
    #[arg(long, value_name = "NAME", conflicts_with = "as_expected")]
    metric: Option<Column>,
    /// Run only part I of N, such as 1/4
    #[arg(long, value_name = "I/N")]
    shard: Option<Shard>,
    /// Run nothing, and combine the results that the same command wrote to these directories with --shard
    #[arg(long, value_name = "DIR", num_args = 1.., conflicts_with_all = ["shard", "resume", "controller", "jobs", "pods", "timeout", "retries"])]
    merge: Vec<PathBuf>,
    /// Exit with 0 if each run ends as its `expect.exit` and `expect.violates` say, as a negative control must
    #[arg(long)]
    as_expected: bool,
    /// Output directory; defaults to runs/<scenario>/<seed>. Several runs go to DIR/<scenario>/<seed> with a
    /// DIR/summary.json, and DIR defaults to a new runs/batch-N
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Keep the nodes' data directories even if the run passes
    #[arg(long)]
    keep_data: bool,
    /// Stop at the first violation: heal, read back and exit with 7, without the remaining steps and runs
    #[arg(long)]
    fail_fast: bool,
    /// Continue the batch in --out: reuse finished runs of the same plan and run the rest
    #[arg(long, requires = "out", conflicts_with = "controller")]
    resume: bool,
    /// Use the controller at http(s)://HOST:PORT instead of this process; --out must then be below its runs/
    #[arg(long, value_name = "URL")]
    controller: Option<String>,
    /// Serve metrics to Prometheus at http://ADDRESS/metrics, and wait for one more scrape before exiting
    #[arg(long, value_name = "ADDRESS", conflicts_with = "controller")]
    metrics_listen: Option<SocketAddr>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    credentials: grpc::Credentials,
    #[command(flatten)]
    scheduler: scheduler::Options,
}

impl Args {
    /// Returns the arguments for a single run of one scenario.
    pub(crate) fn single(scenario: String, seed: u64, backend: String, out: Option<PathBuf>, format: Format) -> Self {
        Self {
            scenarios: vec![scenario],
            backend,
            profile: scenario::SCALED.to_owned(),
            seed: Some(seed),
            repeat: Some(1),
            out,
            format,
            ..Self::default()
        }
    }

    /// Sets the profile, the system and the settings, if they are given.
    pub(crate) fn in_variant(self, profile: Option<String>, system: Option<String>, settings: Settings) -> Self {
        Self {
            system,
            profile: profile.unwrap_or(self.profile),
            set: settings
                .into_iter()
                .map(|(path, value)| Axis {
                    path,
                    values: vec![value],
                })
                .collect(),
            ..self
        }
    }

    /// Returns whether this host must be able to run the scenarios. A remote controller checks its own capabilities.
    fn is_local(&self) -> bool {
        self.controller.is_none() && self.merge.is_empty() && self.scheduler.is_local(&self.backend)
    }

    fn run_options(&self, shows_each_run: bool) -> RunOptions {
        RunOptions {
            backend: self.backend.clone(),
            keep_data: self.keep_data,
            fail_fast: self.fail_fast,
            display: match self.format {
                _ if !shows_each_run => Display::Nothing,
                Format::Human => Display::Live,
                Format::Json | Format::Github => Display::Violations,
            },
        }
    }

    /// Returns the runs of one scenario. The settings take turns, so that a drift of the host affects all alike.
    fn jobs(&self, loaded: &LoadedScenario, axes: &[Axis]) -> Ended<Vec<Job>> {
        let mut combinations = Vec::new();
        for it in settings::combinations(loaded, axes)? {
            let plan = scenarios::check_runnable(&it, &self.backend, self.is_local())?;
            combinations.push((it, plan.steps_end_ms()));
        }
        let first = self.seed.or(loaded.scenario.seed).unwrap_or(1);
        let seeds = (0..self.repeat.unwrap_or(loaded.scenario.repeat)).map(|offset| first.wrapping_add(offset.into()));
        let job = |(it, steps_ms): &(LoadedScenario, u64), seed| {
            let expect = &it.scenario.expect;
            let expected = self
                .as_expected
                .then(|| (expect.exit.unwrap_or(0), expect.violates.clone()));
            Job {
                expected,
                steps_ms: *steps_ms,
                ..Job::new(it, seed)
            }
        };
        if seeds.len() * combinations.len() > RUNS_MAX {
            return fail(
                Exit::Usage,
                format!("{} would have over {RUNS_MAX} runs; lower --repeat", loaded.path),
            );
        }
        Ok(seeds
            .flat_map(|seed| combinations.iter().map(move |it| job(it, seed)))
            .collect())
    }

    /// Returns the runs that `search` needs next, each with its value.
    fn next_jobs(&self, loaded: &LoadedScenario, search: &Search) -> Ended<Vec<(u64, Job)>> {
        let mut all = Vec::new();
        for value in search.next_values() {
            let axis = Axis {
                path: search.path.clone(),
                values: vec![search.text(value)],
            };
            let jobs = self.jobs(loaded, &[&self.set[..], &[axis]].concat())?;
            if jobs.iter().any(|it| it.settings != jobs[0].settings) {
                return fail(
                    Exit::Usage,
                    "--find varies one setting; give each other path of the sweep one value with --set",
                );
            }
            all.extend(jobs.into_iter().map(|job| (value, job)));
        }
        Ok(all)
    }
}

pub(crate) fn main(args: &Args) -> Ended {
    let (all, catalogue) = select(args)?;
    let jobs = match (&args.find, &all[..]) {
        (None, _) => all
            .iter()
            .map(|it| args.jobs(it, &args.set))
            .collect::<Ended<Vec<_>>>()?
            .concat(),
        (Some(search), [only]) if catalogue.is_none() => {
            args.next_jobs(only, search)?.into_iter().map(|it| it.1).collect()
        }
        (Some(_), _) => return fail(Exit::Usage, "--find takes one scenario"),
    };
    batch::refuse_duplicates(&jobs)?;
    let is_sweep = batch::is_sweep(&jobs);
    if args.metric.is_some() && !is_sweep {
        return fail(
            Exit::Usage,
            "--metric chooses what a sweep plots; add --set with several values, or --find",
        );
    } else if catalogue.is_some() && is_sweep {
        return fail(
            Exit::Usage,
            "a scorecard has one setting; give --set one value, and `firedrill compare` the scorecards",
        );
    }
    let is_part = args.shard.is_some() || !args.merge.is_empty();
    let is_batch = jobs.len() > 1 || catalogue.is_some() || is_part || args.as_expected || args.scheduler.needs_batch();
    runtime::try_block_on(async {
        let (mut signals, endpoint) = (Signals::listen_or_report()?, metrics::listen(args.metrics_listen)?);
        let remote = match &args.controller {
            Some(url) => Some(Connection::remote(url, &args.credentials).await?),
            None => None,
        };
        let exit = match is_batch {
            true => Box::pin(run_batch(args, &all[0], jobs, catalogue, remote)).await?,
            false => Box::pin(run_one(args, &jobs[0], remote, &mut signals)).await?,
        };
        if let Some(endpoint) = endpoint {
            metrics::wait_for_last_scrape(&endpoint, &mut signals).await;
        }
        Ok(exit)
    })
}

/// Checks the options, and loads the scenarios.
fn select(args: &Args) -> Ended<(Vec<LoadedScenario>, Option<Catalogue>)> {
    let is_in_cluster = args.controller.is_none() && !args.scheduler.is_local(&args.backend);
    if is_in_cluster && (args.keep_data || args.metrics_listen.is_some()) {
        return fail(
            Exit::Usage,
            "--keep-data and --metrics-listen do not work with `--backend kubernetes` or --pods, whose runs are in the cluster",
        );
    } else if args.scheduler.is_parallel() && (args.controller.is_some() || args.metrics_listen.is_some()) {
        return fail(
            Exit::Usage,
            "--controller and --metrics-listen take one run at a time; leave out --jobs and --pods",
        );
    }
    if let Some(system) = args.system.as_ref().filter(|it| scenario::load(Path::new(it)).is_ok()) {
        note(&format!(
            "note: {system} is a scenario, so its steps, its sweep and its own budgets are not used; a preset file can set budgets"
        ));
    }
    let load = |name: &String| {
        let path = scenarios::find(name).unwrap_or_else(|| name.into());
        scenarios::load_variant(&path, &args.profile, args.system.as_deref())
    };
    match (args.scenarios.iter().any(|it| it == scenarios::CATALOGUE), &args.system) {
        (false, _) => Ok((args.scenarios.iter().map(load).collect::<Ended<_>>()?, None)),
        (true, Some(system)) if args.scenarios.len() == 1 && args.controller.is_none() => {
            // All shards must split the same list, whatever their hosts can run.
            let catalogue = Catalogue::select(system, &args.backend, args.is_local() && args.shard.is_none())?;
            Ok((
                catalogue.runnable.iter().map(|it| it.1.clone()).collect(),
                Some(catalogue),
            ))
        }
        (true, _) => fail(
            Exit::Usage,
            "`outages` needs --system, such as `--system chat`, and takes neither other scenarios nor --controller",
        ),
    }
}

/// Runs a single job directly in `--out`.
async fn run_one(args: &Args, job: &Job, remote: Option<Connection>, signals: &mut Signals) -> Ended {
    let dir = args.out.as_deref().map(|dir| {
        if args.resume {
            resume_dir(job, dir)
        } else {
            dir.to_owned()
        }
    });
    let earlier = dir
        .as_deref()
        .filter(|_| args.resume)
        .and_then(|dir| Outcome::read(job, dir));
    let outcome = if let Some(earlier) = earlier {
        verify(&earlier, &args.backend)?;
        note(&format!("{} seed {} already finished", job.scenario, job.seed));
        earlier
    } else if let Some(dir) = dir.as_deref().filter(|dir| is_non_empty(dir)) {
        let help = "name a new directory with --out; an earlier run is never overwritten";
        return fail(Exit::Usage, format!("{} is not empty: {help}", dir.display()));
    } else {
        let connection = match remote {
            Some(remote) => remote,
            None => Connection::for_backend(&args.backend, &args.scheduler.cluster).await?,
        };
        let order = Order {
            job: job.clone(),
            dir,
            options: args.run_options(true),
        };
        let ran = connection.run_until_signal(&order, signals).await;
        connection.close().await;
        let (dir, ended) = ran.or_else(|error| fail(error.exit, error))?;
        Outcome::new(order.job, dir, ended)
    };
    show(args.format, &outcome);
    if args.format == Format::Json {
        out_json(&batch::run_json(&outcome));
    }
    Ok(if signals.any_received() {
        Exit::Interrupted
    } else {
        outcome.exit
    })
}

/// Runs `jobs` below `--out`. With `--find`, further jobs of the scenario `first` follow.
async fn run_batch(
    args: &Args,
    first: &LoadedScenario,
    jobs: Vec<Job>,
    mut catalogue: Option<Catalogue>,
    remote: Option<Connection>,
) -> Ended {
    for (index, shard) in args.merge.iter().enumerate() {
        let shown = shard.display();
        if !shard.is_dir() {
            return fail(
                Exit::Usage,
                format!("{shown} is not a directory; name the `--out` of each shard"),
            );
        } else if args.merge[..index].contains(shard) {
            return fail(Exit::Usage, format!("{shown} is named twice; name each shard once"));
        }
        scheduler::check_requested(shard, &jobs)?;
    }
    let root = batch::directory(args.out.as_deref(), "batch")?;
    let shows_each_run = !(args.scheduler.is_parallel() || args.as_expected || batch::is_sweep(&jobs));
    // Such a batch keeps runs whose times are unreliable, so no other may take them over.
    let mut command = String::from(if args.as_expected { "run --as-expected" } else { "run" });
    if args.find.is_some() {
        // Other first runs would lead the search past runs that it has already made.
        let names = String::from_iter(jobs.iter().map(|it| it.name.as_str()));
        let (hash, repeat) = (
            xxhash_rust::xxh3::xxh3_64(names.as_bytes()),
            args.repeat.unwrap_or(first.scenario.repeat),
        );
        command += &format!(" --repeat {repeat} --find {hash:016x}");
    }
    let mut scheduler = Scheduler::open(
        &args.scheduler,
        args.run_options(shows_each_run),
        &root,
        &command,
        args.resume,
    )?;
    remote.into_iter().for_each(|it| scheduler.use_controller(it));
    let requested = jobs;
    let jobs = args.shard.map_or(&requested[..], |it| it.select(&requested));
    if args.shard.is_some() {
        catalogue = None;
    } else if !args.merge.is_empty() {
        scheduler.request(&requested)?;
        scheduler.merge(&args.merge, jobs)?;
    }
    if args.find.is_none() {
        scheduler.check_all_among(jobs)?;
    }
    let (mut search, mut done, mut rank) = (args.find.clone(), Vec::new(), BTreeMap::new());
    let work = async {
        let mut next = Vec::from_iter((0..).zip(jobs.iter().cloned()));
        loop {
            if let Some(search) = &search {
                next = args.next_jobs(first, search)?;
            }
            let before = done.len();
            for (place, job) in next.drain(..) {
                rank.insert(job.name.clone(), (place, job.seed));
                scheduler.submit(job)?;
            }
            // After the submissions, so that a command which they refuse leaves no record.
            if search.is_none() && done.is_empty() && args.merge.is_empty() {
                scheduler.request(&requested)?;
            }
            scheduler.put_longest_first(batch::is_sweep(jobs));
            while let Some(outcome) = scheduler.next().await {
                on_outcome(args, &mut scheduler, &outcome, shows_each_run)?;
                search
                    .iter_mut()
                    .for_each(|it| it.add(rank[&outcome.job.name].0, outcome.exit));
                done.push(outcome);
            }
            if done.len() == before {
                return Ended::Ok(());
            }
        }
    };
    let worked = work.await;
    let mut summary = scheduler.close().await;
    worked?;
    done.sort_by_key(|it| rank[&it.job.name]);
    summary.shard = args.shard.and_then(batch::Shard::name);
    summary.runs = done.iter().map(RunEntry::of).collect();
    let results = Results {
        scorecard: catalogue.map(|it| it.write(jobs, &done, &root)).transpose()?,
        plotted: (batch::is_sweep(jobs) && !args.as_expected).then(|| args.metric.unwrap_or(Column::PRIMARY)),
        // A value whose runs are incomplete has not passed.
        threshold: search.filter(|_| summary.stopped.is_none()).map(|it| it.conclude()),
        done: &done,
        summary,
    };
    results.publish(args.format)
}

fn on_outcome(args: &Args, scheduler: &mut Scheduler<'_>, outcome: &Outcome, shows_each_run: bool) -> Ended<()> {
    // The history of a run that failed before it was killed is incomplete.
    if outcome.is_reused && outcome.result.is_some() && !outcome.has_failed() {
        verify(outcome, &args.backend)?;
    }
    let is_annotated = args.format == Format::Github && !args.as_expected && args.find.is_none();
    let is_surprising = outcome.surprise().is_some();
    if shows_each_run || (args.as_expected && is_surprising) || is_annotated {
        show(args.format, outcome);
    }
    note(&format!("{} ({})", batch::line(outcome), scheduler.progress()));
    if args.as_expected && !is_surprising && !args.keep_data && args.is_local() {
        // As after a pass. What cannot be removed costs only space.
        let _ = outcome
            .dir
            .canonicalize()
            .and_then(|dir| firedrill::controller::remove_node_data(&dir));
    }
    if args.fail_fast && outcome.exit_of_batch() == Exit::Violation {
        scheduler.stop(
            Exit::Violation,
            "stopped after the first run with a violation, as --fail-fast asks".to_owned(),
        );
    }
    Ok(())
}

/// Checks that an earlier run has an intact history, and followed the plan that its job resolves to now.
fn verify(Outcome { job, dir, .. }: &Outcome, backend: &str) -> Ended<()> {
    let check = || -> Result<(), Box<dyn std::error::Error>> {
        let old = match history::Reader::open(&dir.join(history::FILE_NAME))?.verify()? {
            (header, None) => header.plan,
            (_, Some(torn)) => return Err(format!("its history is incomplete: {torn}").into()),
        };
        let mut new = plan::plan(&scenario::read(&job.path, &job.yaml)?, Some(job.seed), backend)?;
        new.path.clone_from(&old.path);
        plan_changes(&old, &new).map_or(Ok(()), |changes| {
            Err(format!("it holds a run of a different plan:\n{changes}").into())
        })
    };
    let refusal = |why| format!("cannot reuse {}; name a new directory with --out: {why}", dir.display());
    check().map_err(refusal).or_exit(Exit::Usage)
}

/// Returns the directory in which to resume the single run for `dir`. An interrupted attempt keeps its directory, and the
/// next attempt gets a numeric suffix.
fn resume_dir(job: &Job, dir: &Path) -> PathBuf {
    let was_started = |dir: &Path| {
        [history::FILE_NAME, history::OLD_FILE_NAME]
            .iter()
            .any(|name| dir.join(name).exists())
    };
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let retry_dirs = (2..=ATTEMPTS_MAX).map(|number| dir.with_file_name(format!("{name}-{number}")));
    std::iter::once(dir.to_owned())
        .chain(retry_dirs)
        .find(|dir| Outcome::read(job, dir).is_some() || !was_started(dir))
        .unwrap_or_else(|| dir.to_owned())
}

fn show(
    format: Format,
    Outcome {
        job,
        dir,
        ended,
        is_reused,
        ..
    }: &Outcome,
) {
    match format {
        _ if *is_reused => {}
        _ if ended.run_json.is_empty() => {
            for reason in &ended.reasons {
                note(&format!("failed to run {}: {reason}", job.path));
            }
        }
        Format::Human => {
            out(if std::io::stdout().is_terminal() {
                &ended.summary_coloured
            } else {
                &ended.summary
            });
            out(&format!("\n{}\n", dir.join("report.html").display()));
        }
        // Printed as one document after the last run.
        Format::Json => {}
        Format::Github => {
            out(&github::annotation(job, dir, ended));
            if let Err(error) = github::append_to_summary(job, ended) {
                note(&format!("failed to write the job summary: {error}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_reuses_finished_and_retries_interrupted_runs() {
        let resume_dir = |dir: &Path| resume_dir(&Job::default(), dir);
        let batch_dir = tempfile::tempdir().unwrap();
        let dir = batch_dir.path().join("7");
        assert_eq!(resume_dir(&dir), dir, "no earlier attempt");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join(history::FILE_NAME), "").unwrap();
        let ends_with = |exit| std::fs::write(dir.join("run.json"), crate::tests::run_json(exit, Vec::new())).unwrap();
        ends_with(Exit::Interrupted);
        assert_eq!(resume_dir(&dir), batch_dir.path().join("7-2"));
        ends_with(Exit::Budget);
        assert_eq!(resume_dir(&dir), dir);
    }
}
