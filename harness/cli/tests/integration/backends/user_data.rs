//! A run removes only what it created, and changes existing data only if the scenario opts in.

use std::{fs, process::Command};

use firedrill::{backend::journal::unique_run, drill::Cluster, scenario::ClientKind};
use serde_json::json;

use super::{
    cli::docker,
    compose::{IMAGE, resources_named},
    rig::Rig,
};

/// The name shared by a user's container, volume, network and image tag. Removes them when dropped.
struct UserResources(String);

impl Drop for UserResources {
    fn drop(&mut self) {
        for kind in ["container", "volume", "network", "image"] {
            let _ = Command::new("docker").args([kind, "rm", &self.0]).output();
        }
    }
}

/// With the opt-in, a sweep removes the project. Without it, the teardown does.
pub(super) async fn compose_changes_existing_resources_only_with_opt_in(opt_in: bool) {
    let resources = UserResources(unique_run("user"));
    let name = resources.0.as_str();
    let mount = format!("--volume={name}:/data");
    let in_volume = |script| docker(&["run", "--rm", "--network=none", &mount, IMAGE, "sh", "-c", script]);
    in_volume("touch /data/mine");
    docker(&["network", "create", name]);
    docker(&["create", "--name", name, IMAGE]);
    docker(&["tag", IMAGE, name]);
    let ids = || ["container", "network", "image"].map(|kind| docker(&[kind, "inspect", "--format={{.Id}}", name]));
    let before = ids();

    let rig = Rig::on("existing").await;
    let options = if opt_in { "" } else { ", internal: true" };
    let yaml = format!(
        "
services:
  store:
    build: .
    image: {name}
    container_name: {name}
    command: redis-server --save ''
    volumes: ['data:/data', 'own:/own']
volumes: {{ data: {{ name: {name} }}, own: {{}} }}
networks: {{ default: {{ name: {name}{options} }} }}
"
    );
    fs::write(rig.dir.join("Dockerfile"), format!("FROM {IMAGE}\nENV RUN={name}\n")).unwrap();
    let listed = [format!("volume:{name}"), format!("network:{name}")];
    rig.compose(&yaml, &[], if opt_in { &listed } else { &[] }).await;
    let project = rig.project();
    let script = format!("touch /data/new && getent hosts {name}");
    docker(&["exec", &format!("{project}-store"), "sh", "-c", &script]);
    // The container and its own volume, and without the opt-in a second volume and a network.
    assert_eq!(resources_named(&project), if opt_in { 2 } else { 4 });
    if opt_in {
        rig.sweep(rig.journal.outstanding()).await;
    } else {
        let network = format!("{project}_default");
        let is_internal = docker(&["network", "inspect", "--format={{.Internal}}", &network]);
        assert_eq!(is_internal, "true");
        assert_eq!(rig.backend.tear_down().await.unwrap().left, [""; 0]);
    }

    assert_eq!(in_volume("ls /data"), if opt_in { "mine\nnew" } else { "mine" });
    assert_eq!(ids(), before);
    assert_eq!(resources_named(&project), 0);
    assert_eq!(docker(&["images", "--quiet", &project]), "");
}

pub(super) async fn host_paths_are_read_only_without_opt_in() {
    let [protected, shared] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let script = "touch /protected/new /shared/new; touch /own/new && exec redis-server --port {port:client}";
    let volumes = json!({ "/protected": protected.path(), "/shared": shared.path(), "/own": "{dir}/data" });
    let cluster = Cluster::image(IMAGE)
        .nodes(1)
        .field("command", json!(["sh", "-c", script]))
        .field("volumes", volumes)
        .field("use_existing", json!([shared.path()]))
        .ready_tcp("client")
        .client(ClientKind::Tcp);
    drop(cluster.start().await.unwrap());
    assert!(!protected.path().join("new").exists());
    assert!(shared.path().join("new").exists());
}
