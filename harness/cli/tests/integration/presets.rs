//! Tests presets, their overrides, and `--system`.

use firedrill::{
    plan,
    scenario::{self, LoadedScenario, Preset, ScenarioError},
};

use crate::common::{Bench, assert_output};

fn read(system: &str) -> Result<LoadedScenario, ScenarioError> {
    let text = format!("version: 2\nname: x\ndescription: X.\nsystem:\n  preset: valkey\n{system}");
    scenario::read("x.yaml", &text)
}

pub(super) fn overrides_change_only_their_own_keys() {
    let mut expected = serde_json::json!(read("").unwrap().scenario);
    let env = expected["system"]["env"].as_object_mut().unwrap();
    env.insert("OPTIONS".to_owned(), "1.10".into()).unwrap();
    env.remove("FAILOVER_MODE").unwrap();
    expected["system"]["ready"] = serde_json::json!({ "http": "/up" });
    let changed = read("  env: { OPTIONS: 1.10, FAILOVER_MODE: null }\n  ready: { http: /up }\n");
    assert_eq!(serde_json::json!(changed.unwrap().scenario), expected);
}

pub(super) fn errors_point_into_the_scenario_file() {
    for (keys, expected) in [
        ("  nodse: 3\n", "x.yaml:6:3: unknown key `nodse`"),
        ("  stop_timeout: soon\n", "x.yaml:6:17: `soon`"),
        ("  env: { A: a, B: \"{nmae}\" }\n", "x.yaml:6:19: "),
        ("steps:\n  - at: 1s\n    kill: { node: n9 }\n", "x.yaml:8:11: "),
        ("settle: { timeot: 1s }\n", "x.yaml:6:11: unknown key `timeot`"),
        ("  ports: [other]\n", "in the preset's `system.peers`"),
    ] {
        let error = read(keys).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let error = scenario::read("x.yaml", "system: { preset: valky }").unwrap_err();
    let expected = "x.yaml:1:19: unknown preset `valky`; did you mean `valkey`";
    assert!(error.to_string().starts_with(expected), "{error}");
}

pub(super) fn new_scenario_of_each_preset_says_how_to_install_its_server() {
    for preset in Preset::all().iter().filter(|it| it.name != "chat") {
        let bench = Bench::new();
        let run = |args: &[&str]| bench.firedrill(args).env("PATH", bench.path("")).output().unwrap();
        // Presets may start their server through a shell.
        std::os::unix::fs::symlink("/bin/sh", bench.path("sh")).unwrap();
        let file = format!("{}-drill.yaml", preset.name);
        assert_output(&run(&["new", "--system", preset.name]), 0, &[&file]);
        assert_output(
            &run(&["plan", &file]),
            0,
            &[if preset.has_sessions() { "disconnect" } else { "kill" }],
        );
        let output = run(&["run", &file]);
        // Some presets need namespaces, which is reported first.
        if !crate::common::text(&output).contains("docs/isolation.md") {
            assert_output(&output, 4, &["is not installed; install it with: "]);
        }
    }
}

pub(super) fn doctor_names_each_missing_program_until_all_are_installed() {
    let bench = Bench::new();
    bench.write(
        "ours.yaml",
        "system: { preset: nats, driver: [our-driver], requires: [our-tool] }",
    );
    let doctor = |system| {
        bench
            .firedrill(&["doctor", "--system", system])
            .env("PATH", bench.path(""))
            .output()
            .unwrap()
    };
    assert_output(
        &doctor("ours.yaml"),
        4,
        &["firedrill-install ~/servers nats", "`our-driver`"],
    );
    for program in ["nats-server", "our-tool", "our-driver", "sh"] {
        assert_output(&doctor("ours.yaml"), 4, &[&format!("`{program}`, which")]);
        std::os::unix::fs::symlink("/bin/sh", bench.path(program)).unwrap();
    }
    assert_output(&doctor("ours.yaml"), 0, &["installed for ours.yaml"]);
    assert_output(&doctor("nast"), 3, &["nats"]);
}

const OUTAGE: &str = "\
version: 2
name: outage
description: X.
system: { kind: command, nodes: 1, command: [store], ready: { tcp: client }, client: redis }
load: [{ put: { keys: 1 }, rate: 1/s }]
portable:
  description: Y.
  not_carried_over: [the phones]
  timelines:
    - needs: [system.egress]
      steps: [{ at: 1s, kill: { node: n2 } }]
    - needs: [system.zones]
      not_carried_over: [a freeze stands in for the kill]
      steps: [{ at: 1s, freeze: all }]
";

pub(super) fn replay_uses_the_first_timeline_that_fits_the_system() {
    let bench = Bench::new();
    let (outage, system) = (bench.write("scenario.yaml", OUTAGE), bench.path("mine.yaml"));
    for (keys, code, expected) in [
        ("egress: []", 0, &["outage-on-mine", "n2", "the phones"][..]),
        ("zones: [a]", 0, &["a freeze stands in", "the phones"]),
        ("", 4, &["needs `system.egress` or `system.zones`"]),
        ("egress: [], nodes: 1, roles: null", 3, &["n2", ".yaml:11:"]),
        ("zones: [A]", 3, &["mine.yaml:1:35"]),
    ] {
        std::fs::write(&system, format!("system: {{ preset: valkey, {keys} }}")).unwrap();
        let output = bench.output(&["plan", outage.to_str().unwrap(), "--system", system.to_str().unwrap()]);
        assert_output(&output, code, expected);
    }
    let output = bench.output(&["plan", "leader-kill", "--system", "valkey"]);
    assert_output(&output, 4, &["runs only on its own system"]);
}

pub(super) fn scenario_as_the_system_keeps_its_presets_budgets_and_says_that_it_loses_its_own() {
    let bench = Bench::new();
    bench.write(
        "base.yaml",
        "system: { preset: chat }\nexpect: { slo: [send.p99 < 1ms] }",
    );
    let ours = "version: 2\nname: ours\ndescription: X.\nsystem: { preset: ./base.yaml }
load: [{ send: { users: 4 }, rate: 20/s }]\nsteps: [{ at: 0s, kill: leader, heal_after: 1s }]";
    bench.write("ours.yaml", ours);
    let run = ["run", "aws-2025-empty-dns", "--system=ours.yaml", "--backend=sim"];
    assert_output(&bench.output(&run), 6, &["send.p99 <", "its own budgets are not used"]);
}

pub(super) fn outages_plan_on_every_preset_that_has_their_mechanism() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios/outages");
    let outages = scenario::files(&directory).unwrap().into_iter();
    let outages = outages.map(|path| scenario::load(&path).unwrap());
    let (mut planned, mut refused) = (0, Vec::new());
    for outage in outages.filter(|outage| outage.scenario.portable.is_some()) {
        for preset in Preset::all() {
            match outage
                .on_system(preset.name)
                .ok()
                .and_then(|it| plan::plan(&it, None, "process").ok())
            {
                Some(replay) => {
                    let table = plan::table(&replay);
                    assert!(
                        table.contains("not carried over") && !table.contains("$spare"),
                        "{table}"
                    );
                    planned += 1;
                }
                None => refused.push(format!("{} {}", outage.scenario.name, preset.name)),
            }
        }
    }
    assert_eq!(planned + refused.len(), 13 * Preset::all().len());
    // A single node has no peers to lose.
    refused.retain(|it| {
        !["mosquitto", "haproxy", "pgbouncer", "synapse"]
            .iter()
            .any(|name| it.ends_with(name))
    });
    let leaderless = ["ejabberd", "rabbitmq-mqtt"].map(|it| format!("matrix-2025-wrong-wipe {it}"));
    let fixed_size =
        ["mongodb", "patroni", "postgres", "valkey", "valkey-cluster"].map(|it| format!("telegram-2014-surge {it}"));
    assert_eq!(refused, [&leaderless[..], &fixed_size].concat());
}

