//! Tests that a scenario is rejected, at the right line, if it has a selector or setting that would be ignored.

use firedrill::scenario;

const TWO_SYSTEMS: &str = "\
version: 2
name: x
description: X.
systems:
  chat: { kind: messaging, nodes: 3, zones: [a, b], cohorts: { old: { share_percent: 100, protocol: 1 } } }
  web: { kind: command, nodes: 3, zones: [c], command: [web], ready: { tcp: client }, client: http }
load:
  - { send: { users: 10 }, rate: 10/s, system: chat }
  - { request: {}, rate: 10/s, system: web }
steps:
  - { at: 1s, kill: { node: n1 }, heal_after: 1s, system: web }
  - { at: 3s, flap: { partition: { all_nodes: true }, on: 1s, off: 1s, times: 2 }, system: chat }
  - { at: 9s, rolling_restart: { gate: none }, system: chat }
";

/// Appends `last_line` to `start`. It must be valid if `expected` is empty, and otherwise have that error.
#[track_caller]
fn check(start: &str, last_line: &str, expected: &str) {
    let text = format!("{start}{last_line}\n");
    let error = scenario::read("x.yaml", &text)
        .err()
        .map(|it| it.to_string())
        .unwrap_or_default();
    let place = format!("x.yaml:{}:", text.lines().count());
    match expected {
        "" => assert_eq!(error, "", "{last_line}"),
        _ => assert!(
            error.starts_with(&place) && error.contains(expected),
            "{last_line}: {error}"
        ),
    }
}

pub(super) fn selectors_must_select_something_that_is_measured() {
    for (section, expr, expected) in [
        ("slo", "send[zone:a,fault:2-flap.2].success > 9%", ""),
        ("slo", "send[system:chat,fault:1-kill].success > 9%", ""),
        ("slo", "send[cohort:old,fault:every].p90 < 1s", ""),
        ("slo", "send[fault:1-stop].success > 9%", "no fault `1-stop`"),
        ("slo", "send[fault:1-kill.1].success > 9%", "no fault `1-kill.1`"),
        ("slo", "send[fault:2-flap.3].success > 9%", "no fault `2-flap.3`"),
        ("slo", "send[zone:a,cohort:old].success > 9%", "cannot be combined"),
        ("slo", "send[zone:a,zone:b].success > 9%", "given twice"),
        ("slo", "send[zone:c].success > 9%", "no zone `c` in system chat"),
        ("slo", "request[zone:c].success > 9%", "the clients have no zones"),
        ("slo", "request[cohort:old].success > 9%", "the clients have no cohorts"),
        (
            "slo",
            "send[system:web].success > 9%",
            "no load generates `send` operations in system web",
        ),
        ("recovery", "send[fault:2-flap].failover < 1s", ""),
        ("recovery", "send[zone:a].failover < 1s", "covers all clients"),
        ("recovery", "request.failover < 1s", "never measured"),
        ("recovery", "send[fault:1-kill].downtime < 1s", ""),
        ("operations", "operation[fault:3-rolling_restart].failed < 1", ""),
        (
            "operations",
            "operation[fault:1-kill].failed < 1",
            "not an admin operation",
        ),
        ("operations", "operation[zone:a].failed < 1", "covers all clients"),
    ] {
        check(TWO_SYSTEMS, &format!("expect: {{ {section}: ['{expr}'] }}"), expected);
    }
    for selector in ["zone:a", "cohort:old", "fault:every"] {
        let line = format!("steady_state: {{ require: ['send[{selector}].success > 9%'] }}");
        check(TWO_SYSTEMS, &line, "not available during the run");
    }
}

const HEADER: &str = "version: 2\nname: x\ndescription: X.\n";

fn command(keys: &str) -> String {
    format!("system: {{ kind: command, nodes: 1, command: [web], ready: {{ tcp: client }}, {keys} }}")
}

pub(super) fn each_request_key_is_rejected_by_the_clients_that_lack_it() {
    let schema = scenario::schema();
    let keys = schema["$defs"]["RequestSpec"]["properties"].as_object().unwrap();
    for key in keys.keys().filter(|key| *key != "sessions") {
        let (value, clients): (_, &[_]) = match key.as_str() {
            "path" => ("/", &["http", "grpc_health"]),
            "send" => ("a", &["tcp"]),
            "expect" => ("a", &["tcp", "http"]),
            "headers" => ("{ a: b }", &["http"]),
            "status" | "connections" => ("200", &["http"]),
            "stream" => ("true", &["http"]),
            _ => ("PUT", &["http"]),
        };
        for client in ["tcp", "http", "grpc_health", "driver"] {
            let system = match client {
                "driver" => command("driver: [driver]"),
                _ => command(&format!("client: {client}")),
            };
            let load = format!("load: [{{ request: {{ {key}: {value} }}, rate: 1/s }}]");
            let expected = if clients.contains(&client) {
                ""
            } else {
                "does not support"
            };
            check(&format!("{HEADER}{system}\n"), &load, expected);
        }
    }
}

pub(super) fn framing_headers_must_fit_the_body() {
    for (headers, expected) in [
        ("Content-Length: '3'", ""),
        ("Transfer-Encoding: chunked", ""),
        ("Content-Length: '2'", "`Content-Length: 3`"),
        ("Transfer-Encoding: gzip", "do not fit"),
        ("Transfer-Encoding: chunked, Content-Length: '3'", "do not fit"),
    ] {
        let load = format!("load: [{{ request: {{ body: abc, headers: {{ {headers} }} }}, rate: 1/s }}]");
        check(&format!("{HEADER}{}\n", command("client: http")), &load, expected);
    }
}

