//! Tests the CLI commands for placement operations, with two running nodes and one that is down.

use std::{fs, path::Path};

use crate::program::{Running, expect_cli, free_address, run_cli};

/// Writes the config of one of three nodes and returns its path. Node 1 is the only initial member.
fn config(dir: &Path, node: usize, client: &str, peers: &[String; 3]) -> String {
    let file = dir.join(format!("node-{node}.toml"));
    let data = dir.join(format!("data-{node}"));
    let [one, two, three] = peers;
    let listen = &peers[node - 1];
    let text = format!(
        "node = {node}\nclient_listen = {client:?}\npeer_listen = {listen:?}\ndata_dir = {data:?}\nshards = 2\ninitial_members = [1]\n\
         [peers]\n1 = {one:?}\n2 = {two:?}\n3 = {three:?}\n"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn cli_plans_starts_watches_and_aborts_operations() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [free_address(), free_address(), free_address()];
    let (first, second) = (free_address(), free_address());
    let _one = Running::node(&config(dir.path(), 1, &first, &peers), &["--bootstrap"]);
    let _two = Running::node(&config(dir.path(), 2, &second, &peers), &[]);

    // A dry run changes nothing.
    let step = "1. a replica of shard 0 moves from node 1 to node 2";
    expect_cli(
        &["start", "--dry-run", "--at", &first, "move-shards", "0", "--to", "2"],
        0,
        step,
    );
    let (code, output) = run_cli(&["status", "--addr", &first]);
    assert!(code == Some(0) && !output.contains("operation"), "{output}");

    // Both `--watch` and a later `status` report completion.
    let moved = ["move-replica", "--shard", "0", "--from", "1", "--to", "2"];
    let (code, output) = run_cli(&[&["start", "--watch", "--at", &first][..], &moved].concat());
    let end = "operation 1  shard 0 from node 1 to node 2: done since ";
    assert!(code == Some(0) && output.contains(end), "{code:?} {output}");
    expect_cli(&["status", "--addr", &first], 0, end);

    // A move to a node that is down keeps running until it is aborted.
    let move_to = |to| ["start", "move-replica", "--shard=1", "--from=1", to, "--at", &first];
    expect_cli(&move_to("--to=3"), 0, "operation 2 is running");
    let (code, output) = run_cli(&move_to("--to=2"));
    let busy = "operation 2 is moving shard 1 from node 1 to 3";
    assert!(
        code == Some(70) && output.contains(busy) && output.contains("or abort that"),
        "{code:?} {output}"
    );
    expect_cli(
        &["watch", "2", "--within-s", "1", "--at", &first],
        70,
        "abort it with `abort 2`",
    );
    let (code, output) = run_cli(&["abort", "2", "--at", &second, "--at", &first]);
    assert!(
        code == Some(0) && output.ends_with("the source is serving\n"),
        "{code:?} {output}"
    );
    expect_cli(&["watch", "2", "--at", &first], 70, "aborted by an operator");

    // Errors suggest a remedy.
    expect_cli(&["abort", "77", "--at", &first], 70, "there is no operation 77");
    let leader = "node 1 leads the placement group but is not among";
    expect_cli(&["abort", "2", "--at", &second], 69, leader);
    expect_cli(&["abort", "2"], 2, "--at HOST:PORT");
}
