//! Decides which schedule runs next: a control, a random one, a variation of the slowest, or a simplification.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Exit, HumanDuration},
    history::Class,
};

use super::{
    generator::Generator,
    schedule::Schedule,
    trial::{Failure, Runner, Trial},
};
use crate::{
    error::{Ended, OrExit as _, fail},
    output::note,
};

const RUNS_DEFAULT: u32 = 20;
/// Every so many schedules, one is a variation of the slowest.
const VARY_EVERY: usize = 5;
/// How many schedules are drawn before their turn. No later one can have started.
const DRAWN_AHEAD: usize = 128;
/// Attempts at a control that reaches a verdict.
const CONTROL_ATTEMPTS: usize = 3;

/// How much to search.
#[derive(Debug, clap::Args)]
pub(super) struct Limits {
    /// Start no new schedule after this time, such as 30m
    #[arg(long = "for", value_name = "DURATION")]
    pub(super) time: Option<HumanDuration>,
    /// Number of schedules to try [default: 20, or unlimited with --for]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) runs: Option<u32>,
    /// Random faults per schedule
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=50))]
    pub(super) faults: u32,
    /// Seed of the first schedule; the others follow consecutively
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Time for shrinking each violation
    #[arg(long, value_name = "DURATION", default_value = "6m")]
    pub(super) shrink_for: HumanDuration,
    /// Runs of a shrunk schedule, and the most attempts at each simplification [default: 3, or 1 in virtual time]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(super) trials: Option<u32>,
    /// Continue after a violation, and shrink only those that need other kinds of fault or violate another check
    #[arg(long)]
    pub(super) keep_going: bool,
}

impl Limits {
    /// Estimates the time left after this many `schedules`, from their average or from `--for`.
    fn time_left(&self, schedules: usize, elapsed_ms: u64) -> Option<Duration> {
        let runs = self.runs.or(self.time.is_none().then_some(RUNS_DEFAULT));
        let each_ms = elapsed_ms.checked_div(schedules as u64);
        let by_count = runs
            .zip(each_ms)
            .map(|(runs, ms)| u64::from(runs).saturating_sub(schedules as u64) * ms);
        let by_time = self.time.map(|it| it.as_millis().saturating_sub(elapsed_ms));
        by_count
            .into_iter()
            .chain(by_time)
            .min()
            .filter(|ms| *ms > 0)
            .map(Duration::from_millis)
    }

    /// Returns whether the schedule with this `number`, counted from 1, may still start.
    fn allow(&self, number: usize, elapsed_ms: u64) -> bool {
        let runs = self
            .runs
            .unwrap_or(if self.time.is_some() { u32::MAX } else { RUNS_DEFAULT });
        number <= runs as usize && self.time.is_none_or(|time| elapsed_ms < time.as_millis())
    }
}

/// A violation and its smallest known reproduction.
pub(super) struct Violation {
    pub(super) failure: Failure,
    pub(super) steps_found: usize,
    pub(super) schedule: Schedule,
    /// A run of `schedule` that shows it.
    pub(super) trial: Trial,
    /// False until shrinking has tried every simplification.
    pub(super) is_minimal: bool,
    /// New runs of `schedule`, which took no part in choosing it.
    pub(super) repeats: Vec<Trial>,
    pub(super) control: Option<Trial>,
}

/// What a search has found. It is valid after every trial.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) schedules: Vec<(Schedule, Trial)>,
    pub(super) violations: Vec<Violation>,
    /// The kinds of fault that could be drawn.
    pub(super) kinds: Vec<&'static str>,
    pub(super) elapsed_ms: u64,
}

impl Findings {
    /// Returns the schedules that have a verdict and a recovery time, the slowest last.
    pub(super) fn by_recovery(&self) -> Vec<(f64, &Schedule, &Trial)> {
        let decided = self.schedules.iter().rev().filter(|it| it.1.no_verdict.is_none());
        let mut all =
            Vec::from_iter(decided.filter_map(|(schedule, trial)| Some((trial.recovery_ms?, schedule, trial))));
        all.sort_by(|a, b| a.0.total_cmp(&b.0));
        all
    }
}

