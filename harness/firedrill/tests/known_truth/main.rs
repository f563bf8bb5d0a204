//! Runs generated scenarios through the real controller, workload and analysis, in virtual time, against a system whose
//! behaviour is scripted. Each result is compared with the truth that follows from the script.
//!
//! `FIREDRILL_SEEDS=FROM..TO`, or a list such as `286,962`, replaces the first 40 seeds. The rare seeds always run.
//! A failure prints its seed, script and scenario.
//! `FIREDRILL_KEEP_RUNS=DIR` keeps the run directories in `DIR`, for example to check them with another build.

mod closing;
mod election;
mod in_memory;
mod late_faults;
mod long_outages;
mod registers;
mod script;
mod sessions;
mod slow_services;
mod target;

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use firedrill::{
    analysis::{
        metrics::{
            Measurement,
            recovery::{Row, StageKind},
        },
        verdict::{BudgetVerdict, RunResult},
    },
    base::lock,
    check::Verdict,
    controller::{Controller, RunOutcome, StartRequest},
    history::{self, Event, Phase},
};
use script::{Effect, Kind, Log, METRICS, Scope, Script, Truth, fault_id};
use target::{TARGETS, Target};

const SEEDS: Range<u64> = 0..40;
/// Later seeds with a rare shape, such as a relapse on a sparse key, a backlog that outlasts the load, or a stall of the
/// harness while held operations are released.
const RARE_SEEDS: [u64; 45] = [
    92, 149, 286, 377, 386, 431, 466, 506, 602, 605, 635, 674, 703, 805, 809, 996, 1007, 1196, 1256, 1292, 1412, 1421,
    1474, 1607, 2030, 2100, 2155, 2288, 2397, 2580, 2818, 2947, 3086, 3582, 3599, 4469, 6414, 6678, 7298, 8174, 8792,
    9314, 9338, 9601, 9982,
];

/// The metrics of a row agree with each other, as docs/recovery-time.md describes. `latency` is the limit in milliseconds.
fn check_relations(rows: &[Row], latency: f64, problems: &mut Vec<String>) {
    for row in rows.iter().filter(|row| row.time_to_recover_ms.value() > Some(0.0)) {
        let recovered = row.time_to_recover_ms;
        // An outage ends when the first good operation is scheduled, and a first success when that operation ends.
        for (name, margin) in [
            ("time_to_impact", latency),
            ("time_to_first_success", latency),
            ("time_to_recover_after_heal", 0.0),
            ("downtime", 0.0),
        ] {
            let other = *row.metric(name).unwrap();
            if other.low() > recovered.high().map(|high| high + margin) {
                let (class, fault) = (row.class, &row.fault);
                problems.push(format!(
                    "{class}[{fault}].{name} is {other:?}, but time_to_recover is {recovered:?}"
                ));
            }
        }
    }
}

struct Run {
    script: Script,
    log: Log,
    outcome: RunOutcome,
    results: Arc<RunResult>,
}

