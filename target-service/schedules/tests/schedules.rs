//! Runs 200 random fault schedules, and tests that the simulation is deterministic and detects injected bugs.
//!
//! For a longer run: `SIM_SEED=200..5000 cargo test --test schedules chosen_seeds`.
//! To inject a bug, in a build that supports it: `SIM_INJECT_BUG=serve-after-removal`.
//! To run one seed and write its trace to a file:
//! `SIM_SEED=17 SIM_TRACE=trace.txt cargo test --test schedules chosen_seeds -- --nocapture`

use std::{collections::BTreeMap, env, fs, path::Path, process::Command};

use chat_node::InjectedBug;
use chat_sim::{Outcome, SimOptions, simulate};

const REPRODUCE: &str = "cargo test --test schedules chosen_seeds -- --nocapture";

fn describe_failure(seed: u64, outcome: &Outcome) -> String {
    let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    format!(
        "seed {seed} has {} violations:\n{}\nreproduce: SIM_SEED={seed} {REPRODUCE}",
        violations.len(),
        violations.join("\n")
    )
}

/// Runs every fourth seed, starting at `first`. Each slice is a separate test so that they run in parallel.
fn slice(first: u64) {
    let mut fault_counts: BTreeMap<&str, u64> = BTreeMap::new();
    let (mut acknowledged, mut elections, mut first_version) = (0, 0, 0);
    for seed in (first..200).step_by(4) {
        let outcome = simulate(&SimOptions::from_seed(seed)).unwrap();
        assert!(outcome.violations.is_empty(), "{}", describe_failure(seed, &outcome));
        assert!(outcome.acknowledged > 0, "seed {seed} exercised nothing");
        for (kind, count) in outcome.fault_counts {
            *fault_counts.entry(kind).or_default() += count;
        }
        acknowledged += outcome.acknowledged;
        elections += outcome.elections;
        first_version += outcome.boots.0;
    }
    // Guard against a vacuous pass.
    assert_eq!(
        fault_counts.len(),
        16,
        "every fault kind must take effect: {fault_counts:?}"
    );
    assert!(fault_counts.values().all(|count| *count >= 2), "{fault_counts:?}");
    assert!(
        acknowledged > 3000 && elections > 200 && first_version > 20,
        "{acknowledged} sends, {elections} elections, {first_version} starts of version 1"
    );
}

#[test]
fn schedules_0_of_4() {
    slice(0);
}

#[test]
fn schedules_1_of_4() {
    slice(1);
}

#[test]
fn schedules_2_of_4() {
    slice(2);
}

#[test]
fn schedules_3_of_4() {
    slice(3);
}

/// Returns the seeds in `SIM_SEED`, such as `17` or `200..1000`.
fn seeds_from_env() -> std::ops::Range<u64> {
    let Ok(text) = env::var("SIM_SEED") else { return 0..1 };
    let number = |text: &str| {
        text.parse::<u64>()
            .expect("SIM_SEED must be a number or a range such as 200..1000")
    };
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

/// Runs the seeds in `SIM_SEED`. The determinism test also runs this in child processes.
#[test]
fn chosen_seeds() {
    let trace = env::var_os("SIM_TRACE");
    for seed in seeds_from_env() {
        let mut options = SimOptions::from_seed(seed);
        let bug = env::var("SIM_INJECT_BUG");
        options.thread_rng = bug.as_ref().is_ok_and(|bug| bug == "thread-rng");
        options.injected_bug = bug.ok().and_then(|bug| InjectedBug::from_name(&bug));
        options.keep_lines = trace.is_some();
        let outcome = simulate(&options).unwrap();
        println!(
            "seed {seed}: {} acknowledged, {} elections, {} events, converged after {:?}, {:?}",
            outcome.acknowledged,
            outcome.elections,
            outcome.trace.1,
            outcome.converged.unwrap_or_default(),
            outcome.fault_counts
        );
        if let Some(path) = &trace {
            fs::write(path, outcome.trace.2.join("\n")).unwrap();
        }
        assert!(outcome.violations.is_empty(), "{}", describe_failure(seed, &outcome));
    }
}

/// Runs a seed in a child process and returns its trace.
fn trace_of(seed: u64, bug: Option<&str>, file: &Path) -> Vec<String> {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", "chosen_seeds"])
        .env("SIM_SEED", seed.to_string())
        .env("SIM_TRACE", file)
        .env_remove("SIM_INJECT_BUG");
    if let Some(bug) = bug {
        command.env("SIM_INJECT_BUG", bug);
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let text = fs::read_to_string(file).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Describes the first line at which two traces differ.
fn difference(a: &[String], b: &[String]) -> Option<String> {
    let end = "(the end)".to_owned();
    let at = (0..a.len().max(b.len())).find(|i| a.get(*i) != b.get(*i))?;
    let (a, b) = (a.get(at).unwrap_or(&end), b.get(at).unwrap_or(&end));
    Some(format!("event {at} differs:\n{a}\nversus\n{b}"))
}

#[test]
fn same_seed_gives_same_trace() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("trace");
    for seed in [3, 7] {
        let first = trace_of(seed, None, &file);
        assert!(first.len() > 1000, "{} events", first.len());
        let differs = difference(&first, &trace_of(seed, None, &file));
        assert!(differs.is_none(), "seed {seed}: {}", differs.unwrap_or_default());
    }
    let unseeded = [(); 2].map(|()| trace_of(3, Some("thread-rng"), &file));
    assert!(
        difference(&unseeded[0], &unseeded[1]).is_some(),
        "unseeded randomness was not detected"
    );
}

/// Returns the first of 40 seeds in which `inject` violates one of `checks`, and the violation.
fn find_violation(checks: &[&str], inject: impl Fn(&mut SimOptions)) -> Option<(u64, String)> {
    (0..40).find_map(|seed| {
        let mut options = SimOptions::from_seed(seed);
        inject(&mut options);
        let violations = simulate(&options).unwrap().violations;
        let named = violations.iter().find(|v| checks.contains(&v.check));
        named.map(|v| (seed, v.to_string()))
    })
}

#[test]
fn detects_disks_that_ignore_fsync() {
    let checks = ["committed entries persist", "logs survive"];
    let found = find_violation(&checks, |options| options.lying_disks = true);
    assert!(
        found.is_some(),
        "power losses on disks that ignore fsync were not detected"
    );
}

/// Sending before syncing is visible only if power is lost in the middle of a loop iteration.
#[test]
fn detects_acks_sent_before_sync() {
    let found = find_violation(&["votes and acks are durable"], |options| {
        options.ack_before_sync = true
    });
    println!("{found:?}");
    assert!(
        found.is_some(),
        "acknowledgements sent before the sync were not detected"
    );
}

/// The scenarios in `scenarios/negative/` cover the bugs that clients can see.
#[test]
fn detects_injected_replication_bugs() {
    for (bug, check) in [
        (InjectedBug::ForgetAfterPowerLoss, "committed entries persist"),
        (InjectedBug::EndByItself, "nodes end for a reason"),
        // The node keeps a removed replica, so the replicas never match the map.
        (InjectedBug::ServeAfterRemoval, "liveness"),
        (InjectedBug::ForgetDedup, "replicas agree"),
    ] {
        let found = find_violation(&[check], |options| options.injected_bug = Some(bug));
        assert!(found.is_some(), "{bug:?} was not detected");
    }
}
