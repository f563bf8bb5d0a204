//! Tests runs through a driver, and `firedrill driver test`.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    time::Duration,
};

use firedrill::check::Verdict;
use firedrill_analysis::verdict::analyze;
use serde_json::{Value, json};

use super::{
    cli::{Run, Scenario},
    fake_broker::{STATUS_DELAY_MS, SYNC_TIME, command},
};
use crate::common::{Bench, assert_output, text};

/// Returns a scenario for a broker with `traits`. It guarantees `exactly_once` and `ordered`, unless the traits include
/// `at_least_once` or `unordered`.
fn scenario(traits: &str, steps: Value) -> Scenario {
    let delivery = traits.split(',').find(|it| *it == "at_least_once");
    let order = (!traits.contains("unordered")).then_some("ordered");
    let guarantee = Vec::from_iter(order.into_iter().chain(delivery.or(Some("exactly_once"))));
    Scenario::new(steps).with(json!({
        "system": { "nodes": 2, "client": null, "driver": command(traits), "guarantee": guarantee },
        "load": [{ "put": { "keys": 1, "size": "64B" }, "rate": "60/s", "timeout": "500ms" }],
        "steady_state": { "require": ["put.success >= 90%", "put.p99 < 2s", "deliver.p99 < 2s"] },
        "settle": { "stable_for": "500ms" },
    }))
}

/// A broker's traits, and the exit code and parts of the output of a run against it.
pub(super) const BROKERS: [(&str, i32, &[&str]); 14] = [
    ("one-replica", 0, &[]),
    ("drops", 7, &["check lost-acked is violated"]),
    ("queue,drops", 7, &["check lost-acked is violated"]),
    ("forgets", 7, &["check lost-acked is violated"]),
    ("duplicates", 7, &["check duplicate-delivered is violated"]),
    ("queue,reorders", 7, &["check sender-reorder is violated"]),
    ("queue,invents", 7, &["check phantom is violated"]),
    // A weaker guarantee allows duplicates and reordering, but not loss.
    ("duplicates,at_least_once", 0, &["duplicate-delivered occurred 1 times"]),
    ("queue,reorders,unordered", 0, &["sender-reorder occurred 1 times"]),
    ("queue,drops,at_least_once,unordered", 7, &["nothing left to deliver"]),
    // A failing driver is inconclusive even after a violation.
    ("duplicates,crashes", 5, &["exited with status 3", "out of luck"]),
    ("duplicates,stalls", 5, &["stalled"]),
    ("duplicates,ignores", 5, &["did not answer request"]),
    ("duplicates,garbles", 5, &["without a valid `outcome`"]),
];

pub(super) fn broker_gets_its_verdict(traits: &str) {
    let (_, exit, fragments) = BROKERS.into_iter().find(|case| case.0 == traits).unwrap();
    let run = scenario(traits, json!([])).expect(exit, fragments);
    if exit != 5 {
        let lost = u32::from(traits.contains("drops") || traits == "forgets");
        assert_eq!(run.json["data_loss"]["lost"], lost);
    }
    if traits.contains("at_least_once") || traits.contains("unordered") {
        assert_output(&run.bench.output(&["check", "out"]), exit, fragments);
    }
}

pub(super) fn stall_below_the_configured_limit_is_tolerated() {
    let mut scenario = scenario("stalls", json!([])).with(json!({ "validity": { "driver_stall": "10s" } }));
    scenario.0["load"][0]["timeout"] = "10s".into();
    scenario.expect(0, &[]);
}

pub(super) fn unusable_driver_or_guarantee_is_not_blamed_on_the_system() {
    for (key, value, exit, text) in [
        ("driver", &["no-such-driver"][..], 4, "needs the driver"),
        ("driver", &["true"], 5, "exited with status 0"),
        ("guarantee", &["ordered"], 3, "list one of `exactly_once`"),
        ("guarantee", &["at_least_once", "exactly_once"], 3, "list one of"),
    ] {
        let scenario = scenario("correct", json!([])).system(json!({ key: value }));
        scenario.expect(exit, &[text]);
    }
}

