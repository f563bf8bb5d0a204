//! Tests the output and exit codes of the subcommands that start no run.

use std::{
    path::Path,
    process::{Command, Output},
};

fn firedrill(dir: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_firedrill"))
        .args(args)
        .current_dir(dir)
        .output()
        .expect("the command runs")
}

fn code(output: &Output) -> i32 {
    output.status.code().expect("it exits by itself")
}

fn out(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Creates a directory that contains the scenario `good.yaml`.
fn scenario_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let created = firedrill(dir.path(), &["new", "good"]);
    assert_eq!(code(&created), 0, "{}", err(&created));
    dir
}

#[test]
fn new_scenario_validates_and_plans() {
    let dir = scenario_dir();
    let valid = firedrill(dir.path(), &["validate", "good.yaml"]);
    assert_eq!((code(&valid), out(&valid).as_str()), (0, "ok      good.yaml good\n"));
    let plan = firedrill(dir.path(), &["plan", "good.yaml", "--seed", "9", "--format", "json"]);
    assert_eq!(code(&plan), 0, "{}", err(&plan));
    let plan: serde_json::Value = serde_json::from_str(&out(&plan)).expect("JSON");
    assert_eq!(
        (plan["seed"].as_u64(), plan["steps"][0]["id"].as_str()),
        (Some(9), Some("1-kill"))
    );
    // The output is deterministic.
    let twice = [0, 1].map(|_| out(&firedrill(dir.path(), &["plan", "good.yaml", "--format", "json"])));
    assert_eq!(twice[0], twice[1]);
    let again = firedrill(dir.path(), &["new", "good"]);
    assert_eq!(code(&again), 2, "a file is never overwritten");
}

#[test]
fn invalid_files_exit_with_3_and_a_location() {
    let dir = scenario_dir();
    let good = std::fs::read_to_string(dir.path().join("good.yaml")).expect("it was written");
    let bomb = "a: &a [x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b]\nd: &d [*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d]\nf: [*e,*e,*e,*e,*e,*e,*e,*e]\n";
    for (name, text, expected) in [
        (
            "key.yaml",
            good.replace("heal_after", "heel_after"),
            "did you mean `heal_after`",
        ),
        ("target.yaml", good.replace("shard: 0", "shard: 44"), "shard 44"),
        (
            "node.yaml",
            good.replace("{ leader_of: { shard: 0 } }", "{ node: n9 }"),
            "`n9`",
        ),
        ("bomb.yaml", bomb.to_owned(), "aliases"),
        ("noise.yaml", "\u{7f}\u{1}%&*[[{{".to_owned(), "noise.yaml:1:"),
    ] {
        std::fs::write(dir.path().join(name), text).expect("a file");
        let result = firedrill(dir.path(), &["validate", name]);
        assert_eq!(code(&result), 3, "{name}");
        assert!(err(&result).contains(expected), "{name}: {}", err(&result));
        assert!(err(&result).contains(&format!("{name}:")), "{name}: {}", err(&result));
        assert_eq!(
            code(&firedrill(dir.path(), &["plan", name])),
            3,
            "{name}: `plan` rejects it too"
        );
    }
    let annotated = firedrill(dir.path(), &["validate", "--format", "github", "key.yaml", "good.yaml"]);
    assert_eq!(code(&annotated), 3);
    assert!(
        out(&annotated).starts_with("::error file=key.yaml,line="),
        "{}",
        out(&annotated)
    );
    let json = firedrill(dir.path(), &["validate", "--format", "json", "."]);
    let json: serde_json::Value = serde_json::from_str(&out(&json)).expect("JSON");
    assert_eq!(json.as_array().map(Vec::len), Some(6));
    assert_eq!(code(&firedrill(dir.path(), &["validate", "missing.yaml"])), 3);
}

#[test]
fn unknown_backend_is_refused_by_name() {
    let dir = scenario_dir();
    let backend = firedrill(dir.path(), &["plan", "good.yaml", "--backend", "nomad"]);
    assert_ne!(code(&backend), 0);
    assert!(err(&backend).contains("`nomad`"), "{}", err(&backend));
}

#[test]
fn usage_errors_exit_with_2_and_a_hint() {
    let dir = scenario_dir();
    for (args, expected) in [
        (vec!["validat"], "validate"),
        (vec!["list", "fault"], "faults"),
        (vec!["explain", "partitoin"], "did you mean `partition`"),
        (vec!["new", "Not A Name"], "lower-case"),
        (vec!["list", "scenarios", "--dir", "missing"], "--dir"),
    ] {
        let result = firedrill(dir.path(), &args);
        assert_eq!(code(&result), 2, "{args:?}");
        assert!(err(&result).contains(expected), "{args:?}: {}", err(&result));
    }
    for args in [vec!["--help"], vec!["--version"], vec!["plan", "--help"]] {
        assert_eq!(code(&firedrill(dir.path(), &args)), 0, "{args:?}");
    }
}

#[test]
fn generates_completions_man_pages_schema_and_lists() {
    let dir = scenario_dir();
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            out(&firedrill(dir.path(), &["completions", shell])).contains("validate"),
            "{shell}"
        );
    }
    assert!(out(&firedrill(dir.path(), &["man"])).contains("firedrill"));
    assert_eq!(code(&firedrill(dir.path(), &["man", "--dir", "pages"])), 0);
    assert!(dir.path().join("pages/firedrill-plan.1").is_file());
    let schema: serde_json::Value =
        serde_json::from_str(&out(&firedrill(dir.path(), &["schema"]))).expect("the schema is JSON");
    assert_eq!(schema["title"], "firedrill scenario");
    for what in ["faults", "targets", "systems", "backends", "checks"] {
        let rows: Vec<serde_json::Value> =
            serde_json::from_str(&out(&firedrill(dir.path(), &["list", what, "--format", "json"]))).expect("JSON");
        assert!(!rows.is_empty(), "{what}");
        let name = rows[0]["name"].as_str().expect("a name");
        assert_eq!(code(&firedrill(dir.path(), &["explain", name])), 0, "{name}");
    }
}

#[test]
fn shipped_scenarios_are_available_outside_the_checkout() {
    let elsewhere = tempfile::tempdir().unwrap();
    for args in [
        ["plan", "whatsapp-2014-vlan"],
        ["explain", "whatsapp-2014-vlan"],
        ["list", "scenarios"],
    ] {
        let output = firedrill(elsewhere.path(), &args);
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && printed.contains("whatsapp-2014-vlan"),
            "{args:?}: {output:?}"
        );
    }
}
