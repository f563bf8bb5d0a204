//! A run removes only what it created, and changes existing data only if the scenario opts in.

use std::{fs, process::Command};

use firedrill::{
    backend::{self, journal::unique_run},
    base::RunClock,
    drill::Cluster,
    scenario::ClientKind,
};
use serde_json::json;

use super::{external::docker, runtime};

pub(super) const ALL: &[(&str, fn())] = &[
    ("user_data::compose_leaves_resources_with_the_same_names", || {
        runtime().block_on(compose(false))
    }),
    ("user_data::sweep_keeps_an_opted_in_volume", || {
        runtime().block_on(compose(true))
    }),
    ("user_data::host_paths_are_read_only_without_opt_in", || {
        runtime().block_on(host_paths())
    }),
];

const IMAGE: &str = "firedrill-redis:local";

/// The name shared by a user's container, volume, network and image tag. Removes them when dropped.
struct UserResources(String);

impl Drop for UserResources {
    fn drop(&mut self) {
        for kind in ["container", "volume", "network", "image"] {
            let _ = Command::new("docker").args([kind, "rm", &self.0]).output();
        }
    }
}

async fn compose(opt_in: bool) {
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

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("compose.yml");
    let options = if opt_in { "" } else { ", internal: true" };
    let yaml = format!(
        "
services:
  store:
    build: .
    image: {name}
    container_name: {name}
    command: redis-server --save ''
    volumes: ['data:/data']
volumes: {{ data: {{ name: {name} }} }}
networks: {{ default: {{ name: {name}{options} }} }}
"
    );
    fs::write(&file, yaml).unwrap();
    fs::write(dir.path().join("Dockerfile"), format!("FROM {IMAGE}\nENV RUN={name}\n")).unwrap();
    let (backend, journal) = super::start(backend::find("existing").unwrap(), dir.path()).await;
    let listed = [format!("volume:{name}"), format!("network:{name}")];
    let use_existing = if opt_in { &listed[..] } else { &[] };
    backend
        .existing_containers()
        .unwrap()
        .compose(&file, &[], use_existing, crate::TIMEOUT)
        .await
        .unwrap();
    let project = format!("firedrill-{}-main", journal.run());
    let script = format!("touch /data/new && getent hosts {name}");
    docker(&["exec", &format!("{project}-store"), "sh", "-c", &script]);
    let left = if opt_in {
        backend::clean_up_run(journal.run(), Some(journal.outstanding()), RunClock::start())
            .await
            .left
    } else {
        let network = format!("{project}_default");
        assert_eq!(
            docker(&["network", "inspect", "--format={{.Internal}}", &network]),
            "true"
        );
        backend.tear_down().await.unwrap().left
    };

    assert!(left.is_empty(), "{left:?}");
    assert_eq!(in_volume("ls /data"), if opt_in { "mine\nnew" } else { "mine" });
    assert_eq!(ids(), before);
    assert_eq!(
        super::compose::resources_named(&project) + &docker(&["images", "--quiet", &project]),
        ""
    );
}

async fn host_paths() {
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
