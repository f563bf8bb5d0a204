//! End-to-end tests with two systems in one run: one is partitioned, the other stays healthy, and users spill over to
//! it.

use std::collections::BTreeSet;

use firedrill::history::{self, Event};
use serde_json::Value;

use crate::common::{Bench, text};
use firedrill_chat::history::ChatSubject;

/// The fault targets `w`. `t` sorts first, so code that just picks the first system fails the test.
const SCENARIO: &str = "version: 2
name: two-systems
description: Two services in one run, of which one is hit, and people who have enough of it.
seed: 7
systems:
  t: { kind: messaging, nodes: 1, shards: 2 }
  w: { kind: messaging, nodes: 3, shards: 1 }
load:
  - send: { users: 20, devices: 1, size: 128B }
    rate: 20/s
    system: w
  - send: { users: 20, devices: 1, size: 128B }
    rate: 20/s
    system: t
  - sign_up: { again_percent: 0, at_once_percent: 0, spillover: { of: w, after: 1s, return_percent: 50 } }
    rate: 30/s
    system: t
steady_state: { for: 1s, timeout: 60s }
steps:
  - at: 500ms
    partition: { all_nodes: true }
    heal_after: 6s
    system: w
settle: { stable_for: 1s, timeout: 30s }
expect:
  recovery: [\"send[system:w].downtime > 3s\"]
  slo: [\"send[system:w].success < 95%\", \"send[system:t].success >= 95%\"]
  checks: [lost-acked, account, duplicate-stored]
status_interval: 500ms
";

pub(super) fn fault_is_attributed_to_its_system_and_users_spill_over() {
    let bench = Bench::new();
    let output = bench.run(SCENARIO, &["--backend=sim"]);
    let run = bench.json("out/run.json");
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));

    let fault = &run["faults"][0];
    assert_eq!(
        (&fault["id"], &fault["outcome"]),
        (&"1-partition".into(), &"installed".into()),
        "{fault}"
    );
    let rows = run["recovery"].as_array().expect("a table");
    let systems = |fault: &str| -> BTreeSet<&str> {
        let of = rows.iter().filter(|row| row["fault"] == fault);
        of.filter_map(|row| row["system"].as_str()).collect()
    };
    assert_eq!(
        systems("1-partition"),
        BTreeSet::from(["t", "w"]),
        "users spill over, so the fault can affect both"
    );
    assert_eq!(fault["system"], "w");
    assert_eq!(systems("run"), BTreeSet::from(["t", "w"]));
    for budget in run["budgets"].as_array().expect("budgets") {
        assert_eq!(budget["verdict"], "pass", "{budget}");
    }
    for system in ["t", "w"] {
        let logs = bench.path("out/logs").join(system);
        assert!(logs.is_dir(), "{}", logs.display());
    }
    let summary = text(&output);
    for name in ["t.send", "w.send", "t.run", "w.run"] {
        assert!(summary.contains(name), "{name} in {summary}");
    }
    assert_spillover(&bench, &run);
}

pub(super) fn bystander_survives_30x_load_on_shared_discovery() {
    let scenario = include_str!("../../scenarios/chat/overload/shared-directory.yaml");
    let (bench, scenario) = (Bench::new(), format!("{scenario}status_interval: 500ms\n"));
    let output = bench.run(&scenario, &["--backend=sim"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    let has_discovery = |system| bench.path("out/logs").join(system).join("directory.log").is_file();
    assert_eq!((has_discovery("gone"), has_discovery("bystander")), (true, false));
    let run = bench.json("out/run.json");
    let peak_ratio = |system: &str| {
        let of = run["discovery"].as_array()?.iter().find(|it| it["system"] == system)?;
        Some(of["peak_per_s"].as_f64()? / of["steady_per_s"].as_f64()?)
    };
    assert!(
        peak_ratio("gone").is_some_and(|peak_ratio| peak_ratio.is_finite() && peak_ratio >= 30.0),
        "{}",
        run["discovery"]
    );
    assert!(
        peak_ratio("bystander").is_some_and(|peak_ratio| peak_ratio < 2.0),
        "{}",
        run["discovery"]
    );
}

/// Asserts that users from `w` signed up at `t` with their own numbers, each only once.
fn assert_spillover(bench: &Bench, run: &Value) {
    let recorded = history::read(&bench.path("out").join(history::FILE_NAME)).expect("a history");
    let mut sign_ups: Vec<(String, u64)> = Vec::new();
    let mut summary = None;
    for event in &recorded.events {
        match event {
            Event::Op(op) if op.system == "t" && op.session != 0 && op.last => {
                if let Some(ChatSubject::Account { phone, user, .. }) = op.subject.get()
                    && phone.starts_with("+999001")
                {
                    sign_ups.push((phone.clone(), user.unwrap_or(0)));
                }
            }
            Event::Harness(it) if it.text.contains("gave up and signed up at t") => summary = Some(it.text.clone()),
            _ => {}
        }
    }
    let distinct: BTreeSet<&String> = sign_ups.iter().map(|(phone, _)| phone).collect();
    assert!(sign_ups.len() >= 10, "{sign_ups:?}");
    assert_eq!(distinct.len(), sign_ups.len(), "each user signs up once");
    let summary = summary.expect("the history has a spillover summary");
    assert!(
        summary.starts_with(&format!("of 20 users of w, {} gave up", sign_ups.len())),
        "{summary}"
    );
    let mut checks = run["checks"].as_array().expect("checks").iter();
    let account = checks
        .find(|it| it["name"] == "account")
        .expect("the account check ran");
    assert_ne!(account["verdict"], "fail", "{account}");
}
