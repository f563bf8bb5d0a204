//! The chat service and the controller work as testcontainers images.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command, time::Duration};

use firedrill::{
    backend::journal::unique_run,
    base::RunClock,
    drill::ControllerImage,
    testcontainers::{ImageExt as _, runners::AsyncRunner as _},
};
use firedrill_chat::image::ChatNode;
use target_service::client::{ChannelOptions, Channels, Client};

use super::{cli::docker, rig::with_timeout};
use crate::{
    common::{Bench, single_node, text},
    runner,
};

const DOCKERFILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docker/Dockerfile");
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A tag of the image `firedrill`, built from this test's binary. Dropping it removes it.
struct Tag(String);

impl Tag {
    fn build() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let bin = dir.path().join("prefix/bin");
        fs::create_dir_all(&bin).unwrap();
        let mut strip = Command::new("strip");
        strip.arg("-o").arg(bin.join("firedrill"));
        assert!(strip.arg(env!("CARGO_BIN_EXE_firedrill")).status().unwrap().success());
        // Cargo does not provide the binary of another package, and this one contains the same node.
        fs::write(bin.join("target-service"), "#!/bin/sh\nexec firedrill __node \"$@\"\n").unwrap();
        for program in ["firedrill", "target-service"] {
            fs::set_permissions(bin.join(program), fs::Permissions::from_mode(0o755)).unwrap();
        }
        fs::create_dir(dir.path().join("scenarios")).unwrap();
        fs::copy(DOCKERFILE, dir.path().join("Dockerfile")).unwrap();
        let tag = unique_run("test");
        let name = format!("--tag=firedrill:{tag}");
        docker(&["build", "--build-arg=FAULT_TOOLS=", &name, dir.path().to_str().unwrap()]);
        Self(tag)
    }
}

impl Drop for Tag {
    fn drop(&mut self) {
        let image = format!("firedrill:{}", self.0);
        let _ = Command::new("docker").args(["rmi", &image]).output();
    }
}

pub(super) async fn chat_and_controller_start_and_serve() {
    let tag = Tag::build();
    chat_node_keeps_an_account_over_a_restart(&tag.0).await;
    controller_runs_a_scenario(&tag.0).await;
}

async fn chat_node_keeps_an_account_over_a_restart(tag: &str) {
    let node = ChatNode::default().with_tag(tag).start().await.unwrap();
    let sign_up = async || {
        let port = node.get_host_port_ipv4(ChatNode::PORT).await.unwrap();
        let addresses = [(1, format!("127.0.0.1:{port}"))].into();
        let client = Client::new(Channels::new(addresses, ChannelOptions::default()));
        loop {
            if client.refresh_routes().await.is_ok()
                && let Ok(account) = client.sign_up("+15550100").await.outcome
            {
                return account;
            }
            RunClock::start().sleep(Duration::from_millis(50)).await;
        }
    };
    let first = with_timeout(sign_up()).await;
    docker(&["restart", node.id()]);
    let second = with_timeout(sign_up()).await;
    assert_eq!((second.user, second.created), (first.user, false));
}

async fn controller_runs_a_scenario(tag: &str) {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let image = ControllerImage::new(TOKEN, pair.cert.pem(), pair.signing_key.serialize_pem());
    let controller = image.with_tag(tag).start().await.unwrap();
    let port = controller.get_host_port_ipv4(ControllerImage::PORT).await.unwrap();
    let url = format!("--controller=https://127.0.0.1:{port}");
    let bench = Bench::new();
    bench.write("ca.pem", pair.cert.pem());
    bench.write("token", TOKEN);
    bench.write("scenario.yaml", single_node());
    let run = bench.output(&["run", "scenario.yaml", &url, "--tls-ca=ca.pem", "--token-file=token"]);
    let json = docker(&["exec", controller.id(), "cat", "/data/runs/small/7/run.json"]);
    if !run.status.success() {
        runner::fail(bench.write("run.json", json).parent().unwrap(), &text(&run));
    }
}
