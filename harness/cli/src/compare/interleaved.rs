//! `firedrill compare --run`: runs both sides in turns, until the sequential test decides or the time is over.

use std::path::Path;

use firedrill::scenario::{self, LoadedScenario};
use firedrill_analysis::{
    runs::{Comparison, LOOKS, Readings, compare_at_look},
    verdict::analyze,
};
use firedrill_core::base::{Exit, HumanDuration};
use serde_json::json;

use super::{Args, add_run, conclude};
use crate::{
    batch,
    error::{Ended, fail},
    output::note,
    runtime, scenarios,
    scheduler::{Job, RunOptions, Scheduler, describe_settings},
    settings,
};

const TIME_DEFAULT: HumanDuration = HumanDuration::from_secs(3600);
/// The directories of the two sides.
const SIDES: [&str; 2] = ["a", "b"];

pub(super) fn main(args: &Args) -> Ended {
    let backend = args.backend.as_deref().unwrap_or(firedrill_backend::DEFAULT);
    let mut sides = Vec::new();
    for name in std::iter::once(&args.a).chain(&args.b) {
        let path = scenarios::find(&name.to_string_lossy()).unwrap_or_else(|| name.clone());
        sides.extend(settings::combinations(
            &scenarios::load_variant(&path, scenario::SCALED, None)?,
            &args.set,
        )?);
    }
    let sides = <[LoadedScenario; 2]>::try_from(sides).or_else(|all| {
        fail(
            Exit::Usage,
            format!(
                "a comparison has 2 sides, not {}; name two scenarios, or one with --set PATH=A,B",
                all.len()
            ),
        )
    })?;
    sides
        .iter()
        .try_for_each(|it| scenarios::check_runnable(it, backend, args.scheduler.is_local(backend)).map(drop))?;
    let root = batch::directory(args.out.as_deref(), "compare")?;
    // With other metrics or seeds, a resumption could decide without some of the finished runs.
    let metrics = Vec::from_iter(args.wanted().iter().map(|it| it.name())).join(",");
    let command = format!(
        "compare --metric {metrics} --seed {}",
        sides[0].scenario.seed.unwrap_or(1)
    );
    runtime::try_block_on(async {
        let mut scheduler = Scheduler::open(
            &args.scheduler,
            RunOptions::silent(backend),
            &root,
            &command,
            args.resume,
        )?;
        let mut readings = [Readings::default(), Readings::default()];
        let compared = run(args, &sides, &mut scheduler, &mut readings).await;
        let summary = scheduler.close().await;
        let names = sides.each_ref().map(|it| {
            format!("{} {}", it.path, describe_settings(&it.scenario.settings))
                .trim_end()
                .to_owned()
        });
        let comparison = compared?;
        let exit = match &comparison {
            Some(comparison) => conclude(args, &names, &readings[0], &readings[1], comparison),
            None if readings[1].violated > 0 => {
                note("a run of B violated a check");
                Exit::Violation
            }
            None => {
                note(&format!(
                    "inconclusive: each side needs {} runs; raise --for and add --resume",
                    LOOKS[0]
                ));
                Exit::Inconclusive
            }
        };
        summary.discarded_line().lines().for_each(note);
        let exit = Exit::worst(summary.early_exit().into_iter().chain([exit]));
        summary.write(exit, json!({ "comparison": comparison.map(|it| it.document()) }))?;
        Ok(exit)
    })
}

/// Returns the comparison at the last look for which all runs have ended.
async fn run(
    args: &Args,
    sides: &[LoadedScenario; 2],
    scheduler: &mut Scheduler<'_>,
    readings: &mut [Readings; 2],
) -> Ended<Option<Comparison>> {
    let (first, limit_ms) = (&sides[0].scenario, args.time.unwrap_or(TIME_DEFAULT).as_millis());
    let (mut last, mut ended) = (None, 0);
    for runs in LOOKS {
        for pair in ended / 2..runs {
            let seed = first.seed.unwrap_or(1).wrapping_add(pair as u64);
            // In the order A B B A, a steady drift of the host favours neither side.
            for side in [pair % 2, 1 - pair % 2] {
                scheduler.submit(Job {
                    name: format!("{}/{seed}", SIDES[side]),
                    ..Job::new(&sides[side], seed)
                })?;
            }
        }
        loop {
            if scheduler.elapsed_ms() >= limit_ms || readings[1].violated > 0 {
                scheduler.withdraw_except(&[]);
            }
            let Some(outcome) = scheduler.next().await else { break };
            note(&format!("{} ({})", batch::line(&outcome), scheduler.progress()));
            let side = &mut readings[usize::from(Path::new(&outcome.job.name).starts_with(SIDES[1]))];
            // A run that `--timeout` ended has no result, even if its history is complete.
            match outcome.result.as_ref().and_then(|_| analyze(&outcome.dir).ok()) {
                Some(analysis) => add_run(side, analysis, first.name.to_string()),
                None => {
                    side.violated += usize::from(outcome.exit == Exit::Violation);
                    side.add_run(None);
                }
            }
            ended += 1;
        }
        if ended < 2 * runs {
            if last.is_some() {
                note(&format!(
                    "the next test needs {runs} runs on each side, so the table has only the runs of the last test"
                ));
            }
            break;
        }
        let comparison = last.insert(compare_at_look(&readings[0], &readings[1], &args.wanted()));
        if comparison.is_decided() || comparison.metrics.is_empty() {
            break;
        }
        let remark = match readings.iter().any(|it| it.inconclusive > 0) {
            true => "; a run had no verdict, so B can be shown to be worse, but cannot pass",
            false => "",
        };
        note(&format!("undecided after {runs} runs on each side{remark}"));
    }
    Ok(last)
}
