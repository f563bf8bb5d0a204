//! Tests cleanup and reporting after a run ends abnormally.

use std::{fs, path::Path, process::Stdio, time::Duration};

use firedrill_backend::{
    SweepReport,
    journal::{JournalAction, StateDir},
    procfs::{self, MARKER},
};
use firedrill_core::history;

use super::{
    deployment::{RunContext, lease_of},
    error::Halt,
    lifecycle::{RunFuture, dirty, spawn_with},
    live::RunOutcome,
    run::{Launch, Run},
};
use crate::{
    plan::{self, Plan},
    scenario,
};

const SCENARIO: &str = "\
version: 2
name: panics
description: Nothing of it is ever played.
system: { kind: command, nodes: 3, command: [echo], ready: { tcp: client }, client: etcd }
load:
  - put: { keys: 5, size: 128B }
    rate: 5/s
steps:
  - at: 1s
    kill: leader
    heal_after: 4s
";

fn plan(yaml: &str) -> Plan {
    let loaded = scenario::read("panics.yaml", yaml).unwrap_or_else(|error| panic!("{}", error.render(false)));
    plan::plan(&loaded, None, "process").unwrap()
}

/// Runs `body` in place of the normal sequence and returns the outcome.
async fn ended(dir: &Path, body: for<'a> fn(&'a mut Run, &'a RunContext) -> RunFuture<'a>) -> RunOutcome {
    let (mut launch, controls) = Launch::prepare(plan(SCENARIO), Some(dir.join("run"))).unwrap();
    launch.state = StateDir::at(&dir.join("state"));
    spawn_with(launch, body);
    let ended = tokio::time::timeout(Duration::from_secs(60), controls.feed.outcome()).await;
    ended.expect("the run ends")
}

fn document(dir: &Path) -> serde_json::Value {
    serde_json::from_slice(&fs::read(dir.join("run/run.json")).unwrap()).unwrap()
}

/// Starts an orphan process with the run's marker, then panics.
fn leaves_a_process<'a>(_: &'a mut Run, context: &'a RunContext) -> RunFuture<'a> {
    Box::pin(async {
        context
            .journal
            .begin(JournalAction::Start { node: "n1".into() })
            .unwrap();
        // Passes the marker, which is unique to this run, to the test.
        fs::write(context.dir.join("marker"), context.journal.run()).unwrap();
        let orphan = std::process::Command::new("sleep")
            .arg("600")
            .env(MARKER, context.journal.run())
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        drop(orphan);
        panic!("on purpose")
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_is_cleaned_up_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let ended = ended(dir.path(), leaves_a_process).await;
    assert_eq!(ended.exit_code, 1, "{:?}", ended.reasons);
    assert!(
        ended.reasons.iter().any(|reason| reason.contains("on purpose")),
        "{:?}",
        ended.reasons
    );
    let run = fs::read_to_string(dir.path().join("run/marker")).unwrap();
    assert_eq!(procfs::marked(&run), [], "the orphan process was killed");
    assert_eq!(StateDir::at(&dir.path().join("state")).pointers().unwrap(), []);
    let recorded = history::read(&dir.path().join("run").join(history::FILE_NAME)).unwrap();
    assert_eq!(recorded.torn, None, "the history is finished");
    assert_eq!(document(dir.path())["exit_code"], 1);
}

/// Makes the run's state pointer impossible to remove, then panics.
fn leaves_a_pointer<'a>(_: &'a mut Run, context: &'a RunContext) -> RunFuture<'a> {
    Box::pin(async {
        let runs = context.dir.join("../state/runs");
        let pointer = fs::read_dir(&runs).unwrap().next().unwrap().unwrap().path();
        fs::remove_file(&pointer).unwrap();
        fs::create_dir_all(pointer.join("a")).unwrap();
        panic!("on purpose")
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_cleanup_after_panic_reports_dirty_host() {
    let dir = tempfile::tempdir().unwrap();
    let ended = ended(dir.path(), leaves_a_pointer).await;
    assert_eq!(ended.exit_code, 8, "{:?}", ended.reasons);
    for word in ["on purpose", "firedrill heal"] {
        assert!(
            ended.reasons.iter().any(|reason| reason.contains(word)),
            "{:?}",
            ended.reasons
        );
    }
    assert_eq!(document(dir.path())["exit_code"], 8);
}

/// Makes the analysis panic, and then waits as a phase would.
fn breaks_the_analysis<'a>(run: &'a mut Run, _: &'a RunContext) -> RunFuture<'a> {
    Box::pin(async {
        run.analysis.read(|_| panic!("on purpose")).unwrap_err();
        loop {
            run.tick().await?;
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_in_the_analysis_ends_the_run_as_an_internal_error() {
    let dir = tempfile::tempdir().unwrap();
    let ended = ended(dir.path(), breaks_the_analysis).await;
    assert_eq!(ended.reasons, ["the analysis panicked: on purpose"]);
    assert_eq!(ended.exit_code, 1);
    assert_eq!(StateDir::at(&dir.path().join("state")).pointers().unwrap(), []);
    let checked = firedrill_analysis::verdict::analyze(&dir.path().join("run")).unwrap();
    assert_eq!((checked.exit().code(), checked.torn), (1, None));
}

fn is_stopped<'a>(_: &'a mut Run, _: &'a RunContext) -> RunFuture<'a> {
    Box::pin(async { Err(Halt::Interrupted) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_run_reports_interruption() {
    let dir = tempfile::tempdir().unwrap();
    let ended = ended(dir.path(), is_stopped).await;
    assert_eq!((ended.exit_code, ended.interrupted), (130, true), "{:?}", ended.reasons);
}

#[test]
fn failed_sweep_reports_leftovers_and_remedy() {
    let swept = |left: &[&str]| SweepReport {
        run: "old".into(),
        left: left.iter().map(|left| (*left).to_owned()).collect(),
        ..SweepReport::default()
    };
    assert_eq!(dirty(&[swept(&[])]), None);
    let text = dirty(&[swept(&[]), swept(&["process 9 still runs"])]).unwrap();
    for part in ["run old", "process 9", "firedrill heal"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn lease_outlasts_longest_planned_fault() {
    let long = plan(&SCENARIO.replace("heal_after: 4s", "heal_after: 2h"));
    assert!(lease_of(&long) > Duration::from_secs(2 * 3600), "{:?}", lease_of(&long));
}
