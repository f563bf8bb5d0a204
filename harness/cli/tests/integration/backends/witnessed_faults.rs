//! Faults whose effect a node confirms with ordinary tools.

use serde_json::{Value, json};

use super::{cli::Scenario, roles::program};

/// Returns servers that run `script` before each start.
fn after_script(nodes: u32, script: &str, steps: Value) -> Scenario {
    let command = [
        "sh",
        "-ec",
        &format!("cd {{disk}}; {script}\ncd /; exec \"$0\""),
        &program(),
    ];
    Scenario::new(steps).system(json!({ "nodes": nodes, "command": command }))
}

pub(super) fn syncfs_persists_only_its_own_file_system() {
    let script = "echo found: *; echo x > early; sync -f .; echo x > late; sync -f /proc";
    let steps = json!([{ "at": "0s", "power_loss": "all", "heal_after": "500ms" }]);
    let run = after_script(1, script, steps)
        .system(json!({ "disk": "volatile" }))
        .expect(0, &[]);
    assert_eq!(run.log("n1"), "found: *\nfound: early\n");
}

pub(super) fn disk_counts_the_writes_of_a_node_but_not_of_a_command() {
    let steps = json!([{ "at": "1s", "power_loss": "all", "heal_after": "500ms" }]);
    let run = after_script(
        1,
        "(until [ -e go ]; do sleep 0.1; done; sleep 0.5; echo 1234 > data) &",
        steps,
    )
    .system(json!({ "disk": "volatile", "setup": ["sh", "-c", "echo not the node > {disk}/go"] }))
    .expect(0, &[]);
    let losses = run.bench.output(&["history", "out", "--type", "disk_power_loss"]);
    crate::common::assert_output(&losses, 0, &["\"bytes_written\":5,"]);
}

pub(super) fn refused_damage_is_repaired_and_unread_damage_is_inconclusive() {
    let script = "[ -e data ] || echo intact | tee data late > other; grep -x intact data
        (sleep 5; grep -x intact late || kill $$) &";
    for (path, code, expected) in [
        ("data", 0, "n1 refused to run"),
        ("late", 0, "n1 refused to run"),
        ("other", 5, "n1 never read a flipped bit"),
    ] {
        let damage = json!({ "target": "all", "damage": "bit_flip", "path": path });
        let steps = json!([{ "at": "0s", "corrupt_file": damage, "heal_after": "100ms" }]);
        after_script(1, script, steps)
            .system(json!({ "disk": "volatile" }))
            .expect(code, &[expected]);
    }
}

pub(super) fn lookups_get_each_wrong_answer_until_the_heal() {
    let look_up = "while sleep 0.1; do RES_OPTIONS='timeout:1 attempts:1' getent ahostsv4 n2 || echo failed; done &";
    let steps = ["withdrawn", "stale", "none"].map(|answer| {
        let when = json!({ "event": "healed", "delay": "1s", "timeout": "30s" });
        json!({ "when": when, "dns": { "names": { "node": "n2" }, "answer": answer }, "heal_after": "2500ms" })
    });
    let log = after_script(2, look_up, json!(steps)).expect(0, &[" by n1"]).log("n1");
    let mut seen = Vec::from_iter(log.lines().filter_map(|it| it.split(' ').next()));
    seen.dedup();
    let own = "10.77.0.12";
    assert!(
        seen.starts_with(&[own, "failed", own, "192.0.2.1", own, "failed", own]),
        "{seen:?}"
    );
}

pub(super) fn dns_fault_without_lookups_is_inconclusive() {
    let steps = json!([{ "at": "0s", "dns": { "names": "all", "answer": "empty" }, "heal_after": "1s" }]);
    let own_name = "while sleep 0.1; do getent hosts {name} || true; done &";
    after_script(2, own_name, steps).expect(5, &["nothing looked the names up"]);
}

pub(super) fn failed_assertion_outlives_a_restart() {
    let script = r#"mkdir started && held=false || held=true
        echo '{{"antithesis_assert":{{"hit":true,"must_hit":true,"assert_type":"always","message":"sorted",' \
            '"condition":'$held'}}}}' > "$ANTITHESIS_SDK_LOCAL_OUTPUT""#;
    let steps = json!([{ "at": "0s", "kill": "all", "heal_after": "500ms" }]);
    after_script(1, script, steps).expect(7, &["an assertion failed in n1: sorted"]);
}