pub(super) fn validate_and_run_refuse_what_the_driver_lacks() {
    let kill = json!([{ "at": "0s", "kill": "leader", "heal_after": "300ms" }]);
    let with_load = |traits, load: Value| {
        let guarantee = load.get("register").is_none().then_some(["exactly_once"]);
        let mut scenario = scenario(traits, json!([])).system(json!({ "guarantee": guarantee }));
        (scenario.0["load"], scenario.0["steady_state"]) = (json!([load]), json!({ "for": "1s" }));
        scenario
    };
    let bench = Bench::new();
    let validate = |scenario: &Scenario| {
        bench.write("x.yaml", scenario.to_string());
        assert_output(&bench.output(&["validate", "x.yaml"]), 0, &["add --start-driver"]);
        bench.output(&["validate", "--start-driver", "x.yaml"])
    };
    assert_output(&validate(&scenario("queue", kill.clone())), 0, &["ok "]);
    let profiles = json!({ "profiles": { "big": { "description": "X.", "set": { "steps": kill } } } });
    assert_output(
        &validate(&scenario("no-status", json!([])).with(profiles)),
        4,
        &["`reports_status`"],
    );
    let budget = json!({ "expect": { "slo": ["deliver.p99 < 1s"] } });
    let without_consumer = scenario("no-consumer", json!([]));
    assert_output(&validate(&without_consumer), 0, &["ok "]);
    assert_output(&validate(&without_consumer.with(budget)), 4, &["`consumes`"]);
    assert_output(
        &validate(&scenario("queue,no-consumer", json!([]))),
        4,
        &["`lost-acked`"],
    );
    let groups = json!({ "users": 4, "devices": 2, "topics": 1, "consumer_groups": true });
    for (scenario, feature) in [
        (scenario("no-status", kill), "`reports_status`"),
        (
            with_load("queue", json!({ "send": { "users": 4 }, "rate": "9/s" })),
            "`sessions`",
        ),
        (
            with_load(
                "queue",
                json!({ "put": { "keys": 1, "read_every": "1s" }, "rate": "9/s" }),
            ),
            "`reads`",
        ),
        (
            with_load("queue", json!({ "register": { "keys": 1 }, "rate": "9/s" })),
            "`registers`",
        ),
        (
            with_load(
                "announces-more",
                json!({ "register": { "keys": 1, "reads": "local" }, "rate": "9/s" }),
            ),
            "`local_reads`",
        ),
        (
            with_load("announces-more", json!({ "send": groups, "rate": "9/s" })),
            "`consumer_groups`",
        ),
    ] {
        assert_output(&validate(&scenario), 4, &["refused", feature]);
        scenario.expect(5, &[feature]);
    }
}

pub(super) fn leader_kills_wait_for_replicas_and_measure_failover_without_terms() {
    let steps = json!([{ "at": "0s", "every": "1500ms", "times": 2, "kill": "leader", "heal_after": "300ms" }]);
    let run = scenario("queue", steps).expect(0, &[]);
    let analysis = analyze(&run.bench.path("out")).unwrap();
    let [first, second] = &analysis.history.faults[..] else {
        panic!("expected two faults");
    };
    assert_ne!(first.targets, second.targets, "the second kill hits the new leader");
    let pause = second.effective.unwrap().since(first.heal_requested.unwrap());
    assert!(pause >= SYNC_TIME - Duration::from_millis(100), "{pause:?}");
    let row = analysis
        .rows()
        .find(|row| row.fault == first.id && row.class.name() == "deliver")
        .unwrap();
    assert!(
        row.failover_ms.value().is_some() && row.detect_ms.value().is_none(),
        "{row:?}"
    );
    let is_wide = |bound: f64| bound >= STATUS_DELAY_MS.into();
    assert!(row.failover_ms.bound().is_some_and(is_wide));
    let consensus = analysis.findings.iter().find(|it| it.name == "consensus").unwrap();
    assert_eq!(consensus.verdict, Verdict::NotExercised);
    let delays = analysis.history.systems["main"].events::<firedrill::history::DriverDelay>();
    assert!(delays.count() > 10);
}

/// The second shard, which holds none of the load's keys, never serves again after a node was down.
pub(super) fn each_shard_is_a_target_and_has_a_probe() {
    let sharded = |traits, shard| {
        let steps = json!([{ "at": "0s", "kill": { "leader_of": { "shard": shard } }, "heal_after": "300ms" }]);
        let mut scenario =
            scenario(traits, steps).with(json!({ "system": { "shards": 2 }, "settle": { "timeout": "3s" } }));
        scenario.0["load"][0]["probe"] = "20/s".into();
        scenario
    };
    let run = sharded("sharded", 1).expect(7, &["on shard:1 succeeded"]);
    assert_eq!(run.json["faults"][0]["targets"], json!(["n2"]));
    let unprobed = scenario("sharded", json!([])).system(json!({ "shards": 2 }));
    unprobed.expect(3, &["could get no traffic"]);
    sharded("sharded", 2).expect(3, &["no shard 2"]);
    sharded("correct", 1).expect(5, &["does not support `shards`"]);
}

fn restart_replica(traits: &str) -> Scenario {
    let steps = json!([{ "at": "0s", "kill": { "node": "n2" }, "heal_after": "500ms" }]);
    scenario(traits, steps).with(json!({ "settle": { "timeout": "4s" } }))
}

pub(super) fn replica_that_never_catches_up_is_a_violation() {
    let expected = "n2 kept reporting that it, or a replica that follows it, is not in sync";
    restart_replica("diverges").expect(7, &[expected]);
}

pub(super) fn lost_replica_is_inconclusive() {
    restart_replica("loses-replica").expect(5, &["not in sync, at the end of `settle.timeout`"]);
}