pub(super) fn scorecard_shows_failures_and_outages_that_do_not_apply() {
    let bench = Bench::new();
    let system = "system: { preset: chat, nodes: 1, zones: [a], shards: 1, replicas: 1, inject_bug: corrupt }
load: [{ send: { users: 4 }, rate: 20/s }]";
    bench.write("ours.yaml", system);
    let run = [
        "run",
        "outages",
        "--system",
        "ours.yaml",
        "--backend",
        "sim",
        "--fail-fast",
        "--out",
        "b",
    ];
    assert_output(
        &bench.output(&run),
        7,
        &["FAIL: 1", "does not apply", "not run", "b/scorecard.html"],
    );
    let card = bench.json("b/scorecard.json");
    assert_eq!(card["rows"].as_array().unwrap().len(), 13);
    assert!(
        bench
            .path("b")
            .join(card["rows"][0]["run"]["dir"].as_str().unwrap())
            .join("report.html")
            .exists()
    );

    bench.write("a/scorecard.json", card.to_string().replace("\"fail\"", "\"pass\""));
    assert_output(&bench.output(&["compare", "a", "b/scorecard.json"]), 6, &["worse"]);
    assert_output(&bench.output(&["compare", "b", "a"]), 5, &["unknown"]);
    // An outage that fails on both sides is no regression, but that says nothing about a run which is missing.
    let mut failed = card.clone();
    failed["rows"] = serde_json::json!([card["rows"][0]]);
    bench.write("a/scorecard.json", failed.to_string());
    assert_output(&bench.output(&["compare", "a", "a"]), 0, &["same"]);
    bench.write("b/scorecard.json", failed.to_string());
    assert_output(
        &bench.output(&["compare", "a", "b"]),
        5,
        &["not every run of the batch"],
    );
    let mut open = card["rows"][0].clone();
    open["verdict"] = "inconclusive".into();
    failed["rows"] = serde_json::json!([card["rows"][0], open]);
    bench.write("c/scorecard.json", failed.to_string());
    assert_output(&bench.output(&["compare", "a", "c"]), 5, &["in B has a verdict"]);
    bench.write("ours.yaml", system.replace("shards", "shard"));
    assert_output(&bench.output(&run), 3, &["ours.yaml:1:"]);
    assert_output(&bench.output(&["run", "outages"]), 2, &["--system"]);
    assert_output(&bench.output(&["validate", "outages"]), 2, &["only `firedrill run`"]);
}

