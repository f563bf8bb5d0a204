//! Runs generated scenarios through the real controller, workload and analysis, in virtual time, against a system whose
//! behaviour is scripted. Each result is compared with the truth that follows from the script.
//!
//! `FIREDRILL_SEEDS=FROM..TO` replaces the default seeds. A failure prints its seed, script and scenario.

mod script;
mod sessions;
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
    base::lock,
    check::Verdict,
    controller::{Controller, RunOutcome, RunResults, StartRequest},
    recovery::Measurement,
    report::BudgetVerdict,
};
use script::{Kind, Log, METRICS, Script, fault_id};
use target::{TARGETS, Target};

const SEEDS: Range<u64> = 0..230;
/// Later seeds with a rare shape, such as a relapse on a sparse key or a backlog that outlasts the load.
const RARE_SEEDS: [u64; 19] = [
    466, 605, 674, 703, 805, 996, 2030, 2100, 2155, 2397, 2580, 2947, 3582, 3599, 6414, 6678, 8174, 9338, 9601,
];
/// Timers in virtual time fire on whole milliseconds, and a success takes the service time.
const RESOLUTION: f64 = 8.0;

struct Run {
    script: Script,
    log: Log,
    outcome: RunOutcome,
    results: Arc<RunResults>,
}

impl Run {
    async fn of(script: Script) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let (number, dir) = (NEXT.fetch_add(1, Ordering::Relaxed), tempfile::tempdir().unwrap());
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
        let log = lock(&TARGETS).remove(&number).unwrap().log();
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
        rows.flat_map(|row| METRICS.map(|name| (row.class, row.fault.as_str(), name, *row.metric(name).unwrap())))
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
            let problem = match measured.low().zip(measured.high()) {
                None if is_cut_short && measured == Measurement::None => continue,
                None => "is missing",
                Some((low, high)) if low > truth.high + RESOLUTION || high < truth.low - RESOLUTION => "is wrong",
                Some((low, high)) if high - low > truth.width_max + 1000.0 * f64::from(is_cut_short) => "is too wide",
                Some(_) => continue,
            };
            problems.push(format!("{class}[{fault}].{name} {problem}: {measured:?}, {truth:?}"));
        }
    }

    /// The SLO's success ratio and the number of lost writes are those in the target's log.
    fn check_counts(&self, problems: &mut Vec<String>) {
        let (served, from) = (&self.log.served, self.log.injected[0]);
        let lost = served.iter().filter(|it| it.is_lost).count() as u64;
        if self.script.kind != Kind::Registers && self.results.data_loss.lost != lost {
            problems.push(format!("{lost} writes were lost, not {:?}", self.results.data_loss));
        }
        let during = served
            .iter()
            .filter(|it| (from..from + self.script.faults[0].lasts).contains(&it.arrived));
        let tally = |(ok, all), it: &script::Served| (ok + f64::from(it.is_acknowledged), all + 1.0);
        let (ok, all): (f64, f64) = during.fold((0.0, 0.0), tally);
        let measured = self.results.budgets.last().and_then(|it| it.actual.value());
        // A server's log also holds the health checks of its nodes.
        let is_comparable = all > 2.0 && (self.script.kind != Kind::Server || self.script.nodes == 1);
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
                BudgetVerdict::Pass => truth.is_some_and(|it| it.low - RESOLUTION > budget.limit),
                BudgetVerdict::Fail => {
                    truth.is_some_and(|it| it.high + RESOLUTION < budget.limit) || ![6, 7].contains(&exit)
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
            |it: &script::Served| !it.is_acknowledged || it.delivered.is_some_and(|at| at - it.arrived > 1500.0);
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

/// Checks every second seed, starting with `first`.
async fn check_seeds(first: usize) {
    let seeds = std::env::var("FIREDRILL_SEEDS").map_or(Vec::from_iter(SEEDS.chain(RARE_SEEDS)), |text| {
        let (from, to) = text.split_once("..").expect("FIREDRILL_SEEDS has the form 0..10000");
        (from.parse().unwrap()..to.parse().unwrap()).collect()
    });
    let (mut failed, mut complete, mut count) = (Vec::new(), 0, 0);
    for seed in seeds.into_iter().skip(first).step_by(2) {
        let script = Script::new(seed);
        let mut runs = vec![Run::of(script.clone()).await];
        if seed % 3 == 0 {
            runs.push(Run::of(script.stricter()).await);
        }
        for (index, run) in runs.iter().enumerate() {
            let mut problems = Vec::new();
            run.check_metrics(&mut problems);
            run.check_counts(&mut problems);
            run.check_load(&mut problems);
            run.check_verdict(&mut problems);
            if index > 0 {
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