impl Run {
    async fn of(script: Script) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let keep_in = std::env::var_os("FIREDRILL_KEEP_RUNS");
        let mut dir = keep_in
            .as_ref()
            .map_or_else(tempfile::tempdir, tempfile::tempdir_in)
            .unwrap();
        dir.disable_cleanup(keep_in.is_some());
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        lock(&TARGETS).insert(number, Arc::new(Target::new(&script)));
        let controller = Controller::new();
        let started = controller.start(StartRequest {
            yaml: script.yaml(number),
            backend: "memory".to_owned(),
            dir: Some(dir.path().join("run")),
            ..StartRequest::default()
        });
        let id = started.unwrap_or_else(|error| panic!("{error}")).id;
        let outcome = controller.feed(&id).unwrap().outcome().await;
        let mut log = lock(&TARGETS).remove(&number).unwrap().log();
        let events = history::read(&dir.path().join("run").join(history::FILE_NAME))
            .unwrap()
            .events;
        for event in events {
            match event {
                Event::Phase(it) if it.phase == Phase::Steady => log.steady.0 = it.at.as_millis_f64(),
                Event::Phase(it) if it.phase == Phase::Disturb => log.steady.1 = it.at.as_millis_f64(),
                _ => {}
            }
        }
        assert_eq!(
            log.injected.len(),
            script.faults.len(),
            "{script:?}: {:?}",
            outcome.reasons
        );
        Self {
            results: outcome.results.clone().unwrap(),
            script,
            log,
            outcome,
        }
    }

    /// Returns the class, fault, name and value of each metric.
    fn metrics(&self) -> impl Iterator<Item = (&str, &str, &'static str, Measurement)> {
        let rows = self.results.rows.iter();
        rows.flat_map(|row| {
            METRICS.map(|name| (row.class.name(), row.fault.as_str(), name, *row.metric(name).unwrap()))
        })
    }

    /// Every value covers the truth, with an interval that is not needlessly wide.
    fn check_metrics(&self, problems: &mut Vec<String>) {
        let (script, log) = (&self.script, &self.log);
        assert_eq!(
            self.results.rows.len(),
            script.classes().len() * (script.faults.len() + 1)
        );
        let last = fault_id(script.faults.len() - 1);
        for (class, fault, name, measured) in self.metrics() {
            let is_cut_short = !script.is_complete(log) && ["run", &last].contains(&fault);
            // The backlog of a run that has ended is still delivered.
            let truth = script
                .truth(log, class, fault, name)
                .filter(|_| !is_cut_short || name == "drained");
            let Some(truth) = truth else { continue };
            // No operation proves that a masked outage had an impact.
            if name == "time_to_impact" && fault == last && script.is_masked() {
                let is_wrong = measured != Measurement::Unresolved;
                problems.extend(is_wrong.then(|| format!("{class}[{fault}].{name} is unproven, not {measured:?}")));
                continue;
            }
            if is_cut_short && measured == Measurement::None {
                continue;
            }
            let width_max = truth.width_max + 1000.0 * f64::from(is_cut_short);
            let truth = Truth { width_max, ..truth };
            problems.extend(compare(&format!("{class}[{fault}].{name}"), measured, truth));
        }
    }

    /// The same holds for the values in a row that no budget can name.
    fn check_details(&self, problems: &mut Vec<String>) {
        let (script, class) = (&self.script, self.script.classes()[0]);
        for (index, fault) in script
            .faults
            .iter()
            .enumerate()
            .filter(|_| script.is_complete(&self.log))
        {
            let (id, mut rows) = (fault_id(index), self.results.rows.iter());
            let row = rows.find(|row| row.class.name() == class && row.fault == id).unwrap();
            let mut check = |name: &str, measured, truth: Option<Truth>| {
                problems.extend(truth.and_then(|truth| compare(&format!("{class}[{id}].{name}"), measured, truth)));
            };
            // Any success ratio finds an outage of all operations.
            if fault.scope == Scope::All && !matches!(fault.effect, Effect::Errors(_)) {
                for (ratio, measured) in row.time_to_recover_at_ms.iter().filter(|it| it.1.value().is_some()) {
                    let truth = script.truth(&self.log, class, &id, "time_to_recover");
                    check(&format!("time_to_recover at {ratio}"), *measured, truth);
                }
            }
            if let Some((longest, median)) = script.client_gaps(index) {
                let gaps = row.client_gap_ms.as_ref().unwrap();
                let with_bound = |ms| Measurement::symmetric(ms, gaps.bound_ms);
                check("client_gap max", with_bound(gaps.max_ms), Some(longest));
                check("client_gap p50", with_bound(gaps.p50_ms), median);
            }
        }
    }

    /// The same holds for the recovery of a dependency, and for what the application adds to it.
    fn check_dependency(&self, problems: &mut Vec<String>) {
        let (script, found) = (&self.script, &self.results.dependencies);
        assert_eq!(found.len(), script.faults.len() * usize::from(script.on_dependency));
        for (index, it) in found.iter().enumerate().filter(|_| script.is_complete(&self.log)) {
            let (own, added) = script.dependency_truth(&self.log, index);
            problems.extend(compare(&format!("db[{}]", it.fault), it.dependency_ms, own));
            problems.extend(added.and_then(|added| compare(&format!("added[{}]", it.fault), it.added_ms, added)));
        }
    }

    /// The stages add up to the time to recover, and each named one ends when the target took that step.
    fn check_stages(&self, problems: &mut Vec<String>) {
        let (script, log) = (&self.script, &self.log);
        let elections = Vec::from_iter(
            script
                .faults
                .iter()
                .zip(&log.injected)
                .filter_map(|(it, at)| Some((it.election?, *at))),
        );
        for (index, fault) in script.faults.iter().enumerate() {
            for row in self.results.rows.iter().filter(|row| row.fault == fault_id(index)) {
                let (name, stages) = (format!("{}[{}]", row.class, row.fault), &row.stages);
                let sum: f64 = stages.iter().map(|it| it.to_ms - it.from_ms).sum();
                let adds_up = row
                    .time_to_recover_ms
                    .value()
                    .is_none_or(|whole| (sum - whole).abs() < 0.01);
                problems.extend((!adds_up).then(|| format!("the stages of {name} add up to {sum}")));
                for stage in stages {
                    let steps = match stage.kind {
                        StageKind::Detection => Vec::from_iter(elections.iter().map(|(it, at)| at + it.detect)),
                        StageKind::Election | StageKind::Failover => {
                            elections.iter().map(|(it, at)| at + it.failover).collect()
                        }
                        StageKind::Fault => log.healed.clone(),
                        StageKind::Backlog
                            if script.faults.iter().any(|it| matches!(it.effect, Effect::Backlog(_))) =>
                        {
                            continue;
                        }
                        StageKind::Served | StageKind::Unexplained => continue,
                        // The target has no processes, dependants or sessions, and the fault names none of its nodes.
                        StageKind::Backlog | StageKind::Restart | StageKind::Reconnect | StageKind::Backoff => {
                            Vec::new()
                        }
                    };
                    let [low, high] = stage.end_interval_ms.map(|ms| log.injected[index] + ms);
                    let is_true = steps.iter().any(|at| (low - 1.0..=high + 1.0).contains(at));
                    problems.extend(
                        (!is_true).then(|| format!("{name} has {stage:?}, but the target's steps are at {steps:?}")),
                    );
                }
                // An election in the middle of an unbroken outage must be found.
                let is_unbroken = stages.iter().all(|it| it.kind != StageKind::Served);
                let has_election = stages
                    .iter()
                    .any(|it| matches!(it.kind, StageKind::Election | StageKind::Failover));
                let is_missed =
                    is_unbroken && !has_election && fault.election.is_some_and(|it| it.failover + 1000.0 < sum);
                problems.extend(is_missed.then(|| format!("{name} lacks its election: {stages:?}")));
            }
        }
    }

    /// The SLO's success ratio and the number of lost writes are those in the target's log.
    fn check_counts(&self, problems: &mut Vec<String>) {
        let (served, from) = (&self.log.served, self.log.injected[0]);
        let lost = served.iter().filter(|it| it.is_lost).count() as u64;
        if self.script.kind != Kind::Registers && self.results.writes.lost != lost {
            problems.push(format!("{lost} writes were lost, not {:?}", self.results.writes));
        }
        let during = served
            .iter()
            .filter(|it| (from..self.log.healed[0]).contains(&it.arrived));
        let tally = |(ok, all), it: &script::Served| (ok + f64::from(it.acknowledged.is_some()), all + 1.0);
        let (ok, all): (f64, f64) = during.fold((0.0, 0.0), tally);
        let measured = self.results.budgets.last().and_then(|it| it.actual.value());
        let is_comparable = all > 2.0 && self.script.logs_only_load();
        if is_comparable && measured.is_none_or(|ratio| (ratio * all - ok).abs() > 2.0) {
            problems.push(format!(
                "{ok} of {all} succeeded during the first fault, not {measured:?}"
            ));
        }
    }

    /// Every key goes through every node, and the load goes on while deliveries are overdue.
    fn check_load(&self, problems: &mut Vec<String>) {
        let (script, served) = (&self.script, &self.log.served);
        let pairs: Vec<(u32, u32)> = served.iter().filter_map(|it| Some((it.key?, it.node))).collect();
        let (wanted, met) = ((script.keys * script.nodes) as usize, BTreeSet::from_iter(&pairs).len());
        if pairs.len() >= 4 * wanted && met < wanted {
            problems.push(format!("only {met} of {wanted} pairs of a key and a node were used"));
        }
        if script.must_complete() && !script.is_complete(&self.log) {
            problems.push("the load ended while deliveries were overdue".to_owned());
        }
    }

    /// A true violation never passes, and a healthy system never fails.
    fn check_verdict(&self, problems: &mut Vec<String>) {
        let (script, log, exit) = (&self.script, &self.log, self.outcome.exit_code);
        let is_lossy = log.served.iter().any(|it| it.is_lost);
        let mut must_pass = script.is_complete(log) && !is_lossy;
        for (budget, result) in script.budgets.iter().zip(&self.results.budgets) {
            let truth = script.truth(log, budget.class, &budget.fault, budget.metric);
            let truth = truth.filter(|_| script.is_complete(log));
            let holds_clearly = truth.is_some_and(|it| it.high + it.width_max < budget.limit);
            must_pass &= holds_clearly;
            let is_wrong = match result.verdict {
                BudgetVerdict::Pass => truth.is_some_and(|it| it.low - it.resolution > budget.limit),
                BudgetVerdict::Fail => {
                    truth.is_some_and(|it| it.high + it.resolution < budget.limit) || ![6, 7].contains(&exit)
                }
                BudgetVerdict::Unknown => holds_clearly || exit == 0,
            };
            problems.extend(is_wrong.then(|| format!("{result:?}, but {truth:?}")));
        }
        must_pass &= self
            .results
            .budgets
            .last()
            .is_some_and(|it| it.actual.value().is_some());
        // A node that still fails when the load ends violates `node-recovery`.
        let may_violate = is_lossy || !script.is_complete(log);
        if (is_lossy && exit != 7)
            || (exit == 7 && !may_violate)
            || (must_pass && exit != 0)
            || ![0, 5, 6, 7].contains(&exit)
        {
            problems.push(format!("exit code {exit}: {:?}", self.outcome.reasons));
        }
        // The load may end before a late effect begins, but not in the middle of one.
        let is_harmed =
            |it: &script::Served| it.acknowledged.is_none() || it.delivered.is_some_and(|at| at - it.arrived > 1500.0);
        if exit == 0 && log.served.iter().rev().take(30).filter(|it| is_harmed(it)).count() > 25 {
            problems.push("the run passed although it ended in an outage".to_owned());
        }
    }

    /// A stricter setting never turns a failure into a pass, whatever the budget.
    fn check_against(&self, stricter: &Self, problems: &mut Vec<String>) {
        for ((class, fault, name, lenient), (.., strict)) in self.metrics().zip(stricter.metrics()) {
            let is_easier = lenient.low().zip(strict.high()).is_some_and(|(low, high)| high < low);
            if is_easier && METRICS[..4].contains(&name) && stricter.script.is_complete(&stricter.log) {
                problems.push(format!("{class}[{fault}].{name} fell from {lenient:?} to {strict:?}"));
            }
        }
        // A longer run may see a node recover that still failed when this one ended.
        let findings = self.results.findings.iter().filter(|it| it.verdict == Verdict::Fail);
        let has_failed = self.results.budgets.iter().any(|it| it.verdict == BudgetVerdict::Fail)
            || findings
                .map(|it| it.name)
                .any(|it| it != "node-recovery" || self.script.is_complete(&self.log));
        if has_failed && stricter.outcome.exit_code == 0 {
            problems.push(format!("a stricter setting passed despite {:?}", self.outcome.reasons));
        }
    }
}

