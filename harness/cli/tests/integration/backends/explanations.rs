//! Tests that an outage of real processes is explained, and that a cluster can be driven by hand.

use std::{process::Stdio, time::Duration};

use firedrill::base::RunClock;
use serde_json::{Value, json};

use super::applications::{run, scenario, store_command};
use crate::{
    common::{Bench, assert_output, text},
    runner::block_on,
};

const SECRET: &str = "open-sesame";

/// The store floods its log, and takes 1.5 s to start. Its own clock gives the truth about the time of a line.
pub(super) fn start_up_delay_of_a_dependency_is_its_own_stage(isolation: &str) {
    let steps = json!([{ "at": "0s", "kill": "db.n1", "heal_after": "700ms" }]);
    let (bench, mut scenario) = (Bench::new(), scenario("{db.n1.address:client}", steps));
    let script = r#"seq -f 'hello %g' 9000 | tr 0-9 a-j; echo a rare line; sleep 0.3; seq -f 'loading row %g' 20000; sleep 1.5; echo "warm with $DB_PASSWORD at $(date +%s%N)"; exec "$@""#;
    let db = &mut scenario["systems"]["db"];
    db["command"] = ["sh", "-c", script, "sh"]
        .map(str::to_owned)
        .into_iter()
        .chain(store_command())
        .collect();
    (db["isolation"], db["nodes"], db["env"]["DB_PASSWORD"]) = (isolation.into(), 1.into(), SECRET.into());
    db["milestones"] = json!({ "restart": ["warm * at"] });
    assert_output(&run(&bench, &scenario), 0, &["n1.db logged: warm with [redacted] at"]);
    let result = bench.json("out/run.json");
    let outage = &result["outages"][0];
    let stages = outage["stages"].as_array().unwrap();
    assert_eq!(
        json!(Vec::from_iter(stages[..3].iter().map(|it| &it["kind"]))),
        json!(["fault", "restart", "reconnect"]),
        "{outage:#}"
    );
    let number = |value: &Value| value.as_f64().unwrap();
    assert!(number(&stages[1]["length_interval_ms"][1]) >= 1500.0, "{outage:#}");

    let written_ns: f64 = stages[1]["evidence"]
        .as_str()
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let started: jiff::Timestamp = result["started"].as_str().unwrap().parse().unwrap();
    let written_ms = (written_ns - started.as_nanosecond() as f64) / 1e6 - number(&outage["from_ms"]);
    assert!(
        written_ms <= number(&stages[1]["end_interval_ms"][1]) + 5.0,
        "{written_ms} {outage:#}"
    );

    let flood = outage["new_templates"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["template"] == "loading row <*>");
    assert_eq!(flood.unwrap()["count"], 20_000, "{outage:#}");
    assert_eq!(outage["errors"][0]["sample"], "item", "{outage:#}");
    assert!(
        outage["happenings"]
            .to_string()
            .contains("n1.db refused a connection from n1.main"),
        "{outage:#}"
    );
    let history = text(&bench.output(&["history", "out", "--type", "log"]));
    assert!(history.contains("a rare line"));
    assert!(history.contains("warm with") && !history.contains(SECRET) && history.lines().count() < 500);
}

/// Ends a cluster that a failed test has left running.
struct LiveCluster(Bench);

impl LiveCluster {
    /// Starts the front on its store, and returns the pid of the controller too.
    fn up() -> (Self, i32) {
        let cluster = Self(Bench::new());
        cluster.0.write(
            "shop.yaml",
            format!("{:#}", scenario("{db.n1.address:client}", json!([]))),
        );
        let output = cluster.expect(&["up", "shop.yaml", "--detach"], 0, &["ready"]);
        let pid = output
            .split_once("(pid ")
            .and_then(|it| it.1.split_once(')'))
            .unwrap()
            .0
            .parse()
            .unwrap();
        (cluster, pid)
    }

    fn expect(&self, args: &[&str], code: i32, fragments: &[&str]) -> String {
        let output = self.0.output(&[&["cluster"], args].concat());
        assert_output(&output, code, fragments);
        text(&output)
    }
}

impl Drop for LiveCluster {
    fn drop(&mut self) {
        self.0.output(&["cluster", "down"]);
    }
}