pub(super) struct Search<'a, R> {
    pub(super) limits: &'a Limits,
    pub(super) backend: &'a str,
    /// Whether runs repeat exactly.
    pub(super) is_exact: bool,
    pub(super) runner: R,
    pub(super) findings: Findings,
    /// The schedules that are drawn before their turn, by their numbers.
    pub(super) ahead: BTreeMap<usize, Schedule>,
}

impl<R: Runner> Search<'_, R> {
    pub(super) async fn explore(&mut self, base: &Schedule) -> Ended<()> {
        let (limits, empty) = (self.limits, base.with_steps(Vec::new()));
        let control = self.control(&empty).await?;
        if let Some(why) = &control.no_verdict {
            return fail(
                Exit::Inconclusive,
                format!("the system reaches no verdict even without faults: {why}"),
            );
        } else if let Some(failure) = control.failures.first() {
            return self.investigate(failure.clone(), empty, control).await;
        }
        let mut generator = Generator::new(base, self.backend, &control.with_leader).or_exit(Exit::Capability)?;
        if control.has_deliveries {
            generator.demand_progress_of(Class::Deliver);
        }
        self.leave_out_idle_links(&mut generator).await?;
        self.findings.kinds = Vec::from_iter(generator.kinds());
        note(&format!("drawing from {}", self.findings.kinds.join(", ")));
        let (seed_of, faults) = (
            |number: usize| limits.seed.wrapping_add(number as u64 - 1),
            limits.faults as usize,
        );
        let mut spare_generator = generator.clone();
        let mut random = (1..)
            .filter(|it: &usize| *it == VARY_EVERY || !it.is_multiple_of(VARY_EVERY))
            .map(|it| (it, generator.draw(seed_of(it), faults)));
        loop {
            let room = DRAWN_AHEAD.saturating_sub(self.ahead.len());
            self.ahead.extend(random.by_ref().take(room));
            let Some((number, schedule)) = self.ahead.pop_first() else {
                break;
            };
            // A variation depends on results. It is drawn one period before its turn, so that it can start early too.
            if number.is_multiple_of(VARY_EVERY) {
                let later = number + VARY_EVERY;
                let variation = match self.findings.by_recovery().last() {
                    Some((_, slowest, _)) => spare_generator.vary(slowest, seed_of(later)),
                    None => spare_generator.draw(seed_of(later), faults),
                };
                self.ahead.insert(later, variation);
            }
            let (seed, is_due) = (seed_of(number), |number| limits.allow(number, self.findings.elapsed_ms));
            self.runner
                .prepare(self.ahead.iter().filter(|it| is_due(*it.0)).map(|it| it.1))?;
            // A schedule that has started may have failed, so it counts even beyond the limits.
            if !is_due(number) && !self.runner.has_started(&schedule) {
                match self.ahead.values().any(|it| self.runner.has_started(it)) {
                    true => continue,
                    false => break,
                }
            }
            let trial = self.run(&schedule, &format!("seed {seed}")).await?;
            self.findings.schedules.push((schedule.clone(), trial.clone()));
            let known = self
                .findings
                .violations
                .iter()
                .filter(|it| it.schedule.kinds().is_subset(&schedule.kinds()));
            if let Some(failure) = trial
                .failures
                .iter()
                .find(|failure| !known.clone().any(|it| it.trial.violates(&failure.check)))
            {
                self.investigate(failure.clone(), schedule, trial).await?;
                if !limits.keep_going {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Lets the runs `first` start early. If the search will go on after this violation, its next schedules fill the room that is left.
    fn prepare_investigation<'a>(&'a mut self, first: impl Iterator<Item = &'a Schedule>) -> Ended<()> {
        let (limits, elapsed_ms) = (self.limits, self.findings.elapsed_ms);
        let next = self
            .ahead
            .iter()
            .filter(|it| limits.keep_going && limits.allow(*it.0, elapsed_ms));
        self.runner.prepare(first.chain(next.map(|it| it.1)))
    }

    /// A fault on links without traffic would have no verdict, so the search does not draw it.
    async fn leave_out_idle_links(&mut self, generator: &mut Generator) -> Ended<()> {
        let all = generator.doubtful_links();
        let probe = generator.traffic_probe(&all);
        if all.is_empty() || probe.plan(self.backend).is_err() || !self.misses_traffic(probe).await? {
            return Ok(());
        }
        for links in &all {
            if all.len() == 1 || self.misses_traffic(generator.traffic_probe([links])).await? {
                let (from, to) = (&links.from, &links.to);
                note(&format!(
                    "the nodes of `{from}` send nothing to the nodes of `{to}`, so no fault is drawn on those links"
                ));
                generator.leave_out(links).or_exit(Exit::Capability)?;
            }
        }
        if generator.kinds().is_empty() {
            return fail(Exit::Capability, "no fault fits this system and its `fault_model`");
        }
        Ok(())
    }

    /// A probe is meant to be harmless, but a violation, a crash or a hang in it counts like any other.
    async fn misses_traffic(&mut self, probe: Schedule) -> Ended<bool> {
        let trial = self.run(&probe, "looking for traffic").await?;
        if let Some(failure) = trial.failures.first() {
            self.investigate(failure.clone(), probe, trial.clone()).await?;
        } else if trial.may_hide_failure {
            self.findings.schedules.push((probe, trial.clone()));
        }
        Ok(trial.missed_traffic)
    }

    async fn run(&mut self, schedule: &Schedule, purpose: &str) -> Ended<Trial> {
        let seconds = self.findings.elapsed_ms / 1000;
        let trial = self
            .runner
            .run(
                schedule,
                &format!("[{:>2}:{:02}] {purpose}:", seconds / 60, seconds % 60),
                self.limits
                    .time_left(self.findings.schedules.len(), self.findings.elapsed_ms),
            )
            .await?;
        self.findings.elapsed_ms = self.runner.elapsed_ms();
        Ok(trial)
    }

    async fn control(&mut self, schedule: &Schedule) -> Ended<Trial> {
        let (control, mut attempts) = (schedule.control(), 0);
        loop {
            let trial = self.run(&control, "control").await?;
            attempts += 1;
            if trial.no_verdict.is_none() || trial.may_hide_failure || self.is_exact || attempts == CONTROL_ATTEMPTS {
                return Ok(trial);
            }
        }
    }

    fn trials(&self) -> usize {
        self.limits.trials.unwrap_or(if self.is_exact { 1 } else { 3 }) as usize
    }

    /// Shrinks and repeats a violation. It is kept even if that is interrupted.
    async fn investigate(&mut self, failure: Failure, schedule: Schedule, trial: Trial) -> Ended<()> {
        let mut found = Violation {
            failure,
            steps_found: schedule.steps().len(),
            schedule,
            trial,
            is_minimal: false,
            repeats: Vec::new(),
            control: None,
        };
        let work = async {
            self.shrink(&mut found).await?;
            let control = found.schedule.control();
            self.prepare_investigation(std::iter::repeat_n(&found.schedule, self.trials()).chain([&control]))?;
            for _ in 0..self.trials() {
                found.repeats.push(self.run(&found.schedule, "repeat").await?);
            }
            found.control = Some(self.control(&found.schedule).await?);
            Ok(())
        };
        let result = work.await;
        self.findings.violations.push(found);
        result
    }

    /// Tries the simplifications in turn, each up to `trials` times, and starts over from one that fails too.
    async fn shrink(&mut self, found: &mut Violation) -> Ended<()> {
        let (deadline_ms, mut misses) = (
            self.findings.elapsed_ms + self.limits.shrink_for.as_millis(),
            Vec::new(),
        );
        loop {
            let mut simpler = found.schedule.reductions();
            // On a real system, these would trade the reproduction rate for a few seconds.
            simpler.extend(found.schedule.refinements().into_iter().filter(|_| self.is_exact));
            let counted = simpler
                .into_iter()
                .map(|it| (misses.iter().filter(|missed| **missed == it).count(), it));
            let mut open = Vec::from_iter(counted.filter(|(count, it)| *count < self.trials() && it.load().is_ok()));
            open.sort_by_key(|it| it.0);
            found.is_minimal = open.is_empty();
            if open.is_empty() || self.findings.elapsed_ms >= deadline_ms {
                return Ok(());
            }
            self.prepare_investigation(open.iter().map(|it| &it.1))?;
            let (_, next) = open.swap_remove(0);
            let trial = self.run(&next, "shrink").await?;
            match trial.failures.iter().find(|it| it.check == found.failure.check) {
                Some(failure) => (found.failure, found.schedule, found.trial) = (failure.clone(), next, trial),
                None => misses.push(next),
            }
        }
    }
}