pub(super) fn settings_without_an_effect_are_rejected() {
    let start = format!(
        "{HEADER}{}\nload:\n  - {{ request: {{}}, rate: 1/s, probe: 5/s }}\n",
        command("client: http")
    );
    for (line, expected) in [
        (
            "  - { request: {}, rate: 1/s, probe: 9/s }",
            "`probe: 9/s` would not run",
        ),
        ("  - { request: { sessions: 0 }, rate: 1/s }", "`sessions: 0`"),
        (
            "  - { request: {}, rate: 1/s, retry: { attempts: 2, base: 1s, cap: 1s, budget: false, budget_per_s: 1 } }",
            "`budget_per_s: 1` has no effect",
        ),
        (
            "  - { request: {}, rate: 1/s, retry: { attempts: 2, cap: 1s, back_off: false } }",
            "`cap: 1s` has no effect",
        ),
        (
            "  - { request: {}, rate: 1/s, retry: { attempts: 2, cap: 1s } }",
            "`base` is missing",
        ),
        (
            "steps: [{ when: { event: leader_elected, timeout: 1s }, kill: all }]",
            "never occurs",
        ),
        ("expect: { standby_nodes: [n2] }", "no node `n2`"),
        (
            "steps: [{ at: 1s, rolling_restart: { batch: zone, gate: none } }]",
            "`batch: zone` needs zones",
        ),
        (
            "steps: [{ at: 1s, remove_nodes: { nodes: [n1], any_zone: true } }]",
            "`any_zone: true` has no effect",
        ),
    ] {
        check(&start, line, expected);
    }
    for (request, expected) in [
        ("stream: true, excludes: a", "needs the whole body"),
        ("method: HEAD, contains: a", "has no body"),
        ("excludes: ''", "is empty"),
    ] {
        let load = format!("load: [{{ request: {{ {request} }}, rate: 1/s }}]");
        check(&format!("{HEADER}{}\n", command("client: http")), &load, expected);
    }
    let start = format!("{HEADER}load: [{{ request: {{}}, rate: 1/s }}]\n");
    let guarantee = command("driver: [driver], guarantee: [at_least_once]");
    check(&start, &guarantee, "no effect without a `put` or `send` load");
    check(
        &format!("{HEADER}load: [{{ send: {{ users: 10 }}, rate: 1/s }}]\n"),
        "system: { kind: messaging, nodes: 3, login_limit: 90/s, disable_protections: [login_limit] }",
        "`login_limit: 90/s` has no effect",
    );
    for (keys, expected) in [
        ("env: { A: b }", "the disk is unused"),
        ("init: [configure, '{disk}']", ""),
        ("setup: [configure, '{n1.disk}']", ""),
        ("roles: { a: { nodes: [n1], init: [configure, '{disk}'] } }", ""),
    ] {
        check(
            &start,
            &command(&format!("client: tcp, disk: volatile, {keys}")),
            expected,
        );
    }
}

#[track_caller]
fn assert_backend_rejects(backend: &str, key: &str, settings: &str) {
    let system = command(&format!("client: tcp, {settings}"));
    let text = format!("{HEADER}{system}\nload: [{{ request: {{}}, rate: 1/s }}]");
    let plan = firedrill::plan::plan(&scenario::read("x.yaml", &text).unwrap(), None, backend).unwrap();
    let missing = firedrill::plan::missing(&plan).unwrap();
    assert!(missing.contains(&format!("sets `{key}`")), "{missing}");
}

pub(super) fn settings_that_processes_would_ignore_are_rejected() {
    assert_backend_rejects("process", "peers", "peers: '{name}'");
    assert_backend_rejects("process", "volumes", "image: redis, volumes: { /data: '{dir}/data' }");
}

#[cfg(feature = "docker")]
pub(super) fn settings_that_containers_would_ignore_are_rejected() {
    assert_backend_rejects("docker", "isolation", "isolation: proxy");
    assert_backend_rejects("docker", "egress", "egress: ['localhost:5432']");
}

pub(super) fn dependencies_and_their_placeholders_and_targets_must_exist() {
    const START: &str =
        "version: 2\nname: x\ndescription: X.\nload: [{ request: {}, rate: 1/s }]\nsystems: { db: { preset: etcd } }\n";
    let system =
        |keys: &str| format!("system: {{ kind: command, nodes: 1, ready: {{ tcp: client }}, client: http, {keys} }}");
    for (keys, expected) in [
        (
            "depends_on: [db], command: [web, '{db.addresses:client}', '{db.n2.host}']",
            "",
        ),
        ("depends_on: [bd], command: [web]", "no system `bd`"),
        ("depends_on: [db, main], command: [web]", "neither can start"),
        ("command: [web, '{db.hosts}']", "add `depends_on: [db]`"),
        ("depends_on: [db], command: [web, '{db.host}']", "has several nodes"),
        (
            "depends_on: [db], command: [web, '{db.addresses:sql}']",
            "no port is named `sql`",
        ),
        ("command: [web], entry_nodes: [n2]", "no node `n2`"),
        ("command: [web], restart_delay: 1s", "needs `restart: on_exit`"),
    ] {
        check(START, &system(keys), expected);
    }
    let start = format!("{START}{}\n", system("depends_on: [db], command: [web]"));
    for (step, expected) in [
        ("kill: db.leader", ""),
        ("reset: { from: all, to: db }", ""),
        ("kill: leadr", "did you mean `leader`"),
        ("kill: db.n4", "no node `n4`"),
        ("kill: db, system: main", "set `system: db`"),
        ("reset: { from: all, to: db, plane: client }", "remove `plane: client`"),
    ] {
        check(&start, &format!("steps: [{{ at: 0s, {step} }}]"), expected);
    }
}