pub(super) fn node_needs_a_replica_if_the_leader_may_miss_one() {
    let scenario = scenario("one-replica,silent-leader", json!([]));
    let scenario = scenario.with(json!({ "steady_state": { "timeout": "3s" } }));
    scenario.expect(5, &["a replica that is not in sync"]);
}

/// A driver's traits, and the exit code and parts of the output of `firedrill driver test`.
pub(super) const CONFORMANCE: [(&str, i32, &[&str]); 4] = [
    ("immortal", 7, &["FAILED   exits when its standard input ends"]),
    ("correct", 0, &["passed   a put is sent at most once"]),
    ("retries", 7, &["a put arrived 2 times"]),
    ("optimistic", 7, &["Drain succeeded", "ReadLog succeeded"]),
];

pub(super) fn driver_test_names_each_defect(traits: &str) {
    let (_, exit, fragments) = CONFORMANCE.into_iter().find(|case| case.0 == traits).unwrap();
    let bench = Bench::new();
    let output = bench
        .firedrill(&["driver", "test", "--"])
        .args(command(traits))
        .output();
    assert_output(&output.unwrap(), exit, fragments);
}

pub(super) fn live_driver_test_finds_a_changed_body() {
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = node.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in node.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]).and_then(|_| stream.write_all(b"H"));
        }
    });
    for (traits, exit, line) in [
        ("correct", 0, "passed   the consumer has them"),
        // The changed canary counts as an item.
        ("truncates", 7, "FAILED   ReadLog returns them in order: it returned 4"),
        ("queue,truncates", 7, "FAILED   the consumer has them"),
    ] {
        let bench = Bench::new();
        let mut test = bench.firedrill(&["driver", "test", "--address", &address, "--"]);
        assert_output(&test.args(command(traits)).output().unwrap(), exit, &[line]);
    }
    let bench = Bench::new();
    let mut test = bench.firedrill(&[
        "driver",
        "test",
        "--address",
        &address,
        "--address",
        "127.0.0.1:1",
        "--",
    ]);
    let output = test.args(command("correct")).output().unwrap();
    assert_output(&output, 7, &["FAILED   puts through each node"]);
}

pub(super) fn driver_on_the_nodes_network_uses_host_names_and_gets_the_faults() {
    let steps = json!([
        { "at": "0s", "reset": { "from": "all", "to": "all", "plane": "client" }, "heal_after": "1s" },
        { "at": "2s", "connections": { "to": "all", "max": 100 }, "heal_after": "100ms" },
    ]);
    let scenario = scenario("by-name,at_least_once,unordered", steps)
        .role("http 0.0.0.0:7000")
        .system(json!({ "driver_network": "nodes", "listens": { "client": 7000 } }))
        .with(json!({ "expect": { "recovery": ["put.worst_gap > 800ms"] } }));
    let bench = Bench::new();
    let output = bench.run(&scenario.to_string(), &["--keep-data"]);
    let log = Run::of(bench, &output, 0, &[])
        .bench
        .read("out/systems/main/driver.log");
    assert!(log.contains("idle: Err(ConnectionReset)"), "{log}");
}

pub(super) fn driver_that_bypasses_a_cut_is_inconclusive() {
    for traits in ["bypasses", "bypasses,routes"] {
        let steps = json!([{ "at": "0s", "isolate": { "target": "all", "plane": "client" }, "heal_after": "1s" }]);
        scenario(traits, steps).expect(5, &["although it was confirmed cut off from clients"]);
    }
}

pub(super) fn password_reaches_the_driver_but_not_the_run_directory() {
    const PASSWORD: &str = "correct horse";
    let account = json!({ "credentials": { "username": "app", "password_env": "TEST_PASSWORD" } });
    let run = |traits, exit, fragments: &[&str]| {
        let (bench, yaml) = (Bench::new(), scenario(traits, json!([])).system(account.clone()));
        let mut command = bench.command(&yaml.to_string(), &["--keep-data"]);
        let output = command.env("TEST_PASSWORD", PASSWORD).output().unwrap();
        Run::of(bench, &output, exit, fragments)
    };
    let leaky = run("leaks", 0, &[]);
    let history = text(&leaky.bench.output(&["history", "out"]));
    assert!(history.contains("denied for [redacted]") && !history.contains(PASSWORD));
    let log = leaky.bench.read("out/systems/main/driver.log");
    assert!(
        log.contains("out: [redacted]") && log.contains("error: [redacted]"),
        "{log}"
    );
    let mut search = std::process::Command::new("grep");
    let found = search
        .args(["-rl", PASSWORD])
        .arg(leaky.bench.path("out"))
        .output()
        .unwrap();
    assert_eq!(found.status.code(), Some(1), "{}", text(&found));

    run("correct", 5, &["does not support `credentials`"]);
    let unset = scenario("leaks", json!([])).system(account);
    unset.expect(4, &["set the environment variable TEST_PASSWORD"]);
}
