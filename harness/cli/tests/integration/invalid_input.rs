//! Tests the exit codes and messages for input that is rejected before a run starts.

use crate::common::{Bench, assert_output, small};

fn assert_rejected(yaml: &str, code: i32, expected: &[&str]) {
    let bench = Bench::new();
    assert_output(&bench.run(yaml), code, expected);
    assert!(
        !bench.path("out").exists(),
        "a run directory was created for a rejected scenario"
    );
}

#[test]
fn misspelt_key_is_reported_with_line_and_column() {
    let yaml = small("  - at: 1s\n    kill: leader\n    heal_aftr: 2s");
    assert_rejected(&yaml, 3, &["scenario.yaml:13:5", "heal_aftr", "heal_after"]);
}

#[test]
fn alias_bomb_is_rejected() {
    let mut yaml = String::from("a: &a [x, x, x, x, x, x, x, x, x, x]\n");
    for (one, next) in ('a'..'i').zip('b'..) {
        yaml.push_str(&format!(
            "{next}: &{next} [*{one}, *{one}, *{one}, *{one}, *{one}, *{one}, *{one}, *{one}]\n"
        ));
    }
    assert_rejected(&yaml, 3, &["scenario.yaml:"]);
}

#[test]
fn garbage_input_is_rejected() {
    assert_rejected("\u{1}\u{2}\u{fffd}{{{[[[:::- - -\n\t%%%", 3, &["scenario.yaml"]);
}

#[test]
fn unknown_target_is_rejected() {
    assert_rejected(
        &small("  - at: 1s\n    kill: { node: n9 }\n    heal_after: 1s"),
        3,
        &["n9", "n1"],
    );
}

#[test]
fn invalid_migration_is_rejected_with_alternatives() {
    for (step, expected) in [
        ("drain: { on: { node: n9 } }", ["n9", "n1, n2, n3"]),
        ("migrate: { shards: [2], to: all }", ["no shard 2", "shard:0, shard:1"]),
        ("undrain_zone: { zone: mars }", ["no zone `mars`", "undrain_zone"]),
        (
            "remove_nodes: { nodes: [n2] }",
            ["member of the placement group", "spares: 2"],
        ),
        (
            "spread_leaders: { interrupt: { at: move_leader, with: { kill: source } } }",
            ["move_leader", "did you mean `move_leaders`?"],
        ),
    ] {
        assert_rejected(&small(&format!("  - at: 1s\n    {step}")), 3, &expected);
    }
}

#[test]
fn missing_file_exits_with_3_and_unknown_flag_with_2() {
    let bench = Bench::new();
    assert_output(&bench.output(&["run", "nowhere.yaml"]), 3, &["nowhere.yaml"]);
    assert_output(&bench.output(&["run", "--sede", "1"]), 2, &["--seed"]);
}
