//! `firedrill explore`: runs a system under random fault schedules, and shrinks those that violate a check.

mod generator;
mod schedule;
mod search;
mod summary;
#[cfg(all(test, feature = "messaging"))]
mod tests;
mod trial;

use std::{fs, path::PathBuf};

use firedrill::{plan, scenario};
use firedrill_core::base::{Exit, did_you_mean};

use self::{
    schedule::Schedule,
    search::{Findings, Limits, Search},
    summary::Summary,
    trial::ScheduledRunner,
};
use crate::{
    batch,
    error::{Ended, OrExit as _, fail},
    output::{Format, github, note, out, out_json},
    runtime, scenarios,
    scheduler::{self, RunOptions, Scheduler},
    settings::{self, Axis},
};

const EXAMPLES: &str = "\
Examples:
  firedrill explore --system nats --for 30m       search a preset
  firedrill explore --system ours.yaml --for 2h --keep-going --jobs auto
  firedrill explore --system nats --for 1h --resume runs/explore-1
  firedrill explore move-shard --runs 200         add faults to a scenario's own steps, in virtual time

Faults are drawn from those that the system and the backend support, within the system's `fault_model`. Checks and
budgets on loss count; other thresholds are ignored. See docs/explore.md.

Exits with 7 if a check was violated, 6 if a budget on loss or progress was exceeded, 5 if the system did not recover or under 90 %
of the schedules had a verdict, and otherwise 0.";

/// Arguments of `explore`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Scenario whose steps are part of every schedule: a file, or a name in scenarios/
    #[arg(required_unless_present = "system")]
    scenario: Option<String>,
    /// The system and its load: a preset, a preset file or a scenario file. A suffix such as `:db` hits only that system
    #[arg(long, value_name = "FILE_OR_PRESET")]
    system: Option<String>,
    /// Backend that runs the nodes [default: sim for the chat service, and otherwise process]
    #[arg(long)]
    backend: Option<String>,
    /// Draw one of these values for each schedule, as from the scenario's `sweep`; can be repeated
    #[arg(long, value_name = "PATH=A,B,C")]
    set: Vec<Axis>,
    #[command(flatten)]
    limits: Limits,
    /// Results go to a new DIR/explore-N
    #[arg(long, value_name = "DIR", default_value = "runs")]
    out: PathBuf,
    /// Continue the search in this explore-N directory instead, with the same options
    #[arg(long, value_name = "DIR", conflicts_with = "out")]
    resume: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    scheduler: scheduler::Options,
}

pub(crate) fn main(args: &Args) -> Ended {
    let (source, hit) = scenario::split_system_to_hit(args.system.as_deref().unwrap_or_default());
    let mut base = match &args.scenario {
        Some(name) => {
            let path = scenarios::find(name).unwrap_or_else(|| name.into());
            let loaded = scenarios::load_variant(&path, scenario::SCALED, args.system.as_deref())?;
            let mut base = Schedule::of_scenario(&loaded);
            if args.system.is_some() {
                base.add_sweep_and_loss_budgets(Schedule::of_system(source)?);
            }
            base
        }
        None => Schedule::of_system(source)?,
    };
    if let Some(hit) = hit {
        let loaded = base.load().or_exit(Exit::Invalid)?.scenario;
        if loaded.system_named(Some(hit)).is_none() {
            let hint = did_you_mean(hit, loaded.systems().into_iter().map(|it| it.0));
            return fail(Exit::Usage, format!("{source} has no system `{hit}`; {hint}"));
        }
        base.hit = Some(hit.to_owned());
    }
    base.add_settings(settings::grid(&args.set)?)?;
    let mut simulators = firedrill_backend::ALL.iter().filter(|it| it.is_virtual());
    let simulator = simulators.find(|it| base.plan(it.name).is_ok());
    let default = simulator.map_or(firedrill_backend::DEFAULT, |it| it.name);
    let backend = args.backend.as_deref().unwrap_or(default);
    base.is_local = args.scheduler.is_local(backend);
    plan::plan(&base.load().or_exit(Exit::Invalid)?, None, backend).or_else(|error| fail(error.exit(), &error))?;
    let is_exact =
        base.plan(backend).or_exit(Exit::Capability)?.simulated && firedrill_core::base::virtual_time::IS_REPEATABLE;
    let dir = match &args.resume {
        Some(dir) if batch::is_non_empty(dir) => dir.clone(),
        Some(dir) => {
            return fail(
                Exit::Usage,
                format!("{} holds no search; leave out --resume", dir.display()),
            );
        }
        None => batch::create_numbered_dir(&args.out, "explore").or_exit(Exit::Internal)?,
    };
    runtime::try_block_on(async {
        let (seed, faults) = (args.limits.seed, args.limits.faults);
        let command = format!("explore {} --seed {seed} --faults {faults}", base.identity());
        let scheduler = Scheduler::open(
            &args.scheduler,
            RunOptions::silent(backend),
            &dir,
            &command,
            args.resume.is_some(),
        )?;
        let runner = ScheduledRunner::new(scheduler, backend);
        note(&format!("results are in {}", dir.display()));
        let mut search = Search {
            limits: &args.limits,
            backend,
            is_exact,
            runner,
            findings: Findings::default(),
            ahead: Default::default(),
        };
        let stopped = search.explore(&base).await.err();
        let batch = search.runner.scheduler.close().await;
        let stopped = batch.early_exit().or(stopped);
        // A refused resumption leaves the earlier results as they are.
        if let Some(exit) = stopped.filter(|exit| *exit == Exit::Usage) {
            return Err(exit);
        }
        let (mut summary, mut remarks) = (
            Summary::new(&base, &search.findings, &dir, stopped),
            batch.discarded_line(),
        );
        // A run may have started early, or before a resumption that draws other schedules.
        if let Some((exit, run)) = search.runner.scheduler.failure_worse_than(summary.exit) {
            summary = Summary::new(&base, &search.findings, &dir, Some(exit));
            remarks += &format!(
                "\nThe exit code comes from another run of this search: {}\n",
                run.display()
            );
        }
        let text = summary.text(backend) + &remarks;
        let document = batch.write(summary.exit, serde_json::json!(summary))?;
        match (args.format, summary.violations.first()) {
            (Format::Json, _) => out_json(&document),
            (Format::Github, Some(found)) => out(&github("error", &found.file.display().to_string(), 0, 0, &text)),
            _ => out(&format!("\n{text}")),
        }
        let junit = summary
            .junit(&search.findings, &text)
            .to_string()
            .or_exit(Exit::Internal)?;
        let file = dir.join(batch::JUNIT);
        fs::write(&file, junit).or_fail_to(format!("write {}", file.display()), Exit::Internal)?;
        Ok(summary.exit)
    })
}
