//! `firedrill run`: runs scenarios, shows progress and exits with the verdict.
//!
//! It calls an in-process controller through the same gRPC API that remote clients use.

use std::{
    io::IsTerminal as _,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use firedrill::{
    controller::{Controller, create_run_dir},
    plan,
    scenario::{self, LoadedScenario},
};
use firedrill_backend::{
    journal::{self, JournalAction, StateDir},
    procfs,
};
use firedrill_core::{base::Exit, history};
use firedrill_proto::firedrill::v1::{AbortRunRequest, RunEnded, StartRunRequest, WatchRunRequest, run_event::Event};
use tonic_types::StatusExt as _;

use crate::{
    batch::{self, Job},
    catalogue::{self, Catalogue},
    error::fail,
    github, grpc, kubernetes, metrics,
    output::{Format, note, out, out_json, plan_changes},
    runtime::{self, Signals},
    scenarios,
    watch::{ProgressDisplay, violation_line},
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

/// Arguments of `run`.
#[derive(Debug, clap::Args)]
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
    cluster: kubernetes::Options,
}

impl Args {
    /// Returns the arguments for a single run of one scenario.
    pub(crate) fn single(scenario: String, seed: u64, backend: String, out: Option<PathBuf>, format: Format) -> Self {
        Self {
            scenarios: vec![scenario],
            backend,
            profile: scenario::SCALED.to_owned(),
            system: None,
            seed: Some(seed),
            repeat: Some(1),
            out,
            keep_data: false,
            fail_fast: false,
            resume: false,
            controller: None,
            credentials: grpc::Credentials::default(),
            cluster: kubernetes::Options::default(),
            metrics_listen: None,
            format,
        }
    }

    /// Returns whether the controller is the one in the user's Kubernetes cluster.
    fn is_in_cluster(&self) -> bool {
        kubernetes::runs_pods(&self.backend) && self.controller.is_none()
    }

    /// Sets the profile and the system, if they are given.
    pub(crate) fn in_variant(self, profile: Option<String>, system: Option<String>) -> Self {
        Self {
            system,
            profile: profile.unwrap_or(self.profile),
            ..self
        }
    }
}

/// The runs to execute, and their parent directory if there are several.
struct Batch {
    jobs: Vec<Job>,
    batch_dir: Option<PathBuf>,
    catalogue: Option<Catalogue>,
}

pub(crate) fn main(args: &Args) -> Exit {
    match jobs(args) {
        Ok(batch) => runtime::block_on(run_all(args, batch)),
        Err(exit) => exit,
    }
}

/// Builds the batch. All validation happens here, before the first run starts.
fn jobs(args: &Args) -> Result<Batch, Exit> {
    if args.is_in_cluster() && (args.keep_data || args.metrics_listen.is_some()) {
        note("--keep-data and --metrics-listen do not work with `--backend kubernetes`, whose runs are in the cluster");
        return Err(Exit::Usage);
    }
    if let Some(system) = args.system.as_ref().filter(|it| scenario::load(Path::new(it)).is_ok()) {
        note(&format!(
            "note: {system} is a scenario, so its steps and its own budgets are not used; a preset file can set budgets"
        ));
    }
    let (mut jobs, mut sources) = (Vec::new(), Vec::new());
    // A remote controller checks its own capabilities.
    let is_local = args.controller.is_none() && !args.is_in_cluster();
    let catalogue = match (args.scenarios.iter().any(|it| it == scenarios::CATALOGUE), &args.system) {
        (false, _) => None,
        (true, Some(system)) if args.scenarios.len() == 1 && args.controller.is_none() => {
            Some(Catalogue::select(system, &args.backend, is_local)?)
        }
        (true, _) => {
            let usage =
                "`outages` needs --system, such as `--system chat`, and takes neither other scenarios nor --controller";
            return fail(Exit::Usage, usage);
        }
    };
    let load = |name: &String| {
        let path = scenarios::find(name).unwrap_or_else(|| name.into());
        scenarios::load_variant(&path, &args.profile, args.system.as_deref())
    };
    let all: Vec<LoadedScenario> = match &catalogue {
        Some(catalogue) => catalogue.runnable.iter().map(|it| it.1.clone()).collect(),
        None => args.scenarios.iter().map(load).collect::<Result<_, _>>()?,
    };
    for loaded in all {
        let first = plan::plan(&loaded, args.seed, &args.backend).map_err(|error| {
            note(&format!("{}: {error}", loaded.path));
            error.exit()
        })?;
        if let Some(missing) = is_local.then(|| plan::missing(&first)).flatten() {
            note(&format!("{}: {missing}", loaded.path));
            return Err(Exit::Capability);
        }
        for offset in 0..u64::from(args.repeat.unwrap_or(first.repeat)) {
            jobs.push(job(&loaded, &first.scenario, first.seed.wrapping_add(offset)));
            sources.push(loaded.clone());
        }
    }
    if let Some(duplicate) = batch::find_duplicate(&jobs) {
        note(&format!(
            "{} with seed {} is requested twice; name it once, or use --repeat for more seeds",
            duplicate.scenario, duplicate.seed
        ));
        return Err(Exit::Usage);
    }
    let batch_dir = batch::assign_dirs(&mut jobs, args.out.as_deref(), catalogue.is_some()).map_err(|error| {
        note(&error);
        Exit::Internal
    })?;
    if let Some(batch_dir) = &batch_dir
        && is_non_empty(batch_dir)
        && (!args.resume || batch::has_foreign_summary(batch_dir))
    {
        note(&format!(
            "{} is not empty: name a new directory with --out; only a batch started there can be continued, with --resume",
            batch_dir.display()
        ));
        return Err(Exit::Usage);
    }
    if args.resume {
        for (job, loaded) in jobs.iter_mut().zip(&sources) {
            job.dir = job.dir.as_deref().map(resume_dir);
            if let Some(dir) = &job.dir
                && ended(dir).is_some()
                && let Err(why) = same_plan(dir, loaded, job.seed, &args.backend)
            {
                note(&format!(
                    "cannot resume {}; name a new directory with --out: {why}",
                    dir.display()
                ));
                return Err(Exit::Usage);
            }
        }
    }
    if let Some(occupied) = jobs
        .iter()
        .filter_map(|job| job.dir.as_deref())
        .find(|dir| is_non_empty(dir) && !(args.resume && ended(dir).is_some()))
    {
        note(&format!(
            "{} is not empty: name a new directory with --out; an earlier run is never overwritten",
            occupied.display()
        ));
        return Err(Exit::Usage);
    }
    Ok(Batch {
        jobs,
        batch_dir,
        catalogue,
    })
}

/// Why a finished run cannot be reused.
#[derive(Debug, thiserror::Error)]
enum ResumeError {
    #[error(transparent)]
    History(#[from] history::HistoryError),
    #[error("its history is incomplete: {0}")]
    Truncated(String),
    #[error(transparent)]
    NewPlan(#[from] plan::PlanError),
    #[error("it holds a run of a different plan:\n{changes}")]
    DifferentPlan { changes: String },
}

/// Checks that the run in `dir` has an intact history, and followed the plan that `loaded` resolves to now. The error
/// lists the differences.
fn same_plan(dir: &Path, loaded: &LoadedScenario, seed: u64, backend: &str) -> Result<(), ResumeError> {
    let old = match history::Reader::open(&dir.join(history::FILE_NAME))?.verify()? {
        (header, None) => header.plan,
        (_, Some(torn)) => return Err(ResumeError::Truncated(torn)),
    };
    let mut new = plan::plan(loaded, Some(seed), backend)?;
    new.path.clone_from(&old.path);
    plan_changes(&old, &new).map_or(Ok(()), |changes| Err(ResumeError::DifferentPlan { changes }))
}

fn is_non_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns the exit code and run.json of the run in `dir`, if it ran to completion and was analyzed.
fn ended(dir: &Path) -> Option<(Exit, String)> {
    let run_json = std::fs::read_to_string(dir.join("run.json")).ok()?;
    let result: firedrill_analysis::verdict::RunResult = serde_json::from_str(&run_json).ok()?;
    Some((result.completed()?, run_json))
}

/// Returns the directory in which to resume the run for `dir`. An interrupted attempt keeps its directory, and the next
/// attempt gets a numeric suffix.
fn resume_dir(dir: &Path) -> PathBuf {
    let was_started = |dir: &Path| {
        [history::FILE_NAME, history::OLD_FILE_NAME]
            .iter()
            .any(|name| dir.join(name).exists())
    };
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let retry_dirs = (2..=ATTEMPTS_MAX).map(|number| dir.with_file_name(format!("{name}-{number}")));
    std::iter::once(dir.to_owned())
        .chain(retry_dirs)
        .find(|dir| ended(dir).is_some() || !was_started(dir))
        .unwrap_or_else(|| dir.to_owned())
}

fn job(loaded: &LoadedScenario, scenario: &str, seed: u64) -> Job {
    Job {
        yaml: loaded.standalone_text(),
        path: loaded.path.clone(),
        scenario: scenario.to_owned(),
        seed,
        dir: None,
    }
}

async fn run_all(
    args: &Args,
    Batch {
        jobs,
        batch_dir,
        catalogue,
    }: Batch,
) -> Exit {
    // One listener for the whole batch, so that a signal between two runs also stops it.
    let mut signals = match Signals::listen() {
        Ok(signals) => signals,
        Err(error) => {
            note(&format!("failed to listen for Ctrl-C and SIGTERM: {error}"));
            return Exit::Internal;
        }
    };
    let endpoint = match metrics::listen(args.metrics_listen) {
        Ok(endpoint) => endpoint,
        Err(exit) => return exit,
    };
    let (mut connection, embedded) = match connect_controller(args).await {
        Ok(connection) => connection,
        Err(error) => {
            note(&error);
            return error.exit();
        }
    };
    let several = batch_dir.is_some();
    let mut done = Vec::new();
    let mut stopped = None;
    for (number, job) in (1..).zip(jobs.iter().cloned()) {
        if args.fail_fast && done.iter().any(|it: &batch::Outcome| it.exit == Exit::Violation) {
            let why = "stopped after the first run with a violation, as --fail-fast asks";
            note(&format!("\n{why}"));
            stopped = Some((Exit::Violation, why.to_owned()));
            break;
        }
        if signals.any_received() {
            stopped = Some((Exit::Interrupted, "interrupted between two runs".to_owned()));
            break;
        }
        if args.resume
            && let Some(dir) = job.dir.clone()
            && let Some((exit, run_json)) = ended(&dir)
        {
            note(&format!("\n{} seed {} already finished", job.scenario, job.seed));
            done.push(batch::Outcome::new(job, dir, exit, &run_json));
            continue;
        }
        if several && args.format == Format::Human {
            note(&format!(
                "\n{} seed {} ({number} of {})",
                job.scenario,
                job.seed,
                jobs.len()
            ));
        }
        let (dir, ended) = match run_job(args, &mut connection, &job, &mut signals, args.format != Format::Human).await
        {
            Ok(ended) => ended,
            Err(status) => {
                let error = JobError::rejected(&job, status);
                note(&error);
                stopped = Some((error.exit(), error.to_string()));
                break;
            }
        };
        let exit = exit_of(&ended);
        show(args.format, &job, &dir, &ended);
        done.push(batch::Outcome::new(job, dir, exit, &ended.run_json));
        // A signal during the analysis no longer changes the verdict, but it stops the batch.
        if signals.any_received() {
            stopped = Some((Exit::Interrupted, "interrupted".to_owned()));
            break;
        }
    }
    if let Some(embedded) = embedded {
        embedded.shut_down().await;
    }
    let (exit, why) = stopped.unzip();
    let card = catalogue
        .zip(batch_dir.as_deref())
        .map(|(it, dir)| it.write(&jobs, &done, dir));
    let gaps = card
        .as_ref()
        .and_then(|it| it.as_ref().map_or_else(|exit| Some(*exit), catalogue::exit_for_gaps));
    let exit = match Exit::worst(done.iter().map(|outcome| outcome.exit).chain(exit)) {
        Exit::Pass => gaps.unwrap_or(Exit::Pass),
        exit => exit,
    };
    let mut summary = batch::summary(&done, exit, why.as_deref());
    let written = batch_dir
        .as_deref()
        .map_or(Ok(()), |batch_dir| batch::write(&summary, batch_dir));
    match (card, &batch_dir) {
        (Some(Ok(card)), _) if args.format == Format::Json => summary["scorecard"] = serde_json::json!(card),
        (Some(Ok(card)), Some(dir)) => out(&format!(
            "\n{}\n{}\n",
            firedrill_report::scorecard_table(&card),
            dir.join(catalogue::HTML_FILE).display()
        )),
        (_, Some(_)) => note(&batch::table(&done, exit)),
        (_, None) => {}
    }
    if args.format == Format::Json {
        out_json(&batch::document(&done, summary, several));
    }
    if let Some(endpoint) = endpoint {
        metrics::wait_for_last_scrape(&endpoint, &mut signals).await;
    }
    match written {
        Ok(()) => exit,
        Err(error) => {
            note(&error);
            Exit::worst([exit, Exit::Internal])
        }
    }
}

/// Returns the exit code for a run that the controller rejected. A remote controller can reject a scenario that passed
/// local validation.
fn exit_for_rejection(status: &tonic::Status) -> Exit {
    match status.get_error_details().error_info().map(|info| info.reason.as_str()) {
        Some(grpc::CAPABILITY_MISSING) => Exit::Capability,
        Some(grpc::INVALID_SCENARIO) => Exit::Invalid,
        _ if matches!(
            status.code(),
            tonic::Code::Unauthenticated | tonic::Code::PermissionDenied | tonic::Code::InvalidArgument
        ) =>
        {
            Exit::Usage
        }
        _ => Exit::Internal,
    }
}

/// Why a job could not be run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    #[error(transparent)]
    Connect(#[from] grpc::ConnectError),
    #[error("{0}")]
    Cluster(#[source] firedrill_backend::BoxError),
    #[error("failed to start the controller: {0}")]
    Embed(#[source] firedrill_backend::BoxError),
    #[error("failed to run {path} seed {seed}: {}", .source.message())]
    Rejected {
        path: String,
        seed: u64,
        source: tonic::Status,
    },
}

impl JobError {
    fn rejected(job: &Job, mut source: tonic::Status) -> Self {
        // Only a failure of the transport has a cause. The controller's own answers have none.
        if std::error::Error::source(&source).is_some() {
            let hint = "if the controller serves TLS, use https:// and any client certificate that it requires";
            source = tonic::Status::new(source.code(), format!("{}; {hint}", source.message()));
        }
        Self::Rejected {
            path: job.path.clone(),
            seed: job.seed,
            source,
        }
    }

    fn exit(&self) -> Exit {
        match self {
            Self::Connect(_) => Exit::Usage,
            Self::Cluster(_) => Exit::Capability,
            Self::Embed(_) => Exit::Internal,
            Self::Rejected { source, .. } => exit_for_rejection(source),
        }
    }
}

/// A client of a controller.
struct Connection {
    client: grpc::Client,
    /// The default namespace, if the controller is in a Kubernetes cluster. Its runs are then downloaded.
    namespace: Option<String>,
}

/// Connects to the controller that `args` names. Without one, starts an embedded controller and returns it too.
async fn connect_controller(args: &Args) -> Result<(Connection, Option<Controller>), JobError> {
    let (client, namespace, embedded) = if let Some(url) = &args.controller {
        (grpc::connect(url, &args.credentials).await?, None, None)
    } else if args.is_in_cluster() {
        let (client, namespace) = Box::pin(args.cluster.connect()).await.map_err(JobError::Cluster)?;
        (client, Some(namespace), None)
    } else {
        let controller = Controller::new();
        let client = grpc::embed(controller.clone()).await;
        (
            client.map_err(|error| JobError::Embed(error.into()))?,
            None,
            Some(controller),
        )
    };
    Ok((Connection { client, namespace }, embedded))
}

/// Runs `job` on an embedded controller without progress output. Returns the exit code and the final event.
///
/// # Errors
/// Fails if the run cannot be started or its event stream ends early.
pub(crate) async fn run_silently(
    job: &Job,
    backend: &str,
    signals: &mut Signals,
) -> Result<(Exit, RunEnded), JobError> {
    let args = Args::single(job.path.clone(), job.seed, backend.to_owned(), None, Format::Json);
    let (mut connection, embedded) = connect_controller(&args).await?;
    let ended = run_job(&args, &mut connection, job, signals, false).await;
    if let Some(embedded) = embedded {
        embedded.shut_down().await;
    }
    let (_, ended) = ended.map_err(|status| JobError::rejected(job, status))?;
    Ok((exit_of(&ended), ended))
}

fn exit_of(ended: &RunEnded) -> Exit {
    let code = u8::try_from(ended.exit_code).ok();
    code.and_then(Exit::from_code).unwrap_or(Exit::Internal)
}

/// Starts a run and watches it until it ends. The first signal heals and aborts it; the second exits without healing.
/// With `notes_violations`, they go to standard error even though the format shows no progress.
async fn run_job(
    args: &Args,
    Connection { client, namespace }: &mut Connection,
    job: &Job,
    signals: &mut Signals,
    notes_violations: bool,
) -> Result<(PathBuf, RunEnded), tonic::Status> {
    let request = StartRunRequest {
        scenario_yaml: job.yaml.clone(),
        scenario_path: job.path.clone(),
        seed: Some(job.seed),
        backend: args.backend.clone(),
        keep_data: args.keep_data,
        fail_fast: args.fail_fast,
        namespace: namespace.clone(),
        out_dir: job
            .dir
            .as_deref()
            .filter(|_| namespace.is_none())
            .map(|dir| dir.display().to_string())
            .unwrap_or_default(),
    };
    let mut request = tonic::Request::new(request);
    if let Some(parent) = std::env::var("TRACEPARENT").ok().and_then(|it| it.parse().ok()) {
        request.metadata_mut().insert("traceparent", parent);
    }
    let started = client.start_run(request).await?.into_inner();
    let run = started.run;
    let dir = PathBuf::from(started.dir);
    let mut events = client
        .watch_run(WatchRunRequest {
            run: run.clone(),
            after_sequence: 0,
        })
        .await?
        .into_inner();
    let mut watch = match args.format {
        Format::Human => ProgressDisplay::new(std::io::stderr().is_terminal()),
        Format::Json | Format::Github => ProgressDisplay::silent(),
    };
    let ended = loop {
        let count = tokio::select! {
            biased;
            count = signals.next() => count,
            event = events.message() => {
                let Some(event) = event? else {
                    return Err(tonic::Status::internal("the event stream closed before the run ended"));
                };
                watch.on_event(&event);
                match event.event {
                    Some(Event::Ended(ended)) => break ended,
                    Some(Event::Violation(violation)) if notes_violations => note(&violation_line(&violation)),
                    _ => {}
                }
                continue;
            }
        };
        if count > 1 {
            watch.close();
            note(&match &args.controller {
                Some(url) => format!("exiting without waiting; the controller at {url} will heal and end run {run}"),
                None if namespace.is_some() => {
                    format!("exiting without waiting; the cluster's controller will heal and end run {run}")
                }
                None => describe_unhealed(&dir),
            });
            // Not 130, which means that everything was healed.
            std::process::exit(i32::from(Exit::HealFailed.code()));
        }
        note("healing and stopping; interrupt again to exit immediately without healing");
        client.abort_run(AbortRunRequest { run: run.clone() }).await?;
    };
    if namespace.is_none() {
        return Ok((dir, ended));
    }
    let fetch = async {
        let local = create_run_dir(job.dir.clone(), &job.scenario, job.seed)?;
        grpc::download(client, &run, &local).await.map(|()| local)
    };
    match fetch.await {
        Ok(local) => Ok((local, ended)),
        Err(error) => Err(tonic::Status::internal(format!(
            "the run ended with exit code {}, but its files could not be fetched from {} in the controller's pod: {error}",
            ended.exit_code,
            dir.display()
        ))),
    }
}

/// Describes what the run in `dir` leaves behind if it exits without healing, and the remedy.
fn describe_unhealed(dir: &Path) -> String {
    let pointers = StateDir::of_user()
        .and_then(|state| state.pointers())
        .unwrap_or_default();
    let mut text = "ended without healing".to_owned();
    for pointer in pointers.iter().filter(|pointer| pointer.journal.starts_with(dir)) {
        let processes: Vec<String> = procfs::marked(&pointer.run)
            .iter()
            .map(|process| process.pid.to_string())
            .collect();
        text.push_str(&format!(
            "\n  run {}: the kernel kills its processes when this process exits ({})",
            pointer.run,
            processes.join(", ")
        ));
        for act in journal::read(&pointer.journal)
            .map(|read| read.outstanding)
            .unwrap_or_default()
        {
            let line = match act {
                JournalAction::Fault { id, targets, .. } => {
                    format!("fault {id} on {} was not healed", targets.join(", "))
                }
                JournalAction::Mount { at, .. } => format!("{} stays mounted but is no longer usable", at.display()),
                JournalAction::Containers { system } => {
                    format!("the containers of system {system} are removed after this process exits")
                }
                JournalAction::Compose { file, .. } => format!(
                    "the resources defined in {} are removed after this process exits",
                    file.display()
                ),
                JournalAction::Disturb { container, .. } => {
                    format!("container {container} is restored after this process exits")
                }
                _ => continue,
            };
            text.push_str(&format!("\n  {line}"));
        }
    }
    text + &format!(
        "\n  {} was not analyzed; run `firedrill check` on it for partial results\nrun `firedrill heal` to \
         clean up what is left",
        dir.display()
    )
}

fn show(format: Format, job: &Job, dir: &Path, ended: &RunEnded) {
    match format {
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
        let batch_dir = tempfile::tempdir().unwrap();
        let dir = batch_dir.path().join("7");
        assert_eq!(resume_dir(&dir), dir, "no earlier attempt");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join(history::FILE_NAME), "").unwrap();
        let ends_with = |exit| std::fs::write(dir.join("run.json"), crate::tests::run_json(exit, Vec::new())).unwrap();
        ends_with(Exit::Interrupted);
        assert_eq!(resume_dir(&dir), batch_dir.path().join("7-2"));
        assert_eq!(ended(&dir), None);
        ends_with(Exit::Budget);
        assert_eq!(resume_dir(&dir), dir);
        assert_eq!(ended(&dir).map(|(exit, _)| exit), Some(Exit::Budget));
    }

    #[test]
    fn controller_rejections_map_to_exit_codes() {
        let status = |reason: &str| {
            let none = <[(String, String); 0]>::default();
            let details = tonic_types::ErrorDetails::with_error_info(reason, "firedrill.v1", none);
            tonic::Status::with_error_details(tonic::Code::FailedPrecondition, "", details)
        };
        assert_eq!(exit_for_rejection(&status(grpc::CAPABILITY_MISSING)), Exit::Capability);
        assert_eq!(exit_for_rejection(&status(grpc::INVALID_SCENARIO)), Exit::Invalid);
        assert_eq!(exit_for_rejection(&status("BUSY")), Exit::Internal);
        assert_eq!(
            exit_for_rejection(&tonic::Status::internal("unexpected error")),
            Exit::Internal
        );
    }
}
