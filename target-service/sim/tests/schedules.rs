//! Runs 200 random fault schedules, and tests that the simulation is deterministic and detects injected bugs.
//!
//! For a longer, resumable run: `cargo run --release --example seeds -- --seeds 5000`.
//! To inject a bug, in a build that supports it: `SIM_INJECT_BUG=serve-after-removal`.
//! To run one seed and write its trace to a file:
//! `SIM_SEED=17 SIM_TRACE=trace.txt cargo test --test schedules chosen_seeds -- --nocapture`

use std::{collections::BTreeMap, env, fs, path::Path, process::Command};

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
    let (mut acknowledged, mut delivered, mut elections) = (0, 0, 0);
    let (mut changes, mut notices, mut opens) = (0, 0, (0, 0));
    let (mut stale, mut first_version) = (0, 0);
    for seed in (first..200).step_by(4) {
        let outcome = simulate(&SimOptions::from_seed(seed)).unwrap();
        assert!(outcome.violations.is_empty(), "{}", describe_failure(seed, &outcome));
        assert!(
            outcome.acknowledged > 0 && outcome.delivered > 0,
            "seed {seed} exercised nothing"
        );
        for (kind, count) in outcome.fault_counts {
            *fault_counts.entry(kind).or_default() += count;
        }
        acknowledged += outcome.acknowledged;
        delivered += outcome.delivered;
        elections += outcome.elections;
        changes += outcome.changes;
        notices += outcome.notices;
        opens = (opens.0 + outcome.opens.0, opens.1 + outcome.opens.1);
        stale += outcome.stale_routes.0;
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
        acknowledged > 3000 && delivered > 6000 && elections > 200,
        "{acknowledged} {delivered} {elections}"
    );
    assert!(
        changes > 300 && notices > 1000 && opens.0 > 20 && opens.1 > 0,
        "too few group changes, notices or opens: {changes} {notices} {opens:?}"
    );
    assert!(
        stale > 0 && first_version > 20,
        "too few stale routes or version 1 starts: {stale} {first_version}"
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
        let bug = env::var("SIM_INJECT_BUG").or_else(|_| env::var("SIM_PLANT"));
        options.thread_rng = bug.as_ref().is_ok_and(|bug| bug == "thread-rng");
        options.injected_bug = bug
            .ok()
            .and_then(|bug| target_service::node::InjectedBug::from_name(&bug));
        options.keep_lines = trace.is_some();
        let outcome = simulate(&options).unwrap();
        println!(
            "seed {seed}: {} acknowledged, {} delivered, {} group changes, {} notices, opens {:?}, {} \
             elections, {} events, converged after {:?}, {:?}",
            outcome.acknowledged,
            outcome.delivered,
            outcome.changes,
            outcome.notices,
            outcome.opens,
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
        .env_remove("SIM_INJECT_BUG")
        .env_remove("SIM_PLANT");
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

/// Returns the first of 40 seeds, starting at `first`, in which `inject` violates one of `checks`, and the violation.
fn find_violation(first: u64, checks: &[&str], inject: impl Fn(&mut SimOptions)) -> Option<(u64, String)> {
    (first..40).chain(0..first).find_map(|seed| {
        let mut options = SimOptions::from_seed(seed);
        inject(&mut options);
        let violations = simulate(&options).unwrap().violations;
        let named = violations.iter().find(|v| checks.contains(&v.check));
        named.map(|v| (seed, v.to_string()))
    })
}

#[test]
fn detects_disks_that_ignore_fsync() {
    let checks = [
        "nothing acknowledged is lost",
        "committed entries persist",
        "logs survive",
    ];
    let found = find_violation(0, &checks, |options| options.lying_disks = true);
    assert!(
        found.is_some(),
        "power losses on disks that ignore fsync were not detected"
    );
}

/// Sending before syncing is visible only if power is lost in the middle of a loop iteration.
#[test]
fn detects_acks_sent_before_sync() {
    let found = find_violation(0, &["votes and acks are durable"], |options| {
        options.ack_before_sync = true
    });
    println!("{found:?}");
    assert!(
        found.is_some(),
        "acknowledgements sent before the sync were not detected"
    );
}

#[test]
fn detects_every_injected_bug() {
    use target_service::node::InjectedBug;
    for bug in InjectedBug::ALL.iter().copied() {
        let checks = match bug {
            InjectedBug::NoLimit => ["groups have a limit"],
            InjectedBug::LeakMembership => ["only members hear"],
            InjectedBug::LeakHistory => ["history begins with the joining"],
            InjectedBug::MissJoined => ["nothing missed after joining"],
            InjectedBug::AcceptStrangers => ["strangers stay outside"],
            InjectedBug::PhantomContact => ["no phantom contact"],
            InjectedBug::MiscountUnread => ["unread is what was not read"],
            InjectedBug::EarlyReceipt => ["no receipt before its delivery"],
            InjectedBug::DoubleAccount => ["one account per phone"],
            InjectedBug::CrossLeak => ["recipient isolation"],
            InjectedBug::ForgetOwnDevices => ["own devices keep up"],
            InjectedBug::AckBeforeDurable => ["nothing acknowledged is lost"],
            InjectedBug::ForgetAfterPowerLoss => ["committed entries persist"],
            InjectedBug::Redeliver => ["delivered once"],
            InjectedBug::Reorder => ["delivered in order"],
            InjectedBug::DropDelivery => ["everything is delivered"],
            InjectedBug::Corrupt => ["nothing invented"],
            InjectedBug::DupStore | InjectedBug::StoreTwice => ["exactly once"],
            InjectedBug::RefuseStored => ["refusals are justified"],
            InjectedBug::Misattribute | InjectedBug::Invent => ["nothing invented"],
            InjectedBug::TakeBackReceipts => ["receipts go forward"],
            InjectedBug::Rewind | InjectedBug::SkipEntry | InjectedBug::ResumeLate => ["gap-free streams"],
            InjectedBug::StayDown | InjectedBug::DragAlong => ["liveness"],
            InjectedBug::EndByItself => ["nodes end for a reason"],
            InjectedBug::Stale => ["reads are current"],
            InjectedBug::ShrinkHistory => ["histories don't shrink"],
            InjectedBug::GhostOnline => ["presence is correct"],
            InjectedBug::CallCurrent => ["positions are correct"],
            // These need a placement operation; `migrations.rs` covers them.
            InjectedBug::ServeBothSides | InjectedBug::MoveWithoutDedup | InjectedBug::MoveWithoutMarks => continue,
            // This needs two clusters; a harness scenario covers it.
            InjectedBug::ServeAfterMove => continue,
            // The node keeps a removed replica, so the replicas never match the map.
            InjectedBug::ServeAfterRemoval => ["liveness"],
            // The replica that received the snapshot diverges. A retried send there would be another symptom of the
            // same bug.
            InjectedBug::ForgetDedup | InjectedBug::LoseCursors | InjectedBug::Diverge => ["replicas agree"],
        };
        // Seeds known to catch the rarer bugs. A stale entry only makes the search longer.
        let first = match bug {
            InjectedBug::DropDelivery | InjectedBug::Corrupt | InjectedBug::Invent | InjectedBug::CallCurrent => 20,
            InjectedBug::ServeAfterRemoval => 14,
            InjectedBug::TakeBackReceipts => 11,
            InjectedBug::DragAlong => 10,
            _ => 0,
        };
        let found = find_violation(first, &checks, |options| options.injected_bug = Some(bug));
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} was not detected");
    }
}
