//! Runs the operation matrix: every placement operation is interrupted in each phase by each fault, under load. The
//! operation must complete, or abort with the source still serving, and all checks must pass.
//!
//! These tests run every cell with its own seeds, on all cores. For a longer, resumable run:
//! `cargo run --release --example seeds -- --operations --seeds 5000`.
//! To run one seed and write its trace to a file:
//! `SIM_SEED=17 SIM_TRACE=trace.txt cargo test --test service migrations::chosen_seeds -- --nocapture`

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use chat_sim::{Cell, OperationKind, Outcome, SimOptions, cells, simulate};
use firedrill_proto::chat::v1::OperationPhase;

fn describe_failure(seed: u64, outcome: &Outcome) -> String {
    let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    let cell = SimOptions::matrix_cell(seed).cell.map(|cell| cell.to_string());
    format!(
        "seed {seed} ({}) has {} violations:\n{}\nreproduce: SIM_SEED={seed} cargo test --test service \
         migrations::chosen_seeds -- --nocapture",
        cell.unwrap_or_default(),
        violations.len(),
        violations.join("\n")
    )
}

/// Returns the number of seeds for a cell. The total fits in a minute on two cores. Slot handoffs get more, because
/// they have the most steps to interrupt.
const fn seeds_of(cell: Cell) -> u64 {
    match cell.kind {
        OperationKind::SplitShard | OperationKind::AbortSplit => 2,
        _ => 1,
    }
}

/// Totals across all seeds.
#[derive(Default)]
struct Total {
    ends: BTreeMap<&'static str, u64>,
    acknowledged: usize,
    stale: u64,
    failures: Vec<String>,
}

impl Total {
    fn add(&mut self, seed: u64, outcome: &Outcome) {
        let cell_run = outcome.cell_result.expect("a matrix run has a cell result");
        if !outcome.violations.is_empty() {
            self.failures.push(describe_failure(seed, outcome));
        } else if outcome.acknowledged == 0 || !cell_run.hit {
            let what = "acknowledged no sends, or its operation did not reach the phase";
            self.failures.push(format!("seed {seed} {what}: {outcome:?}"));
        }
        let ended = cell_run.ended.map_or("NEVER", |phase| phase.as_str_name());
        *self.ends.entry(ended).or_default() += 1;
        self.acknowledged += outcome.acknowledged;
        self.stale += outcome.stale_routes.0;
    }
}

#[test]
fn every_cell_passes_all_checks() {
    let cells = cells();
    let rounds = cells.len() as u64;
    let numbered = (0..).zip(cells);
    let seeds: Vec<u64> = numbered
        .flat_map(|(first, cell)| (0..seeds_of(cell)).map(move |round| first + round * rounds))
        .collect();
    let (next, total) = (AtomicUsize::new(0), Mutex::new(Total::default()));
    let work = || {
        while let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = simulate(&SimOptions::matrix_cell(seed)).unwrap();
            total.lock().unwrap().add(seed, &outcome);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let Total {
        ends,
        acknowledged,
        stale,
        failures,
    } = total.into_inner().unwrap();
    println!(
        "{} seeds: {ends:?}, {acknowledged} acknowledged, {stale} stale routes followed",
        seeds.len()
    );
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    // Killed nodes are restarted, so nearly all aborts are the requested ones.
    let done = ends.get(OperationPhase::Done.as_str_name()).copied().unwrap_or(0);
    assert!(done * 10 >= ends.values().sum::<u64>() * 8, "{ends:?}");
    assert!(acknowledged > 1000 && stale > 0, "{acknowledged} {stale}");
}

#[test]
fn chosen_seeds() {
    let Ok(text) = env::var("SIM_SEED") else { return };
    let seeds: BTreeSet<u64> = match text.split_once("..") {
        Some((first, end)) => (first.parse().unwrap()..end.parse().unwrap()).collect(),
        None => [text.parse().unwrap()].into(),
    };
    for seed in seeds {
        let mut options = SimOptions::matrix_cell(seed);
        options.injected_bug = env::var("SIM_INJECT_BUG")
            .or_else(|_| env::var("SIM_PLANT"))
            .ok()
            .and_then(|bug| target_service::node::InjectedBug::from_name(&bug));
        options.keep_lines = env::var_os("SIM_TRACE").is_some();
        let outcome = simulate(&options).unwrap();
        println!(
            "seed {seed} ({}): {:?}, {} acknowledged, converged after {:?}",
            options.cell.unwrap(),
            outcome.cell_result,
            outcome.acknowledged,
            outcome.converged,
        );
        if let Some(path) = env::var_os("SIM_TRACE") {
            fs::write(path, outcome.trace.2.join("\n")).unwrap();
        }
        assert!(outcome.violations.is_empty(), "{}", describe_failure(seed, &outcome));
    }
}

/// Returns the outcome of the first cell of an operation in which the injected bug violates one of `checks`.
fn find_violation(bug: target_service::node::InjectedBug, kind: OperationKind, checks: &[&str]) -> Outcome {
    let seeds = (0..).zip(cells()).filter(|(_, cell)| cell.kind == kind);
    for (seed, cell) in seeds {
        let options = SimOptions {
            injected_bug: Some(bug),
            keep_lines: true,
            ..SimOptions::matrix_cell(seed)
        };
        let outcome = simulate(&options).unwrap();
        println!("{bug:?}, seed {seed} ({cell}): {:?}", outcome.violations);
        if outcome.violations.iter().any(|it| checks.contains(&it.check)) {
            return outcome;
        }
    }
    panic!("{bug:?} was not detected");
}

/// Each injected slot handoff bug violates its check in at least one cell.
#[test]
fn detects_injected_handoff_bugs() {
    use target_service::node::InjectedBug;
    find_violation(InjectedBug::ServeBothSides, OperationKind::SplitShard, &["one owner"]);
    find_violation(
        InjectedBug::MoveWithoutDedup,
        OperationKind::SplitShard,
        &["same answer again"],
    );
    find_violation(InjectedBug::MoveWithoutMarks, OperationKind::SplitShard, &["liveness"]);
}

/// An incomplete snapshot is detected before its recipient becomes a voter.
#[test]
fn detects_injected_snapshot_bugs() {
    use target_service::node::InjectedBug;
    for bug in [InjectedBug::ForgetDedup, InjectedBug::LoseCursors] {
        // Replicas that return to a zone get a snapshot, because the log has been compacted.
        let outcome = find_violation(bug, OperationKind::ReturnZone, &["copies are alike"]);
        // The mismatch is already detected while the zone is drained. The setup then aborts, so the operation under
        // test never starts.
        let cell_run = outcome.trace.2.iter().any(|line| line.contains("reached phase"));
        assert!(!cell_run, "{:?}", outcome.cell_result);
    }
}