/// Returns what is wrong with the measurement, if anything.
fn compare(name: &str, measured: Measurement, truth: Truth) -> Option<String> {
    let problem = match measured.low().zip(measured.high()) {
        None => "is missing",
        Some((low, high)) if low > truth.high + truth.resolution || high < truth.low - truth.resolution => "is wrong",
        Some((low, high)) if high - low > truth.width_max => "is too wide",
        Some(_) => return None,
    };
    Some(format!("{name} {problem}: {measured:?}, {truth:?}"))
}

/// Checks every second seed, starting with `first`.
async fn check_seeds(first: usize) {
    let parse = |seed: &str| -> u64 {
        seed.trim()
            .parse()
            .expect("FIREDRILL_SEEDS has the form 0..10000 or 286,962")
    };
    let mut seeds = BTreeSet::from(RARE_SEEDS);
    match std::env::var("FIREDRILL_SEEDS") {
        Ok(text) => match text.split_once("..") {
            Some((from, to)) => seeds.extend(parse(from)..parse(to)),
            None => seeds.extend(text.split(',').map(parse)),
        },
        Err(_) => seeds.extend(SEEDS),
    }
    let (mut failed, mut complete, mut count) = (Vec::new(), 0, 0);
    for seed in seeds.into_iter().skip(first).step_by(2) {
        let script = Script::new(seed);
        let is_stricter = seed % 3 == 0;
        let second = if is_stricter {
            script.stricter()
        } else {
            script.variant()
        };
        let third = (seed % 4 == 3).then(|| script.on_dependency());
        let mut runs = Vec::new();
        for script in [script, second].into_iter().chain(third) {
            runs.push(Run::of(script).await);
        }
        for (index, run) in runs.iter().enumerate() {
            let mut problems = Vec::new();
            run.check_metrics(&mut problems);
            run.check_details(&mut problems);
            check_relations(&run.results.rows, run.script.limit(), &mut problems);
            run.check_dependency(&mut problems);
            run.check_stages(&mut problems);
            run.check_counts(&mut problems);
            run.check_load(&mut problems);
            run.check_verdict(&mut problems);
            if index == 1 && is_stricter {
                runs[0].check_against(run, &mut problems);
            }
            (complete, count) = (complete + u32::from(run.script.is_complete(&run.log)), count + 1);
            if !problems.is_empty() {
                println!(
                    "{:?}\n{}seed {seed}: {}\n",
                    run.script,
                    run.script.yaml(0),
                    problems.join(&format!("\nseed {seed}: "))
                );
                failed.push(seed);
            }
        }
    }
    println!("{count} runs, of which {complete} outlasted their script");
    assert!(failed.is_empty(), "these seeds gave wrong results: {failed:?}");
    // A run that ends early is checked for less.
    assert!(
        count < 50 || complete * 4 > count * 3,
        "most runs must outlast their script"
    );
}

// Two tests, so that they run in parallel.
#[tokio::test]
async fn even_seeds_agree_with_the_truth() {
    check_seeds(0).await;
}

#[tokio::test]
async fn odd_seeds_agree_with_the_truth() {
    check_seeds(1).await;
}
