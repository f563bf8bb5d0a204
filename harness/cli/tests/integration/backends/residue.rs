//! A killed harness leaves no containers or networks: its guard removes them immediately, and the next run's sweep
//! removes any that remain.
//!
//! Set `FIREDRILL_RESIDUE_SEEDS=50` to kill the harness at 50 seeded random times.

use std::{path::Path, process::Command, time::Duration};

use firedrill::{
    backend::{
        self, NodeSignal,
        docker::left_by,
        journal::{self, JournalAction, StateDir},
    },
    base::{RngStreams, RunClock},
};
use rand::Rng as _;

use super::{
    cli::Running,
    rig::{Rig, with_timeout},
    roles::{ROLE, program},
};

/// Default number of seeds.
const SEEDS: u64 = 3;
/// The harness is killed within this time of its start, which is long enough to cover each of its steps at least once.
const KILL_WINDOW_MS: u64 = 6000;
/// Interval between checks for remaining resources.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Acts as a harness that starts, freezes and kills two nodes in a loop until it is killed.
pub(super) async fn harness(dir: &Path) {
    let rig = Rig::at("docker", dir).await;
    let nodes = [rig.node("n1", "relay").await, rig.node("n2", "relay").await];
    let names = nodes.each_ref().map(|node| node.name.clone());
    loop {
        for node in &nodes {
            rig.start(node).await;
        }
        eprintln!("ready");
        rig.backend.signal(&names, NodeSignal::Stop).await.unwrap();
        rig.backend.signal(&names, NodeSignal::Kill).await.unwrap();
    }
}

/// Starts a harness, which is killed on drop.
fn start(dir: &Path) -> Running {
    Running::of(Command::new(program()).env(ROLE, format!("harness {}", dir.display())))
}

fn run_in(dir: &Path) -> Option<String> {
    let pointers = StateDir::at(&dir.join("state")).pointers().unwrap();
    pointers.into_iter().next().map(|pointer| pointer.run)
}

pub(super) async fn next_start_sweeps_after_kill_at_any_time() {
    let clock = RunClock::start();
    let seeds = std::env::var("FIREDRILL_RESIDUE_SEEDS");
    let seeds = seeds.map_or(SEEDS, |seeds| {
        seeds.parse().expect("FIREDRILL_RESIDUE_SEEDS is a number")
    });
    for seed in 0..seeds {
        let dir = tempfile::tempdir().unwrap();
        let instant = RngStreams::new(seed).stream("kill").next_u64() % KILL_WINDOW_MS;
        let harness = start(dir.path());
        clock.sleep(Duration::from_millis(instant)).await;
        drop(harness);
        let Some(run) = run_in(dir.path()) else {
            println!("seed {seed}: killed after {instant} ms, before it had done anything");
            continue;
        };
        let before = left_by(&run).await.unwrap().len();
        let state = StateDir::at(&dir.path().join("state"));
        let swept = backend::sweep(&state, clock).await.unwrap();
        assert!(swept.iter().all(|run| run.left.is_empty()), "seed {seed}: {swept:?}");
        let left = left_by(&run).await.unwrap();
        assert!(left.is_empty(), "seed {seed}, killed after {instant} ms: {left:?}");
        println!("seed {seed}: killed after {instant} ms, {before} resources before the sweep, none after");
    }
}

pub(super) async fn guard_cleans_up_without_sweep() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = start(dir.path());
    harness.until("ready");
    let run = run_in(dir.path()).unwrap();
    // Two networks, two address holders and at least one node container.
    assert!(left_by(&run).await.unwrap().len() > 4);
    drop(harness);
    with_timeout(async {
        while !left_by(&run).await.unwrap().is_empty() {
            RunClock::start().sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    let replay = journal::read(&dir.path().join("undo.journal")).unwrap();
    let system = "main".to_owned();
    assert_eq!(
        replay.outstanding,
        [JournalAction::Containers { system }],
        "no sweep was involved"
    );
}
