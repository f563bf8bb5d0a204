//! Tests the output and exit codes of the subcommands that start no run, and of input that is rejected before one.

use serde_json::Value;

use crate::common::{Bench, assert_output, small};

/// Creates a directory that contains the scenario `good.yaml`.
fn with_scenario() -> Bench {
    let bench = Bench::new();
    assert_output(&bench.output(&["new", "good"]), 0, &[]);
    bench
}

/// Runs a command, which must exit with `code`, and returns its standard output.
#[track_caller]
fn stdout(bench: &Bench, command: &str, code: i32) -> String {
    let output = bench.output(&Vec::from_iter(command.split(' ')));
    assert_output(&output, code, &[]);
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn json(bench: &Bench, command: &str, code: i32) -> Value {
    serde_json::from_str(&stdout(bench, command, code)).unwrap()
}

pub(super) fn new_scenario_validates_and_plans() {
    let bench = with_scenario();
    assert_eq!(stdout(&bench, "validate good.yaml", 0), "ok      good.yaml good\n");
    stdout(&bench, "new --kind command my-drill", 0);
    let text = bench.read("my-drill.yaml");
    assert!(!text.contains(":my-drill}"), "the name is in a placeholder: {text}");
    let plan = json(&bench, "plan good.yaml --seed 9 --format json", 0);
    assert!(plan["seed"] == 9 && plan["steps"][0]["id"] == "1-kill", "{plan}");
    let [first, second] = [(); 2].map(|()| stdout(&bench, "plan good.yaml --format json", 0));
    assert_eq!(first, second, "the output is deterministic");
    // A file is never overwritten.
    stdout(&bench, "new good", 2);
}

pub(super) fn new_writes_a_driver_with_its_scenario_or_neither() {
    let bench = Bench::new();
    let read = |file: &str| std::fs::read_to_string(bench.path(file)).unwrap();
    std::fs::create_dir(bench.path("a,b")).unwrap();
    let command = "new --driver python --out a,b/x.yaml my-chat";
    assert!(stdout(&bench, command, 0).contains("firedrill run a,b/x.yaml"));
    // `validate` looks for the scenario's programs without running them, and the host need not have them.
    for program in ["redis-server", "python3"] {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_firedrill"), bench.path(program)).unwrap();
    }
    let mut validate = bench.firedrill(&["validate", "a,b/x.yaml"]);
    let validated = validate.env("PATH", bench.path("")).output().unwrap();
    assert_output(&validated, 0, &[]);
    assert_eq!(validated.stdout, b"ok      a,b/x.yaml my-chat\n");
    assert!(read("a,b/x.yaml").contains(r#"driver: [python3, "a,b/my_chat_driver.py"]"#));
    assert!(read("a,b/my_chat_driver.py").contains("(firedrill.Driver)"));

    std::fs::write(bench.path("pubsub_driver.py"), "mine").unwrap();
    stdout(&bench, "new --driver python", 2);
    assert_eq!(read("pubsub_driver.py"), "mine");
    assert!(!bench.path("pubsub.yaml").exists());
}

pub(super) fn invalid_files_exit_with_3_and_a_location() {
    let bench = with_scenario();
    let mut bomb = "a: &a [x, x, x, x, x, x, x, x]\n".to_owned();
    for (last, next) in ('a'..'i').zip('b'..) {
        bomb += &format!("{next}: &{next} [{}]\n", format!("*{last}, ").repeat(8));
    }
    let step = |step: &str| small(&format!("  - at: 1s\n    {step}"));
    let interrupt = "spread_leaders: { interrupt: { at: move_leader, with: { kill: source } } }";
    let cases = [
        (step("heal_aftr: 2s"), ["bad.yaml:12:5", "did you mean `heal_after`"]),
        (step("kill: { node: n9 }"), ["`n9`", "n1"]),
        (step("drain: { on: { node: n9 } }"), ["n9", "n1, n2, n3"]),
        (
            step("migrate: { shards: [2], to: all }"),
            ["no shard 2", "shard:0, shard:1"],
        ),
        (step(interrupt), ["move_leader", "did you mean `move_leaders`?"]),
        (bomb, ["bad.yaml:", "aliases"]),
        ("\u{7f}\u{1}%&*[[{{".to_owned(), ["bad.yaml:1:", ""]),
    ];
    for (text, expected) in cases {
        bench.write("bad.yaml", text);
        for command in ["validate", "plan", "run"] {
            let output = bench.output(&[command, "bad.yaml"]);
            assert_output(&output, 3, &expected);
            assert!(String::from_utf8_lossy(&output.stderr).contains("bad.yaml:"));
        }
    }
    assert!(!bench.path("runs").exists(), "a rejected scenario gets no directory");
    let annotated = stdout(&bench, "validate --format github bad.yaml good.yaml", 3);
    assert!(annotated.starts_with("::error file=bad.yaml,line="), "{annotated}");
    let results = json(&bench, "validate --format json .", 3);
    assert_eq!(results.as_array().map(Vec::len), Some(2));
    for command in ["validate", "run"] {
        assert_output(&bench.output(&[command, "missing.yaml"]), 3, &["missing.yaml"]);
    }
    assert_output(
        &bench.output(&["plan", "good.yaml", "--backend=nomad"]),
        3,
        &["`nomad`"],
    );
}

pub(super) fn usage_errors_exit_with_2_and_a_hint() {
    let bench = Bench::new();
    for (args, expected) in [
        (&["validat"][..], "validate"),
        (&["run", "--sede", "1"], "--seed"),
        (&["list", "fault"], "faults"),
        (&["explain", "partitoin"], "did you mean `partition`"),
        (&["new", "Not A Name"], "lower-case"),
        (&["list", "scenarios", "--dir", "missing"], "--dir"),
    ] {
        assert_output(&bench.output(args), 2, &[expected]);
    }
    for command in ["--help", "--version", "plan --help"] {
        stdout(&bench, command, 0);
    }
}

pub(super) fn generates_completions_man_pages_schema_and_lists() {
    let bench = Bench::new();
    for shell in ["bash", "zsh", "fish"] {
        assert!(stdout(&bench, &format!("completions {shell}"), 0).contains("validate"));
    }
    assert!(stdout(&bench, "man", 0).contains("firedrill"));
    stdout(&bench, "man --dir pages", 0);
    assert!(bench.path("pages/firedrill-plan.1").is_file());
    assert_eq!(json(&bench, "schema", 0)["title"], "firedrill scenario");
    for what in ["faults", "targets", "systems", "backends", "checks"] {
        let rows = json(&bench, &format!("list {what} --format json"), 0);
        assert_output(&bench.output(&["explain", rows[0]["name"].as_str().unwrap()]), 0, &[]);
    }
}

pub(super) fn shipped_scenarios_are_available_outside_the_checkout() {
    for command in [
        "plan whatsapp-2014-vlan",
        "explain whatsapp-2014-vlan",
        "list scenarios",
    ] {
        assert!(stdout(&Bench::new(), command, 0).contains("whatsapp-2014-vlan"));
    }
}
