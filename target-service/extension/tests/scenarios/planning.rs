//! Tests planning and its errors.

use std::path::Path;

use firedrill_core::base::Exit;

use firedrill::{
    plan::*,
    scenario::{self, LoadedScenario},
};

const SCENARIO: &str = "\
version: 2
name: small
description: A kill, a flap and a transfer.
seed: 42
system: { kind: messaging, nodes: 3, zones: [a, b], shards: 2, login_limit: 90/s, election_timeout: 200ms }
load:
  - send: { users: 50, devices: 2, size: 1KiB }
    rate: { steps: [{ rate: 10/s, for: 5s }, { rate: 20/s, for: 1s }] }
    retry: { attempts: 3, base: 10ms, cap: 1s }
    probe: 20/s
steps:
  - at: 5s
    kill: { leader_of: { shard: 0 } }
    heal_after: 4s
  - at: 6s
    flap: { partition: { all_nodes: true }, on: 4s, off: 3s, times: 5 }
  - when: { event: leader_elected, timeout: 10s }
    transfer_leader: { shard: 0, to: any_follower }
expect:
  recovery: [\"send.time_to_recover < 2s\"]
";

fn read(text: &str) -> LoadedScenario {
    scenario::read("small.yaml", text).unwrap_or_else(|error| panic!("{}", error.render(false)))
}

#[test]
fn plan_is_resolved_and_round_trips() {
    let plan = plan(&read(SCENARIO), None, "process").unwrap();
    assert_eq!(
        (plan.seed, plan.repeat, plan.drain_timeout.as_millis()),
        (42, 1, 30_000)
    );
    let ids: Vec<&str> = plan.steps.iter().map(|step| step.id.as_str()).collect();
    assert_eq!(ids, ["1-kill", "2-flap", "3-transfer_leader"]);
    assert_eq!(plan.steps[0].at, Start::At { ms: 5000 });
    assert_eq!(plan.steps[0].heal_after_ms, Some(4000));
    // 6 s, five bursts of 4 s and four gaps of 3 s.
    assert_eq!(plan.steps_end_ms(), 38_000);
    assert_eq!(plan.steady_state.require[0].text, "send.success >= 99%");
    assert_eq!(plan.loads[0].retry.attempts, 3);
    // The plan round-trips through JSON and YAML.
    let json = serde_json::to_value(&plan).unwrap();
    assert_eq!(serde_json::from_value::<Plan>(json).unwrap(), plan);
    let yaml = firedrill::plan::to_yaml(&plan).unwrap();
    assert_eq!(serde_saphyr::from_str::<Plan>(&yaml).unwrap(), plan);
}

#[test]
fn planning_is_deterministic_and_seed_overrides() {
    let loaded = read(SCENARIO);
    assert_eq!(
        plan(&loaded, Some(7), "process").unwrap(),
        plan(&loaded, Some(7), "process").unwrap()
    );
    assert_eq!(plan(&loaded, Some(7), "process").unwrap().seed, 7);
}

#[test]
fn batch_interval_is_at_most_one_tick() {
    let read = |interval| {
        let text = SCENARIO.replace("shards: 2,", &format!("shards: 2, batch_interval: {interval},"));
        scenario::read("small.yaml", &text)
            .map(drop)
            .map_err(|error| error.render(false))
    };
    assert_eq!(read("6ms"), Ok(()));
    assert!(read("7ms").unwrap_err().contains("`7ms` is too long"));
}

#[test]
fn recorded_plan_is_complete() {
    let planned = plan(&read(SCENARIO), None, "process").unwrap();
    let json = serde_json::to_value(firedrill::plan::record(&planned).unwrap()).unwrap();
    let recorded = firedrill::plan::RecordedPlan::parse(&json).unwrap();
    assert_eq!(
        (&recorded.expect, &recorded.validity),
        (&planned.expect, &planned.validity)
    );
    assert_eq!(recorded.systems[0].kind, "messaging");
    assert_eq!(recorded.steps[0].id, "1-kill");
}

#[test]
fn errors_name_the_missing_backend_or_capability() {
    let error = plan(&read(SCENARIO), None, "proces").unwrap_err();
    assert_eq!(error.exit(), Exit::Invalid);
    assert!(error.to_string().contains("did you mean `process`"), "{error}");

    let command = SCENARIO
        .replace(
            "kind: messaging, nodes: 3, zones: [a, b], shards: 2, login_limit: 90/s, election_timeout: 200ms",
            "kind: command, nodes: 3, command: [echo], ready: { tcp: client }, client: tcp",
        )
        .replace("send: { users: 50, devices: 2, size: 1KiB }", "request: {}")
        .replace("{ leader_of: { shard: 0 } }", "leader")
        .replace("send.", "request.")
        .replace("leader_elected", "steady")
        .replace(
            "    transfer_leader: { shard: 0, to: any_follower }",
            "    stop: { node: n2 }",
        );
    let error = plan(&read(&command), None, "process").unwrap_err();
    assert_eq!(error.exit(), Exit::Capability);
    assert!(error.to_string().contains("`1-kill` needs observe"), "{error}");
    assert!(
        plan(
            &read(&command.replace("kill: leader", "kill: { node: n1 }")),
            None,
            "process"
        )
        .is_ok()
    );

    let power = command.replace("kill: leader", "power_loss: all");
    let error = plan(&read(&power), None, "process").unwrap_err();
    assert!(error.to_string().contains("volatile_disk"), "{error}");
    let on_disks = power
        .replace("kind: command,", "kind: command, disk: volatile,")
        .replace("[echo]", "[echo, \"{disk}\"]");
    assert_ne!(on_disks, power);
    assert!(plan(&read(&on_disks), None, "process").is_ok());
}

#[cfg(feature = "docker")]
#[test]
fn capability_error_suggests_a_backend() {
    let limited = SCENARIO.replace(
        "kill: { leader_of: { shard: 0 } }",
        "limit: { target: { node: n1 }, cpu_percent: 20 }",
    );
    let error = plan(&read(&limited), None, "process").unwrap_err();
    assert_eq!(error.exit(), Exit::Capability);
    let message = error.to_string();
    assert!(
        message.contains("`1-limit` needs limits") && message.ends_with("use `--backend docker`"),
        "{message}"
    );
    assert!(plan(&read(&limited), None, "docker").is_ok());
    // The Docker backend does not support `disk` for external systems, so no backend is suggested.
    let command =
        "kind: command, command: [echo, \"{disk}\"], disk: volatile, ready: { tcp: client }, client: tcp, nodes: 3";
    let on_disks = format!(
        "version: 2\nname: small\ndescription: It can't be.\nsystem: {{ {command} }}\nload: [{{ request: {{}}, rate: 10/s }}]\n\
         steps: [{{ at: 1s, limit: {{ target: {{ node: n1 }}, cpu_percent: 20 }} }}]\n"
    );
    let error = plan(&read(&on_disks), None, "process").unwrap_err();
    assert!(error.to_string().ends_with("see `firedrill list backends`"), "{error}");
}

#[test]
fn table_shows_timeline() {
    let text = table(&plan(&read(SCENARIO), None, "process").unwrap());
    for piece in [
        "messaging, 3 nodes, 2 shards, zones a b, at most 90 log-ins/s",
        "50 accounts x 2 devices = 100 sessions",
        "5s ",
        "1-kill",
        "healed after 4s",
        "ends by itself after 32s",
        "when a leader is elected, within 10s",
        "recovery  send.time_to_recover < 2s",
        "checks    all",
    ] {
        assert!(text.contains(piece), "`{piece}` is not in:\n{text}");
    }
}

#[test]
fn expression_classes_are_history_classes() {
    for class in firedrill_core::history::Class::all().iter().map(|class| class.name()) {
        let parsed: firedrill_core::history::Class = serde_json::from_value(class.into()).unwrap();
        assert_eq!(parsed.name(), class);
    }
}

#[test]
fn plan_keeps_scenario_path() {
    let loaded = read(SCENARIO);
    assert_eq!(
        Path::new(&plan(&loaded, None, "process").unwrap().path),
        Path::new("small.yaml")
    );
}

#[test]
fn gateway_settings_get_defaults() {
    let text = SCENARIO.replace(
        "shards: 2,",
        "shards: 2, gateways: 2, discovery: { ttl: 1s, health_rule: on },",
    );
    let plan = plan(&read(&text), None, "process").unwrap();
    let expected = "2 gateways per zone (TTL 1000 ms, negative TTL 5000 ms, health rule on, registry digests)";
    assert!(table(&plan).contains(expected), "{}", table(&plan));
}