pub(super) fn preset_file_is_relative_to_the_file_that_names_it() {
    let bench = Bench::new();
    let write = |name: &str, text: &str| bench.write(name, text).display().to_string();
    let base = "system: { kind: command, nodes: 1, command: [store], ready: { tcp: client }, client: redis }\n\
                load: [{ put: { keys: 3 }, rate: 7/s }]";
    let base_file = write("shared/base.yaml", base);
    let ours = write("shared/ours.yaml", "system: { preset: base.yaml, start_timeout: 4s }");
    let header = "version: 2\nname: x\ndescription: X.\n";
    let zones = "zones: [a]";
    let file = write(
        "x.yaml",
        &format!("{header}system: {{ preset: shared/ours.yaml, {zones} }}"),
    );
    let loaded = scenario::load(file.as_ref()).unwrap();
    let inline = format!(
        "{header}{}",
        base.replace("nodes: 1", &format!("nodes: 1, start_timeout: 4s, {zones}"))
    );
    assert_eq!(loaded.scenario, scenario::read("x.yaml", &inline).unwrap().scenario);
    let elsewhere = scenario::read("/nowhere/x.yaml", &loaded.standalone_text()).unwrap();
    assert_eq!(elsewhere.scenario, loaded.scenario);
    assert_output(
        &bench.output(&["validate", &file]),
        4,
        &["refused ", "needs the program `store`"],
    );
    assert_output(
        &bench.output(&["validate", "--any-machine", &file, &ours, &base_file]),
        0,
        &["ok ", "needs the program `store`"],
    );
    for (text, expected) in [
        (&*base.replace("keys: 3", "keys: 0"), "base.yaml:2:"),
        ("system: { preset: ./ours.yaml }", "check for a cycle"),
        ("system: { preset: ./gone.yaml }", "there is no preset file"),
    ] {
        write("shared/base.yaml", text);
        for file in [&file, &ours, &base_file] {
            assert_output(&bench.output(&["validate", file]), 3, &[expected]);
        }
    }
}

pub(super) fn replay_hits_the_named_system_and_new_writes_an_application() {
    let bench = Bench::new();
    assert_output(&bench.output(&["new", "--app", "patroni", "shop"]), 0, &["shop.yaml"]);
    assert_output(&bench.output(&["plan", "shop.yaml"]), 0, &["starts after db"]);
    let plan = |outage: &str, system: &str| bench.output(&["plan", outage, "--system", system, "--format", "json"]);
    let replay: serde_json::Value = serde_json::from_slice(&plan("whatsapp-2014-vlan", "shop.yaml:db").stdout).unwrap();
    let steps = replay["steps"].as_array().unwrap();
    assert!(
        !steps.is_empty() && steps.iter().all(|it| it["system"] == "db"),
        "{steps:?}"
    );
    assert_eq!(replay["loads"][0]["system"], "main");
    assert_output(&plan("whatsapp-2014-vlan", "shop.yaml:bd"), 3, &["no system `bd`"]);
}
