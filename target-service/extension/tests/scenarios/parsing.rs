//! Tests of scenario parsing: valid files, and the message and location of each error.

use firedrill::scenario::*;
use firedrill_chat::workload::{SignUpEntry, class};
use proptest::prelude::*;

const GOOD: &str = "\
version: 2
name: leader-kill-under-load
description: A killed leader is replaced, and no acknowledged message is lost.
seed: 42
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 4 }
load:
  - send: { users: 500, size: 256B }
    rate: 300/s
steady_state: { for: 3s, timeout: 30s, require: [\"send.success >= 99.9%\", \"send.p99 < 50ms\"] }
steps:
  - at: 5s
    kill: { leader_of: { shard: 0 } }
    heal_after: 4s
  - when: { event: leader_elected, timeout: 10s }
    transfer_leader: { shard: 0, to: any_follower }
expect:
  recovery: [\"send.time_to_recover < 2s\", \"deliver.drained < 5s\"]
  checks: all
repeat: 5
";

/// Parses `GOOD` with `piece` replaced.
fn with(piece: &str, replacement: &str) -> Result<LoadedScenario, ScenarioError> {
    assert!(GOOD.contains(piece), "{piece} occurs in GOOD");
    read("s.yaml", &GOOD.replacen(piece, replacement, 1))
}

#[test]
fn project_rejects_settings_that_running_nodes_would_ignore() {
    with("shards: 4", "shards: 4, project: chat").expect("the shard count describes the cluster");
    for (fields, fragment) in [
        ("project: chat, inject_bug: corrupt", "remove `inject_bug`"),
        ("project: chat, gateways: 1", "remove `gateways`"),
        ("project: 'a=b'", "not a Compose project name"),
    ] {
        let rejected = with("shards: 4", fields).expect_err(fields).to_string();
        assert!(rejected.contains(fragment), "{fields}: {rejected}");
    }
}

#[test]
fn single_node_has_no_peer_plane() {
    let parse = |nodes: u32, plane: &str| {
        let text = format!(
            "version: 2\nname: one\ndescription: One node.\nsystem: {{ preset: etcd, nodes: {nodes} }}\n\
             steps: [{{ at: 1s, loss: {{ from: all, to: all, percent: 5, plane: {plane} }}, heal_after: 1s }}]\n"
        );
        read("s.yaml", &text).map(drop).map_err(|error| error.to_string())
    };
    assert!(parse(1, "peer").unwrap_err().contains("the system has only one"));
    assert_eq!(
        [parse(2, "peer"), parse(1, "client"), parse(1, "all")],
        [Ok(()), Ok(()), Ok(())]
    );
}

#[test]
fn valid_file_parses() {
    let loaded = read("s.yaml", GOOD).unwrap_or_else(|error| panic!("{}", error.render(false)));
    let scenario = loaded.scenario;
    assert_eq!(scenario.name.as_str(), "leader-kill-under-load");
    let kinds: Vec<&str> = scenario.steps.iter().map(|step| step.fault.kind()).collect();
    assert_eq!(kinds, ["kill", "transfer_leader"]);
    assert_eq!(scenario.steps[0].heal_after.unwrap().as_millis(), 4000);
    assert_eq!(scenario.load[0].send.as_ref().unwrap().devices, 1);
    // The scenario survives a serialisation round trip.
    let again: Scenario = serde_json::from_value(serde_json::to_value(&scenario).unwrap()).unwrap();
    assert_eq!(again, scenario);
}

const KILL: &str = "kill: { leader_of: { shard: 0 } }";
const TRANSFER: &str = "    transfer_leader: { shard: 0, to: any_follower }";

/// Text in `GOOD`, its replacement, the error's line and column, and expected message fragments.
type InvalidCase = (&'static str, &'static str, (u64, u64), &'static [&'static str]);

const INVALID_CASES: &[InvalidCase] = &[
    (
        "    heal_after: 4s",
        "    heal-after: 4s",
        (13, 5),
        &["`heal-after`", "did you mean `heal_after`?"],
    ),
    (
        "    heal_after: 4s",
        "    heal_after: 4",
        (13, 17),
        &["`4`", "500ms, 2s or 1m"],
    ),
    (
        "    heal_after: 4s",
        "    stop: all",
        (13, 5),
        &["`kill`", "`stop`", "two steps"],
    ),
    (
        "    kill: { leader_of: { shard: 0 } }\n",
        "",
        (11, 5),
        &["exactly one fault", "partition"],
    ),
    (KILL, "kill: leader\n    jitter:", (13, 5), &["`jitter` has no value"]),
    (
        KILL,
        "kil: { leader_of: { shard: 0 } }",
        (12, 5),
        &["`kil`", "did you mean `kill`?"],
    ),
    (
        KILL,
        "kill: { leader_off: { shard: 0 } }",
        (12, 13),
        &["`leader_off`", "did you mean `leader_of`?"],
    ),
    (KILL, "kill: { leader_of: { shard: 9 } }", (12, 11), &["shard 9"]),
    (KILL, "kill: { node: n7 }", (12, 11), &["`n7`", "n1, n2, n3"]),
    (KILL, "kill: { zone: europe }", (12, 11), &["`europe`", "a, b, c"]),
    ("  - at: 5s\n    kill", "  - kill", (11, 5), &["needs a time", "at: 5s"]),
    ("seed: 42", "seed: 42\nseed: 43", (5, 1), &["`seed`", "twice"]),
    ("seed: 42", "sead: 42", (4, 1), &["`sead`", "did you mean `seed`?"]),
    ("seed: 42", "seed: -1", (4, 7), &[]),
    ("version: 2", "version: 3", (1, 10), &["version 3", "write version 2"]),
    (
        "version: 2",
        "version: 1\nabout: x",
        (1, 10),
        &["version 1 is not supported"],
    ),
    ("name: leader", "name: Leader", (2, 7), &["lower-case"]),
    ("nodes: 3", "nodes: 99", (5, 35), &["99 nodes", "up to 15"]),
    ("nodes: 3", "node: 3", (5, 28), &["`node`", "did you mean `nodes`?"]),
    (
        "shards: 4",
        "shards: 4, client: etcd",
        (5, 75),
        &["`client`", "kind command"],
    ),
    (
        "zones: [a, b, c]",
        "zones: [a, b, c, d]",
        (5, 45),
        &["4 zones for 3 nodes"],
    ),
    ("rate: 300/s", "rate: 300", (8, 11), &["300/s"]),
    (
        "send: { users: 500, size: 256B }",
        "put: { keys: 5 }",
        (7, 10),
        &["does not support `put`"],
    ),
    ("users: 500", "users: 1", (7, 20), &["`users: 1`", "2 to"]),
    ("size: 256B", "size: 1B", (7, 31), &["`1B`"]),
    (
        "send.p99 < 50ms",
        "send.p98 < 50ms",
        (9, 75),
        &["`p98`", "did you mean"],
    ),
    (
        "send.p99 < 50ms",
        "send.time_to_recover < 50ms",
        (9, 75),
        &["`time_to_recover`", "expect.recovery"],
    ),
    ("for: 3s", "for: 40s", (9, 22), &["`for: 40s`", "30s"]),
    (
        "send.time_to_recover < 2s",
        "put.time_to_recover < 2s",
        (17, 14),
        &["`put`"],
    ),
    (
        "send.time_to_recover < 2s",
        "send.drained < 2s",
        (17, 14),
        &["deliver.drained"],
    ),
    (
        "    kill: { leader_of: { shard: 0 } }",
        "    flap: { partition: { all_nodes: true }, on: 1s, off: 1s, times: 2 }",
        (13, 17),
        &["ends by itself"],
    ),
    (
        "send.time_to_recover < 2s",
        "send[fault:3-kill].time_to_recover < 2s",
        (17, 14),
        &["fault `3-kill`"],
    ),
    (
        "checks: all",
        "checks: [lost-aked]",
        (18, 12),
        &["`lost-aked`", "did you mean `lost-acked`?"],
    ),
    ("checks: all", "checks: none", (18, 11), &["`none`"]),
    (
        "shards: 4 }",
        "shards: 4, registry: { mode: naive } }",
        (5, 77),
        &["`registry` requires gateways", "add `gateways: 1`"],
    ),
    (
        "shards: 4 }",
        "gateways: 1, registry: { members: 65 } }",
        (5, 90),
        &["`members: 65` is out of range", "1 to 64"],
    ),
    (
        "shards: 4 }",
        "gateways: 9 }",
        (5, 66),
        &["`gateways: 9` is out of range", "1 to 8 per zone"],
    ),
    (
        "shards: 4 }",
        "gateways: 1, discovery: { admit_over: 2h } }",
        (5, 94),
        &["`admit_over: 2h` is out of range", "at most 1h"],
    ),
    (
        "shards: 4 }",
        "gateways: 1, discovery: { hosted_by: main } }",
        (5, 93),
        &[
            "`main` is not a system with its own discovery service",
            "under `systems`",
        ],
    ),
    (
        "shards: 4 }",
        "gateways: 1, discovery: { capacity: 0.5/s } }",
        (5, 92),
        &["is too low", "at least 1/s"],
    ),
    (
        "shards: 4 }",
        "spares: 13 }",
        (5, 35),
        &["16 nodes and spares are too many", "up to 15"],
    ),
    (
        TRANSFER,
        "    remove_nodes: { nodes: [n3] }",
        (15, 19),
        &["n3 is a member of the placement group", "spares: 2"],
    ),
    (
        TRANSFER,
        "    add_nodes: { nodes: [n4] }",
        (15, 16),
        &["no node `n4`", "the nodes are n1, n2, n3"],
    ),
    (
        TRANSFER,
        "    migrate: { shards: [4], to: all }",
        (15, 14),
        &["no shard 4"],
    ),
    (
        TRANSFER,
        "    migrate: { shards: some, to: all }",
        (15, 24),
        &["expected a list of shards", "`all`"],
    ),
    (
        TRANSFER,
        "    undrain_zone: { zone: d }",
        (15, 19),
        &["no zone `d`", "the zones are a, b, c"],
    ),
    ("repeat: 5", "repeat: 0", (19, 9), &["1 to 1000"]),
    (
        "shards: 4 }",
        "cohorts: { a: { share_percent: 60, protocol: 2 } } }",
        (5, 65),
        &["add up to 60%"],
    ),
    (
        "repeat: 5",
        "incident: { event: x, date: 4.10.21, lasted: x, mechanism: x, confidence: documented, time_scale: 2, timeline: [{ after: 0s, what: x }] }",
        (19, 29),
        &["`4.10.21` is not a valid date"],
    ),
    (
        "repeat: 5",
        "incident: { time_scale: 0, event: x, date: 2021-10-04, lasted: x, mechanism: x, confidence: documented, timeline: [{ after: 0s, what: x }] }",
        (19, 25),
        &["`time_scale: 0` is out of range"],
    ),
    ("repeat: 5", "repeat: [", (0, 0), &[]),
    ("description: A", "description: !!binary A", (0, 0), &[]),
    (
        "system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 4 }\n",
        "",
        (1, 1),
        &["no system"],
    ),
];

#[test]
fn errors_have_location_and_remedy() {
    let mut invalid = Vec::new();
    for (piece, replacement, (line, column), fragments) in INVALID_CASES {
        let error = with(piece, replacement).expect_err(replacement);
        let text = error.to_string();
        for fragment in fragments.iter().filter(|fragment| !text.contains(**fragment)) {
            invalid.push(format!("{replacement}: `{fragment}` is not in: {text}"));
        }
        let first = &error.problems[0];
        let exact = (first.line, first.column) == (*line, *column);
        // For YAML syntax errors, any location in the file is accepted.
        if !exact && (*line > 0 || first.line == 0 || first.column == 0) {
            invalid.push(format!("{replacement}: expected at {line}:{column}: {text}"));
        }
        if !error.render(false).contains(&format!("s.yaml:{}", first.line)) {
            invalid.push(format!("{replacement}: no location in {}", error.render(false)));
        }
    }
    assert!(invalid.is_empty(), "{}", invalid.join("\n"));
}

#[test]
fn multiple_problems_are_reported_together() {
    let text = GOOD
        .replace("users: 500", "users: 1")
        .replace("repeat: 5", "repeat: 0")
        .replace("nodes: 3", "nodes: 2");
    let error = read("s.yaml", &text).unwrap_err();
    assert_eq!(error.problems.len(), 3, "{error}");
    assert!(error.problems.is_sorted_by_key(|problem| problem.line));
}

#[test]
fn hostile_input_is_rejected_with_a_location() {
    let mut bomb = "a: &a [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for (this, last) in "bcdefghij".chars().zip("abcdefghi".chars()) {
        bomb += &format!("{this}: &{this} [{}]\n", vec![format!("*{last}"); 9].join(", "));
    }
    let deep = format!("{GOOD}claims: {}", "[".repeat(10_000));
    let deep_blocks: String = (0..200).map(|depth| format!("{}a:\n", " ".repeat(depth))).collect();
    let large = format!("{GOOD}# {}", "x".repeat(BYTES_MAX));
    let many = format!("{GOOD}claims: {{ now: [{}] }}", "a,".repeat(60_000));
    for (what, text) in [
        ("an alias bomb", bomb.as_str()),
        ("a deep flow", &deep),
        ("deep blocks", &deep_blocks),
        ("a huge file", &large),
        ("many values", &many),
        ("nothing", ""),
        ("a word", "hello"),
        ("a list", "- 1"),
        ("two documents", &format!("{GOOD}---\n{GOOD}")),
        ("noise", "\u{1}\u{2}%!@{}[]&*\n\t- :"),
        ("an unknown anchor", "version: *nowhere"),
        ("not a number", &GOOD.replace("seed: 42", "seed: .nan")),
    ] {
        let error = read("s.yaml", text).expect_err(what);
        let shown = error.render(false);
        assert!(shown.len() < 8_000, "{what}: {} bytes", shown.len());
        assert!(what == "a huge file" || error.problems[0].line > 0, "{what}: {error}");
    }
    fuzz_load(b"\xff\xfe\x00");
}

#[test]
fn huge_counts_are_rejected_without_iterating() {
    for (from, to) in [("shards: 4", "shards: 4294967295"), ("nodes: 3", "nodes: 4294967295")] {
        let text = GOOD.replace(from, to);
        assert_ne!(text, GOOD);
        let error = read("s.yaml", &text).expect_err(to).to_string();
        assert!(
            error.contains("4294967295") && error.contains("is out of range") | error.contains("are out of range"),
            "{error}"
        );
    }
}

#[test]
fn steps_can_target_spares() {
    let text = GOOD.replace("nodes: 3", "nodes: 3, spares: 2").replace(
        "transfer_leader: { shard: 0, to: any_follower }",
        "remove_nodes: { nodes: [n5] }",
    );
    let loaded = read("s.yaml", &text).unwrap_or_else(|error| panic!("{}", error.render(false)));
    let topology = loaded.scenario.system.unwrap().topology();
    let nodes: Vec<(&str, &str)> = topology.nodes.iter().map(|node| (&*node.name, &*node.zone)).collect();
    assert_eq!(nodes, [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "a"), ("n5", "b")]);
    assert_eq!(topology.placement_members.len(), 3);
    let error = read("s.yaml", &GOOD.replace("nodes: 3", "nodes: 3, spares: 0")).unwrap_err();
    assert!(error.to_string().contains("remove it"), "{error}");
}