pub(super) fn faults_by_hand_get_a_verdict_and_become_a_scenario() {
    let (cluster, _) = LiveCluster::up();
    cluster.expect(&["up", "shop.yaml"], 2, &["is running already"]);
    cluster.expect(&["inject", "kill: db.n9"], 3, &["n9"]);
    cluster.expect(&["inject", "kill: db.n1"], 0, &["manual-1-kill"]);
    let status = cluster.expect(&["status"], 0, &["fault manual-1-kill on n1"]);
    let down = Vec::from_iter(
        status
            .lines()
            .filter(|it| it.contains("DOWN"))
            .filter_map(|it| it.split(' ').next()),
    );
    assert_eq!(down, ["n1.db"], "{status}");
    cluster.expect(&["logs", "n1", "--tail", "1"], 0, &["n1 | failed "]);
    cluster.expect(&["exec", "n1.db", "--", "true"], 2, &["is not running"]);
    cluster.expect(
        &["exec", "n2.db", "--", "sh", "-c", "hostname; ls data; exit 9"],
        9,
        &["n2\n"],
    );
    cluster.expect(&["heal"], 0, &["healed manual-1-kill"]);
    cluster.expect(
        &["down"],
        0,
        &["PASS", "fault manual-1-kill was healed", "scenario.yaml"],
    );
    cluster.expect(&["status"], 2, &["no cluster `default`"]);

    let again = cluster
        .0
        .output(&["run", "runs/cluster-1/scenario.yaml", "--out", "again"]);
    assert_output(&again, 0, &["fault 1-kill was healed"]);
    let lasted = |file: &str| {
        let fault = &cluster.0.json(file)["faults"][0];
        fault["heal_requested_ms"].as_f64().unwrap() - fault["effective_ms"].as_f64().unwrap()
    };
    assert!(lasted("again/run.json") > 0.9 * lasted("runs/cluster-1/run.json"));
}

pub(super) fn recorded_step_keeps_the_word_off() {
    let (cluster, _) = LiveCluster::up();
    let step = "exec: { on: db.n1, command: [echo, off] }";
    cluster.expect(&["inject", step], 0, &["manual-1-exec"]);
    // The run may be too short for a verdict. The scenario is written anyway.
    cluster.0.output(&["cluster", "down"]);
    let recorded: Value = serde_saphyr::from_str(&cluster.0.read("runs/cluster-1/scenario.yaml")).unwrap();
    assert_eq!(recorded["steps"][0]["exec"]["command"], json!(["echo", "off"]));
}

pub(super) fn nothing_outlives_a_killed_controller() {
    let (cluster, pid) = LiveCluster::up();
    cluster.expect(&["inject", "freeze: db.n2"], 0, &[]);
    let watchers = [["cluster", "logs", "--follow"], ["cluster", "status", "--watch"]].map(|args| {
        let mut command = cluster.0.firedrill(&args);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    });
    let shell = cluster
        .0
        .firedrill(&["cluster", "exec", "n1", "--", "sh", "-c", "touch entered; sleep 600"])
        .spawn()
        .unwrap();
    let dir = cluster.0.path("runs").canonicalize().unwrap();
    // Each node, and the shell, works in a directory of the run.
    let survivors = || {
        let processes = std::fs::read_dir("/proc").unwrap().flatten();
        processes
            .filter(|it| it.path().join("cwd").read_link().is_ok_and(|cwd| cwd.starts_with(&dir)))
            .count()
    };
    let wait_until = |is_done: &dyn Fn() -> bool| {
        block_on(super::rig::with_timeout(async {
            while !is_done() {
                RunClock::start().sleep(Duration::from_millis(20)).await;
            }
        }));
    };
    wait_until(&|| {
        dir.join("cluster-1")
            .join(firedrill::controller::NODE_DATA)
            .join("main/n1/entered")
            .exists()
    });
    assert!(survivors() >= 4);
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).unwrap();
    wait_until(&|| survivors() == 0);
    for mut child in watchers.into_iter().chain([shell]) {
        assert!(!child.wait().unwrap().success());
    }
    // The nodes can be gone a moment before the controller's own files are closed.
    wait_until(&|| cluster.0.output(&["cluster", "status"]).status.code() != Some(1));
    cluster.expect(&["status"], 2, &["no cluster `default`"]);
}
