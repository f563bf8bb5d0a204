//! Tests the `backup`, `restore` and `wipe` commands: online backup, restore after losing the data directory, and
//! refusal to wipe the only replica.

use std::{fs, path::Path, time::Duration};

use target_service::{
    client::{ChannelOptions, Channels, Client},
    env::Clock,
};

use crate::program::{Running, free_address, run_cli};

fn config(dir: &Path, client: &str) -> String {
    let (peer, file) = (free_address(), dir.join("node.toml"));
    let (data, backups) = (dir.join("data"), dir.join("backups"));
    let text = format!(
        "node = 1\nclient_listen = {client:?}\npeer_listen = {peer:?}\ndata_dir = {data:?}\nbackup_dir = {backups:?}\n\
         shards = 2\n[peers]\n1 = {peer:?}\n"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Signs up a phone number, retrying until the node is leader. Returns the user id and whether the account is new.
fn sign_up(client: &str, phone: &str) -> (u64, bool) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let clock = Clock::system();
        let channels = Channels::new([(1, client.to_owned())].into(), ChannelOptions::default());
        let client = Client::new(channels).with_timeout(Duration::from_secs(5));
        let mut last = None;
        for _ in 0..100 {
            let _ = client.refresh_routes().await;
            match client.sign_up(phone).await.outcome {
                Ok(answer) => return (answer.user, answer.created),
                Err(error) => last = Some(error),
            }
            clock.sleep(Duration::from_millis(50)).await;
        }
        panic!("sign-up of {phone} kept failing: {last:?}");
    })
}

#[test]
fn backup_restores_and_only_replica_is_not_wiped() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_address();
    let file = config(dir.path(), &client);
    let node = Running::node(&file, &["--bootstrap"]);
    let users: Vec<(u64, bool)> = ["15550001", "15550002"].map(|phone| sign_up(&client, phone)).into();
    let (code, output) = run_cli(&["backup", "--id", "first", "--at", &client, "--dry-run"]);
    assert!(code == Some(0) && output.contains("writes shards [0, 1]"), "{output}");
    assert!(
        !dir.path().join("backups/node-1/first").exists(),
        "a dry run must not write a backup"
    );
    let (code, output) = run_cli(&["backup", "--id", "first", "--at", &client]);
    assert_eq!(code, Some(0), "{output}");
    let (code, output) = run_cli(&["backup", "--id", "first", "--at", &client, "--dry-run"]);
    assert!(code == Some(69) && output.contains("choose another id"), "{output}");
    let (code, output) = run_cli(&["status", "--addr", &client]);
    assert!(
        code == Some(0) && output.contains("backup  first finished, 2 of 2 shards"),
        "{output}"
    );
    // Reusing a backup id fails.
    let (code, output) = run_cli(&["backup", "--id", "first", "--at", &client]);
    assert!(code == Some(69) && output.contains("choose another id"), "{output}");
    let (code, output) = run_cli(&["backup", "--id", "../first", "--at", &client]);
    assert!(code == Some(69) && output.contains("invalid backup id"), "{output}");

    // The data directory of a running node cannot be wiped.
    let wipe = ["wipe", "--config", &file, "--node", "1", "--ask", &client];
    let (code, output) = run_cli(&wipe);
    assert!(
        code == Some(70) && output.contains("another process is using this data directory"),
        "{output}"
    );
    drop(node);
    let (code, output) = run_cli(&wipe[..5]);
    assert!(
        code == Some(70) && output.contains("no queried node holds shard 0"),
        "{output}"
    );
    let from = dir.path().join("backups/node-1/first");
    let restore = ["restore", "--config", &file, "--from", from.to_str().unwrap()];
    let (code, output) = run_cli(&restore);
    assert!(code == Some(70) && output.contains("a node identity"), "{output}");

    fs::remove_dir_all(dir.path().join("data")).unwrap();
    let (code, dry_run_output) = run_cli(&[&restore[..], &["--dry-run"]].concat());
    assert!(
        code == Some(0) && dry_run_output.contains("would restore first at node 1"),
        "{dry_run_output}"
    );
    assert!(
        !dir.path().join("data").exists(),
        "a dry run must not create the data directory"
    );
    let (code, output) = run_cli(&restore);
    assert!(
        code == Some(0) && output.contains("restored first at node 1"),
        "{output}"
    );
    assert_eq!(dry_run_output.replace("would restore", "restored"), output);
    let _node = Running::node(&file, &[]);
    for (phone, (user, _)) in ["15550001", "15550002"].into_iter().zip(users) {
        assert_eq!(
            sign_up(&client, phone),
            (user, false),
            "the account of {phone} was not restored"
        );
    }
}

#[test]
fn invalid_restore_and_wipe_report_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let file = config(dir.path(), &free_address());
    let nowhere = dir.path().join("nowhere");
    let (code, output) = run_cli(&["restore", "--config", &file, "--from", nowhere.to_str().unwrap()]);
    assert!(code == Some(70) && output.contains("nowhere"), "{output}");
    let (code, output) = run_cli(&["restore", "--config", &file]);
    assert!(code == Some(2) && output.contains("--from"), "{output}");
    let (code, output) = run_cli(&["wipe", "--config", &file, "--node", "1", "--dry-run"]);
    assert!(code == Some(70) && output.contains("has no identity"), "{output}");
    assert!(
        !dir.path().join("data").exists(),
        "a dry run must not create the data directory"
    );
    let (code, output) = run_cli(&["wipe", "--config", &file]);
    assert!(code == Some(2) && output.contains("--node"), "{output}");
}