#[test]
fn multiple_systems_must_be_named() {
    let text = GOOD
        .replace("system: {", "systems: { w: {")
        .replace("shards: 4 }", "shards: 4 }, t: { kind: messaging, nodes: 1 } }");
    let error = read("s.yaml", &text).unwrap_err();
    assert!(error.to_string().contains("name one: t, w"), "{error}");
    let text = text
        .replace("rate: 300/s", "rate: 300/s\n    system: w")
        .replace("heal_after: 4s", "heal_after: 4s\n    system: w")
        .replace("to: any_follower }", "to: any_follower }\n    system: x");
    let error = read("s.yaml", &text).unwrap_err();
    assert!(
        error.problems.len() == 1 && error.to_string().contains("no system `x`"),
        "{error}"
    );
    assert!(read("s.yaml", &text.replace("system: x", "system: w")).is_ok());
}

#[test]
fn spillover_needs_one_other_system_with_users() {
    let good = "version: 2\nname: two\ndescription: Two.\n\
        systems: { t: { kind: messaging, nodes: 3 }, w: { kind: messaging, nodes: 3 }, x: { kind: messaging, nodes: 3 } }\n\
        load:\n  - { send: { users: 9 }, rate: 9/s, system: w }\n  \
        - { sign_up: { spillover: { of: w, return_percent: 30 } }, rate: 1/s, system: t }\n";
    let loaded = read("s.yaml", good).unwrap_or_else(|error| panic!("{error}"));
    let sign_up = loaded.scenario.load[1].settings::<SignUpEntry>(class::SIGN_UP).unwrap();
    assert_eq!(sign_up.spillover.as_ref().unwrap().after.as_millis(), 2000);
    let again = "  - { sign_up: { spillover: { of: w } }, rate: 1/s, system: x }\n";
    for (invalid, fragments) in [
        (good.replace("of: w", "of: t"), "not another system"),
        (good.replace("of: w", "of: v"), "not another system"),
        (good.replace("of: w", "of: x"), "`x` has no users"),
        (good.replace("return_percent: 30", "return_percent: 130"), "0 to 100"),
        (good.replace("of: w", "of: w, after: 1ms"), "10ms to 10m"),
        (format!("{good}{again}"), "users can move only once"),
    ] {
        let error = read("s.yaml", &invalid).unwrap_err();
        assert!(
            error.problems.len() == 1 && error.to_string().contains(fragments),
            "{fragments}: {error}"
        );
    }
}

