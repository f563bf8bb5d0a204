//! Tests the `backup` and `restore` commands: an online backup, and a restore after losing the data directory.

use std::{fs, path::Path, time::Duration};

use target_service::{
    client::{ChannelOptions, Channels, Client},
    env::Clock,
};

use crate::program::{Running, expect_cli, free_address, run_cli};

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
fn backup_restores_a_lost_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_address();
    let file = config(dir.path(), &client);
    let node = Running::node(&file, &["--bootstrap"]);
    let users: Vec<(u64, bool)> = ["15550001", "15550002"].map(|phone| sign_up(&client, phone)).into();
    let (code, output) = run_cli(&["backup", "--id", "first", "--at", &client]);
    assert_eq!(code, Some(0), "{output}");
    expect_cli(
        &["status", "--addr", &client],
        0,
        "backup  first finished, 2 of 2 shards",
    );
    // Reusing a backup id fails.
    expect_cli(&["backup", "--id", "first", "--at", &client], 69, "choose another id");
    expect_cli(
        &["backup", "--id", "../first", "--at", &client],
        69,
        "invalid backup id",
    );

    drop(node);
    let from = dir.path().join("backups/node-1/first");
    let restore = ["restore", "--config", &file, "--from", from.to_str().unwrap()];
    expect_cli(&restore, 70, "a node identity");

    fs::remove_dir_all(dir.path().join("data")).unwrap();
    expect_cli(&restore, 0, "restored first at node 1");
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
fn invalid_restore_reports_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let file = config(dir.path(), &free_address());
    let nowhere = dir.path().join("nowhere");
    expect_cli(
        &["restore", "--config", &file, "--from", nowhere.to_str().unwrap()],
        70,
        "nowhere",
    );
    expect_cli(&["restore", "--config", &file], 2, "--from");
}
