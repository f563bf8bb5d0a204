//! Tests the `backup` and `restore` commands: an online backup, and a restore after losing the data directory.

use crate::program::{Running, client_of, config, expect_exit, free_address, sign_up};

#[tokio::test]
async fn backup_restores_a_lost_data_directory() {
    let (dir, at) = (tempfile::tempdir().unwrap(), free_address());
    let file = config(dir.path(), &at);
    let node = Running::node(&file, &["--bootstrap"]);
    let mut users = Vec::new();
    for phone in ["15550001", "15550002"] {
        users.push((phone, sign_up(&client_of(&at), phone).await.user));
    }
    expect_exit(&["backup", "--id", "first", "--at", &at], 0, &[]);
    expect_exit(&["status", "--addr", &at], 0, &["first finished, 2 of 2 shards"]);
    expect_exit(&["backup", "--id", "first", "--at", &at], 69, &["choose another id"]);
    expect_exit(&["backup", "--id", "../first", "--at", &at], 69, &["invalid backup id"]);

    drop(node);
    let from = dir.path().join("backups/node-1/first");
    let restore = ["restore", "--config", &file, "--from", from.to_str().unwrap()];
    expect_exit(&restore, 70, &["a node identity"]);

    std::fs::remove_dir_all(dir.path().join("data")).unwrap();
    expect_exit(&restore[..3], 2, &["--from"]);
    expect_exit(&["restore", "--config", &file, "--from", "/nowhere"], 70, &["nowhere"]);
    expect_exit(&restore, 0, &["restored first at node 1"]);
    let _node = Running::node(&file, &[]);
    for (phone, user) in users {
        let account = sign_up(&client_of(&at), phone).await;
        assert_eq!((account.user, account.created), (user, false), "{phone}");
    }
}