#[test]
fn every_fault_example_is_a_valid_step() {
    for kind in firedrill_fault::all() {
        let text = GOOD
            .replace("kill: { leader_of: { shard: 0 } }\n    heal_after: 4s", kind.example)
            .replace("nodes: 3", "nodes: 3, spares: 1, gateways: 1");
        let loaded = read("s.yaml", &text).unwrap_or_else(|error| panic!("{}", error.render(false)));
        assert_eq!(loaded.scenario.steps[0].fault.kind(), kind.name);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn yaml_like_text_never_panics(text in "([a-z]{1,4}: ?|- |[\\[\\]{},&*|>!\"'#\n ]|[0-9]{1,3}(ms|s|/s)?|é){0,60}") {
        fuzz_load(text.as_bytes());
    }
}

const COMMAND: &str = "\
version: 2
name: external
description: An external system is tested.
system:
  kind: command
  nodes: 3
  command: [server, --id, \"{name}\", --listen, \"{port:client}\", --peers, \"{peers}\"]
  env: { DATA: \"{dir}/data\" }
  ports: [client, peer]
  peers: \"{name}={address:peer}\"
  ready: { tcp: client }
  client: tcp
load:
  - request: { send: ping, expect: pong }
    rate: 10/s
steady_state: { for: 1s, timeout: 9s }
";

#[test]
fn command_system_is_started_or_attached() {
    let system = |fields: &str| {
        format!(
            "version: 2
name: s
description: Containers.
system: {{ kind: command, nodes: [web, store], ready: {{ tcp: client }}, client: http, {fields} }}
load:
  - request: {{}}
    rate: 10/s
"
        )
    };
    read("s.yaml", &system("attach: { web: 8080 }")).expect("attach is valid");
    let image = read("s.yaml", &system("image: i, listens: { client: 80, peer: 81 }"))
        .expect("an image without a command is valid");
    assert_eq!(image.scenario.systems()[0].1.port_names(), ["client", "peer"]);
    for (fields, fragment) in [
        ("zones: [a]", "`attach` for running containers"),
        ("command: [server], project: shop", "use it with `attach`"),
        ("attach: {}", "no node receives load"),
        ("attach: { webs: 8080 }", "did you mean `web`?"),
        ("attach: { web: 8080 }, command: [server]", "remove it or `command`"),
        (
            "command: [server], volumes: { /data: . }",
            "`volumes` requires an image",
        ),
        ("command: [server], image: i, volumes: { data: . }", "such as `/data`"),
        ("command: [server], egress: [db]", "write it like `localhost:5432`"),
        (
            "command: [server], listens: { client: 80 }, egress: ['localhost:80']",
            "give them another one in `listens`",
        ),
        (
            "image: i, ports: [client], listens: { clint: 80 }",
            "did you mean `client`?",
        ),
    ] {
        let rejected = read("s.yaml", &system(fields)).expect_err(fields).to_string();
        assert!(rejected.contains(fragment), "{fields}: {rejected}");
    }
    let composed = |fields: &str| {
        let nodes = "compose: c.yml, services: [web, store], attach: { web: 8080 }";
        system(fields).replace("nodes: [web, store]", nodes)
    };
    let loaded = read("s.yaml", &composed("")).expect("compose is valid");
    assert_eq!(loaded.scenario.systems()[0].1.topology().nodes[1].name, "store");
    for (fields, fragment) in [
        ("image: i", "remove it or `image`"),
        ("nodes: 2", "remove it or `nodes`"),
    ] {
        let rejected = read("s.yaml", &composed(fields)).expect_err(fields).to_string();
        assert!(rejected.contains(fragment), "{fields}: {rejected}");
    }
    let rejected = read(
        "s.yaml",
        &composed("").replace("services: [web, store]", "nodes: [web]"),
    );
    assert!(
        rejected
            .expect_err("no services")
            .to_string()
            .contains("both or neither")
    );
}

#[test]
fn placeholder_errors_point_at_their_line() {
    read("s.yaml", COMMAND).expect("valid command system");
    for (piece, replacement, line, fragments) in [
        (
            "{port:client}",
            "{prot:client}",
            7,
            ["`{prot:client}`", "did you mean `port`"],
        ),
        (
            "{port:client}",
            "{port:clent}",
            7,
            ["`{port:clent}`", "did you mean `client`"],
        ),
        ("{name}", "{name", 7, ["unmatched", "{{"]),
        ("{dir}", "{dir:x}", 8, ["takes no argument", "{dir}"]),
        (
            "{address:peer}",
            "{port:peer}",
            10,
            ["bypass the links", "{address:peer}"],
        ),
        (
            "{name}={address",
            "{dir}={address",
            10,
            ["unknown placeholder `{dir}`", "it is one of"],
        ),
        (
            "[client, peer]",
            "[cliemt, peer]",
            9,
            ["no port is named `client`", "add it"],
        ),
        (
            "{ send: ping, expect: pong }",
            "{ path: /x }",
            14,
            ["does not support `path`", "remove it"],
        ),
    ] {
        assert!(COMMAND.contains(piece), "{piece}");
        let error = read("s.yaml", &COMMAND.replacen(piece, replacement, 1)).expect_err(replacement);
        let text = error.to_string();
        assert!(
            fragments.iter().all(|fragment| text.contains(fragment)),
            "{replacement}: {text}"
        );
        assert!(
            error.problems.iter().any(|problem| problem.line == line),
            "{replacement}: {text}"
        );
    }
}

#[test]
fn invalid_http_settings_are_rejected() {
    let good = "\
version: 2
name: https
description: Orders are posted over TLS.
system: { kind: command, nodes: 1, command: [shop], ready: { http: /up }, client: http, tls: { ca: ca.pem } }
load:
  - request: { method: POST, path: /orders, headers: { X-Token: t }, body: '{}', status: 201 }
    rate: 10/s
steady_state: { for: 1s, timeout: 5s }
expect: { checks: all }
";
    read("s.yaml", good).unwrap_or_else(|error| panic!("{}", error.render(false)));
    for (piece, invalid, message) in [
        (
            "load:",
            "load:\n  - { request: { path: /other }, rate: 10/s }",
            "one kind of request",
        ),
        ("POST", "post", "not an HTTP method"),
        ("/orders", "/new orders", "not a valid path"),
        ("X-Token", "X Token", "`X Token` is invalid"),
        ("201", "[201, 20]", "[201, 20]` is invalid"),
        ("client: http", "client: tcp", "`tls` needs"),
    ] {
        let error = read("s.yaml", &good.replace(piece, invalid)).unwrap_err().render(false);
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn omitted_system_of_a_load_is_the_only_system() {
    let with = |loads: &str| {
        let head = "version: 2\nname: x\ndescription: y\nsystem: { kind: messaging, nodes: 3 }\n";
        let send = "{ send: { users: 2, devices: 1 }, rate: 1/s }";
        read("x.yaml", &format!("{head}load: [{send}, {loads}]\n"))
    };
    with("{ open: {}, rate: 1/s, system: main }").expect("the send load provides the users");
    let error = with("{ sign_up: { spillover: { of: main, after: 1s } }, rate: 1/s }").expect_err("its own users");
    assert!(error.to_string().contains("`main` is not another system"), "{error}");
}
